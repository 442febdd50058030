"""The calls with which a migration rewrites SQLite's documents. ``stores.rewriting`` describes them."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from msgspec.structs import astuple, replace

from accord.core.lifecycle.batch import Batch
from accord.core.model.ids import TaskId
from accord.core.model.task import Task
from accord.stores.common import CounterDeltas
from accord.stores.records import take_page
from accord.stores.rewriting import MigrationProgress, Replacement, StoredDocument
from accord.stores.sqlite import batches, rows
from accord.stores.sqlite.database import TASK_DOCUMENT, ReaderPool, json_array
from accord.stores.sqlite.queues import QueueIdCache
from accord.stores.sqlite.writer import GroupCommitWriter

PAGE_SIZE = 1000

_SCAN_TASKS_SQL = f"SELECT id, {TASK_DOCUMENT} FROM tasks AS t WHERE id > ? ORDER BY id LIMIT ?"
_SCAN_BATCHES_SQL = "SELECT id, document FROM batches WHERE id > ? ORDER BY id LIMIT ?"
_READ_TASKS_SQL = (
    f"SELECT id, {TASK_DOCUMENT} FROM tasks AS t WHERE id IN (SELECT value FROM json_each(?))"
)
_REPLACE_PROGRESS_SQL = (
    "UPDATE migration SET (format, step, cursor) = (?, ?, ?) "
    "WHERE (format, step, cursor) = (?, ?, ?)"
)


class SqliteRewriter:
    """The part of ``RewritableStore`` that is not in ``Store``."""

    _readers: ReaderPool
    _writer: GroupCommitWriter
    _queue_ids: QueueIdCache

    def read_migration(self) -> MigrationProgress:
        (row,) = self._readers.fetch_all("SELECT format, step, cursor FROM migration")
        return MigrationProgress(*row)

    def replace_migration(self, progress: MigrationProgress, expected: MigrationProgress) -> bool:
        values = (*astuple(progress), *astuple(expected))
        return self._writer.execute(
            lambda db: db.execute(_REPLACE_PROGRESS_SQL, values).rowcount == 1
        )

    def scan_task_documents(self, after: str) -> list[StoredDocument]:
        return self._read_page(_SCAN_TASKS_SQL, after)

    def scan_batch_documents(self, after: str) -> list[StoredDocument]:
        return self._read_page(_SCAN_BATCHES_SQL, after)

    def _read_page(self, query: str, after: str) -> list[StoredDocument]:
        with self._readers.snapshot() as db:
            return [*map(StoredDocument._make, take_page(db.execute(query, (after, PAGE_SIZE))))]

    def read_task_documents(self, ids: Sequence[TaskId]) -> list[StoredDocument]:
        found = self._readers.fetch_all(_READ_TASKS_SQL, json_array(ids))
        return [*map(StoredDocument._make, found)]

    def rewrite_tasks(self, replacements: Sequence[Replacement[Task]]) -> None:
        new_rows = rows.prepare_rows([task for task, _ in replacements], self._queue_ids.get_id)
        expected = {task.id: document for task, document in replacements}

        def write(db: sqlite3.Connection) -> None:
            deltas = CounterDeltas()
            rows.rewrite_tasks(db, new_rows, expected, deltas)
            deltas.ended.clear()  # these tasks have ended earlier, not now
            batches.write_counters(db, deltas, now=0.0)

        self._writer.execute(write)

    def rewrite_batches(self, replacements: Sequence[Replacement[Batch]]) -> None:
        def write(db: sqlite3.Connection) -> None:
            for batch, expected in replacements:
                stored = db.execute("SELECT document FROM batches WHERE id = ?", (batch.id,))
                if stored.fetchone() == (expected,):
                    batches.update_batch(db, replace(batch, version=batch.version + 1))

        self._writer.execute(write)
