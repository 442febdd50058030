"""Which slow requests count as an outage, and which calls are then reported."""

import contextlib

import pytest

from accord.apps.docker.outages import OpenCalls, OutageDetector
from accord.client import Unreachable
from tests.support.clock import FakeClock


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def detector(clock):
    return OutageDetector(clock)


@pytest.fixture
def reports():
    return []


@pytest.fixture
def calls(detector, clock, reports):
    return OpenCalls(detector, clock, lambda *report: reports.append(report), reports.append)


def read(detector, clock, seconds, waited_seconds=0):
    with detector.watch(is_read=True) as attempt:
        clock.advance(seconds)
        attempt.waited_seconds = waited_seconds


@pytest.mark.parametrize(
    ("seconds", "waited_seconds", "count"), [(3.1, 0, 0), (9, 0, 1), (30, 27, 0), (30, 20, 1)]
)
def test_a_response_is_late_only_by_the_silence_of_its_executor(
    detector, clock, seconds, waited_seconds, count
):
    read(detector, clock, seconds, waited_seconds)

    assert detector.count == count


@pytest.mark.parametrize("is_read", [True, False])
@pytest.mark.parametrize("seconds", [0.1, 20, 60])
def test_a_failed_attempt_is_an_outage(detector, clock, seconds, is_read):
    read(detector, clock, 30, 27)

    with contextlib.suppress(Unreachable), detector.watch(is_read=is_read):
        clock.advance(seconds)
        raise Unreachable("")

    assert detector.count == 1


def test_a_container_that_delays_its_own_start_causes_no_outage(detector, clock):
    with contextlib.suppress(Unreachable), detector.watch(is_read=False):
        read(detector, clock, 30, 27)
        read(detector, clock, 30, 27)
        raise Unreachable("")

    assert detector.count == 0


def test_a_delayed_call_is_reported_once_with_its_whole_duration(detector, clock, calls, reports):
    with calls.track("delayed") as call:
        for seconds in (3, 20, 2):
            read(detector, clock, seconds)
        calls.close(call)
    with calls.track("later"):
        read(detector, clock, 3)

    assert reports == [("delayed", 25)]


def test_a_hang_up_is_reported_while_the_outage_lasts(detector, clock, calls, reports):
    calls.open("abandoned", is_awaited=lambda: False)
    calls.open("awaited")

    with detector.watch(is_read=True):
        clock.advance(30)
        calls.close_abandoned()
        assert reports == []

        clock.advance(10)
        calls.close_abandoned()
        assert reports == ["abandoned"]


def test_a_removal_reports_the_delayed_calls_that_are_still_open(detector, clock, calls, reports):
    calls.open("forgotten")
    read(detector, clock, 30)

    calls.close_all()

    assert reports == [("forgotten", 30)]
