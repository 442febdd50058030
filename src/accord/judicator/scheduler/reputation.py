"""The reliability of each executor, which follows from the changes of tasks.

An event that counts against an executor is stored with the change that caused it. The others are stored
every few seconds, so a crash loses some of those, and the credit of that time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable

import msgspec

from accord.core.grading.redaction import redact_credit
from accord.core.model.ids import ExecutorName, TaskId
from accord.core.model.task import Task
from accord.core.scheduling import reputation
from accord.core.scheduling.executor import Credit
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
from accord.ports.assimilator import AUDIT_ASSIMILATOR

# A tuple, because hashing enum members for a set lookup is slower.
_ROUTINE_KINDS = (
    ReputationEventKind.SENT,
    ReputationEventKind.SUCCESS,
    ReputationEventKind.VALID,
    ReputationEventKind.CONFIRMED,
    ReputationEventKind.EXCUSED,
)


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


class ReputationBook:
    """The reliability records of all executors, and the credit that is not stored yet."""

    def __init__(
        self, stored: Iterable[Reliability], policy: TrustPolicy, executors: Container[ExecutorName]
    ) -> None:
        self.policy = policy
        self.records: dict[ExecutorName, dict[str, Reliability]] = {}
        """The records by executor and task class."""
        self._audit_triggers: list[AuditTrigger] = []
        self._is_flush_due = False
        self._executors = executors
        self._unsaved: dict[tuple[ExecutorName, str], Reliability] = {}
        self._user_credit: defaultdict[str, float] = defaultdict(float)
        self._owner_credit: defaultdict[str, float] = defaultdict(float)
        for record in stored:
            self.records.setdefault(record.executor, {})[record.task_class] = record

    def get_record(self, executor: ExecutorName, task_class: str) -> Reliability:
        """Return the record that applies. An executor with too many classes has one for all the rest."""
        records = self.records.get(executor, {})
        if task_class not in records and len(records) >= MAX_CLASSES_PER_EXECUTOR:
            task_class = ANY_TASK_CLASS
        return records.get(task_class) or Reliability(executor=executor, task_class=task_class)

    def has_valid_result(self, executor: ExecutorName) -> bool:
        """Return whether one of the executor's results earned credit or was confirmed by others."""
        records = self.records.get(executor, {}).values()
        return any(record.credit or record.confirmed_results for record in records)

    def record(self, task_class: str, event: ReputationEvent, now: float) -> None:
        """Apply an event to the record of its executor, unless that was forgotten."""
        if event.executor not in self._executors:
            return
        before = self.get_record(event.executor, task_class)
        after = apply_reputation_event(before, event, self.policy, now)
        self.records.setdefault(after.executor, {})[after.task_class] = after
        self._unsaved[after.executor, after.task_class] = after
        self._is_flush_due = self._is_flush_due or event.kind not in _ROUTINE_KINDS

    def record_sent(self, executor: ExecutorName, task_class: str, count: int, now: float) -> None:
        """Record that ``count`` replicas of a task class were sent to the executor."""
        kind = ReputationEventKind.SENT
        self.record(
            task_class, ReputationEvent(executor=executor, kind=kind, number=0, count=count), now
        )

    def record_for_all_classes(
        self, executor: ExecutorName, kind: ReputationEventKind, now: float
    ) -> None:
        for task_class in [*self.records.get(executor, ())]:
            self.record(task_class, ReputationEvent(executor=executor, kind=kind, number=0), now)

    def observe_change(self, before: Task, after: Task, now: float) -> None:
        """Record the reputation events of a task's change, and note the results that call for an audit."""
        for event in reputation_events(before, after):
            task_class = reputation.task_class(after)
            if event.kind is ReputationEventKind.INVALID:
                if after.spec.assimilate.handler == AUDIT_ASSIMILATOR:
                    continue  # the audit evaluates its own results
                record = self.get_record(event.executor, task_class)
                if event.adaptive and reputation.is_trusted(record, self.policy):
                    checked = record.confirmed_results
                    trigger = AuditTrigger(task=after.id, executor=event.executor, checked=checked)
                    self._audit_triggers.append(trigger)
            if event.credit:  # users see the totals
                event = msgspec.structs.replace(event, credit=redact_credit(after, event.credit))
            self.record(task_class, event, now)
            if event.credit:
                self._user_credit[after.user] += event.credit
                if event.owner:
                    self._owner_credit[event.owner] += event.credit

    def forget(self, executor: ExecutorName) -> None:
        for task_class in self.records.pop(executor, ()):
            self._unsaved.pop((executor, task_class), None)

    def request_flush(self) -> None:
        """Make the next ``end_turn`` return all unsaved records and credit."""
        self._is_flush_due = True

    def take_audit_triggers(self) -> list[AuditTrigger]:
        """Return the audit triggers since the last call."""
        triggers, self._audit_triggers = self._audit_triggers, []
        return triggers

    def end_turn(self) -> tuple[list[Reliability], Credit]:
        """Return the records and the credit to store now."""
        if not self._is_flush_due:
            return [], Credit()
        self._is_flush_due = False
        records = [*self._unsaved.values()]
        credit = Credit(users=dict(self._user_credit), owners=dict(self._owner_credit))
        for unsaved in (self._unsaved, self._user_credit, self._owner_credit):
            unsaved.clear()
        return records, credit
