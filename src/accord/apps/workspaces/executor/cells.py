"""Follows the notebook cells of a code context, by the events that ``guest.kernel`` writes.

The executor does this, and not the gateway, because a cell can outlast the request that has sent it.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable

from accord.apps.workspaces.model import CommandRecord
from accord.apps.workspaces.protocol import Cell, RunningCommand
from accord.ports.clock import Clock

_EVENT_PATTERN = re.compile(
    rb'\{"id": "(?P<id>[\w-]{1,64})", "type": "(?:(?P<type>count|end)|error", "name": "(?P<error>\w{1,100}))"'
)
_MAX_MATCH_BYTES = 256
_MAX_WAITING_CELLS = 64
"""A context runs one cell at a time. Of a longer queue, the further cells are left out."""


class CellTracker:
    """The cells of one process. Thread-safe.

    The output is untrusted, but can only start and end the cells that the workspace's owner has sent.

    Args:
        record: receives each cell that has ended.
    """

    def __init__(self, clock: Clock, record: Callable[[CommandRecord], None]) -> None:
        self._clock = clock
        self._record = record
        self._lock = threading.Lock()
        self._waiting: dict[str, Cell] = {}
        self._unmatched = b""
        self._outcome = ""
        self.running: RunningCommand | None = None

    def expect(self, cell: Cell) -> None:
        """Note a cell that is about to be sent to the process."""
        with self._lock:
            if len(self._waiting) < _MAX_WAITING_CELLS:
                self._waiting[cell.id] = cell

    def scan(self, output: bytes) -> None:
        """Take the next piece of the process's standard output."""
        if not self._waiting and self.running is None:
            return

        # An event may be split between two pieces.
        output = self._unmatched + output
        matched_bytes = 0
        for event in _EVENT_PATTERN.finditer(output):
            matched_bytes = event.end()
            self._apply(event)
        self._unmatched = output[matched_bytes:][-_MAX_MATCH_BYTES:]

    def _apply(self, event: re.Match[bytes]) -> None:
        cell_id = event["id"].decode()
        if event["type"] == b"count":
            self._begin(cell_id)
        elif self.running is None or self.running.id != cell_id:
            return
        elif event["error"]:
            self._outcome = f"raised {event['error'].decode()}"
        else:
            self.end(self._outcome)

    def _begin(self, cell_id: str) -> None:
        with self._lock:
            cell = self._waiting.pop(cell_id, None)
        if cell is not None:
            self._outcome = "finished"
            self.running = RunningCommand(
                id=cell.id, text=cell.text, started_at=self._clock.now(), is_cell=True
            )

    def end(self, outcome: str) -> None:
        """Record the running cell, if there is one. Only the thread that calls ``scan`` may call this."""
        if (cell := self.running) is None:
            return

        seconds = self._clock.now() - cell.started_at
        self._record(
            CommandRecord(
                id=cell.id,
                text=cell.text,
                started_at=cell.started_at,
                seconds=seconds,
                outcome=outcome,
                is_cell=True,
            )
        )
        self.running = None
