"""Follows the tasks of a batch, in few calls however many there are."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from typing import Any

from accord.client.api import Client
from accord.client.model import OPEN

_AHEAD = 200
"""Open tasks that one look passes, beyond the last one that had ended."""
_FEW = 16
"""Open tasks up to which the next look follows at once."""
_REST = 0.1
"""Seconds between two looks if there are more."""
_SHORTEST = 0.05
"""Seconds to wait for the oldest task after a look that found news."""
_PATIENCE = 10.0
"""Seconds after which the user is told why no task begins."""


class Following:
    """The tasks of a batch, from the first one that has not ended."""

    def __init__(self, client: Client, batch: str) -> None:
        self._client = client
        self._batch = batch
        self._before = ""
        """The id of the last task before which all have ended."""
        self._oldest = ""
        """The id of the first task that has not."""
        self._open = 0
        self._wait = _SHORTEST
        self._patience: float | None = _PATIENCE
        """Seconds that are left of it. None if a task has begun, or the user was told."""

    def look(self) -> Iterator[dict[str, Any]]:
        """Yield results as ``Client.batch_results`` does, those of open tasks too. A task that ended before
        an earlier one comes again with each look.
        """
        self._oldest, self._open, passed = "", 0, 0
        for line in self._client.batch_results(self._batch, after=self._before):
            if line["status"] != "pending":
                self._patience = None
            if line["status"] in OPEN:
                self._oldest = self._oldest or line["id"]
                self._open += 1
                passed += 1
            else:
                passed = 0
                if not self._oldest:
                    self._before = line["id"]
            yield line
            if passed > _AHEAD:
                return

    def wait(self, longest: float, *, news: bool) -> None:
        """Wait until the oldest task has ended, or others may have; at most ``longest`` seconds. ``news``
        says whether the last look found any.
        """
        self._wait = _SHORTEST if news else 2 * self._wait
        if self._oldest and longest > 0:
            self._wait = min(self._wait, longest)
            if self._client.get(self._oldest, self._wait).status == "pending":
                self._tell_why()
        if self._open > _FEW:
            threading.Event().wait(min(_REST, longest))

    def _tell_why(self) -> None:
        if self._patience is None:
            return
        self._patience -= self._wait
        if self._patience <= 0:
            sys.stderr.write(
                f"accord: No task has begun yet. {self._client.explain(self._oldest)}\n"
            )
            self._patience = None
