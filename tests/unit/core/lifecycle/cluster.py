"""A simulated cluster: a compare-and-swap dictionary, a few executors and an unreliable network.

It applies the core's decisions as the services do, but in one thread, and the caller injects every fault:
writes dropped after the decision, effects and responses lost after a write, messages duplicated, reordered
or delayed, executors that vanish, restart or are partitioned. ``_check_write`` checks the invariants after
every write.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, TypeGuard

import msgspec

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.events import (
    Assimilated,
    CancelRequested,
    Claimed,
    ComparisonClaimed,
    ComparisonReported,
    ComparisonReturned,
    Event,
    HandedBack,
    Killed,
    Lost,
    Reported,
    Tick,
    Unsendable,
)
from accord.core.lifecycle.status import Status, status_of
from accord.core.lifecycle.transitioner import check_invariants
from accord.core.model.comparison import is_ready
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.policy import Policy
from accord.core.model.replica import (
    ComparisonResult,
    ComparisonRun,
    ComparisonState,
    Outcome,
    Replica,
    ReplicaState,
    Stage,
    Validity,
)
from accord.core.model.result import ErrorClass, Result
from accord.core.model.spec import Spec
from accord.core.model.task import NEVER, ErrorMask, Task, quorum_of
from accord.core.scheduling.matching import is_excluded
from tests.support.builders import NOW, make_failure, make_new_task, make_result, make_task_id
from tests.support.effects import Decision, StopRun, TaskEnded, decide
from tests.unit.core.lifecycle.oracle import missed_deadlines, naive_status

BEFORE, AFTER = "before the write", "after the write"

Key = tuple[TaskId, int]


@dataclass
class Run:
    """A replica that an executor knows of and that has not ended."""

    registration: RegistrationId
    started: bool = False


End = Reported | Killed | HandedBack
ComparisonEnd = ComparisonReported | ComparisonReturned
OSES = ("Linux", "Linux", "Windows")


@dataclass
class Message:
    """The end of a replica or a comparison run, resent until it is acknowledged."""

    task: TaskId
    event: End | ComparisonEnd


@dataclass
class Host:
    """An executor. Its spool survives its process."""

    name: ExecutorName
    incarnation: int = 0
    alive: bool = True
    runs: dict[Key, Run] = field(default_factory=dict)
    comparisons: dict[TaskId, tuple[int, RegistrationId]] = field(default_factory=dict)
    os: str = "Linux"
    trusted: bool = False
    spool: list[Message] = field(default_factory=list)

    @property
    def registration(self) -> RegistrationId:
        return RegistrationId(f"{self.name}.{self.incarnation}")

    def has_spooled(self, key: Key) -> bool:
        ends = [m for m in self.spool if isinstance(m.event, End)]
        return any((m.task, m.event.number) == key for m in ends)

    def has_spooled_comparison(self, task_id: TaskId) -> bool:
        return any(m.task == task_id and isinstance(m.event, ComparisonEnd) for m in self.spool)


class Cluster:
    def __init__(self, hosts: int = 3, crash_at: int = -1, crash: str = "") -> None:
        self.now = NOW
        self.policy = Policy()
        self.store: dict[TaskId, Task] = {}
        self.hosts = [
            Host(ExecutorName(f"e{i}"), os=OSES[i % 3], trusted=i == 0) for i in range(hosts)
        ]
        self.history: list[Message] = []
        self.writes = 0
        self.finished: dict[TaskId, int] = {}
        self._crash_at, self._crash = crash_at, crash
        self._ends: dict[TaskId, tuple[Status, float | None]] = {}
        self._results: dict[Key, Result] = {}
        self._sent: dict[Key, tuple[object, object]] = {}
        self._lost: set[Key] = set()

    # -- the judicator -------------------------------------------------------------------

    def submit(self, spec: Spec) -> TaskId:
        task_id = make_task_id(len(self.store) + 1)
        task = state_machine.create_task(make_new_task(spec=spec), task_id, self.now, self.policy)
        self.store[task_id] = task
        self._check_write(None, task)
        return task_id

    def decide(self, task_id: TaskId, event: Event) -> Decision:
        if isinstance(event, Lost):
            held = self.store[task_id].replicas
            self._lost |= {(task_id, r.number) for r in held if r.executor == event.executor}
        if isinstance(event, CancelRequested):
            event = CancelRequested(
                alive=frozenset((host.name, host.registration) for host in self.hosts)
            )
        return decide(self.store[task_id], event, self.now, self.policy)

    def write(self, decision: Decision, fault: str = "") -> bool:
        """Compare-and-swap, then apply the effects. Return False on a conflict or a simulated crash."""
        task = decision.task
        before = self.store[task.id]
        if before.version != task.version:
            return False

        if task is not before:
            self.writes += 1
            fault = self._crash if self.writes == self._crash_at else fault
            if fault == BEFORE:
                return False
            task = msgspec.structs.replace(task, version=task.version + 1)
            self.store[task.id] = task
            self._check_write(before, task)

        if any(isinstance(e, TaskEnded) for e in decision.effects):
            self.finished[task.id] = self.finished.get(task.id, 0) + 1
        if fault == AFTER:
            return False

        for effect in decision.effects:
            if isinstance(effect, StopRun):
                self._stop(effect)
        return True

    def step(self, task_id: TaskId, event: Event, fault: str = "") -> bool:
        """Decide and write. Return True if the caller would get a response, whether stored or refused."""
        decision = self.decide(task_id, event)
        if not decision.refused and not isinstance(event, Claimed):
            self._check_fixed_point(decision.task)
        return self.write(decision, fault)

    def _stop(self, order: StopRun) -> None:
        for host in self.hosts:
            if (
                host.name == order.executor
                and host.registration == order.registration
                and host.alive
            ):
                if order.comparison:
                    self._kill_comparison(host, order.task)
                else:
                    self._kill(host, (order.task, order.number))

    # -- what could happen next ----------------------------------------------------------

    def claimable(self) -> list[tuple[Host, TaskId]]:
        waiting = [t.id for t in self.store.values() if any(map(_is_ready, t.replicas))]
        return [(host, task_id) for host in self.hosts if host.alive for task_id in waiting]

    def runs(self) -> list[tuple[Host, Key]]:
        return [(host, key) for host in self.hosts for key in host.runs]

    def messages(self) -> list[tuple[Host, Message]]:
        return [(host, message) for host in self.hosts if host.alive for message in host.spool]

    def dead_hosts(self) -> list[Host]:
        return [host for host in self.hosts if not host.alive]

    def busy_hosts(self) -> list[Host]:
        """Executors that hold work, in fact or according to the store."""
        tasks = self.store.values()
        return [
            h
            for h in self.hosts
            if h.runs or h.comparisons or any(_is_held_by(t, h) for t in tasks)
        ]

    def claimable_comparisons(self) -> list[tuple[Host, TaskId]]:
        waiting = [t.id for t in self.store.values() if is_ready(t.comparison, self.now)]
        return [(host, task_id) for host in self.hosts if host.alive for task_id in waiting]

    def running_comparisons(self) -> list[tuple[Host, TaskId]]:
        return [(host, task_id) for host in self.hosts for task_id in host.comparisons]

    def due(self) -> bool:
        return any(
            t.transition_time <= self.now or t.assimilate_state is Stage.READY
            for t in self.store.values()
        )

    def open_tasks(self) -> list[TaskId]:
        return [
            task_id
            for task_id, task in self.store.items()
            if task.assimilate_state is not Stage.DONE
        ]

    # -- the executors -------------------------------------------------------------------

    def claim(self, host: Host, task_id: TaskId, fault: str = "", *, arrives: bool = True) -> None:
        ready = [r for r in self.store[task_id].replicas if _is_ready(r)]
        if not host.alive or not ready:
            return
        number = ready[0].number
        decision = self.decide(task_id, self.claim_event(host, number))
        if not decision.refused and self.write(decision, fault) and arrives:
            host.runs[(task_id, number)] = Run(host.registration)

    def claim_event(self, host: Host, number: int) -> Claimed:
        return Claimed(
            number=number,
            executor=host.name,
            registration=host.registration,
            os=host.os,
            trusted=host.trusted,
        )

    def claim_comparison(
        self, host: Host, task_id: TaskId, fault: str = "", *, arrives: bool = True
    ) -> None:
        event = ComparisonClaimed(executor=host.name, registration=host.registration)
        decision = self.decide(task_id, event)
        run = decision.task.comparison
        if not decision.refused and self.write(decision, fault) and arrives and run:
            host.comparisons[task_id] = (run.number, host.registration)

    def end_comparison(self, host: Host, task_id: TaskId, ending: str) -> None:
        """End a comparison run. It considers the outputs b and c equal."""
        number, registration = host.comparisons.pop(task_id)
        identity: dict[str, Any] = {
            "number": number,
            "executor": host.name,
            "registration": registration,
        }
        if ending == "hand back":
            host.spool.append(Message(task_id, ComparisonReturned(**identity)))
        elif ending == "answer":
            end = _comparison_result(self.store[task_id])
            host.spool.append(Message(task_id, ComparisonReported(**identity, end=end)))
        else:
            host.spool.append(Message(task_id, ComparisonReported(**identity, end=make_failure())))

    def _kill_comparison(self, host: Host, task_id: TaskId) -> None:
        if task_id in host.comparisons:
            self.end_comparison(host, task_id, "hand back")

    def start(self, host: Host, key: Key) -> None:
        host.runs[key].started = True

    def end(self, host: Host, key: Key, ending: str, stdout: bytes = b"a") -> None:
        """A run ends; the message about it goes to the spool."""
        run = host.runs.pop(key)
        run.started = run.started or ending == "result"
        ending = "internal_fail" if ending == "hand back" and run.started else ending
        identity = HandedBack(number=key[1], executor=host.name, registration=run.registration)
        host.spool.append(
            Message(key[0], self.end_event(identity, ending, stdout, started=run.started))
        )

    def end_event(
        self, original: End, ending: str, stdout: bytes, *, started: bool = False
    ) -> Reported | HandedBack:
        """Return an end event of the given kind for the same replica as ``original``."""
        identity: dict[str, Any] = {
            "number": original.number,
            "executor": original.executor,
            "registration": original.registration,
        }
        if ending == "hand back":
            return HandedBack(**identity)
        if ending == "result":
            return Reported(**identity, end=make_result(stdout))
        return Reported(**identity, end=make_failure(ErrorClass(ending), started=started))

    def _kill(self, host: Host, key: Key) -> None:
        run = host.runs.pop(key, None)
        if run is not None:
            event = Killed(
                number=key[1],
                executor=host.name,
                registration=run.registration,
                started=run.started,
            )
            host.spool.append(Message(key[0], event))

    def deliver(self, host: Host, message: Message, fault: str = "") -> None:
        """Deliver one message. It leaves the spool once it is acknowledged."""
        self.history.append(message)
        if self.step(message.task, message.event, fault) and message in host.spool:
            host.spool.remove(message)

    def poll(self, host: Host) -> None:
        """Reconcile what an executor holds with the store."""
        if not host.alive:
            return
        for task_id in list(self.store):
            for replica in self.store[task_id].replicas:
                if replica.executor == host.name and replica.state is ReplicaState.IN_PROGRESS:
                    self._reconcile(host, task_id, replica)
            self._reconcile_comparison(host, self.store[task_id])
        for key in list(host.runs):
            if not self._is_wanted(host, key):
                self._kill(host, key)
        for task_id, (number, registration) in list(host.comparisons.items()):
            run = self.store[task_id].comparison
            is_current = _runs_on(run, host) and (run.number, run.registration) == (
                number,
                registration,
            )
            if not is_current or self.store[task_id].error_mask:
                self._kill_comparison(host, task_id)

    def _reconcile_comparison(self, host: Host, task: Task) -> None:
        run = task.comparison
        if (
            not _runs_on(run, host)
            or host.has_spooled_comparison(task.id)
            or task.id in host.comparisons
        ):
            return
        if run.registration != host.registration:
            lost = Lost(
                executor=host.name,
                registration=run.registration,
                numbers=(),
                detached=True,
                comparison=True,
            )
            self.step(task.id, lost)
        else:
            host.comparisons[task.id] = (run.number, host.registration)

    def _reconcile(self, host: Host, task_id: TaskId, replica: Replica) -> None:
        key = (task_id, replica.number)
        if host.has_spooled(key) or (key in host.runs and self._is_wanted(host, key)):
            return
        if replica.registration != host.registration:
            lost = Lost(
                executor=host.name,
                registration=replica.registration,
                numbers=(replica.number,),
                detached=True,
            )
            self.step(task_id, lost)
        else:
            host.runs.setdefault(key, Run(host.registration))  # it never arrived: it is sent again

    def _is_wanted(self, host: Host, key: Key) -> bool:
        task = self.store[key[0]]
        replica = task.replica(key[1])
        return (
            replica is not None
            and replica.state is ReplicaState.IN_PROGRESS
            and replica.registration == host.runs[key].registration
            and not task.error_mask
            and task.canonical is None
        )

    def restart(self, host: Host) -> None:
        host.incarnation += 1
        host.alive = True
        host.runs.clear()
        host.comparisons.clear()

    def vanish(self, host: Host) -> None:
        host.alive = False
        host.runs.clear()
        host.comparisons.clear()

    def expire(self, host: Host, fault: str = "") -> None:
        """Expire the executor's lease, whether it is dead or only partitioned."""
        for task_id in list(self.store):
            if _is_held_by(self.store[task_id], host):
                self.step(task_id, Lost(executor=host.name), fault)

    # -- the leader's periodic jobs ------------------------------------------------------

    def sweep(self) -> None:
        for task_id in list(self.store):
            if self.store[task_id].transition_time <= self.now:
                self.step(task_id, Tick())

    def assimilate(self) -> None:
        for task_id in list(self.store):
            if self.store[task_id].assimilate_state is Stage.READY:
                self.step(task_id, Assimilated())

    # -- recovery ------------------------------------------------------------------------

    def heal(self, rounds: int = 60) -> None:
        """Stop injecting faults, and assert that every task then ends."""
        for host in self.hosts:
            if not host.alive:
                self.restart(host)
        for _ in range(rounds):
            self._run_fault_free_round()
            if not self.open_tasks():
                self._check_final_state()
                return
        unfinished = [msgspec.to_builtins(self.store[task_id]) for task_id in self.open_tasks()]
        raise AssertionError(f"after {rounds} fault-free rounds these have not ended: {unfinished}")

    def _run_fault_free_round(self) -> None:
        self.sweep()
        for host in self.hosts:
            self.poll(host)
            for task_id in list(self.store):
                self.claim(host, task_id)
                self.claim_comparison(host, task_id)
            for task_id in list(host.comparisons):
                self.end_comparison(host, task_id, "answer")
            for key in list(host.runs):
                self.start(host, key)
                self.end(host, key, "result")
            for message in list(host.spool):
                self.deliver(host, message)

        self.assimilate()
        for task_id in [t.id for t in self.store.values() if is_ready(t.comparison, self.now)]:
            self.step(task_id, Unsendable(comparison=True))  # refused where it is too early
        for task_id in {task_id for _, task_id in self.claimable()}:
            if all(is_excluded(self.store[task_id], host.name) for host in self.hosts):
                self.step(task_id, Unsendable())

        times = [t.transition_time for t in self.store.values() if t.transition_time < NEVER]
        self.now = max(self.now + 1.0, min(times, default=0.0))

    # -- invariants ----------------------------------------------------------------------

    def _check_write(self, before: Task | None, task: Task) -> None:
        """Called with every write."""
        check_invariants(task)
        assert status_of(task) == naive_status(task)
        assert not missed_deadlines(task), (
            f"transition_time is too late for {missed_deadlines(task)}"
        )
        if before is not None and before.done_time is not None:
            assert status_of(task) == status_of(before), "a final status changed"
        if task.done_time is not None:
            end = (status_of(task), task.done_time)
            assert self._ends.setdefault(task.id, end) == end, "the end changed"
        for replica in task.replicas:
            self._check_replica(task.id, replica)
        self._check_agreement(task)
        if (
            status_of(task) is Status.CANCELLED
            and before is not None
            and not status_of(before).done
        ):
            self._check_nothing_runs(task)

    def _check_fixed_point(self, task: Task) -> None:
        """Assert that another tick at the same time changes nothing.

        The exception is T9 with several target replicas: the last one within the limit may still run.
        """
        again = state_machine.decide(task, Tick(), self.now, self.policy).task
        at_replica_limit = (
            again.error_mask & ErrorMask.TOO_MANY_REPLICAS and task.target_replicas > 1
        )
        assert again is task or at_replica_limit, "something was left undone"

    def _check_replica(self, task_id: TaskId, replica: Replica) -> None:
        key = (task_id, replica.number)
        if replica.result is not None:
            first = self._results.setdefault(key, replica.result)
            assert first is replica.result, "two results were accepted for one replica"
        if replica.sent_time is not None:
            sent = (replica.executor, replica.sent_time)
            assert self._sent.setdefault(key, sent) == sent, "a number was sent twice"
        elif replica.state is ReplicaState.UNSENT:
            assert key not in self._sent, "a number that was sent waits to be sent"

    def _check_agreement(self, task: Task) -> None:
        """A canonical result has a majority of its quorum, from distinct executors on one platform."""
        redundancy = task.spec.redundancy
        successes = [r for r in task.replicas if r.outcome is Outcome.SUCCESS]
        if redundancy.distinct == "executor":
            assert len({r.executor for r in successes}) == len(successes)
        if redundancy.homogeneous == "os":
            placed = [
                r for r in task.replicas if r in successes or r.state is ReplicaState.IN_PROGRESS
            ]
            oses = {h.os for h in self.hosts for r in placed if r.executor == h.name}
            assert len(oses) <= 1, oses
        if task.canonical is not None:
            valid = [r for r in successes if r.validity is Validity.VALID]
            assert len(valid) > quorum_of(task) // 2
            alone = quorum_of(task) < redundancy.min_quorum
            assert not alone or valid[0].executor == self.hosts[0].name, "it was not trusted"

    def _check_nothing_runs(self, task: Task) -> None:
        """Nothing of a cancelled task runs, except on an executor that was declared lost."""
        for host, (task_id, number) in self.runs():
            replica = task.replica(number)
            if task_id != task.id or replica is None or replica.killed_at is not None:
                continue
            known_lost = (task_id, number) in self._lost
            assert known_lost, f"cancelled while {number} runs on {host.name}"
        assert task.comparison is None or task.comparison.state != "in_progress"

    def _check_final_state(self) -> None:
        """Check the invariants that hold once all tasks have ended."""
        for task_id, task in self.store.items():
            assert status_of(task).done
            assert self.finished.get(task_id) == 1, "TaskEnded was not emitted exactly once"
            sent = [r for r in task.replicas if r.sent_time and r.outcome is not Outcome.DIDNT_NEED]
            assert len(sent) <= task.spec.redundancy.max_total_replicas
            if task.canonical is not None:
                assert (task_id, task.canonical) in self._results


def _is_ready(replica: Replica) -> bool:
    return replica.state is ReplicaState.UNSENT and not replica.not_before


def _runs_on(run: ComparisonRun | None, host: Host) -> TypeGuard[ComparisonRun]:
    """Whether the store has this comparison run in progress on the host."""
    return (
        run is not None and run.state is ComparisonState.IN_PROGRESS and run.executor == host.name
    )


def _comparison_result(task: Task) -> ComparisonResult:
    assert task.comparison is not None
    groups: dict[bool, list[int]] = {}
    for number in task.comparison.candidates:
        replica = task.replica(number)
        assert replica is not None
        assert replica.result is not None
        assert replica.result.execute is not None
        groups.setdefault(replica.result.execute.stdout.inline == b"a", []).append(number)
    return ComparisonResult(groups=tuple(tuple(g) for g in groups.values()))


def _is_held_by(task: Task, host: Host) -> bool:
    return _runs_on(task.comparison, host) or any(
        r.executor == host.name and r.state is ReplicaState.IN_PROGRESS for r in task.replicas
    )
