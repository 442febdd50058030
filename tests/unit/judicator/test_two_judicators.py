"""Executors can switch judicators at any time without being declared lost."""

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
from accord.judicator.state.long_poll import WatchRegistry
from tests.support.clock import FakeClock
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import LONG_POLL_SECONDS, BackgroundCall, FakeExecutor


class Pair(JudicatorHarness):
    """Two judicators over one store; the first of them leads."""

    def __init__(self, spool: Path) -> None:
        super().__init__(spool, name="a")
        self.first = self.judicator
        self.second = self.new_judicator(name="b")
        self.judicator = self.first
        self.step(self.first, self.second)
        assert self.first.leader.elector.is_leader

    def step(self, *judicators: JudicatorService) -> None:
        """Do what the background threads of these would do now."""
        for self.judicator in judicators:
            self.work()
        self.judicator = self.first

    def advance(self, seconds: float, machine: FakeExecutor | None = None) -> None:
        """Advance the clock and run the background jobs. ``machine`` pushes every five seconds."""
        for half in range(round(seconds * 2)):
            self.clock.advance(0.5)
            if machine and half % 10 == 9:
                machine.report(poll=False)
            self.step(self.second, self.first)


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


def connect(judicator: JudicatorService, machine: FakeExecutor) -> None:
    for kind in ("poll", "push"):
        judicator.served.connections.connection_opened(
            machine.info.name, machine.info.registration, kind
        )


def disconnect(judicator: JudicatorService, machine: FakeExecutor) -> None:
    for kind in ("poll", "push"):
        judicator.served.connections.connection_closed(
            machine.info.name, machine.info.registration, kind
        )


def switch_to(machine: FakeExecutor, judicator: JudicatorService) -> None:
    """Make the executor report to ``judicator`` from now on."""
    machine.judicator = judicator


def test_executor_that_switches_judicators_is_not_lost(pair: Pair) -> None:
    machine = pair.machine()
    connect(pair.first, machine)
    task = pair.add()
    (assigned,) = machine.take()
    for target, former in ((pair.second, pair.first), (pair.first, pair.second)):
        pair.clock.advance(0.1)
        switch_to(machine, target)
        connect(target, machine)
        machine.report(poll=False)
        pair.clock.advance(0.1)
        disconnect(former, machine)
        target.context.sessions.flush()
        pair.advance(40.0, machine)
        assert pair.executor().state is ExecutorState.ONLINE
    machine.finish(assigned)
    assert pair.status(task) is Status.SUCCESS


def test_executor_returning_at_another_judicator_keeps_its_new_assignment(
    pair: Pair, monkeypatch
) -> None:
    machine = pair.machine()
    pair.advance(40.0)
    assert pair.executor().state is ExecutorState.LOST
    task = pair.add()
    switch_to(machine, pair.second)
    held_by = pair.store.tasks_held_by
    assigned: list[Any] = []

    def meanwhile(name):
        """The leader saw it lost a moment ago."""
        if not assigned:
            assigned.append(None)
            machine.hello()
            assigned[:] = machine.take()
        return held_by(name)

    monkeypatch.setattr(pair.store, "tasks_held_by", meanwhile)
    pair.first.leader.task_jobs.step()
    assert assigned
    (replica,) = pair.store.get([task.id])[task.id].replicas
    assert replica.state is ReplicaState.IN_PROGRESS
    machine.finish(*assigned)
    assert pair.status(task) is Status.SUCCESS


@contextmanager
def abandoned_poll(pair: Pair, machine: FakeExecutor) -> Iterator[None]:
    """The second judicator holds a poll that the executor abandoned for the first. Changes made in the
    block reach that poll before it times out.
    """
    switch_to(machine, pair.second)
    machine.report(poll=False)
    held = BackgroundCall(lambda: machine.poll(wait=LONG_POLL_SECONDS))
    pair.clock.wait_for_wait(LONG_POLL_SECONDS)
    switch_to(machine, pair.first)
    pair.clock.advance(0.1)
    yield
    pair.second.context.polls.request_reconcile_all()
    pair.clock.advance(LONG_POLL_SECONDS)
    held.result()


def test_abandoned_poll_does_not_end_replicas_of_a_new_registration(pair: Pair) -> None:
    task = pair.add()
    with abandoned_poll(pair, pair.machine()):
        again = FakeExecutor(pair.first, registration="s2")
        again.hello()
        (assigned,) = again.take()
    (replica,) = pair.store.get([task.id])[task.id].replicas
    assert replica.state is ReplicaState.IN_PROGRESS
    again.finish(assigned)
    assert pair.status(task) is Status.SUCCESS


def test_abandoned_poll_does_not_confirm_a_cancellation(pair: Pair) -> None:
    task = pair.add()
    machine = pair.machine()
    with abandoned_poll(pair, machine):
        (assigned,) = machine.take()
        pair.first.cancel(task.id)
    assert pair.status(task) is Status.CANCELLING
    machine.finish(assigned, killed=True, started=True)
    assert pair.status(task) is Status.CANCELLED


def test_follower_reports_broken_connections(pair: Pair) -> None:
    machine = pair.machine()
    switch_to(machine, pair.second)
    connect(pair.second, machine)
    task = pair.add()
    machine.take()
    pair.advance(1.0)
    disconnect(pair.second, machine)
    pair.advance(2.5)
    assert pair.executor().state is ExecutorState.ONLINE
    pair.advance(5.0)  # well before its lease is over
    assert pair.executor().state is ExecutorState.LOST
    assert pair.store.tasks_held_by(machine.info.name) == []
    assert not pair.status(task).done


def test_push_and_poll_may_reach_different_judicators(pair: Pair) -> None:
    machine = pair.machine()
    pair.add()
    (assigned,) = machine.take()
    switch_to(machine, pair.second)
    assert machine.finish(assigned).acknowledged == ((assigned.task.id, assigned.number),)
    switch_to(machine, pair.first)
    assert machine.poll(vacant=2).cancel == ()


def test_reader_polls_without_notifications() -> None:
    clock = FakeClock()
    with WatchRegistry(clock).watch("t", 10.0) as watch:
        clock.advance(9.8)
        assert not watch.wait(poll_interval=0.0) or watch.wait(poll_interval=0.0)
        clock.advance(0.2)
        assert not watch.wait(poll_interval=0.5)


def test_a_run_that_ends_at_another_judicator_is_drawn_once_and_as_ended(pair: Pair) -> None:
    machine = pair.machine()
    pair.add()
    (assigned,) = machine.take()
    switch_to(machine, pair.second)
    pair.advance(6, machine)
    assert [run.outcome for run in pair.first.activity(False).runs] == ["running"]
    machine.finish(assigned)
    pair.advance(6, machine)
    runs = [
        run for judicator in (pair.first, pair.second) for run in judicator.activity(False).runs
    ]
    assert [run.outcome for run in runs] == ["success"]
