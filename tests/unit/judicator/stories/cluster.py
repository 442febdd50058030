"""A simulated cluster driven by one command per line. It has one judicator, an in-memory store, scripted
executors and a fake clock. A command's output is followed by the task and executor changes it caused.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from accord.core.lifecycle.state_machine import create_task
from accord.core.lifecycle.status import reason_of
from accord.core.model.errors import AccordError
from accord.core.model.ids import RegistrationId, TaskId
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.replica import Phase, Stage
from accord.core.model.result import (
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
    inline_content,
)
from accord.core.model.spec import (
    Comparator,
    LinesComparator,
    NumbersComparator,
    Redundancy,
    Requirements,
)
from accord.judicator.scheduler.messages import AddTasks
from accord.ports.reports import AssignedReplica, FinishedReplica, HeldReplica, ReportResponse
from accord.ports.store import Chunk
from tests.support.builders import spec_from_preset
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_step, make_task_request
from tests.support.suites.judicator_suite import Reader

COMPARATORS: dict[str, Comparator] = {
    "lines": LinesComparator(),
    "numbers": NumbersComparator(rel=1e-6),
}


class Host:
    """An executor with a spool: finished results are kept until they are acknowledged."""

    def __init__(self, name: str, **info: Any) -> None:
        self.name = name
        self.about = info
        self.life = 0
        self.assigned: dict[tuple[TaskId, int], AssignedReplica] = {}
        self.spool: dict[tuple[TaskId, int], FinishedReplica] = {}
        self.machine: FakeExecutor | None = None

    def start(self, world: JudicatorHarness) -> None:
        """Register again, holding the replicas in the spool."""
        self.life += 1
        self.machine = FakeExecutor(
            world.judicator, self.name, RegistrationId(f"{self.name}-{self.life}"), **self.about
        )
        self.assigned.clear()
        self.machine.held = {
            key: HeldReplica(task=f.task, number=f.number, registration=f.registration)
            for key, f in self.spool.items()
        }


class Cluster:
    """Runs story commands: ``execute`` dispatches each line to a ``do_*`` method."""

    def __init__(self, spool: Path) -> None:
        self.world = JudicatorHarness(spool)
        self.tasks: dict[str, TaskId] = {}
        self.hosts: dict[str, Host] = {}
        self.readers: dict[str, Reader] = {}
        self.last_states: dict[str, str] = {}

    def execute(self, line: str) -> list[str]:
        """Run one command and return its output lines."""
        verb, *words = shlex.split(line)
        options = dict(word.split("=", 1) for word in words if "=" in word)
        arguments = [word for word in words if "=" not in word]
        try:
            output = list(getattr(self, f"do_{verb}")(*arguments, **options))
        except AccordError as error:
            output = [f"{error.code}: {error.message}"]
        return [*output, *self.changes()]

    def changes(self) -> Iterator[str]:
        """The status changes since the previous command."""
        states = {name: self.status(name) for name in self.tasks}
        states |= {e.name: f"{e.state}" for e in self.world.judicator.executors()}
        for name, state in states.items():
            if self.last_states.get(name) != state:
                yield f"{name} is {state}"
        self.last_states = states

    def status(self, name: str) -> str:
        """A task's status, with the verdict or reason that goes with it."""
        stored = self.world.store.get([self.tasks[name]])
        if not stored:
            return "purged"
        view = self.world.judicator.get(self.tasks[name])
        reason = reason_of(view.task)
        return f"{view.status} ({reason})" if reason else str(view.status)

    # -- users ---------------------------------------------------------------------------

    def do_submit(self, name: str, **options: str) -> Iterator[str]:
        fields: dict[str, Any] = {"name": name, "execute": make_step()}
        if "language" in options:
            fields = {
                "name": name,
                "spec": spec_from_preset(options["language"], inline_content(b"")),
            }
        if "priority" in options:
            fields["priority"] = int(options["priority"])
        if "deadline" in options:
            fields["deadline"] = float(options["deadline"])
        if "tag" in options:
            fields["requires"] = Requirements(tags=(options["tag"],))
        if "max_lost_replicas" in options:
            fields["redundancy"] = Redundancy(max_lost_replicas=int(options["max_lost_replicas"]))
        if "delay_bound" in options:
            bound = float(options["delay_bound"])
            limits = msgspec.structs.replace(DEFAULT_EXECUTE_LIMITS, wall=bound)
            fields["execute"] = make_step(limits=limits)
            fields["redundancy"] = Redundancy(delay_bound=bound)

        self.tasks[name] = self.world.judicator.add([make_task_request(**fields)])[0].id
        yield from ()

    def do_redundant(self, name: str, quorum: str, **options: str) -> Iterator[str]:
        """A task that several results must agree on. It is stored as admission would store it."""
        policy: dict[str, Any] = {"min_quorum": int(quorum), "target_replicas": int(quorum)}
        policy |= {k: int(v) for k, v in options.items() if k.startswith("max_")}
        policy["adaptive"] = options.get("adaptive") == "yes"
        if "comparator" in options:
            policy["comparator"] = COMPARATORS[options["comparator"]]
        world = self.world
        new = make_task_request(name=name, redundancy=Redundancy(**policy))
        now = world.store.now()
        task_id = world.ids.new_task_id(now)
        world.judicator.context.loop.call(AddTasks([create_task(new, task_id, now, world.policy)]))
        self.tasks[name] = task_id
        yield from ()

    def do_results(self, name: str) -> Iterator[str]:
        """List the replicas with their validity and whether their files still exist."""
        task = self.world.judicator.get(self.tasks[name]).task
        for r in task.replicas:
            if r.result is not None:
                files = "files gone" if r.file_delete_state is Stage.DONE else "files kept"
                chosen = ", canonical" if r.number == task.canonical else ""
                yield f"{r.number}: {r.validity} on {r.executor}, {files}{chosen}"
        inputs = "gone" if task.file_delete_state is Stage.DONE else "kept"
        yield f"inputs: {inputs}"

    def do_days(self, days: str) -> Iterator[str]:
        """Advance the clock. Only the judicator acts."""
        self.world.clock.advance(float(days) * 86400)
        self.world.work()
        yield from ()

    def do_cancel(self, name: str) -> Iterator[str]:
        self.world.judicator.cancel(self.tasks[name])
        yield from ()

    def do_retry(self, name: str, new: str) -> Iterator[str]:
        self.tasks[new] = self.world.judicator.retry_task(self.tasks[name]).id
        yield from ()

    def do_purge(self, name: str) -> Iterator[str]:
        self.world.judicator.purge(self.tasks[name])
        yield from ()

    def do_explain(self, name: str) -> Iterator[str]:
        yield self.world.judicator.explain(self.tasks[name])

    def do_follow(self, name: str) -> Iterator[str]:
        reader = self.readers.setdefault(name, Reader(self.world.judicator, self.tasks[name]))
        previous, status_count = dict(reader.streams), len(reader.statuses)
        reader.read_all()
        for (number, stream), data in reader.streams.items():
            fresh = data[len(previous.get((number, stream), b"")) :]
            if fresh:
                yield f"{stream} of {number}: {fresh.decode()!r}"
        if reader.statuses[status_count:]:
            yield f"told: {', '.join(reader.statuses[status_count:])}"
        if reader.done:
            yield "the end"

    def do_replicas(self, name: str) -> Iterator[str]:
        for r in self.world.judicator.get(self.tasks[name]).task.replicas:
            label = f"{r.state}" if r.outcome is None else f"{r.state}, {r.outcome}"
            location = f" on {r.executor} by {r.registration}" if r.executor else ""
            yield f"{r.number}: {label}{location}"

    # -- executors -----------------------------------------------------------------------

    def do_executor(self, name: str, **options: str) -> Iterator[str]:
        info: dict[str, Any] = {}
        if "languages" in options:
            info["languages"] = dict.fromkeys(options["languages"].split(","), "1.0")
        if "owner" in options:
            info["owner"] = options["owner"]
        if "benchmark" in options:
            info["benchmark"] = float(options["benchmark"])
        if "tags" in options:
            info["tags"] = tuple(options["tags"].split(","))
        self.hosts[name] = Host(name, **info)
        yield from self.do_restart(name)

    def do_restart(self, name: str) -> Iterator[str]:
        host = self.hosts[name]
        host.start(self.world)
        self.machine(name).hello()
        yield from ()

    def do_hello(self, name: str) -> Iterator[str]:
        self.machine(name).hello()
        yield from ()

    def do_poll(self, name: str, *flags: str, vacant: str = "0") -> Iterator[str]:
        host, machine = self.hosts[name], self.machine(name)
        before = dict(machine.held)
        orders = machine.poll(vacant=int(vacant), draining="draining" in flags)
        if "lost" in flags:
            machine.held = before
            yield "the answer is lost"
        else:
            host.assigned |= {(a.task.id, a.number): a for a in orders.assign}
        yield from self._orders(orders)

    def do_phase(self, name: str, task: str, phase: str) -> Iterator[str]:
        assignment = self.latest_assignment(name, task)
        held = HeldReplica(
            task=assignment.task.id,
            number=assignment.number,
            registration=assignment.registration,
            phase=Phase(phase),
        )
        self.machine(name).report(progress=(held,))
        yield from ()

    def do_output(self, name: str, task: str, text: str, at: str = "0") -> Iterator[str]:
        assignment = self.latest_assignment(name, task)
        chunk = Chunk(
            task=assignment.task.id,
            number=assignment.number,
            stream="stdout",
            offset=int(at),
            data=text.encode(),
        )
        self.machine(name).report(output=(chunk,))
        yield from ()

    def do_finish(
        self, name: str, task: str, verdict: str, stdout: str = "", cpu: str = "0"
    ) -> Iterator[str]:
        step = StepResult(
            exit_code=0 if verdict == "ok" else 1,
            wall_time=0.5,
            cpu_time=float(cpu),
            stdout=inline_content(stdout.encode()),
        )
        yield from self._end(name, task, end=Result(verdict=Verdict(verdict), execute=step))

    def do_fail(self, name: str, task: str, message: str) -> Iterator[str]:
        fault = Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message)
        yield from self._end(name, task, end=fault)

    def do_kill(self, name: str, task: str) -> Iterator[str]:
        yield from self._end(name, task, killed=True)

    def do_hand_back(self, name: str, task: str) -> Iterator[str]:
        yield from self._end(name, task, started=False)

    def _end(self, name: str, task: str, **fields: Any) -> Iterator[str]:
        assignment = self.latest_assignment(name, task)
        key = (assignment.task.id, assignment.number)
        self.hosts[name].spool[key] = FinishedReplica(
            task=assignment.task.id,
            number=assignment.number,
            registration=assignment.registration,
            **fields,
        )
        yield from ()

    def do_push(self, name: str, *flags: str) -> Iterator[str]:
        host = self.hosts[name]
        orders = self.machine(name).report(finished=tuple(host.spool.values()))
        if "lost" in flags:
            yield "the answer is lost"
        else:
            for key in orders.acknowledged:
                host.spool.pop(key, None)
                self.machine(name).held.pop(key, None)
        yield from self._orders(orders)

    def _orders(self, orders: ReportResponse) -> Iterator[str]:
        assigned = [(a.task.id, a.number) for a in orders.assign]
        for label, keys in (
            ("stored", orders.acknowledged),
            ("assigned", assigned),
            ("to stop", orders.cancel),
        ):
            if keys:
                yield f"{label}: {' '.join(self._labels(keys))}"

    def _labels(self, keys: Sequence[tuple[TaskId, int]]) -> list[str]:
        names = {task_id: name for name, task_id in self.tasks.items()}
        return [f"{names[task_id]}/{number}" for task_id, number in keys]

    def latest_assignment(self, name: str, task: str) -> AssignedReplica:
        """The latest assignment of a task to an executor."""
        assignments = [a for k, a in self.hosts[name].assigned.items() if k[0] == self.tasks[task]]
        return assignments[-1]

    def machine(self, name: str) -> FakeExecutor:
        machine = self.hosts[name].machine
        assert machine is not None
        return machine

    def do_known(self, name: str, **facts: str) -> Iterator[str]:
        """Preset the executor's reputation."""
        fields: dict[str, Any] = {key: int(value) for key, value in facts.items()}
        self.world.seed_reliability(name, **fields)
        yield from ()

    def do_reputation(self, name: str) -> Iterator[str]:
        executor = self.world.executor(name)
        for s in executor.reputations:
            yield f"{s.task_class}: {s.failures} failures, {s.confirmed_results} checked, credit {s.credit:g}"
            if s.note:
                yield f"{name}: {s.note}"

    def do_credit(self) -> Iterator[str]:
        """Flush and list the stored credit."""
        self.world.work()
        credit = self.world.judicator.credit()
        for label, sums in (("user", credit.users), ("owner", credit.owners)):
            for name, amount in sums.items():
                yield f"{label} {name}: {amount:g}"

    # -- the cluster ---------------------------------------------------------------------

    def do_drain(self, name: str) -> Iterator[str]:
        self.world.judicator.drain_executor(self.machine(name).info.name)
        yield from ()

    def do_quarantine(self, name: str) -> Iterator[str]:
        self.world.judicator.quarantine_executor(self.machine(name).info.name)
        yield from ()

    def do_release(self, name: str) -> Iterator[str]:
        self.world.judicator.release_executor(self.machine(name).info.name)
        yield from ()

    def do_wait(self, seconds: str, *alive: str) -> Iterator[str]:
        self.world.pass_time(float(seconds), *(self.machine(name) for name in alive))
        yield from ()

    def do_crash(self, label: str, away: str = "0") -> Iterator[str]:
        """The judicator's process dies and comes back, knowing only what the store knows."""
        assert label == "judicator"
        self.world.clock.advance(float(away))
        judicator = self.world.new_judicator()
        for host in self.hosts.values():
            old = self.machine(host.name)
            fresh = FakeExecutor(judicator, host.name, old.info.registration, **host.about)
            fresh.held = old.held
            host.machine = fresh
        self.readers = {
            name: _resume(reader, Reader(judicator, self.tasks[name]))
            for name, reader in self.readers.items()
        }
        yield from ()


def _resume(old: Reader, new: Reader) -> Reader:
    new.cursor, new.streams, new.statuses = old.cursor, old.streams, old.statuses
    return new
