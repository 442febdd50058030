"""The report loop: accept what an executor reports, and respond with assignments and cancellations.

A push gets its response at once, a poll when there is work or a cancellation. Each poll lists all of its
executor's runs, so ``reconcile`` finds every difference from the store, even after a lost response or a
restart.
"""

from __future__ import annotations

import itertools
import math
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from typing import NamedTuple, TypeVar

import msgspec

from accord import logs
from accord.core.lifecycle.events import (
    ComparisonReported,
    ComparisonReturned,
    Delayed,
    Event,
    HandedBack,
    Killed,
    Lost,
    Reported,
)
from accord.core.lifecycle.transitioner import extended_deadline
from accord.core.model.comparison import parse_result
from accord.core.model.errors import DiskFull, NotRegistered, Superseded, Unavailable
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.replica import (
    ComparisonRun,
    ComparisonState,
    Outcome,
    ReplicaState,
    comparison_replica_number,
    is_comparison_number,
)
from accord.core.model.result import (
    EMPTY_CONTENT,
    ErrorClass,
    Failure,
    Result,
    Verdict,
    is_damaged,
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
from accord.judicator.state.executor_sessions import ExecutorSession, ReplicaKey
from accord.judicator.state.long_poll import UNKNOWN_QUEUE, LongPoll
from accord.judicator.state.task_updater import (
    MAX_RESULT_METADATA_BYTES,
    result_metadata_bytes,
    task_bytes,
)
from accord.ports.reports import (
    LIVE_INPUT_REPLICA,
    LIVE_OUTPUT_STREAMS,
    Assignment,
    FinishedReplica,
    HeldReplica,
    ParkablePoll,
    PollParked,
    PollParking,
    Report,
    ReportCalls,
    ReportResponse,
)
from accord.ports.store import Chunk, OutputStore, ReplicaProgress

MAX_POLL_WAIT_SECONDS = 60.0
CANCEL_REPEAT_SECONDS = 3.0
"""A poll does not return just to repeat a cancellation that was sent more recently than this."""
MAX_FAILURE_MESSAGE_CHARS = 2_000
MIN_DELAYED_RUN_SECONDS = 15.0
"""Younger runs keep their report deadline, so that load causes no extra writes for short tasks."""
_RunUpdateT = TypeVar("_RunUpdateT", Chunk, HeldReplica)
_log = logs.get_logger("judicator")
_MISSING_RESULT_FAILURE = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The executor reported the end of a run without a result.",
    started=True,
)
LIVE_OUTPUT_TTL_SECONDS = 60.0
"""Live output stays this long after the result is stored, for clients that are still reading it."""
_OUTCOMES_ACCEPTING_LATE_RESULT = (Outcome.NO_REPLY, Outcome.DETACHED)


class _ReportedRuns(NamedTuple):
    """The runs that a poll lists, and when it arrived."""

    keys: Sequence[ReplicaKey]
    received_at: float
    load: int


class ReportHandler(ReportCalls):
    """Handles the pushes and polls of executors.

    Volunteers have their own claimer, so that what they hold changes no user's share of the other machines.
    """

    def __init__(
        self,
        context: JudicatorContext,
        claimer: ReplicaClaimer,
        volunteer_claimer: ReplicaClaimer,
        intake: ReportIntake,
    ) -> None:
        self._store = context.store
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
        parking = report.parking if isinstance(report, ParkablePoll) else PollParking(None)
        # A parked poll is a suspended generator, which the server resumes by calling this again.
        continuation, parking.continuation = (
            parking.continuation or self._handle_report(report, parking),
            None,
        )
        try:
            seconds = next(continuation)
        except StopIteration as stop:
            response: ReportResponse = stop.value
            return response
        parking.continuation = continuation
        raise PollParked(seconds)

    def _handle_report(
        self, report: Report, parking: PollParking
    ) -> Generator[float, None, ReportResponse]:
        """Return the response to a report. Yields the remaining seconds each time that a poll is parked."""
        now = self._store.now()
        session = self._sessions.admit(report, now)
        if report.hello is not None:
            # A poll of the registration that was replaced must not claim any more.
            self._polls.abort(
                session.name, Superseded(executor=session.name), except_session=session
            )
        stored, output_stored = self._intake.ingest(report, session, now)
        response = ReportResponse(
            sequence=report.sequence, acknowledged=stored, output_stored=output_stored
        )
        if not report.poll:
            return response
        return (yield from self._long_poll(report, session, response, now, parking))

    # -- polls ---------------------------------------------------------------------------

    def _long_poll(
        self,
        report: Report,
        session: ExecutorSession,
        response: ReportResponse,
        received_at: float,
        parking: PollParking,
    ) -> Generator[float, None, ReportResponse]:
        held = parking.unread_seconds
        deadline = (
            self._clock.monotonic()
            + min(max(finite_or_zero(report.wait), 0.0), MAX_POLL_WAIT_SECONDS)
            - held
        )
        vacant = 0 if report.draining else max(0, report.vacant)
        reported_runs = _ReportedRuns(
            tuple((held.task, held.number) for held in report.held_replicas),
            received_at,
            report.load,
        )
        info = self._require_registered(session).info
        capacity, idle_slots = (
            free_resources(info, vacant, report.memory),
            info.slots - len(report.held_replicas),
        )
        poll = self._polls.register(
            session, capacity, lambda key: self._task_size(session.name, key), idle_slots
        )
        try:
            is_first_check = True
            while True:
                needs_reconcile, declined_by = self._polls.consume_flags(poll)
                response, has_lost_race = self._check_for_work(
                    poll, reported_runs, response, is_first_check or needs_reconcile, declined_by
                )
                if _should_respond(response, session, self._store.now):
                    return self._finish_response(response, session, held)
                wait_started_at = self._clock.monotonic()
                if has_lost_race and wait_started_at < deadline:
                    self._polls.offer(UNKNOWN_QUEUE)
                while (is_flagged := self._polls.wait(poll, deadline, parking.wake)) is None:
                    yield deadline - self._clock.monotonic()
                held += self._clock.monotonic() - wait_started_at
                if not is_flagged:
                    return self._finish_response(response, session, held)
                is_first_check = False
        finally:
            self._polls.unregister(poll)

    def _check_for_work(
        self,
        poll: LongPoll,
        reported_runs: _ReportedRuns,
        response: ReportResponse,
        should_reconcile: bool,  # noqa: FBT001  # a flag of the poll
        declined_by: frozenset[ExecutorName],
    ) -> tuple[ReportResponse, bool]:
        """Check the store once: reconcile the executor's runs if required, then claim new work.

        Returns the response, and whether the claim lost a race.
        """
        session = poll.session
        executor = self._require_registered(session)
        if should_reconcile:
            difference = self._reconcile(session, reported_runs)
            response = msgspec.structs.replace(
                response,
                cancel=difference.to_cancel,
                assign=_assignments_within_limit(difference.to_resend, session.registration),
            )
        capacity = poll.capacity.minus(Resources(1, 0), len(response.assign))
        claimer = self._volunteer_claimer if executor.info.public else self._claimer
        claim = claimer.claim(executor, capacity, session.held_runs)
        self._offer_declined_work(claim, session, declined_by)
        if session.is_ended and claim.assignments:
            self._release_unsent(claim.assignments, session)
        self._require_registered(session)
        session.held_runs |= {(assigned.task.id, assigned.number) for assigned in claim.assignments}
        response = msgspec.structs.replace(response, assign=response.assign + claim.assignments)
        return response, claim.has_lost_race

    def _reconcile(self, session: ExecutorSession, reported_runs: _ReportedRuns) -> Reconciliation:
        held_tasks = self._store.tasks_held_by(session.name)
        if not held_tasks and not reported_runs.keys:
            session.held_runs = frozenset()
            return Reconciliation()
        held_ids = {task.id for task in held_tasks}
        other_ids = {id_ for id_, _ in reported_runs.keys if id_ not in held_ids}
        other_tasks = self._store.get(list(other_ids)) if other_ids else {}
        difference = reconcile(
            session.name,
            session.registration,
            reported_runs.keys,
            held_tasks,
            other_tasks,
            reported_runs.received_at,
        )
        if difference.events:
            self._task_updater.apply_events_to(held_tasks, difference.events)
        elif reported_runs.load > 1:
            self._extend_deadlines(session.name, held_tasks, reported_runs)
        session.held_runs = difference.held_runs
        return difference

    def _extend_deadlines(
        self, executor: ExecutorName, held_tasks: Sequence[Task], reported_runs: _ReportedRuns
    ) -> None:
        """Give the long runs of an overloaded executor more time to report."""
        cutoff, load = reported_runs.received_at - MIN_DELAYED_RUN_SECONDS, reported_runs.load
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

    def _offer_declined_work(
        self, claim: ClaimResult, session: ExecutorSession, declined_by: frozenset[ExecutorName]
    ) -> None:
        for class_key in claim.declined_classes:
            self._polls.offer(class_key, declined_by | {session.name})

    def _release_unsent(self, assignments: Sequence[Assignment], session: ExecutorSession) -> None:
        """Release replicas that can never be delivered, because the executor was declared lost while it
        claimed.
        """
        self._task_updater.apply_events(
            {assigned.task.id: (_unsent_event(assigned, session),) for assigned in assignments}
        )

    def _finish_response(
        self, response: ReportResponse, session: ExecutorSession, held_seconds: float
    ) -> ReportResponse:
        """Record when each cancellation was sent, and add the time for which the poll was held."""
        if response.cancel or session.cancel_sent_at:
            now = self._store.now()
            recent = {
                k: t for k, t in session.cancel_sent_at.items() if now - t < CANCEL_REPEAT_SECONDS
            }
            session.cancel_sent_at = {key: recent.get(key, now) for key in response.cancel}
        return msgspec.structs.replace(response, held_seconds=held_seconds)


def _should_respond(
    response: ReportResponse, session: ExecutorSession, now: Callable[[], float]
) -> bool:
    due_cancels = [
        k
        for k in response.cancel
        if now() - session.cancel_sent_at.get(k, 0.0) >= CANCEL_REPEAT_SECONDS
    ]
    return bool(response.assign or response.acknowledged or due_cancels)


def _unsent_event(unsent: Assignment, session: ExecutorSession) -> Event:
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
) -> tuple[Assignment, ...]:
    """Return as many assignments as fit into one response. The next poll picks up the rest."""
    assignments: list[Assignment] = []
    remaining_bytes = MAX_ASSIGNMENT_BYTES
    for task, number in runs:
        assignments.append(make_assignment(task, number, registration))
        remaining_bytes -= task_bytes(assignments[-1].task)
        if remaining_bytes <= 0:
            break
    return tuple(assignments)


class ReportIntake:
    """Stores what executors report about their replicas: completions, phases and live output.

    All completions of a report are stored in one call, and retried on conflict. A completion is
    acknowledged once it is durable or can never be accepted. If the store fails, it is not acknowledged,
    and the executor sends it again.

    Executors may lie. Results are compared by digest, so each content is checked against its digest.
    """

    def __init__(
        self,
        context: JudicatorContext,
        on_output_obsolete: Callable[[TaskId, int, float], None],
        max_stream_bytes: int,
    ) -> None:
        self._blobs = context.blobs
        self._storage = context.storage
        self._max_stream_bytes = max_stream_bytes
        self._executors = context.executors
        self._on_output_obsolete = on_output_obsolete
        """Called with the task, replica number and time when live output is no longer needed."""
        self._store = context.store
        self._task_updater = context.task_updater
        self._watchers = context.watchers

    def ingest(
        self, report: Report, session: ExecutorSession, now: float
    ) -> tuple[tuple[ReplicaKey, ...], bool]:
        """Store the report's contents. Return the acknowledged runs, and whether the live output was
        stored.
        """
        if not (report.progress or report.output or report.finished):
            return (), True
        self._store_progress(report.progress, session, now)
        is_output_stored = self._store_output(report.output, session)
        try:
            acknowledged = self._store_completions(report.executor, report.finished, now)
        except DiskFull:  # a result that does not fit must not delay a cancellation
            small = [run for run in report.finished if not isinstance(run.end, Result)]
            acknowledged = self._store_completions(report.executor, small, now)
        for finished in acknowledged:
            if isinstance(finished.end, Result):
                self._on_output_obsolete(finished.task, finished.number, now)
        return tuple(
            [(finished.task, finished.number) for finished in acknowledged]
        ), is_output_stored

    def _store_completions(
        self, executor: ExecutorName, finished_runs: Sequence[FinishedReplica], now: float
    ) -> Sequence[FinishedReplica]:
        events: dict[TaskId, list[Event]] = {}
        for finished in finished_runs:
            events.setdefault(finished.task, []).append(self._completion_event(executor, finished))
        if not events:
            return ()
        results = self._task_updater.apply_events(events)
        for id_, outcome in results.items():
            for reason in outcome.refusals:
                extra = {
                    "action": "report_refused",
                    "task": id_,
                    "executor": executor,
                    "reason": reason,
                }
                _log.info("A replica's completion was refused", extra=extra)
            if (
                outcome.task
                and outcome.task.spec.live_input
                and _needs_no_more_results(outcome.task)
            ):
                self._on_output_obsolete(id_, LIVE_INPUT_REPLICA, now)
        return [finished for finished in finished_runs if finished.task in results]

    def _completion_event(self, executor: ExecutorName, finished: FinishedReplica) -> Event:
        number, registration = finished.number, finished.registration
        if is_comparison_number(number):
            return _comparison_event(executor, finished)
        if finished.end is not None:
            end = _truncate_failure_message(finished.end)
            problem = self._find_result_problem(end) if isinstance(end, Result) else ""
            if problem:
                extra = {"action": "report_invalid", "task": finished.task, "executor": executor}
                _log.warning(
                    "An executor reported an invalid result", extra={**extra, "reason": problem}
                )
                message = f"The executor's report is invalid: {problem}."
                end = Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message, started=True)
            return Reported(
                number=number,
                executor=executor,
                registration=registration,
                end=end,
                cores=self._executors.core_count(executor),
            )
        if finished.killed:
            return Killed(
                number=number,
                executor=executor,
                registration=registration,
                started=finished.started,
            )
        if not finished.started:
            return HandedBack(number=number, executor=executor, registration=registration)
        return Reported(
            number=number, executor=executor, registration=registration, end=_MISSING_RESULT_FAILURE
        )

    def _find_result_problem(self, result: Result) -> str:
        """Return why the result is malformed, or an empty string if it is not."""
        if result_metadata_bytes(result) > MAX_RESULT_METADATA_BYTES:
            return f"it has over {MAX_RESULT_METADATA_BYTES >> 20} MiB besides its outputs"
        step = result.execute
        if result.verdict is Verdict.OK and (step is None or step.exit_code != 0 or step.limit):
            return "its verdict is ok, but its program did not succeed"
        for path in result.output_files:
            if any(part in ("", ".", "..") for part in path.split("/")) or "\0" in path:
                return f"the path {path[:80]!r} leads out of the work directory"
        # In sorted order a path directly precedes the paths below it.
        for parent, child in itertools.pairwise(sorted(f"{path}/" for path in result.output_files)):
            if child.startswith(parent):
                return f"{child[:-1][:80]!r} is nested under a file"
        for item in result.contents():
            if item.inline is None:
                if self._blobs.size(item.digest) != item.size:
                    return f"there is no blob {item.digest} of {item.size} bytes"
            elif item is not EMPTY_CONTENT and is_damaged(item):
                return f"{item.size} bytes do not match the digest {item.digest}"
        return ""

    def _store_progress(
        self, progress: Sequence[HeldReplica], session: ExecutorSession, now: float
    ) -> None:
        running = [
            ReplicaProgress(
                task=h.task, number=h.number, registration=h.registration, phase=h.phase, since=now
            )
            for h in self._filter_own_runs(progress, session)
            if h.phase is not None
        ]
        if running:
            self._store.put_progress(running)
            self._watchers.wake_followers(note.task for note in running)

    def _store_output(self, chunks: Sequence[Chunk], session: ExecutorSession) -> bool:
        """Store live output. Return False on failure: the executor resends it, and the completions still
        count.
        """
        valid = [
            c
            for c in chunks
            if c.stream in LIVE_OUTPUT_STREAMS and c.offset <= self._max_stream_bytes
        ]
        accepted = self._filter_own_runs(valid, session)
        if not accepted:
            return True
        if self._storage.disk_problem:  # the reserve is for results
            return False
        self._storage.record_disk_write(sum(len(chunk.data) for chunk in accepted))
        try:
            self._store.append_output(accepted)
        except Unavailable as error:
            extra = {"action": "output_store_failed", "executor": session.name}
            _log.warning("Live output could not be stored", extra=extra, exc_info=error)
            return False
        self._watchers.wake_followers(chunk.task for chunk in accepted)
        return True

    def _filter_own_runs(
        self, updates: Sequence[_RunUpdateT], session: ExecutorSession
    ) -> list[_RunUpdateT]:
        """Return the updates about this executor's own runs. It must not write to those of others."""
        unknown_ids = {
            update.task for update in updates if _run_key(update) not in session.held_runs
        }
        tasks = self._store.get(list(unknown_ids)) if unknown_ids else {}
        held = {
            (task.id, r.number)
            for task in tasks.values()
            for r in task.replicas
            if r.executor == session.name and r.result is None
        }
        return [
            update
            for update in updates
            if _run_key(update) in session.held_runs or _run_key(update) in held
        ]


def _run_key(update: Chunk | HeldReplica) -> ReplicaKey:
    return update.task, update.number


def _truncate_failure_message(end: Result | Failure) -> Result | Failure:
    """Truncate a failure's message, because every later version of the task document carries it."""
    if isinstance(end, Result) or len(end.message) <= MAX_FAILURE_MESSAGE_CHARS:
        return end
    return msgspec.structs.replace(end, message=end.message[: MAX_FAILURE_MESSAGE_CHARS - 1] + "…")


def _comparison_event(executor: ExecutorName, finished: FinishedReplica) -> Event:
    number, registration = -finished.number, finished.registration
    if finished.end is None and (finished.killed or not finished.started):
        return ComparisonReturned(number=number, executor=executor, registration=registration)
    end = parse_result(_truncate_failure_message(finished.end or _MISSING_RESULT_FAILURE))
    return ComparisonReported(number=number, executor=executor, registration=registration, end=end)


class DropLiveOutput:
    """Deletes the live output of replicas whose stored result contains the streams."""

    name = "drop_live_output"
    interval_seconds = 5.0

    def __init__(self, store: OutputStore) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._scheduled: deque[tuple[float, TaskId, int]] = deque()

    def schedule(self, task_id: TaskId, number: int, now: float) -> None:
        """Schedule the deletion of a replica's live output."""
        with self._lock:
            self._scheduled.append((now, task_id, number))

    def run(self, now: float) -> int:
        """Delete the output that is due, and return the number of replicas."""
        with self._lock:
            due = []
            while self._scheduled and self._scheduled[0][0] <= now - LIVE_OUTPUT_TTL_SECONDS:
                due.append(self._scheduled.popleft())
        for _, task_id, number in due:
            self._store.drop_output(task_id, number)
        return len(due)


class Reconciliation(msgspec.Struct, frozen=True, kw_only=True):
    """The steps that bring an executor and the store into agreement."""

    to_resend: tuple[tuple[Task, int], ...] = ()
    """Assignments that never arrived: the task and the run number."""
    to_cancel: tuple[ReplicaKey, ...] = ()
    """Runs that the executor must kill or forget."""
    events: Mapping[TaskId, tuple[Event, ...]] = {}
    """Events for the tasks: a registration is gone, or replicas never arrived."""
    held_runs: frozenset[ReplicaKey] = frozenset()
    """The runs that the store has in progress on this executor, including comparison runs."""


def reconcile(
    executor: ExecutorName,
    registration: RegistrationId,
    reported_runs: Iterable[ReplicaKey],
    held_tasks: Sequence[Task],
    other_tasks: Mapping[TaskId, Task],
    reported_at: float = math.inf,
) -> Reconciliation:
    """Compare the runs that an executor reports with those that the store has for it.

    ``held_tasks`` are the tasks that the store says it is running; ``other_tasks`` are the other reported
    tasks that exist. A run sent after ``reported_at`` is not treated as lost: the executor may have
    abandoned this poll and moved to another judicator.
    """
    reported = frozenset(reported_runs)
    to_resend: list[tuple[Task, int]] = []
    to_cancel: list[ReplicaKey] = []
    events: dict[TaskId, tuple[Event, ...]] = {}
    held_runs: set[ReplicaKey] = set()
    for task in held_tasks:
        for number, sent_to, sent_time in runs_on_executor(task, executor):
            key = (task.id, number)
            held_runs.add(key)
            if key in reported:
                to_cancel += [key] if _needs_no_more_results(task) else []
            elif sent_to == registration and not _needs_no_more_results(task):
                to_resend.append((task, number))
            elif (sent_time or 0.0) <= reported_at:
                event = _missing_run_event(executor, registration, number, sent_to)
                events[task.id] = (*events.get(task.id, ()), event)
    all_tasks = {**other_tasks, **{task.id: task for task in held_tasks}}
    to_cancel += [
        k
        for k in reported - held_runs
        if _should_cancel_unheld_run(all_tasks.get(k[0]), k[1], executor)
    ]
    return Reconciliation(
        to_resend=tuple(to_resend),
        to_cancel=tuple(to_cancel),
        events=events,
        held_runs=frozenset(held_runs),
    )


def runs_on_executor(
    task: Task, executor: ExecutorName
) -> list[tuple[int, RegistrationId | None, float | None]]:
    """Return the number, registration and send time of each run of the task in progress on the executor."""
    runs = [
        (r.number, r.registration, r.sent_time)
        for r in task.replicas
        if r.state is ReplicaState.IN_PROGRESS and r.executor == executor
    ]
    comparison = task.comparison
    if (
        comparison
        and comparison.state is ComparisonState.IN_PROGRESS
        and comparison.executor == executor
    ):
        runs.append(
            (comparison_replica_number(comparison), comparison.registration, comparison.sent_time)
        )
    return runs


def _needs_no_more_results(task: Task) -> bool:
    return bool(task.error_mask) or task.canonical is not None or bool(task.cancel_requested_at)


def _missing_run_event(
    executor: ExecutorName,
    registration: RegistrationId,
    number: int,
    sent_to: RegistrationId | None,
) -> Event:
    """Return the event for a run that was assigned to the executor, but that it does not report."""
    if sent_to != registration:
        numbers = () if is_comparison_number(number) else (number,)
        return Lost(
            executor=executor,
            registration=sent_to,
            numbers=numbers,
            detached=True,
            comparison=is_comparison_number(number),
        )
    if is_comparison_number(number):  # it never arrived, so it never had a sandbox
        return ComparisonReturned(number=-number, executor=executor, registration=registration)
    return Killed(number=number, executor=executor, registration=registration)


def _should_cancel_unheld_run(task: Task | None, number: int, executor: ExecutorName) -> bool:
    """Return whether the executor must stop a run that the store does not have in progress on it.

    Not if its completion was just reported: the response to that report settles it. Nor if it was given up
    as lost and nobody else runs the task yet: its late result is still accepted.
    """
    if task is not None and is_comparison_number(number):
        return not _has_reported_comparison(task.comparison, number, executor)
    replica = task.replica(number) if task else None
    if task is None or replica is None or replica.executor != executor:
        return True
    if replica.received_time is not None:
        return False
    taken_over = any(r.state is ReplicaState.IN_PROGRESS for r in task.replicas)
    return (
        replica.outcome not in _OUTCOMES_ACCEPTING_LATE_RESULT
        or _needs_no_more_results(task)
        or taken_over
    )


def _has_reported_comparison(
    comparison: ComparisonRun | None, number: int, executor: ExecutorName
) -> bool:
    return (
        comparison is not None
        and comparison.result is not None
        and (comparison_replica_number(comparison), comparison.executor) == (number, executor)
    )
