"""Counting and timing."""

import pytest

from accord.core.model.ids import TaskId
from accord.metrics.catalog import Metric, MetricKind, MetricSource
from accord.metrics.counters import Counts, Times, Timing, timed
from accord.ports.calls import Channel
from accord.ports.reports import ReportResponse
from accord.ports.stub import JudicatorStub
from tests.support.clock import FakeClock
from tests.support.rpc_helpers import a_report

TIMES = Metric(
    name="t",
    kind=MetricKind.HISTOGRAM,
    source=MetricSource.EXECUTOR,
    help="",
    labels=("call",),
    bounds=(1, 5),
)
PLAIN = Metric(
    name="p", kind=MetricKind.HISTOGRAM, source=MetricSource.EXECUTOR, help="", bounds=(1, 5)
)


def test_counts_are_kept_by_label():
    counts = Counts(TIMES)
    for label in ("a", "b", "a"):
        counts.add(label)
    assert [(s.labels, s.value) for s in counts.read()] == [(("a",), 2), (("b",), 1)]


def test_a_value_at_a_bound_is_within_it():
    times = Times(PLAIN)
    assert [s.buckets for s in times.read()] == [(0, 0, 0)]  # it is there before there is a value
    for seconds in (0.5, 1.0, 1.1, 5.0, 9.0):
        times.of().add(seconds)
    (sample,) = times.read()
    assert (sample.buckets, sample.value) == ((2, 2, 1), 16.6)


class Slow:
    """Takes its time."""

    def __init__(self, clock):
        self._clock = clock
        self.name = "slow"

    def call(self, seconds, *, fails=False):
        """Takes so long."""
        self._clock.advance(seconds)
        if fails:
            raise OSError
        return seconds

    def other(self):
        """Is not timed."""
        return self._clock.advance(100)


def test_calls_are_timed_whatever_comes_of_them():
    clock, times = FakeClock(), Times(TIMES)
    slow = timed(Slow(clock), times, ["call"], clock.monotonic)
    assert slow.call(2) == 2
    with pytest.raises(OSError):
        slow.call(7, fails=True)
    slow.other()
    assert slow.name == "slow"
    (sample,) = times.read()
    assert (sample.labels, sample.buckets, sample.value) == (("call",), (0, 1, 1), 9)


class Service(Channel):
    """As a judicator is asked."""

    def __init__(self, clock):
        self._clock = clock

    def send(self, call, arguments):
        self._clock.advance(6.0)
        return ReportResponse(sequence=1, held_seconds=5.0) if call.name == "report" else None


def test_the_time_for_which_a_judicator_held_a_call_does_not_count():
    clock = FakeClock()
    timing = Timing(clock)
    service = JudicatorStub(timing.channel(Service(clock)))
    service.report(a_report())
    service.get(TaskId("id"), 30.0)
    service.follow(TaskId("id"), "", 0.0)
    assert {s.labels: s.value for s in timing.read()} == {("report",): 1.0, ("follow",): 6.0}
