"""One loop for all duties, and what they share: ``Patience`` with what fails, and ``Uptime``."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Generic, Protocol, TypeVar

from accord import logs
from accord.clock import LONGEST_PAUSE, Loop
from accord.core.model.failures import doubled
from accord.ports.clock import Clock
from accord.ports.store import Store

FIRST_REST = 1.0
LONGEST_REST = 300.0
"""Seconds until the next attempt at one thing that fails: the first, doubled up to the longest."""
MOST_RESTING = 10_000
"""Things that are remembered. Of more, the oldest are forgotten and tried again at once."""

K = TypeVar("K", bound=Hashable)

_log = logs.get("duties")


class Duty(Protocol):
    """One job."""

    name: str
    every: float
    """Seconds between two passes that found nothing to do; 0: as often as the loop looks."""

    def run(self, now: float) -> int:
        """Do what is due at ``now``. Return how much was done; the next pass follows at once if any."""


class DutyCounts:
    """Counts the passes and failures of a duty."""

    def __init__(self) -> None:
        self.passes = 0
        self.done = 0
        self.failures = 0
        self.failed_in_a_row = 0
        self.next_at = 0.0
        """Monotonic time before which it is left alone."""


class Duties:
    """Runs duties in turn while ``may`` says so, each ``sweep`` seconds, or when a task is due."""

    def __init__(
        self,
        duties: Sequence[Duty],
        store: Store,
        clock: Clock,
        may: Callable[[], bool],
        sweep: float,
        *,
        timed: bool = False,
    ) -> None:
        self.counters = {duty.name: DutyCounts() for duty in duties}
        self._duties = tuple(duties)
        self._store = store
        self._clock = clock
        self._may = may
        self._sweep = sweep
        self._timed = timed
        self._loop = Loop("duties", self.step, clock)

    def start(self) -> None:
        self._loop.start()

    def stop(self) -> None:
        """End; returns once the pass that is under way has ended."""
        self._loop.stop()

    def kick(self) -> None:
        self._loop.kick()

    def step(self) -> float:
        """One pass over all duties that are due; seconds until the next."""
        if not self._may():
            return self._sweep
        worked = [self._run(duty) for duty in self._duties if self._may()]
        return 0.0 if any(worked) else self._pause()

    def _run(self, duty: Duty) -> int:
        counters = self.counters[duty.name]
        began = self._clock.monotonic()
        if began < counters.next_at:
            return 0
        counters.passes += 1
        try:
            done = duty.run(self._store.now())
        except Exception as error:  # noqa: BLE001  # one duty's failure must not stop the others
            self._failed(duty, counters, error)
            return 0
        counters.failed_in_a_row = 0
        counters.done += done
        counters.next_at = began + (0.0 if done else duty.every)
        return done

    def _failed(self, duty: Duty, counters: DutyCounts, error: Exception) -> None:
        counters.failures += 1
        counters.failed_in_a_row += 1
        pause = doubled(counters.failed_in_a_row, self._sweep, LONGEST_PAUSE)
        counters.next_at = self._clock.monotonic() + pause
        extra = {"action": "duty_failed", "duty": duty.name, "pause": pause}
        _log.warning("A duty failed and will be repeated", extra=extra, exc_info=error)

    def _pause(self) -> float:
        """Until the earliest time that a task waits for, but no longer than a sweep."""
        due = self._store.next_due() if self._timed else None
        left = self._sweep if due is None else due - self._store.now()
        return min(max(left, self._sweep / 100), self._sweep)


class Patience(Generic[K]):
    """Keeps apart for a while what failed, so that the others need not wait for it."""

    def __init__(self, longest: float = LONGEST_REST) -> None:
        self._longest = longest
        self._failing: dict[K, tuple[int, float]] = {}
        """By item: its failures in a row, and the time of the next attempt."""

    def attempt(
        self,
        key: K,
        now: float,
        work: Callable[[], int],
        complain: Callable[[Exception, float], None],
    ) -> int:
        """Do the work unless it rests, and return its answer, else 0. ``complain`` is told of failures."""
        count, again_at = self._failing.get(key, (0, 0.0))
        if now < again_at:
            return 0
        try:
            done = work()
        except Exception as error:  # noqa: BLE001  # whatever it is, the others must go on
            complain(error, self._failed(key, count, now))
            return 0
        self._failing.pop(key, None)
        return done

    def rests(self, key: K, now: float) -> bool:
        """Return whether it is not to be tried yet."""
        return now < self._failing.get(key, (0, 0.0))[1]

    def _failed(self, key: K, count: int, now: float) -> float:
        pause = doubled(count + 1, FIRST_REST, self._longest)
        self._failing.pop(key, None)  # what failed last is forgotten last
        self._failing[key] = (count + 1, now + pause)
        if len(self._failing) > MOST_RESTING:
            del self._failing[next(iter(self._failing))]
        return pause


class Uptime:
    """Since when the judicators could be reached without a break, as a duty sees it.

    Executors that could not report must not be blamed for it. A duty that comes late follows an
    outage: of the store, of the leader, of the whole process, or of the machine under it. So a gap
    of more than ``longest_gap`` seconds between two passes, and the first pass of all, begin a new time.

    >>> uptime = Uptime(longest_gap=7.5)
    >>> uptime.seen(100.0), uptime.seen(101.0), uptime.seen(200.0), uptime.seen(201.0)
    (100.0, 100.0, 200.0, 200.0)
    """

    def __init__(self, longest_gap: float) -> None:
        self._longest_gap = longest_gap
        self._since = 0.0
        self._last: float | None = None

    def seen(self, now: float) -> float:
        """A pass succeeded; since when there was no break."""
        if self._last is None or now - self._last > self._longest_gap:
            self._since = now
        self._last = now
        return self._since
