"""Executors turn from one judicator to another at any time, and nobody is lost over it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from accord.core.lifecycle.status import Status
from accord.core.model.replica import ReplicaState
from accord.core.scheduling.executor import ExecutorState
from accord.judicator.service import JudicatorService
from accord.judicator.state.long_poll import Watchers
from tests.support.clock import FakeClock
from tests.support.judicator_parts import LONG, Call, Machine
from tests.support.judicator_world import World


class Pair(World):
    """Two judicators over one store; the first of them leads."""

    def __init__(self, spool: Path) -> None:
        super().__init__(spool, name="a")
        self.first = self.judicator
        self.second = self.new_judicator(name="b")
        self.judicator = self.first
        self.step(self.first, self.second)
        assert self.first.leader.leadership.leading

    def step(self, *judicators: JudicatorService) -> None:
        """Do what the background threads of these would do now."""
        for self.judicator in judicators:
            self.work()
        self.judicator = self.first

    def let_pass(self, seconds: float, machine: Machine | None = None) -> None:
        """Move the clock, with all background work done; the machine pushes each five seconds."""
        for half in range(round(seconds * 2)):
            self.clock.advance(0.5)
            if machine and half % 10 == 9:
                machine.report(poll=False)
            self.step(self.second, self.first)


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


def connect(judicator: JudicatorService, machine: Machine) -> None:
    for kind in ("poll", "push"):
        judicator.served.connections.connection_opened(
            machine.info.name, machine.info.registration, kind
        )


def disconnect(judicator: JudicatorService, machine: Machine) -> None:
    for kind in ("poll", "push"):
        judicator.served.connections.connection_closed(
            machine.info.name, machine.info.registration, kind
        )


def turn(machine: Machine, judicator: JudicatorService) -> None:
    """Let it report to that judicator from now on."""
    machine._judicator = judicator


def test_who_turns_to_another_judicator_is_not_held_for_lost(pair: Pair) -> None:
    machine = pair.machine()
    connect(pair.first, machine)
    task = pair.add()
    (given,) = machine.take()
    for to, former in ((pair.second, pair.first), (pair.first, pair.second)):
        pair.clock.advance(0.1)
        turn(machine, to)
        connect(to, machine)
        machine.report(poll=False)
        pair.clock.advance(0.1)
        disconnect(former, machine)
        to.shared.registrations.flush()
        pair.let_pass(40.0, machine)
        assert pair.executor().state is ExecutorState.ONLINE
    machine.finish(given)
    assert pair.status(task) is Status.SUCCESS


def test_who_comes_back_elsewhere_keeps_what_it_is_given_there(pair: Pair, monkeypatch) -> None:
    machine = pair.machine()
    pair.let_pass(40.0)
    assert pair.executor().state is ExecutorState.LOST
    task = pair.add()
    turn(machine, pair.second)
    held_by = pair.store.held_by
    given: list[Any] = []

    def meanwhile(name):
        """The leader saw it lost a moment ago."""
        if not given:
            given.append(None)
            machine.hello()
            given[:] = machine.take()
        return held_by(name)

    monkeypatch.setattr(pair.store, "held_by", meanwhile)
    pair.first.leader.duties.step()
    assert given
    (replica,) = pair.store.get([task.id])[task.id].replicas
    assert replica.state is ReplicaState.IN_PROGRESS
    machine.finish(*given)
    assert pair.status(task) is Status.SUCCESS


@contextmanager
def left_poll(pair: Pair, machine: Machine) -> Iterator[None]:
    """The second judicator holds a poll of the machine, which gave it up and reports to the first. What
    is done meanwhile reaches that poll before its time is over.
    """
    turn(machine, pair.second)
    machine.report(poll=False)
    held = Call(lambda: machine.poll(wait=LONG))
    pair.clock.wait_for_wait(LONG)
    turn(machine, pair.first)
    pair.clock.advance(0.1)
    yield
    pair.second.shared.polls.look_all()
    pair.clock.advance(LONG)
    held.answer()


def test_a_poll_that_was_left_ends_nothing_that_another_registration_was_given(pair: Pair) -> None:
    task = pair.add()
    with left_poll(pair, pair.machine()):
        again = Machine(pair.first, registration="s2")
        again.hello()
        (given,) = again.take()
    (replica,) = pair.store.get([task.id])[task.id].replicas
    assert replica.state is ReplicaState.IN_PROGRESS
    again.finish(given)
    assert pair.status(task) is Status.SUCCESS


def test_a_poll_that_was_left_proves_no_cancellation(pair: Pair) -> None:
    task = pair.add()
    machine = pair.machine()
    with left_poll(pair, machine):
        (given,) = machine.take()
        pair.first.cancel(task.id)
    assert pair.status(task) is Status.CANCELLING
    machine.finish(given, killed=True, started=True)
    assert pair.status(task) is Status.CANCELLED


def test_a_judicator_that_does_not_lead_tells_of_connections_that_broke(pair: Pair) -> None:
    machine = pair.machine()
    turn(machine, pair.second)
    connect(pair.second, machine)
    task = pair.add()
    machine.take()
    pair.let_pass(1.0)
    disconnect(pair.second, machine)
    pair.let_pass(2.5)
    assert pair.executor().state is ExecutorState.ONLINE
    pair.let_pass(5.0)  # well before its lease is over
    assert pair.executor().state is ExecutorState.LOST
    assert pair.store.held_by(machine.info.name) == []
    assert not pair.status(task).done


def test_push_and_poll_may_reach_different_judicators(pair: Pair) -> None:
    machine = pair.machine()
    pair.add()
    (given,) = machine.take()
    turn(machine, pair.second)
    assert machine.finish(given).stored == ((given.task.id, given.number),)
    turn(machine, pair.first)
    assert machine.poll(vacant=2).cancel == ()


def test_a_reader_looks_by_itself_where_nobody_tells() -> None:
    clock = FakeClock()
    with Watchers(clock).watch("t", 10.0) as watch:
        clock.advance(9.8)
        assert not watch.wait(glance=0.0) or watch.wait(glance=0.0)
        clock.advance(0.2)
        assert not watch.wait(glance=0.5)


def test_a_run_that_ends_at_another_judicator_is_drawn_once_and_as_ended(pair: Pair) -> None:
    machine = pair.machine()
    pair.add()
    (given,) = machine.take()
    turn(machine, pair.second)
    pair.let_pass(6, machine)
    assert [run.kind for run in pair.first.activity(False).runs] == ["running"]
    machine.finish(given)
    pair.let_pass(6, machine)
    runs = [run for one in (pair.first, pair.second) for run in one.activity(False).runs]
    assert [run.kind for run in runs] == ["success"]
