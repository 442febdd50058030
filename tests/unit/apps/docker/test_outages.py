"""Which slow requests count as an outage, and which calls are then reported."""

import pytest

from accord.apps.docker.outages import OpenCalls, OutageDetector
from accord.client import Unreachable
from accord.client.workspace_model import NoRoom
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


def read(detector, clock, seconds):
    with detector.watch(is_read=True):
        clock.advance(seconds)


@pytest.mark.parametrize(("seconds", "count"), [(3.1, 0), (9, 1)])
def test_a_late_read_is_an_outage(detector, clock, seconds, count):
    read(detector, clock, seconds)

    assert detector.count == count


@pytest.mark.parametrize("error", [Unreachable(""), NoRoom("")])
def test_a_retry_is_an_outage(detector, error):
    with detector.watch(is_read=False) as note_retry:
        note_retry(error)

    assert detector.count == 1


def test_a_container_that_delays_its_own_start_causes_no_outage(detector, clock):
    with detector.watch(is_read=False) as note_retry:
        for _ in range(20):
            read(detector, clock, 3)
        note_retry(Unreachable(""))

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
        clock.advance(3)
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
