"""Polls a batch for results, with few requests regardless of its size.

A caller that wants results as they finish alternates between ``poll`` and ``wait``.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator

from accord.client.api import Client
from accord.client.model import UNFINISHED_STATUSES
from accord.client.responses import BatchResult

_MAX_LOOKAHEAD_TASKS = 200
"""A poll stops after this many consecutive unfinished tasks."""
_THROTTLE_ABOVE_TASKS = 16
"""With more unfinished tasks than this, the watcher sleeps between polls."""
_THROTTLE_SECONDS = 0.1
_MIN_WAIT_SECONDS = 0.05
"""The wait after a poll with new results. It doubles after each poll without any."""


class BatchWatcher:
    """A cursor over a batch's results, positioned at the first unfinished task."""

    def __init__(self, client: Client, batch: str) -> None:
        self._client = client
        self._batch_id = batch
        self._cursor = ""
        """The ID of the last task up to which all tasks are done."""
        self._oldest_unfinished_id = ""
        self._unfinished_count = 0
        self._wait_seconds = _MIN_WAIT_SECONDS

    def poll(self) -> Iterator[BatchResult]:
        """Yield the result of each task after the cursor, including those of unfinished tasks.

        A finished task is yielded again by each poll until all tasks before it are done.
        """
        self._oldest_unfinished_id = ""
        self._unfinished_count = 0
        consecutive_unfinished = 0
        for result in self._client.batch_results(self._batch_id, after=self._cursor, preview=True):
            if result["status"] in UNFINISHED_STATUSES:
                self._oldest_unfinished_id = self._oldest_unfinished_id or result["id"]
                self._unfinished_count += 1
                consecutive_unfinished += 1
            else:
                consecutive_unfinished = 0
                if not self._oldest_unfinished_id:
                    self._cursor = result["id"]
            yield result
            if consecutive_unfinished > _MAX_LOOKAHEAD_TASKS:
                return

    def wait(self, max_seconds: float, *, had_results: bool) -> None:
        """Wait until the oldest unfinished task is done or the next poll is due, at most ``max_seconds``.

        ``had_results`` says whether the last poll found newly finished tasks. Raises Unschedulable.
        """
        self._wait_seconds = _MIN_WAIT_SECONDS if had_results else 2 * self._wait_seconds
        if self._oldest_unfinished_id and max_seconds > 0:
            self._wait_seconds = min(self._wait_seconds, max_seconds)
            self._client.get(self._oldest_unfinished_id, self._wait_seconds)
        if self._unfinished_count > _THROTTLE_ABOVE_TASKS:
            threading.Event().wait(min(_THROTTLE_SECONDS, max_seconds))
