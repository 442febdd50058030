"""The task API: submit, list, get, wait, cancel, retry, purge and explain."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Annotated, Any, Literal

import msgspec
from flask import Request, Response, g, request
from pydantic import BaseModel, Field, RootModel, StringConstraints
from werkzeug.exceptions import TooManyRequests

from accord.core.grading.redaction import has_hidden_cases
from accord.core.lifecycle.admission import check_retryable
from accord.core.lifecycle.batch import RETRYABLE_STATUSES, Batch, BatchQuery, is_cut_short
from accord.core.lifecycle.disagreement import has_differing_results
from accord.core.lifecycle.explain import explain_for_student
from accord.core.lifecycle.status import DISPLAY_STATUSES, Status, TaskPage, TaskQuery, status_of
from accord.core.model.errors import (
    AlreadyDone,
    Forbidden,
    Invalid,
    NotFound,
    Unavailable,
    Unschedulable,
)
from accord.core.model.ids import (
    BatchId,
    TaskId,
    UserName,
    first_id_after,
    has_next_attempt_id,
    next_attempt_id,
    parse_task_id,
)
from accord.core.model.result import Verdict
from accord.core.model.spec import secrets_of
from accord.core.model.task import NewTask, Task, copy_for_retry
from accord.core.model.user import Role
from accord.gateway.api.abandoned import DISCONNECT_CHECK_SECONDS, check_client_connected
from accord.gateway.api.intake.retries import SECRET_SAFE_FIELDS
from accord.gateway.api.intake.task import TaskParser
from accord.gateway.api.intake.uploads import (
    current_uploaded_cases,
    idempotency_key,
    idempotency_key_openapi,
    new_pending_blobs,
    read_submission,
)
from accord.gateway.api.responses import (
    API_PREFIX,
    PageOut,
    TaskOut,
    json_response,
    plain_json_response,
    short_form,
    task_out,
)
from accord.gateway.extension import find_batch_group, is_scoring
from accord.gateway.http.auth import (
    Caller,
    current_caller,
    current_services,
    get_authorized,
    read_request_courses,
    trade_upload_slot,
)
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.fairness import yield_to_others
from accord.gateway.http.parsing import (
    NoQuery,
    QueryModel,
    parse_labels,
    parse_timestamp,
    unwrap_proxy,
)
from accord.gateway.http.urls import site_path
from accord.ports.assimilator import DEFAULT_ASSIMILATOR
from accord.ports.judicator import TaskView
from accord.system.clock import SystemIds

ID_DESCRIPTION = (
    "The id (26 letters and digits, case-insensitive), a prefix of at least 8 characters, or 'last' "
    "for your newest."
)
ID_PREFIX_PATTERN = re.compile(r"[0-9A-Za-z]{8,25}")
LATEST_ALIAS = "last"
_MAX_PREFIX_CANDIDATES = 20
"""How many search results are examined to resolve an id prefix. The search for an id prefix also
matches names, so it returns false candidates.
"""
MAX_WAIT_SECONDS = 60.0
"""The longest that one long poll may wait."""

_CANCEL_WAIT_SECONDS = 10.0
_REPLACEMENTS_PER_CALL = 100

api = api_blueprint("tasks", "Tasks", f"{API_PREFIX}/tasks")


class ListFilters(QueryModel):
    """The filters that all lists share."""

    user: str | None = Field(
        default=None, description="Only an administrator may name another user."
    )
    label: list[str] = Field(default=[], description="key:value; may be repeated.")
    since: str | None = Field(
        default=None, description="Added at or after: ISO 8601, or epoch seconds."
    )
    until: str | None = Field(default=None, description="Selects what was added before this time.")
    search: Annotated[str, StringConstraints(max_length=200)] = Field(
        default="", description="A substring of the name, or a prefix of the id."
    )
    limit: int = Field(default=50, ge=1, le=1000)
    cursor: str | None = Field(default=None, description="The 'next' of the previous page.")


class TaskPath(BaseModel):
    """Identifies a task."""

    task_id: str = Field(description=ID_DESCRIPTION)


class ReadQuery(QueryModel):
    """The parameters for reading a task."""

    wait: float = Field(
        default=0, ge=0, le=MAX_WAIT_SECONDS, description="Seconds to wait for the task to finish."
    )
    short: bool = Field(
        default=False, description="Omit the spec, replicas, links and empty fields."
    )


class ShortTaskOut(BaseModel):
    """A task with short=true. It also has the other fields of TaskOut, unless they are empty."""

    id: str
    status: str
    done: bool


class FullOrShortTaskOut(RootModel[TaskOut | ShortTaskOut]):
    """A task, in the form that the parameter short selects."""


class TasksQuery(ListFilters):
    """Filters for listing tasks. All must match."""

    status: list[str] = Field(
        default=[],
        description="Statuses or verdicts, such as `time_limit`. May be repeated or comma-separated.",
    )
    dead_letter_group: str | None = Field(
        default=None, description="Only dead letters of that group."
    )
    ran_again: bool = Field(
        default=False, description="If true, only tasks that ran again after a machine was lost."
    )
    lost_with: str | None = Field(
        default=None,
        max_length=200,
        description="Only the tasks that an executor had when it was lost. The value is its 'loss'.",
    )
    order: Literal["newest", "oldest", "slowest"] = Field(
        default="newest",
        description="'slowest' sorts by wall time. It needs a batch, and returns only one page.",
    )


class ListQuery(TasksQuery):
    """Filters for listing tasks across batches."""

    batch: str | None = Field(default=None, description="Only tasks of this batch.")


class InputQuery(QueryModel):
    """Where the input goes in the stream, and whether it is the last."""

    offset: int | None = Field(
        default=None,
        ge=0,
        lt=1 << 53,
        description="The offset of the first byte, which makes retries safe. By default the input is "
        "appended.",
    )
    close: bool = Field(default=False, description="Close stdin after this input.")


class InputOut(BaseModel):
    """How much input a running program has been sent."""

    size: int = Field(description="The total in bytes, which is also the next offset.")


class ExplanationOut(BaseModel):
    """The explanation of a task's state."""

    id: str
    status: str
    explanation: str


_SUBMIT_OPENAPI: dict[str, Any] = {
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
    "parameters": [idempotency_key_openapi("returns the same task")],
}


@api.post(
    "",
    responses={201: FullOrShortTaskOut},
    openapi_extensions=_SUBMIT_OPENAPI,
    operation_id="submit_task",
)
def submit(query: ReadQuery) -> Response:
    """Submit a task. With 'wait', respond when it is done or after that many seconds.

    Send JSON in the short or long form, or multipart with the task in the part ``task`` (or as form
    fields) and the files ``source`` (a zip or a single file), ``data`` (a zip) and ``stdin``.
    """
    current_request = unwrap_proxy(request)
    caller = current_caller()
    caller.require_role(Role.SUBMITTER)
    document, lax = read_submission(current_request)
    new_task = parse_task(caller, document, idempotency_key(current_request), lax=lax)
    view = submit_and_wait(new_task, query.wait, is_synchronous=_is_synchronous(new_task))
    return _created_response(view, query)


def parse_task(
    caller: Caller, document: object, key: str | None = None, *, lax: bool = False
) -> NewTask:
    """Validate a task for the caller, and upload its large contents. ``key`` is the idempotency key."""
    parser = _task_parser(caller.user)
    new_task = parser.parse(document, key, lax=lax)
    if courses := read_request_courses():
        new_task = msgspec.structs.replace(new_task, courses=courses)
    parser.blobs.send([new_task])
    return new_task


def submit_task(
    caller: Caller, document: object, key: str | None = None, *, lax: bool = False
) -> Task:
    """Validate and submit a task for the caller. ``key`` is the idempotency key."""
    new_task = parse_task(caller, document, key, lax=lax)
    return _log_new_task(current_services().judicator.add([new_task])[0])


def submit_once(new_task: NewTask, wait: float) -> TaskView:
    """Submit a task and wait up to ``wait`` seconds for it, in one call to the judicator.

    A task without an idempotency key gets a random one, so that the call can be repeated if the leader
    fails during the wait.
    """
    if new_task.key is None:
        new_task = msgspec.structs.replace(new_task, key=SystemIds().random_string())
    view = current_services().judicator.submit(new_task, wait)
    _log_new_task(view.task)
    return view


def submit_and_wait(new_task: NewTask, wait: float, *, is_synchronous: bool) -> TaskView:
    """Submit a task, and return its state after ``wait_until_done``."""
    if wait:
        trade_upload_slot()
        with suppress(TooManyRequests), current_services().acquire_request_slot(new_task.user):
            return _poll(partial(submit_once, new_task), wait, is_synchronous=is_synchronous)
    task = _log_new_task(current_services().judicator.add([new_task])[0])
    return TaskView(task=task, status=status_of(task))


def _task_parser(user: UserName) -> TaskParser:
    return TaskParser(
        current_services().settings,
        new_pending_blobs(user),
        user,
        admin=current_caller().admin,
        uploaded_cases=current_uploaded_cases(),
    )


def _log_new_task(task: Task) -> Task:
    g.changed_object = f"{API_PREFIX}/tasks/{task.id}"  # for the access log
    return task


def task_created_response(task: Task, query: ReadQuery = ReadQuery()) -> Response:
    view = TaskView(task=task, status=status_of(task))
    if query.wait:
        trade_upload_slot()
        view = wait_until_done(view, query.wait, is_synchronous=_is_synchronous(task))
    return _created_response(view, query)


def _is_synchronous(task: NewTask | Task) -> bool:
    """Return whether to cancel a task when its client disconnects.

    Its result may still be needed: for a retry with the same key, for a score or for a webhook.
    """
    return not (
        task.key or task.spec.problem or task.spec.assimilate.handler != DEFAULT_ASSIMILATOR
    )


def _created_response(view: TaskView, query: ReadQuery) -> Response:
    response = task_response(view, 201, short=query.short)
    response.headers["Location"] = site_path(f"{API_PREFIX}/tasks/{view.task.id}")
    return response


def wait_until_done(view: TaskView, wait: float, *, is_synchronous: bool = False) -> TaskView:
    """Wait up to ``wait`` seconds for a newly submitted task to finish, and return its latest state.

    Returns early if the task is unschedulable, the user has too many open requests or no judicator is
    reachable. The task is already stored, so the caller must get its URL in any case.

    If the client of a synchronous request disconnects, this cancels the task and raises GatewayTimeout.
    """
    services = current_services()
    if wait > 0 and not view.status.done:
        with suppress(TooManyRequests, Unavailable), services.acquire_request_slot(view.task.user):
            read = partial(services.judicator.get, view.task.id)
            return _poll(read, wait, is_synchronous=is_synchronous)
    return view


def _poll(start: Callable[[float], TaskView], wait: float, *, is_synchronous: bool) -> TaskView:
    """Call ``start`` with the seconds of the first long poll, and go on polling its task."""
    poll_seconds = DISCONNECT_CHECK_SECONDS if is_synchronous else MAX_WAIT_SECONDS
    services = current_services()
    deadline = services.clock.monotonic() + wait
    view = start(min(wait, poll_seconds))
    with suppress(Unavailable):
        while not view.status.done:
            if is_synchronous:
                check_client_connected(view.task)
            remaining = deadline - services.clock.monotonic()
            if remaining <= 0 or view.unschedulable:
                break
            view = services.judicator.get(view.task.id, min(remaining, poll_seconds))
    return view


def check_schedulable(view: TaskView) -> None:
    """Raise Unschedulable if no known executor or pool can run the task."""
    if view.unschedulable:
        raise Unschedulable(describe_unschedulable(view), id=view.task.id)


def describe_unschedulable(view: TaskView) -> str:
    """Say why an unschedulable task does not end. If its results differ, that comes first."""
    if has_differing_results(view.task):
        return f"{view.unschedulable} Task {view.task.id} is undecided."
    return f"Task {view.task.id} cannot run. {view.unschedulable}"


def task_response(view: TaskView, status: int = 200, *, short: bool = False) -> Response:
    """Return a task as a JSON response, redacted for the caller."""
    body = task_out(current_caller().redact(view), current_services().judicator)
    return plain_json_response(short_form(body), status) if short else json_response(body, status)


@api.get("", responses={200: PageOut}, operation_id="list_tasks")
def search(query: ListQuery) -> Response:
    """List tasks, by default newest first."""
    page = current_services().judicator.search(to_task_query(query, current_caller()))
    return json_response(PageOut.from_sources(page))


def to_task_query(query: ListQuery, caller: Caller) -> TaskQuery:
    """Convert the parameters to a query. Only administrators see other users' tasks.

    Raises Invalid or Forbidden.
    """
    try:
        batch_id = resolve_id(query.batch, search_batch_ids) if query.batch else None
    except NotFound as error:
        raise Invalid(f"You have no batch {query.batch!r}.", field="batch") from error
    return to_task_query_in_batch(query, caller, BatchId(batch_id) if batch_id else None)


def to_task_query_in_batch(
    query: TasksQuery, caller: Caller, batch_id: BatchId | None
) -> TaskQuery:
    """Convert the parameters to a query, limited to a batch unless that is None. Raises Invalid or
    Forbidden.
    """
    if query.order == "slowest" and batch_id is None:
        raise Invalid("The order 'slowest' needs a batch. Add 'batch'.", field="order")
    return TaskQuery(
        user=resolve_user_filter(query.user, caller),
        batch=batch_id,
        status=_parse_statuses(query.status),
        labels=parse_labels(query.label),
        dead_letter_group=query.dead_letter_group or None,
        ran_again=query.ran_again,
        lost_with=query.lost_with or None,
        since=parse_timestamp(query.since, "since"),
        until=parse_timestamp(query.until, "until"),
        search=query.search.strip(),
        limit=query.limit,
        cursor=query.cursor or None,
        oldest_first=query.order == "oldest",
        slowest_first=query.order == "slowest",
    )


def resolve_user_filter(requested: str | None, caller: Caller) -> UserName | None:
    """Return the user whose items are listed, or None for all users.

    Raises Forbidden if a caller who is not an administrator names another user.
    """
    if caller.admin:
        return UserName(requested) if requested else None
    if requested and requested != caller.user:
        raise Forbidden("You can list only your own items. Remove 'user'.")
    return caller.user


def _parse_statuses(values: list[str]) -> tuple[str, ...]:
    names = [name for part in values for name in part.split(",") if name]
    for name in names:
        if name not in {*Status, *Verdict}:
            choices = ", ".join(DISPLAY_STATUSES)
            raise Invalid(
                f"{name!r} is not a status or verdict. There are: {choices}.", field="status"
            )
    return tuple(names)


def resolve_id(reference: str, search_ids: Callable[[str, int], Iterable[TaskId]]) -> TaskId:
    """Resolve a full id, an id prefix, or ``last``.

    ``search_ids(text, limit)`` returns the caller's newest ids that begin with the text, and maybe others.
    Raises NotFound, or Invalid if the prefix is ambiguous.
    """
    full_id = parse_task_id(reference)
    if full_id is not None:
        return full_id
    if reference.lower() == LATEST_ALIAS:
        ids = list(search_ids("", 1))
    elif ID_PREFIX_PATTERN.fullmatch(reference):
        ids = [
            candidate
            for candidate in search_ids(reference, _MAX_PREFIX_CANDIDATES)
            if candidate.startswith(reference.upper())
        ]
    else:
        raise NotFound
    if len(ids) > 1:
        raise Invalid(f"Several ids begin with {reference}. Give more of it: {ids[0]} or {ids[1]}?")
    if not ids:
        raise NotFound
    return ids[0]


def search_full_page(query: TaskQuery) -> TaskPage:
    """Return a page that is short only if it is the last, for requests that have no cursor."""
    search = current_services().judicator.search
    page = search(query)
    while page.next and (missing := query.limit - len(page.items)) > 0:
        rest = search(msgspec.structs.replace(query, cursor=page.next, limit=missing))
        page = msgspec.structs.replace(rest, items=(*page.items, *rest.items))
    return page


def search_batch_ids(text: str, limit: int) -> list[TaskId]:
    """Return the ids of the caller's newest batches that match ``text``."""
    page = current_services().judicator.batches(
        BatchQuery(user=current_caller().user, search=text, limit=limit)
    )
    return [TaskId(view.batch.id) for view in page.items]


def _search_task_ids(prefix: str, limit: int) -> list[TaskId]:
    if parse_task_id(prefix.ljust(26, "0")) is None:  # it has a letter that IDs do not use
        return []
    # A text search would also read the names of all the user's tasks, and might not get far enough.
    query = TaskQuery(
        user=current_caller().user, cursor=first_id_after(prefix.upper()), limit=limit
    )
    page = current_services().judicator.search(query)
    return [summary.id for summary in page.items]


def get_task(reference: str, wait: float = 0.0) -> TaskView:
    """Return a task that the caller may see, waiting up to ``wait`` seconds for its end. Raises NotFound."""
    resolved_id = resolve_id(reference, _search_task_ids)
    return get_authorized(
        lambda timeout: current_services().judicator.get(resolved_id, timeout), wait
    )


def get_task_for_update(reference: str) -> TaskView:
    """Return a task that the caller may change. Raises NotFound, Forbidden."""
    view = get_task(reference)
    current_caller().require_role(Role.SUBMITTER)
    return view


@api.get("/<task_id>", responses={200: FullOrShortTaskOut}, operation_id="get_task")
def get(path: TaskPath, query: ReadQuery) -> Response:
    """Get a task. With 'wait', respond when it is done or after that many seconds."""
    view = get_task(path.task_id, query.wait)
    if query.wait:
        check_schedulable(view)
    return task_response(view, short=query.short)


@api.post("/<task_id>/attach", responses={200: FullOrShortTaskOut}, operation_id="attach_to_task")
def attach(path: TaskPath, query: ReadQuery) -> Response:
    """Wait for a task for up to 'wait' seconds, and cancel it if the client disconnects meanwhile."""
    view = get_task_for_update(path.task_id)
    services = current_services()
    deadline = services.clock.monotonic() + query.wait
    with services.acquire_request_slot(current_caller().user):
        while not view.status.done and (remaining := deadline - services.clock.monotonic()) > 0:
            check_schedulable(view)
            view = services.judicator.get(view.task.id, min(remaining, DISCONNECT_CHECK_SECONDS))
            check_client_connected(view.task, ignore_key=True)
    return task_response(view, short=query.short)


@api.delete("/<task_id>", responses={200: TaskOut, 202: TaskOut}, operation_id="cancel_task")
def cancel(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Cancel a task. Returns 202 while its replicas are being killed, 200 once that is confirmed."""
    view = current_services().judicator.cancel(
        get_task_for_update(path.task_id).task.id, current_caller().user
    )
    return task_response(view, 200 if view.status.done else 202)


_STDIN_OPENAPI: dict[str, Any] = {
    "requestBody": {
        "required": False,
        "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    }
}


@api.post(
    "/<task_id>/stdin",
    responses={200: InputOut},
    openapi_extensions=_STDIN_OPENAPI,
    operation_id="write_task_input",
)
def write_input(path: TaskPath, query: InputQuery) -> Response:
    """Send the body to the stdin of a running program that was submitted with 'live_input'."""
    offset = -1 if query.offset is None else query.offset
    size = send_input(path.task_id, request.get_data(), offset, close=query.close)
    return json_response(InputOut(size=size))


def send_input(reference: str, data: bytes, offset: int = -1, *, close: bool) -> int:
    """Send input to the caller's running program, and return the total bytes sent so far.

    An ``offset`` of -1 appends. Raises Forbidden unless the caller owns the task, even for an
    administrator.
    """
    task = get_task_for_update(reference).task
    if task.user != current_caller().user:
        raise Forbidden(f"Only {task.user} can send input to this program.")
    return current_services().judicator.write_input(task.id, offset, data, close)


EDIT_OPENAPI: dict[str, Any] = {
    "requestBody": {
        "required": False,
        "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Edit"}}},
    }
}


@api.post(
    "/<task_id>/retry",
    responses={201: TaskOut},
    openapi_extensions=EDIT_OPENAPI,
    operation_id="retry_task",
)
def retry(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Submit a copy of a task, with any changes given in the body."""
    return task_created_response(
        retry_task(get_task_for_update(path.task_id), read_changes(request))
    )


def retry_task(view: TaskView, changes: object) -> Task:
    """Resubmit a done task, optionally with changes. Raises NotDone, Invalid or Forbidden."""
    return retry_tasks([view], changes)[0]


def retry_tasks(views: Sequence[TaskView], changes: object) -> list[Task]:
    """Return a retry of each task. That of a batch's unsuccessful task takes its place in the batch."""
    retries: dict[TaskId, Task] = {}
    members_by_batch: defaultdict[BatchId, list[Task]] = defaultdict(list)
    get_batch = cache(current_services().judicator.batch)
    for view in views:
        yield_to_others()
        task = view.task
        is_unsuccessful = view.status in RETRYABLE_STATUSES
        if task.batch and is_unsuccessful and _takes_retry(get_batch(task.batch).batch, task):
            members_by_batch[task.batch].append(task)
        else:
            retries[task.id] = _retry_alone(view, changes)

    # A batch's tasks are replaced together, so that its reduce task does not run for each.
    for batch_id, tasks in members_by_batch.items():
        retries |= _retry_in_batch(batch_id, tasks, changes)
    return [retries[view.task.id] for view in views]


def _takes_retry(batch: Batch, task: Task) -> bool:
    """Return whether the retry of a batch's unsuccessful task replaces it there."""
    # A grader has used the first result, and only a rejudge may change a submission's.
    is_graded = task.spec.problem or is_scoring({**task.labels, **batch.labels})
    return not (is_graded or is_cut_short(batch))


def _is_exact_copy(task: Task, changes: object) -> bool:
    """Return whether a retry can skip parsing. It keeps a raised priority only for an administrator."""
    return changes is None and (current_caller().admin or task.priority <= 0)


def _retry_alone(view: TaskView, changes: object) -> Task:
    has_hidden = has_hidden_cases(view.task)
    if view.status.done and has_hidden:
        _check_problem_retry(view.task, changes)
    is_unchanged = has_hidden or _is_exact_copy(view.task, changes)
    if is_unchanged or not view.status.done:  # the judicator raises NotDone
        return current_services().judicator.retry_task(view.task.id, current_caller().user)
    return current_services().judicator.add(apply_edits([view.task], changes or {}))[0]


def _retry_in_batch(batch_id: BatchId, tasks: list[Task], changes: object) -> dict[TaskId, Task]:
    """Replace the newest attempt of each task. Without changes, a running or successful one is the retry."""
    judicator = current_services().judicator
    retry_ids = {}
    replacements = {}
    for task in tasks:
        check_retryable(task)
        newest = _find_newest_attempt(task)
        retry_ids[task.id] = newest.id
        if not changes and status_of(newest) not in RETRYABLE_STATUSES:
            continue
        if not has_next_attempt_id(newest.id):
            raise AlreadyDone("This task has had all its retries. Submit a new batch.", id=task.id)

        # Changes apply to the task that was named. They must not undo an edit that has worked.
        undone = set(newest.edited).difference(changes if isinstance(changes, dict) else ())
        if undone and status_of(newest) is Status.SUCCESS:
            raise AlreadyDone(
                f"Task {newest.id} has replaced this one, and succeeded with another "
                f"{' and '.join(sorted(undone))}. Change that too, or retry that task.",
                id=newest.id,
            )

        base = task if changes else newest
        is_copy = _is_exact_copy(base, changes)
        new_task = copy_for_retry(base) if is_copy else apply_edits([base], changes or {})[0]
        replacements[newest.id] = msgspec.structs.replace(new_task, retry_of=newest.id)
        retry_ids[task.id] = next_attempt_id(newest.id)

    new_tasks = list(replacements.values())
    for start in range(0, len(new_tasks), _REPLACEMENTS_PER_CALL):
        judicator.replace_tasks(batch_id, new_tasks[start : start + _REPLACEMENTS_PER_CALL])
    return {task_id: judicator.get(retry_id).task for task_id, retry_id in retry_ids.items()}


def _find_newest_attempt(task: Task) -> Task:
    judicator = current_services().judicator
    while task.retried_by:
        task = judicator.get(task.retried_by).task
    # The website cancels an edited retry just before it sends the next one.
    if status_of(task) is Status.CANCELLING:
        task = judicator.get(task.id, _CANCEL_WAIT_SECONDS).task
    return task


def apply_edits(tasks: Sequence[Task], changes: object) -> list[NewTask]:
    """Return copies of one user's tasks with ``changes`` applied, and upload their files.

    Raises Invalid or Forbidden.
    """
    for task in tasks:
        check_retryable(task)
        _check_problem_retry(task, changes)
        _check_secrets(task, changes)
    parser = _task_parser(tasks[0].user)
    new_tasks = [
        NewTask(
            user=task.user, spec=task.spec, name=task.name, labels=task.labels, retry_of=task.id
        )
        if has_hidden_cases(task)
        else parser.parse_retry(task, changes)
        for task in tasks
    ]
    parser.blobs.send(new_tasks)
    fields = changes.keys() - {"live"} if isinstance(changes, dict) else set()
    return [
        msgspec.structs.replace(
            new_task, courses=task.courses, edited=tuple(sorted(fields.union(task.edited)))
        )
        for new_task, task in zip(new_tasks, tasks, strict=True)
    ]


def _check_problem_retry(task: Task, changes: object) -> None:
    """Raise Forbidden if ``changes`` would edit a submission to a problem.

    The problem defines the tests and limits, and a changed program must be submitted to it as a new
    attempt.
    """
    if (problem := task.spec.problem) and changes:
        raise Forbidden(
            f"This task was submitted to the problem {problem.name}. Submit your program there again: "
            f"POST {API_PREFIX}/problems/{problem.name}/submissions"
        )


def _check_secrets(task: Task, changes: object) -> None:
    """Raise Forbidden if another user's changes could expose the secrets of the task's owner."""
    unsafe_fields = sorted(set(changes) - SECRET_SAFE_FIELDS) if isinstance(changes, dict) else ()
    secrets = secrets_of(task.spec.compile, task.spec.execute)
    if unsafe_fields and secrets and task.user != current_caller().user:
        raise Forbidden(
            f"The task has secrets of {task.user}, and a changed program could print them. So only "
            f"{task.user} can change {', '.join(unsafe_fields)[:100]}. You can change "
            f"{', '.join(sorted(SECRET_SAFE_FIELDS))}."
        )


def read_changes(request: Request) -> object:
    """Return the changes in a request's body, or None without a body. Raises BadRequest."""
    return request.get_json() if request.get_data(cache=True) else None


@api.post("/<task_id>/purge", responses={204: None}, operation_id="purge_task")
def purge(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Permanently delete a done task and its files."""
    task = get_task_for_update(path.task_id).task
    judicator = current_services().judicator
    batch_id = None if task.spec.problem else task.batch  # a submission has its own rules
    group = find_batch_group(judicator.batch(batch_id)) if batch_id else None
    if group and group.keeps_tasks:
        raise Forbidden(
            "This task is a part of its batch's score. To delete the whole batch: "
            f"accord delete {group.whole.batch.id}"
        )

    judicator.purge(task.id, current_caller().user)
    return Response(status=204)


@api.get("/<task_id>/explain", responses={200: ExplanationOut}, operation_id="explain_task")
def explain(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Explain why the task is in its current state, and what happens next."""
    view = get_task(path.task_id)
    return json_response(
        ExplanationOut(id=view.task.id, status=view.status, explanation=explain_task(view))
    )


def explain_task(view: TaskView) -> str:
    """Explain a task's state. With hidden test cases, only administrators get details about machines."""
    if has_hidden_cases(view.task) and not current_caller().admin:
        return view.unschedulable or explain_for_student(view.task, view.status)
    return current_services().judicator.explain(view.task.id)
