"""The messages that the scheduler takes. Each docstring names the reply, which is sent after the commit."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NewType

import msgspec

from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.events import Event
from accord.core.lifecycle.status import Status
from accord.core.model.ids import BatchId, ExecutorName, RegistrationId, TaskId, UserName
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.reputation import ReputationEvent
from accord.ports.judicator import TransferProgress
from accord.ports.reports import Report

Ticket = NewType("Ticket", int)
"""Identifies a message until it has its reply, which may come in a later turn."""
ReplicaKey = tuple[TaskId, int]
"""A task's id, and the number of a replica or comparison run."""


class AddTasks(msgspec.Struct, frozen=True):
    """Store all of these tasks or none. Replies with the stored tasks.

    A task whose idempotency key exists is replaced by the existing one. ``check_duplicate`` gets its
    index and the existing task, and may raise to refuse the whole message.
    """

    tasks: Sequence[Task]
    check_duplicate: Callable[[int, Task], None] = lambda _index, _existing: None


class ApplyEvents(msgspec.Struct, frozen=True):
    """Apply events to tasks, in order. Replies with an ``UpdateResult`` for each that fitted the turn."""

    events: Mapping[TaskId, Sequence[Event]]


class UpdateResult(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of applying events to one task."""

    task: Task | None
    """The task as it is now stored, or None if it does not exist."""
    refusals: tuple[str, ...] = ()
    """The reason for each event that was refused."""


class PurgeTasks(msgspec.Struct, frozen=True):
    """Delete tasks. Replies, for each id that fitted the turn, whether it existed."""

    ids: Sequence[TaskId]


class WaitForTask(msgspec.Struct, frozen=True):
    """Replies with the task once it is done, or after ``seconds``. Raises NotFound."""

    id: TaskId
    seconds: float


class FollowTask(msgspec.Struct, frozen=True):
    """Make the task's executors send its progress and live output without delay. Replies with None."""

    id: TaskId


class AddBatch(msgspec.Struct, frozen=True):
    """Store a batch. Replies with it, or with the existing batch that has its idempotency key."""

    batch: Batch


class UpdateBatch(msgspec.Struct, frozen=True):
    """Replace a batch and add tasks, unless its version is no longer the stored one. Replies with whether
    it did. A task whose id exists is left unchanged.
    """

    batch: Batch
    tasks: Sequence[Task] = ()


class PurgeBatch(msgspec.Struct, frozen=True):
    """Delete a batch, unless it still has tasks. Replies with None."""

    id: BatchId


class CorrectCounters(msgspec.Struct, frozen=True):
    """Add amounts to a batch's counters. Replies with None."""

    id: BatchId
    drift: Mapping[Status, int]


class HandleReport(msgspec.Struct, frozen=True):
    """An executor's report. Replies with a ``ReportResponse``, once there is news or its wait is over."""

    report: Report
    """Its ``finished``, ``progress`` and ``output`` are not read."""
    completions: Sequence[tuple[ReplicaKey, Event]] = ()
    """The checked event for each finished run."""


class Disconnect(msgspec.Struct, frozen=True):
    """An executor's last connection to the leader has closed. Replies with None."""

    executor: ExecutorName
    registration: RegistrationId


class ChangeExecutor(msgspec.Struct, frozen=True):
    """Change an executor's record. Replies with the new one. Raises NotFound, or what ``change`` raises."""

    name: ExecutorName
    change: Callable[[Executor], Executor]
    ends_restrictions: bool = False
    """Whether to end the executor's automatic quarantines and back-offs as well."""


class ForgetExecutor(msgspec.Struct, frozen=True):
    """Delete a lost executor. Replies with its last record. Raises NotFound or Invalid."""

    name: ExecutorName


class ReloadPools(msgspec.Struct, frozen=True):
    """Read the assignments of pools from the store again. Replies with None."""


class RecordReputation(msgspec.Struct, frozen=True):
    """Apply a finding of an audit to an executor's reliability. Replies with None."""

    task_class: str
    event: ReputationEvent


class FlushRecords(msgspec.Struct, frozen=True):
    """Store the reliability and credit that have accumulated. Replies with the time of each executor's
    last report, for those that have reported since the last such message.
    """


class ChargeUsage(msgspec.Struct, frozen=True):
    """Add slot-seconds that do not come from a task to a user's share. Replies with None."""

    user: UserName
    slot_seconds: float


class RecordTransfers(msgspec.Struct, frozen=True):
    """Count the progress of executors' transfers towards their deadlines. Replies with None."""

    transfers: Sequence[TransferProgress]


Message = (
    AddTasks
    | ApplyEvents
    | PurgeTasks
    | WaitForTask
    | FollowTask
    | AddBatch
    | UpdateBatch
    | PurgeBatch
    | CorrectCounters
    | HandleReport
    | Disconnect
    | ChangeExecutor
    | ForgetExecutor
    | ReloadPools
    | RecordReputation
    | FlushRecords
    | ChargeUsage
    | RecordTransfers
)


class Conditions(msgspec.Struct, frozen=True, kw_only=True):
    """What periodic jobs have measured outside the loop."""

    weights: Mapping[UserName, float] = {}
    """The fair-share weights that are not 1."""
    held_users: frozenset[UserName] = frozenset()
    """The users whose tasks must not be sent, because they are far over their storage quota."""
    is_disk_full: bool = False
    """True if no task may be sent, because its results could fill the store's disk."""
    has_blob_outage: bool = False
