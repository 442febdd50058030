"""The machines of a simulation, and the checks that they start and stop programs in time."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.retries import must_run_alone
from accord.core.model.task import Task
from accord.core.scheduling.executor import ExecutorInfo, Isolation
from accord.core.scheduling.matching import should_avoid
from accord.core.scheduling.reputation import is_probing, sendable_count, task_class
from accord.judicator.scheduler import tasks as scheduler_tasks
from accord.judicator.scheduler.reconciliation import runs_on_executor
from accord.judicator.scheduler.turn import Scheduler
from tests.support.simulation.executor import Machine
from tests.support.simulation.judicator import JudicatorProcess, Servers
from tests.support.simulation.network import Client
from tests.support.simulation.users import TAG, User
from tests.support.simulation.world import RECOVERY_SECONDS, World

MAX_IDLE_SECONDS = 2.0
IDLE_CHECK_SECONDS = 0.25
LOSS_SECONDS = 40.0
"""How long after its own fault an executor may still be declared lost."""
INSPECTED_TASKS_PER_QUEUE = 4


class Cluster:
    """Judicators, executors and users.

    Args:
        slot_counts: The size of each executor. The first two have the tag, and need two slots.
        commit_seconds: The longest time that a commit takes without a fault.
        lease: The seconds without a report after which an executor is lost.
    """

    def __init__(
        self,
        world: World,
        spool: Path,
        *,
        judicator_count: int,
        slot_counts: Sequence[int],
        user_count: int,
        commit_seconds: float,
        lease: float = 15.0,
    ) -> None:
        self.world = world
        self.servers = servers = Servers(world, spool, commit_seconds, lease)
        self.store = servers.store
        self.has_lost_judicator = False
        self.judicators: dict[str, JudicatorProcess] = {}
        for number in range(judicator_count):
            self.start_judicator(f"j{number}")
        self.machines = {
            info.name: Machine(info, servers, self._connect())
            for info in map(_describe_executor, range(len(slot_counts)), slot_counts)
        }
        self.users = [User(f"u{number}", servers, self._connect()) for number in range(user_count)]
        self.store.may_be_lost = lambda name: (
            world.time < self.machines[name].faulty_until + LOSS_SECONDS
        )
        self._idle_since: dict[ExecutorName, float] = {}
        self._seen_jobs: set[object] = set()
        self._check_idle_slots()

    def _connect(self) -> Client:
        return Client(self.servers, self.judicators)

    def start_judicator(self, name: str) -> None:
        self.judicators[name] = JudicatorProcess(name, self.servers)
        self.judicators[name].start()

    @property
    def leader(self) -> JudicatorProcess | None:
        return self.judicators.get(self.store.read_fence().holder)

    def record_fault(self, seconds: float) -> None:
        self.world.faulty_until = max(self.world.faulty_until, self.world.time + seconds)

    def _check_idle_slots(self) -> None:
        world = self.world
        world.call_later(IDLE_CHECK_SECONDS, self._check_idle_slots)
        if world.time < MAX_IDLE_SECONDS or world.is_recovering_at(world.time):
            self._idle_since.clear()
            return

        for machine in self.machines.values():
            if not self._is_recovering(machine.faulty_until):
                self._check_deliveries(machine)
                self._check_cancellations(machine)

        queues = self.store.queues()
        ids = [i for q in queues for i in self.store.queued_ids(q, None, INSPECTED_TASKS_PER_QUEUE)]
        tasks = [*self.store.get(ids).values()]
        self._excuse_saturated_leader()

        self._idle_since = {
            name: self._idle_since.get(name, world.time)
            for name, machine in (self.machines.items() if tasks else ())
            if machine.process.jobs.demand.vacant_slots() and self._could_run_any(machine, tasks)
        }

        for name, since in self._idle_since.items():
            world.check(world.time - since <= MAX_IDLE_SECONDS, f"{name} is idle while tasks wait")

    def _excuse_saturated_leader(self) -> None:
        """With one task per commit, the leader cannot fill slots as fast as they become vacant.

        An executor then counts as idle only since it last received a run.
        """
        if min(scheduler_tasks.MAX_TASKS_PER_TURN, scheduler_tasks.MAX_BYTES_PER_TURN) > 1:
            return
        for name, machine in self.machines.items():
            keys = {job.key for job in machine.process.jobs.all_jobs()}
            if not keys <= self._seen_jobs:
                self._seen_jobs |= keys
                self._idle_since.pop(name, None)

    def _check_deliveries(self, machine: Machine) -> None:
        """Check that the executor has the runs that the store has assigned to it."""
        name, jobs = machine.info.name, machine.process.jobs
        if not jobs.demand.vacant_slots():
            return
        held = {job.key for job in jobs.all_jobs()}
        for task in self.store.tasks_held_by(name):
            for run in runs_on_executor(task, name):
                is_recent = self.world.now() - run.sent_time <= MAX_IDLE_SECONDS
                is_held = (task.id, run.number) in held
                self.world.check(is_recent or is_held, f"{name} has not received {task.id}")

    def _check_cancellations(self, machine: Machine) -> None:
        """Check that the executor has been told to stop the programs of cancelled tasks."""
        for (task_id, _), activity in machine.process.activities.items():
            cancelled_at = self.store.all_tasks[task_id].cancel_requested_at
            if cancelled_at and not activity.stop_reason:
                is_recent = self.world.now() - cancelled_at <= MAX_IDLE_SECONDS
                self.world.check(is_recent, f"{task_id} runs on after it was cancelled")

    def _is_recovering(self, faulty_until: float) -> bool:
        return self.world.time < faulty_until + RECOVERY_SECONDS

    def _could_run_any(self, machine: Machine, tasks: Sequence[Task]) -> bool:
        if self._is_recovering(machine.faulty_until):
            return False
        info = machine.info
        suitable = [
            task
            for task in tasks
            if {*task.spec.requires.tags} <= {*info.tags} and task.spec.requires.cpus <= info.cores
        ]
        vacant = machine.process.jobs.demand.vacant_slots()
        if any(task.spec.requires.cpus > vacant for task in suitable):
            return False  # the free slots may be reserved for the larger task
        held = [job.assignment.task for job in machine.process.jobs.all_jobs() if job.assignment]
        runs_alone = any(replica.alone for task in held for replica in task.replicas)
        if runs_alone or (held and any(map(must_run_alone, suitable))):
            return False  # all slots are reserved for a task that may kill its executor
        return any(not any(self._find_withholding_rules(machine, task)) for task in suitable)

    def _find_withholding_rules(self, machine: Machine, task: Task) -> Iterator[str]:
        name = machine.info.name
        if should_avoid(task, name, self.machines.keys(), self.world.now()):
            yield "another executor should run it"
        scheduler = self.leader.loop._scheduler if self.leader else None
        if scheduler and _is_restricted(scheduler, machine.info, task, self.world.now()):
            yield "the executor is in quarantine, or is being probed"


def _is_restricted(scheduler: Scheduler, info: ExecutorInfo, task: Task, now: float) -> bool:
    record = scheduler.reputations.get_record(info.name, task_class(task))
    policy = scheduler.reputations.policy
    allowance = sendable_count(record, policy, now, slots=info.slots, running=0)
    return is_probing(record, policy) or not allowance


def _describe_executor(number: int, slots: int) -> ExecutorInfo:
    return ExecutorInfo(
        name=ExecutorName(f"e{number}"),
        instance_key=f"e{number}",
        registration=RegistrationId(""),
        languages={},
        cores=slots,
        memory=slots << 32,
        slots=slots,
        tags=(TAG,) if number < 2 else (),
        isolation=Isolation(level="bwrap+cgv2"),
    )
