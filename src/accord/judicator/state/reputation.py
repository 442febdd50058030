"""Track the reliability of each executor from the changes of tasks.

A *reputation event*, such as a valid result, an error or a timeout, takes effect at once in this
judicator (scheduler process). Events are stored in bulk, negative ones sooner. After a conflict
they are applied again to what the other judicator wrote. A crash loses the last few seconds.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from accord import logs
from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.core.model.task import Task
from accord.core.scheduling import reputation
from accord.core.scheduling.executor import Credit, Executor, Reputation, compute_reputation
from accord.core.scheduling.reputation import (
    ANY_TASK_CLASS,
    MAX_CLASSES_PER_EXECUTOR,
    Reliability,
    ReputationEvent,
    ReputationEventKind,
    TrustPolicy,
    apply_reputation_event,
    reputation_events,
)
from accord.judicator.state.executor_sessions import ExecutorCache
from accord.ports.assimilator import AUDIT_ASSIMILATOR
from accord.ports.store import Store

MAX_FLUSH_ATTEMPTS = 20
"""After this many conflicts a record is left to the next pass."""

MIN_EARLY_FLUSH_INTERVAL_SECONDS = 1.0
"""Limits the flushes triggered by negative events, because each reads all records."""

# A tuple, because hashing enum members for a set lookup is slower.
_POSITIVE_KINDS = (
    ReputationEventKind.SUCCESS,
    ReputationEventKind.VALID,
    ReputationEventKind.CONFIRMED,
    ReputationEventKind.EXCUSED,
)
_RecordKey = tuple[ExecutorName, str]
_TimedEvent = tuple[ReputationEvent, float]
"""A reputation event and when it happened."""

_log = logs.get_logger("judicator")


class AuditTrigger(msgspec.Struct, frozen=True, kw_only=True):
    """The reason for an audit, in which other executors rerun a task.

    A trusted executor has returned an invalid result for a task that would accept its result
    unverified.
    """

    task: TaskId
    executor: ExecutorName
    checked: int
    """The executor's count of confirmed results before this one. Restored if the audit finds the
    result correct.
    """


class _CachedRecord:
    """One executor's record for one task class (usually a language). Guarded by the lock of
    ``ReputationTracker``.
    """

    def __init__(self, stored: Reliability | None, default: Reliability) -> None:
        self.stored = stored
        """The record as last read from the store."""
        self.record = stored or default
        """The record with the first ``applied_count`` events applied."""
        self.pending_events: list[_TimedEvent] = []
        """The events that are not stored yet, in order."""
        self.applied_count = 0


class _PendingCredit:
    """Credit (normalized CPU seconds of valid results) that is not stored yet."""

    def __init__(self) -> None:
        self.users: dict[str, float] = {}
        self.owners: dict[str, float] = {}

    def add(self, user: UserName, event: ReputationEvent) -> None:
        _add_amount(self.users, user, event.credit)
        if event.owner:
            _add_amount(self.owners, event.owner, event.credit)

    def merge(self, other: _PendingCredit) -> None:
        for totals, other_totals in ((self.users, other.users), (self.owners, other.owners)):
            for name, amount in other_totals.items():
                _add_amount(totals, name, amount)


def _add_amount(sums: dict[str, float], name: str, amount: float) -> None:
    sums[name] = sums.get(name, 0.0) + amount


class ReputationTracker:
    """Keeps the reliability records of executors. As a periodic job, flushes them to the store."""

    name = "reputation"
    interval_seconds = 0.0

    def __init__(
        self,
        store: Store,
        executors: ExecutorCache,
        policy: TrustPolicy,
        request_flush: Callable[[], None],
    ) -> None:
        self.policy = policy
        self._store = store
        self._executors = executors
        self._request_flush = request_flush
        self._lock = threading.Lock()
        self._flush_lock = threading.Lock()
        self._records: dict[_RecordKey, _CachedRecord] = {}
        self._classes_by_executor: dict[ExecutorName, set[str]] = {}
        self._flush_requested_at = -math.inf
        self._pending_credit = _PendingCredit()
        self._audit_triggers: list[AuditTrigger] = []

    def observe_change(self, before: Task, after: Task, now: float) -> None:
        """Record the reputation events of a task change. Call this only for changes that were stored."""
        if after.replicas is before.replicas:
            return
        events = reputation_events(before, after)
        if not events:
            return
        task_class = reputation.task_class(after)
        has_negative = False
        with self._lock:
            for event in events:
                cached = self._records.get((event.executor, task_class))
                cached = cached or self._get_or_create(event.executor, task_class)
                if event.kind is ReputationEventKind.INVALID and not self._triage_invalid_result(
                    cached, event, after
                ):
                    continue
                cached.pending_events.append((event, now))
                if event.credit:
                    self._pending_credit.add(after.user, event)
                has_negative = has_negative or event.kind not in _POSITIVE_KINDS
            should_flush = (
                has_negative and now >= self._flush_requested_at + MIN_EARLY_FLUSH_INTERVAL_SECONDS
            )
            if should_flush:
                self._flush_requested_at = now
        if should_flush:
            self._request_flush()

    def take_audit_triggers(self) -> list[AuditTrigger]:
        """Return and clear the invalid results that call for an audit."""
        with self._lock:
            triggers, self._audit_triggers = self._audit_triggers, []
            return triggers

    def record_audit_failure(self, executor: ExecutorName, task: Task) -> None:
        """Record that an audit found the executor's result of this task wrong."""
        task_class = reputation.task_class(task)
        suspects = reputation.suspects_of(task)
        kind = ReputationEventKind.INVALID
        self._record_event(executor, task_class, kind, adaptive=True, suspects=suspects)

    def acquit(self, executor: ExecutorName, task_class: str, checked: int) -> None:
        """Restore the executor's count of confirmed results, after an audit found its result correct."""
        self._record_event(executor, task_class, ReputationEventKind.ACQUITTED, count=checked)

    def _record_event(
        self, executor: ExecutorName, task_class: str, kind: ReputationEventKind, **fields: Any
    ) -> None:
        event = ReputationEvent(executor=executor, kind=kind, number=0, **fields)
        now = self._store.now()
        with self._lock:
            self._get_or_create(executor, task_class).pending_events.append((event, now))

    def record_sent(self, executor: ExecutorName, task_class: str, count: int, now: float) -> None:
        """Record that ``count`` replicas of a task class were sent to the executor."""
        event = ReputationEvent(
            executor=executor, kind=ReputationEventKind.SENT, number=0, count=count
        )
        with self._lock:
            self._get_or_create(executor, task_class).pending_events.append((event, now))

    def release(self, executor: ExecutorName) -> None:
        """End the executor's automatic quarantines and back-offs. Flushes before it returns."""
        self._record_for_all_classes(executor, ReputationEventKind.RELEASED)

    def reset(self, executor: ExecutorName) -> None:
        """Reset an executor's records, because a different machine or installation now uses its
        name. Flushes before it returns.
        """
        self._record_for_all_classes(executor, ReputationEventKind.RESET)

    def _record_for_all_classes(self, executor: ExecutorName, kind: ReputationEventKind) -> None:
        event = ReputationEvent(executor=executor, kind=kind, number=0)
        now = self._store.now()
        with self._lock:
            for task_class in self._classes_by_executor.get(executor, ()):
                self._records[executor, task_class].pending_events.append((event, now))
        self.flush()

    def forget(self, executor: ExecutorName) -> None:
        """Drop the cached records of an executor that was removed from the store."""
        with self._lock:
            self._drop(
                [
                    (executor, task_class)
                    for task_class in self._classes_by_executor.get(executor, ())
                ]
            )

    def get_record(self, executor: ExecutorName, task_class: str) -> Reliability:
        with self._lock:
            cached = self._records.get((executor, task_class))
            if cached is None and self._is_at_class_limit(executor):
                cached = self._records.get((executor, ANY_TASK_CLASS))
            if cached is None:
                return Reliability(executor=executor, task_class=task_class)
            return self._current_record(cached)

    def has_valid_result(self, executor: ExecutorName) -> bool:
        """Return whether one of the executor's results earned credit or was confirmed by others."""
        with self._lock:
            records = (
                self._current_record(self._records[executor, task_class])
                for task_class in self._classes_by_executor.get(executor, ())
            )
            return any(record.credit or record.confirmed_results for record in records)

    def reputations(self, executor: Executor, now: float) -> tuple[Reputation, ...]:
        """Return the executor's reputation for each task class that it has run, sorted by class name."""
        with self._lock:
            classes = sorted(self._classes_by_executor.get(executor.name, ()))
            records = [
                self._current_record(self._records[executor.name, task_class])
                for task_class in classes
            ]
        return tuple(compute_reputation(r, self.policy, executor.info.slots, now) for r in records)

    def _triage_invalid_result(
        self, cached: _CachedRecord, event: ReputationEvent, task: Task
    ) -> bool:
        """Return whether an invalid result counts against its executor, and queue an audit if one is due.

        The results of audit tasks do not count here; the audit evaluates them.
        """
        if task.spec.assimilate.handler == AUDIT_ASSIMILATOR:
            return False
        record = self._current_record(cached)
        if event.adaptive and reputation.is_trusted(record, self.policy):
            trigger = AuditTrigger(
                task=task.id, executor=event.executor, checked=record.confirmed_results
            )
            self._audit_triggers.append(trigger)
        return True

    def _get_or_create(self, executor: ExecutorName, task_class: str) -> _CachedRecord:
        cached = self._records.get((executor, task_class))
        if cached is None:
            if task_class != ANY_TASK_CLASS and self._is_at_class_limit(executor):
                return self._get_or_create(executor, ANY_TASK_CLASS)
            cached = self._insert(Reliability(executor=executor, task_class=task_class), None)
        return cached

    def _is_at_class_limit(self, executor: ExecutorName) -> bool:
        return len(self._classes_by_executor.get(executor, ())) >= MAX_CLASSES_PER_EXECUTOR

    def _insert(self, default: Reliability, stored: Reliability | None) -> _CachedRecord:
        key = (default.executor, default.task_class)
        cached = self._records[key] = _CachedRecord(stored, default)
        self._classes_by_executor.setdefault(default.executor, set()).add(default.task_class)
        return cached

    def _drop(self, keys: Sequence[_RecordKey]) -> None:
        for key in keys:
            del self._records[key]
            self._classes_by_executor[key[0]].discard(key[1])
            if not self._classes_by_executor[key[0]]:
                del self._classes_by_executor[key[0]]

    def _current_record(self, cached: _CachedRecord) -> Reliability:
        if cached.applied_count < len(cached.pending_events):
            cached.record = self._apply_events(
                cached.record, cached.pending_events[cached.applied_count :]
            )
            cached.applied_count = len(cached.pending_events)
        return cached.record

    def _apply_events(self, record: Reliability, events: Sequence[_TimedEvent]) -> Reliability:
        for event, now in events:
            record = apply_reputation_event(record, event, self.policy, now)
        return record

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Flush. Returns 0, to wait for the next interval."""
        self.flush()
        return 0

    def flush(self) -> None:
        """Store the pending events and credit, and load what other judicators have stored."""
        with self._flush_lock:
            for _ in range(MAX_FLUSH_ATTEMPTS):
                stored_records = {(r.executor, r.task_class): r for r in self._store.reliability()}
                if self._try_write(stored_records):
                    break
            else:
                _log.warning(
                    "Reliability records were not stored: too many conflicts",
                    extra={"action": "reputation_write_failed"},
                )
            self._write_credit()

    def _try_write(self, stored_records: Mapping[_RecordKey, Reliability]) -> bool:
        """Make one attempt to store the changed records. Return whether there was no conflict."""
        with self._lock:
            self._rebase(stored_records)
            writes = [
                (cached, len(cached.pending_events), self._current_record(cached), cached.stored)
                for cached in self._records.values()
                if cached.pending_events
            ]
        if not writes:
            return True
        successes = self._store.put_reliability([(new, old) for _, _, new, old in writes])
        with self._lock:
            for (cached, event_count, new, _), ok in zip(writes, successes, strict=True):
                if ok:
                    cached.stored = new
                    del cached.pending_events[:event_count]
                    cached.applied_count -= event_count
        return all(successes)

    def _rebase(self, stored_records: Mapping[_RecordKey, Reliability]) -> None:
        """Make the stored records the base to which the pending events apply."""
        for key, record in stored_records.items():
            cached = self._records.get(key) or self._insert(record, record)
            if cached.stored != record:
                cached.stored = cached.record = record
                cached.applied_count = 0
        self._drop(
            [key for key in self._records if key not in stored_records and self._is_obsolete(key)]
        )

    def _is_obsolete(self, key: _RecordKey) -> bool:
        return self._records[key].stored is not None or self._executors.get(key[0]) is None

    def _write_credit(self) -> None:
        with self._lock:
            credit, self._pending_credit = self._pending_credit, _PendingCredit()
        if not credit.users and not credit.owners:
            return
        try:
            self._store.add_credit(Credit(users=credit.users, owners=credit.owners))
        except BaseException:
            with self._lock:
                self._pending_credit.merge(credit)
            raise
