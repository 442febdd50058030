"""Connect the scheduler loop to the rest of the judicator: what it must know, and who observes it."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence

from accord.core.lifecycle.status import is_done
from accord.core.model.ids import BatchId, UserName
from accord.core.model.replica import Replica, ReplicaState
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor, ExecutorState
from accord.judicator.loop.runner import TurnListener
from accord.judicator.loop.watches import WatchRegistry, name_finishes
from accord.judicator.records.executors import ExecutorCache
from accord.judicator.records.result_blobs import ResultBlobs
from accord.judicator.records.storage_quota import StorageQuota
from accord.judicator.scheduler.messages import Conditions
from accord.judicator.scheduler.reputation import AuditTrigger
from accord.judicator.scheduler.turn import TurnResult
from accord.ports.blobs import BlobStore
from accord.system import logs

MAX_AUDIT_TRIGGERS = 10_000

_log = logs.get_logger("judicator")


class LoopListener(TurnListener):
    """Observes the turns of one judicator.

    Args:
        on_task_change: Called for each stored change, with the task before and after it and the time.
    """

    def __init__(
        self,
        blobs: BlobStore,
        storage: StorageQuota,
        executors: ExecutorCache,
        watchers: WatchRegistry,
        on_task_change: Callable[[Task, Task, float], None],
    ) -> None:
        self.weights: Mapping[UserName, float] = {}
        """The fair-share weights that are not 1, as last loaded."""
        self.audit_triggers: deque[AuditTrigger] = deque(maxlen=MAX_AUDIT_TRIGGERS)
        self.wake_batch_jobs: Callable[[], None] = lambda: None
        self.wake_audits: Callable[[], None] = lambda: None
        self.result_blobs = ResultBlobs(blobs, storage)
        self._blobs = blobs
        self._storage = storage
        self._executors = executors
        self._watchers = watchers
        self._on_task_change = on_task_change

    def read_conditions(self) -> Conditions:
        return Conditions(
            weights=self.weights,
            held_users=self._storage.held_users,
            is_disk_full=self._storage.holds_all_tasks,
            has_blob_outage=self._blobs.has_outage(),
        )

    def before_commit(self, turn: TurnResult) -> None:
        for before, after in turn.task_changes:
            self.result_blobs.grant(before, after)

    def after_commit(self, turn: TurnResult, due_batches: Sequence[BatchId], now: float) -> None:
        for before_executor, executor in turn.executor_changes:
            if named := executor or before_executor:
                self._executors.record(named.name, executor)
            if executor:
                _log_executor_change(before_executor, executor)

        self._wake_watchers(turn, due_batches)
        for before, after in turn.task_changes:
            self._on_task_change(before, after, now)
            if _log.isEnabledFor(logging.DEBUG):
                _log_replica_changes(before, after)

        if turn.audit_triggers:
            self.audit_triggers += turn.audit_triggers
            self.wake_audits()

        for executor_name, task_id, reason in turn.refusals:
            extra = {
                "action": "report_refused",
                "task": task_id,
                "executor": executor_name,
                "reason": reason,
            }
            _log.info("A replica's completion was refused", extra=extra)
        for error in turn.errors:
            fields = {"action": "invalid_transition", **error.fields}
            _log.error("An event is not valid in the task's state", extra=fields, exc_info=error)

    def _wake_watchers(self, turn: TurnResult, due_batches: Sequence[BatchId]) -> None:
        writes = turn.writes
        tasks = [*writes.added, *writes.updated]
        batch_ids = [
            *due_batches,
            *(batch.id for batch in (*writes.added_batches, *writes.updated_batches)),
            *writes.purged_batches,
            *(task.reduces for task in tasks if task.reduces),
        ]
        self._watchers.wake([*batch_ids, *writes.purged, *(task.id for task in tasks)])
        self._watchers.wake({name_finishes(t.batch) for t in tasks if t.batch and is_done(t)})
        if batch_ids or any(task.has_dependents and is_done(task) for task in tasks):
            self.wake_batch_jobs()

    def after_reset(self) -> None:
        self._watchers.end_all()
        self.wake_batch_jobs()


def _log_executor_change(before: Executor | None, after: Executor) -> None:
    fields = {"executor": after.name, "registration": after.info.registration}
    was_lost = before is not None and before.state is ExecutorState.LOST
    if after.state is ExecutorState.LOST:
        if not was_lost:
            extra = {"action": "executor_lost", **fields}
            _log.warning("Executor %s is lost: it stopped reporting", after.name, extra=extra)
    elif was_lost:
        _log.warning(
            "Executor %s is back", after.name, extra={"action": "executor_returned", **fields}
        )
    elif before is None or before.info != after.info:
        _log.info("An executor registered", extra={"action": "executor_registered", **fields})


def _log_replica_changes(before: Task, after: Task) -> None:
    """Log each assignment to an executor and each accepted result, so that a task's history can be
    traced.
    """
    previous_replicas = {replica.number: replica for replica in before.replicas}
    for replica in after.replicas:
        previous = previous_replicas.get(replica.number)
        is_in_progress = replica.state is ReplicaState.IN_PROGRESS
        if is_in_progress and (previous is None or previous.state is not replica.state):
            _log.debug("A replica was claimed", extra=_log_fields(after, replica, "claimed"))
        if replica.result is not None and (previous is None or previous.result is None):
            _log.debug(
                "A result was accepted", extra=_log_fields(after, replica, "result_accepted")
            )


def _log_fields(task: Task, replica: Replica, action: str) -> dict[str, object]:
    executor_fields = {"executor": replica.executor, "registration": replica.registration}
    return {"action": action, "task": task.id, "replica": replica.number, **executor_fields}
