"""The store in one SQLite file (port ``Store``).

Writes go through one thread (``writer``), reads through connections of their own. Other processes, such as
the command line, may write to the file, but only the judicator changes tasks: a feed tells of its own
process.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

from accord.core.lifecycle.batch import Batch, BatchQuery, Counters
from accord.core.lifecycle.status import Status
from accord.core.model.ids import BatchId, Digest, TaskId, UserName
from accord.core.model.serialization import Reader
from accord.core.model.task import Task
from accord.core.model.user import Space
from accord.ports.clock import Clock
from accord.ports.store import (
    Feed,
    Notice,
    Record,
    RecordKind,
    Store,
)
from accord.stores.common import (
    CAPACITY,
    Feeds,
    StoreTime,
    next_version,
    notices_of,
)
from accord.stores.records import dump_records
from accord.stores.sqlite import batches, queues, rows
from accord.stores.sqlite.blobs import sync_directory
from accord.stores.sqlite.database import (
    Ballast,
    Readers,
    alone,
    connect,
    listed,
    migrate,
    migrations,
    translate,
)
from accord.stores.sqlite.output import SqliteOutput
from accord.stores.sqlite.queues import QueueNumbers, SqliteQueues
from accord.stores.sqlite.records import SqliteRecords, select_sql
from accord.stores.sqlite.search import SqliteSearch
from accord.stores.sqlite.writer import WritingConnection

_read_batch = Reader(Batch)
_PAGES = ("freelist_count", "page_size")

TASKS = "SELECT document FROM tasks ORDER BY seq"
BATCHES = "SELECT document FROM batches ORDER BY seq"
STORED = "SELECT user, bytes FROM stored WHERE bytes"


class SqliteStore(SqliteSearch, SqliteQueues, SqliteOutput, SqliteRecords, Store):
    """Writes tasks and batches, which share commits, and inherits the other subjects.

    Raises Corrupt where the file is of a newer version or no
    database, Unavailable where it cannot be opened.
    """

    def __init__(self, path: Path, clock: Clock, feed_capacity: int = CAPACITY) -> None:
        self._time = StoreTime(clock)
        self._feeds = Feeds(clock, feed_capacity)
        db = _opened(path, clock)
        self._folder = path.parent
        self._ballast = Ballast(path.parent)
        writer, readers = WritingConnection(db, self._ballast), Readers(path)
        SqliteRecords.__init__(self, writer, readers)
        SqliteOutput.__init__(self, writer, readers)
        SqliteSearch.__init__(self, readers, self._progress)
        SqliteQueues.__init__(self, readers, self._time)
        self._classes = QueueNumbers(self._writer, clock)

    def now(self) -> float:
        return self._time.now()

    # -- tasks ---------------------------------------------------------------------------

    def add(self, tasks: Sequence[Task]) -> list[Task]:
        found = rows.indexed(tasks, self._classes.number)
        told = [notices_of(task, index) for task, index, _ in found]

        def after(written: rows.CommitResult) -> None:
            self._tell([n for n, t in zip(told, written.rows, strict=True) if t is None], written)

        call = ([row for _, _, row in found], self.now())
        there = self._writer.do_with_others(rows.insert, call, after).rows
        return [
            task if document is None else rows.task_of(document)
            for task, document in zip(tasks, there, strict=True)
        ]

    def _tell(self, told: Sequence[tuple[Notice, ...]], written: rows.CommitResult) -> None:
        """Tell of what a call wrote; of the batches that the commit made due, each call tells."""
        self._heads.touch(written.queues)
        notices = [notice for some in told for notice in some]
        self._feeds.tell([*notices, *(Notice(batch=id_) for id_ in written.due)])

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        tasks = rows.read_tasks(self._readers.rows(queues.GET, listed(ids)))
        return {task.id: task for task in tasks}

    def apply(self, changed: Sequence[Task]) -> list[bool]:
        found = rows.indexed([next_version(task) for task in changed], self._classes.number)
        told = [notices_of(task, index) for task, index, _ in found]

        def after(written: rows.CommitResult) -> None:
            self._tell([n for n, w in zip(told, written.rows, strict=True) if w], written)

        call = ([row for _, _, row in found], self.now())
        won: list[bool] = self._writer.do_with_others(rows.update, call, after).rows
        return won

    def purge(self, ids: Sequence[TaskId]) -> int:
        now = self.now()

        def after(written: rows.CommitResult) -> None:
            for id_ in written.rows:
                self._progress.forget((id_, None))
            self._tell([(Notice(task=id_),) for id_ in written.rows], written)

        return len(self._writer.do(lambda db: rows.delete(db, ids, now), after).rows)

    def stored(self) -> dict[UserName, int]:
        return dict(self._readers.rows(STORED))

    def space(self) -> Space:
        """Return the disk, with the free pages of the file; also keep the ballast."""
        self._ballast.keep()
        size, _, free = shutil.disk_usage(self._folder)
        with self._readers.one() as db:
            pages, each = (db.execute(f"PRAGMA {n}").fetchone()[0] for n in _PAGES)
        return Space(free=free + min(free, pages * each), size=size)

    # -- batches -------------------------------------------------------------------------

    def put_batch(self, batch: Batch) -> Batch:
        def after(there: Batch) -> None:
            if there is batch:
                self._feeds.tell([Notice(batch=batch.id)])

        return self._writer.do(lambda db: batches.put(db, batch), after)

    def add_to_batch(self, batch: Batch, tasks: Sequence[Task]) -> bool:
        found = rows.indexed(tasks, self._classes.number)
        told = [notices_of(task, index) for task, index, _ in found]
        call = ([row for _, _, row in found], self.now())

        def add(db: sqlite3.Connection) -> rows.CommitResult | None:
            if not batches.replace(db, batch):
                return None
            return rows.insert(db, [call])[0] if found else rows.CommitResult([], [], set())

        def after(written: rows.CommitResult | None) -> None:
            if written is not None:
                fresh = [n for n, t in zip(told, written.rows, strict=True) if t is None]
                self._tell([*fresh, (Notice(batch=batch.id),)], written)

        return self._writer.do(add, after) is not None

    def apply_batches(self, changed: Sequence[Batch]) -> list[bool]:
        def after(won: list[bool]) -> None:
            told = [Notice(batch=b.id) for b, w in zip(changed, won, strict=True) if w]
            self._feeds.tell(told)

        return self._writer.do(lambda db: [batches.replace(db, b) for b in changed], after)

    def batches(self, ids: Sequence[BatchId]) -> dict[BatchId, tuple[Batch, Counters]]:
        return {row[0].id: row for row in self._batch_rows(batches.GET, listed(ids))}

    def search_batches(self, query: BatchQuery) -> list[tuple[Batch, Counters]]:
        text, values = batches.search(query)
        return self._batch_rows(text, *values)

    def due_batches(self, limit: int, after: BatchId | None = None) -> list[tuple[Batch, Counters]]:
        return self._batch_rows(batches.DUE, after or "", limit)

    def _batch_rows(self, query: str, *values: object) -> list[tuple[Batch, Counters]]:
        with self._readers.one() as db:
            return batches.rows(db, query, *values)

    def stale_batches(self, before: float, limit: int) -> list[Batch]:
        found = self._readers.rows(batches.STALE, before, limit)
        return [_read_batch(document) for (document,) in found]

    def batch_tasks(
        self,
        batch: BatchId,
        statuses: Sequence[Status] = (),
        after: TaskId | None = None,
        limit: int = 100,
    ) -> list[Task]:
        with self._readers.one() as db:
            found = batches.tasks(db, batch, statuses, after, limit)
        return [rows.task_of(document) for document in found]

    def recount(self, batch: BatchId) -> bool:
        """Correct the counters, if they are wrong. Else no write waits for the count."""
        with self._readers.one() as db:
            if not batches.are_wrong(db, batch):
                return False
        return self._writer.do(lambda db: batches.recount(db, batch), self._tell_if(batch))

    def purge_batch(self, id_: BatchId) -> bool:
        return self._writer.do(lambda db: batches.remove(db, id_), self._tell_if(id_))

    def _tell_if(self, batch: BatchId) -> Callable[[bool], None]:
        return lambda done: self._feeds.tell([Notice(batch=batch)] if done else [])

    def feed(self) -> Feed:
        return self._feeds.subscribe()

    # -- the whole -----------------------------------------------------------------------

    def blob_digests(self) -> Iterator[Digest]:
        """Yield every digest that some task names, in portions, so that the log can be emptied."""
        after = 0
        while True:
            with self._readers.one() as db:
                portion = list(queues.digests(db, after))
            if not portion:
                break
            for seq, digests in portion:
                after = seq
                yield from (Digest(d) for d in digests)
        with self._readers.one() as db:
            named = list(batches.digests(db))
        yield from (Digest(d) for d in named)

    def dump(self) -> Iterator[Record]:
        """All that is kept, as of one moment. The log grows by what is written meanwhile."""
        with self._readers.one() as db:
            yield from (Record(RecordKind.TASK, document) for (document,) in db.execute(TASKS))
            yield from (Record(RecordKind.BATCH, document) for (document,) in db.execute(BATCHES))
            yield from dump_records(lambda table: db.execute(select_sql(table)))

    def close(self) -> None:
        self._feeds.close()
        self._writer.close()
        self._readers.close()


def _opened(path: Path, clock: Clock) -> sqlite3.Connection:
    try:
        with alone(path.parent), ExitStack() as unless_done:
            db = connect(path, writes=True)
            unless_done.callback(db.close)
            migrate(db, clock, migrations())
            unless_done.pop_all()
            return db
    except (OSError, sqlite3.Error) as error:
        translated = translate(error)
        raise type(translated)(f"Cannot open the store {path}: {error}.") from error


class ReplacementDatabase:
    """A new database beside the one at ``path``, which nobody else may use. It takes its place at the end."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.new = path.parent / "restored" / path.name
        """The path of the new database."""

    def begin(self) -> None:
        """Remove what an earlier attempt left."""
        shutil.rmtree(self.new.parent, ignore_errors=True)

    def end(self) -> None:
        """Put the new one, which is closed, in the other's place."""
        db = connect(self.new, writes=True)
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        db.close()  # the last one to close it removes its log
        # the old log first of all: SQLite would take it for the new database's
        for suffix in ("-wal", "-shm", ""):
            self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
        sync_directory(self._path.parent)
        self.new.replace(self._path)
        sync_directory(self._path.parent)
        self.begin()
