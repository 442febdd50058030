"""Live input: what users send to a program's stdin while it runs.

It is stored in the database, as a stream of the task instead of one run. So it survives a
change of leader, and a retry reads it from the beginning.
"""

from __future__ import annotations

import threading

from accord.core.lifecycle.status import status_of
from accord.core.model.errors import AlreadyDone, Invalid, TooLarge
from accord.core.model.ids import TaskId
from accord.core.model.serialization import finite_or_zero
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.task_reader import (
    MAX_WAIT_SECONDS,
    STREAM_CHUNK_BYTES,
    TaskReader,
)
from accord.ports.judicator import InputWriteCalls
from accord.ports.reports import LIVE_INPUT_REPLICA, InputReadCalls, LiveInput
from accord.ports.store import Chunk

MAX_LIVE_INPUT_BYTES = 1 << 20
"""The most live input that one task can receive."""
_DATA_STREAM = "stdin"
_EOF_STREAM = "end"
"""The streams under which live input is stored. ``_EOF_STREAM`` gets one byte when the input is closed."""


class LiveInputHandler(InputWriteCalls, InputReadCalls):
    """Stores live input from users and serves it to executors."""

    def __init__(self, context: JudicatorContext, task_reader: TaskReader) -> None:
        self._store = context.store
        self._storage = context.storage
        self._watchers = context.watchers
        self._task_reader = task_reader
        self._write_lock = threading.Lock()
        """Held from choosing an offset until the write, so that two appends cannot choose the same."""

    def write_input(self, task_id: TaskId, offset: int, data: bytes, close: bool) -> int:  # noqa: FBT001  # the port's signature
        task = self._task_reader.load_task(task_id)
        if not task.spec.live_input:
            raise Invalid(
                "The task takes no input while it runs. Submit it with live_input: true.",
                field="live_input",
            )
        if status_of(task).done:
            raise AlreadyDone("The task is done, so its program reads no more input.", id=task_id)

        with self._write_lock:
            sizes = self._store.output_sizes(task_id, LIVE_INPUT_REPLICA)
            stored_size = sizes.get(_DATA_STREAM, 0)
            start = stored_size if offset < 0 else offset
            end = start + len(data)
            _check_write_range(start, end, stored_size, is_closed=_EOF_STREAM in sizes)

            if end > stored_size:
                self._storage.charge(task.user, end - stored_size)
            chunks = [_make_chunk(task_id, _DATA_STREAM, start, data)] if end > stored_size else []
            if close:
                chunks.append(_make_chunk(task_id, _EOF_STREAM, 0, b"."))
            self._store.append_output(chunks)

        self._watchers.wake([task_id])
        return max(stored_size, end)

    def read_input(self, task_id: TaskId, offset: int, wait: float) -> LiveInput:
        with self._watchers.watch(
            task_id, min(max(finite_or_zero(wait), 0.0), MAX_WAIT_SECONDS)
        ) as watch:
            while True:
                is_done = status_of(self._task_reader.load_task(task_id)).done
                # Check for EOF first, so that the read below sees all data sent before it.
                is_closed = is_done or bool(
                    self._store.output(task_id, LIVE_INPUT_REPLICA, _EOF_STREAM, 0, 1)
                )
                data = self._store.output(
                    task_id, LIVE_INPUT_REPLICA, _DATA_STREAM, offset, STREAM_CHUNK_BYTES
                )
                if data or is_closed or not watch.wait():
                    return LiveInput(data=data, ended=is_closed and not data)


def _check_write_range(start: int, end: int, stored_size: int, *, is_closed: bool) -> None:
    """Check that the bytes from ``start`` to ``end`` leave no gap, precede EOF and fit the size limit."""
    if start > stored_size:
        raise Invalid(
            f"Only {stored_size} bytes were sent so far. Continue from that offset.", field="offset"
        )
    if end > stored_size and is_closed:
        raise AlreadyDone("The input of this program is already closed.")
    if end > MAX_LIVE_INPUT_BYTES:
        raise TooLarge(
            f"A program takes at most {MAX_LIVE_INPUT_BYTES >> 20} MiB while it runs. Submit long "
            "input with the task, as stdin.",
            limit=MAX_LIVE_INPUT_BYTES,
        )


def _make_chunk(task_id: TaskId, stream: str, offset: int, data: bytes) -> Chunk:
    return Chunk(task=task_id, number=LIVE_INPUT_REPLICA, stream=stream, offset=offset, data=data)
