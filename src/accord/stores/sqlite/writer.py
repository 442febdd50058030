"""Group commit: writes that arrive during one commit are batched into the next.

If the store is idle the caller commits directly, which saves two thread switches. Otherwise a writer
thread commits.

The *ballast* is a placeholder file whose space is freed when the disk is full.
"""

from __future__ import annotations

import contextlib
import itertools
import sqlite3
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from accord.core.model.errors import Unavailable
from accord.stores.directory import Ballast
from accord.stores.sqlite.database import is_disk_full, translate_error
from accord.system import logs

MAX_JOBS_PER_COMMIT = 1000
"""The most writes in one commit. This limits the latency of the first job in a commit."""
BALLAST_STEP_BYTES = 64 << 10
"""How much reserved disk space is freed at a time: about what a small commit adds to the
write-ahead log.
"""

_log = logs.get_logger("store")


class _Job[T]:
    """One caller's write and its result. It may be run again after a rollback."""

    def __init__(
        self,
        run_batch: Callable[[sqlite3.Connection, Sequence[Any]], Sequence[T]],
        argument: object,
        on_commit: Callable[[T], None],
    ) -> None:
        self.run_batch = run_batch
        self.argument = argument
        self.on_commit = on_commit
        self.result: T | None = None
        self.error: Exception | None = None
        self.done = threading.Lock()
        self.done.acquire()

    def finish(self) -> None:
        self.on_commit(self.result)  # type: ignore[arg-type]  # the statements have set it


def _run_jobs(db: sqlite3.Connection, jobs: Sequence[_Job[Any]]) -> None:
    results = jobs[0].run_batch(db, [job.argument for job in jobs])
    for job, result in zip(jobs, results, strict=True):
        job.result = result


def _call_each[T](
    db: sqlite3.Connection, calls: Sequence[Callable[[sqlite3.Connection], T]]
) -> list[T]:
    return [call(db) for call in calls]


def _no_op(_: object) -> None:
    return None


def _group_jobs(jobs: Sequence[_Job[Any]]) -> Iterator[list[_Job[Any]]]:
    """Group jobs by batch function. Unbatched jobs come last, in arrival order."""
    by_function: dict[object, list[_Job[Any]]] = {}
    for job in jobs:
        by_function.setdefault(job.run_batch, []).append(job)
    others = by_function.pop(_call_each, [])
    yield from by_function.values()
    if others:
        yield others


class GroupCommitWriter:
    """Owns the write connection and closes it in ``close``. Releases ``ballast`` when the disk is full."""

    def __init__(self, db: sqlite3.Connection, ballast: Ballast) -> None:
        self._db = db
        self._ballast = ballast
        self._changed = threading.Condition()
        self._pending: list[_Job[Any]] = []
        self._closing = False
        self._busy = False
        """True while a thread is using the connection."""
        self._thread = threading.Thread(target=self._writer_loop, name="store-writer", daemon=True)
        self._thread.start()

    def execute[T](self, run: Callable[[sqlite3.Connection], T]) -> T:
        """Call ``run`` in the next commit and return its result once that is durable.

        Errors from ``run`` or the database are raised as an AccordError, such as Unavailable or Corrupt.
        """
        job: _Job[T] = _Job(_call_each, run, _no_op)
        if self._submit(job, may_commit_inline=True):
            self._commit([job])
        job.done.acquire()
        if job.error is not None:
            raise translate_error(job.error) from job.error
        return job.result  # type: ignore[return-value]  # the statements have set it

    def enqueue(self, run: Callable[[sqlite3.Connection], object]) -> None:
        """Call ``run`` in a later commit, without waiting. Best effort."""
        self.enqueue_batched(_call_each, run)

    def enqueue_batched[A, T](
        self,
        run_batch: Callable[[sqlite3.Connection, Sequence[A]], Sequence[T]],
        argument: A,
        on_commit: Callable[[T], None] = _no_op,
    ) -> None:
        """Queue ``argument`` for a batched write in a later commit, without waiting. Best effort."""
        self._submit(_Job(run_batch, argument, on_commit), may_commit_inline=False)

    def _submit(self, job: _Job[Any], *, may_commit_inline: bool) -> bool:
        """Return True if the caller must commit the job itself; otherwise queue it for the thread."""
        with self._changed:
            if self._closing:
                raise Unavailable("The store is closed.")
            if may_commit_inline and not self._busy and not self._pending:
                self._busy = True
                return True
            self._pending.append(job)
            if not self._busy:
                self._changed.notify()
            return False

    def close(self) -> None:
        """Commit the queued jobs, then close the connection. Idempotent."""
        with self._changed:
            self._closing = True
            self._changed.notify()
        self._thread.join()

    def _writer_loop(self) -> None:
        while jobs := self._wait_for_jobs():
            self._commit(jobs)
        with contextlib.suppress(sqlite3.Error):  # the next open recovers from the WAL
            self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        self._db.close()

    def _wait_for_jobs(self) -> list[_Job[Any]]:
        with self._changed:
            while self._busy or not (self._pending or self._closing):
                self._changed.wait()
            self._busy = True
            jobs = self._pending[:MAX_JOBS_PER_COMMIT]
            self._pending = self._pending[MAX_JOBS_PER_COMMIT:]
            return jobs

    def _commit(self, jobs: list[_Job[Any]]) -> None:
        try:
            self._transact_with_disk_full_retry(jobs)
            for job in jobs:
                if job.error is None:
                    self._run_callback(job)
        except Exception as error:  # noqa: BLE001  # re-raised in the callers' threads
            self._fail(jobs, error)
        finally:
            with self._changed:
                self._busy = False
                if self._pending or self._closing:
                    self._changed.notify()
        for job in jobs:
            job.done.release()

    def _run_callback(self, job: _Job[Any]) -> None:
        try:
            job.finish()
        except Exception:  # noqa: BLE001  # already committed, so callers must get their results
            _log.exception("A post-commit callback failed", extra={"action": "post_commit_failed"})

    def _transact_with_disk_full_retry(self, jobs: list[_Job[Any]]) -> None:
        """Run all jobs. While the disk is full, make room and retry the affected jobs."""
        for attempt in itertools.count():
            try:
                self._transact(jobs)
            except sqlite3.Error as error:
                if not is_disk_full(error):
                    raise
                for job in jobs:
                    job.error = error
            jobs = [job for job in jobs if is_disk_full(job.error)]
            if not jobs:
                return
            has_room = not attempt and self._restart_log()
            if not (has_room or self._ballast.release(BALLAST_STEP_BYTES << attempt)):
                _log.error("The disk is full", extra={"action": "commit_failed", "jobs": len(jobs)})
                return
            for job in jobs:
                job.error = None

    def _restart_log(self) -> bool:
        """Checkpoint the write-ahead log, if the reserved disk space covers the database's growth.

        Return whether the log can be reused.

        The log is not truncated, because the program that filled the disk would take the freed
        blocks.
        """
        pages, page_size, path = self._db.execute(
            "SELECT page_count, page_size, file "
            "FROM pragma_page_count, pragma_page_size, pragma_database_list WHERE name = 'main'"
        ).fetchone()
        growth = pages * page_size - Path(path).stat().st_size
        if growth > self._ballast.size:
            return False
        self._ballast.release(max(0, growth))
        try:
            return not self._db.execute("PRAGMA wal_checkpoint(RESTART)").fetchone()[0]
        except sqlite3.OperationalError:  # another program took the freed space, or the disk fails
            return False

    def _transact(self, jobs: list[_Job[Any]]) -> None:
        """Run all jobs in one transaction. If one fails, start over with a savepoint around each job."""
        db = self._db
        try:
            db.execute("BEGIN IMMEDIATE")
            try:
                for group in _group_jobs(jobs):
                    _run_jobs(db, group)
            except Exception:
                if not db.in_transaction:  # SQLite already rolled back: disk full or I/O error
                    raise
                db.execute("ROLLBACK")
                db.execute("BEGIN IMMEDIATE")
                for job in jobs:
                    self._run_in_savepoint(job)
            db.execute("COMMIT")
        finally:
            if db.in_transaction:
                db.execute("ROLLBACK")

    def _run_in_savepoint(self, job: _Job[Any]) -> None:
        self._db.execute("SAVEPOINT job")
        try:
            _run_jobs(self._db, [job])
        except Exception as error:
            if not self._db.in_transaction:
                raise
            self._db.execute("ROLLBACK TO job")
            job.error = error
        self._db.execute("RELEASE job")

    def _fail(self, jobs: list[_Job[Any]], error: Exception) -> None:
        _log.error(
            "A commit failed",
            extra={"action": "commit_failed", "jobs": len(jobs), "error": str(error)},
        )
        for job in jobs:
            job.error = job.error or error
