"""The dates on which the server will delete a done task or its outputs, for showing to users.

The transitioner and the purge jobs do the deleting.
"""

from __future__ import annotations

import msgspec

from accord.core.lifecycle.batch import Batch, batch_expires_at
from accord.core.lifecycle.status import displayed_replica
from accord.core.lifecycle.transitioner import is_in_course, outputs_expire_at, task_expires_at
from accord.core.model.policy import Policy
from accord.core.model.replica import Stage
from accord.core.model.task import NEVER, Task, referenced_blobs

replace = msgspec.structs.replace


class TaskExpiry(msgspec.Struct, frozen=True, kw_only=True):
    """When a task and its outputs are deleted, by the store's clock. None means that no date is set."""

    task_at: float | None = None
    outputs_at: float | None = None
    """When the large outputs that the task shows are deleted, if that is before the task itself."""


def find_expiry(task: Task, batch: Batch | None, policy: Policy, *, must_keep: bool) -> TaskExpiry:
    """Return the dates of a task.

    ``batch`` is the one that the task belongs to or reduces. ``must_keep`` says whether a course protects
    the task from ``purge_after``.
    """
    if task.done_time is None:
        return TaskExpiry()

    task_at = task_expires_at(task)
    if batch is not None:
        task_at = min(task_at, batch_expires_at(batch) or NEVER)
    if policy.purge_after and task.batch is None and not must_keep:
        task_at = min(task_at, task.done_time + policy.purge_after)

    outputs_at = outputs_expire_at(task, policy) if _will_lose_shown_outputs(task) else NEVER
    return TaskExpiry(
        task_at=task_at if task_at < NEVER else None,
        outputs_at=outputs_at if outputs_at < task_at else None,
    )


def _will_lose_shown_outputs(task: Task) -> bool:
    shown = displayed_replica(task)
    if shown is None or (shown.number == task.canonical and not is_in_course(task)):
        return False

    # Small outputs are in the document, and an autograder's are kept. Neither loses a blob.
    deleted = tuple(replace(replica, file_delete_state=Stage.DONE) for replica in task.replicas)
    return referenced_blobs(replace(task, replicas=deleted)) != referenced_blobs(task)
