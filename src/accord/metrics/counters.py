"""Collect the Prometheus metrics of judicators and executors.

Each service instance has its own registry, so that several can run in one process.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from typing import Any, cast

from prometheus_client import CollectorRegistry, Counter, Histogram, disable_created_metrics
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from accord.core.model.replica import Outcome, Replica, ReplicaState
from accord.core.model.result import ErrorClass, Failure, Result, Verdict
from accord.core.model.task import Task
from accord.metrics import catalog
from accord.metrics.catalog import Metric, MetricKind, MetricSample
from accord.ports import method_names
from accord.ports.calls import Channel, RemoteCall
from accord.ports.clock import Clock
from accord.ports.reports import Report, ReportResponse
from accord.ports.store import Store

_UNTIMED_STORE_METHODS = frozenset({"now", "known_damage", "subscribe", "index_values", "close"})
"""The store methods that are not timed. They only read a clock or a field, or do their work after
they return.
"""


# The ``_created`` series would double the number of counter series.
disable_created_metrics()  # type: ignore[no-untyped-call]  # untyped


def create_counter(
    metric: Metric, registry: CollectorRegistry, label_values: Iterable[str] = ()
) -> Counter:
    """Register a counter. ``label_values`` start at 0, so that ``rate()`` sees their first increase."""
    counter = Counter(metric.name, metric.help, metric.labels, registry=registry)
    for value in label_values:
        counter.labels(value)
    return counter


def create_histogram(metric: Metric, registry: CollectorRegistry) -> Histogram:
    return Histogram(
        metric.name, metric.help, metric.labels, registry=registry, buckets=metric.bounds
    )


class SampleCollector(Collector):
    """Exports values that are computed at scrape time, by calling ``read``."""

    def __init__(self, read: Callable[[], Iterable[MetricSample]]) -> None:
        self._read = read

    def collect(self) -> Iterator[CounterMetricFamily | GaugeMetricFamily]:
        families: dict[str, CounterMetricFamily | GaugeMetricFamily] = {}
        for metric, value, labels in self._read():
            if metric.name not in families:
                is_counter = metric.kind is MetricKind.COUNTER
                family = CounterMetricFamily if is_counter else GaugeMetricFamily
                families[metric.name] = family(metric.name, metric.help, labels=metric.labels)
            families[metric.name].add_metric(labels, float(value))
        yield from families.values()


class ReplicaMetrics:
    """Counts replica state changes at a judicator, and passes each change on to ``next_observer``."""

    def __init__(
        self, registry: CollectorRegistry, next_observer: Callable[[Task, Task, float], None]
    ) -> None:
        self._next_observer = next_observer
        self._claims = create_counter(catalog.CLAIMS, registry)
        self._wait_seconds = create_histogram(catalog.REPLICA_WAIT_SECONDS, registry)
        self._run_seconds = create_histogram(catalog.REPLICA_RUN_SECONDS, registry)
        self._outcomes = create_counter(catalog.REPLICAS, registry, Outcome)
        self._failures = create_counter(catalog.REPLICA_FAILURES, registry, ErrorClass)

    def observe_change(self, before: Task, after: Task, now: float) -> None:
        if after.replicas is not before.replicas:
            # Replicas that this change added are still unsent, so zip may skip them.
            for old, new in zip(before.replicas, after.replicas, strict=False):
                if old.state is not new.state and old.number == new.number:
                    self._observe_replica(old, new, now)
        self._next_observer(before, after, now)

    def _observe_replica(self, old: Replica, new: Replica, now: float) -> None:
        if new.state is ReplicaState.IN_PROGRESS:
            # A replica that had timed out also returns to this state when its task is cancelled.
            # That is no new assignment.
            if old.state is ReplicaState.UNSENT:
                self._claims.inc()
                self._wait_seconds.observe(now - old.ready_time)
        elif new.outcome is not None:
            self._outcomes.labels(new.outcome).inc()
            if new.result is not None:
                self._run_seconds.observe(_run_seconds(new.result))
            elif new.error_class is not None:
                self._failures.labels(new.error_class).inc()


def _run_seconds(result: Result) -> float:
    """Return the wall time of compiling and running. A cached build takes no time."""
    compiled = result.compile
    run = result.execute
    seconds = run.wall_time if run is not None else 0.0
    return seconds if compiled is None or compiled.cached else seconds + compiled.wall_time


class SlotMetrics:
    """Counts the runs that finish on an executor."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._run_seconds = create_histogram(catalog.EXECUTOR_RUN_SECONDS, registry)
        self._verdicts = create_counter(catalog.EXECUTOR_VERDICTS, registry, Verdict)
        self._failures = create_counter(catalog.EXECUTOR_FAILURES, registry, ErrorClass)

    def observe_run(
        self, outcome: Result | Failure | None, seconds: float, *, is_submission: bool = False
    ) -> None:
        """Count a run that took ``seconds``. ``outcome`` is None if it was cancelled."""
        self._run_seconds.observe(seconds)
        if isinstance(outcome, Result):
            self._verdicts.labels("hidden" if is_submission else outcome.verdict).inc()
        elif outcome is not None:
            self._failures.labels(outcome.error_class).inc()


def time_store_calls[S: Store](store: S, registry: CollectorRegistry, clock: Clock) -> S:
    """Return a proxy of ``store`` that observes the duration of each call, also of one that raises."""
    return cast(S, _TimedStore(store, create_histogram(catalog.STORE_SECONDS, registry), clock))


class _TimedStore:
    def __init__(self, store: Store, histogram: Histogram, clock: Clock) -> None:
        self._store = store
        self._histogram = histogram
        self._clock = clock
        self._timed_methods = {
            name: functools.partial(self._call, name)
            for name in method_names(Store) - _UNTIMED_STORE_METHODS
        }

    def __getattr__(self, name: str) -> Any:
        return self._timed_methods.get(name) or getattr(self._store, name)

    def _call(self, name: str, /, *args: Any, **options: Any) -> Any:
        start = self._clock.monotonic()
        try:
            return getattr(self._store, name)(*args, **options)
        finally:
            self._histogram.labels(name).observe(self._clock.monotonic() - start)


class TimedChannel(Channel):
    """Observes the duration of each remote call that passes through it."""

    def __init__(self, inner: Channel, registry: CollectorRegistry, clock: Clock) -> None:
        self._inner = inner
        self._histogram = create_histogram(catalog.RPC_SECONDS, registry)
        self._clock = clock

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        return self._time(self._inner.send, call, arguments)

    def begin(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        return self._time(self._inner.begin, call, arguments)

    def _time(self, send: Callable[..., Any], call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        observe = functools.partial(self._observe, call, arguments, self._clock.monotonic())
        result = None
        try:
            result = send(call, arguments)
            return result
        finally:
            if isinstance(result, Future):
                result.add_done_callback(
                    lambda done: observe(None if done.exception() else done.result())
                )
            else:
                observe(result)

    def _observe(
        self, call: RemoteCall, arguments: tuple[Any, ...], start: float, result: Any
    ) -> None:
        seconds = _work_seconds(call, arguments, result, self._clock.monotonic() - start)
        if seconds is not None:
            self._histogram.labels(call.name).observe(seconds)


def _work_seconds(
    call: RemoteCall, arguments: tuple[Any, ...], result: Any, seconds: float
) -> float | None:
    """Return a call's duration without its long-poll wait, or None if that wait is unknown."""
    if isinstance(result, ReportResponse):
        return max(0.0, seconds - result.held_seconds)
    if result is None and arguments and isinstance(arguments[0], Report) and arguments[0].wait:
        return None  # it was superseded while it waited
    return None if call.waits and arguments[-1] else seconds
