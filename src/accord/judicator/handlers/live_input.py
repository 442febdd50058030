"""The live input of programs: what users send to them while they run.

It lies beside live output in the store, as a stream that belongs to no replica. So each judicator can give it
to each executor, and a further attempt gets it from the beginning.
"""

from __future__ import annotations

import threading

from accord.core.lifecycle.status import status_of
from accord.core.model.errors import AlreadyDone, Invalid, TooLarge
from accord.core.model.ids import TaskId
from accord.core.model.serialization import finite
from accord.judicator.context import Shared
from accord.judicator.handlers.task_reader import GLANCE, LONGEST_WAIT, PIECE, TaskReader
from accord.ports.judicator import InputWriteCalls
from accord.ports.reports import LIVE_INPUT_REPLICA, InputReadCalls, LiveInput
from accord.ports.store import Chunk

MOST = 1 << 20
"""Bytes that one task takes."""
_DATA, _END = "stdin", "end"
"""Streams: the input, and a byte once it has ended."""


class LiveInputs(InputWriteCalls, InputReadCalls):
    """See the module's docstring."""

    def __init__(self, shared: Shared, reading: TaskReader) -> None:
        self._store = shared.store
        self._storage = shared.storage
        self._watchers = shared.watchers
        self._reading = reading
        self._writing = threading.Lock()
        """Held while a place is chosen and filled, lest two calls choose the same."""

    def write_input(self, id_: TaskId, offset: int, data: bytes, close: bool) -> int:  # noqa: FBT001  # as the port has it
        task = self._reading.task(id_)
        if not task.spec.live_input:
            raise Invalid(
                "The task takes no input while it runs. Submit it with live_input: true.",
                field="live_input",
            )
        if status_of(task).done:
            raise AlreadyDone("The task is done, so its program reads no more input.", id=id_)
        with self._writing:
            sizes = self._store.output_sizes(id_, LIVE_INPUT_REPLICA)
            there = sizes.get(_DATA, 0)
            begin = there if offset < 0 else offset
            end = begin + len(data)
            _check_place(begin, end, there, ended=_END in sizes)
            if end > there:
                self._storage.take(task.user, end - there)
            chunks = [_chunk(id_, _DATA, begin, data)] if end > there else []
            if close:
                chunks.append(_chunk(id_, _END, 0, b"."))
            self._store.append_output(chunks)
        self._watchers.wake([id_])
        return max(there, end)

    def read_input(self, id_: TaskId, offset: int, wait: float) -> LiveInput:
        with self._watchers.watch(id_, min(max(finite(wait), 0.0), LONGEST_WAIT)) as watch:
            while True:
                done = status_of(self._reading.task(id_)).done
                # The end is looked for first: what was sent before it is there then.
                ended = done or bool(self._store.output(id_, LIVE_INPUT_REPLICA, _END, 0, 1))
                data = self._store.output(id_, LIVE_INPUT_REPLICA, _DATA, offset, PIECE)
                # Another judicator may have taken the input, and the store sends no news of it.
                if data or ended or not watch.wait(GLANCE):
                    return LiveInput(data=data, ended=ended and not data)


def _check_place(begin: int, end: int, there: int, *, ended: bool) -> None:
    """Check that input from ``begin`` to ``end`` can follow what is there."""
    if begin > there:
        raise Invalid(f"Only {there} bytes were sent before. Go on from there.", field="offset")
    if end > there and ended:
        raise AlreadyDone("The input of this program was ended before. Nothing can follow.")
    if end > MOST:
        raise TooLarge(
            f"A program takes at most {MOST >> 20} MiB while it runs. Submit long input with the task, as "
            "stdin.",
            bound=MOST,
        )


def _chunk(id_: TaskId, stream: str, offset: int, data: bytes) -> Chunk:
    return Chunk(task=id_, number=LIVE_INPUT_REPLICA, stream=stream, offset=offset, data=data)
