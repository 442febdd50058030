"""Handle ``report``, the call through which executors deliver results and get work from the
judicator (the scheduler).

The judicator never calls an executor. The executor calls ``report``, either to *push* results, which is
answered at once, or to *poll* for work. A poll states its free capacity and lists the runs that it holds.

1. The poll registers with ``PollRegistry``, which *flags* it whenever a task that it could run
   becomes ready, or a task that it holds changes. A new poll starts out flagged.
2. Each time it is flagged, it checks the store. First it *reconciles* the executor's list with the
   store's: a lost assignment is sent again, and a run that is no longer needed is cancelled.
3. Then it *claims* replicas (runs of tasks) for the free capacity. ``ReplicaClaimer`` chooses them,
   by priority and fair share, and writes this executor into each task with a compare-and-swap. That
   write is the assignment: of two polls that want the same replica, only one succeeds.
4. If there is something to tell the executor, or the poll's time is up, it gets its response.
   Otherwise it waits for the next flag. Under an RPC server it is *parked* meanwhile, so that it
   needs no thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

import msgspec
from msgspec.structs import replace

from accord.core.lifecycle.events import (
    ComparisonReturned,
    Delayed,
    Event,
    Lost,
)
from accord.core.lifecycle.transitioner import MAX_DEADLINE_FACTOR, extended_deadline
from accord.core.model.errors import NotRegistered, Superseded
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.replica import (
    is_comparison_number,
)
from accord.core.model.serialization import finite_or_zero
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Resources, accepts_work, free_resources
from accord.judicator.context import JudicatorContext
from accord.judicator.scheduler.claims import (
    MAX_ASSIGNMENT_BYTES,
    ClaimResult,
    ReplicaClaimer,
    make_assignment,
)
from accord.judicator.scheduler.intake import ReportIntake
from accord.judicator.scheduler.reconciliation import reconcile
from accord.judicator.state.executor_sessions import ExecutorSession
from accord.judicator.state.long_poll import UNKNOWN_QUEUE, LongPoll, WaitOutcome
from accord.judicator.state.task_updater import (
    task_bytes,
)
from accord.ports.reports import (
    AssignedReplica,
    ParkablePoll,
    ParkedPoll,
    Report,
    ReportCalls,
    ReportResponse,
)

MAX_POLL_WAIT_SECONDS = 60.0
CANCEL_REPEAT_SECONDS = 3.0
"""A poll does not return just to repeat a cancellation that was sent more recently than this."""
MIN_DELAYED_RUN_SECONDS = 15.0
"""An overloaded executor gets more time to report only for runs older than this. Extending the
deadlines of short runs would cost too many writes.
"""


class _OpenPoll(msgspec.Struct, kw_only=True):
    """A poll that has not had its response yet."""

    report: Report
    session: ExecutorSession
    waiter: LongPoll
    """The poll's entry in the ``PollRegistry``."""
    response: ReportResponse
    """The response that the executor would get now."""
    received_at: float
    """When the poll arrived, by the store's clock."""
    opened_at: float
    """When the poll was opened, by the monotonic clock."""
    deadline: float
    work_seconds: float = 0.0
    """The time spent checking the store. The rest of the poll's duration counts as waiting."""


class ReportHandler(ReportCalls):
    """Handles the pushes and polls of executors.

    Work for volunteers' machines is chosen by a separate claimer, so that it does not count against
    a user's fair share of the cluster's own machines.
    """

    def __init__(
        self,
        context: JudicatorContext,
        claimer: ReplicaClaimer,
        volunteer_claimer: ReplicaClaimer,
        intake: ReportIntake,
    ) -> None:
        self._store = context.store
        self._blobs = context.blobs
        self._clock = context.clock
        self._policy = context.policy
        self._task_updater = context.task_updater
        self._executors = context.executors
        self._sessions = context.sessions
        self._polls = context.polls
        self._claimer = claimer
        self._volunteer_claimer = volunteer_claimer
        self._intake = intake

    def report(self, report: Report) -> ReportResponse:
        if isinstance(report, ParkablePoll) and report.parked is not None:
            return report.parked.resume()
        now = self._store.now()
        session = self._sessions.admit(report, now)
        if report.hello is not None:
            # If the executor has restarted, a poll of its previous process must not claim any more.
            self._polls.abort(
                session.name, Superseded(executor=session.name), except_session=session
            )
        acknowledged, output_stored = self._intake.ingest(report, session, now)
        response = ReportResponse(
            sequence=report.sequence, acknowledged=acknowledged, output_stored=output_stored
        )
        if not report.poll:
            return response
        return self._wait_for_work(self._open_poll(report, session, response, now))

    def _open_poll(
        self, report: Report, session: ExecutorSession, response: ReportResponse, now: float
    ) -> _OpenPoll:
        """Register the poll, so that it misses no change from now on."""
        info = self._require_registered(session).info
        vacant = 0 if report.draining else max(0, report.vacant)
        waiter = self._polls.register(
            session,
            capacity=free_resources(info, vacant, report.memory, report.reserved_disk),
            task_size=partial(self._task_size, session.name),
            idle_slots=info.slots - len(report.held_replicas),
        )
        opened_at = self._clock.monotonic()
        wait_seconds = min(max(finite_or_zero(report.wait), 0.0), MAX_POLL_WAIT_SECONDS)
        return _OpenPoll(
            report=report,
            session=session,
            waiter=waiter,
            response=response,
            received_at=now,
            opened_at=opened_at,
            deadline=opened_at + wait_seconds,
        )

    def _wait_for_work(self, poll: _OpenPoll) -> ReportResponse:
        """Return the poll's response, or a ``ParkedPoll`` that calls this again when it is resumed."""
        wake = poll.report.wake if isinstance(poll.report, ParkablePoll) else None
        with ExitStack() as cleanup:
            cleanup.callback(self._polls.unregister, poll.waiter)
            while True:
                outcome = self._polls.wait(poll.waiter, poll.deadline, wake)
                if outcome is WaitOutcome.PARKED:
                    return ParkedPoll(
                        sequence=poll.report.sequence,
                        seconds_left=poll.deadline - self._clock.monotonic(),
                        resume=partial(self._wait_for_work, poll),
                        close=cleanup.pop_all().close,  # the poll stays registered until ``close``
                    )
                if outcome is WaitOutcome.TIMED_OUT:
                    return self._respond(poll)
                self._check_for_work(poll)
                if self._has_news(poll):
                    return self._respond(poll)

    def _check_for_work(self, poll: _OpenPoll) -> None:
        """Check the store once, and add what it finds to the poll's response."""
        started_at = self._clock.monotonic()
        session = poll.session
        needs_reconcile, declined_by = self._polls.consume_flags(poll.waiter)
        executor = self._require_registered(session)
        if needs_reconcile:
            self._reconcile(poll)
        claim = self._claim(poll, executor)
        # Offer the kinds of task that this executor declined to another waiting executor.
        for class_key in claim.declined_classes:
            self._polls.offer(class_key, declined_by | {session.name})
        if claim.has_lost_race and not claim.assignments and started_at < poll.deadline:
            # Another poll claimed the chosen tasks first. Others may still be ready, and no change
            # in the store would announce them, so wake a poll to look again.
            self._polls.offer(UNKNOWN_QUEUE)
        poll.work_seconds += self._clock.monotonic() - started_at

    def _reconcile(self, poll: _OpenPoll) -> None:
        """Put lost assignments and cancellations into the response, and record the runs that are gone."""
        session = poll.session
        reported_runs = [(held.task, held.number) for held in poll.report.held_replicas]
        held_tasks = self._store.tasks_held_by(session.name)
        other_ids = {id_ for id_, _ in reported_runs} - {task.id for task in held_tasks}
        other_tasks = self._store.get(list(other_ids)) if other_ids else {}
        difference = reconcile(
            session.name,
            session.registration,
            reported_runs,
            held_tasks,
            other_tasks,
            poll.received_at,
        )
        if difference.events:
            self._task_updater.apply_events_to(held_tasks, difference.events)
        elif (load := MAX_DEADLINE_FACTOR if self._blobs.has_outage() else poll.report.load) > 1:
            self._extend_deadlines(poll, held_tasks, load)
        session.held_runs = difference.held_runs
        poll.response = replace(
            poll.response,
            cancel=difference.to_cancel,
            assign=_assignments_within_limit(difference.to_resend, session.registration),
        )

    def _claim(self, poll: _OpenPoll, executor: Executor) -> ClaimResult:
        """Assign ready replicas to the executor in the store, and put them into the response."""
        session = poll.session
        resent = poll.response.assign
        capacity = poll.waiter.capacity.minus(Resources(1, 0), len(resent))
        claimer = self._volunteer_claimer if executor.info.public else self._claimer
        claim = claimer.claim(executor, capacity, session.held_runs)
        # If the executor was declared lost meanwhile, the assignments would never arrive.
        if session.is_ended and claim.assignments:
            self._task_updater.apply_events(
                {unsent.task.id: (_unsent_event(unsent, session),) for unsent in claim.assignments}
            )
        self._require_registered(session)
        session.held_runs |= {(assigned.task.id, assigned.number) for assigned in claim.assignments}
        poll.response = replace(poll.response, assign=resent + claim.assignments)
        return claim

    def _has_news(self, poll: _OpenPoll) -> bool:
        """Return whether the response tells the executor anything new."""
        response = poll.response
        sent_at = poll.session.cancel_sent_at
        has_new_cancel = any(
            self._store.now() - sent_at.get(key, 0.0) >= CANCEL_REPEAT_SECONDS
            for key in response.cancel
        )
        return bool(response.assign or response.acknowledged or has_new_cancel)

    def _respond(self, poll: _OpenPoll) -> ReportResponse:
        """Record when each cancellation was sent, and return the response."""
        session = poll.session
        now = self._store.now()
        recent = {
            k: t for k, t in session.cancel_sent_at.items() if now - t < CANCEL_REPEAT_SECONDS
        }
        session.cancel_sent_at = {key: recent.get(key, now) for key in poll.response.cancel}
        held_seconds = self._clock.monotonic() - poll.opened_at - poll.work_seconds
        return replace(poll.response, held_seconds=max(0.0, held_seconds))

    def _extend_deadlines(self, poll: _OpenPoll, held_tasks: Sequence[Task], load: int) -> None:
        """Give long runs more time to report, because they wait for a CPU or for the blob store."""
        executor = poll.session.name
        cutoff = poll.received_at - MIN_DELAYED_RUN_SECONDS
        events: dict[TaskId, list[Event]] = {}
        for task in held_tasks:
            for replica in task.replicas:
                is_long_run = replica.executor == executor and (replica.sent_time or 0.0) <= cutoff
                if is_long_run and extended_deadline(task, replica, load, self._policy):
                    events.setdefault(task.id, []).append(Delayed(number=replica.number, load=load))
        if events:
            self._task_updater.apply_events_to(held_tasks, events)

    def _require_registered(self, session: ExecutorSession) -> Executor:
        executor = self._executors.get(session.name)
        if (
            session.is_ended
            or executor is None
            or executor.info.registration != session.registration
        ):
            raise NotRegistered(executor=session.name)
        return executor

    def _task_size(self, name: ExecutorName, queue_key: str) -> Resources | None:
        executor = self._executors.get(name)
        if executor is None or not accepts_work(executor):
            return None
        return self._claimer.task_size(executor, queue_key)


def _unsent_event(unsent: AssignedReplica, session: ExecutorSession) -> Event:
    number = unsent.number
    if is_comparison_number(number):
        return ComparisonReturned(
            number=-number, executor=session.name, registration=session.registration
        )
    return Lost(
        executor=session.name,
        registration=session.registration,
        numbers=(number,),
        not_started=(number,),
    )


def _assignments_within_limit(
    runs: Sequence[tuple[Task, int]], registration: RegistrationId
) -> tuple[AssignedReplica, ...]:
    """Return as many assignments as fit into one response. The next poll picks up the rest."""
    assignments: list[AssignedReplica] = []
    remaining_bytes = MAX_ASSIGNMENT_BYTES
    for task, number in runs:
        assignments.append(make_assignment(task, number, registration))
        remaining_bytes -= task_bytes(assignments[-1].task)
        if remaining_bytes <= 0:
            break
    return tuple(assignments)
