"""The API of batches, with the streams of their results and changes."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from typing import Any

from flask import Response, request
from pydantic import BaseModel, Field

from accord import logs
from accord.core.lifecycle.batch import RETRIED, Batch, BatchQuery, BatchSource, BatchView, NewBatch
from accord.core.lifecycle.status import Query
from accord.core.model.errors import (
    AccordError,
    AlreadyDone,
    Invalid,
    NotFound,
    NotYet,
    StorageFull,
    TooLarge,
    Unavailable,
)
from accord.core.model.ids import BatchId, successor, task_id
from accord.core.model.task import NewTask
from accord.core.model.user import Role
from accord.gateway.api.dead_letters import TICK, ReplayOut, ReplayQuery
from accord.gateway.api.events import BEAT, EVENTS, RECONNECT, described, event_stream
from accord.gateway.api.intake.batch import (
    BatchHead,
    BatchIn,
    BatchIntake,
    TasksIn,
    check_kind,
    fingerprint_of,
    given,
)
from accord.gateway.api.intake.batch import read as read_head
from accord.gateway.api.intake.batch_stream import Portions, Stream, add_list, add_stream
from accord.gateway.api.intake.task import Intake
from accord.gateway.api.intake.uploads import idempotency_key, key_parameter, pending_blobs
from accord.gateway.api.responses import (
    API,
    BatchOut,
    BatchPageOut,
    PageOut,
    answer,
    batch_out,
    batch_page_out,
    iso,
)
from accord.gateway.api.tasks import (
    EDIT,
    IDS,
    LONGEST_WAIT,
    Filters,
    TasksQuery,
    changes_of,
    edited,
    known_id,
    newest_batches,
    tasks_query,
    user_of,
)
from accord.gateway.http.auth import Caller, Services, caller, gateway, recheck, seen
from accord.gateway.http.errors import blueprint
from accord.gateway.http.fairness import let_others
from accord.gateway.http.parsing import (
    LINES,
    NoQuery,
    Parameters,
    labels_of,
    moment_of,
    open_body,
    parameter,
)
from accord.ports.clock import Clock
from accord.ports.judicator import Results

PIECE = 100
"""Tasks whose results are asked for at once."""
PAUSE = 0.5
"""Seconds between two events at least."""
_PATIENCE = 20
"""Times, a second apart, that results are asked for again where no judicator can be reached."""

_log = logs.get("gateway")

api = blueprint("batches", "Batches", f"{API}/batches")


class BatchPath(BaseModel):
    """The batch that is meant."""

    batch_id: str = Field(description=IDS)


class CreateQuery(Parameters):
    """The fields of a batch that is submitted as a stream. With JSON they are in the body."""

    name: str = ""
    label: list[str] = Field(default=[], description="key:value; may be repeated.")
    finish: str | None = Field(default=None, description="The finishing task, as JSON.")
    open: bool = False
    assimilate: str | None = Field(default=None, description="A handler, or JSON.")
    after: str | None = Field(default=None, description="The id of a task or batch, or JSON.")
    on_finish: str | None = Field(default=None, description="Called when the batch is done.")


class AddQuery(Parameters):
    """The parameters of adding tasks."""

    close: bool = Field(default=False, description="Whether these are the last ones.")
    at: int | None = Field(
        default=None,
        ge=0,
        le=1 << 40,
        description="The place of the first, which makes a repeat safe; else at the end.",
    )


class BatchReadQuery(Parameters):
    """The parameters of reading a batch."""

    wait: float = Field(
        default=0, ge=0, le=LONGEST_WAIT, description="Seconds to wait for the batch's end."
    )


class BatchListQuery(Filters):
    """The filters of a list of batches. All must match."""

    live: bool | None = Field(default=None, description="true: not done yet; false: done.")


_LINES: dict[str, Any] = {"schema": {"type": "string", "description": "One task a line."}}


def _body(model: str) -> dict[str, Any]:
    return {
        "required": True,
        "content": {
            "application/json": {"schema": {"$ref": f"#/components/schemas/{model}"}},
            LINES: _LINES,
        },
    }


_CREATE: dict[str, Any] = {
    "requestBody": _body("BatchIn"),
    "parameters": [key_parameter("goes on with the same batch")],
}
_ADD: dict[str, Any] = {"requestBody": _body("TasksIn")}


# -- submitting ------------------------------------------------------------------------------


@api.post("", responses={201: BatchOut}, openapi_extensions=_CREATE)
def create(query: CreateQuery) -> Response:
    """Submit a batch.

    JSON: a list of tasks, or a template with its parameters. NDJSON: a task a line, as many as
    you like; name, labels and the like stand in the query then.
    """
    by_stream = request.mimetype == LINES
    batch = _create_by_stream(query) if by_stream else _create_by_document(query)
    return created_batch(batch.id)


def created_batch(id_: BatchId) -> Response:
    """Return the answer about a new batch."""
    response = answer(batch_out(gateway().judicator.batch(id_)), 201)
    response.headers["Location"] = f"{API}/batches/{id_}"
    return response


Maker = Callable[[Intake], Callable[[object], NewTask]]
"""Returns what makes tasks of documents that are no ordinary ones."""


def create_for(name: str, tasks: list[object] | None, maker: Maker) -> Response:
    """Submit a batch of that name with what the maker makes of a list. None: of the lines of the body."""
    if tasks is None:
        return created_batch(_create_by_stream(CreateQuery(name=name), maker).id)
    asked = read_head({"name": name, "tasks": tasks}, BatchIn)
    check_kind(asked)
    intake = _intake(_submitter(), asked, maker)
    key, fingerprint = idempotency_key(request), fingerprint_of([name, tasks])
    return created_batch(_create_list(intake, asked, key, fingerprint).id)


def _create_by_document(query: CreateQuery) -> Batch:
    for name in query.model_fields_set:
        raise Invalid(
            f"With a JSON body, {name} must be in the body, not in the address.", field=name
        )
    who = _submitter()
    document = request.get_json()
    asked = read_head(document, BatchIn)
    check_kind(asked)
    intake = _intake(who, asked)
    key, fingerprint = idempotency_key(request), fingerprint_of(document)
    if asked.template is not None:
        return gateway().judicator.create_batch(intake.sweep(asked, key, fingerprint))
    return _create_list(intake, asked, key, fingerprint)


def _submitter() -> Caller:
    who = caller()
    who.need(Role.SUBMITTER)
    return who


def _intake(who: Caller, head: BatchHead, maker: Maker | None = None) -> BatchIntake:
    settings, default = gateway().settings, given(head)
    blobs = pending_blobs(who.user)
    found = BatchIntake(settings, blobs, who.user, default, admin=who.admin)
    if maker:
        found.task = maker(Intake(settings, blobs, who.user, admin=who.admin))
    return found


def _create_list(intake: BatchIntake, asked: BatchIn, key: str | None, fingerprint: str) -> Batch:
    judicator = gateway().judicator
    tasks = intake.tasks(asked.tasks or [])
    batch = _begin(intake, intake.head(asked, BatchSource.LIST, key, fingerprint))
    if batch.closed is not None:
        return _complete(batch, len(tasks))
    portions = Portions(judicator, intake.blobs, batch.total, lambda: batch, own=True)
    try:
        return add_list(portions, tasks, batch.total, close=not asked.open)
    except (Invalid, NotYet, StorageFull, TooLarge, NotFound):
        if portions.batch is not None:
            judicator.cancel_batch(batch.id)  # what is refused does not run in part
        raise


def _begin(intake: BatchIntake, new: NewBatch) -> Batch:
    if new.finish is not None:
        intake.blobs.send([new.finish])
    return gateway().judicator.create_batch(new)


def _complete(batch: Batch, wanted: int) -> Batch:
    """Return the batch of an earlier request with the same key. AlreadyDone where it was cut short."""
    if batch.total < wanted:
        raise AlreadyDone(
            f"The batch {batch.id} with this key was closed or cancelled with {batch.total} of these "
            f"{wanted} tasks. Submit the other tasks with another key.",
            batch=batch.id,
            taken=batch.total,
        )
    return batch


def _create_by_stream(query: CreateQuery, maker: Maker | None = None) -> Batch:
    services = gateway()
    with open_body(request, services.clock) as read:
        who = _submitter()
        document = _head_document(query)
        head = read_head(document, BatchHead)
        intake, key = _intake(who, head, maker), idempotency_key(request)
        new = intake.head(head, BatchSource.STREAM, key, fingerprint_of(document))
        portions = Portions(
            services.judicator, intake.blobs, 0, lambda: _begin(intake, new), own=True
        )
        stream = Stream(
            read=read, make=intake.task, needed=not head.open, close=not head.open, key=key
        )
        return add_stream(portions, stream)


def _head_document(query: CreateQuery) -> dict[str, Any]:
    found: dict[str, Any] = {"name": query.name, "open": query.open}
    found["labels"] = labels_of(query.label)
    if query.finish is not None:
        found["finish"] = parameter(query.finish, "finish")
    if query.on_finish is not None:
        found["on_finish"] = query.on_finish
    for name in ("assimilate", "after"):
        if (text := getattr(query, name)) is not None:
            found[name] = parameter(text, name) if text.startswith(("{", "[")) else text
    return found


@api.post("/<batch_id>/tasks", responses={200: BatchOut}, openapi_extensions=_ADD)
def add(path: BatchPath, query: AddQuery) -> Response:
    """Add tasks to an open batch: JSON, or NDJSON with a task a line."""
    batch = (
        _add_by_stream(path, query) if request.mimetype == LINES else _add_by_document(path, query)
    )
    return _shown(gateway().judicator.batch(batch.id))


def _add_by_document(path: BatchPath, query: AddQuery) -> Batch:
    intake, portions = _extension(path, query)
    asked = read_head(request.get_json(), TasksIn)
    return add_list(portions, intake.tasks(asked.tasks), 0, close=query.close)


def _add_by_stream(path: BatchPath, query: AddQuery) -> Batch:
    with open_body(request, gateway().clock) as read:
        intake, portions = _extension(path, query)
        stream = Stream(read=read, make=intake.task, needed=False, close=query.close)
        return add_stream(portions, stream)


def _extension(path: BatchPath, query: AddQuery) -> tuple[BatchIntake, Portions]:
    """Return the intake and the portions of a request that adds tasks. The batch's owner owns them."""
    batch = read_to_change(path.batch_id).batch
    services = gateway()
    intake = BatchIntake(
        services.settings, pending_blobs(batch.user), batch.user, admin=caller().admin
    )
    at = -1 if query.at is None else query.at
    return intake, Portions(services.judicator, intake.blobs, at, lambda: batch)


@api.post("/<batch_id>/close", responses={200: BatchOut})
def close(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Close a batch: no more tasks can be added, and it is done when all of them are."""
    id_ = read_to_change(path.batch_id).batch.id
    judicator = gateway().judicator
    judicator.extend_batch(id_, -1, [], True)  # the port's
    return _shown(judicator.batch(id_))


# -- reading ---------------------------------------------------------------------------------


@api.get("", responses={200: BatchPageOut})
def search(query: BatchListQuery) -> Response:
    """List batches, newest first."""
    page = gateway().judicator.batches(batches_query(query, caller()))
    return answer(batch_page_out(page))


def batches_query(query: BatchListQuery, who: Caller) -> BatchQuery:
    """Return the core's query of a list; others' batches only for an administrator. Raises Invalid,
    Forbidden.
    """
    return BatchQuery(
        user=user_of(query.user, who),
        labels=labels_of(query.label),
        live=query.live,
        since=moment_of(query.since, "since"),
        until=moment_of(query.until, "until"),
        text=query.text,
        limit=query.limit,
        cursor=query.cursor or None,
    )


def read(text: str, wait: float = 0.0) -> BatchView:
    """Return a batch that the caller may see, at its end or after 'wait' seconds. Raises NotFound."""
    id_ = BatchId(known_id(text, newest_batches))
    return seen(lambda held: gateway().judicator.batch(id_, held), wait)


def read_to_change(text: str) -> BatchView:
    """Return a batch that the caller may change. Raises NotFound, Forbidden."""
    view = read(text)
    caller().need(Role.SUBMITTER)
    return view


def _shown(view: BatchView, status: int = 200) -> Response:
    return answer(batch_out(view), status)


@api.get("/<batch_id>", responses={200: BatchOut})
def get(path: BatchPath, query: BatchReadQuery) -> Response:
    """Read a batch; with 'wait' at its end, or after that many seconds."""
    return _shown(read(path.batch_id, query.wait))


@api.get("/<batch_id>/tasks", responses={200: PageOut})
def tasks(path: BatchPath, query: TasksQuery) -> Response:
    """List the tasks of a batch, by their places downwards unless asked otherwise."""
    id_ = read(path.batch_id).batch.id
    page = gateway().judicator.search(tasks_query(query, caller(), id_))
    return answer(PageOut.of(page))


# -- changing --------------------------------------------------------------------------------


@api.delete("/<batch_id>", responses={200: BatchOut, 202: BatchOut})
def cancel(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Cancel a batch with all of its tasks: 202 while that is under way, 200 once it is proved."""
    view = gateway().judicator.cancel_batch(read_to_change(path.batch_id).batch.id)
    return _shown(view, 200 if view.status.done else 202)


@api.post("/<batch_id>/retry", responses={200: BatchOut})
def retry(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Submit again what ended otherwise than with success; a cancelled batch goes on."""
    return _shown(gateway().judicator.retry_batch(authorize_change(path.batch_id, "retry")))


@api.post("/<batch_id>/replay", responses={200: ReplayOut}, openapi_extensions=EDIT)
def replay(path: BatchPath, query: ReplayQuery) -> Response:
    """Run at most 100 tasks again that did not succeed, with changes, each in its place in the batch."""
    batch = read_to_change(path.batch_id).batch
    judicator = gateway().judicator
    page = judicator.search(
        Query(
            batch=batch.id,
            status=tuple(RETRIED),
            until=moment_of(query.until, "until"),
            limit=PIECE,
            oldest_first=True,
        )
    )
    former = [judicator.get(item.id).task for item in page.items]
    tasks: list[str] = [successor(task.id) for task in former]
    until = query.until
    if former:
        changed = judicator.replace_tasks(batch.id, edited(former, changes_of(request) or {})).batch
        until = until or iso(changed.changed - TICK)
    return answer(ReplayOut(tasks=tasks, left=page.total - len(tasks), until=until or ""))


@api.post("/<batch_id>/purge", responses={204: None})
def purge(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Remove a done batch with all of its tasks and files for good."""
    purge_whole(path.batch_id)
    return Response(status=204)


def purge_whole(text: str) -> None:
    """Remove a batch. Raises Forbidden."""
    gateway().judicator.purge_batch(authorize_change(text, "purge"))


def authorize_change(text: str, verb: str) -> BatchId:
    """Return the id of a batch that the caller may retry or purge. Raises NotFound, Forbidden."""
    batch = read_to_change(text).batch
    for policy in gateway().task_policies:
        policy.check_batch_change(caller(), batch, verb)
    return batch.id


# -- streams ---------------------------------------------------------------------------------


class ResultsQuery(Parameters):
    """The place where the stream begins."""

    after: str | None = Field(
        default=None, description="The id in a line that came: go on behind it."
    )


_RESULTS = described("A JSON object a line for each task, in order of their places.", LINES)


@api.get("/<batch_id>/results", responses=_RESULTS)
def results(path: BatchPath, query: ResultsQuery) -> Response:
    """Read the results of all tasks of a batch, in whatever state they are."""
    after = task_id(query.after) if query.after else ""
    if after is None:
        raise Invalid("after must be an id from the results.", field="after")
    services = gateway()
    id_ = read(path.batch_id).batch.id
    first = services.judicator.results(id_, after, PIECE)
    place = services.hold(caller().user)
    response = Response(_lines(services, id_, first, recheck()), content_type=LINES)
    response.call_on_close(place.close)
    return response


def _lines(
    services: Services, id_: BatchId, piece: Results, check: Callable[[], None]
) -> Iterator[bytes]:
    while True:
        if piece.lines:
            yield b"\n".join(piece.lines) + b"\n"
        if piece.next is None:
            return
        piece = _next(services, id_, piece.next, check)


def _next(services: Services, id_: BatchId, cursor: str, check: Callable[[], None]) -> Results:
    never = threading.Event()
    for _ in range(_PATIENCE):
        try:
            check()
            return services.judicator.results(id_, cursor, PIECE)
        except Unavailable:
            services.clock.wait_event(never, 1.0)
    return services.judicator.results(id_, cursor, PIECE)


@api.get("/<batch_id>/events", responses=described("Events state and done.", EVENTS))
def events(path: BatchPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Follow a batch: 'state' (the batch, where it changed), 'done' (the last one)."""
    view = read(path.batch_id)
    return event_stream(_changes(gateway(), view, recheck()))


def _changes(services: Services, view: BatchView, check: Callable[[], None]) -> Iterator[str]:
    yield RECONNECT
    told, beat = None, _Beat(services.clock)
    try:
        while True:
            let_others(view.batch.user)
            state = batch_out(view).model_dump(mode="json")
            news = news_of(told, state, beating=beat.due())
            if news:
                beat.reset()
                yield news
            if news and not news.startswith(":"):
                told = state
            if view.status.done:
                yield _event("done", {"id": view.batch.id})
                return
            view = services.judicator.batch(view.batch.id, PAUSE)
            check()
    except AccordError as error:
        # The answer has begun, so its status cannot tell; the client comes back by itself.
        _log.info("A stream broke off", extra={"action": "stream_broken", "code": error.code})


class _Beat:
    """Decides when a stream needs a sign of life."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.reset()

    def reset(self) -> None:
        """Start anew: something was sent just now."""
        self._last = self._clock.monotonic()

    def due(self) -> bool:
        """Return whether nothing was sent for a while."""
        return self._clock.monotonic() - self._last >= BEAT


_PASSING = {"rate": 0, "eta": None}
"""The fields that change while nothing happens. They are sent only with signs of life."""


def news_of(told: dict[str, object] | None, state: dict[str, object], *, beating: bool) -> str:
    """Return the event that tells of the state where it is news, else a comment or nothing."""
    if told is None or {**told, **_PASSING} != {**state, **_PASSING}:
        return _event("state", state)
    if not beating:
        return ""
    return ": alive\n\n" if told == state else _event("state", state)


def _event(name: str, data: dict[str, object]) -> str:
    return f"event: {name}\ndata: {json.dumps(data)}\n\n"
