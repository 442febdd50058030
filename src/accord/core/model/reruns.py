"""Which tasks ran again after a machine was lost, and the sentence that tells users about them."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from accord.core.model.ids import BatchId, ExecutorName, RegistrationId
from accord.core.model.units import pluralize

if TYPE_CHECKING:
    from accord.core.model.replica import Replica
    from accord.core.model.task import Task


def find_survived_loss(task: Task) -> float | None:
    """Return the time of the last loss of a machine after which the task ran again, or None."""
    times = [
        lost.over_time
        for lost in task.replicas
        if lost.executor_lost
        and lost.over_time is not None
        and any(_ran_in_place_of(replica, lost) for replica in task.replicas)
    ]
    return max(times, default=None)


def _ran_in_place_of(replica: Replica, lost: Replica) -> bool:
    if replica.sent_time is None or lost.over_time is None or replica.number <= lost.number:
        return False

    # A replica that was ready before the loss belongs to the quorum, and would have run anyway.
    if replica.ready_time < lost.over_time:
        return False

    # If the machine came back with its result, later replicas have another cause.
    return lost.result is None or replica.sent_time <= (lost.received_time or 0.0)


def rerun_holder(batch: BatchId | None) -> ExecutorName:
    """Return the marker that indexes the tasks that ran again: those of a batch, or all for None."""
    return ExecutorName(f"ran_again:{batch or ''}")


def name_loss(executor: ExecutorName, registration: RegistrationId) -> str:
    """Return the name for the loss of an executor's process. A later process of it gets another one.

    >>> name_loss("lab-1", "first")
    'lab-1:a7937b64'
    """
    return f"{executor}:{hashlib.sha256(registration.encode()).hexdigest()[:8]}"


def loss_holder(loss: str) -> ExecutorName:
    """Return the marker that indexes the tasks which a loss has interrupted."""
    return ExecutorName(f"lost_with:{loss}")


def list_loss_holders(task: Task) -> set[ExecutorName]:
    """Return the markers of the losses that have interrupted a task, whether or not it has run again."""
    return {
        loss_holder(name_loss(replica.executor, replica.registration))
        for replica in task.replicas
        if replica.executor_lost and replica.executor and replica.registration
    }


def describe_reruns(count: int) -> str:
    """Say how many tasks ran again.

    >>> describe_reruns(2)
    '2 tasks ran again after a machine was lost'
    """
    return f"{pluralize(count, 'task')} ran again after a machine was lost"


def describe_reruns_with_link(count: int, server_url: str, batch: str) -> str:
    """Say how many of a batch's tasks ran again, and which page lists them."""
    return f"{describe_reruns(count)}: {server_url}/tasks?batch={batch}&ran_again=true"
