"""The remote calls that read one task: ``get`` with a long poll, and ``follow``.

``follow`` streams a task's status and output. A *replica* is one run of the task on one executor. A
*view* is the task together with its derived status. Each executor sends its output to one of the
judicators (scheduler nodes).
"""

from __future__ import annotations

import base64
import binascii
from functools import partial

import msgspec

from accord.core.grading.redaction import has_hidden_cases, redact_hidden_cases
from accord.core.lifecycle.status import displayed_replica, status_of
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase, Replica, ReplicaState
from accord.core.model.result import Content
from accord.core.model.serialization import finite_or_zero
from accord.core.model.task import Task
from accord.core.model.volunteers import withhold_unconfirmed
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.schedulability import Schedulability, wait_while_schedulable
from accord.judicator.state.task_updater import output_streams
from accord.ports.judicator import TaskReadCalls, TaskUpdates, TaskView
from accord.ports.reports import LIVE_OUTPUT_STREAMS
from accord.ports.store import Chunk

MAX_WAIT_SECONDS = 60.0
LIVE_STREAM_POLL_SECONDS = 0.5
"""The poll interval for live input or output that arrives at another judicator."""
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
        self._reports_here = context.sessions.reports_here
        """Returns whether an executor reports to this judicator, which then receives its live output."""
        self._store = context.store
        self._blobs = context.blobs
        self._watchers = context.watchers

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
        if finite_or_zero(wait) <= 0:
            return self.build_view(self.load_task(task_id))
        with self._watchers.watch(task_id, min(wait, MAX_WAIT_SECONDS), until_done=True) as watch:
            task = self.load_task(task_id)
            is_waiting = True
            while is_waiting and not status_of(task).done:
                explain = partial(self._schedulability.explain_task, task)
                is_waiting = wait_while_schedulable(watch, explain)
                task = self.load_task(task_id)
            return self.build_view(task)

    def follow(self, task_id: TaskId, cursor: str, wait: float) -> TaskUpdates:
        position = FollowCursor.parse(cursor)
        with self._watchers.watch(
            task_id, min(max(finite_or_zero(wait), 0.0), MAX_WAIT_SECONDS)
        ) as watch:
            while True:
                task = redact_hidden_cases(self.load_task(task_id))
                updates = self._updates_since(task, position)
                if (
                    updates.view
                    or updates.chunks
                    or updates.done
                    or not watch.wait(self._poll_interval(task))
                ):
                    return updates

    def _poll_interval(self, task: Task) -> float | None:
        """Return the seconds until the next poll, or None if none is needed.

        The change feed reports changes of tasks, but not live output stored by another judicator.
        """
        executors = [r.executor for r in task.replicas if r.state is ReplicaState.IN_PROGRESS]
        runs_elsewhere = any(name and not self._reports_here(name) for name in executors)
        return LIVE_STREAM_POLL_SECONDS if runs_elsewhere else None

    def _updates_since(self, task: Task, cursor: FollowCursor) -> TaskUpdates:
        view = self.build_view(task)
        replica = displayed_replica(task)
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
        chunks = []
        for stream in (
            LIVE_OUTPUT_STREAMS[:2]
            if result_streams is None and has_hidden_cases(task)
            else LIVE_OUTPUT_STREAMS
        ):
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
