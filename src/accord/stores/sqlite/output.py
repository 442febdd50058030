"""Progress of replicas, and their live output, kept in pieces as it came."""

from __future__ import annotations

import json
import sqlite3
import threading
from collections import Counter
from collections.abc import Sequence

import msgspec

from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase
from accord.core.model.serialization import Reader, encode
from accord.ports.store import Chunk, OutputStore, Running
from accord.stores.common import PLAIN, Dropped
from accord.stores.sqlite.database import Readers
from accord.stores.sqlite.writer import WritingConnection

_read_running = Reader(Running)

_PLACE = "task = ? AND number = ? AND stream = ?"
APPEND = """
INSERT INTO output (task, number, stream, start, stop, data)
SELECT :task, :number, :stream, kept, :offset + length(:data), substr(:data, kept - :offset + 1)
FROM (SELECT coalesce((SELECT stop FROM output
  WHERE task = :task AND number = :number AND stream = :stream ORDER BY start DESC LIMIT 1), 0)
  AS kept)
WHERE :offset <= kept AND kept < :offset + length(:data)
"""
PIECES = (
    f"SELECT start, data FROM output WHERE {_PLACE} AND start >= coalesce("
    f"(SELECT max(start) FROM output WHERE {_PLACE} AND start <= ?), 0) "
    "AND start < ? ORDER BY start"
)
OF_TASKS = "task IN (SELECT value FROM json_each(?))"
OF_REPLICAS = (
    "(task, number) IN "
    "(SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]') FROM json_each(?))"
)
RUNNING = "SELECT document FROM running"
SIZES = (
    "SELECT stream, max(stop) FROM output INDEXED BY output_place WHERE task = ? AND number = ? "
    "GROUP BY stream"
)


class SqliteOutput(OutputStore):
    """Progress is read from memory, output from the file."""

    def __init__(self, writer: WritingConnection, readers: Readers) -> None:
        self._writer = writer
        self._readers = readers
        with readers.one() as db:
            self._progress = RunningReplicas(db)

    def put_running(self, running: Sequence[Running]) -> None:
        """Note what replicas are at; seen at once, on disk a moment later."""
        if running:
            self._progress.put(running)
            change = "INSERT OR REPLACE INTO running (task, number, document) VALUES (?, ?, ?)"
            values = [(note.task, note.number, encode(note)) for note in running]
            self._writer.begin(lambda db: db.executemany(change, values))

    def running(self, task: TaskId) -> dict[int, Running]:
        return self._progress.of(task)

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        if chunks:
            values = [msgspec.structs.asdict(chunk) for chunk in chunks]
            self._writer.do(lambda db: db.executemany(APPEND, values))

    def output(self, task: TaskId, number: int, stream: str, offset: int, size: int) -> bytes:
        if size <= 0 or self._progress.is_dropping(task, number):
            return b""
        place = (task, number, stream)
        with self._readers.one() as db:
            pieces = db.execute(PIECES, (*place, *place, offset, offset + size)).fetchall()
        skipped = offset - pieces[0][0] if pieces else 0
        return b"".join(data for _, data in pieces)[skipped : skipped + size]

    def output_sizes(self, task: TaskId, number: int) -> dict[str, int]:
        if self._progress.is_dropping(task, number):
            return {}
        with self._readers.one() as db:
            return dict(db.execute(SIZES, (task, number)).fetchall())

    def drop_output(self, task: TaskId, number: int | None = None) -> None:
        """Forget progress and output: at once for readers, on disk a moment later."""
        dropped = (task, number)
        self._progress.drop(dropped)
        self._writer.begin_with_others(_drop, dropped, lambda _: self._progress.gone(dropped))


def _drop(db: sqlite3.Connection, calls: Sequence[Dropped]) -> list[None]:
    """Forget progress and output of tasks, or of one replica each."""
    tasks = [task for task, number in calls if number is None]
    replicas = [call for call in calls if call[1] is not None]
    for condition, wanted in ((OF_TASKS, tasks), (OF_REPLICAS, replicas)):
        if wanted:
            for table in ("running", "output"):
                db.execute(f"DELETE FROM {table} WHERE {condition}", (json.dumps(wanted),))
    return [None] * len(calls)


class RunningReplicas:
    """The progress of replicas: kept in memory for readers, and begun with what the file holds."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._lock = threading.Lock()
        self._notes: dict[TaskId, dict[int, Running]] = {}
        self._unusual: dict[TaskId, None] = {}
        self._dropping: Counter[Dropped] = Counter()
        self.put([_read_running(document) for (document,) in db.execute(RUNNING)])

    def put(self, running: Sequence[Running]) -> None:
        with self._lock:
            for note in running:
                self._notes.setdefault(note.task, {})[note.number] = note
                self._classify(note.task)

    def _classify(self, task: TaskId) -> None:
        if any(n.phase not in PLAIN for n in self._notes.get(task, {}).values()):
            self._unusual[task] = None
        else:
            self._unusual.pop(task, None)

    def of(self, task: TaskId) -> dict[int, Running]:
        with self._lock:
            return dict(self._notes.get(task, {}))

    def unusual(self) -> dict[TaskId, dict[int, Phase]]:
        """Return the phases of tasks that may show another status than their document alone."""
        with self._lock:
            return {
                task: {number: note.phase for number, note in self._notes[task].items()}
                for task in self._unusual
            }

    def drop(self, dropped: Dropped) -> None:
        """Forget it; its output is on disk until ``gone`` is called."""
        self.forget(dropped)
        with self._lock:
            self._dropping[dropped] += 1

    def gone(self, dropped: Dropped) -> None:
        with self._lock:
            self._dropping[dropped] -= 1
            if not self._dropping[dropped]:
                del self._dropping[dropped]

    def is_dropping(self, task: TaskId, number: int) -> bool:
        with self._lock:
            return (task, number) in self._dropping or (task, None) in self._dropping

    def forget(self, dropped: Dropped) -> None:
        task, number = dropped
        with self._lock:
            notes = self._notes.get(task, {})
            for n in [n for n in notes if number in (None, n)]:
                del notes[n]
            if not notes:
                self._notes.pop(task, None)
            self._classify(task)
