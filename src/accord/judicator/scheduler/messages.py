"""The messages that the scheduler takes, each with the type of its reply."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Generic, NewType, TypeVar

import msgspec

from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.events import Event
from accord.core.model.ids import BatchId, ExecutorName, RegistrationId, TaskId, UserName
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.reputation import ReputationEvent
from accord.ports.judicator import TransferProgress
from accord.ports.reports import Report, ReportResponse

Ticket = NewType("Ticket", int)
"""Identifies a message until it has its reply, which may come in a later turn."""
ReplicaKey = tuple[TaskId, int]
"""A task's id, and the number of a replica or comparison run."""
R = TypeVar("R")
"""The type of a reply. If it were covariant, mypy would let the scheduler answer with any object."""


class Message(msgspec.Struct, Generic[R], frozen=True):  # noqa: UP046  # it would infer the variance
    """A request to the scheduler. Its reply has the type ``R``, and is sent after the commit."""


class AddTasks(Message[list[Task]], frozen=True):
    """Store all of these tasks or none. Replies with the stored tasks.

    A task whose idempotency key exists is replaced by the existing one. ``check_duplicate`` gets its
    index and the existing task, and may raise to refuse the whole message.
    """

    tasks: Sequence[Task]
    check_duplicate: Callable[[int, Task], None] = lambda _index, _existing: None


class UpdateResult(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of applying events to one task."""

    task: Task | None
    """The task as it is now stored, or None if it does not exist."""
    refusals: tuple[str, ...] = ()
    """The reason for each event that was refused."""


class ApplyEvents(Message[dict[TaskId, UpdateResult]], frozen=True):
    """Apply events to tasks, in order. Replies with an ``UpdateResult`` for each that fitted the turn."""

    events: Mapping[TaskId, Sequence[Event]]


class PurgeTasks(Message[list[bool]], frozen=True):
    """Delete tasks. Replies, for each id that fitted the turn, whether it existed."""

    ids: Sequence[TaskId]


class WaitForTask(Message[Task], frozen=True):
    """Replies with the task once it is done, or after ``seconds``. Raises NotFound."""

    id: TaskId
    seconds: float


class FollowTask(Message[None], frozen=True):
    """Make the task's executors send its progress and live output without delay."""

    id: TaskId


class AddBatch(Message[Batch], frozen=True):
    """Store a batch. Replies with it, or with the existing batch that has its idempotency key."""

    batch: Batch


class UpdateBatch(Message[bool], frozen=True):
    """Replace a batch and add tasks, unless its version is no longer the stored one. Replies with whether
    it did. A task whose id exists is left unchanged.
    """

    batch: Batch
    tasks: Sequence[Task] = ()


class PurgeBatch(Message[None], frozen=True):
    """Delete a batch, unless it still has tasks."""

    id: BatchId


class CorrectCounters(Message[None], frozen=True):
    """Add amounts to a batch's counters."""

    id: BatchId
    drift: Mapping[str, int]


class HandleReport(Message[ReportResponse], frozen=True):
    """An executor's report. Replies with a ``ReportResponse``, once there is news or its wait is over."""

    report: Report
    """Its ``finished``, ``progress`` and ``output`` are not read."""
    completions: Sequence[tuple[ReplicaKey, Event]] = ()
    """The checked event for each finished run."""


class Disconnect(Message[None], frozen=True):
    """An executor's last connection to the leader has closed."""

    executor: ExecutorName
    registration: RegistrationId


class ChangeExecutor(Message[Executor], frozen=True):
    """Change an executor's record. Replies with the new one. Raises NotFound, or what ``change`` raises."""

    name: ExecutorName
    change: Callable[[Executor], Executor]
    ends_restrictions: bool = False
    """Whether to end the executor's automatic quarantines and back-offs as well."""


class ForgetExecutor(Message[Executor], frozen=True):
    """Delete a lost executor. Replies with its last record. Raises NotFound or Invalid."""

    name: ExecutorName


class ReloadPools(Message[None], frozen=True):
    """Read the assignments of pools from the store again."""


class RecordReputation(Message[None], frozen=True):
    """Apply a finding of an audit to an executor's reliability."""

    task_class: str
    event: ReputationEvent


class FlushRecords(Message[dict[ExecutorName, float]], frozen=True):
    """Store the reliability and credit that have accumulated. Replies with the time of each executor's
    last report, for those that have reported since the last such message.
    """


class ChargeUsage(Message[None], frozen=True):
    """Add slot-seconds that do not come from a task to a user's share."""

    user: UserName
    slot_seconds: float


class RecordTransfers(Message[None], frozen=True):
    """Count the progress of executors' transfers towards their deadlines."""

    transfers: Sequence[TransferProgress]


KnownMessage = (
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
"""Every subclass of ``Message``, so that mypy can check that the scheduler handles them all."""


class Conditions(msgspec.Struct, frozen=True, kw_only=True):
    """What periodic jobs have measured outside the loop."""

    weights: Mapping[UserName, float] = {}
    """The fair-share weights that are not 1."""
    held_users: frozenset[UserName] = frozenset()
    """The users whose tasks must not be sent, because they are far over their storage quota."""
    is_disk_full: bool = False
    """True if no task may be sent, because its results could fill the store's disk."""
    has_blob_outage: bool = False
