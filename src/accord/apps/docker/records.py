"""The losses, refusals, moves, recoveries and delays of a run. They tell whether an episode's reward counts.

Harnesses swallow errors. So each record is printed, and is in a file before the harness can see its effect.
"""

from __future__ import annotations

import enum
import threading
from collections.abc import Callable
from datetime import UTC, datetime
from typing import IO, Literal

import msgspec

from accord.cli.errors import EXIT_UNAVAILABLE
from accord.client.workspace_model import LossCause
from accord.ports.clock import Clock

Culprit = LossCause | Literal["harness"]
"""Who has caused an event. ``harness`` has asked for something that is refused."""


class Event(enum.StrEnum):
    """What a record is about."""

    LOSS = "loss"
    REFUSAL = "refusal"
    MOVE = "move"
    RECOVERY = "recovery"
    DELAY = "delay"


_VERBS = {
    Event.LOSS: "lost",
    Event.REFUSAL: "refused",
    Event.MOVE: "moved",
    Event.RECOVERY: "recovering",
    Event.DELAY: "delayed",
}


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """The container of a record. What a request does not name, or does not exist yet, is empty."""

    container: str = ""
    container_id: str = ""
    image: str = ""

    def describe(self) -> str:
        if not self.container:
            return f"a request for {self.image}" if self.image else "a request"
        return f"container {self.container} ({self.image})"


class Record(Subject, frozen=True, kw_only=True):
    """A line of the file."""

    time: datetime
    event: Event
    caused_by: Culprit
    cause: str
    seconds: float | None
    """A delayed call's whole duration."""

    def describe(self) -> str:
        return (
            f"{_VERBS[self.event]} {super().describe()}, caused by {self.caused_by}: {self.cause}"
        )


class Recorder:
    """Keeps the records of a run, and derives its exit code. Thread-safe.

    Args:
        file: receives each record in one write, so it must be unbuffered.
        report: receives each line for the user.
        abort: ends the run's command. It is called at most once.
    """

    def __init__(
        self,
        file: IO[bytes],
        clock: Clock,
        report: Callable[[str], None],
        abort: Callable[[], None],
        *,
        fails_fast: bool,
    ) -> None:
        self._file = file
        self._clock = clock
        self._report = report
        self._abort = abort
        self._fails_fast = fails_fast
        self._lock = threading.Lock()
        self._counts = dict.fromkeys(Event, 0)
        self._is_aborted = False

    def record_failure(self, subject: Subject, cause: str, caused_by: Culprit) -> None:
        """Record a refusal if the harness has caused it, or else a loss."""
        event = Event.REFUSAL if caused_by == "harness" else Event.LOSS
        with self._lock:
            self._write(subject, event, caused_by, cause)
            if self._fails_fast and caused_by != "workspace":
                self._abort_once("Ending the run, because of --fail-fast.")

    def record_move(self, subject: Subject) -> None:
        cause = "Its executor was drained, stopped or lost. It goes on with its files."
        with self._lock:
            self._write(subject, Event.MOVE, "infrastructure", cause)

    def record_recovery(self, subject: Subject, reason: str) -> None:
        cause = f"{reason} It goes on from its checkpoint, and repeats the calls since then."
        with self._lock:
            self._write(subject, Event.RECOVERY, "infrastructure", cause)

    def record_delay(self, subject: Subject, call: str, seconds: float) -> None:
        cause = f"With an outage, an overload or a move, this took {seconds:.1f} s: {call}"
        with self._lock:
            self._write(subject, Event.DELAY, "infrastructure", cause, round(seconds, 3))

    def _write(
        self,
        subject: Subject,
        event: Event,
        caused_by: Culprit,
        cause: str,
        seconds: float | None = None,
    ) -> None:
        record = Record(
            **msgspec.structs.asdict(subject),
            time=datetime.fromtimestamp(self._clock.now(), UTC),
            event=event,
            caused_by=caused_by,
            cause=cause.encode(errors="replace").decode(),  # a request can contain surrogates
            seconds=seconds,
        )
        self._counts[event] += 1

        rest = msgspec.json.encode(record) + b"\n"
        try:
            while rest:
                rest = rest[self._file.write(rest) :]
        except OSError as error:  # a trainer would take the missing line for a valid reward
            self._abort_once(f"Ending the run, because its records cannot be written: {error}.")
        self._report(record.describe())

    def _abort_once(self, reason: str) -> None:
        if not self._is_aborted:
            self._is_aborted = True
            self._abort()
            self._report(reason)

    def conclude(self, exit_code: int) -> int:
        """Print a summary if some results do not count, and return the run's exit code for the command's."""
        losses = self._counts[Event.LOSS]
        refusals = self._counts[Event.REFUSAL]
        if losses or refusals:
            self._report(
                f"Losses: {losses}. Refusals: {refusals}. Those named above have no result, whatever the "
                "harness has recorded for them."
            )

        if losses or self._is_aborted or (refusals and not exit_code):
            return EXIT_UNAVAILABLE
        return exit_code
