"""Counts of tasks, queues and executors, cached for a few seconds."""

from __future__ import annotations

import math
import threading
from collections import Counter

from accord.core.model.ids import ExecutorName
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Queue, takes_work
from accord.judicator.context import Shared
from accord.metrics.catalog import gathered
from accord.ports.judicator import Figures, StatisticsCalls

FRESH = 5.0
"""Seconds for which the numbers are told again: several may watch."""
NAMED = 20
"""Stalled executors that are named."""
SPARING = 50.0
"""For so many times the seconds that counting took: queues may be long."""
QUEUES = 500
"""Queues that are counted; see ``evaluator.Queue``."""


class Statistics(StatisticsCalls):
    """The whole in numbers."""

    def __init__(self, shared: Shared) -> None:
        self._store = shared.store
        self._executors = shared.executors
        self._clock = shared.clock
        self._lock = threading.Lock()
        self._known = Figures()
        self._until = -math.inf

    def figures(self) -> Figures:
        """As of a few seconds ago."""
        with self._lock:  # who comes meanwhile has the same answer
            began = self._clock.monotonic()
            if began >= self._until:
                self._known = self._counted()
                now = self._clock.monotonic()
                self._until = now + max(FRESH, SPARING * (now - began))
            return self._known

    def _counted(self) -> Figures:
        known = self._executors.all()
        return Figures(
            tasks={status.value: number for status, number in self._store.counts().items()},
            waiting=self._waiting(),
            executors={s.value: number for s, number in Counter(e.state for e in known).items()},
            slots=sum(e.info.slots for e in known if takes_work(e)),
            stalled=sum(map(_is_stalled, known)),
        )

    def _waiting(self) -> dict[str, int]:
        keys = list(self._store.queues())[:QUEUES]
        return gathered((Queue.parse(key).needs, self._store.queued(key)) for key in keys)

    def stalled(self) -> tuple[ExecutorName, ...]:
        """The first of those that are idle while work that they could do waits."""
        return tuple(e.name for e in self._executors.all() if _is_stalled(e))[:NAMED]


def _is_stalled(executor: Executor) -> bool:
    return executor.stalled_since > 0
