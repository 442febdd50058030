"""Virtual time and randomness."""

from __future__ import annotations

import heapq
import itertools
import math
import random  # noqa: TID251  # seeded
import threading
from collections.abc import Callable

from tests.support.clock import FakeIds

EPOCH = 1_700_000_000.0
TICK_SECONDS = 1e-5
"""Added to every delay, so that rounding never lets a timer fire just before it is due."""
RECOVERY_SECONDS = 10.0
"""How long after the end of a fault the cluster may still be slow."""


class Halt(BaseException):
    """Ends a history that has broken an invariant. The code under test would catch an Exception."""


class World(FakeIds):
    """A ``Clock`` and an ``IdGenerator``, and the queue of everything that is going to happen.

    Code that blocks calls ``run``, so the rest of the world goes on inside that call.
    """

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.random = random.Random(seed)
        self.time = 0.0
        self.violation = ""
        """The first broken invariant."""
        self.deadline = math.inf
        """When the history must have ended. A call that blocks forever would otherwise never return."""
        self.faulty_until = -math.inf
        """The end of the last fault of a judicator or the store."""
        self.hung_until = -math.inf
        """The end of the last hang of a judicator, or infinity during one."""
        self.depth = 0
        """The number of calls of ``run`` in progress. Only the innermost can return."""
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._order = itertools.count()

    def now(self) -> float:
        return EPOCH + self.time

    def monotonic(self) -> float:
        return self.time

    def jitter(self) -> float:
        return self.random.random()

    def happens(self, probability: float) -> bool:
        return probability > 0 and self.random.random() < probability

    def check(self, condition: object, violation: str) -> None:
        if not condition and not self.violation:
            self.violation = f"at {self.time:.3f} s: {violation}"

    def has_hung_since(self, time: float) -> bool:
        return self.hung_until >= time

    def is_recovering_at(self, time: float) -> bool:
        """Return whether a judicator or the store has had a fault shortly before this time, or since."""
        return time < max(self.faulty_until, self.hung_until) + RECOVERY_SECONDS

    def call_later(self, seconds: float, action: Callable[[], object]) -> None:
        event = self.time + seconds + TICK_SECONDS, next(self._order), action
        heapq.heappush(self._events, event)

    def run(self, seconds: float, is_done: Callable[[], object] = lambda: False) -> None:
        """Let time pass. Return early once ``is_done``. Raises Halt after a violation."""
        until = self.time + seconds
        self.check(self.time < self.deadline, "the work has not ended")
        self.depth += 1
        try:
            while not (self.violation or is_done()):
                if not self._events or self._events[0][0] > until:
                    self.time = max(self.time, until)
                    return
                due_at, _, action = heapq.heappop(self._events)
                self.time = max(self.time, due_at)
                action()
        finally:
            self.depth -= 1
        if self.violation:
            raise Halt

    def sleep(self, seconds: float) -> None:
        self.run(seconds)

    def wait_event(self, event: threading.Event, timeout: float | None) -> bool:
        assert timeout is not None
        self.run(timeout, event.is_set)
        return event.is_set()

    def wait(self, condition: threading.Condition, timeout: float | None) -> bool:
        assert timeout is not None
        self.run(timeout)
        return False


class Timer:
    """Calls ``action`` once, at the earliest of the times that were set."""

    def __init__(self, world: World, action: Callable[[], None]) -> None:
        self._world = world
        self._action = action
        self._due_at = math.inf

    def set(self, seconds: float) -> None:
        due_at = self._world.time + seconds
        if due_at < self._due_at:
            self._due_at = due_at
            self._world.call_later(seconds, lambda: self._fire(due_at))

    def _fire(self, due_at: float) -> None:
        if due_at == self._due_at:
            self._due_at = math.inf
            self._action()
