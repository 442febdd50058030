"""The task, cluster and sign-in pages. Other pages have their own modules.

Cross-site form posts are rejected by ``csrf``.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

import msgspec
from flask import (
    Blueprint,
    Response,
    current_app,
    g,
    make_response,
    redirect,
    render_template,
    request,
    url_for,
)
from werkzeug.wrappers import Response as BaseResponse

from accord.core.model.errors import AccordError, AlreadyDone, Invalid, Unauthenticated
from accord.core.model.health import describe_health_problem
from accord.core.model.user import Role, hash_token
from accord.core.scheduling.executor import Executor, ExecutorState
from accord.core.scheduling.matching import accepts_work
from accord.core.scheduling.toolchains import describe_host_differences
from accord.gateway.api import dead_letters
from accord.gateway.api.cluster import (
    ExecutorPath,
    apply_executor_action,
    executors_out,
    storage_out,
    visible_credit,
    visible_executors,
)
from accord.gateway.api.languages import current_installations
from accord.gateway.api.pools import list_assigned_pools
from accord.gateway.api.responses import StoreMemberOut, judicator_out
from accord.gateway.api.tasks import get_task, get_task_for_update, send_input
from accord.gateway.extension import current_extensions
from accord.gateway.http.auth import (
    TOKEN_COOKIE,
    current_caller,
    current_services,
    is_token_required,
)
from accord.gateway.http.csrf import SAFE_METHODS
from accord.gateway.http.errors import error_response
from accord.gateway.http.status import current_members, current_problems
from accord.gateway.http.urls import site_path
from accord.gateway.web import commands
from accord.gateway.web.filters import FILTERS
from accord.gateway.web.menu import MenuSection, build_menu
from accord.gateway.web.pages import batches, forms, home, retry, run, sweep, task_list, users
from accord.gateway.web.pages.task import template_context as task_values
from accord.gateway.web.widgets import images, slot_chart
from accord.gateway.web.widgets.progress_bar import PROGRESS_FILTERS
from accord.gateway.web.widgets.verdict import label_status, task_color

blueprint = Blueprint("web", __name__)
for _name, _filter in {
    **FILTERS,
    **PROGRESS_FILTERS,
    "task_color": task_color,
    "label_status": label_status,
}.items():
    blueprint.add_app_template_filter(_filter, _name)
blueprint.add_app_template_filter(commands.add_url)
blueprint.add_app_template_global(commands.find_data_dir)
for _part in (batches, images, retry, sweep, task_list, users):
    blueprint.register_blueprint(_part.blueprint)

PageResponse = str | BaseResponse | tuple[str, int]

_MAX_SIGN_IN_BYTES = 64 * 1024
"""The size limit of the sign-in form. It is small, because this form is accepted from
unauthenticated clients.
"""

_ACTIONS_BY_EXECUTOR_STATE = {
    ExecutorState.ONLINE: ("drain", "quarantine"),
    ExecutorState.DRAINING: ("release", "quarantine"),
    ExecutorState.QUARANTINED: ("release",),
    ExecutorState.LOST: ("forget",),
}


class Viewer(msgspec.Struct, frozen=True):
    """The current user, as the base template needs it."""

    user: str
    admin: bool
    can_submit: bool
    signed_in: bool
    quota_warning: str
    """What holds the storage of a user who is close to the quota."""
    menu: Sequence[MenuSection]
    can_see_machines: bool
    """True if the user may see the machines that run programs."""
    can_teach: bool
    """True if the user has the teacher role or a higher one."""


@blueprint.app_context_processor
def _base_context() -> dict[str, Any]:
    viewer = _current_viewer()
    is_shown = viewer and viewer.can_see_machines
    problems = [describe_health_problem(problem) for problem in current_problems() if is_shown]
    needs_tokens = current_services().settings.gateway.needs_tokens
    return {"viewer": viewer, "problems": problems, "needs_tokens": needs_tokens}


@blueprint.app_template_global()
def app_includes(template: str) -> list[str]:
    """Return the extensions' templates that one of the gateway's own templates includes."""
    return [app.includes[template] for app in current_extensions() if template in app.includes]


def _current_viewer() -> Viewer | None:
    # During an outage, no token may be looked up in the store.
    is_outage = g.get("is_outage")
    if is_outage and is_token_required(current_services().settings.gateway):
        return None
    try:
        principal = current_caller()
        usage = None if is_outage else current_services().storage_near_limit(principal.user)
    except AccordError:  # the error page must render even if no judicator is reachable
        return None
    signed_in = is_token_required(current_services().settings.gateway)
    return Viewer(
        user=principal.user,
        admin=principal.admin,
        can_submit=principal.role.includes(Role.SUBMITTER),
        signed_in=signed_in,
        quota_warning=usage.summary if usage else "",
        menu=build_menu(principal),
        can_see_machines=principal.sees_machines,
        can_teach=principal.role.includes(Role.TEACHER),
    )


@blueprint.errorhandler(Unauthenticated)
def _ask_to_sign_in(error: Unauthenticated) -> BaseResponse:
    # The caller is a program, which would mistake the sign-in page for a success.
    if request.is_json:
        return error_response(401, error.code, error.message)
    if request.method in SAFE_METHODS:
        next_url = site_path(request.full_path.rstrip("?"))
        response = redirect(url_for("web.sign_in", next=next_url), 303)
    else:  # a redirect would end in status 200, although nothing was done
        page = render_template(
            "sign_in.html", next=_find_referring_page(), login_ended=True, error=None
        )
        response = make_response(page, 401)
    if not current_services().settings.gateway.needs_tokens:
        _delete_cookie(response)  # a stale login must not lock the local administrator out
    return response


def _find_referring_page() -> str:
    """Return the path and query of the page whose form was posted, or else those of the home page."""
    target = safe_redirect_target(re.sub(r"^https?://[^/]*", "", request.referrer or ""))
    path = unquote(target.partition("?")[0]).removeprefix(request.script_root)
    # The referring page may itself be the response to a POST, whose URL does not accept GET.
    return target if current_app.url_map.bind("").test(path, "GET") else site_path("/")


blueprint.add_url_rule("/", "home", home.show_home)
blueprint.add_url_rule("/submit", "submit", run.show_form)
blueprint.add_url_rule("/submit", "create_task", run.create_task, methods=["POST"])


# -- tasks -----------------------------------------------------------------------------------


@blueprint.get("/tasks/<task_id>")
def task(task_id: str) -> PageResponse:
    """Show one task, live while it runs."""
    return render_template("task.html", **task_values(get_task(task_id)))


@blueprint.post("/tasks/<task_id>/cancel")
def cancel(task_id: str) -> PageResponse:
    """Cancel a task and redirect to it."""
    authorized_id = get_task_for_update(task_id).task.id
    with suppress(AlreadyDone):  # the task finished after the page was rendered
        current_services().judicator.cancel(authorized_id, current_caller().user)
    return redirect(url_for("web.task", task_id=authorized_id), 303)


@blueprint.post("/tasks/<task_id>/stdin")
def send_line(task_id: str) -> PageResponse:
    """Send a line or EOF to the running program's stdin, and redirect to the task.

    Raises AlreadyDone if the task finished while the user was typing.
    """
    line = request.form.get("line", "")
    close = "close" in request.form
    data = f"{line}\n".encode() if line or not close else b""
    send_input(task_id, data, close=close)
    return redirect(url_for("web.task", task_id=task_id), 303)


@blueprint.get("/dead-letters")
def dead_letter_groups() -> PageResponse:
    """Show the dead letters, grouped by cause."""
    return _render_dead_letters()


@blueprint.post("/dead-letters/<group>/replay")
def replay(group: str) -> PageResponse:
    """Resubmit one page of a group of failed tasks, with the limits given in the form."""
    try:
        limits = forms.parse_limits(request.form)
        edit = {"limits": limits} if limits else None
        replayed = dead_letters.replay(group, edit, current_caller()).tasks
    except Invalid as error:
        return _render_dead_letters(error=error.message), 422
    return _render_dead_letters(replayed=replayed)


def _render_dead_letters(**notices: object) -> str:
    groups = dead_letters.list_groups(None, current_caller())
    return render_template("dead_letters.html", groups=groups, **notices)


# -- executors -------------------------------------------------------------------------------


@blueprint.get("/executors")
def executors() -> PageResponse:
    """Show the executors, and each owner's credit if there are volunteers."""
    visible = visible_executors()
    credit = visible_credit().owners
    rows = [
        (document, executor.last_report, _available_actions(executor))
        for executor, document in zip(visible, executors_out(visible), strict=True)
    ]

    count_by_owner = Counter(e.info.owner for e in visible if accepts_work(e) and e.info.owner)
    owners = sorted(
        (
            (name, count_by_owner[name], credit.get(name, 0.0))
            for name in {*credit, *count_by_owner}
        ),
        key=lambda row: (-row[2], row[0]),
    )

    judicator = current_services().judicator
    settings = current_services().settings
    return render_template(
        "executors.html",
        executors=rows,
        assigned_pools=list_assigned_pools() if current_caller().manages_cluster else [],
        differences=describe_host_differences(visible, current_installations().toolchains)
        if len(visible) > 1
        else [],
        owners=owners,
        has_volunteers=any(executor.info.public for executor in visible),
        can_join=bool(settings.node.role or settings.judicator.join),
        now=judicator.ping().now,
        busy=slot_chart.utilization_by_executor(judicator.activity(True), visible),
    )


def _available_actions(executor: Executor) -> tuple[str, ...]:
    actions = _ACTIONS_BY_EXECUTOR_STATE[executor.state]
    is_restricted = executor.state is ExecutorState.ONLINE and any(
        s.note for s in executor.reputations
    )
    return ("release", *actions) if is_restricted else actions


@blueprint.post("/executors/<name>/<action>")
def executor_action(name: str, action: str) -> PageResponse:
    """Drain, quarantine, release or forget an executor."""
    apply_executor_action(ExecutorPath.model_validate({"name": name, "action": action}))
    return redirect(url_for("web.executors"), 303)


# -- judicators ------------------------------------------------------------------------------


@blueprint.get("/judicators")
def judicators() -> PageResponse:
    """Show the judicators, and in a cluster the etcd and MongoDB members."""
    current_caller().require_machine_access()
    statuses, members = current_members()
    servers = [StoreMemberOut.from_sources(node) for node in members]
    return render_template(
        "judicators.html",
        judicators=[judicator_out(node) for node in statuses],
        servers=[
            ("MongoDB", "s", [node for node in servers if node.kind == "mongodb"]),
            ("etcd", "entries", [node for node in servers if node.kind == "etcd"]),
        ],
    )


@blueprint.get("/api/start")
def api_start() -> PageResponse:
    """Show runnable examples of API use."""
    current_caller()
    return render_template("api_start.html")


# -- signing in ------------------------------------------------------------------------------


@blueprint.get("/sign-in")
def sign_in() -> PageResponse:
    """Show the sign-in form."""
    return render_template(
        "sign_in.html", next=safe_redirect_target(request.args.get("next")), error=None
    )


@blueprint.post("/sign-in")
def submit_sign_in() -> PageResponse:
    """Validate the token and start a login, whose secret goes into an HttpOnly, SameSite cookie."""
    request.max_content_length = _MAX_SIGN_IN_BYTES
    secret = request.form.get("token", "").strip()
    next_url = safe_redirect_target(request.form.get("next"))
    services = current_services()
    _, login_secret = services.ids.new_token()
    if not secret or not services.judicator.start_login(
        hash_token(secret), hash_token(login_secret)
    ):
        message = "This token is not valid. It may have expired. Ask whoever gave it to you for a new one."
        return render_template("sign_in.html", next=next_url, error=message), 401
    return _set_login_cookie(redirect(next_url, 303), login_secret)


def enter_site(login_secret: str, next_url: str, notice: str = "") -> BaseResponse:
    """Set the cookie of a login that began on another site, and return a page that continues to
    ``next_url``.

    A redirect would count as part of that site's request, so the browser would withhold the cookie. With a
    ``notice``, the page waits for a click.
    """
    page = render_template(
        "signed_in.html", next=safe_redirect_target(next_url), notice=notice, viewer=None
    )
    return _set_login_cookie(make_response(page), login_secret)


def _set_login_cookie(response: BaseResponse, login_secret: str) -> BaseResponse:
    _end_login()
    _note_for_access_log(login_secret)
    settings = current_services().settings.gateway
    # Only the browser knows whether a proxy in front of the gateway has terminated TLS.
    secure = (
        request.is_secure
        or settings.uses_https
        or (request.origin or settings.external_url).startswith("https://")
    )
    response.set_cookie(
        TOKEN_COOKIE,
        login_secret,
        httponly=True,
        samesite="Strict",
        secure=secure,
        path=_cookie_path(),
    )
    return response


@blueprint.post("/sign-out")
def sign_out() -> PageResponse:
    """End the login, so that a copy of its cookie stops working too."""
    _note_for_access_log(request.cookies.get(TOKEN_COOKIE, ""))
    _end_login()
    response: Response = make_response(redirect(url_for("web.sign_in"), 303))
    _delete_cookie(response)
    return response


def _note_for_access_log(secret: str) -> None:
    """Record a login's user and token for the access log.

    By default it would log the redirect target, which the client chooses.
    """
    token = current_services().lookup_token(hash_token(secret)) if secret else None
    g.login_user = token.user if token else None
    g.changed_object = f"/users/tokens/{token.id}" if token else request.path


def _end_login() -> None:
    if login_secret := request.cookies.get(TOKEN_COOKIE):
        current_services().judicator.end_login(hash_token(login_secret))
        current_services().lookup_token.discard(hash_token(login_secret))


def _delete_cookie(response: BaseResponse) -> None:
    response.delete_cookie(TOKEN_COOKIE, httponly=True, samesite="Strict", path=_cookie_path())


def _cookie_path() -> str:
    return request.script_root or "/"


def safe_redirect_target(target: str | None) -> str:
    """Return ``target`` if it is a path on this site, otherwise the home page. Prevents open redirects."""
    home = site_path("/")
    if not target or not target.startswith(home) or not target.isprintable():
        return home
    path = unquote(target.partition("?")[0]).replace("\\", "/")
    return home if path.startswith("//") or ".." in path.split("/") else target


@blueprint.get("/storage")
def storage() -> PageResponse:
    """Show storage use by user, and disk space."""
    return render_template("storage.html", storage=storage_out())
