"""The time of a cluster, where its servers' clocks differ and the primary changes."""

from __future__ import annotations

from accord.stores.mongodb.server_time import (
    OFTEN,
    AgreedTime,
    ClockReading,
    GivenClock,
    ServerTime,
)
from tests.support.clock import FakeClock
from tests.support.samples import START

HOUR = 3600.0


class Servers:
    """Members of a replica set with clocks of their own."""

    def __init__(self, clock: FakeClock) -> None:
        self.clock = clock
        self.errors = {"a": 0.0, "ahead": HOUR, "behind": -HOUR}
        self.primary = "a"
        self.kept: AgreedTime | None = None

    def agreed(self) -> AgreedTime | None:
        return self.kept

    def ask(self) -> ClockReading:
        return ClockReading(self.primary, self.clock.now() + self.errors[self.primary])

    def agree(self, former: AgreedTime | None, new: AgreedTime) -> bool:
        if self.kept != former:
            return False
        self.kept = new
        return True


def near(time: ServerTime, clock: FakeClock) -> bool:
    return abs(time.now() - clock.now()) < 2.0


def test_another_primarys_clock_moves_the_time_of_no_judicator():
    clock = FakeClock()
    servers = Servers(clock)
    times = [ServerTime(clock, servers) for _ in range(3)]
    for servers.primary in ("ahead", "behind", "a", "behind", "ahead"):
        times.append(ServerTime(clock, servers))  # one that starts before the others have looked
        assert all(near(time, clock) for time in times)
        for _ in range(3):
            clock.advance(OFTEN)
            assert all(time.compare() for time in times)
            assert all(near(time, clock) for time in times)


def test_a_judicator_whose_own_clock_is_wrong_moves_the_time_of_nobody():
    clock = FakeClock()
    servers = Servers(clock)
    time = ServerTime(clock, servers)
    for error in (20.0, -20.0, HOUR):
        for servers.primary in ("a", "b"):
            servers.errors["b"] = 0.0
            assert near(ServerTime(FakeClock(clock.now() + error), servers), clock)
            clock.advance(OFTEN)
            time.compare()
            assert near(time, clock)


def test_a_judicator_that_was_answered_late_draws_nobody_forward():
    clock = FakeClock()
    servers = Servers(clock)
    ask = servers.ask

    def late() -> ClockReading:
        clock.advance(4)
        told = ask()
        clock.advance(0.1)
        return told

    servers.ask = late  # type: ignore[method-assign]  # while it starts, on a busy machine
    time = ServerTime(clock, servers)
    servers.ask = ask  # type: ignore[method-assign]  # as above
    for _ in range(3):
        clock.advance(OFTEN)
        time.compare()
        assert abs(ServerTime(clock, servers).now() - clock.now()) < 0.5


def test_the_time_goes_on_where_all_start_again_below_a_clock_that_is_behind():
    clock = FakeClock()
    servers = Servers(clock)
    ServerTime(clock, servers)
    clock.advance(5)
    servers.primary = "behind"
    wrong = FakeClock(clock.now() - HOUR)  # as its judicator's own is
    assert ServerTime(wrong, servers).now() >= clock.now() - 5


def test_after_the_machine_slept_the_time_is_the_servers():
    clock, servers_clock = FakeClock(), FakeClock()
    servers = Servers(servers_clock)
    time = ServerTime(clock, servers)
    servers.primary = "behind"
    servers.errors["behind"] = 0.0
    clock.advance(OFTEN)
    for one in (clock, servers_clock):
        one.set_now(one.now() + 8 * HOUR)  # the monotonic clock stood still
    time.compare()
    assert near(time, servers_clock)


def test_time_follows_another_server_and_never_runs_backwards():
    clock, server = FakeClock(), FakeClock(START + 50)
    time = ServerTime(clock, GivenClock(server.now))
    assert time.now() == START + 50
    for passed, ahead, expected in ((OFTEN, 7.0, 67.0), (OFTEN, -90.0, 77.0), (5.0, 0.0, 82.0)):
        clock.advance(passed)
        server.advance(passed)
        server.set_now(server.now() + ahead)
        time.compare()
        assert time.now() == START + expected
