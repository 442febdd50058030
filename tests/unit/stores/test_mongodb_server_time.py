"""Cluster time under clock skew between servers and changes of primary."""

from __future__ import annotations

from accord.stores.mongodb.server_time import (
    SYNC_INTERVAL_SECONDS,
    AgreedTime,
    CallableTimeSource,
    ClockReading,
    ClusterClock,
)
from tests.support.clock import FakeClock
from tests.support.samples import START_TIME

HOUR = 3600.0


class FakeReplicaSet:
    """Members of a replica set with clocks of their own."""

    def __init__(self, clock: FakeClock) -> None:
        self.clock = clock
        self.errors = {"a": 0.0, "ahead": HOUR, "behind": -HOUR}
        self.primary = "a"
        self.stored: AgreedTime | None = None

    def load_agreed_time(self) -> AgreedTime | None:
        return self.stored

    def read_clock(self) -> ClockReading:
        return ClockReading(self.primary, self.clock.now() + self.errors[self.primary])

    def compare_and_swap_agreed_time(self, expected: AgreedTime | None, new: AgreedTime) -> bool:
        if self.stored != expected:
            return False
        self.stored = new
        return True


def is_close(time: ClusterClock, clock: FakeClock) -> bool:
    return abs(time.now() - clock.now()) < 2.0


def test_failover_to_a_skewed_primary_does_not_shift_cluster_time():
    clock = FakeClock()
    servers = FakeReplicaSet(clock)
    times = [ClusterClock(clock, servers) for _ in range(3)]
    for servers.primary in ("ahead", "behind", "a", "behind", "ahead"):
        times.append(ClusterClock(clock, servers))  # starts before the others have resynced
        assert all(is_close(time, clock) for time in times)
        for _ in range(3):
            clock.advance(SYNC_INTERVAL_SECONDS)
            assert all(time.sync_if_due() for time in times)
            assert all(is_close(time, clock) for time in times)


def test_skewed_judicator_does_not_shift_cluster_time():
    clock = FakeClock()
    servers = FakeReplicaSet(clock)
    time = ClusterClock(clock, servers)
    for error in (20.0, -20.0, HOUR):
        for servers.primary in ("a", "b"):
            servers.errors["b"] = 0.0
            assert is_close(ClusterClock(FakeClock(clock.now() + error), servers), clock)
            clock.advance(SYNC_INTERVAL_SECONDS)
            time.sync_if_due()
            assert is_close(time, clock)


def test_slow_response_does_not_advance_cluster_time():
    clock = FakeClock()
    servers = FakeReplicaSet(clock)
    ask = servers.read_clock

    def ask_slowly() -> ClockReading:
        clock.advance(4)
        reading = ask()
        clock.advance(0.1)
        return reading

    servers.read_clock = ask_slowly  # type: ignore[method-assign]  # while it starts, on a busy machine
    time = ClusterClock(clock, servers)
    servers.read_clock = ask  # type: ignore[method-assign]  # as above
    for _ in range(3):
        clock.advance(SYNC_INTERVAL_SECONDS)
        time.sync_if_due()
        assert abs(ClusterClock(clock, servers).now() - clock.now()) < 0.5


def test_time_is_monotonic_across_a_full_restart_on_a_slow_clock():
    clock = FakeClock()
    servers = FakeReplicaSet(clock)
    ClusterClock(clock, servers)
    clock.advance(5)
    servers.primary = "behind"
    wrong = FakeClock(clock.now() - HOUR)  # the judicator's clock is behind too
    assert ClusterClock(wrong, servers).now() >= clock.now() - 5


def test_time_resyncs_with_the_server_after_suspend():
    clock, servers_clock = FakeClock(), FakeClock()
    servers = FakeReplicaSet(servers_clock)
    time = ClusterClock(clock, servers)
    servers.primary = "behind"
    servers.errors["behind"] = 0.0
    clock.advance(SYNC_INTERVAL_SECONDS)
    for fake_clock in (clock, servers_clock):
        fake_clock.set_now(fake_clock.now() + 8 * HOUR)  # the monotonic clock stood still
    time.sync_if_due()
    assert is_close(time, servers_clock)


def test_time_follows_another_server_and_never_runs_backwards():
    clock, server = FakeClock(), FakeClock(START_TIME + 50)
    time = ClusterClock(clock, CallableTimeSource(server.now))
    assert time.now() == START_TIME + 50
    for passed, ahead, expected in (
        (SYNC_INTERVAL_SECONDS, 7.0, 67.0),
        (SYNC_INTERVAL_SECONDS, -90.0, 77.0),
        (5.0, 0.0, 82.0),
    ):
        clock.advance(passed)
        server.advance(passed)
        server.set_now(server.now() + ahead)
        time.sync_if_due()
        assert time.now() == START_TIME + expected
