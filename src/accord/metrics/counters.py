"""Counters of a process for Prometheus, as cheap as what every task passes must be.

A histogram of prometheus-client takes 1.2 µs for a value, and one of these 0.12 µs; a task adds about ten.
"""

from __future__ import annotations

import threading
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable
from typing import Any, TypeVar, cast

from accord.core.model.replica import Outcome, Replica, ReplicaState
from accord.core.model.result import ErrorClass, Failure, Result, Verdict
from accord.core.model.task import Task
from accord.metrics import catalog
from accord.metrics.catalog import Metric, Sample
from accord.ports import method_names
from accord.ports.calls import Channel, RemoteCall
from accord.ports.clock import Clock
from accord.ports.reports import ParkablePoll, ReportResponse
from accord.ports.store import Store

T = TypeVar("T")

_TOGETHER = 512
"""Values that are sorted at once."""


class Counts:
    """A counter, by its labels. Those of ``known`` begin at 0, so that Prometheus sees their first rise."""

    def __init__(self, metric: Metric, known: Iterable[str] = ()) -> None:
        self._metric = metric
        self._lock = threading.Lock()
        self._found: dict[tuple[str, ...], int] = {(label,): 0 for label in known}

    def add(self, *labels: str) -> None:
        with self._lock:
            self._found[labels] = self._found.get(labels, 0) + 1

    def read(self) -> list[Sample]:
        with self._lock:
            found = dict(self._found)
        return [Sample(self._metric, number, labels) for labels, number in found.items()]


class Series:
    """The values of a histogram, sorted into buckets by hundreds, which is quicker than one by one."""

    __slots__ = ("_bounds", "_buckets", "_fresh", "_lock", "_total")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self._bounds = bounds
        self._buckets = [0] * (len(bounds) + 1)
        self._total = 0.0
        self._fresh: list[float] = []
        self._lock = threading.Lock()

    def add(self, seconds: float) -> None:
        self._fresh.append(seconds)  # needs no lock
        if len(self._fresh) >= _TOGETHER:
            with self._lock:
                self._sort()

    def read(self, metric: Metric, labels: tuple[str, ...]) -> Sample:
        with self._lock:
            self._sort()
            return Sample(metric, self._total, labels, tuple(self._buckets))

    def _sort(self) -> None:
        count = len(self._fresh)
        values = sorted(self._fresh[:count])
        del self._fresh[:count]  # others may have added to it meanwhile
        self._total += sum(values)
        before = 0
        for place, bound in enumerate(self._bounds):
            upto = bisect_right(values, bound)
            self._buckets[place] += upto - before
            before = upto
        self._buckets[-1] += count - before


class Times:
    """A histogram, by its labels. Without labels it is there from the beginning, at 0."""

    def __init__(self, metric: Metric) -> None:
        self._metric = metric
        self._found: dict[tuple[str, ...], Series] = {}
        if not metric.labels:
            self.of()

    def of(self, *labels: str) -> Series:
        """Return the series of these labels. Callers that need it often keep it."""
        found = self._found.get(labels)
        # of two threads that are here at once, both get the one that is kept
        return found or self._found.setdefault(labels, Series(self._metric.bounds))

    def read(self) -> list[Sample]:
        return [series.read(self._metric, labels) for labels, series in self._found.copy().items()]


def timed(
    target: T,
    times: Times,
    methods: Collection[str],
    now: Callable[[], float],
) -> T:
    """Return the target with these methods timed: their seconds go into ``times`` by their names. Calls that
    raise count as well.

    ``now`` tells monotonic seconds.
    """
    return cast(T, _Timed(target, times, methods, now))


class _Timed:
    def __init__(
        self,
        target: Any,
        times: Times,
        methods: Collection[str],
        now: Callable[[], float],
    ) -> None:
        self._target = target
        for name in methods:
            setattr(self, name, _timing(getattr(target, name), name, times, now))

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._target, name)
        if callable(found):  # a method stays what it is, so the next call finds it here
            setattr(self, name, found)
        return found


def _timing(
    call: Callable[..., Any],
    name: str,
    times: Times,
    now: Callable[[], float],
) -> Callable[..., Any]:
    series: list[Series] = []  # it is there once there is a value

    def timing(*arguments: Any, **named: Any) -> Any:
        began = now()
        try:
            return call(*arguments, **named)
        finally:
            seconds = now() - began
            if not series:
                series.append(times.of(name))
            series[0].add(seconds)

    return timing


_UNSENT, _RUNNING = ReplicaState.UNSENT, ReplicaState.IN_PROGRESS


class ReplicaMetrics:
    """Counts outcomes of replicas at a judicator. ``then`` is told of each change too."""

    def __init__(self, then: Callable[[Task, Task, float], None]) -> None:
        self._then = then
        self._waits = Times(catalog.REPLICA_WAIT_SECONDS)
        self._runs = Times(catalog.REPLICA_RUN_SECONDS)
        self._waited = self._waits.of().add
        self._ran = self._runs.of().add
        self._outcomes = Counts(catalog.REPLICAS, Outcome)
        self._failures = Counts(catalog.REPLICA_FAILURES, ErrorClass)

    def learn(self, before: Task, after: Task, now: float) -> None:
        if after.replicas is not before.replicas:
            # What is made in this very change is not sent yet, so nothing is missed where it is longer.
            for was, replica in zip(before.replicas, after.replicas, strict=False):
                if was.state is not replica.state and was.number == replica.number:
                    self._note(was, replica, now)
        self._then(before, after, now)

    def _note(self, was: Replica, replica: Replica, now: float) -> None:
        if replica.state is _RUNNING:
            if was.state is _UNSENT:  # else it is looked for once more, to be stopped
                self._waited(now - was.ready_time)
        elif replica.outcome is not None:
            self._outcomes.add(replica.outcome)
            if replica.result is not None:
                self._ran(_run_time(replica.result))
            elif replica.error_class is not None:
                self._failures.add(replica.error_class)

    def read(self) -> list[Sample]:
        waits = self._waits.read()
        claims = Sample(catalog.CLAIMS, sum(waits[0].buckets))
        return [
            claims,
            *waits,
            *self._runs.read(),
            *self._outcomes.read(),
            *self._failures.read(),
        ]


def _run_time(result: Result) -> float:
    """Return the seconds that its programs ran; a compile step from the cache took none."""
    compiled, run = result.compile, result.execute
    seconds = run.wall_time if run is not None else 0.0
    return seconds if compiled is None or compiled.cached else seconds + compiled.wall_time


class SlotMetrics:
    """Counts how runs end on the slots of an executor."""

    def __init__(self) -> None:
        self._times = Times(catalog.EXECUTOR_RUN_SECONDS)
        self._busy = self._times.of()
        self._verdicts = Counts(catalog.EXECUTOR_VERDICTS, Verdict)
        self._failures = Counts(catalog.EXECUTOR_FAILURES, ErrorClass)

    def add(self, end: Result | Failure | None, seconds: float) -> None:
        self._busy.add(seconds)
        if isinstance(end, Result):
            self._verdicts.add(end.verdict)
        elif end is not None:
            self._failures.add(end.error_class)

    def read(self) -> list[Sample]:
        return [*self._times.read(), *self._verdicts.read(), *self._failures.read()]


_UNTIMED = frozenset({"now", "feed", "blob_digests", "close"})
"""Calls of a store that are not timed: they only look at a clock, or go on after they return."""

S = TypeVar("S", bound=Store)


class Timing:
    """Hands out a store and a channel whose calls are timed; a few tenths of a microsecond each."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._store = Times(catalog.STORE_SECONDS)
        self._calls = Times(catalog.RPC_SECONDS)

    def store(self, store: S) -> S:
        return timed(store, self._store, method_names(Store) - _UNTIMED, self._clock.monotonic)

    def channel(self, channel: Channel) -> Channel:
        return _TimedChannel(channel, self._calls, self._clock.monotonic)

    def read(self) -> list[Sample]:
        return [*self._store.read(), *self._calls.read()]


class _TimedChannel(Channel):
    def __init__(self, inner: Channel, times: Times, now: Callable[[], float]) -> None:
        self._inner = inner
        self._times = times
        self._now = now

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        began, result = self._now(), None
        try:
            result = self._inner.send(call, arguments)
            return result
        finally:
            seconds = _work_seconds(call, arguments, result, self._now() - began)
            if seconds is not None:
                self._times.of(call.name).add(seconds)


def _work_seconds(
    call: RemoteCall, arguments: tuple[Any, ...], result: Any, seconds: float
) -> float | None:
    """Return the seconds of work in a call; None for a call that may have waited on purpose."""
    if isinstance(result, ReportResponse):
        return (
            seconds - result.held_seconds if result.held_seconds <= seconds else seconds
        )  # else it was parked
    if arguments and isinstance(arguments[0], ParkablePoll) and arguments[0].parking.continuation:
        return None  # it counts when it is answered
    return None if call.waits and arguments[-1] else seconds
