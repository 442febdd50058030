"""Handle the executors' reports: take their results, give them work, and tell them what to stop.

A report stays open until there is news for its executor, its wait is over, or the next one arrives. Its
cost depends on what has changed, not on how many runs the executor holds.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from accord.core.lifecycle.events import Delayed, Lost, Transferring
from accord.core.lifecycle.transitioner import (
    MAX_DEADLINE_FACTOR,
    extended_deadline,
    find_transfer_extension,
)
from accord.core.model.errors import AccordError, Corrupt, Invalid, NotRegistered, Superseded
from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.core.model.policy import Policy
from accord.core.model.serialization import finite_or_zero
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor, ExecutorState
from accord.core.scheduling.matching import (
    ExecutorResources,
    Resources,
    accepts_work,
    free_resources,
)
from accord.core.scheduling.pools import PoolAssignments
from accord.core.scheduling.reputation import ReputationEventKind, task_class
from accord.judicator.scheduler.assignment import (
    ReplicaClaimer,
    count_assignment_bytes,
    make_assignment,
)
from accord.judicator.scheduler.evaluator import Evaluator
from accord.judicator.scheduler.executors import ExecutorTable
from accord.judicator.scheduler.loads import Loading
from accord.judicator.scheduler.messages import (
    ChangeExecutor,
    Conditions,
    Disconnect,
    HandleReport,
    ReplicaKey,
    Ticket,
)
from accord.judicator.scheduler.reconciliation import (
    Run,
    detach_event,
    has_come_back,
    list_runs,
    needs_no_more_results,
    read_run_seconds,
    runs_on_executor,
    should_cancel_stray,
)
from accord.judicator.scheduler.reputation import ReputationBook
from accord.judicator.scheduler.sessions import HeldRun, OpenReport, Session
from accord.judicator.scheduler.tasks import TaskTable
from accord.ports.judicator import TransferProgress
from accord.ports.reports import HeldReplica, Report

MAX_REPORT_WAIT_SECONDS = 60.0
MIN_DELAYED_RUN_SECONDS = 15.0
"""An overloaded executor gets more time to report only for runs older than this. Extending the
deadlines of short runs would cost too many writes.
"""
DEADLINE_CHECK_SECONDS = 1.0
"""How often the deadlines of an overloaded executor's runs are checked."""
TRANSFER_STORE_SECONDS = 15.0
"""The time that a run earns by transfers is stored once it is this much, or its deadline is this close."""
FOLLOW_SECONDS = 90.0
"""How long a task counts as followed. A follower asks again within a minute."""
MAX_STRAYS = 256
"""Of the runs that an executor lists and the store does not have on it, no more are looked up."""
LOST_PAGE_SIZE = 200
MAX_LOST_PAGES_PER_TURN = 5
"""The runs of lost executors are ended in pages of ``LOST_PAGE_SIZE`` tasks, and this many per turn."""


class Dispatcher:
    """The scheduler's side of the report loop.

    Args:
        reply: Queues the reply to a message, which is sent after the commit.
        draw_random: Returns a random number in [0, 1).
    """

    def __init__(
        self,
        tasks: TaskTable,
        executors: ExecutorTable,
        reputations: ReputationBook,
        policy: Policy,
        min_isolation: str,
        reply: Callable[[Ticket, object], None],
        draw_random: Callable[[], float],
    ) -> None:
        self.conditions = Conditions()
        self._refusals: list[tuple[ExecutorName, TaskId, str]] = []
        """The completions that were refused in this turn, with the reasons."""
        self.run_count = 0
        """The number of runs in progress on executors with a session."""

        self._tasks = tasks
        self._executors = executors
        self._sessions = executors.sessions
        self._reputations = reputations
        self._policy = policy
        self._reply = reply
        self._min_isolation = min_isolation
        self._draw_random = draw_random

        self._claimers: dict[tuple[str, bool], ReplicaClaimer] = {}
        """By pool, and by whether the executors are volunteers'. Each has its own fair shares, so work on
        one group of executors does not count against a user's share of another.
        """

        self._waiting: dict[ExecutorName, Session] = {}
        """The sessions whose open report has capacity, longest waiting first."""
        self._waiting_without_workspaces: dict[ExecutorName, Session] = {}
        self._unserved: dict[ExecutorName, Session] = {}
        """The waiting sessions that have not been offered the queues yet."""
        self._touched: dict[ExecutorName, Session] = {}
        """The sessions that may have news."""
        self._deadlines: list[tuple[float, ExecutorName]] = []
        """A heap of the deadlines of open reports, including some that have had their response."""

        self._followed_until: dict[TaskId, float] = {}
        self._report_times: dict[ExecutorName, float] = {}
        self._lost = dict.fromkeys(
            name for name, e in executors.records.items() if e.state is ExecutorState.LOST
        )
        """The lost executors that may still have runs in the store."""

    def set_conditions(self, conditions: Conditions) -> None:
        if conditions != self.conditions:
            self.conditions = conditions
            for claimer in self._claimers.values():
                claimer.evaluator.shares.weights = conditions.weights
            self.offer_all_queues()

    def set_pools(self, assignments: PoolAssignments) -> None:
        """Follow these assignments from now on."""
        self._tasks.pools = assignments
        for executor in [*self._executors.records.values()]:
            if assignments.mark_executor(executor) is not executor:
                self._claimer_for(executor.name).evaluator.end_reservation(executor.name)
                self._put_executor(executor)
        self.offer_all_queues()

    def _claimer_for(self, name: ExecutorName) -> ReplicaClaimer:
        executor = self._executors.records[name]
        return self._ensure_claimer(executor.served_pool, is_public=executor.info.public)

    def _ensure_claimer(self, pool: str, *, is_public: bool = False) -> ReplicaClaimer:
        if (pool, is_public) not in self._claimers:
            evaluator = Evaluator(self._tasks.queues, self._policy, self._min_isolation, pool)
            evaluator.shares.weights = self.conditions.weights
            self._claimers[pool, is_public] = ReplicaClaimer(
                self._tasks,
                self._executors.records,
                self._reputations,
                evaluator,
                self._draw_random,
            )
        return self._claimers[pool, is_public]

    def charge_usage(self, pool: str, user: UserName, slot_seconds: float, now: float) -> None:
        """Add to a user's usage of the cluster's own executors that take a pool's work."""
        self._ensure_claimer(pool).evaluator.shares.charge(user, slot_seconds, now)

    def list_past_usage(self) -> dict[tuple[str, UserName], float]:
        """Return the slot-seconds of ended runs on the cluster's own executors, by pool and user."""
        return {
            (pool, user): slot_seconds
            for (pool, is_public), claimer in self._claimers.items()
            if not is_public
            for user, slot_seconds in claimer.evaluator.shares.past_usage().items()
        }

    # -- reports -------------------------------------------------------------------------

    def handle_report(self, ticket: Ticket, message: HandleReport, now: float) -> Loading[None]:
        """Apply a report, and leave it open. Raises the errors of ``ExecutorTable.admit``."""
        report = message.report
        executor = self._executors.admit(report, now)
        session = self._open_session(executor, now)
        # The list in a repeated report is out of date: the first copy may have been assigned more.
        is_repeated = report.sequence == session.last_sequence and session.is_reconciled
        session.last_sequence = report.sequence
        session.last_report = self._report_times[session.name] = now
        session.broken_since = None
        self._abort_report(session, Superseded(executor=session.name))
        session.confirm(report.last_response)

        acknowledged = yield from self._complete_runs(session, message, now)
        if report.held_replicas is not None and not is_repeated:
            yield from self._reconcile(session, report.held_replicas, acknowledged, now)
        yield from self._extend_deadlines(session, report, now)
        yield from self._extend_for_transfers(session, report, now)

        vacant = max(0, report.vacant) if session.is_reconciled else 0
        capacity = free_resources(executor.info, vacant, report.memory, report.reserved_disk)
        wait = min(max(finite_or_zero(report.wait), 0.0), MAX_REPORT_WAIT_SECONDS)
        open_report = OpenReport(ticket, report.sequence, capacity, now, now + wait)
        open_report.acknowledged = acknowledged
        yield from self._resend(session, open_report, executor)
        session.report = open_report
        self._touched[session.name] = session
        if open_report.capacity.slots > 0:
            self._waiting[session.name] = self._unserved[session.name] = session
            if not report.has_workspaces:
                self._waiting_without_workspaces[session.name] = session

    def _open_session(self, executor: Executor, now: float) -> Session:
        """Store the record of an executor that has reported, and return its session."""
        name = executor.name
        before = self._executors.records.get(name)
        session = self._sessions.get(name)
        if session and session.registration != executor.info.registration:
            self._end_session(session, Superseded(executor=name), now)
        self._put_executor(executor)
        if before and before.info.instance_key != executor.info.instance_key:
            self._reputations.record_for_all_classes(name, ReputationEventKind.RESET, now)
        if name not in self._sessions:
            self._lost.pop(name, None)  # reconciliation ends the runs that it no longer has
            self._sessions[name] = Session(name, executor.info.registration, now)
            self._sessions[name].predecessor = session.registration if session else None
            self._sessions[name].follows_drain = before is not None and before.is_drained
        return self._sessions[name]

    def _put_executor(self, executor: Executor) -> None:
        self._executors.put(self._tasks.pools.mark_executor(executor))
        if not accepts_work(executor) or executor.disk_full:
            self._claimer_for(executor.name).evaluator.end_reservation(executor.name)

    def _end_session(self, session: Session, error: AccordError, now: float) -> None:
        self._abort_report(session, error)
        self._claimer_for(session.name).evaluator.end_reservation(session.name)
        for key in [*session.runs]:
            self._remove_run(session, key, now)
        del self._sessions[session.name]

    def _abort_report(self, session: Session, error: AccordError) -> None:
        if session.report is not None:
            self._reply(session.report.ticket, error)
            session.report = None
            self._stop_waiting(session)

    def _stop_waiting(self, session: Session) -> None:
        self._waiting.pop(session.name, None)
        self._waiting_without_workspaces.pop(session.name, None)
        self._unserved.pop(session.name, None)

    def _complete_runs(
        self, session: Session, message: HandleReport, now: float
    ) -> Loading[tuple[ReplicaKey, ...]]:
        """Apply as many of the report's completions as fit the turn, and return their keys."""

        def complete(index: int, task: Task | None) -> None:
            key, event = message.completions[index]
            if task:
                _, refusals = self._tasks.apply(task, (event,), now)
                self._refusals += [(session.name, task.id, reason) for reason in refusals]
            else:
                self._remove_run(session, key, now)
            session.release(key)

        keys = tuple(key for key, _ in message.completions)
        count = yield from self._tasks.visit([task_id for task_id, _ in keys], complete)
        return keys[:count]

    def _reconcile(
        self,
        session: Session,
        held_replicas: Sequence[HeldReplica],
        finished: Iterable[ReplicaKey],
        now: float,
    ) -> Loading[None]:
        """Compare the runs that an executor lists with those that the store has for it."""
        listed = dict.fromkeys((held.task, held.number) for held in held_replicas)
        for key in finished:
            listed.pop(key, None)
        if not session.is_reconciled:
            for held_task in (yield from self._load_held(session.name, listed)):
                self._adopt_runs(session, held_task, now)
        missing = {key: held.run for key, held in session.runs.items() if key not in listed}
        strays = dict.fromkeys([key for key in listed if key not in session.runs][:MAX_STRAYS])
        yield from self._tasks.load([task_id for task_id, _ in (*strays, *missing)])

        for key, run in missing.items():
            task_id, _ = key
            if run.registration == session.registration:
                if key not in session.cancels:
                    session.unconfirmed[key] = None
            elif task := self._tasks.peek(task_id):
                lost = detach_event(run, was_draining=session.follows_drain)
                self._tasks.apply(task, (lost,), now)
        session.strays = set(strays)
        session.cancels = {
            key: first
            for key, first in session.cancels.items()
            if key in session.runs or key in strays
        }
        for task_id, number in strays:
            if should_cancel_stray(self._tasks.peek(task_id), number, session.name):
                session.cancel((task_id, number))
        session.is_reconciled = True

    def _load_held(self, name: ExecutorName, listed: Iterable[ReplicaKey]) -> Loading[list[Task]]:
        try:
            return (yield from self._tasks.load_held(name))
        except Corrupt:  # the deadlines of the runs that the executor lacks will end them
            ids = [task_id for task_id, _ in itertools.islice(listed, MAX_STRAYS)]
            return [*(yield from self._tasks.load(ids)).values()]

    def _adopt_runs(self, session: Session, task: Task, now: float) -> None:
        """Add runs that were assigned before this session began."""
        for run in runs_on_executor(task, session.name):
            key = task.id, run.number
            if key not in session.runs:
                self._add_run(session, task, run)
                slots = _measure(self._executors.records[session.name], task).slots
                shares = self._claimer_for(session.name).evaluator.shares
                shares.record_started(key, task.user, slots, min(run.sent_time, now))
            if needs_no_more_results(task):
                session.cancel(key)

    def _resend(self, session: Session, report: OpenReport, executor: Executor) -> Loading[None]:
        """Put the unconfirmed assignments into the response, as far as they fit."""
        for task_id, number in [*session.unconfirmed]:
            if report.remaining_bytes <= 0:
                break
            task = (yield from self._tasks.load([task_id])).get(task_id)
            if task is None:  # its document is damaged
                session.release((task_id, number))
                continue
            assignment = make_assignment(task, number, session.registration)
            report.add(
                assignment, _measure(executor, assignment.task), count_assignment_bytes(assignment)
            )

    def _extend_deadlines(self, session: Session, report: Report, now: float) -> Loading[None]:
        """Give long runs more time to report, because they wait for a CPU or for the blob store."""
        load = MAX_DEADLINE_FACTOR if self.conditions.has_blob_outage else report.load
        if load <= 1 or now < session.deadlines_checked_at + DEADLINE_CHECK_SECONDS:
            return
        session.deadlines_checked_at = now
        cutoff = now - MIN_DELAYED_RUN_SECONDS
        long_runs = [key for key, held in session.runs.items() if held.run.sent_time <= cutoff]
        yield from self._tasks.load([task_id for task_id, _ in long_runs])
        for task_id, number in long_runs:
            task = self._tasks.peek(task_id)
            replica = task.replica(number) if task else None
            if task and replica and extended_deadline(task, replica, load, self._policy):
                self._tasks.apply(task, (Delayed(number=number, load=load),), now)

    def record_transfers(self, transfers: Iterable[TransferProgress]) -> None:
        for transfer in transfers:
            if session := self._sessions.get(transfer.executor):
                session.transfers.record_progress(
                    transfer.name,
                    size=transfer.size,
                    # Each run may have to download a blob that is too large for the cache.
                    max_size=transfer.end_offset * len(session.runs),
                    min_rate=self._policy.min_transfer_rate,
                )

    def _extend_for_transfers(self, session: Session, report: Report, now: float) -> Loading[None]:
        """Give the runs that wait for transfers the time that the executor's progress has earned."""
        waits = {
            key: finite_or_zero(wait.seconds)
            for wait in report.transfer_waits
            if (key := (wait.task, wait.number)) in session.runs
        }
        if not waits:
            return

        earned = session.transfers.take_seconds(now)
        yield from self._tasks.load([task_id for task_id, _ in waits])
        for key, waited in waits.items():
            task_id, number = key
            task = self._tasks.peek(task_id)
            if task is None or (stored := find_transfer_extension(task, number)) is None:
                continue

            granted = session.transfer_delays.get(key, stored.delay) + earned
            delay = session.transfer_delays[key] = min(
                granted, waited, self._policy.max_transfer_delay
            )

            is_urgent = stored.deadline - now <= TRANSFER_STORE_SECONDS
            is_due = delay - stored.delay > (0.0 if is_urgent else TRANSFER_STORE_SECONDS)
            if is_due and not self._tasks.is_turn_full:
                self._tasks.apply(task, (Transferring(number=number, seconds=delay),), now)

    def take_refusals(self) -> list[tuple[ExecutorName, TaskId, str]]:
        """Return the completions that were refused since the last call, with the reasons."""
        refusals, self._refusals = self._refusals, []
        return refusals

    def take_report_times(self) -> dict[ExecutorName, float]:
        """Return when executors last reported, for those that have since the last call."""
        times, self._report_times = self._report_times, {}
        return times

    # -- changes of tasks ----------------------------------------------------------------

    def observe_change(self, before: Task | None, after: Task | None, now: float) -> None:
        """Update the sessions of the executors that have, or had, a run of a task that has changed."""
        task = after or before
        if task is None:
            return

        runs = list_runs(after) if after else []
        for run in list_runs(before) if before else ():
            session = self._sessions.get(run.executor)
            if session and run not in runs:
                key = task.id, run.number
                self._remove_run(
                    session,
                    key,
                    now,
                    is_handed_back=has_come_back(after, run),
                    run_seconds=read_run_seconds(after, run),
                )
                session.unconfirmed.pop(key, None)
                session.strays.add(key)
                self._check_stray(session, key, after)

        for run in runs:
            if session := self._sessions.get(run.executor):
                self._add_run(session, task, run)
                if needs_no_more_results(task):
                    self._cancel(session, (task.id, run.number))

        for replica in task.replicas:
            session = self._sessions.get(replica.executor) if replica.executor else None
            if session and (task.id, replica.number) in session.strays:
                self._check_stray(session, (task.id, replica.number), after)

    def _add_run(self, session: Session, task: Task, run: Run) -> None:
        key = task.id, run.number
        if key not in session.runs:
            session.runs[key] = HeldRun(run, task_class(task))
            session.strays.discard(key)
            session.transfers.allow_repeats()
            self.run_count += 1
            if task.id in self._followed_until:
                session.new_followers[task.id] = None

    def _remove_run(
        self,
        session: Session,
        key: ReplicaKey,
        now: float,
        *,
        is_handed_back: bool = False,
        run_seconds: float | None = None,
    ) -> None:
        if session.runs.pop(key, None):
            session.transfer_delays.pop(key, None)
            self.run_count -= 1
            self._tasks.queues.lanes.record_ended(
                key, now, is_handed_back=is_handed_back, run_seconds=run_seconds
            )
            # The executor may have served another pool when the run started.
            for claimer in self._claimers.values():
                claimer.evaluator.shares.record_ended(key, now, is_handed_back=is_handed_back)

    def _check_stray(self, session: Session, key: ReplicaKey, task: Task | None) -> None:
        _, number = key
        if should_cancel_stray(task, number, session.name):
            self._cancel(session, key)

    def _cancel(self, session: Session, key: ReplicaKey) -> None:
        session.cancel(key)
        self._touched[session.name] = session

    def follow(self, task_id: TaskId, now: float) -> Loading[None]:
        """Tell the task's executors, now and for ``FOLLOW_SECONDS``, that someone follows it."""
        task = (yield from self._tasks.load([task_id])).get(task_id)
        if task is None:
            return
        is_new = task_id not in self._followed_until
        self._followed_until[task_id] = now + FOLLOW_SECONDS
        for run in list_runs(task) if is_new else ():
            if session := self._sessions.get(run.executor):
                session.new_followers[task_id] = None
                self._touched[session.name] = session

    # -- changes of executors ------------------------------------------------------------

    def disconnect(self, message: Disconnect, now: float) -> None:
        session = self._sessions.get(message.executor)
        if session and session.registration == message.registration:
            session.broken_since = now
            # If the executor has moved to a follower, this makes it report again before it is lost.
            self._abort_report(session, Superseded(executor=session.name))

    def change_executor(self, message: ChangeExecutor, now: float) -> Executor:
        executor = message.change(self._executors.require(message.name))
        self._put_executor(executor)
        if message.ends_restrictions:
            self._reputations.record_for_all_classes(
                executor.name, ReputationEventKind.RELEASED, now
            )
        if session := self._waiting.get(executor.name):
            self._unserved[executor.name] = session
        return executor

    def forget_executor(self, name: ExecutorName, now: float) -> Loading[Executor]:
        executor = self._executors.require(name)
        if executor.state is not ExecutorState.LOST:
            raise Invalid(
                f"{name} is {executor.state} and cannot be forgotten. Only lost executors can be "
                "forgotten. Stop it first.",
                field="action",
            )
        yield from self._end_runs(name, 0, now)
        self._lost.pop(name, None)
        self._executors.forget(name)
        self._reputations.forget(name)
        return executor

    def expire(self, now: float) -> None:
        """Declare the executors lost whose lease has ended, and forget old followers."""
        for executor in self._executors.find_expired(now):
            session = self._sessions.get(executor.name)
            is_draining = executor.state is ExecutorState.DRAINING
            has_shut_down = executor.is_stopping and not (session and session.runs)
            lost = replace(
                executor,
                state=ExecutorState.LOST,
                departed=is_draining,
                died_draining=is_draining and not has_shut_down,
                last_report=self._executors.last_report(executor),
            )
            if session:
                self._end_session(session, NotRegistered(executor=executor.name), now)
            self._put_executor(lost)
            self._lost = {executor.name: None, **self._lost}
        self._followed_until = {id_: end for id_, end in self._followed_until.items() if end > now}

    def end_lost_runs(self, now: float) -> Loading[None]:
        """End some of the runs that lost executors have in the store."""
        for name in list(itertools.islice(self._lost, MAX_LOST_PAGES_PER_TURN)):
            if self._tasks.is_turn_full:
                break
            try:
                has_more = yield from self._end_runs(name, LOST_PAGE_SIZE, now)
            except Corrupt:  # the deadlines of the intact runs will end them
                has_more = False
            if not has_more:
                del self._lost[name]

    def _end_runs(self, name: ExecutorName, limit: int, now: float) -> Loading[bool]:
        """Return whether the executor may have more runs."""
        tasks = yield from self._tasks.load_held(name, limit)
        lost = Lost(executor=name, was_draining=self._executors.records[name].departed)
        ended = [self._tasks.apply(task, (lost,), now)[0] is not task for task in tasks]
        return any(ended)

    # -- the end of a turn ---------------------------------------------------------------

    def offer_all_queues(self) -> None:
        """Offer every queue again, because a rule that withheld tasks may have ended."""
        self._tasks.queues.woken.update(self._tasks.queues.oldest)

    def assign(self, now: float) -> Loading[None]:
        """Match pending replicas with the capacity of the open reports."""
        queues = self._tasks.queues
        for claimer in self._claimers.values():
            # Until its head is loaded a queue seems endless, so every executor would reserve for it.
            for key in claimer.evaluator.reserved_queues():
                with suppress(Corrupt):
                    yield from self._tasks.load_lanes(key)
                    for lane in [*queues.list_incomplete_lanes(key)]:
                        yield from self._tasks.load_head(key, lane, 1)
        queues.drop_empty()
        if queues.oldest and not self.conditions.is_disk_full:
            preferred = self._waiting_without_workspaces
            # Idle slots come before another executor's prefetching.
            for idle_slots_only in (True, False) if len(self._waiting) > 1 else (False,):
                # An exam ends the workspaces of its executor. Only the order of the offers avoids
                # that, so priorities and fair shares hold, and no slot stays idle.
                if queues.with_exams and len(preferred) < len(self._waiting):
                    yield from self._offer(preferred, now, idle_slots_only=idle_slots_only)
                yield from self._offer(self._waiting, now, idle_slots_only=idle_slots_only)
        if not self._tasks.is_turn_full:
            queues.woken.clear()
            self._unserved.clear()

    def _offer(
        self, sessions: Mapping[ExecutorName, Session], now: float, *, idle_slots_only: bool
    ) -> Loading[None]:
        queues = self._tasks.queues
        woken = itertools.takewhile(lambda _: queues.woken, sessions.values())
        unserved = (session for name, session in self._unserved.items() if name in sessions)
        for session in itertools.chain(woken, unserved):
            if self._tasks.is_turn_full or not queues.oldest:
                return
            report = session.report
            executor = self._executors.records[session.name]
            if report is None or not accepts_work(executor):
                continue
            slots = report.capacity.slots
            if idle_slots_only:
                slots = min(slots, executor.info.slots - len(session.runs))
            if slots > 0:
                claimer = self._claimer_for(session.name)
                yield from claimer.claim(session, report, slots, self.conditions.held_users, now)
                if report.assignments:
                    self._touched[session.name] = session

    def respond(self, now: float) -> None:
        """Answer the open reports that have news, or whose wait is over."""
        for session in self._touched.values():
            if (report := session.report) is None:
                continue
            if report.deadline <= now or session.has_news:
                self._respond(session, report, now)
            elif report.received_at == now:
                heapq.heappush(self._deadlines, (report.deadline, session.name))
        self._touched.clear()
        while self.next_deadline() <= now:
            session = self._sessions[heapq.heappop(self._deadlines)[1]]
            if session.report is not None:
                self._respond(session, session.report, now)

    def _respond(self, session: Session, report: OpenReport, now: float) -> None:
        self._reply(report.ticket, session.respond(report, now))
        self._stop_waiting(session)

    def next_deadline(self) -> float:
        """Return when the first open report must be answered, or infinity."""
        while self._deadlines:
            deadline, name = self._deadlines[0]
            session = self._sessions.get(name)
            if session and session.report and session.report.deadline == deadline:
                return deadline
            heapq.heappop(self._deadlines)
        return math.inf

    @property
    def has_work_left(self) -> bool:
        """True if the last turn was too short for everything that is due."""
        return bool(self._lost or self._unserved or self._tasks.queues.woken)


def _measure(executor: Executor, task: Task) -> Resources:
    """Return the resources that a task occupies on an executor."""
    info = executor.info
    return ExecutorResources(info.slots, info.cores, info.memory, info.disk).required_by(task.spec)
