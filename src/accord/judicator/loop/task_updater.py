"""How handlers and periodic jobs change tasks and batches: by messages to the loop."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.events import Event
from accord.core.model.errors import NotFound
from accord.core.model.ids import TaskId
from accord.core.model.task import Task
from accord.judicator.loop.runner import SchedulerLoop
from accord.judicator.scheduler.messages import (
    AddBatch,
    ApplyEvents,
    PurgeTasks,
    UpdateBatch,
    UpdateResult,
)


class TaskUpdater:
    """Every method returns once its change is durable, and raises Unavailable if it may not be."""

    def __init__(self, loop: SchedulerLoop) -> None:
        self._loop = loop

    def apply_event(self, task_id: TaskId, event: Event) -> Task:
        """Apply one event to one task, and return the task. Raises NotFound."""
        task = self.apply_events({task_id: (event,)})[task_id].task
        if task is None:
            raise NotFound(f"There is no task {task_id}.", id=task_id)
        return task

    def apply_events(self, events: Mapping[TaskId, Sequence[Event]]) -> dict[TaskId, UpdateResult]:
        """Apply events, in order, to many tasks. Large tasks may take several commits."""
        results: dict[TaskId, UpdateResult] = {}
        while remaining := {id_: events[id_] for id_ in events if id_ not in results}:
            page = self._loop.call(ApplyEvents(remaining))
            results |= page
        return results

    def purge(self, ids: Sequence[TaskId]) -> int:
        """Delete tasks with their progress and output, and return how many existed."""
        existed: list[bool] = []
        while len(existed) < len(ids):
            page = self._loop.call(PurgeTasks(ids[len(existed) :]))
            existed += page
        return sum(existed)

    def add_batch(self, batch: Batch) -> Batch:
        """Store and return a new batch, or return the existing one with its idempotency key."""
        return self._loop.call(AddBatch(batch))

    def update_batch(self, batch: Batch, tasks: Sequence[Task] = ()) -> bool:
        """Replace a batch, increment its version and add tasks, in one commit.

        If the stored batch has another version, store nothing and return False. A task whose id exists
        is left unchanged.
        """
        return self._loop.call(UpdateBatch(batch, tasks))
