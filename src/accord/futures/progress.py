"""The progress bar of ``Executor(progress=True)``."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any


class CallProgressBar:
    """A bar that shows how many calls are done, in a terminal or a notebook."""

    def __init__(self, name: str) -> None:
        from rich.console import Console
        from rich.progress import MofNCompleteColumn, Progress

        columns = (*Progress.get_default_columns(), MofNCompleteColumn())
        self._progress = Progress(*columns, console=Console(stderr=True))
        self._task = self._progress.add_task(name, total=0)
        self._total = 0

    def add(self, future: Future[Any]) -> None:
        """Add a call to the total, and count it as done when its future completes."""
        self._total += 1
        self._progress.update(self._task, total=self._total)
        self._progress.start()
        future.add_done_callback(lambda _: self._progress.advance(self._task))

    def stop(self) -> None:
        self._progress.stop()
