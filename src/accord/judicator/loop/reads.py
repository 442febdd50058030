"""Read from the store what the scheduler asks for. A damaged document must not stop the other tasks."""

from __future__ import annotations

from collections.abc import Sequence

from accord.core.model.errors import Corrupt
from accord.core.model.ids import TaskId
from accord.core.model.task import Task
from accord.core.scheduling.reputation import Reliability
from accord.judicator.records.pools import read_assignments
from accord.judicator.scheduler import loads
from accord.ports.store import ExecutorStore, Store, TaskStore
from accord.system import logs

_log = logs.get_logger("judicator")


def answer_load(load: loads.Load, store: Store) -> object:
    """Raises Corrupt, except for ``LoadTasks``."""
    answer: object
    match load:
        case loads.LoadTasks():
            answer = read_intact_tasks(store, load.ids)
        case loads.LoadTasksByKey():
            answer = store.tasks_by_key(load.keys)
        case loads.LoadHeldTasks():
            answer = store.tasks_held_by(load.executor, load.limit)
        case loads.LoadQueues():
            answer = store.queues()
        case loads.LoadQueuePage():
            answer = store.queued_ids(load.queue, load.after, load.limit)
        case loads.LoadBatch():
            answer = next((batch for batch, _ in store.batches([load.id]).values()), None)
        case loads.LoadBatchByKey():
            answer = store.batch_by_key(load.user, load.key)
        case loads.LoadPoolAssignments():
            answer = read_assignments(store)
    return answer


def read_intact_tasks(store: TaskStore, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
    """Return the tasks with these ids, omitting those that do not exist or are damaged."""
    try:
        return store.get(ids)
    except Corrupt as error:
        if len(ids) == 1:
            _log.error(error.message, extra={"action": "load_failed", "task": ids[0]})
            return {}
    middle = len(ids) // 2
    return read_intact_tasks(store, ids[:middle]) | read_intact_tasks(store, ids[middle:])


def read_reliability(store: ExecutorStore) -> list[Reliability]:
    """Return all reliability records. If one is damaged, return none: all executors then count as new."""
    try:
        return store.reliability()
    except Corrupt as error:
        _log.error(error.message, extra={"action": "load_failed"})
        return []
