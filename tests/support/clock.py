"""A manually advanced clock and deterministic ids, for services that take a Clock and Ids.

Call ``clock.wait_for_waiters(1)`` to wait until a service blocks, then ``clock.advance(5)``: every wait of
5 seconds or less returns without any real sleep.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from accord.core.model.ids import BatchId, TaskId, TokenId, encode_ulid

WAITER_TIMEOUT_SECONDS = 30.0
"""Real time after which the code under test is considered stuck."""


class _Waiter:
    def __init__(self, deadline: float, wake: Callable[[], None]) -> None:
        self.deadline = deadline
        self.wake = wake
        self.expired = False


class FakeClock:
    """A ``Clock`` that moves only through ``advance``.

    A wait returns when it is notified or the clock reaches its deadline. The waiting threads are real.
    """

    def __init__(self, now: float = 1_700_000_000.0) -> None:
        self._changed = threading.Condition()
        self._now = now
        self._monotonic = 0.0
        self._waiters: list[_Waiter] = []

    def now(self) -> float:
        """Seconds since the epoch, as moved so far."""
        with self._changed:
            return self._now

    def monotonic(self) -> float:
        """Seconds by which the clock was advanced."""
        with self._changed:
            return self._monotonic

    def sleep(self, seconds: float) -> None:
        self.wait_event(threading.Event(), seconds)

    def wait(self, condition: threading.Condition, timeout: float | None) -> bool:
        """Wait on a held condition. Return False on timeout."""

        def wake() -> None:
            with condition:
                condition.notify_all()

        with self._waiting(timeout, wake) as waiter:
            if not waiter.expired:
                condition.wait()
        return not waiter.expired

    def wait_event(self, event: threading.Event, timeout: float | None) -> bool:
        """Wait for an event and return whether it is set."""
        # The event's own condition is the only place where both a set() and we can wake it.
        condition: threading.Condition = event._cond  # type: ignore[attr-defined]  # see above

        def wake() -> None:
            with condition:
                condition.notify_all()

        with self._waiting(timeout, wake) as waiter, condition:
            while not event.is_set() and not waiter.expired:
                condition.wait()
        return event.is_set()

    @contextmanager
    def _waiting(self, timeout: float | None, wake: Callable[[], None]) -> Iterator[_Waiter]:
        with self._changed:
            deadline = math.inf if timeout is None else self._monotonic + timeout
            waiter = _Waiter(deadline, wake)
            waiter.expired = deadline <= self._monotonic
            if not waiter.expired:
                self._waiters.append(waiter)
                self._changed.notify_all()
        try:
            yield waiter
        finally:
            with self._changed:
                if waiter in self._waiters:
                    self._waiters.remove(waiter)
                self._changed.notify_all()

    # -- for the test --------------------------------------------------------------------

    @property
    def waiters(self) -> int:
        """The number of threads waiting on this clock, excluding those that have timed out."""
        with self._changed:
            return len(self._waiters)

    def deadlines(self) -> list[float]:
        """Return each waiter's remaining seconds, ascending; inf for a wait without a timeout."""
        with self._changed:
            return sorted(w.deadline - self._monotonic for w in self._waiters)

    def wait_for_waiters(self, count: int = 1, timeout: float = WAITER_TIMEOUT_SECONDS) -> None:
        """Return once at least that many threads wait on this clock. Raises TimeoutError."""
        with self._changed:
            if not self._changed.wait_for(lambda: len(self._waiters) >= count, timeout):
                waiting = len(self._waiters)
                raise TimeoutError(f"{count} waiters were expected on the clock, {waiting} came.")

    def wait_for_wait(self, seconds: float, timeout: float = WAITER_TIMEOUT_SECONDS) -> None:
        """Block until some thread's wait has exactly ``seconds`` left. Raises TimeoutError.

        Give a wait an unusual duration to distinguish it from all others on the clock.
        """

        def met() -> bool:
            remaining_times = [w.deadline - self._monotonic for w in self._waiters]
            return any(
                math.isclose(remaining, seconds, abs_tol=1e-6) for remaining in remaining_times
            )

        with self._changed:
            if not self._changed.wait_for(met, timeout):
                raise TimeoutError(f"No thread started a wait of {seconds} seconds.")

    def advance(self, seconds: float) -> None:
        """Move the clock forward and wake the waiters that time out.

        The caller must not hold a condition that a waiter needs.
        """
        if seconds < 0:
            raise ValueError("advance moves forward; use set_now for a jump of the wall clock")
        with self._changed:
            self._now += seconds
            self._monotonic += seconds
            expired = [w for w in self._waiters if w.deadline <= self._monotonic]
            for waiter in expired:
                waiter.expired = True
                self._waiters.remove(waiter)
            self._changed.notify_all()
        for waiter in expired:  # outside of our lock: waking takes the waiter's own
            waiter.wake()

    def set_now(self, now: float) -> None:
        """Set the wall clock, possibly backwards. ``monotonic`` and deadlines are unaffected."""
        with self._changed:
            self._now = now


class FakeIds:
    """Deterministic ``Ids``."""

    def __init__(self, jitter: float = 0.5) -> None:
        self._lock = threading.Lock()
        self._count = 0
        self._last = 0
        self._jitter = jitter

    def _next(self) -> int:
        with self._lock:
            self._count += 1
            return self._count

    def new_task_id(self, now: float) -> TaskId:
        """A strictly increasing ULID built from ``now`` and a counter."""
        fresh = int(now * 1000) << 80
        with self._lock:
            self._last = max(fresh, self._last + 1)
            return TaskId(encode_ulid(self._last))

    def new_batch_id(self, now: float) -> BatchId:
        """A ULID built from ``now`` and a counter, both within the prefix that its task ids share."""
        value = (int(now * 1000) << 80) | (1 << 79) | (self._next() << 35)
        return BatchId(encode_ulid(value))

    def random_string(self) -> str:
        """``random-1`` and so on."""
        return f"random-{self._next()}"

    def new_token(self) -> tuple[TokenId, str]:
        """``token-1`` with its secret, and so on; one counter with ``random``."""
        number = self._next()
        return TokenId(f"token-{number}"), f"secret-{number:036d}"

    def jitter(self) -> float:
        """The constant passed to the constructor."""
        return self._jitter
