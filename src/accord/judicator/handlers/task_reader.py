"""The remote calls that read one task: ``get`` with a long poll, ``expiry`` and ``follow``.

``follow`` streams a task's status and output.
"""

from __future__ import annotations

import base64
import binascii
from concurrent.futures import Future
from functools import partial

import msgspec

from accord.core.grading.redaction import has_hidden_cases, redact_hidden_cases
from accord.core.lifecycle.expiry import TaskExpiry, find_expiry
from accord.core.lifecycle.status import displayed_replica, is_done, status_of
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase, Replica, ReplicaState
from accord.core.model.result import Content, Result
from accord.core.model.serialization import finite_or_zero
from accord.core.model.task import Task
from accord.core.model.volunteers import withhold_unconfirmed
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.schedulability import (
    CONFIRM_SECONDS,
    RECHECK_SECONDS,
    Schedulability,
)
from accord.judicator.scheduler.messages import FollowTask, WaitForTask
from accord.judicator.scheduler.reconciliation import list_runs
from accord.ports.calls import then
from accord.ports.judicator import TaskReadCalls, TaskUpdates, TaskView
from accord.ports.reports import LIVE_OUTPUT_STREAMS
from accord.ports.store import Chunk
from accord.system.clock import call_in_thread

MAX_WAIT_SECONDS = 60.0
_CLOCK_TOLERANCE_SECONDS = 0.001
"""The loop counts a wait by the store's clock, which rounds differently."""
STREAM_CHUNK_BYTES = 64 * 1024
"""The most bytes of each output stream in one response."""


class FollowCursor(msgspec.Struct, frozen=True, kw_only=True):
    """How far a client has followed a task. Clients receive it as an opaque string."""

    version: int = 0
    """The task's version in the last view sent."""
    progress: str = ""
    """The phases of the task's replicas in the last view sent, or "unschedulable"."""
    number: int = -1
    """The replica whose output was sent."""
    offsets: dict[str, int] = {}
    """The bytes sent so far, by stream."""

    def encode(self) -> str:
        return base64.urlsafe_b64encode(msgspec.json.encode(self)).decode()

    @staticmethod
    def parse(text: str) -> FollowCursor:
        """Decode a cursor. The empty string means the beginning. Raises Invalid if it is malformed.

        >>> FollowCursor.parse(FollowCursor(version=3, offsets={"stdout": 7}).encode()).offsets
        {'stdout': 7}
        >>> FollowCursor.parse("").number
        -1
        """
        if not text:
            return FollowCursor()
        try:
            cursor = _cursor_decoder.decode(base64.urlsafe_b64decode(text))
        except (binascii.Error, ValueError, msgspec.MsgspecError) as error:
            raise Invalid("cursor must come from an earlier page.", field="cursor") from error
        if any(offset < 0 for offset in cursor.offsets.values()):
            raise Invalid("cursor must come from an earlier page.", field="cursor")
        return cursor


_cursor_decoder = msgspec.json.Decoder(FollowCursor)


class TaskReader(TaskReadCalls):
    """Handles the remote calls that read one task."""

    def __init__(self, context: JudicatorContext, schedulability: Schedulability) -> None:
        self._schedulability = schedulability
        self._loop = context.loop
        self._clock = context.clock
        self._store = context.store
        self._blobs = context.blobs
        self._watchers = context.watchers
        self._policy = context.policy
        self._submissions = context.submissions

    def load_task(self, task_id: TaskId) -> Task:
        """Return the stored task. Raises NotFound."""
        task = self._store.get([task_id]).get(task_id)
        if task is None:
            raise NotFound(f"There is no task {task_id}.", id=task_id)
        return task

    def build_view(self, task: Task) -> TaskView:
        phases = self._replica_phases(task)
        return TaskView(
            task=withhold_unconfirmed(task),
            status=status_of(task, phases),
            phases=phases,
            unschedulable=self._schedulability.explain_task(task),
        )

    def _replica_phases(self, task: Task) -> dict[int, Phase]:
        registrations = {
            r.number: r.registration for r in task.replicas if r.state is ReplicaState.IN_PROGRESS
        }
        if not registrations:
            return {}
        progress_by_replica = self._store.get_progress(task.id)
        return {
            number: progress.phase
            for number, progress in sorted(progress_by_replica.items())
            if registrations.get(number) == progress.registration
        }

    def get(self, task_id: TaskId, wait: float = 0.0) -> TaskView:
        view: TaskView = self._loop.wait(self.begin_get(task_id, wait))
        return view

    def begin_get(self, task_id: TaskId, wait: float) -> TaskView | Future[TaskView]:
        """Start ``get`` without blocking for its wait. Returns the view, or its Future."""
        if finite_or_zero(wait) <= 0:
            return self.build_view(self.load_task(task_id))
        task = self._loop.peek_task(task_id)
        return self.begin_wait(task or self.load_task(task_id), wait)

    def begin_wait(self, task: Task, wait: float) -> TaskView | Future[TaskView]:
        """Return the view of a task once it is done or unschedulable, or after ``wait`` seconds.

        This may run inside a turn. It leaves everything that reads the store to another thread.
        """
        return self._wait_until(
            task, self._clock.monotonic() + min(finite_or_zero(wait), MAX_WAIT_SECONDS)
        )

    def _wait_until(
        self, task: Task, deadline: float, *, was_unschedulable: bool = False
    ) -> TaskView | Future[TaskView]:
        def wait_unless_confirmed(reason: str) -> TaskView | Future[TaskView]:
            if reason and was_unschedulable:
                return self._begin_view(task)
            seconds = min(
                deadline - self._clock.monotonic(), CONFIRM_SECONDS if reason else RECHECK_SECONDS
            )
            reply = self._loop.post(WaitForTask(task.id, seconds))
            return then(reply, partial(go_on, was_unschedulable=bool(reason)), end_early)

        def go_on(current: Task, *, was_unschedulable: bool) -> TaskView | Future[TaskView]:
            if is_done(current) or self._clock.monotonic() >= deadline - _CLOCK_TOLERANCE_SECONDS:
                return self._begin_view(current)
            return self._wait_until(current, deadline, was_unschedulable=was_unschedulable)

        def end_early(error: BaseException) -> TaskView | Future[TaskView]:
            if not isinstance(error, Unavailable):
                raise error
            return call_in_thread(lambda: self.build_view(self.load_task(task.id)), "view")

        if self._schedulability.is_served(task):
            return wait_unless_confirmed("")
        explaining = call_in_thread(partial(self._schedulability.explain_task, task), "explain")
        return then(explaining, wait_unless_confirmed)

    def _begin_view(self, task: Task) -> TaskView | Future[TaskView]:
        if is_done(task) and not list_runs(task):
            return self.build_view(task)
        return call_in_thread(partial(self.build_view, task), "view")

    def expiry(self, task_id: TaskId) -> TaskExpiry:
        task = self.load_task(task_id)
        batch = None
        if batch_id := task.batch or task.reduces:
            batch, _ = self._store.batches([batch_id]).get(batch_id, (None, None))
        return find_expiry(task, batch, self._policy, must_keep=self._submissions.must_keep(task))

    def follow(self, task_id: TaskId, cursor: str, wait: float) -> TaskUpdates:
        position = FollowCursor.parse(cursor)
        self._loop.post(FollowTask(task_id))
        with self._watchers.watch(
            task_id, min(max(finite_or_zero(wait), 0.0), MAX_WAIT_SECONDS)
        ) as watch:
            while True:
                task = redact_hidden_cases(self.load_task(task_id))
                updates = self._updates_since(task, position)
                if updates.view or updates.chunks or updates.done or not watch.wait():
                    return updates

    def _updates_since(self, task: Task, cursor: FollowCursor) -> TaskUpdates:
        view = self.build_view(task)
        # A cancelled run is not displayed, but its live output stays.
        sent = (r for r in reversed(task.replicas) if r.sent_time is not None)
        replica = displayed_replica(task) or (next(sent, None) if view.status.done else None)
        number = replica.number if replica else cursor.number
        offsets = dict(cursor.offsets) if number == cursor.number else {}
        chunks = self._next_chunks(task, replica, offsets) if replica else []

        is_final = view.status.done and not chunks
        progress = " ".join(f"{index}:{phase}" for index, phase in view.phases.items())
        if view.unschedulable:
            progress = "unschedulable"
        has_changed = (task.version, progress) != (cursor.version, cursor.progress)
        # Send the final view only after all output, so that a client that stops there misses none.
        send_view = has_changed and (is_final or not view.status.done)

        for chunk in chunks:
            offsets[chunk.stream] = chunk.offset + len(chunk.data)
        next_cursor = FollowCursor(
            version=task.version if send_view else cursor.version,
            progress=progress if send_view else cursor.progress,
            number=number,
            offsets=offsets,
        )
        return TaskUpdates(
            view=view if send_view else None,
            chunks=tuple(chunks),
            cursor=next_cursor.encode(),
            done=is_final,
        )

    def _next_chunks(self, task: Task, replica: Replica, offsets: dict[str, int]) -> list[Chunk]:
        """Return the next chunk of each stream: from the result if there is one, else from live output."""
        # A volunteer's machine is untrusted, so its live output is not shown.
        if replica.volunteer and replica.result is None:
            return []

        result_streams = output_streams(replica.result) if replica.result else None
        live_sizes = (
            {} if result_streams is not None else self._store.output_sizes(task.id, replica.number)
        )
        streams: tuple[str, ...] = LIVE_OUTPUT_STREAMS
        if result_streams is None and has_hidden_cases(task):
            # The program's live output could reveal hidden test cases, so show only the compiler's.
            streams = LIVE_OUTPUT_STREAMS[:2]

        chunks = []
        for stream in streams:
            offset = offsets.get(stream, 0)
            if result_streams is not None:
                data = self._read_chunk(result_streams.get(stream), offset)
            elif live_sizes.get(stream, 0) > offset:
                data = self._store.output(
                    task.id, replica.number, stream, offset, STREAM_CHUNK_BYTES
                )
            else:
                data = b""

            if data:
                chunks.append(
                    Chunk(
                        task=task.id, number=replica.number, stream=stream, offset=offset, data=data
                    )
                )
        return chunks

    def _read_chunk(self, content: Content | None, offset: int) -> bytes:
        if content is None or offset >= content.size:
            return b""
        if content.inline is not None:
            return content.inline[offset : offset + STREAM_CHUNK_BYTES]
        try:
            return b"".join(self._blobs.read(content.digest, offset, STREAM_CHUNK_BYTES))
        except NotFound:  # the blob has expired: the client gets the status without it
            return b""


def output_streams(result: Result) -> dict[str, Content]:
    """Return a result's output streams under their live output names, in the order they were written."""
    by_name: dict[str, Content] = {}
    if result.compile:
        by_name["compile_stdout"] = result.compile.stdout
        by_name["compile_stderr"] = result.compile.stderr
    if result.execute:
        by_name["stdout"] = result.execute.stdout
        by_name["stderr"] = result.execute.stderr
    return by_name
