"""The store, in one SQLite file.

Writes share one connection (see ``writer``); reads use a pool. Other processes, such as the CLI,
may write to the file, but only the judicator (the scheduler) changes tasks, because subscribers are
notified only of writes in their own process.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from accord import disk
from accord.core.lifecycle.batch import Batch, BatchCounters, BatchQuery
from accord.core.lifecycle.status import OPEN_STATUSES, Status
from accord.core.model.errors import Corrupt
from accord.core.model.ids import BatchId, Digest, TaskId, UserName
from accord.core.model.serialization import Decoder
from accord.core.model.task import Task
from accord.core.model.user import DiskSpace
from accord.disk import sync_directory
from accord.ports.clock import Clock
from accord.ports.store import (
    ChangeListener,
    ChangeNotice,
    Record,
    RecordKind,
    Store,
)
from accord.stores.common import (
    FeedPublisher,
    StoreClock,
    next_version,
    task_notices,
)
from accord.stores.directory import Ballast
from accord.stores.records import dump_records
from accord.stores.sqlite import batches, queues, rows
from accord.stores.sqlite.database import (
    TASK_DOCUMENT,
    ReaderPool,
    check_format,
    connect,
    json_array,
    load_migrations,
    lock_directory,
    migrate,
    translate_error,
)
from accord.stores.sqlite.output import SqliteOutputStore
from accord.stores.sqlite.queues import QueueIdCache, SqliteQueueStore
from accord.stores.sqlite.records import SqliteRecordStore, select_sql
from accord.stores.sqlite.search import SqliteSearchStore
from accord.stores.sqlite.writer import GroupCommitWriter

_read_batch = Decoder(Batch)
_FREE_SPACE_PRAGMAS = ("freelist_count", "page_size")

ALL_TASKS_SQL = f"SELECT {TASK_DOCUMENT} FROM tasks AS t ORDER BY seq"
NEWEST_TASKS_SQL = (
    f"SELECT {TASK_DOCUMENT} FROM tasks AS t WHERE status = ? ORDER BY id DESC LIMIT 10"
)
ALL_BATCHES_SQL = "SELECT document FROM batches ORDER BY seq"
STORED_BYTES_SQL = "SELECT user, bytes FROM stored_bytes WHERE bytes"


class SqliteStore(SqliteSearchStore, SqliteQueueStore, SqliteOutputStore, SqliteRecordStore, Store):
    """Implements task and batch writes, which share commits, and inherits the rest of ``Store``.

    The constructor raises Corrupt if the file is not a database or has an unsupported format, and
    Unavailable if it cannot be opened.
    """

    def __init__(self, path: Path, clock: Clock) -> None:
        self._time = StoreClock(clock)
        self._feeds = FeedPublisher()
        self._directory = path.parent
        self._ballast = Ballast(path.parent)
        self._ballast.make_room_to_start()
        db = _open_and_migrate(path, clock)
        writer = GroupCommitWriter(db, self._ballast)
        readers = ReaderPool(path)
        SqliteRecordStore.__init__(self, writer, readers)
        SqliteOutputStore.__init__(self, writer, readers)
        SqliteSearchStore.__init__(self, readers, self._progress)
        SqliteQueueStore.__init__(self, readers, self._time)
        self._queue_ids = QueueIdCache(self._writer, clock)
        self._resume_time()

    def _resume_time(self) -> None:
        """Advance the store's clock to the latest timestamp of the newest unfinished tasks.

        If the system clock was set back, their deadlines and retries would otherwise wait until it
        has caught up.

        Without unfinished tasks, the store returns to the machine's time.
        """
        for status in OPEN_STATUSES:
            for (document,) in self._readers.fetch_all(NEWEST_TASKS_SQL, status.value):
                task = rows.decode_task(document)
                times = (t or 0.0 for r in task.replicas for t in (r.sent_time, r.over_time))
                self._time.advance_to(max(task.add_time, *times, 0.0))

    def now(self) -> float:
        return self._time.now()

    # -- tasks ---------------------------------------------------------------------------

    def add(self, tasks: Sequence[Task]) -> list[Task]:
        prepared = rows.prepare_rows(tasks, self._queue_ids.get_id)
        notices = [task_notices(task, index) for task, index, _ in prepared]

        def on_commit(result: rows.CommitResult) -> None:
            self._publish(
                [n for n, t in zip(notices, result.outcomes, strict=True) if t is None], result
            )

        call = ([row for _, _, row in prepared], self.now())
        existing = self._writer.execute_batched(rows.insert_tasks, call, on_commit).outcomes
        return [
            task if document is None else rows.decode_task(document)
            for task, document in zip(tasks, existing, strict=True)
        ]

    def _publish(
        self, notice_groups: Sequence[tuple[ChangeNotice, ...]], result: rows.CommitResult
    ) -> None:
        """Publish one call's notices, plus one for every batch that needs its next step after the whole
        commit.
        """
        self._heads.invalidate(result.changed_queues)
        notices = [notice for group in notice_groups for notice in group]
        self._feeds.publish(
            [*notices, *(ChangeNotice(batch=batch_id) for batch_id in result.due_batches)]
        )

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        tasks = rows.read_tasks(self._readers.fetch_all(queues.GET_TASKS_SQL, json_array(ids)))
        return {task.id: task for task in tasks}

    def apply(self, changed: Sequence[Task]) -> list[bool]:
        prepared = rows.prepare_rows(
            [next_version(task) for task in changed], self._queue_ids.get_id
        )
        notices = [task_notices(task, index) for task, index, _ in prepared]

        def on_commit(result: rows.CommitResult) -> None:
            self._publish([n for n, w in zip(notices, result.outcomes, strict=True) if w], result)

        call = ([row for _, _, row in prepared], self.now())
        applied: list[bool] = self._writer.execute_batched(
            rows.update_tasks, call, on_commit
        ).outcomes
        return applied

    def purge(self, ids: Sequence[TaskId]) -> int:
        now = self.now()

        def delete(db: sqlite3.Connection) -> rows.CommitResult:
            return rows.delete_tasks(db, ids, now)

        def on_commit(result: rows.CommitResult) -> None:
            for task_id in result.outcomes:
                self._progress.forget((task_id, None))
            self._publish([(ChangeNotice(task=task_id),) for task_id in result.outcomes], result)

        return len(self._writer.execute(delete, on_commit).outcomes)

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

    def put_batch(self, batch: Batch) -> Batch:
        def on_commit(stored: Batch) -> None:
            if stored is batch:
                self._feeds.publish([ChangeNotice(batch=batch.id)])

        return self._writer.execute(lambda db: batches.insert_batch(db, batch), on_commit)

    def add_to_batch(self, batch: Batch, tasks: Sequence[Task]) -> bool:
        prepared = rows.prepare_rows(tasks, self._queue_ids.get_id)
        notices = [task_notices(task, index) for task, index, _ in prepared]
        call = ([row for _, _, row in prepared], self.now())

        def add(db: sqlite3.Connection) -> rows.CommitResult | None:
            if not batches.update_batch(db, batch):
                return None
            return (
                rows.insert_tasks(db, [call])[0] if prepared else rows.CommitResult([], [], set())
            )

        def on_commit(result: rows.CommitResult | None) -> None:
            if result is not None:
                inserted = [n for n, t in zip(notices, result.outcomes, strict=True) if t is None]
                self._publish([*inserted, (ChangeNotice(batch=batch.id),)], result)

        return self._writer.execute(add, on_commit) is not None

    def apply_batches(self, changed: Sequence[Batch]) -> list[bool]:
        def on_commit(applied: list[bool]) -> None:
            notices = [ChangeNotice(batch=b.id) for b, w in zip(changed, applied, strict=True) if w]
            self._feeds.publish(notices)

        return self._writer.execute(
            lambda db: [batches.update_batch(db, b) for b in changed], on_commit
        )

    def batches(self, ids: Sequence[BatchId]) -> dict[BatchId, tuple[Batch, BatchCounters]]:
        return {
            row[0].id: row for row in self._batch_rows(batches.GET_BATCHES_SQL, json_array(ids))
        }

    def search_batches(self, query: BatchQuery) -> list[tuple[Batch, BatchCounters]]:
        sql, values = batches.search_sql(query)
        return self._batch_rows(sql, *values)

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

    def recount(self, batch: BatchId) -> bool:
        """Correct the counters if they are wrong. Checks on a reader first, so as not to block writes."""
        with self._readers.snapshot() as db:
            if not batches.has_wrong_counters(db, batch):
                return False
        return self._writer.execute(
            lambda db: batches.recount(db, batch), self._batch_notifier(batch)
        )

    def purge_batch(self, batch_id: BatchId) -> bool:
        return self._writer.execute(
            lambda db: batches.delete_batch(db, batch_id), self._batch_notifier(batch_id)
        )

    def _batch_notifier(self, batch: BatchId) -> Callable[[bool], None]:
        """Return a commit callback that publishes a notice for the batch if the write changed it."""
        return lambda changed: self._feeds.publish([ChangeNotice(batch=batch)] if changed else [])

    def subscribe(self, listener: ChangeListener) -> Callable[[], None]:
        return self._feeds.subscribe(listener)

    # -- whole store ---------------------------------------------------------------------

    def referenced_blob_digests(self) -> Iterator[Digest]:
        """Yield every referenced digest. Reads page by page, so that the WAL can be checkpointed."""
        after = 0
        while True:
            with self._readers.snapshot() as db:
                page = list(queues.referenced_digests(db, after))
            if not page:
                break
            for seq, digests in page:
                after = seq
                yield from (Digest(d) for d in digests)
        with self._readers.snapshot() as db:
            batch_digests = list(batches.referenced_digests(db))
        yield from (Digest(d) for d in batch_digests)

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
