"""One turn of the scheduler loop: ``(state, messages, now) -> (loads, writes, replies)``.

A turn applies the messages that have arrived, matches pending replicas with free capacity, and returns
all changes as one commit. The replies are valid only once that commit has succeeded. If it fails, the
``Scheduler`` must be discarded, because its memory is then ahead of the store.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, assert_never, cast

import msgspec
from msgspec.structs import replace

from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.status import is_done
from accord.core.model.errors import AccordError, Corrupt, InvalidTransition, NotFound
from accord.core.model.ids import BatchId, ExecutorName, TaskId, UserName
from accord.core.model.policy import Policy
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor, LeaseTimeouts
from accord.core.scheduling.reputation import Reliability, TrustPolicy
from accord.judicator.scheduler import messages as m
from accord.judicator.scheduler.dispatch import Dispatcher
from accord.judicator.scheduler.executors import ExecutorChange, ExecutorTable
from accord.judicator.scheduler.loads import (
    LoadBatch,
    LoadBatchByKey,
    Loading,
    LoadPoolAssignments,
    LoadQueues,
)
from accord.judicator.scheduler.messages import Conditions, Message, R, Ticket, UpdateResult
from accord.judicator.scheduler.reputation import AuditTrigger, ReputationBook
from accord.judicator.scheduler.tasks import IdempotencyKey, TaskTable
from accord.ports.store import Writes

SWEEP_INTERVAL_SECONDS = 0.5
"""How often leases are checked, and withheld tasks are offered again."""
QUEUE_SCAN_INTERVAL_SECONDS = 30.0
"""How often the store's queues are compared with those in memory. After the first time this finds
nothing, unless a read during a failover of the store was out of date.
"""
MIN_OUTAGE_SECONDS = 3.0
"""A gap between two turns counts as an outage if it exceeds both this and half a lease."""


class Rules(msgspec.Struct, frozen=True, kw_only=True):
    """The settings by which the scheduler decides."""

    policy: Policy = Policy()
    trust: TrustPolicy = TrustPolicy()
    lease: LeaseTimeouts = LeaseTimeouts()
    min_isolation: str


class Carryover(msgspec.Struct, frozen=True, kw_only=True):
    """What survives a failed turn. Otherwise repeated failures would renew a dead executor's lease."""

    usage: Mapping[tuple[str, UserName], float] = {}
    """The fair-share usage by pool and user, in slot-seconds."""
    up_since: float | None = None
    last_turn_at: float | None = None
    last_reports: Mapping[ExecutorName, float] = {}


class TurnResult(msgspec.Struct, frozen=True, kw_only=True):
    """What a turn has decided."""

    writes: Writes
    replies: Sequence[tuple[Ticket, object]]
    """For each answered message, its result or an AccordError."""
    postponed_count: int
    """The number of messages, at the end, that were not looked at. They belong into the next turn."""
    task_changes: Sequence[tuple[Task, Task]]
    """Each step by which an existing task has changed, in order."""
    executor_changes: Sequence[ExecutorChange]
    audit_triggers: Sequence[AuditTrigger]
    refusals: Sequence[tuple[ExecutorName, TaskId, str]]
    """The completions that were refused, with the reasons."""
    errors: Sequence[InvalidTransition]


class _Waiter(msgspec.Struct, frozen=True):
    ticket: Ticket
    deadline: float


class Scheduler:
    """The leader's memory, and the decisions that change it.

    It starts from the stored executors and their reliability, and loads tasks as it needs them.

    Args:
        draw_random: Returns a random number in [0, 1).
    """

    def __init__(
        self,
        executors: Iterable[Executor],
        reliability: Iterable[Reliability],
        rules: Rules,
        draw_random: Callable[[], float],
        now: float,
        carryover: Carryover = Carryover(),
    ) -> None:
        executors = [
            replace(e, last_report=max(e.last_report, carryover.last_reports.get(e.name, 0.0)))
            for e in executors
        ]
        self.executors = ExecutorTable(executors, rules.lease, carryover.up_since or now)
        self.reputations = ReputationBook(reliability, rules.trust, self.executors.records)
        self.tasks = TaskTable(rules.policy, self.executors.benchmarks, self._observe_change)
        self._dispatcher = Dispatcher(
            self.tasks,
            self.executors,
            self.reputations,
            rules.policy,
            rules.min_isolation,
            self._reply,
            draw_random,
        )

        for (pool, user), slot_seconds in carryover.usage.items():
            self._dispatcher.charge_usage(pool, user, slot_seconds, now)

        self.earliest_deadline = math.inf
        """When the first open report or waiter must be answered."""
        self._outage_gap = max(rules.lease.lease / 2, MIN_OUTAGE_SECONDS)
        self._last_turn_at = carryover.last_turn_at or now
        self._next_sweep_at = now
        self._next_scan_at = now

        self._waiters: dict[TaskId, list[_Waiter]] = {}
        self._wait_deadlines: list[tuple[float, TaskId]] = []
        """A heap of the waiters' deadlines, including some that have had their reply."""

        self._replies: list[tuple[Ticket, object]] = []
        self._additions: list[tuple[Ticket, list[Task]]] = []
        """The replies to ``AddTasks``, which wait until the tasks may have been assigned."""
        self._task_changes: list[tuple[Task, Task]] = []
        self._batches: dict[BatchId, Batch] = {}
        self._added_batches: set[BatchId] = set()
        self._purged_batches: list[BatchId] = []
        self._corrections: dict[BatchId, Mapping[str, int]] = {}

    @property
    def open_count(self) -> int:
        """The runs in progress plus the tasks that someone waits for: a measure of the load."""
        return self._dispatcher.run_count + len(self._waiters)

    @property
    def has_work_left(self) -> bool:
        """True if another turn is due at once."""
        return self._dispatcher.has_work_left

    def take_turn(
        self, messages: Sequence[tuple[Ticket, Message[Any]]], conditions: Conditions, now: float
    ) -> Loading[TurnResult]:
        """Decide one turn. A message that raises an AccordError gets it as its reply.

        Call this at least every ``SWEEP_INTERVAL_SECONDS``, and at ``earliest_deadline``.
        """
        if now - self._last_turn_at > self._outage_gap:
            self.executors.up_since = now
        self._last_turn_at = now
        self._dispatcher.set_conditions(conditions)
        if now >= self._next_scan_at or self.tasks.queues.needs_discovery:
            self._next_scan_at = now + QUEUE_SCAN_INTERVAL_SECONDS
            self._dispatcher.set_pools((yield LoadPoolAssignments()))
            self.tasks.queues.discover((yield LoadQueues()))

        postponed_count = yield from self._handle_messages(messages, now)
        if now >= self._next_sweep_at:
            self._next_sweep_at = now + SWEEP_INTERVAL_SECONDS
            self._dispatcher.expire(now)
            self._dispatcher.offer_all_queues()
        yield from self._dispatcher.end_lost_runs(now)
        yield from self._dispatcher.assign(now)
        self._dispatcher.respond(now)
        yield from self._expire_waiters(now)
        self.earliest_deadline = min(self._dispatcher.next_deadline(), self._next_wait_deadline())
        return self._end_turn(postponed_count)

    def carry_over(self) -> Carryover:
        """Return what the next ``Scheduler`` of this term should know, because the store does not."""
        executors = self.executors
        return Carryover(
            usage=self._dispatcher.list_past_usage(),
            up_since=executors.up_since,
            last_turn_at=self._last_turn_at,
            last_reports={name: executors.last_report(e) for name, e in executors.records.items()},
        )

    def _handle_messages(
        self, messages: Sequence[tuple[Ticket, Message[Any]]], now: float
    ) -> Loading[int]:
        """Return the number of messages at the end for which the turn has no room."""
        yield from self._load_keys(message for _, message in messages)
        for index, (ticket, message) in enumerate(messages):
            if self.tasks.is_turn_full:
                return len(messages) - index
            try:
                yield from self._handle(ticket, cast("m.KnownMessage", message), now)
            except AccordError as error:
                self._reply(ticket, error)
            self.tasks.trim()
        return 0

    def _load_keys(self, messages: Iterable[Message[Any]]) -> Loading[None]:
        """Look up the idempotency keys of all messages at once."""
        tasks = [
            task
            for message in messages
            if isinstance(message, m.AddTasks)
            for task in message.tasks
        ]
        with suppress(Corrupt):  # each message then loads its own, so that it fails alone
            yield from self.tasks.load_keys(_keys_of(tasks))

    def _reply(self, ticket: Ticket, result: object) -> None:
        self._replies.append((ticket, result))

    def _answer(self, ticket: Ticket, _message: Message[R], result: R) -> None:
        """Reply with a result. The message is passed so that mypy checks the result's type."""
        self._reply(ticket, result)

    def _handle(self, ticket: Ticket, message: m.KnownMessage, now: float) -> Loading[None]:
        match message:
            case m.HandleReport():
                yield from self._dispatcher.handle_report(ticket, message, now)
            case m.AddTasks():
                self._additions.append((ticket, (yield from self._add_tasks(message, now))))
            case m.WaitForTask():
                yield from self._wait_for_task(ticket, message, now)
            case m.ApplyEvents():
                self._answer(ticket, message, (yield from self._apply_events(message, now)))
            case m.PurgeTasks():
                self._answer(ticket, message, (yield from self._purge_tasks(message, now)))
            case m.FollowTask():
                yield from self._dispatcher.follow(message.id, now)
                self._answer(ticket, message, None)
            case m.AddBatch() | m.UpdateBatch() | m.PurgeBatch() | m.CorrectCounters():
                yield from self._change_batch(ticket, message, now)
            case m.ReloadPools():
                self._dispatcher.set_pools((yield LoadPoolAssignments()))
                self._answer(ticket, message, None)
            case m.ForgetExecutor():
                self._answer(
                    ticket,
                    message,
                    (yield from self._dispatcher.forget_executor(message.name, now)),
                )
            case _:
                self._change_records(ticket, message, now)

    # -- tasks ---------------------------------------------------------------------------

    def _add_tasks(self, message: m.AddTasks, now: float) -> Loading[list[Task]]:
        existing = yield from self.tasks.load_keys(_keys_of(message.tasks))
        stored = []
        new_tasks = []
        for index, task in enumerate(message.tasks):
            first = task if task.key is None else existing.setdefault((task.user, task.key), task)
            if first is task:
                new_tasks.append(task)
            else:
                message.check_duplicate(index, first)
            stored.append(first)
        self.tasks.add(new_tasks, now)
        return stored

    def _apply_events(
        self, message: m.ApplyEvents, now: float
    ) -> Loading[dict[TaskId, UpdateResult]]:
        ids = [*message.events]
        results: dict[TaskId, UpdateResult] = {}

        def apply(index: int, task: Task | None) -> None:
            decided, refusals = (
                self.tasks.apply(task, message.events[task.id], now) if task else (None, ())
            )
            results[ids[index]] = UpdateResult(task=decided, refusals=refusals)

        yield from self.tasks.visit(ids, apply)
        return results

    def _purge_tasks(self, message: m.PurgeTasks, now: float) -> Loading[list[bool]]:
        existed: list[bool] = []

        def purge(_index: int, task: Task | None) -> None:
            existed.append(task is not None)
            if task:
                self.tasks.purge(task, now)

        yield from self.tasks.visit(message.ids, purge)
        return existed

    def _observe_change(self, before: Task | None, after: Task | None, now: float) -> None:
        if before is None:
            return  # a new task has neither runs nor waiters
        self._dispatcher.observe_change(before, after, now)
        if after is not None:
            self._task_changes.append((before, after))
            if after.replicas is not before.replicas:
                self.reputations.observe_change(before, after, now)
        if before.id in self._waiters and (after is None or is_done(after)):
            for waiter in self._waiters.pop(before.id):
                self._reply(waiter.ticket, after or _not_found(before.id))

    # -- waiting for tasks ---------------------------------------------------------------

    def _wait_for_task(self, ticket: Ticket, message: m.WaitForTask, now: float) -> Loading[None]:
        task = (yield from self.tasks.load([message.id])).get(message.id)
        if task is None or is_done(task):
            self._reply(ticket, task or _not_found(message.id))
        else:
            self._waiters.setdefault(task.id, []).append(_Waiter(ticket, now + message.seconds))
            heapq.heappush(self._wait_deadlines, (now + message.seconds, task.id))

    def _next_wait_deadline(self) -> float:
        while self._wait_deadlines and self._wait_deadlines[0][1] not in self._waiters:
            heapq.heappop(self._wait_deadlines)
        return self._wait_deadlines[0][0] if self._wait_deadlines else math.inf

    def _expire_waiters(self, now: float) -> Loading[None]:
        while self._next_wait_deadline() <= now:
            task_id = heapq.heappop(self._wait_deadlines)[1]
            task = (yield from self.tasks.load([task_id])).get(task_id)
            waiters = self._waiters.pop(task_id)
            for waiter in waiters:
                if waiter.deadline <= now:
                    self._reply(waiter.ticket, task or _not_found(task_id))
                else:
                    self._waiters.setdefault(task_id, []).append(waiter)

    # -- batches -------------------------------------------------------------------------

    def _change_batch(
        self,
        ticket: Ticket,
        message: m.AddBatch | m.UpdateBatch | m.PurgeBatch | m.CorrectCounters,
        now: float,
    ) -> Loading[None]:
        match message:
            case m.AddBatch():
                self._answer(ticket, message, (yield from self._add_batch(message.batch)))
            case m.UpdateBatch():
                self._answer(ticket, message, (yield from self._update_batch(message, now)))
            case m.PurgeBatch():
                self._purged_batches.append(message.id)
                self._answer(ticket, message, None)
            case m.CorrectCounters():
                self._corrections[message.id] = message.drift
                self._answer(ticket, message, None)

    def _add_batch(self, batch: Batch) -> Loading[Batch]:
        if batch.key is not None:
            key = batch.user, batch.key
            changed = (other for other in self._batches.values() if (other.user, other.key) == key)
            existing: Batch | None = next(changed, None) or (yield LoadBatchByKey(*key))
            if existing is not None:
                return existing
        self._batches[batch.id] = batch
        self._added_batches.add(batch.id)
        return batch

    def _update_batch(self, message: m.UpdateBatch, now: float) -> Loading[bool]:
        batch = message.batch
        if batch.id in self._batches or batch.id in self._purged_batches:
            return False  # the sender cannot have seen the change of this turn
        stored: Batch | None = yield LoadBatch(batch.id)
        if stored is None or stored.version != batch.version:
            return False
        tasks = {task.id: task for task in reversed(message.tasks)}
        existing = yield from self.tasks.load(tasks)
        self.tasks.add([task for task in reversed(tasks.values()) if task.id not in existing], now)
        self._batches[batch.id] = replace(batch, version=batch.version + 1)
        return True

    # -- executors -----------------------------------------------------------------------

    def _change_records(
        self,
        ticket: Ticket,
        message: m.Disconnect
        | m.ChangeExecutor
        | m.RecordReputation
        | m.FlushRecords
        | m.ChargeUsage
        | m.RecordTransfers,
        now: float,
    ) -> None:
        match message:
            case m.Disconnect():
                self._dispatcher.disconnect(message, now)
                self._answer(ticket, message, None)
            case m.ChangeExecutor():
                self._answer(ticket, message, self._dispatcher.change_executor(message, now))
            case m.RecordReputation():
                self.reputations.record(message.task_class, message.event, now)
                self._answer(ticket, message, None)
            case m.FlushRecords():
                self.reputations.request_flush()
                self._answer(ticket, message, self._dispatcher.take_report_times())
            case m.ChargeUsage():
                pool = self.tasks.pools.find_pool(message.user)
                self._dispatcher.charge_usage(pool, message.user, message.slot_seconds, now)
                self._answer(ticket, message, None)
            case m.RecordTransfers():
                self._dispatcher.record_transfers(message.transfers)
                self._answer(ticket, message, None)
            case _:
                assert_never(message)

    # -- the end of a turn ---------------------------------------------------------------

    def _end_turn(self, postponed_count: int) -> TurnResult:
        for ticket, tasks in self._additions:
            self._reply(ticket, [self.tasks.peek(task.id) or task for task in tasks])

        executor_changes = self.executors.take_changes()
        result = TurnResult(
            writes=self._collect_writes(executor_changes),
            replies=self._replies,
            postponed_count=postponed_count,
            task_changes=self._task_changes,
            executor_changes=executor_changes,
            audit_triggers=self.reputations.take_audit_triggers(),
            refusals=self._dispatcher.take_refusals(),
            errors=self.tasks.take_errors(),
        )

        self._replies = []
        self._additions = []
        self._task_changes = []
        self._batches = {}
        self._added_batches = set()
        self._purged_batches = []
        self._corrections = {}
        return result

    def _collect_writes(self, changes: Sequence[ExecutorChange]) -> Writes:
        added, updated, purged = self.tasks.end_turn()
        reliability, credit = self.reputations.end_turn()
        records = self.executors.records
        changed = {after.name: None for _, after in changes if after and after.name in records}

        return Writes(
            added=tuple(added),
            updated=tuple(updated),
            purged=tuple(purged),
            added_batches=tuple(b for b in self._batches.values() if b.id in self._added_batches),
            updated_batches=tuple(
                b for b in self._batches.values() if b.id not in self._added_batches
            ),
            purged_batches=tuple(self._purged_batches),
            corrections=self._corrections,
            forgotten_executors=tuple(
                before.name for before, after in changes if before and not after
            ),
            executors=tuple(records[name] for name in changed),
            reliability=tuple(reliability),
            credit=credit,
        )


def _keys_of(tasks: Iterable[Task]) -> list[IdempotencyKey]:
    return [(task.user, task.key) for task in tasks if task.key is not None]


def _not_found(task_id: TaskId) -> NotFound:
    return NotFound(f"There is no task {task_id}.", id=task_id)
