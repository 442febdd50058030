"""Store the progress and live output of replicas in SQLite. Output is stored in the chunks in which it
arrived.
"""

from __future__ import annotations

import json
import sqlite3
import threading
from collections import Counter
from collections.abc import Sequence

import msgspec

from accord.core.model.ids import TaskId
from accord.core.model.replica import STATUS_NEUTRAL_PHASES, Phase
from accord.core.model.serialization import Decoder, encode
from accord.ports.store import Chunk, OutputStore, ReplicaProgress
from accord.stores.common import ReplicaSelector
from accord.stores.sqlite.database import ReaderPool
from accord.stores.sqlite.writer import GroupCommitWriter

_read_progress = Decoder(ReplicaProgress)

_STREAM_CONDITION = "task = ? AND replica = ? AND stream = ?"
APPEND_OUTPUT_SQL = """
INSERT INTO output (task, replica, stream, start, stop, data)
SELECT :task, :number, :stream, stream_end, :offset + length(:data), substr(:data, stream_end - :offset + 1)
FROM (SELECT coalesce((SELECT stop FROM output
  WHERE task = :task AND replica = :number AND stream = :stream ORDER BY start DESC LIMIT 1), 0)
  AS stream_end)
WHERE :offset <= stream_end AND stream_end < :offset + length(:data)
"""
"""A statement that stores only the part of a chunk beyond the stream's end, and nothing if that
would leave a gap.
"""
OUTPUT_CHUNKS_SQL = (
    f"SELECT start, data FROM output WHERE {_STREAM_CONDITION} AND start >= coalesce("
    f"(SELECT max(start) FROM output WHERE {_STREAM_CONDITION} AND start <= ?), 0) "
    "AND start < ? ORDER BY start"
)
TASKS_CONDITION = "task IN (SELECT value FROM json_each(?))"
REPLICAS_CONDITION = (
    "(task, replica) IN "
    "(SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]') FROM json_each(?))"
)
ALL_PROGRESS_SQL = "SELECT document FROM progress"
OUTPUT_SIZES_SQL = (
    "SELECT stream, max(stop) FROM output INDEXED BY output_range WHERE task = ? AND replica = ? "
    "GROUP BY stream"
)


class SqliteOutputStore(OutputStore):
    """Serves progress from memory and output from the database."""

    def __init__(self, writer: GroupCommitWriter, readers: ReaderPool) -> None:
        self._writer = writer
        self._readers = readers
        with readers.snapshot() as db:
            self._progress = ProgressCache(db)

    def put_progress(self, progress: Sequence[ReplicaProgress]) -> None:
        """Record replica progress. It is visible at once and written asynchronously."""
        if progress:
            self._progress.put(progress)
            sql = "INSERT OR REPLACE INTO progress (task, replica, document) VALUES (?, ?, ?)"
            values = [(entry.task, entry.number, encode(entry)) for entry in progress]
            self._writer.enqueue(lambda db: db.executemany(sql, values))

    def get_progress(self, task: TaskId) -> dict[int, ReplicaProgress]:
        return self._progress.get(task)

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        if chunks:
            values = [msgspec.structs.asdict(chunk) for chunk in chunks]
            self._writer.execute(lambda db: db.executemany(APPEND_OUTPUT_SQL, values))

    def output(self, task: TaskId, number: int, stream: str, offset: int, size: int) -> bytes:
        if size <= 0 or self._progress.is_deleting(task, number):
            return b""
        stream_key = (task, number, stream)
        with self._readers.snapshot() as db:
            chunks = db.execute(
                OUTPUT_CHUNKS_SQL, (*stream_key, *stream_key, offset, offset + size)
            ).fetchall()
        skipped = offset - chunks[0][0] if chunks else 0
        return b"".join(data for _, data in chunks)[skipped : skipped + size]

    def output_sizes(self, task: TaskId, number: int) -> dict[str, int]:
        if self._progress.is_deleting(task, number):
            return {}
        with self._readers.snapshot() as db:
            return dict(db.execute(OUTPUT_SIZES_SQL, (task, number)).fetchall())

    def drop_output(self, task: TaskId, number: int | None = None) -> None:
        """Delete progress and output: at once for readers, asynchronously on disk."""
        selector = (task, number)
        self._progress.begin_delete(selector)
        self._writer.enqueue_batched(
            _delete_output, selector, lambda _: self._progress.finish_delete(selector)
        )


def _delete_output(db: sqlite3.Connection, calls: Sequence[ReplicaSelector]) -> list[None]:
    """Delete the progress and output of whole tasks or single replicas."""
    tasks = [task for task, number in calls if number is None]
    replicas = [call for call in calls if call[1] is not None]
    for condition, keys in ((TASKS_CONDITION, tasks), (REPLICAS_CONDITION, replicas)):
        if keys:
            for table in ("progress", "output"):
                db.execute(f"DELETE FROM {table} WHERE {condition}", (json.dumps(keys),))
    return [None] * len(calls)


class ProgressCache:
    """In-memory replica progress, loaded from the database at startup."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._lock = threading.Lock()
        self._by_task: dict[TaskId, dict[int, ReplicaProgress]] = {}
        self._overriding_tasks: dict[TaskId, None] = {}
        self._pending_deletes: Counter[ReplicaSelector] = Counter()
        self.put([_read_progress(document) for (document,) in db.execute(ALL_PROGRESS_SQL)])

    def put(self, updates: Sequence[ReplicaProgress]) -> None:
        with self._lock:
            for progress in updates:
                self._by_task.setdefault(progress.task, {})[progress.number] = progress
                self._update_override(progress.task)

    def _update_override(self, task: TaskId) -> None:
        if any(n.phase not in STATUS_NEUTRAL_PHASES for n in self._by_task.get(task, {}).values()):
            self._overriding_tasks[task] = None
        else:
            self._overriding_tasks.pop(task, None)

    def get(self, task: TaskId) -> dict[int, ReplicaProgress]:
        with self._lock:
            return dict(self._by_task.get(task, {}))

    def overriding_phases(self) -> dict[TaskId, dict[int, Phase]]:
        """Return replica phases of the tasks whose displayed status may differ from the stored one.

        The stored status is ``running`` even while a replica compiles or checks its output.
        """
        with self._lock:
            return {
                task: {number: progress.phase for number, progress in self._by_task[task].items()}
                for task in self._overriding_tasks
            }

    def begin_delete(self, selector: ReplicaSelector) -> None:
        """Forget the progress, and hide the output until ``finish_delete`` is called."""
        self.forget(selector)
        with self._lock:
            self._pending_deletes[selector] += 1

    def finish_delete(self, selector: ReplicaSelector) -> None:
        with self._lock:
            self._pending_deletes[selector] -= 1
            if not self._pending_deletes[selector]:
                del self._pending_deletes[selector]

    def is_deleting(self, task: TaskId, number: int) -> bool:
        with self._lock:
            return (task, number) in self._pending_deletes or (task, None) in self._pending_deletes

    def forget(self, selector: ReplicaSelector) -> None:
        task, number = selector
        with self._lock:
            replicas = self._by_task.get(task, {})
            for n in [n for n in replicas if number in (None, n)]:
                del replicas[n]
            if not replicas:
                self._by_task.pop(task, None)
            self._update_override(task)
