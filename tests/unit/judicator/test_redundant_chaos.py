"""Redundant tasks under chaos: executors vanish, restart, hand back and lie, and store writes fail at
random. Every task must finish, and every success must have a real quorum.
"""

from __future__ import annotations

import contextlib
import json
import random  # noqa: TID251 - seeded by number
from pathlib import Path
from typing import Any

import pytest

from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import AccordError, Unavailable
from accord.core.model.ids import BatchId
from accord.core.model.replica import Outcome
from accord.core.model.result import (
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
    inline_content,
)
from accord.core.model.spec import Comparator, DefaultComparator, NumbersComparator, Redundancy
from accord.core.model.task import Task, quorum_of
from accord.ports.reports import AssignedReplica
from accord.ports.store import Writes
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_task_request
from tests.support.memory.store import MemoryStore
from tests.support.seeds import list_seeds

CORRECT_OUTPUT = b"1.0 " * 2100
"""Too large to compare inline, so whitespace differences need a comparison run."""
EXECUTORS = 6
COMPARATORS: list[Comparator] = [DefaultComparator(), NumbersComparator(rel=1e-6)]


class CrashingStore(MemoryStore):
    """Raises Unavailable at random, before or after a commit."""

    chance: random.Random | None = None

    def _die(self) -> None:
        if self.chance is not None and self.chance.random() < 0.1:
            raise Unavailable("killed")

    def commit(self, token: str, writes: Writes) -> list[BatchId]:
        self._die()
        due_batches = super().commit(token, writes)
        self._die()
        return due_batches


class Chaos:
    """A cluster driven by random events."""

    def __init__(self, spool: Path, seed: int) -> None:
        self.chance = random.Random(seed)
        self.world = JudicatorHarness(spool, CrashingStore)
        self.registrations = 0
        self.machines = [self._machine(n) for n in range(EXECUTORS)]
        self.assigned: dict[str, list[AssignedReplica]] = {m.info.name: [] for m in self.machines}

    def _machine(self, number: int) -> FakeExecutor:
        self.registrations += 1
        owner = f"owner {number // 2}" if number < 4 else ""
        return self.world.machine(f"e{number}", f"s{self.registrations}", owner=owner)

    def add(self) -> Task:
        """A task of any policy."""
        quorum = self.chance.choice([1, 2, 2, 3])
        policy = Redundancy(
            min_quorum=quorum,
            target_replicas=quorum + self.chance.choice([0, 0, 1]),
            distinct=self.chance.choice(["executor", "owner", "none"]),
            comparator=self.chance.choice(COMPARATORS),
            adaptive=quorum > 1 and self.chance.random() < 0.2,
            max_error_replicas=20,
            max_total_replicas=40,
            max_success_replicas=20,
            max_lost_replicas=20,
        )
        return self.world.judicator.add([make_task_request(redundancy=policy)])[0]

    def step(self) -> None:
        """Apply one random event."""
        number = self.chance.randrange(EXECUTORS)
        machine = self.machines[number]
        roll = self.chance.random()
        with contextlib.suppress(AccordError):  # store failures and lost registrations are expected
            if roll < 0.45:
                self._poll(machine)
            elif roll < 0.85:
                self._end_one(machine)
            elif roll < 0.89:
                self._restart(number)
            elif roll < 0.93:
                self._replace_judicator()
            else:
                self.world.pass_time(self.chance.choice([0.5, 20.0]), *self._alive())

    def _poll(self, machine: FakeExecutor) -> None:
        orders = machine.poll(vacant=2)
        for id_, n in orders.cancel:
            for assignment in self.assigned[machine.info.name]:
                if (assignment.task.id, assignment.number) == (id_, n):
                    self._deliver(machine, assignment, killed=True)
                    break
        if self.chance.random() < 0.9:  # otherwise the response is lost
            self.assigned[machine.info.name] += orders.assign
        else:
            for assignment in orders.assign:
                machine.held.pop((assignment.task.id, assignment.number), None)

    def _end_one(self, machine: FakeExecutor) -> None:
        assignments = self.assigned[machine.info.name]
        if not assignments:
            return
        assignment = self.chance.choice(assignments)
        kind = self.chance.random()
        if kind < 0.08:
            self._deliver(machine, assignment, started=False)
        elif kind < 0.14:
            failure = Failure(error_class=ErrorClass.RESOURCE_FAIL, message="full", started=True)
            self._deliver(machine, assignment, end=failure)
        else:
            self._deliver(machine, assignment, end=self.result(machine, assignment))

    def _deliver(self, machine: FakeExecutor, assignment: AssignedReplica, **end: Any) -> None:
        machine.finish(assignment, **end)
        self.assigned[machine.info.name].remove(assignment)

    def result(self, machine: FakeExecutor, assignment: AssignedReplica) -> Result:
        """An honest result, except that e0 sometimes lies."""
        if assignment.number < 0:
            return self._comparison_result(assignment)
        lie = machine.info.name == "e0" and self.chance.random() < 0.3
        output = (
            str(self.chance.random()).encode()
            if lie
            else CORRECT_OUTPUT + b" " * machine.info.slots
        )
        return self._result_with(output + b" " * self.chance.randrange(2))

    def _result_with(self, output: bytes) -> Result:
        return Result(
            verdict=Verdict.OK, execute=StepResult(exit_code=0, stdout=inline_content(output))
        )

    def _comparison_result(self, assignment: AssignedReplica) -> Result:
        source = assignment.task.spec.source
        assert source is not None
        groups: dict[bytes, list[int]] = {}
        for word in assignment.task.spec.execute.args:
            stdout = source.files[f"results/{word}/stdout"]
            data = stdout.inline
            if data is None:
                data = b"".join(self.world.blobs.read(stdout.digest))
            groups.setdefault(data.strip(), []).append(int(word))
        return self._result_with(json.dumps({"groups": [*groups.values()]}).encode())

    def _restart(self, number: int) -> None:
        """Restart an executor, losing its state."""
        self.assigned[f"e{number}"] = []
        self.machines[number] = self._machine(number)

    def _replace_judicator(self) -> None:
        """The judicator dies; another takes over, which knows what is stored."""
        judicator = self.world.new_judicator()
        for number, machine in enumerate(self.machines):
            self.machines[number] = replacement = FakeExecutor(
                judicator, machine.info.name, machine.info.registration, owner=machine.info.owner
            )
            replacement.held = machine.held

    def _alive(self) -> list[FakeExecutor]:
        return [m for m in self.machines if self.chance.random() < 0.8]

    def drain(self) -> None:
        """Stop injecting faults and run until all tasks are done."""
        self.world.store.chance = None
        for _ in range(700):
            for number, machine in enumerate(self.machines):
                try:
                    self._poll(machine)
                except AccordError:
                    self.machines[number] = self._machine(number)
                    self.assigned[machine.info.name] = []
                    continue
                for assignment in list(self.assigned[machine.info.name]):
                    self._deliver(machine, assignment, end=self.result(machine, assignment))
            self.world.pass_time(2.0, *self.machines)
            self.world.clock.advance(6.0)  # an unsendable comparison run waits an hour
            if not self.world.store.counts().keys() - _ENDED:
                return
        left = [t for t in self.world.store.due_tasks(1e18, 99) if not status_of(t).done]
        raise AssertionError([self.world.judicator.explain(task.id) for task in left])


_ENDED = {status for status in Status if status.done}


@pytest.mark.parametrize("seed", list_seeds(10, soak=100))
def test_every_success_has_a_valid_quorum(tmp_path: Path, seed: int) -> None:
    chaos = Chaos(tmp_path, seed)
    tasks = [chaos.add() for _ in range(12)]
    chaos.world.store.chance = chaos.chance
    for _ in range(250):
        chaos.step()
    chaos.drain()
    stored = chaos.world.store.get([task.id for task in tasks])
    assert len(stored) == len(tasks)
    for task in stored.values():
        assert_quorum(task)


def assert_quorum(task: Task) -> None:
    """A success has more than half a quorum of valid replicas, as distinct as the policy requires."""
    if status_of(task) is not Status.SUCCESS:
        assert status_of(task) is Status.FAILED  # by chance, too much may go wrong
        return

    results = [r for r in task.replicas if r.outcome is Outcome.SUCCESS]
    valid = [r for r in results if r.validity.value == "valid"]
    assert len(results) >= quorum_of(task)
    assert len(valid) > quorum_of(task) // 2
    assert task.canonical in [r.number for r in valid]

    distinct = task.spec.redundancy.distinct
    if distinct != "none":
        assert len({r.executor for r in results}) == len(results)
    owners = [r.owner for r in results if r.owner]
    if distinct == "owner":
        assert len(set(owners)) == len(owners)

    if quorum_of(task) > 1:
        canonical = task.replica(task.canonical or 0)
        assert canonical is not None
        assert canonical.result is not None
        assert canonical.result.execute is not None
        assert canonical.result.execute.stdout.size >= len(CORRECT_OUTPUT), "a lie was accepted"
