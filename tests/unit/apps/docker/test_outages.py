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


def test_a_move_delays_the_open_call_and_those_until_its_end(detector, clock, calls, reports):
    with calls.track("open"):
        clock.advance(2)
        calls.note_move()

    detector.is_moving = True
    with calls.track("during"):
        clock.advance(1)

    detector.is_moving = False
    with calls.track("after"):
        clock.advance(1)

    assert reports == [("open", 2), ("during", 1)]


@pytest.mark.parametrize("is_noticed_first", [True, False])
def test_going_on_without_a_moved_calls_result_is_a_hang_up(
    clock, calls, reports, is_noticed_first
):
    calls.open("first")
    clock.advance(1)

    steps = [calls.note_move, lambda: calls.open("next")]
    for step in steps if is_noticed_first else reversed(steps):
        step()

    assert reports == ["first"]
