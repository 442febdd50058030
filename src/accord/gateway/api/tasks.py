"""The API of tasks: submit, list, read, wait, cancel, retry, purge, explain."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any, Literal

import msgspec
from flask import Request, Response, request
from pydantic import BaseModel, Field, StringConstraints
from werkzeug.exceptions import TooManyRequests

from accord.core.grading.redaction import is_secret, teaches
from accord.core.lifecycle.batch import BatchQuery
from accord.core.lifecycle.explain import plainly
from accord.core.lifecycle.status import Query, Status, status_of
from accord.core.model.errors import Forbidden, Invalid, NotFound, Unavailable
from accord.core.model.ids import BatchId, TaskId, UserName, task_id
from accord.core.model.serialization import encode
from accord.core.model.spec import secrets_of
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Role
from accord.gateway.api.intake.task import HARMLESS, Intake
from accord.gateway.api.intake.uploads import (
    idempotency_key,
    key_parameter,
    pending_blobs,
    read_submission,
)
from accord.gateway.api.responses import (
    API,
    PageOut,
    TaskOut,
    answer,
    json_answer,
    short_form,
    task_out,
)
from accord.gateway.http.auth import Caller, caller, gateway, next_large, seen
from accord.gateway.http.errors import blueprint
from accord.gateway.http.parsing import NoQuery, Parameters, labels_of, moment_of, unwrapped
from accord.ports.judicator import TaskView

IDS = "The id, 26 letters and digits in any case; its beginning, 8 or more of them; or 'last', your newest."
SHORTENED = re.compile(r"[0-9A-Za-z]{8,25}")
LAST = "last"
_ALIKE = 20
"""Tasks that are looked at for a shortened id: some have the text in their names."""
LONGEST_WAIT = 60.0
"""Seconds for which one read is held at most."""

api = blueprint("tasks", "Tasks", f"{API}/tasks")


class Filters(Parameters):
    """The filters that all lists have."""

    user: str | None = Field(
        default=None, description="Only an administrator may name somebody else."
    )
    label: list[str] = Field(default=[], description="key:value; may be repeated.")
    since: str | None = Field(
        default=None, description="Added at or after: ISO 8601, or epoch seconds."
    )
    until: str | None = Field(default=None, description="Added before.")
    text: Annotated[str, StringConstraints(max_length=200)] = Field(
        default="", description="A part of the name, or the beginning of the id."
    )
    limit: int = Field(default=50, ge=1, le=1000)
    cursor: str | None = Field(default=None, description="The 'next' of the page before.")


class TaskPath(BaseModel):
    """The task that is meant."""

    task_id: str = Field(description=IDS)


class ReadQuery(Parameters):
    """The parameters of reading a task."""

    wait: float = Field(
        default=0, ge=0, le=LONGEST_WAIT, description="Seconds to wait for the task's end."
    )
    short: bool = Field(
        default=False, description="Only what came out, without what you sent and what is empty."
    )


class TasksQuery(Filters):
    """The filters of a list of tasks. All must match."""

    status: list[str] = Field(
        default=[], description="May be repeated, or hold several with commas."
    )
    dead: str | None = Field(default=None, description="Only dead letters of that group.")
    order: Literal["newest", "oldest", "slowest"] = Field(
        default="newest",
        description="slowest: by the wall time of the run; of one batch, on one page.",
    )


class ListQuery(TasksQuery):
    """The filters of the list of all tasks."""

    batch: str | None = Field(default=None, description="Only those of that batch.")


class InputQuery(Parameters):
    """The place of some input, and whether it is the last."""

    offset: int | None = Field(
        default=None,
        ge=0,
        lt=1 << 53,
        description="The place of the first byte, so that you can repeat the request. By default the end.",
    )
    close: bool = Field(default=False, description="End the input after this.")


class InputOut(BaseModel):
    """The input that a running program was sent."""

    size: int = Field(description="Bytes in all: the offset of the next one.")


class Explained(BaseModel):
    """The explanation of a task's state."""

    id: str
    status: str
    explanation: str


_SUBMIT: dict[str, Any] = {
    "requestBody": {
        "required": True,
        "content": {
            "application/json": {"schema": {"$ref": "#/components/schemas/Submission"}},
            "multipart/form-data": {
                "schema": {
                    "type": "object",
                    "properties": {
                        "task": {"type": "string", "description": "The document, as JSON."},
                        "source": {"type": "string", "format": "binary"},
                        "data": {"type": "string", "format": "binary"},
                        "stdin": {"type": "string", "format": "binary"},
                    },
                },
            },
        },
    },
    "parameters": [key_parameter("answers with the same task")],
}


@api.post("", responses={201: TaskOut}, openapi_extensions=_SUBMIT)
def submit(query: ReadQuery) -> Response:
    """Submit a task; with 'wait', answer at its end, or after that many seconds.

    JSON, short or long form; or multipart with the document as the part ``task`` (or as form
    fields) and the files ``source`` (a zip, or one file), ``data`` (a zip) and ``stdin``.
    """
    asked = unwrapped(request)
    who = caller()
    who.need(Role.SUBMITTER)
    document, lax = read_submission(asked)
    return created(add(who, document, idempotency_key(asked), lax=lax), query)


def add(who: Caller, document: object, key: str | None = None, *, lax: bool = False) -> Task:
    """Submit a task for a user. The website and ``/execute`` use this too."""
    intake = _intake(who.user)
    return _added(intake, intake.task(document, key, lax=lax))


def add_once(who: Caller, document: object) -> Task:
    """Submit a task, unless the user has one of the same content: then return that one."""
    intake = _intake(who.user)
    new = intake.task(document)
    key = hashlib.sha256(encode(new)).hexdigest()
    return _added(intake, msgspec.structs.replace(new, key=key))


def _intake(user: UserName) -> Intake:
    return Intake(gateway().settings, pending_blobs(user), user, admin=caller().admin)


def _added(intake: Intake, new: NewTask) -> Task:
    intake.blobs.send([new])
    return gateway().judicator.add([new])[0]


def created(task: Task, query: ReadQuery = ReadQuery()) -> Response:
    view = TaskView(task=task, status=status_of(task))
    if query.wait:
        next_large()
        view = at_end(view, query.wait)
    response = shown(view, 201, short=query.short)
    response.headers["Location"] = f"{API}/tasks/{task.id}"
    return response


def at_end(view: TaskView, wait: float) -> TaskView:
    """Return the caller's new task at its end, or after ``wait`` seconds. At once where the user has too many
    requests held, or no judicator can be asked: the task is safe, so the caller gets its address in any case.
    """
    services = gateway()
    try:
        place = services.hold(view.task.user)
    except TooManyRequests:
        return view
    deadline, left = services.clock.monotonic() + wait, wait
    with place:
        while left > 0 and not view.status.done:
            try:
                view = services.judicator.get(view.task.id, min(left, LONGEST_WAIT))
            except Unavailable:
                break
            left = deadline - services.clock.monotonic()
    return view


def shown(view: TaskView, status: int = 200, *, short: bool = False) -> Response:
    """Return a task as JSON, as far as the caller may see it."""
    body = task_out(caller().shown(view), gateway().judicator)
    return json_answer(short_form(body), status) if short else answer(body, status)


@api.get("", responses={200: PageOut})
def search(query: ListQuery) -> Response:
    """List tasks, newest first unless asked otherwise."""
    page = gateway().judicator.search(query_of(query, caller()))
    return answer(PageOut.of(page))


def query_of(query: ListQuery, who: Caller) -> Query:
    """Return the core's query of a list; others' tasks only for an administrator. Raises Invalid."""
    try:
        batch = known_id(query.batch, newest_batches) if query.batch else None
    except NotFound as error:
        raise Invalid(f"You have no batch {query.batch!r}.", field="batch") from error
    return tasks_query(query, who, BatchId(batch) if batch else None)


def tasks_query(query: TasksQuery, who: Caller, batch: BatchId | None) -> Query:
    """Return the core's query of a list, perhaps within a batch. Raises Forbidden, Invalid."""
    if query.order == "slowest" and batch is None:
        raise Invalid("The order 'slowest' needs a batch. Add 'batch'.", field="order")
    return Query(
        user=user_of(query.user, who),
        batch=batch,
        status=_statuses(query.status),
        labels=labels_of(query.label),
        dead=query.dead or None,
        since=moment_of(query.since, "since"),
        until=moment_of(query.until, "until"),
        text=query.text,
        limit=query.limit,
        cursor=query.cursor or None,
        oldest_first=query.order == "oldest",
        slowest_first=query.order == "slowest",
    )


def user_of(asked: str | None, who: Caller) -> UserName | None:
    """Return the user whose things are listed: the caller, unless an administrator asks. Raises Forbidden."""
    user = asked or None
    if not who.admin:
        if user not in {None, who.user}:
            raise Forbidden("You can list only your own. Remove 'user'.")
        user = who.user
    return UserName(user) if user else None


def _statuses(given: list[str]) -> tuple[Status, ...]:
    names = [name for part in given for name in part.split(",") if name]
    try:
        return tuple(Status(name) for name in names)
    except ValueError as error:
        known = ", ".join(Status)
        raise Invalid(f"{error}. There are: {known}.", field="status") from error


def known_id(text: str, newest: Callable[[str, int], Iterable[TaskId]]) -> TaskId:
    """Return the id that a path names: whole, by its beginning, or as ``last``. ``newest`` lists ids of the
    caller, by a text that they or their names contain. Raises NotFound, and Invalid where several begin so.
    """
    found = task_id(text)
    if found is not None:
        return found
    if text.lower() == LAST:
        ids = list(newest("", 1))
    elif SHORTENED.fullmatch(text):
        ids = [id_ for id_ in newest(text, _ALIKE) if id_.startswith(text.upper())]
    else:
        raise NotFound
    if len(ids) > 1:
        raise Invalid(f"Several ids begin with {text}. Give more of it: {ids[0]} or {ids[1]}?")
    if not ids:
        raise NotFound
    return ids[0]


def newest_batches(text: str, limit: int) -> list[TaskId]:
    """List ids of the caller's batches, for ``known_id``."""
    page = gateway().judicator.batches(BatchQuery(user=caller().user, text=text, limit=limit))
    return [TaskId(one.batch.id) for one in page.items]


def _newest(text: str, limit: int) -> list[TaskId]:
    page = gateway().judicator.search(Query(user=caller().user, text=text, limit=limit))
    return [one.id for one in page.items]


def read(text: str, wait: float = 0.0) -> TaskView:
    """Return a task that the caller may see, at its end or after 'wait' seconds. Raises NotFound."""
    id_ = known_id(text, _newest)
    return seen(lambda held: gateway().judicator.get(id_, held), wait)


def read_to_change(text: str) -> TaskView:
    """Return a task that the caller may change. Raises NotFound, Forbidden."""
    view = read(text)
    caller().need(Role.SUBMITTER)
    return view


@api.get("/<task_id>", responses={200: TaskOut})
def get(path: TaskPath, query: ReadQuery) -> Response:
    """Read a task; with 'wait' at its end, or after that many seconds."""
    return shown(read(path.task_id, query.wait), short=query.short)


@api.delete("/<task_id>", responses={200: TaskOut, 202: TaskOut})
def cancel(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Cancel a task: 202 while its runs are being killed, 200 once that is proved."""
    view = gateway().judicator.cancel(read_to_change(path.task_id).task.id)
    return shown(view, 200 if view.status.done else 202)


_INPUT: dict[str, Any] = {
    "requestBody": {
        "required": False,
        "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    }
}


@api.post("/<task_id>/stdin", responses={200: InputOut}, openapi_extensions=_INPUT)
def write_input(path: TaskPath, query: InputQuery) -> Response:
    """Send the body as input to a running program, which was submitted with 'live_input'."""
    offset = -1 if query.offset is None else query.offset
    size = send_input(path.task_id, request.get_data(), offset, close=query.close)
    return answer(InputOut(size=size))


def send_input(text: str, data: bytes, offset: int = -1, *, close: bool) -> int:
    """Send input to a running program of the caller; how many bytes it was sent in all. Raises Forbidden."""
    task = read_to_change(text).task
    if task.user != caller().user:
        raise Forbidden(f"Only {task.user} can send input to this program.")
    return gateway().judicator.write_input(task.id, offset, data, close)


EDIT: dict[str, Any] = {
    "requestBody": {
        "required": False,
        "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Edit"}}},
    }
}


@api.post("/<task_id>/retry", responses={201: TaskOut}, openapi_extensions=EDIT)
def retry(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Make a new task of the same content, but for what the body says."""
    return created(retried(read_to_change(path.task_id), changes_of(request)))


def retried(view: TaskView, changes: object) -> Task:
    """Submit a done task again, perhaps with changes. Raises NotDone, Invalid, Forbidden."""
    secret = is_secret(view.task)
    if view.status.done and secret:
        _check_submission(view.task, changes)
    same = secret or (changes is None and (caller().admin or view.task.priority <= 0))
    if same or not view.status.done:  # of which the judicator tells
        return gateway().judicator.retry_task(view.task.id)
    return gateway().judicator.add(edited([view.task], changes or {}))[0]


def edited(tasks: Sequence[Task], changes: object) -> list[NewTask]:
    """Return what tasks of one user are with changes; their files are stored. Raises Invalid, Forbidden."""
    for task in tasks:
        _check_submission(task, changes)
        _check_secrets(task, changes)
    intake = _intake(tasks[0].user)
    found = [intake.edited(task, changes) for task in tasks]
    intake.blobs.send(found)
    return found


def _check_submission(task: Task, changes: object) -> None:
    """Check that a submission to a problem is tried again as it is, and by submitters only where the
    platform failed: else it would be one attempt more. Raises Forbidden.
    """
    tests, who = task.spec.tests, caller()
    teacher = who.admin or teaches(who.user, task)
    if tests and is_secret(task) and (changes or not (teacher or status_of(task) is Status.FAILED)):
        raise Forbidden(
            f"This task was submitted to the problem {tests.problem}. Submit your program there again: "
            f"POST {API}/problems/{tests.problem}/submissions"
        )


def _check_secrets(task: Task, changes: object) -> None:
    """Raise Forbidden where somebody else's program would get the secrets of a task's owner."""
    others = sorted(set(changes) - HARMLESS) if isinstance(changes, dict) else ()
    secrets = secrets_of(task.spec.compile, task.spec.execute)
    if others and secrets and task.user != caller().user:
        raise Forbidden(
            f"The task has secrets of {task.user}, and a changed program could print them. So only "
            f"{task.user} can change {', '.join(others)[:100]}. You can change {', '.join(sorted(HARMLESS))}."
        )


def changes_of(request: Request) -> object:
    """Return the changes in a request's body, or None without a body. Raises BadRequest."""
    return request.get_json() if request.get_data(cache=True) else None


@api.post("/<task_id>/purge", responses={204: None})
def purge(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Remove a done task and its files for good."""
    purge_one(read_to_change(path.task_id).task)
    return Response(status=204)


def purge_one(task: Task) -> None:
    """Remove a done task and its files for good. Raises Forbidden if an app's policy objects."""
    for policy in gateway().task_policies:
        policy.check_purge(caller(), task)
    gateway().judicator.purge(task.id)


@api.get("/<task_id>/explain", responses={200: Explained})
def explain(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Say why the task is in its state, and what happens next."""
    view = read(path.task_id)
    return answer(Explained(id=view.task.id, status=view.status, explanation=explained(view)))


def explained(view: TaskView) -> str:
    """Return why a task is in its state. What was submitted to a problem is explained without machines."""
    if is_secret(view.task) and not caller().admin:
        return plainly(view.task, view.status)
    return gateway().judicator.explain(view.task.id)
