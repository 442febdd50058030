"""The alarm: an executor is online and idle while work that it could do waits."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.judicator.daemons import stall_alarm
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, a_step

SOON = 3 * stall_alarm.PATIENCE
"""Seconds by which an alarm that is due is raised, or over."""
LONG = a_step(limits=msgspec.structs.replace(DEFAULT_EXECUTE_LIMITS, wall=3600.0))


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path)


def test_who_gives_signs_of_life_and_asks_for_no_work_is_told_of_once_work_waits(
    world: JudicatorHarness, caplog: pytest.LogCaptureFixture
) -> None:
    machine = world.machine()
    world.pass_time(SOON, machine)
    assert not world.executor().stalled_since  # it is idle, and nothing waits
    world.add()
    world.pass_time(stall_alarm.PATIENCE - 1, machine)
    assert not world.executor().stalled_since
    world.pass_time(SOON, machine)
    assert world.executor().stalled_since > 0
    assert world.judicator.ping().stalled == ("e1",)
    assert world.judicator.cluster_stats().stalled == 1
    (told,) = [r for r in caplog.records if getattr(r, "action", "") == "executor_stalled"]
    assert (told.levelname, vars(told)["executor"]) == ("WARNING", "e1")


def test_the_alarm_is_over_once_it_works(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.add()
    world.pass_time(SOON, machine)
    assert world.executor().stalled_since > 0
    machine.take()
    world.pass_time(stall_alarm.Stalls.interval_seconds + 1, machine)
    assert not world.executor().stalled_since


def test_another_leader_neither_forgets_the_alarm_nor_keeps_it_for_ever(
    world: JudicatorHarness,
) -> None:
    machine = world.machine()
    world.add()
    world.pass_time(SOON, machine)
    since = world.executor().stalled_since
    heir = FakeExecutor(world.new_judicator(), registration="s1")
    world.pass_time(SOON, heir)
    assert world.executor().stalled_since == since > 0
    heir.take()
    world.pass_time(stall_alarm.Stalls.interval_seconds + 1, heir)
    assert not world.executor().stalled_since


def test_who_is_busy_is_not_stalled_however_much_waits(world: JudicatorHarness) -> None:
    machine = world.machine()
    for _ in range(5):
        world.add(execute=LONG)
    machine.take(2)
    world.pass_time(SOON, machine)
    assert not world.executor().stalled_since


def test_work_for_others_makes_nobody_stalled(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.add(language="rust")
    world.pass_time(SOON, machine)
    assert not world.executor().stalled_since


def test_who_is_kept_from_the_work_is_not_stalled(world: JudicatorHarness) -> None:
    machine = world.machine()
    far = world.clock.now() + 1e6
    world.seed_reliability("e1", failures=9, quarantined_until=far)
    world.add()
    world.pass_time(SOON, machine)
    assert not world.executor().stalled_since


def test_among_many_who_work_the_idle_one_is_found(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stall_alarm, "ASKED", 2)  # so many are looked at in one pass
    busy = [world.machine(f"b{n}") for n in range(4)]
    for machine in busy:
        world.add(execute=LONG)
        machine.take()
    world.add(execute=LONG)
    idle = world.machine("idle")
    world.pass_time(2 * SOON, idle, *busy)
    assert world.judicator.ping().stalled == ("idle",)


def test_work_is_seen_behind_much_that_nobody_can_do(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stall_alarm, "CLASSES", 1)  # so many are looked at in one pass
    machine = world.machine()
    for user in ("alice", "bob"):
        for language in ("rust", "go"):  # it has neither
            world.add(language=language, user=user)
    world.add()
    world.pass_time(SOON, machine)
    assert world.executor().stalled_since > 0


def test_the_work_of_each_user_is_seen(world: JudicatorHarness) -> None:
    machine = world.machine()
    newest = world.add(user="alice")
    world.add(user="bob")
    for _ in range(8):  # what she waits for is never old
        former, newest = newest, world.add(user="alice")
        world.judicator.cancel(former.id)
        world.pass_time(stall_alarm.PATIENCE / 2, machine)
    assert world.executor().stalled_since > 0


def test_who_is_sent_no_work_is_not_stalled(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.judicator.drain_executor(world.executor().name)
    world.add()
    world.pass_time(SOON, machine)
    assert not world.executor().stalled_since


def test_what_was_seen_before_another_led_does_not_count(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.add()
    world.pass_time(1.9 * stall_alarm.PATIENCE, machine)  # nearly an alarm
    assert not world.executor().stalled_since
    for _ in range(100):  # others led
        world.clock.advance(5.0)
        machine.report(poll=False)
        world.judicator.housekeeping.step()
    world.pass_time(stall_alarm.PATIENCE / 2, machine)
    assert not world.executor().stalled_since
    world.pass_time(stall_alarm.PATIENCE, machine)
    assert world.executor().stalled_since > 0


def test_who_works_now_and_then_is_not_stalled(world: JudicatorHarness) -> None:
    machine = world.machine()
    for _ in range(3):
        world.add(execute=LONG)
    for _ in range(2):
        world.pass_time(1.5 * stall_alarm.PATIENCE, machine)
        taken = machine.take()
        world.pass_time(stall_alarm.Stalls.interval_seconds + 1, machine)
        machine.finish(*taken)
    world.pass_time(stall_alarm.PATIENCE / 2, machine)
    assert not world.executor().stalled_since


def test_who_was_seen_idle_but_a_few_times_is_not_stalled(world: JudicatorHarness) -> None:
    def look_after_half_a_minute() -> None:
        for _ in range(6):
            world.clock.advance(5.0)
            machine.report(poll=False)
            world.judicator.leader.elector.step()
            world.judicator.housekeeping.step()
        world.work()

    machine = world.machine()
    world.add()
    for _ in range(4):
        look_after_half_a_minute()
    assert not world.executor().stalled_since
    for _ in range(2):
        look_after_half_a_minute()
    assert world.executor().stalled_since > 0
