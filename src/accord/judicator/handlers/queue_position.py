"""Estimate how many tasks will be sent before a pending one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from accord.core.lifecycle.status import ready_queue_of
from accord.core.model.ids import TaskId, UserName, batch_prefix
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Queue, accepts_work, satisfies
from accord.ports.store import QueueStore


class QueuePosition(msgspec.Struct, frozen=True):
    """The position of a task among all pending tasks."""

    position: int = 0
    """The estimated number of tasks that are sent before this one."""
    share: float = 1.0
    """The fraction of the executors, from 0 to 1, that the task's user gets while the other users
    have work too.
    """
    competing_users: int = 0
    """The number of other users with tasks of the same priority for the same executors."""


def estimate_position(
    task: Task,
    store: QueueStore,
    executors: Sequence[Executor],
    min_isolation: str,
    user_weights: Mapping[UserName, float],
) -> QueuePosition:
    """Estimate the position of a pending task among all the tasks that compete for these executors."""
    key = ready_queue_of(task)
    if key is None:
        return QueuePosition()
    own_queue = Queue.parse(key)
    capable = [
        e for e in executors if accepts_work(e) and satisfies(e, own_queue.needs, min_isolation)
    ]

    ahead_by_user: dict[UserName, int] = {}
    own_keys = []
    higher_priority_count = 0
    for other_key in store.queues():
        queue = Queue.parse(other_key)
        if queue.priority < own_queue.priority:
            continue
        if other_key != key and not any(satisfies(e, queue.needs, min_isolation) for e in capable):
            continue
        if queue.priority > own_queue.priority:
            higher_priority_count += store.count_queued(other_key)
        elif queue.user == own_queue.user:
            own_keys.append(other_key)
        else:
            ahead_count = store.count_queued(other_key)
            ahead_by_user[queue.user] = ahead_by_user.get(queue.user, 0) + ahead_count
    ahead_by_user[own_queue.user] = _count_own_tasks_ahead(task, own_keys, store)

    # Users of one priority take turns by weight, so only part of another user's tasks may go first.
    weights = {
        user: user_weights.get(user, 1.0)
        for user, n in ahead_by_user.items()
        if n or user == own_queue.user
    }
    virtual_time = (ahead_by_user[own_queue.user] + 1) / weights[own_queue.user]
    same_priority_count = sum(
        min(count, int(virtual_time * weights[user]))
        for user, count in ahead_by_user.items()
        if user in weights
    )

    return QueuePosition(
        position=higher_priority_count + same_priority_count,
        share=weights[own_queue.user] / sum(weights.values()),
        competing_users=len(weights) - 1,
    )


def _count_own_tasks_ahead(task: Task, keys: Sequence[str], store: QueueStore) -> int:
    """Estimate how many tasks of its user's queues precede a task.

    These are the older ones of its lane, and as many of other lanes, which take turns with it.
    """
    in_lane = elsewhere = 0
    for key in keys:
        if Queue.parse(key).in_batches != (task.batch is not None):
            elsewhere += store.count_queued(key)
        elif task.batch is None:
            in_lane += store.count_queued(key, task.id)
        else:
            in_older_batches = store.count_queued(key, TaskId(batch_prefix(task.id)))
            in_lane += store.count_queued(key, task.id) - in_older_batches
            elsewhere += in_older_batches
    return in_lane + min(elsewhere, in_lane)
