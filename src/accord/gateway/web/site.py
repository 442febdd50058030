"""The pages: home, submit, one task, the machines, and signing in; the others have modules of their own.

Forms are posted only from this site: ``csrf`` refuses what comes from another one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import msgspec
from flask import (
    Blueprint,
    Response,
    make_response,
    redirect,
    render_template,
    request,
    url_for,
)
from werkzeug.datastructures import MultiDict
from werkzeug.exceptions import BadRequest
from werkzeug.wrappers import Response as BaseResponse

from accord.core.lifecycle.status import Query
from accord.core.model.errors import AccordError, AlreadyDone, Invalid, Unauthenticated
from accord.core.model.ids import ExecutorName
from accord.core.model.limits import EXECUTE_DEFAULTS
from accord.core.model.spec import Answer, Comparator, plain_types
from accord.core.model.user import Role, hash_of
from accord.core.scheduling.executor import Executor, ExecutorState
from accord.core.scheduling.matching import takes_work
from accord.gateway.api import dead_letters
from accord.gateway.api.cluster import credit_seen, executors_seen, languages_of, storage_out
from accord.gateway.api.responses import ServerOut, SummaryOut, executor_out, judicator_out
from accord.gateway.api.tasks import add, read, read_to_change, send_input
from accord.gateway.extension import MenuItem, current_extensions
from accord.gateway.http.auth import COOKIE, Caller, caller, gateway, needs_tokens
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.http.fairness import rendered
from accord.gateway.http.parsing import parse_json
from accord.gateway.web.filters import FILTERS
from accord.gateway.web.pages import batches, forms, task_list, users
from accord.gateway.web.pages.task import values as task_values
from accord.gateway.web.widgets import images, slot_chart
from accord.gateway.web.widgets.progress_bar import DONE, PROGRESS

blueprint = Blueprint("web", __name__)
for _name, _filter in {**FILTERS, **PROGRESS}.items():
    blueprint.add_app_template_filter(_filter, _name)
for _part in (batches, forms, images, task_list, users):
    blueprint.register_blueprint(_part.blueprint)

Page = str | BaseResponse | tuple[str, int]

_LATEST = 8
"""Tasks on the first page."""
_LARGEST_SIGN_IN = 64 * 1024
"""Bytes of the one form that is read from people who are not known yet."""

_STEERING = {
    ExecutorState.ONLINE: ("drain", "quarantine"),
    ExecutorState.DRAINING: ("release", "quarantine"),
    ExecutorState.QUARANTINED: ("release",),
    ExecutorState.LOST: ("forget",),
}
"""The actions for an executor in each state."""

_LABELS = {
    "default": "output and files",
    "exact": "exact output",
    "lines": "output by lines",
    "tokens": "output by words",
    "numbers": "numbers with tolerance",
    "json": "output as JSON",
}
"""The words of the form for the ways to compare."""


def _ways(union: Any) -> list[tuple[str, str]]:
    return [(name, _LABELS.get(name, name)) for name in plain_types(union)]


class Viewer(msgspec.Struct, frozen=True):
    """The reader of a page, as the frame of every page shows them."""

    user: str
    admin: bool
    can_submit: bool
    signed_in: bool
    warning: str
    """Tells who has nearly no room left what to do."""
    menu: Sequence[MenuItem]
    machines: bool
    """True if the reader may know of the machines that run the programs."""
    teaches: bool
    """True if the reader has the role teacher, or a higher one."""


@blueprint.app_context_processor
def _frame() -> dict[str, Any]:
    return {"viewer": _viewer()}


@blueprint.app_template_global()
def app_includes(template: str) -> list[str]:
    """Return the apps' templates that this template of the kernel includes."""
    return [app.includes[template] for app in current_extensions() if template in app.includes]


def _viewer() -> Viewer | None:
    try:
        who = caller()
        warning = gateway().warning_of(who.user)
    except AccordError:  # the error page must come out also where nobody can be asked
        return None
    signed_in = needs_tokens(gateway().settings.gateway)
    return Viewer(
        user=who.user,
        admin=who.admin,
        can_submit=who.role.may(Role.SUBMITTER),
        signed_in=signed_in,
        warning=warning,
        menu=_menu(who),
        machines=who.sees_machines,
        teaches=who.role.may(Role.TEACHER),
    )


_MENU = (
    MenuItem(10, "web.submit", "Run", lambda who: who.role.may(Role.SUBMITTER)),
    MenuItem(20, "web.tasks.index", "Tasks", lambda _: True),
    MenuItem(30, "web.batches.index", "Batches", lambda who: who.sees_machines),
    MenuItem(40, "web.dead", "Dead letters", lambda who: who.sees_machines),
    MenuItem(50, "web.executors", "Executors", lambda who: who.manages_cluster),
    MenuItem(60, "web.judicators", "Judicators", lambda who: who.manages_cluster),
    MenuItem(70, "web.users.index", "Users", lambda who: who.manages_cluster),
    MenuItem(80, "web.storage", "Storage", lambda who: who.sees_machines),
    MenuItem(90, "web.api_start", "API", lambda who: who.sees_machines),
)


def _menu(who: Caller) -> list[MenuItem]:
    """Return the kernel's and the apps' pages that are for the caller, in order."""
    items = [*_MENU, *(item for app in current_extensions() for item in app.menu)]
    return sorted((item for item in items if item.is_for(who)), key=lambda item: item.position)


@blueprint.errorhandler(Unauthenticated)
def _to_sign_in(error: Unauthenticated) -> BaseResponse:  # noqa: ARG001  # the signature is Flask's
    there = request.full_path.rstrip("?") if request.method == "GET" else "/"
    return redirect(url_for("web.sign_in", next=there), 303)


@blueprint.get("/")
def home() -> Page:
    """Show the cluster at work; to those who may not see it, the first page of their menu."""
    who = caller()
    if not who.sees_machines:
        return redirect(url_for(_menu(who)[0].endpoint), 302)
    seen = gateway().glance("")
    mine = Query(user=None if who.admin else who.user, status=DONE, limit=_LATEST)
    latest = [SummaryOut.of(one) for one in gateway().judicator.search(mine).items]
    return rendered(
        "home.html",
        seen=seen,
        chart=slot_chart.chart(seen, who.user, admin=who.admin),
        latest=latest,
        waiting=gateway().backlog("").of(mine.user),
    )


# -- submitting ------------------------------------------------------------------------------


@blueprint.get("/submit")
def submit() -> Page:
    """Show the form for a new task."""
    caller()
    return _submit_page(MultiDict(), None)


@blueprint.post("/submit")
def submitted() -> Page:
    """Take the form in, and show the task; or the form again with what to change."""
    who = caller()
    who.need(Role.SUBMITTER)
    try:
        task = add(who, _document(request.form) | forms.program_of(request), lax=True)
    except AccordError as error:
        return _submit_page(request.form, error.message), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for("web.task", task_id=task.id), 303)


def _submit_page(values: MultiDict[str, str], error: str | None) -> str:
    services = gateway()
    return render_template(
        "submit.html",
        languages=languages_of(services.judicator.executors()),
        values=values,
        error=error,
        defaults=EXECUTE_DEFAULTS,
        caps=services.settings.caps,
        samples=forms.samples(),
        comparators=_ways(Comparator),
        answers=_ways(Answer),
    )


def _document(form: MultiDict[str, str]) -> dict[str, Any]:
    """Return the form as a submission; fields left empty are left out."""
    found: dict[str, Any] = {name: form[name] for name in ("name", "umask") if form.get(name)}
    if form.get("live_input"):
        found["live_input"] = True
    elif form.get("stdin"):
        found["stdin"] = forms.text_area(form["stdin"])
    found["args"] = forms.arguments_of(form)
    for step in ("compile", "execute"):
        if form.get(step, "").strip():
            found[step] = {"command": forms.text_area(form[step])}
    return found | {"limits": forms.limits_of(form)} | _redundancy(form) | _checks(form)


def _checks(form: MultiDict[str, str]) -> dict[str, Any]:
    """Return the checks of the output that the form asks for."""
    found: dict[str, Any] = {}
    if form.get("expected"):
        found["expected"] = {
            "type": form.get("compare") or "lines",
            "text": forms.text_area(form["expected"]),
        }
    if form.get("schema", "").strip():
        found["check"] = {"type": "json", "schema": _json(form, "schema")}
    if form.get("cases", "").strip():
        found["cases"] = _json(form, "cases")
    return found


def _json(form: MultiDict[str, str], field: str) -> object:
    try:
        return parse_json(form[field].encode())
    except BadRequest as error:
        raise Invalid(f"{field}: {error.description}", field=field) from error


def _redundancy(form: MultiDict[str, str]) -> dict[str, Any]:
    """Return the redundancy that the form asks for."""
    if not form.get("quorum"):
        return {}
    found: dict[str, Any] = {"min_quorum": forms.whole_number(form["quorum"], "quorum")}
    if form.get("distinct"):
        found["distinct"] = form["distinct"]
    if form.get("comparator"):
        found["comparator"] = {"type": form["comparator"]}
    if form.get("comparator") == "numbers" and form.get("tolerance"):
        found["comparator"]["rel"] = forms.number(form["tolerance"], "tolerance")
    return {"redundancy": found}


# -- tasks -----------------------------------------------------------------------------------


@blueprint.get("/tasks/<task_id>")
def task(task_id: str) -> Page:
    """Show one task, live while it runs."""
    return render_template("task.html", **task_values(read(task_id)))


@blueprint.post("/tasks/<task_id>/cancel")
def cancel(task_id: str) -> Page:
    """Cancel, and show the task."""
    id_ = read_to_change(task_id).task.id
    with suppress(AlreadyDone):  # it ended while the reader reached for the button: show that
        gateway().judicator.cancel(id_)
    return redirect(url_for("web.task", task_id=id_), 303)


@blueprint.post("/tasks/<task_id>/stdin")
def send_line(task_id: str) -> Page:
    """Send a line to the running program, or the end of its input, and show the task."""
    line, close = request.form.get("line", ""), "close" in request.form
    data = f"{line}\n".encode() if line or not close else b""
    with suppress(AlreadyDone):  # it ended while the reader was typing: show that
        send_input(task_id, data, close=close)
    return redirect(url_for("web.task", task_id=task_id), 303)


@blueprint.get("/dead")
def dead() -> Page:
    """Show tasks that will not be tried again, grouped by their failure."""
    return render_template("dead.html", groups=dead_letters.groups(None, caller()))


@blueprint.post("/dead/<group>/replay")
def replay(group: str) -> Page:
    """Submit a portion of a group once more, with more of what the form names."""
    limits = forms.limits_of(request.form)
    edit = {"limits": limits} if limits else None
    dead_letters.replay(group, edit, caller())
    return redirect(url_for("web.dead"), 303)


# -- executors -------------------------------------------------------------------------------


@blueprint.get("/executors")
def executors() -> Page:
    """Show the machines that run programs."""
    seen, credit = executors_seen(), credit_seen().owners
    found = [(executor_out(e), e.last_report, _verbs(e)) for e in seen]
    machines = Counter(e.info.owner for e in seen if takes_work(e) and e.info.owner)
    owners = sorted(
        ((name, machines[name], credit.get(name, 0.0)) for name in {*credit, *machines}),
        key=lambda one: (-one[2], one[0]),
    )
    judicator = gateway().judicator
    return render_template(
        "executors.html",
        executors=found,
        owners=owners,
        now=judicator.ping().now,
        busy=slot_chart.busy(judicator.activity(True), seen),
    )


def _verbs(executor: Executor) -> tuple[str, ...]:
    verbs = _STEERING[executor.state]
    kept = executor.state is ExecutorState.ONLINE and any(s.note for s in executor.standings)
    return ("release", *verbs) if kept else verbs


@blueprint.post("/executors/<name>/<verb>")
def steer(name: str, verb: str) -> Page:
    """Drain, quarantine, release or forget an executor."""
    caller().need(Role.ADMIN)
    gateway().judicator.steer(ExecutorName(name), verb)
    return redirect(url_for("web.executors"), 303)


# -- judicators ------------------------------------------------------------------------------


@blueprint.get("/judicators")
def judicators() -> Page:
    """Show the judicators, and in a cluster the members of MongoDB and etcd."""
    caller().need_machines()
    judicator = gateway().judicator
    servers = [ServerOut.of(one) for one in judicator.servers()]
    listed = judicator.judicators()
    return render_template(
        "judicators.html",
        judicators=[judicator_out(one) for one in listed],
        stalled=sorted({name for one in listed for name in one.stalled}),
        servers=[
            ("MongoDB", "s", [one for one in servers if one.kind == "mongodb"]),
            ("etcd", "entries", [one for one in servers if one.kind == "etcd"]),
        ],
    )


@blueprint.get("/api/start")
def api_start() -> Page:
    """Show how programs use the API, by examples that run as they stand."""
    caller()
    return render_template("api_start.html")


# -- signing in ------------------------------------------------------------------------------


@blueprint.get("/sign-in")
def sign_in() -> Page:
    """Show the form for a token."""
    return render_template("sign_in.html", next=_local(request.args.get("next")), error=None)


@blueprint.post("/sign-in")
def signed_in() -> Page:
    """Keep the token in a cookie that scripts and other sites cannot use."""
    request.max_content_length = _LARGEST_SIGN_IN
    secret = request.form.get("token", "").strip()
    there = _local(request.form.get("next"))
    if not secret or gateway().token_of(hash_of(secret)) is None:
        message = "This token is not valid. It may have expired. Ask whoever gave it to you for a new one."
        return render_template("sign_in.html", next=there, error=message), 401
    response = redirect(there, 303)
    secure = request.is_secure or gateway().settings.gateway.secure
    response.set_cookie(COOKIE, secret, httponly=True, samesite="Strict", secure=secure, path="/")
    return response


@blueprint.post("/sign-out")
def sign_out() -> Page:
    """Forget the token."""
    response: Response = make_response(redirect(url_for("web.sign_in"), 303))
    response.delete_cookie(COOKIE, httponly=True, samesite="Strict", path="/")
    return response


def _local(target: str | None) -> str:
    """Return ``target`` where it is a path of this site, else the first page.

    >>> _local("/tasks"), _local("//evil.example"), _local("https://evil.example")
    ('/tasks', '/', '/')
    """
    safe = target and target.startswith("/") and target[1:2] not in {"/", "\\"}
    return target if target and safe and target.isprintable() else "/"


@blueprint.get("/storage")
def storage() -> Page:
    """Show what users have stored, and the disk."""
    return render_template("storage.html", storage=storage_out())
