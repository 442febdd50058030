"""Counts of tasks, queues and executors, cached for a few seconds."""

from __future__ import annotations

import math
import threading
from collections import Counter

from accord.core.scheduling.matching import Queue, accepts_work
from accord.judicator.context import JudicatorContext
from accord.metrics.catalog import count_by_requirements
from accord.ports.judicator import ClusterStats, StatisticsCalls

MIN_CACHE_TTL_SECONDS = 5.0
"""The minimum time for which the counts are cached. Several clients may be polling."""
RECOUNT_BACKOFF_FACTOR = 50.0
"""The counts are cached for this multiple of the time that counting took, as queues may be long."""
MAX_COUNTED_QUEUES = 500


class StatisticsHandler(StatisticsCalls):
    """Computes and caches cluster-wide counts."""

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._executors = context.executors
        self._clock = context.clock
        self._lock = threading.Lock()
        self._cached_stats = ClusterStats()
        self._cache_expires_at = -math.inf

    def cluster_stats(self) -> ClusterStats:
        """Return the counts, which may be a few seconds old."""
        with self._lock:  # concurrent callers share one computation
            started_at = self._clock.monotonic()
            if started_at >= self._cache_expires_at:
                self._cached_stats = self._compute_stats()
                now = self._clock.monotonic()
                self._cache_expires_at = now + max(
                    MIN_CACHE_TTL_SECONDS, RECOUNT_BACKOFF_FACTOR * (now - started_at)
                )
            return self._cached_stats

    def _compute_stats(self) -> ClusterStats:
        executors = self._executors.all()
        return ClusterStats(
            tasks={status.value: count for status, count in self._store.counts().items()},
            pending=self._count_pending(),
            executors={
                state.value: count for state, count in Counter(e.state for e in executors).items()
            },
            slots=sum(e.info.slots for e in executors if accepts_work(e)),
        )

    def _count_pending(self) -> dict[str, int]:
        keys = list(self._store.queues())[:MAX_COUNTED_QUEUES]
        return count_by_requirements(
            (Queue.parse(key).needs, self._store.count_queued(key)) for key in keys
        )
