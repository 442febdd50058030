"""Long reads of processes that print nothing, and the pings that notice an outage meanwhile."""

import os
from functools import partial
from typing import Any

import pytest

from accord.apps.workspaces.executor.process import Process
from accord.apps.workspaces.gateway.heartbeats import (
    MIN_PING_INTERVAL_SECONDS,
    Heartbeats,
    OutageMeter,
)
from accord.apps.workspaces.protocol import LONG_READ_WAIT_SECONDS, READ_WAIT_SECONDS, Start
from accord.system.clock import call_in_thread
from tests.support.clock import FakeClock


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def process(clock):
    fds = [*os.pipe(), *os.pipe()]
    no_container: Any = None
    start = Start(argv=("sleep",), cwd="/")
    yield Process("p", 2, start, clock, no_container, fds=fds, max_buffered_bytes=1024)
    for fd in fds:
        os.close(fd)


def start_long_read(process, clock):
    reading = call_in_thread(partial(process.read, 0, LONG_READ_WAIT_SECONDS))
    clock.wait_for_waiters()
    return reading


@pytest.mark.parametrize("action", [Process.shorten_reads, Process.detach])
def test_a_long_read_can_be_ended_early(process, clock, action):
    reading = start_long_read(process, clock)
    assert clock.deadlines() == [LONG_READ_WAIT_SECONDS]

    clock.advance(READ_WAIT_SECONDS)
    action(process)

    assert not reading.result().chunks


def test_a_read_that_was_on_its_way_is_shortened_too(process, clock):
    process.shorten_reads()
    reading = start_long_read(process, clock)

    assert clock.deadlines() == [READ_WAIT_SECONDS]
    clock.advance(READ_WAIT_SECONDS)
    assert not reading.result().chunks


def test_output_after_a_long_read_waits_for_the_next_one(process, clock):
    reading = start_long_read(process, clock)
    clock.advance(LONG_READ_WAIT_SECONDS)
    reading.result()

    clock.advance(20)
    process._append("stdout", bytes(1024))

    assert not process._make_room(), "the output was dropped"


def test_the_reads_of_one_executor_share_a_ping(clock):
    heartbeats, pinged = Heartbeats(), []

    def check(executor):
        def ping():
            pinged.append(executor)
            return True

        assert heartbeats.check(executor, ping, clock)

    for executor in "aab":
        check(executor)
    clock.advance(MIN_PING_INTERVAL_SECONDS)
    check("a")

    assert pinged == ["a", "b", "a"]


def test_the_longest_silence_of_an_executor_does_not_count_as_waiting_for_a_program(clock):
    meter = OutageMeter(clock)
    for seconds in (3, 12, 3):
        clock.advance(seconds)
        meter.note_answer()

    assert (meter.count_silent_seconds(), meter.count_waited_seconds()) == (12, 6)
