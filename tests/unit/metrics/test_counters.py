"""Timing of store calls and remote calls."""

import pytest
from prometheus_client import CollectorRegistry

from accord.core.model.ids import TaskId
from accord.metrics.counters import TimedChannel, time_store_calls
from accord.ports.calls import Channel
from accord.ports.reports import ReportResponse
from accord.ports.stub import JudicatorStub
from tests.support.clock import FakeClock
from tests.support.memory.store import MemoryStore
from tests.support.rpc_helpers import make_report


def seconds_by_call(registry):
    (family,) = registry.collect()
    sums = [sample for sample in family.samples if sample.name.endswith("_sum")]
    return {call: sample.value for sample in sums for call in sample.labels.values()}


def test_store_calls_are_timed_even_if_they_raise(monkeypatch):
    clock, registry = FakeClock(), CollectorRegistry()
    store = MemoryStore(clock)

    def count_slowly(queue):
        clock.advance(2)
        if queue == "broken":
            raise OSError
        return 7

    monkeypatch.setattr(store, "count_queued", count_slowly)
    timed = time_store_calls(store, registry, clock)
    assert timed.count_queued("any") == 7
    with pytest.raises(OSError):
        timed.count_queued("broken")
    assert timed.now() == store.now()
    assert seconds_by_call(registry) == {"count_queued": 4}


class SlowChannel(Channel):
    """Takes six seconds for every call."""

    def __init__(self, clock):
        self._clock = clock

    def send(self, call, arguments):
        self._clock.advance(6.0)
        return ReportResponse(sequence=1, held_seconds=5.0) if call.name == "report" else None


def test_long_poll_wait_is_not_observed():
    clock = FakeClock()
    registry = CollectorRegistry()
    service = JudicatorStub(TimedChannel(SlowChannel(clock), registry, clock))
    service.report(make_report())
    service.get(TaskId("id"), 30.0)
    service.follow(TaskId("id"), "", 0.0)
    assert seconds_by_call(registry) == {"report": 1.0, "follow": 6.0}
