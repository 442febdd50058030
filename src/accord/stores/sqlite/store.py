"""The store, in one SQLite file.

Writes share one connection (see ``writer``); reads use a pool. Other processes, such as the CLI,
may write to the file, but only the judicator changes tasks.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from msgspec.structs import astuple, replace

from accord.core.lifecycle.batch import Batch, BatchCounters, BatchQuery
from accord.core.lifecycle.status import OPEN_STATUSES, Status
from accord.core.model.errors import Corrupt, Fenced
from accord.core.model.ids import BatchId, TaskId, UserName
from accord.core.model.serialization import Decoder
from accord.core.model.task import Task
from accord.core.model.user import DiskSpace
from accord.ports.clock import Clock
from accord.ports.store import Fence, Record, RecordKind, Store, Writes
from accord.stores.common import CounterDeltas, StoreClock
from accord.stores.directory import Ballast
from accord.stores.paging import MAX_QUERY_SECONDS, monotonic
from accord.stores.records import dump_records
from accord.stores.rewriting import is_migrated
from accord.stores.sqlite import batches, queues, rows
from accord.stores.sqlite.blob_index import SqliteBlobIndex
from accord.stores.sqlite.database import (
    TASK_DOCUMENT,
    ReaderPool,
    check_format,
    check_library,
    connect,
    json_array,
    load_migrations,
    lock_directory,
    migrate,
    stop_at,
    translate_error,
)
from accord.stores.sqlite.output import SqliteOutputStore
from accord.stores.sqlite.queues import QueueIdCache, SqliteQueueStore
from accord.stores.sqlite.records import SqliteRecordStore, select_sql
from accord.stores.sqlite.rewriting import SqliteRewriter
from accord.stores.sqlite.search import SqliteSearchStore
from accord.stores.sqlite.writer import GroupCommitWriter
from accord.system import disk
from accord.system.disk import sync_directory

_read_batch = Decoder(Batch)
_FREE_SPACE_PRAGMAS = ("freelist_count", "page_size")
_FENCE_COLUMNS = ", ".join(Fence.__struct_fields__)

ADVANCE_FENCE_SQL = "UPDATE fence SET commits = commits + 1 WHERE token = ?"
ALL_TASKS_SQL = f"SELECT {TASK_DOCUMENT} FROM tasks AS t ORDER BY seq"
NEWEST_TASKS_SQL = (
    f"SELECT {TASK_DOCUMENT} FROM tasks AS t WHERE status = ? ORDER BY id DESC LIMIT 10"
)
ALL_BATCHES_SQL = "SELECT document FROM batches ORDER BY seq"
STORED_BYTES_SQL = "SELECT user, bytes FROM stored_bytes WHERE bytes"


class SqliteStore(
    SqliteSearchStore, SqliteQueueStore, SqliteOutputStore, SqliteBlobIndex, SqliteRewriter, Store
):
    """Implements the fenced commit, and inherits the rest of ``Store``.

    The constructor raises Corrupt if the file is not a database or has an unsupported format, and
    Unavailable if it cannot be opened.
    """

    def __init__(self, path: Path, clock: Clock) -> None:
        self._time = StoreClock(clock)
        self._directory = path.parent
        self._ballast = Ballast(path.parent)
        self._ballast.make_room_to_start()
        db = _open_and_migrate(path, clock)
        writer = GroupCommitWriter(db, self._ballast)
        readers = ReaderPool(path)
        SqliteRecordStore.__init__(self, writer, readers)
        SqliteOutputStore.__init__(self, writer, readers)
        SqliteSearchStore.__init__(self, readers, self._progress)
        SqliteQueueStore.__init__(self, readers)
        self._queue_ids = QueueIdCache(self._writer, clock)
        self.resume_time()

    def resume_time(self) -> None:
        """Advance the store's clock to the latest timestamp of the newest unfinished tasks.

        If the system clock was set back, their deadlines and retries would otherwise wait until it
        has caught up.

        Without unfinished tasks, the store returns to the machine's time. Call this again after a
        migration, before which the tasks cannot be read.
        """
        if not is_migrated(self):
            return
        for status in OPEN_STATUSES:
            for (document,) in self._readers.fetch_all(NEWEST_TASKS_SQL, status.value):
                task = rows.decode_task(document)
                times = (t or 0.0 for r in task.replicas for t in (r.sent_time, r.over_time))
                self._time.advance_to(max(task.add_time, *times, 0.0))

    def now(self) -> float:
        return self._time.now()

    # -- the fence -----------------------------------------------------------------------

    def read_fence(self) -> Fence:
        (row,) = self._readers.fetch_all(f"SELECT {_FENCE_COLUMNS} FROM fence")
        return Fence(**dict(zip(Fence.__struct_fields__, row, strict=True)))

    def replace_fence(self, fence: Fence, expected: Fence) -> bool:
        row = f"({', '.join('?' * len(Fence.__struct_fields__))})"
        sql = f"UPDATE fence SET ({_FENCE_COLUMNS}) = {row} WHERE ({_FENCE_COLUMNS}) = {row}"
        values = (*astuple(fence), *astuple(expected))
        return self._writer.execute(lambda db: db.execute(sql, values).rowcount == 1)

    def commit(self, token: str, writes: Writes) -> list[BatchId]:
        added = rows.prepare_rows(writes.added, self._queue_ids.get_id)
        updated = rows.prepare_rows(writes.updated, self._queue_ids.get_id)
        now = self.now()

        def write(db: sqlite3.Connection) -> list[BatchId]:
            if not db.execute(ADVANCE_FENCE_SQL, (token,)).rowcount:
                raise Fenced
            for batch in writes.added_batches:
                batches.insert_batch(db, batch)
            for batch in writes.updated_batches:
                batches.update_batch(db, batch)
            deltas = CounterDeltas()
            deltas.add_corrections(writes.corrections)
            for task_id in writes.purged:
                rows.delete_task(db, task_id, deltas)
            rows.insert_tasks(db, added, deltas)
            rows.update_tasks(db, updated, deltas)
            for batch_id in writes.purged_batches:
                batches.delete_batch(db, batch_id)
            self._write_executors(db, writes)
            return batches.write_counters(db, deltas, now)

        due_batches = self._writer.execute(write)
        for task_id in writes.purged:
            self._progress.forget((task_id, None))
        return due_batches

    # -- tasks ---------------------------------------------------------------------------

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        tasks = rows.read_tasks(self._readers.fetch_all(queues.GET_TASKS_SQL, json_array(ids)))
        return {task.id: task for task in tasks}

    def tasks_by_key(self, keys: Collection[tuple[UserName, str]]) -> list[Task]:
        with self._readers.snapshot() as db:
            return rows.read_tasks_by_key(db, keys)

    def usage_by_user(self) -> dict[UserName, int]:
        return dict(self._readers.fetch_all(STORED_BYTES_SQL))

    def known_damage(self) -> str:
        return self._readers.damage

    def disk_space(self) -> DiskSpace:
        """Return the disk's size and free space, counting free database pages.

        This also recreates the ballast, a placeholder file whose space is freed when the disk is full.
        """
        self._ballast.reserve()
        space = disk.measure(self._directory)
        with self._readers.snapshot() as db:
            free_pages, page_size = (
                db.execute(f"PRAGMA {n}").fetchone()[0] for n in _FREE_SPACE_PRAGMAS
            )
        return replace(space, free=space.free + min(space.free, free_pages * page_size))

    # -- batches -------------------------------------------------------------------------

    def batch_by_key(self, user: UserName, key: str) -> Batch | None:
        documents = self._readers.fetch_all(batches.BATCH_BY_KEY_SQL, user, key)
        return _read_batch(documents[0][0]) if documents else None

    def batches(self, ids: Sequence[BatchId]) -> dict[BatchId, tuple[Batch, BatchCounters]]:
        return {
            row[0].id: row for row in self._batch_rows(batches.GET_BATCHES_SQL, json_array(ids))
        }

    def search_batches(self, query: BatchQuery) -> list[tuple[Batch, BatchCounters]]:
        sql, values = batches.search_sql(query)
        with self._readers.snapshot() as db, stop_at(db, monotonic() + MAX_QUERY_SECONDS):
            return batches.query_batches(db, sql, *values)

    def due_batches(
        self, limit: int, after: BatchId | None = None
    ) -> list[tuple[Batch, BatchCounters]]:
        return self._batch_rows(batches.DUE_BATCHES_SQL, after or "", limit)

    def _batch_rows(self, query: str, *values: object) -> list[tuple[Batch, BatchCounters]]:
        with self._readers.snapshot() as db:
            return batches.query_batches(db, query, *values)

    def stale_batches(self, before: float, limit: int) -> list[Batch]:
        documents = self._readers.fetch_all(batches.STALE_BATCHES_SQL, before, limit)
        return [_read_batch(document) for (document,) in documents]

    def expired_batches(self, now: float, limit: int) -> list[Batch]:
        documents = self._readers.fetch_all(batches.EXPIRED_BATCHES_SQL, now, limit)
        return [_read_batch(document) for (document,) in documents]

    def batch_tasks(
        self,
        batch: BatchId,
        statuses: Sequence[Status] = (),
        after: TaskId | None = None,
        limit: int = 100,
    ) -> list[Task]:
        with self._readers.snapshot() as db:
            documents = batches.read_task_documents(db, batch, statuses, after, limit)
        return [rows.decode_task(document) for document in documents]

    def find_drift(self, batch: BatchId) -> dict[str, int]:
        with self._readers.snapshot() as db:
            return batches.find_drift(db, batch)

    # -- whole store ---------------------------------------------------------------------

    def dump(self) -> Iterator[Record]:
        """Yield all records from one snapshot. The WAL grows with concurrent writes until this ends."""
        with self._readers.snapshot() as db:
            defects: list[str] = []

            def scan(query: str) -> Iterator[Any]:
                try:
                    yield from db.execute(query)
                except sqlite3.DatabaseError as error:  # the other tables may be intact
                    if isinstance(error, sqlite3.OperationalError):
                        raise
                    defects.append(str(error))

            yield from (Record(RecordKind.TASK, document) for (document,) in scan(ALL_TASKS_SQL))
            yield from (Record(RecordKind.BATCH, document) for (document,) in scan(ALL_BATCHES_SQL))
            yield from dump_records(lambda table: scan(select_sql(table)))
            loss = "Some records cannot be read" if defects else "All records could still be read"
            defects += [text for (text,) in scan("PRAGMA integrity_check(1)") if text != "ok"]
        if defects:
            raise Corrupt(f"The database is damaged ({' '.join(defects[0].split())}). {loss}.")

    def close(self) -> None:
        self._writer.close()
        self._readers.close()


def _open_and_migrate(path: Path, clock: Clock) -> sqlite3.Connection:
    check_library()
    try:
        with lock_directory(path.parent), ExitStack() as on_error:
            check_format(path)
            db = connect(path, writable=True)
            on_error.callback(db.close)
            migrate(db, clock, load_migrations())
            on_error.pop_all()
            return db
    except (OSError, sqlite3.Error) as error:
        translated = translate_error(error)
        raise type(translated)(f"Cannot open the store {path}: {error}.") from error


class ReplacementDatabase:
    """A new database that is built beside ``path`` and then replaces it. Needs exclusive use of ``path``."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.new_path = path.parent / "restored" / path.name

    def discard(self) -> None:
        """Delete the new database, or whatever an earlier attempt left."""
        shutil.rmtree(self.new_path.parent, ignore_errors=True)

    def install(self) -> None:
        """Replace the old database with the new one, which must be closed."""
        db = connect(self.new_path, writable=True)
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        db.close()  # closing the last connection removes the WAL
        # Delete the old WAL first: SQLite would replay it into the new database.
        for suffix in ("-wal", "-shm", ""):
            self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
        sync_directory(self._path.parent)
        self.new_path.replace(self._path)
        sync_directory(self._path.parent)
        self.discard()
