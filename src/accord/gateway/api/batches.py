"""The batch API, including the result and event streams."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from typing import Any

from flask import Response, request
from pydantic import BaseModel, Field

from accord.core.lifecycle.admission import is_unfilled_template
from accord.core.lifecycle.batch import (
    RETRYABLE_STATUSES,
    Batch,
    BatchQuery,
    BatchSource,
    BatchView,
    NewBatch,
)
from accord.core.lifecycle.status import TaskQuery
from accord.core.model.errors import (
    AccordError,
    AlreadyDone,
    Forbidden,
    Invalid,
    NotDone,
    NotFound,
    NotSupported,
    StorageFull,
    TooLarge,
    Unavailable,
    Unschedulable,
)
from accord.core.model.ids import BatchId, next_attempt_id, parse_task_id
from accord.core.model.task import NewTask
from accord.core.model.user import Role
from accord.gateway.api.dead_letters import TIME_RESOLUTION_SECONDS, ReplayOut, ReplayQuery
from accord.gateway.api.documents import format_timestamp
from accord.gateway.api.events import (
    EVENT_STREAM_TYPE,
    KEEPALIVE_INTERVAL_SECONDS,
    RETRY_DIRECTIVE,
    event_stream,
    stream_openapi,
)
from accord.gateway.api.intake.batch import (
    BatchFields,
    BatchIn,
    BatchParser,
    TasksIn,
    check_list_or_template,
    fingerprint_of,
    task_defaults,
)
from accord.gateway.api.intake.batch import parse_batch_document as read_head
from accord.gateway.api.intake.batch_stream import BatchWriter, TaskStream, add_list, add_stream
from accord.gateway.api.intake.task import TaskParser
from accord.gateway.api.intake.uploads import (
    current_uploaded_cases,
    idempotency_key,
    idempotency_key_openapi,
    new_pending_blobs,
)
from accord.gateway.api.responses import (
    API_PREFIX,
    BatchOut,
    BatchPageOut,
    PageOut,
    batch_out,
    batch_page_out,
    json_response,
)
from accord.gateway.api.tasks import (
    EDIT_OPENAPI,
    ID_DESCRIPTION,
    MAX_WAIT_SECONDS,
    ListFilters,
    TasksQuery,
    apply_edits,
    read_changes,
    resolve_id,
    resolve_user_filter,
    search_batch_ids,
    search_full_page,
    to_task_query_in_batch,
)
from accord.gateway.extension import find_batch_group
from accord.gateway.http.auth import (
    Caller,
    Services,
    current_caller,
    current_services,
    get_authorized,
    make_token_check,
)
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.fairness import yield_to_others
from accord.gateway.http.parsing import (
    NDJSON_TYPE,
    NoQuery,
    QueryModel,
    open_body,
    parse_json_parameter,
    parse_labels,
    parse_timestamp,
)
from accord.gateway.http.urls import site_path
from accord.ports.clock import Clock
from accord.ports.judicator import ResultsPage
from accord.system import logs

PAGE_SIZE = 100
"""The number of tasks per judicator call, when reading results or resubmitting tasks."""
EVENT_INTERVAL_SECONDS = 0.5
"""The minimum time between two events."""
_MAX_RESULT_RETRIES = 20
"""How often reading results is retried, once per second, while no judicator can be reached."""

_log = logs.get_logger("gateway")

api = api_blueprint("batches", "Batches", f"{API_PREFIX}/batches")


class BatchPath(BaseModel):
    """Identifies a batch."""

    batch_id: str = Field(description=ID_DESCRIPTION)


class CreateQuery(QueryModel):
    """The fields of a batch that is submitted as NDJSON. With JSON they go in the body."""

    name: str = ""
    label: list[str] = Field(default=[], description="key:value; may be repeated.")
    reduce: str | None = Field(default=None, description="The reduce task, as JSON.")
    open: bool = False
    idle_timeout: float | None = None
    ttl: float | None = Field(
        default=None, description="Delete the batch this many seconds after it has ended."
    )
    assimilate: str | None = Field(default=None, description="An assimilator's name, or JSON.")
    after: str | None = Field(default=None, description="The id of a task or batch, or JSON.")
    on_finish: str | None = Field(
        default=None, description="A webhook URL, called when the batch is done."
    )


class AddQuery(QueryModel):
    """The parameters for adding tasks to a batch."""

    close: bool = Field(default=False, description="Close the batch after these tasks.")
    index: int | None = Field(
        default=None,
        ge=0,
        le=1 << 40,
        description="The index of the first task, which makes retries safe. By default the tasks are "
        "appended.",
    )


class BatchReadQuery(QueryModel):
    """The parameters for reading a batch."""

    wait: float = Field(
        default=0, ge=0, le=MAX_WAIT_SECONDS, description="Seconds to wait for the batch to finish."
    )


class BatchListQuery(ListFilters):
    """Filters for listing batches. All must match."""

    live: bool | None = Field(default=None, description="true: not done yet; false: done.")


_NDJSON_OPENAPI: dict[str, Any] = {
    "schema": {"type": "string", "description": "One task per line."}
}


def _request_body_openapi(schema_name: str) -> dict[str, Any]:
    return {
        "required": True,
        "content": {
            "application/json": {"schema": {"$ref": f"#/components/schemas/{schema_name}"}},
            NDJSON_TYPE: _NDJSON_OPENAPI,
        },
    }


_CREATE_OPENAPI: dict[str, Any] = {
    "requestBody": _request_body_openapi("BatchIn"),
    "parameters": [idempotency_key_openapi("resumes the same batch")],
}
_ADD_OPENAPI: dict[str, Any] = {"requestBody": _request_body_openapi("TasksIn")}


# -- submitting ------------------------------------------------------------------------------


@api.post(
    "", responses={201: BatchOut}, openapi_extensions=_CREATE_OPENAPI, operation_id="create_batch"
)
def create(query: CreateQuery) -> Response:
    """Submit a batch.

    With JSON, send a list of tasks or a template with its parameters. With NDJSON, send any number of
    tasks, one per line, and put the name, labels and other batch fields in the query.
    """
    is_ndjson = request.mimetype == NDJSON_TYPE
    batch = _create_from_ndjson(query) if is_ndjson else _create_from_json(query)
    return batch_created_response(batch.id)


def batch_created_response(batch_id: BatchId) -> Response:
    """Return the 201 response for a new batch."""
    response = json_response(batch_out(current_services().judicator.batch(batch_id)), 201)
    response.headers["Location"] = site_path(f"{API_PREFIX}/batches/{batch_id}")
    return response


TaskParserFactory = Callable[[TaskParser], Callable[[object], NewTask]]
"""A function that takes a task parser, and returns a function that builds tasks from the document format
of an app.
"""


def create_custom_batch(
    name: str, tasks: list[object] | None, parser_factory: TaskParserFactory
) -> Response:
    """Submit a batch of documents in an app's own format: ``tasks``, or the NDJSON body if that is None."""
    if tasks is None:
        return batch_created_response(
            _create_from_ndjson(CreateQuery(name=name), parser_factory).id
        )
    batch_in = read_head({"name": name, "tasks": tasks}, BatchIn)
    check_list_or_template(batch_in)
    parser = _batch_parser(_require_submitter(), batch_in, parser_factory)
    key = idempotency_key(request)
    fingerprint = fingerprint_of([name, tasks])
    return batch_created_response(_create_from_list(parser, batch_in, key, fingerprint).id)


def _create_from_json(query: CreateQuery) -> Batch:
    for name in query.model_fields_set:
        raise Invalid(f"With a JSON body, {name} must be in the body, not in the URL.", field=name)
    caller = _require_submitter()
    document = request.get_json()
    batch_in = read_head(document, BatchIn)
    check_list_or_template(batch_in)
    parser = _batch_parser(caller, batch_in)
    key = idempotency_key(request)
    fingerprint = fingerprint_of(document)
    if batch_in.template is not None:
        return current_services().judicator.create_batch(
            parser.build_sweep(batch_in, key, fingerprint)
        )
    return _create_from_list(parser, batch_in, key, fingerprint)


def create_sweep(document: dict[str, Any]) -> Batch:
    """Submit a template batch from a web form.

    It has no idempotency key, because that needs a hash of the request, and the form's uploaded
    files cannot be hashed as JSON.
    """
    batch_in = read_head(document, BatchIn)
    parser = _batch_parser(_require_submitter(), batch_in)
    return current_services().judicator.create_batch(parser.build_sweep(batch_in, None, ""))


def _require_submitter() -> Caller:
    caller = current_caller()
    caller.require_role(Role.SUBMITTER)
    return caller


def _batch_parser(
    caller: Caller, head: BatchFields, parser_factory: TaskParserFactory | None = None
) -> BatchParser:
    settings = current_services().settings
    defaults = task_defaults(head)
    blobs = new_pending_blobs(caller.user)
    parser = BatchParser(
        settings,
        blobs,
        caller.user,
        defaults,
        admin=caller.admin,
        uploaded_cases=current_uploaded_cases(),
    )
    if parser_factory:
        parser.parse_task = parser_factory(
            TaskParser(settings, blobs, caller.user, admin=caller.admin)
        )
    return parser


def _create_from_list(
    parser: BatchParser, batch_in: BatchIn, key: str | None, fingerprint: str
) -> Batch:
    judicator = current_services().judicator
    tasks = parser.parse_tasks(batch_in.tasks or [])
    batch = _create_empty_batch(
        parser, parser.build_batch(batch_in, BatchSource.LIST, key, fingerprint)
    )
    if batch.closed is not None:
        return _require_complete(batch, len(tasks))
    writer = BatchWriter(judicator, parser.blobs, batch.total, lambda: batch, owns_batch=True)
    try:
        return add_list(writer, tasks, batch.total, close=not batch_in.open)
    except (Invalid, NotSupported, StorageFull, TooLarge, NotFound, Forbidden):
        if writer.batch is not None:
            judicator.cancel_batch(batch.id)  # a rejected list must not run in part
        raise


def _create_empty_batch(parser: BatchParser, new_batch: NewBatch) -> Batch:
    if new_batch.reduce is not None:
        parser.blobs.send([new_batch.reduce])
    return current_services().judicator.create_batch(new_batch)


def _require_complete(batch: Batch, task_count: int) -> Batch:
    """Return the batch of an earlier request with the same key. Raises AlreadyDone if it lacks tasks."""
    if batch.total < task_count:
        raise AlreadyDone(
            f"The batch {batch.id} with this key was closed or cancelled with {batch.total} of these "
            f"{task_count} tasks. Submit the other tasks with another key.",
            batch=batch.id,
            added=batch.total,
        )
    return batch


def _create_from_ndjson(
    query: CreateQuery, parser_factory: TaskParserFactory | None = None
) -> Batch:
    services = current_services()
    with open_body(request, services.clock) as read:
        caller = _require_submitter()
        document = _fields_from_query(query)
        head = read_head(document, BatchFields)
        parser = _batch_parser(caller, head, parser_factory)
        key = idempotency_key(request)
        new_batch = parser.build_batch(head, BatchSource.STREAM, key, fingerprint_of(document))

        writer = BatchWriter(
            services.judicator,
            parser.blobs,
            0,
            lambda: _create_empty_batch(parser, new_batch),
            owns_batch=True,
        )
        stream = TaskStream(
            read=read,
            parse_task=parser.parse_task,
            require_tasks=not head.open,
            close=not head.open,
            key=key,
        )
        return add_stream(writer, stream)


def _fields_from_query(query: CreateQuery) -> dict[str, Any]:
    fields: dict[str, Any] = {"name": query.name, "open": query.open}
    fields["labels"] = parse_labels(query.label)
    if query.reduce is not None:
        fields["reduce"] = parse_json_parameter(query.reduce, "reduce")
    for name in ("on_finish", "idle_timeout", "ttl"):
        if (value := getattr(query, name)) is not None:
            fields[name] = value
    for name in ("assimilate", "after"):
        if (text := getattr(query, name)) is not None:
            fields[name] = parse_json_parameter(text, name) if text.startswith(("{", "[")) else text
    return fields


@api.post(
    "/<batch_id>/tasks",
    responses={200: BatchOut},
    openapi_extensions=_ADD_OPENAPI,
    operation_id="add_batch_tasks",
)
def add(path: BatchPath, query: AddQuery) -> Response:
    """Add tasks to an open batch, as JSON or as NDJSON with one task per line."""
    batch = (
        _add_from_ndjson(path, query)
        if request.mimetype == NDJSON_TYPE
        else _add_from_json(path, query)
    )
    return _batch_response(current_services().judicator.batch(batch.id))


def _add_from_json(path: BatchPath, query: AddQuery) -> Batch:
    parser, writer = _prepare_add(path, query)
    tasks_in = read_head(request.get_json(), TasksIn)
    return add_list(writer, parser.parse_tasks(tasks_in.tasks), 0, close=query.close)


def _add_from_ndjson(path: BatchPath, query: AddQuery) -> Batch:
    with open_body(request, current_services().clock) as read:
        parser, writer = _prepare_add(path, query)
        stream = TaskStream(
            read=read, parse_task=parser.parse_task, require_tasks=False, close=query.close
        )
        return add_stream(writer, stream)


def _prepare_add(path: BatchPath, query: AddQuery) -> tuple[BatchParser, BatchWriter]:
    """Return the parser and the writer for adding tasks. The new tasks belong to the batch's owner."""
    batch = get_batch_for_update(path.batch_id).batch
    services = current_services()
    parser = BatchParser(
        services.settings,
        new_pending_blobs(batch.user),
        batch.user,
        admin=current_caller().admin,
        uploaded_cases=current_uploaded_cases(),
    )
    index = -1 if query.index is None else query.index
    return parser, BatchWriter(services.judicator, parser.blobs, index, lambda: batch)


@api.post("/<batch_id>/close", responses={200: BatchOut}, operation_id="close_batch")
def close(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Close a batch. No more tasks can be added, and it is done once all of its tasks are."""
    batch_id = get_batch_for_update(path.batch_id).batch.id
    judicator = current_services().judicator
    judicator.extend_batch(batch_id, -1, [], True)  # no tasks, close=True
    return _batch_response(judicator.batch(batch_id))


# -- reading ---------------------------------------------------------------------------------


@api.get("", responses={200: BatchPageOut}, operation_id="list_batches")
def search(query: BatchListQuery) -> Response:
    """List batches, newest first."""
    page = current_services().judicator.batches(to_batch_query(query, current_caller()))
    return json_response(batch_page_out(page))


def to_batch_query(query: BatchListQuery, caller: Caller) -> BatchQuery:
    """Convert the parameters to a query. Only administrators see other users' batches.

    Raises Invalid or Forbidden.
    """
    return BatchQuery(
        user=resolve_user_filter(query.user, caller),
        labels=parse_labels(query.label),
        live=query.live,
        since=parse_timestamp(query.since, "since"),
        until=parse_timestamp(query.until, "until"),
        search=query.search.strip(),
        limit=query.limit,
        cursor=query.cursor or None,
    )


def get_batch(reference: str, wait: float = 0.0) -> BatchView:
    """Return a batch that the caller may see, waiting up to ``wait`` seconds for its end. Raises NotFound."""
    batch_id = BatchId(resolve_id(reference, search_batch_ids))
    return get_authorized(
        lambda timeout: current_services().judicator.batch(batch_id, timeout), wait
    )


def get_batch_for_update(reference: str) -> BatchView:
    """Return a batch that the caller may change. Raises NotFound, Forbidden."""
    view = get_batch(reference)
    current_caller().require_role(Role.SUBMITTER)
    return view


def _batch_response(view: BatchView, status: int = 200) -> Response:
    return json_response(batch_out(view), status)


@api.get("/<batch_id>", responses={200: BatchOut}, operation_id="get_batch")
def get(path: BatchPath, query: BatchReadQuery) -> Response:
    """Get a batch. With 'wait', respond when it is done or after that many seconds."""
    view = get_batch(path.batch_id, query.wait)
    if query.wait and view.unschedulable:
        message = f"{view.unschedulable} This holds up batch {view.batch.id}."
        raise Unschedulable(message, id=view.batch.id)
    return _batch_response(view)


@api.get("/<batch_id>/tasks", responses={200: PageOut}, operation_id="list_batch_tasks")
def tasks(path: BatchPath, query: TasksQuery) -> Response:
    """List the tasks of a batch, by default from the highest index down."""
    batch_id = get_batch(path.batch_id).batch.id
    page = current_services().judicator.search(
        to_task_query_in_batch(query, current_caller(), batch_id)
    )
    return json_response(PageOut.from_sources(page))


# -- changing --------------------------------------------------------------------------------


@api.delete("/<batch_id>", responses={200: BatchOut, 202: BatchOut}, operation_id="cancel_batch")
def cancel(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Cancel a batch and all of its tasks.

    Returns 202 while that is in progress, 200 once it is confirmed.
    """
    view = cancel_batch(get_batch_for_update(path.batch_id))
    return _batch_response(view, 200 if view.status.done else 202)


def cancel_batch(view: BatchView) -> BatchView:
    """Cancel a batch. If it has ended, cancel the batch that continues it. Raises AlreadyDone."""
    if view.status.done and (group := find_batch_group(view)):
        view = next((part for part in reversed(group.parts) if not part.status.done), view)
    return current_services().judicator.cancel_batch(view.batch.id, current_caller().user)


@api.post("/<batch_id>/retry", responses={200: BatchOut}, operation_id="retry_batch")
def retry(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Resubmit the tasks that did not succeed. A cancelled batch resumes."""
    return _batch_response(
        current_services().judicator.retry_batch(get_batch_for_update(path.batch_id).batch.id)
    )


@api.post(
    "/<batch_id>/replay",
    responses={200: ReplayOut},
    openapi_extensions=EDIT_OPENAPI,
    operation_id="replay_batch",
)
def replay(path: BatchPath, query: ReplayQuery) -> Response:
    """Rerun up to 100 unsuccessful tasks, optionally with changes. Each keeps its index in the batch."""
    batch = get_batch_for_update(path.batch_id).batch
    if batch.generated < batch.total:
        raise NotDone(
            "Not all tasks of the template are created yet, and those would not be changed. Submit "
            "a new batch instead, or wait.",
            id=batch.id,
        )

    judicator = current_services().judicator
    page = search_full_page(
        TaskQuery(
            batch=batch.id,
            status=tuple(RETRYABLE_STATUSES),
            until=parse_timestamp(query.until, "until"),
            limit=PAGE_SIZE,
            oldest_first=True,
        )
    )

    listed = (judicator.get(item.id).task for item in page.items)
    old_tasks = [task for task in listed if not is_unfilled_template(task)]
    new_ids: list[str] = [next_attempt_id(task.id) for task in old_tasks]

    until = query.until
    if old_tasks:
        updated_batch = judicator.replace_tasks(
            batch.id, apply_edits(old_tasks, read_changes(request) or {})
        ).batch
        until = until or format_timestamp(updated_batch.last_added_at - TIME_RESOLUTION_SECONDS)
    return json_response(ReplayOut(tasks=new_ids, remaining=page.remaining, until=until or ""))


@api.post("/<batch_id>/purge", responses={204: None}, operation_id="purge_batch")
def purge(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Permanently delete a done batch with all of its tasks and files."""
    purge_batch(path.batch_id)
    return Response(status=204)


def purge_batch(reference: str) -> None:
    """Permanently delete a batch, and those that continue it. Raises NotFound, NotDone or Forbidden."""
    view = get_batch_for_update(reference)
    group = find_batch_group(view)
    first, *later = group.parts if group else [view]
    if first.batch.id != view.batch.id:
        raise Forbidden(
            f"This batch has a part of the score of the batch {first.batch.id}. To delete both: "
            f"accord delete {first.batch.id}"
        )
    if later and not all(part.status.done for part in (first, *later)):
        raise NotDone("The batch was resumed. Wait for it, or cancel it first.", id=first.batch.id)

    # The first goes last, so that the same request can finish an interrupted deletion.
    for part in (*reversed(later), first):
        current_services().judicator.purge_batch(part.batch.id, current_caller().user)


# -- streams ---------------------------------------------------------------------------------


class ResultsQuery(QueryModel):
    """Where the result stream starts."""

    after: str | None = Field(default=None, description="Resume after the line with this task id.")


_RESULTS_OPENAPI = stream_openapi(
    "One JSON object per line for each task, in index order.", NDJSON_TYPE
)


@api.get("/<batch_id>/results", responses=_RESULTS_OPENAPI, operation_id="get_batch_results")
def results(path: BatchPath, query: ResultsQuery) -> Response:
    """Stream the results of all tasks of a batch, whatever their status."""
    after = parse_task_id(query.after) if query.after else ""
    if after is None:
        raise Invalid("after must be an id from the results.", field="after")
    services = current_services()
    batch_id = get_batch(path.batch_id).batch.id
    first_page = services.judicator.results(batch_id, after, PAGE_SIZE)
    slot = services.acquire_request_slot(current_caller().user)
    response = Response(
        _stream_results(services, batch_id, first_page, make_token_check()),
        content_type=NDJSON_TYPE,
    )
    response.call_on_close(slot.close)
    return response


def _stream_results(
    services: Services, batch_id: BatchId, page: ResultsPage, check_token: Callable[[], None]
) -> Iterator[bytes]:
    while True:
        if page.lines:
            yield b"\n".join(page.lines) + b"\n"
        if page.next is None:
            return
        page = _fetch_results_page(services, batch_id, page.next, check_token)


def _fetch_results_page(
    services: Services, batch_id: BatchId, cursor: str, check_token: Callable[[], None]
) -> ResultsPage:
    never = threading.Event()
    for _ in range(_MAX_RESULT_RETRIES):
        try:
            check_token()
            return services.judicator.results(batch_id, cursor, PAGE_SIZE)
        except Unavailable:
            services.clock.wait_event(never, 1.0)
    return services.judicator.results(batch_id, cursor, PAGE_SIZE)


class FinishedQuery(QueryModel):
    """The tasks to wait for."""

    indexes: str = Field(
        pattern=r"^[0-9]{1,8}(,[0-9]{1,8})*$", description="Their indexes, such as 0,4,5."
    )
    wait: float = Field(
        default=0, ge=0, le=MAX_WAIT_SECONDS, description="Seconds to wait for one of them."
    )


@api.get("/<batch_id>/finished", responses=_RESULTS_OPENAPI, operation_id="get_finished_results")
def finished(path: BatchPath, query: FinishedQuery) -> Response:
    """Get up to 100 results of those of these tasks that are done, or wait for the first."""
    indexes = list(map(int, query.indexes.split(",")))
    services = current_services()
    batch_id = get_batch(path.batch_id).batch.id
    with services.acquire_request_slot(current_caller().user):
        page = services.judicator.finished_results(batch_id, indexes, query.wait)
    return Response(b"".join(line + b"\n" for line in page.lines), content_type=NDJSON_TYPE)


@api.get(
    "/<batch_id>/events",
    responses=stream_openapi("Events state and done.", EVENT_STREAM_TYPE),
    operation_id="stream_batch_events",
)
def events(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Stream a batch's events: 'state' whenever the batch changes, and finally 'done'."""
    view = get_batch(path.batch_id)
    return event_stream(_stream_events(current_services(), view, site_path(""), make_token_check()))


def _stream_events(
    services: Services, view: BatchView, path_prefix: str, check_token: Callable[[], None]
) -> Iterator[str]:
    yield RETRY_DIRECTIVE
    last_sent = None
    keepalive = _KeepaliveTimer(services.clock)

    try:
        while True:
            yield_to_others(view.batch.user)
            state = batch_out(view, path_prefix).model_dump(mode="json")
            message = next_event(last_sent, state, keepalive_due=keepalive.is_due())
            if message:
                keepalive.reset()
                yield message
            # A message that starts with a colon is only a keepalive, and carries no state.
            if message and not message.startswith(":"):
                last_sent = state

            if view.status.done:
                yield _format_event("done", {"id": view.batch.id})
                return
            view = services.judicator.batch(view.batch.id, EVENT_INTERVAL_SECONDS)
            check_token()
    except AccordError as error:
        # The status code has already been sent. The client reconnects by itself.
        _log.info(
            "An event stream was interrupted", extra={"action": "stream_broken", "code": error.code}
        )


class _KeepaliveTimer:
    """Tracks when an idle stream needs a keepalive."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.reset()

    def reset(self) -> None:
        """Record that something was just sent."""
        self._last_sent = self._clock.monotonic()

    def is_due(self) -> bool:
        return self._clock.monotonic() - self._last_sent >= KEEPALIVE_INTERVAL_SECONDS


_VOLATILE_FIELDS = {"rate": 0, "eta": None}
"""The fields that change even when nothing happens, so their changes are sent only as keepalives."""


def next_event(
    last_sent: dict[str, object] | None, state: dict[str, object], *, keepalive_due: bool
) -> str:
    """Return a state event if the state changed; otherwise a keepalive if one is due, or ""."""
    if last_sent is None or {**last_sent, **_VOLATILE_FIELDS} != {**state, **_VOLATILE_FIELDS}:
        return _format_event("state", state)
    if not keepalive_due:
        return ""
    return ": alive\n\n" if last_sent == state else _format_event("state", state)


def _format_event(name: str, data: dict[str, object]) -> str:
    return f"event: {name}\ndata: {json.dumps(data)}\n\n"
