"""The tasks that were written last, decoded, because they are the ones that are read next.

A task is read back several times between submission and result. Only this process writes tasks, so the
cache can be exact: the writer evicts a task before the commit, and adds it afterwards.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Iterable

from accord.core.model.ids import TaskId
from accord.core.model.task import Task

MAX_CACHED_BYTES = 8 << 20
"""Counts encoded documents. Decoded, they take up to five times as much."""


class TaskCache:
    """Holds committed tasks by id, and drops those that were written longest ago. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._entries: OrderedDict[TaskId, tuple[Task, int]] = OrderedDict()
        self._bytes = 0
        self._uncommitted: dict[TaskId, int] = {}
        """The version that the current transaction wrote last."""

    @property
    def is_half_empty(self) -> bool:
        return self._bytes < MAX_CACHED_BYTES // 2

    def get(self, task_ids: Iterable[TaskId]) -> dict[TaskId, Task]:
        """Return those of the tasks that are cached."""
        with self._lock:
            return {id_: entry[0] for id_ in task_ids if (entry := self._entries.get(id_))}

    def record_writes(self, versions: Iterable[tuple[TaskId, int | None]]) -> None:
        """Evict tasks that an open transaction has written with these versions, or deleted (None)."""
        with self._lock:
            for task_id, version in versions:
                self._remove(task_id)
                if version is None:
                    self._uncommitted.pop(task_id, None)
                else:
                    self._uncommitted[task_id] = version

    def put(self, tasks: Iterable[tuple[Task, int]]) -> None:
        """Add committed tasks, each with its document's size in bytes, unless the same commit replaced
        or deleted them.
        """
        with self._lock:
            for task, size in tasks:
                if self._uncommitted.get(task.id) == task.version:
                    del self._uncommitted[task.id]
                    self._entries[task.id] = task, size
                    self._bytes += size
            while self._bytes > MAX_CACHED_BYTES:
                self._remove(next(iter(self._entries)))

    def _remove(self, task_id: TaskId) -> None:
        if entry := self._entries.pop(task_id, None):
            self._bytes -= entry[1]
