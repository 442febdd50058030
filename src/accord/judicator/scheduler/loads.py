"""What the scheduler asks the loop to read from the store.

A function that needs a load is a generator: it yields the load and is sent the answer, or has Corrupt
thrown into it. The answer is committed state, so it lacks the changes of the current turn.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any

import msgspec

from accord.core.model.ids import BatchId, ExecutorName, TaskId, UserName


class LoadTasks(msgspec.Struct, frozen=True):
    """Answered by ``TaskStore.get``."""

    ids: Sequence[TaskId]


class LoadTasksByKey(msgspec.Struct, frozen=True):
    """Answered by ``TaskStore.tasks_by_key``."""

    keys: Sequence[tuple[UserName, str]]


class LoadHeldTasks(msgspec.Struct, frozen=True):
    """Answered by ``QueueStore.tasks_held_by``."""

    executor: ExecutorName
    limit: int = 0


class LoadQueues(msgspec.Struct, frozen=True):
    """Answered by ``QueueStore.queues``."""


class LoadQueuePage(msgspec.Struct, frozen=True):
    """Answered by ``QueueStore.queued_ids``."""

    queue: str
    after: TaskId | None
    limit: int


class LoadBatch(msgspec.Struct, frozen=True):
    """Answered with the batch, or None."""

    id: BatchId


class LoadBatchByKey(msgspec.Struct, frozen=True):
    """Answered by ``BatchStore.batch_by_key``."""

    user: UserName
    key: str


class LoadPoolAssignments(msgspec.Struct, frozen=True):
    """Answered with the ``PoolAssignments``."""


Load = (
    LoadTasks
    | LoadTasksByKey
    | LoadHeldTasks
    | LoadQueues
    | LoadQueuePage
    | LoadBatch
    | LoadBatchByKey
    | LoadPoolAssignments
)
type Loading[T] = Generator[Load, Any, T]
"""A computation that returns ``T`` once its loads are answered."""
