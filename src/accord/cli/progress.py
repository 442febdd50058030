"""Progress reporting on stderr: a live bar on a terminal, plain lines otherwise."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TextIO

import msgspec

from accord.client import Batch
from accord.client.model import UNFINISHED_STATUSES
from accord.core.model.units import format_duration
from accord.ports.clock import Clock

if TYPE_CHECKING:
    from rich.progress import Progress

MIN_LINE_INTERVAL_SECONDS = 10.0
MAX_PROGRESS_LINES = 10
"""The most progress lines that are printed, not counting the first and the last line."""
_REDRAW_INTERVAL_SECONDS = 0.1
_MIN_BAR_CHARS = 20


class ProgressState(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of task counts."""

    total: int
    finished: int = 0
    unsuccessful: dict[str, int] = {}
    """The numbers of finished tasks that did not succeed, by display status."""
    rate: float = 0.0
    """Finished tasks per second."""
    eta: float | None = None
    """Estimated seconds remaining."""
    total_is_final: bool = True
    """False while more tasks may be added."""
    status: str = ""

    @property
    def fraction_done(self) -> float:
        """The fraction of tasks that have finished, from 0 to 1."""
        return self.finished / self.total if self.total else 0.0


def batch_progress(batch: Batch) -> ProgressState:
    return ProgressState(
        total=batch.total,
        finished=batch.finished_count,
        unsuccessful={
            status: count
            for status, count in batch.display_counts.items()
            if count and status != "success" and status not in UNFINISHED_STATUSES
        },
        rate=batch.rate,
        eta=batch.eta,
        total_is_final=not batch.open,
        status=batch.status,
    )


class ProgressDisplay:
    """Base class of progress displays. Shows nothing, as needed for ``--quiet``."""

    def update(self, state: ProgressState) -> None:
        """Report a new state. Rapid updates may be skipped."""

    @contextmanager
    def suspended(self, *, partial_line: bool = False) -> Iterator[None]:  # noqa: ARG002  # for subclasses
        """Hide the display while other output is written.

        Set ``partial_line`` if that output does not end with a newline. The display then stays hidden
        until later output completes the line.
        """
        yield

    def finish(self, state: ProgressState | None) -> None:
        """Show the final state, if known."""


class PlainProgress(ProgressDisplay):
    """Prints a line at the start, at the end, and after every 10 % or 10 seconds, whichever is later."""

    def __init__(self, clock: Clock, stream: TextIO) -> None:
        self._clock = clock
        self._stream = stream
        self._last_written: ProgressState | None = None
        self._written_at = 0.0

    def update(self, state: ProgressState) -> None:
        """Write a line if one is due."""
        if self._last_written is None or self._is_line_due(state, self._last_written):
            self._write(state)

    def _is_line_due(self, state: ProgressState, last: ProgressState) -> bool:
        enough_time = self._clock.monotonic() - self._written_at >= MIN_LINE_INTERVAL_SECONDS
        newly_finished = state.finished - last.finished
        enough_progress = (
            newly_finished * MAX_PROGRESS_LINES >= state.total
            if state.total_is_final
            else newly_finished > 0
        )
        return enough_time and enough_progress

    def finish(self, state: ProgressState | None) -> None:
        """Write the final line, unless it would repeat the previous one."""
        if state is not None and state != self._last_written:
            self._write(state)

    def _write(self, state: ProgressState) -> None:
        self._last_written = state
        self._written_at = self._clock.monotonic()
        print(format_progress(state), file=self._stream, flush=True)


def format_progress(state: ProgressState) -> str:
    """Format a state as one line.

    >>> format_progress(ProgressState(
    ...     total=1500, finished=750, unsuccessful={"time_limit": 2}, rate=31.25, eta=24.0, status="running"))
    'running: 750 of 1500 done (50 %), 31 a second, 24 s left, 2 time limit'
    """
    percent = (
        f" ({state.fraction_done:.0%})".replace("%", " %")
        if state.total_is_final and state.total
        else ""
    )
    parts = [
        f"{state.finished} of {state.total}{'' if state.total_is_final else ' so far'} done{percent}"
    ]
    if state.rate:
        parts.append(format_rate(state.rate))
    if state.eta is not None and state.finished < state.total:
        parts.append(f"{format_duration(state.eta)} left")
    # These come last, because a narrow terminal cuts the line off.
    for status, count in sorted(state.unsuccessful.items()):
        parts.append(f"{count} {status.replace('_', ' ')}")
    return f"{state.status}: {', '.join(parts)}" if state.status else ", ".join(parts)


def format_rate(rate: float) -> str:
    """Format a rate in tasks per second, or per minute if it is below 1.

    >>> format_rate(31.25), format_rate(2.5), format_rate(0.25)
    ('31 a second', '2.5 a second', '15 a minute')
    """
    if rate < 1:
        return f"{rate * 60:.3g} a minute"
    return f"{rate:.0f} a second" if rate >= 10 else f"{rate:.1f} a second"


class ProgressBar(ProgressDisplay):
    """A progress bar on the last line of the terminal."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._progress = _create_bar()
        self._task = self._progress.add_task("", total=None)
        self._drawn_at: float | None = None
        self._partial_line = False

    def update(self, state: ProgressState) -> None:
        """Redraw the bar, at most ten times per second."""
        now = self._clock.monotonic()
        too_soon = self._drawn_at is not None and now - self._drawn_at < _REDRAW_INTERVAL_SECONDS
        if too_soon or self._partial_line:
            return
        self._drawn_at = now
        self._progress.console.width = _bar_width()
        self._progress.update(
            self._task,
            total=state.total if state.total_is_final and state.total else None,
            completed=state.finished,
            description=state.status,
            summary=format_progress(msgspec.structs.replace(state, status="")),
        )
        self._progress.start()
        self._progress.refresh()

    @contextmanager
    def suspended(self, *, partial_line: bool = False) -> Iterator[None]:
        """Remove the bar until the next update."""
        self._progress.stop()
        yield
        self._partial_line = partial_line

    def finish(self, state: ProgressState | None) -> None:
        """Replace the bar with a summary line."""
        self._progress.stop()
        if state is not None:
            line_break = "\n" if self._partial_line else ""
            print(line_break + format_progress(state), file=sys.stderr, flush=True)


def _bar_width() -> int:
    """Return the terminal width minus a margin, so that an echoed ^C does not wrap the line."""
    from rich.console import Console

    return max(_MIN_BAR_CHARS, Console(file=sys.stderr).width - 3)


def _create_bar() -> Progress:
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn

    return Progress(
        TextColumn("{task.description}"),
        BarColumn(bar_width=None, complete_style="blue", pulse_style="blue"),  # by default, red
        TextColumn("{task.fields[summary]}"),
        console=Console(file=sys.stderr),
        auto_refresh=False,
        transient=True,
        expand=True,
        redirect_stdout=False,
        redirect_stderr=True,  # so that a message, such as why the command waits, goes above the bar
    )


def create_progress_display(clock: Clock, *, quiet: bool = False) -> ProgressDisplay:
    if quiet:
        return ProgressDisplay()
    return ProgressBar(clock) if sys.stderr.isatty() else PlainProgress(clock, sys.stderr)
