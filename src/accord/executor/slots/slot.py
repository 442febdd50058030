"""A slot's thread in the executor: hands work to the slot's worker and serves it until the work is done.

A slot's worker is started when it is needed, and exits after a while without work. If it dies or hangs,
the replica that it worked on fails, and the next work gets a new worker.

A warm worker or a resident tester stays alive between tasks, as an *idle program*. A slot with one counts as
free, and stops that program as soon as anything else needs the slot or its memory, or must not run beside it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

import msgspec

from accord.core.grading.exposure import exposure_of, starts_confidential
from accord.core.model import serialization
from accord.core.model.replica import Phase
from accord.core.model.result import ErrorClass, Failure, Result
from accord.executor.capacity import compute_budget
from accord.executor.exposure_gate import ExposureGate, GatePass
from accord.executor.job import Job, SlotActivity
from accord.executor.job_table import JobTable
from accord.executor.run.cases import ChunkReport
from accord.executor.run.context import CaseChunk, StopReason
from accord.executor.run.failures import internal_failure
from accord.executor.run.resident_tester import tester_key
from accord.executor.run.warm_worker import warm_key
from accord.executor.spool import Spool, SpoolEntry
from accord.executor.workers.handle import WorkerHandle
from accord.executor.workers.launcher import WorkerLauncher
from accord.executor.workers.messages import (
    Borrow,
    CaseCutoff,
    GiveBack,
    Progress,
    Work,
    WorkDone,
)
from accord.executor.workers.progress import progress_delay
from accord.executor.workers.shared import FETCHING_CALLS, SharedCalls, SharedParts
from accord.sandbox.pool import IDLE_TTL_SECONDS
from accord.system import logs

WORKER_IDLE_TTL_SECONDS = IDLE_TTL_SECONDS
"""How long an idle worker process is kept. An idle worker is worth its memory only while it keeps
sandboxes for reuse.
"""
IDLE_PROGRAM_TTL_SECONDS = 30
_IDLE_PROGRAM_CHECK_SECONDS = 1
"""The interval at which an idle slot checks whether its idle program must stop.

It must if it keeps hidden test cases from starting, or holds memory that a running task has
reserved.
"""

_decode_entry = serialization.Decoder(SpoolEntry)

_log = logs.get_logger("executor.slots")


class SlotParts(msgspec.Struct, frozen=True):
    """The components that all slots share."""

    jobs: JobTable
    launcher: WorkerLauncher
    shared: SharedParts
    spool: Spool
    gate: ExposureGate
    on_no_slots: Callable[[], None]
    """Called when the last slot goes out of service."""


class Slot:
    """Runs one job, or one chunk of another job's test cases, at a time.

    Its thread calls ``run``.
    """

    def __init__(self, number: int, parts: SlotParts) -> None:
        self._number = number
        self._parts = parts
        self._jobs = parts.jobs
        self._worker: WorkerHandle | None = None
        self._gate_pass = GatePass()
        self._idle_job: Job | None = None
        """The last job, while an idle program is alive. The slot keeps that job's permission to
        run, so that conflicting hidden test cases keep waiting.
        """
        self._idle_key: object = None
        self._held = ExitStack()
        """Holds the packages and images that the current work or the idle program uses, so that they
        stay cached.
        """

    def run(self) -> None:
        """Work until the job table is closed or the slot's sandbox cannot be cleaned up."""
        reusable = True
        while reusable and not self._jobs.closed:
            activity = self._take_beside_idle_program() or self._jobs.take(
                WORKER_IDLE_TTL_SECONDS if self._worker else None
            )
            if activity is None:
                self._close_worker()
            else:
                reusable = (
                    self._borrow(activity) if activity.is_borrower else self._run_job(activity)
                )
        if self._jobs.usable_slot_count == 0:
            self._parts.on_no_slots()
        self._stop_idle_program()
        self._close_worker()

    def _take_beside_idle_program(self) -> SlotActivity | None:
        """Wait for work while there is an idle program, and stop that unless it may stay for the work."""
        if self._idle_job is None:
            return None
        activity = None
        gate = self._parts.gate
        for _ in range(IDLE_PROGRAM_TTL_SECONDS // _IDLE_PROGRAM_CHECK_SECONDS):
            activity = self._jobs.take(_IDLE_PROGRAM_CHECK_SECONDS)
            if gate.is_in_the_way(self._gate_pass):
                break
            if activity is not None:
                if _sharing_key(activity.job) == self._idle_key:
                    return activity
                break
            if self._jobs.closed or not self._jobs.has_room_for(self._idle_job):
                break
        self._stop_idle_program()
        return activity

    def _stop_idle_program(self) -> None:
        if self._idle_job is None:
            return
        if self._worker is not None and not self._worker.stop_idle_programs():
            self._close_worker(kill=True)
        self._idle_job = None
        self._held.close()
        self._parts.gate.leave(self._gate_pass)

    def _run_job(self, activity: SlotActivity) -> bool:
        """Run a job and record its outcome. Return whether the slot can be reused."""
        job = activity.job
        confidential = starts_confidential(job.required_assignment.task)
        if self._idle_job is None and not self._enter_gate(activity, confidential=confidential):
            is_cancelled = activity.stop_reason is StopReason.CANCELLED
            self._jobs.finish(activity, job.ended_unstarted(killed=is_cancelled))
            return True

        done = self._run_work(activity)
        self._jobs.dismiss_borrowers(job)
        if self._idle_job is None:
            self._parts.gate.leave(self._gate_pass)

        if isinstance(done, Failure):
            entry = SpoolEntry(finished=job.failed_with(done))
            encoded = serialization.encode(entry)
            reusable = True
        else:
            entry = _decode_entry(done.outcome)
            encoded = done.outcome
            reusable = done.reusable

        self._spool_entry(entry, encoded)
        self._jobs.finish(activity, entry.finished, entry, reusable=reusable)
        return reusable

    def _spool_entry(self, entry: SpoolEntry, encoded: bytes) -> None:
        end = entry.finished.end
        spool = self._parts.spool
        if not isinstance(end, Result):
            spool.drop_files(entry.key)
        # A stopped run need not be saved to disk: if this process exits, the judicator knows that its
        # runs have ended.
        if end is None:
            return
        try:
            spool.write(entry, encoded)
        except OSError as error:
            _log.exception(
                "A result could not be spooled; it is kept in memory",
                extra={
                    "action": "spool_failed",
                    "task": entry.finished.task,
                    "reason": error.strerror,
                },
            )

    def _enter_gate(self, activity: SlotActivity, *, confidential: bool) -> bool:
        exposure = exposure_of(activity.job.required_assignment.task, confidential=confidential)
        return self._parts.gate.enter(self._gate_pass, exposure, activity.stop)

    def _borrow(self, borrower: SlotActivity) -> bool:
        """Borrow a chunk of test cases, run it and return it. Return whether the slot can be reused."""
        found = self._jobs.find_lender(borrower.job)
        has_permission = self._idle_job is not None
        reusable = self._run_chunk(borrower, *found) if found else True
        if not has_permission:  # that of the lender ends with its job
            self._stop_idle_program()
        elif self._idle_job is None:
            self._parts.gate.leave(self._gate_pass)
        self._jobs.finish_borrower(borrower, reusable=reusable)
        return reusable

    def _run_chunk(self, borrower: SlotActivity, lender: WorkerHandle, request: Borrow) -> bool:
        """Run the test cases that the lender gives, if any. Return whether the slot can be reused."""
        chunk = self._trade(borrower.job, lender, request)
        if not chunk:
            return True
        done = self._run_work(borrower, chunk)
        if isinstance(done, Failure):
            report = serialization.encode(ChunkReport(failure=done))
            reusable = True
        else:
            report = done.outcome
            reusable = done.reusable
        self._trade(borrower.job, lender, GiveBack(request.sequence, chunk, report))
        return reusable

    def _trade(
        self, job: Job, lender: WorkerHandle, request: Borrow | GiveBack
    ) -> CaseChunk | None:
        loan = lender.request_loan(request)
        if loan.has_more:
            self._jobs.offer_cases(job)
        return loan.chunk

    def _run_work(
        self, activity: SlotActivity, chunk: CaseChunk | None = None
    ) -> WorkDone | Failure:
        """Have the worker run an activity. Return a Failure if it cannot start or dies."""
        done = self._start_and_serve(activity, chunk)
        if isinstance(done, WorkDone) and done.has_idle_program:
            self._idle_job = activity.job
            self._idle_key = _sharing_key(activity.job)
        else:
            self._idle_job = None
            self._held.close()
        return done

    def _start_and_serve(
        self, activity: SlotActivity, chunk: CaseChunk | None
    ) -> WorkDone | Failure:
        try:
            worker = self._send_work(activity.job, chunk)
        except Exception as error:  # noqa: BLE001 - otherwise the slot would stay busy forever
            self._log_failure("A slot worker could not be started", activity, error)
            reason = getattr(error, "strerror", None) or error
            message = f"The executor could not start a slot worker: {reason}"
            return Failure(error_class=ErrorClass.RESOURCE_FAIL, message=message, started=False)

        wait_for_privacy = partial(self._enter_gate, activity, confidential=True)
        task = activity.job.required_assignment.task
        calls = SharedCalls(
            self._parts.shared, task.spec, task.user, worker.work, activity.stop, wait_for_privacy
        )
        try:
            return self._serve_worker(activity, worker, calls)
        except Exception as error:  # noqa: BLE001 - otherwise the slot would stay busy forever
            self._log_failure("A slot worker died or hung; its replica fails", activity, error)
            self._close_worker(kill=True)
            return internal_failure("The executor's worker process for the slot died or hung.")
        finally:
            with ExitStack() as task_only:
                # The job that has started a tester holds its toolchain already.
                is_held = self._idle_job is not None and not task.spec.warm_worker
                calls.close(task_only if is_held else self._held)

    def _send_work(self, job: Job, chunk: CaseChunk | None) -> WorkerHandle:
        work = Work(
            sequence=0,
            assignment=serialization.encode(job.required_assignment),
            cpu_count=self._jobs.machine.cpus_for(job.resources),
            progress_delay=progress_delay(job.required_assignment.task),
            has_idle_slots=self._jobs.idle_slot_count > 0,
            chunk=chunk,
            memory_budget=compute_budget(self._jobs.machine, job.required_assignment.task),
        )
        if self._worker is not None:
            try:
                return _start_work(self._worker, work)
            except OSError:  # The worker died or hung while it was idle, so no replica has failed.
                self._close_worker(kill=True)
        self._worker = WorkerHandle(self._parts.launcher, self._number)
        return _start_work(self._worker, work)

    def _serve_worker(
        self, activity: SlotActivity, worker: WorkerHandle, calls: SharedCalls
    ) -> WorkDone:
        job = activity.job
        self._jobs.bind_worker(activity, worker)
        try:
            while not isinstance(message := worker.receive(), WorkDone):
                if isinstance(message, Progress):
                    self._record_progress(job, message)
                elif isinstance(message, CaseCutoff):
                    self._jobs.cancel_cases_from(job, message.case_index)
                elif message.method in FETCHING_CALLS:
                    # This thread cannot receive the worker's phase while it fetches.
                    if job.phase is Phase.FETCHING and not job.has_sent_phase:
                        self._record_progress(job, Progress(Phase.FETCHING, {}, offers_cases=False))
                    with self._jobs.time_transfer(job):
                        calls.serve(message)
                else:
                    calls.serve(message)
        finally:
            self._jobs.bind_worker(activity, None)
            worker.end_work()

        for name in message.used_items:
            self._parts.shared.ledger.touch(name)
        return message

    def _record_progress(self, job: Job, progress: Progress) -> None:
        directory = self._parts.spool.replica_directory(job.key)
        self._jobs.record_progress(job, progress, directory)

    def _close_worker(self, *, kill: bool = False) -> None:
        worker, self._worker = self._worker, None
        if worker is not None:
            worker.close(kill=kill)

    def _log_failure(self, message: str, activity: SlotActivity, error: Exception) -> None:
        fields = {"task": activity.job.task_id, "slot": self._number, "reason": repr(error)}
        _log.error(message, extra={"action": "worker_failed", **fields})


def _sharing_key(job: Job) -> object:
    """Return what jobs must have in common for an idle program to stay."""
    task = job.required_assignment.task
    return warm_key(task) or tester_key(task)


def _start_work(worker: WorkerHandle, work: Work) -> WorkerHandle:
    worker.sequence += 1
    worker.work.send(Work(worker.sequence, *work[1:]))
    return worker
