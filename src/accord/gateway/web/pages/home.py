"""The home page: first steps for a new user, and what the cluster is doing."""

from __future__ import annotations

from flask import redirect, request, url_for
from werkzeug.wrappers import Response

from accord.core.lifecycle.status import TaskQuery
from accord.core.model.errors import Invalid
from accord.core.scheduling.activity import RunCategory
from accord.core.scheduling.executor import own_executors
from accord.gateway.api.responses import SummaryOut
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.fairness import render_cooperatively
from accord.gateway.web.menu import build_menu
from accord.gateway.web.widgets.history_chart import PERIODS, build_history_chart
from accord.gateway.web.widgets.progress_bar import DONE_STATUSES
from accord.gateway.web.widgets.slot_chart import build_slot_chart

_RECENT_TASK_COUNT = 8
_MAX_DETAILED_LOSSES = 10
"""Each costs a search. Executors that were lost before these are only named."""
_PERIOD_NAMES = ("minute", *PERIODS)


def show_home() -> str | Response:
    """Show the cluster overview. Redirect users who may not see it to their first menu item."""
    caller = current_caller()
    services = current_services()
    if not caller.sees_machines:
        return redirect(url_for(build_menu(caller)[0].pages[0].endpoint), 302)

    period = request.args.get("period", "minute")
    if period not in _PERIOD_NAMES:
        raise Invalid(f"period must be one of: {', '.join(_PERIOD_NAMES)}.", field="period")

    overview = services.overview("")
    user = None if caller.admin else caller.user
    search = services.judicator.search
    latest = search(TaskQuery(user=user, status=DONE_STATUSES, limit=_RECENT_TASK_COUNT)).items

    # Each count is of the list that its link opens, which has only the tasks that the caller may see.
    rerun_count = 0
    if overview.activity.last_reruns:
        rerun_count = search(TaskQuery(user=user, ran_again=True, limit=1)).total

    # Volunteers' machines come and go.
    lost = [executor for executor in own_executors(overview.executors) if executor.loss]
    lost.sort(key=lambda executor: executor.last_report, reverse=True)
    losses = [
        (executor, search(TaskQuery(user=user, lost_with=executor.loss, limit=1)).total)
        for executor in lost[:_MAX_DETAILED_LOSSES]
    ]

    day = build_history_chart(overview.activity, PERIODS["day"])
    return render_cooperatively(
        "home.html",
        overview=overview,
        is_new=not latest and not search(TaskQuery(user=user, limit=1)).items,
        losses=losses,
        earlier_losses=lost[_MAX_DETAILED_LOSSES:],
        rerun_count=rerun_count,
        period=period,
        periods=_PERIOD_NAMES,
        chart=build_slot_chart(overview, caller.user, admin=caller.admin),
        fault_count=day.totals[RunCategory.FAULT],
        history=period in PERIODS and build_history_chart(overview.activity, PERIODS[period]),
        latest=[SummaryOut.from_sources(summary) for summary in latest],
        backlog=services.backlog("").for_user(user),
    )
