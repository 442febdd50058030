"""An executor's real job table and reporter, with simulated threads, slots and spool."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from accord.config import ExecutorSettings
from accord.core.lifecycle.status import is_done, result_of
from accord.core.model.errors import AccordError, Unavailable
from accord.core.model.ids import Digest, RegistrationId
from accord.core.model.replica import ReplicaState
from accord.core.model.result import Result
from accord.core.model.task import Task
from accord.core.scheduling.executor import ExecutorInfo
from accord.core.scheduling.matching import ExecutorResources
from accord.executor.job import SlotActivity
from accord.executor.job_table import JobTable
from accord.executor.report_loop import REPORT_THREADS, ResponseHandler
from accord.executor.spool import ReplicaKey, SpoolEntry
from accord.judicator.scheduler.messages import Disconnect
from accord.ports.calls import remote_call_of
from accord.ports.reports import FinishedReplica, Report, ReportCalls, ReportResponse
from tests.support.simulation.blobs import DELETION_DELAY_SECONDS
from tests.support.simulation.judicator import JudicatorProcess, Servers
from tests.support.simulation.network import Client, Needs
from tests.support.simulation.programs import Program, identify_file, make_file
from tests.support.simulation.world import Timer

KILL_CHECK_SECONDS = 1.0
UPLOAD_TTL_SECONDS = DELETION_DELAY_SECONDS / 2
"""An output that is older than this is uploaded again before it is reported."""
_REPORT_CALL = remote_call_of(ReportCalls.report)


class Machine:
    """What outlives an executor's process."""

    def __init__(self, info: ExecutorInfo, servers: Servers, client: Client) -> None:
        self.info = info
        self.servers = servers
        self.client = client
        self.spool: dict[ReplicaKey, SpoolEntry] = {}
        self.finished: set[ReplicaKey] = set()
        """The runs that have ended with a result."""
        self.faulty_until = -math.inf
        """The end of the last fault of this machine or its network."""
        self.observe_run: Callable[[Task, float], None] = lambda _task, _slot_seconds: None
        self._uploaded_at: dict[Digest, float] = {}
        self.process = ExecutorProcess(self)

    def upload_outputs(self, result: Result, judicator: JudicatorProcess) -> None:
        """Raises Unavailable."""
        now = self.servers.world.time
        for content in result.output_files.values():
            if now > self._uploaded_at.get(content.digest, -math.inf) + UPLOAD_TTL_SECONDS:
                judicator.upload(f"executor/{self.info.name}", make_file(identify_file(content)))
                self._uploaded_at[content.digest] = now

    def restart(self) -> None:
        self.process.crash()
        self.process = ExecutorProcess(self)


class ExecutorProcess:
    """One registration. A task runs the ``Program`` in its name."""

    def __init__(self, machine: Machine) -> None:
        self.is_alive = True
        self._machine = machine
        self._store = machine.servers.store
        self._world = world = machine.servers.world
        self._info = info = replace(
            machine.info, registration=RegistrationId(world.random_string())
        )

        self._report_timer = Timer(world, self._send_due_report)
        self._slot_timer = Timer(world, self._fill_slots)
        self._table = JobTable(
            world,
            ExecutorResources(info.slots, info.cores, info.memory),
            wake_slots=lambda _count: self._slot_timer.set(0),
            wake_report_loop=lambda: self._report_timer.set(0),
        )
        self.jobs = self._table._state
        """What the invariants inspect. There is only one thread, so they need no lock."""

        settings = ExecutorSettings(lease=machine.servers.lease)
        self._table.start_reporting(info, settings, world.jitter, lambda: 1)
        self._handler = ResponseHandler(self._table, self._discard, partial(world.check, False))
        self.activities: dict[ReplicaKey, SlotActivity] = {}
        """The programs that are running."""
        self._idle_threads = REPORT_THREADS
        self._max_offered_slots = 0

        self._table.restore([*machine.spool.values()])
        self._report_timer.set(world.jitter())

    def crash(self) -> None:
        if self.is_alive:
            self.is_alive = False
            self.disconnect()

    def disconnect(self) -> None:
        judicator = self._machine.client.judicator
        message = Disconnect(self._info.name, self._info.registration)
        judicator.execute(lambda: judicator.loop.post(message, may_take_turn=False))

    def _discard(self, key: ReplicaKey) -> None:
        self._machine.spool.pop(key, None)

    # -- reports -------------------------------------------------------------------------

    def _send_due_report(self) -> None:
        if not (self.is_alive and self._idle_threads):
            return
        report = self._table.take_due_report()
        if report is None:
            self._report_timer.set(max(0.0, self.jobs.report_at - self._world.time))
            return
        self._idle_threads -= 1
        offered = self.jobs.queue.reserved.slots + report.vacant
        self._max_offered_slots = max(self._max_offered_slots, offered)
        # The response to these makes the executor discard a result, or stop a run that it has listed.
        is_decisive = report.finished or report.held_replicas is not None
        self._machine.client.call(
            partial(self._begin_report, report),
            partial(self._receive, report),
            Needs.LEADER | Needs.FENCE if is_decisive else Needs.LEADER,
        )

    def _begin_report(self, report: Report, leader: JudicatorProcess, is_forwarded: bool) -> Any:
        for finished in report.finished:
            if isinstance(finished.end, Result):
                self._machine.upload_outputs(finished.end, leader)
        report = replace(report, is_forwarded=is_forwarded)
        return leader.service.served.channel.begin(_REPORT_CALL, (report,))

    def _receive(self, report: Report, reply: ReportResponse | AccordError) -> None:
        if not self.is_alive:
            return
        if isinstance(reply, AccordError):
            self._handler.handle_error(report, reply)
        else:
            self._check_response(report, reply)
            self._handler.handle_response(report, reply)
            self._world.check(
                self.jobs.queue.reserved.slots <= self._max_offered_slots,
                f"{self._info.name} is overbooked",
            )
        self._idle_threads += 1
        self._send_due_report()

    def _check_response(self, report: Report, response: ReportResponse) -> None:
        check = self._world.check
        for task_id, number in response.acknowledged:
            stored = self._store.get([task_id]).get(task_id)  # None if it has been deleted
            replica = stored.replica(number) if stored else None
            is_open = replica and replica.state is ReplicaState.IN_PROGRESS
            check(
                not (replica and is_open and replica.executor == report.executor),
                f"the end of {task_id} was acknowledged, but is not stored",
            )
        for assignment in response.assign:
            task = self._store.all_tasks.get(assignment.task.id)
            replica = task.replica(assignment.number) if task else None
            check(
                task and (replica is None or replica.executor == report.executor),
                f"{report.executor} was sent {assignment.task.id}, but that is not stored",
            )

    # -- slots ---------------------------------------------------------------------------

    def _fill_slots(self) -> None:
        while self.is_alive and len(self.jobs.queue.running) < self._info.slots:
            if (activity := self._table.take(timeout=0)) is None:
                return
            key = activity.job.key
            self._world.check(key not in self._machine.finished, f"{key} runs for a second time")
            task = activity.job.required_assignment.task
            self._check_inputs(task)
            self.activities[key] = activity
            self._run(activity, Program.of(task).seconds)

    def _check_inputs(self, task: Task) -> None:
        """Check that a task was sent its own files and those of its dependencies, and can fetch them."""
        stored = self._store.all_tasks[task.id]
        if is_done(stored):
            return
        expected = {*stored.spec.contents}
        for dependency in stored.spec.after:
            earlier = self._store.all_tasks[dependency.id]
            if (result := result_of(earlier)) and self._store.get([earlier.id]):
                expected.update(result.output_files.values())
        self._world.check(expected <= {*task.spec.contents}, f"{task.id} was sent too few files")

    def _run(self, activity: SlotActivity, seconds: float) -> None:
        step = min(seconds, KILL_CHECK_SECONDS)
        self._world.call_later(step, lambda: self._continue(activity, step, seconds - step))

    def _continue(self, activity: SlotActivity, elapsed: float, remaining: float) -> None:
        if not self.is_alive:
            return
        job = activity.job
        self._machine.observe_run(job.required_assignment.task, elapsed * job.resources.slots)

        finished = FinishedReplica(
            task=job.key[0], number=job.key[1], registration=job.registration
        )
        if activity.stop_reason:
            del self.activities[job.key]
            self._table.finish(activity, replace(finished, killed=True))
        elif remaining > 0:
            self._run(activity, remaining)
        else:
            del self.activities[job.key]
            result = Program.of(job.required_assignment.task).make_result()
            if not (judicator := self._machine.client.judicator).is_hung:
                with suppress(Unavailable):  # the report uploads them instead
                    self._machine.upload_outputs(result, judicator)
            entry = self._machine.spool[job.key] = SpoolEntry(
                finished=replace(finished, end=result)
            )
            self._machine.finished.add(job.key)
            self._table.finish(activity, entry.finished, entry)

        self._fill_slots()
