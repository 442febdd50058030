"""Open the SQLite file: pragmas, migrations and a pool of read connections.

Several processes may have the file open, so write transactions are short and connections wait
``BUSY_TIMEOUT_SECONDS`` for a lock.
"""

from __future__ import annotations

import re
import shutil
import sqlite3
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from importlib import resources
from importlib.resources.abc import Traversable
from pathlib import Path
from typing import Any

import msgspec

from accord.core.model.errors import AccordError, Corrupt, DiskFull, Unavailable
from accord.core.model.serialization import FORMAT_VERSION
from accord.core.model.user import FLOOR_DIVISOR
from accord.ports.clock import Clock
from accord.stores.directory import check_not_lost
from accord.stores.paging import SearchTimeout, monotonic
from accord.system import disk
from accord.system.locks import FileLock

APPLICATION_ID = int.from_bytes(b"Acrd")
"""The value in the SQLite file header that marks Accord's databases."""
MIN_SQLITE_VERSION = (3, 35)
"""The first version with ``RETURNING``."""
BUSY_TIMEOUT_SECONDS = 10.0
"""How long to wait for another process's write."""
WAL_CHECKPOINT_BYTES = 64 << 20
"""The write-ahead log is checkpointed when it reaches this size, or less on a small disk."""
MAX_IDLE_READERS = 32
"""The most idle read connections that are kept. Further connections are opened on demand and closed
after use.
"""
STEPS_PER_DEADLINE_CHECK = 50_000
"""About a millisecond of SQLite's instructions. Each check must wait for the GIL."""
TASK_DOCUMENT = (
    "coalesce((SELECT CAST(t.document || spec AS BLOB) FROM specs WHERE seq = t.seq), t.document)"
)
"""The SQL expression for the whole document of the task in row ``t``. A large spec is stored in the
table ``specs``, and is appended to the rest of the document.
"""
_SCRIPTS = resources.files("accord.stores.sqlite")


def is_disk_full(error: Exception | None) -> bool:
    code = getattr(error, "sqlite_errorcode", None)
    # The index of the write-ahead log reports a full disk as an I/O error.
    is_full = code in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_SHMSIZE)
    return is_full or (error is not None and disk.is_full_error(error))


def translate_error(error: Exception) -> AccordError:
    """Return the AccordError that callers see for a database error."""
    if isinstance(error, AccordError):
        return type(error)(error.message, **error.fields)
    if is_disk_full(error):
        return DiskFull()
    if isinstance(error, (sqlite3.OperationalError, OSError)):
        return Unavailable(f"The store cannot be used at the moment: {error}.")
    if isinstance(error, sqlite3.DatabaseError):
        return Corrupt(f"The store rejected the operation: {error}.")
    return AccordError(f"The store failed: {type(error).__name__}: {error}.")


def lock_directory(directory: Path) -> FileLock:
    """Return the lock to hold while opening a database. Concurrent opens can fail instead of waiting."""
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    return FileLock(directory)


def check_library() -> None:
    """Raise Unavailable if Python's SQLite is too old for the store's queries."""
    if sqlite3.sqlite_version_info < MIN_SQLITE_VERSION:
        raise Unavailable(
            f"This Python has SQLite {sqlite3.sqlite_version}, but Accord needs "
            f"{'.'.join(map(str, MIN_SQLITE_VERSION))} or newer. Install Accord with another Python, "
            "such as conda-forge's or uv's, which bring their own SQLite."
        )


def check_format(path: Path) -> None:
    """Raise Corrupt if the file is lost, or another program's database. Writes nothing."""
    check_not_lost(path)
    try:
        # An ordinary connection would create a write-ahead log, or checkpoint an existing one.
        uri = f"{path.absolute().as_uri()}?mode=ro&immutable=1"
        with closing(sqlite3.connect(uri, uri=True)) as db:
            (pages,) = db.execute("PRAGMA page_count").fetchone()
            (application_id,) = db.execute("PRAGMA application_id").fetchone()
    except sqlite3.Error:
        # The file is missing, damaged or being checkpointed. Opening it normally will report any
        # real error.
        return
    if pages and application_id != APPLICATION_ID:
        raise Corrupt(
            f"The store {path} is not a database of Accord. It was not "
            "changed. Use another data directory."
        )


def connect(path: Path, *, writable: bool) -> sqlite3.Connection:
    """Return an autocommit connection, to be used by one thread at a time. Commits are fsynced."""
    if writable:
        with suppress(FileExistsError):  # SQLite gives its other files the same mode
            path.touch(0o600, exist_ok=False)
    db = sqlite3.connect(
        path, timeout=BUSY_TIMEOUT_SECONDS, isolation_level=None, check_same_thread=False
    )
    try:
        if writable and not path.stat().st_size:
            # This is set before WAL mode is on, so that the mark is in the file itself from the start.
            db.execute(f"PRAGMA application_id={APPLICATION_ID}")
        for pragma in _pragmas(path, writable=writable):
            db.execute(f"PRAGMA {pragma}")
    except sqlite3.Error:
        db.close()
        raise
    return db


def _pragmas(path: Path, *, writable: bool) -> tuple[str, ...]:
    if not writable:
        return ("temp_store=MEMORY", "cache_size=-4000", "query_only=1")
    wal_bytes = min(WAL_CHECKPOINT_BYTES, shutil.disk_usage(path.parent).total // FLOOR_DIVISOR)
    return (
        "temp_store=MEMORY",
        "journal_mode=WAL",
        "synchronous=FULL",
        "cache_size=-65536",
        # The unit is pages. With rare checkpoints, a page that changes often is copied only once.
        f"wal_autocheckpoint={wal_bytes // 4096}",
        f"journal_size_limit={2 * wal_bytes}",
    )


def load_migrations() -> dict[int, Traversable]:
    directory = _SCRIPTS / "migrations"
    scripts = {
        int(f.name[:-4]): f for f in directory.iterdir() if re.fullmatch(r"\d+\.sql", f.name)
    }
    return dict(sorted(scripts.items()))


def migrate(db: sqlite3.Connection, clock: Clock, migrations: dict[int, Traversable]) -> None:
    """Create the schema, or apply the pending migrations, in one transaction. Hold ``lock_directory``.

    The documents are rewritten afterwards, by ``stores.old_formats``. Raises Corrupt if a newer Accord
    wrote the schema, and Unavailable if an older one still uses it.
    """
    current = _read_schema_version(db)
    latest = max(migrations)
    if current > latest:
        raise Corrupt(
            f"The store's schema is version {current}, but this Accord knows versions up to "
            f"{latest}: a newer Accord wrote it. Upgrade this one, or give it another data "
            "directory."
        )
    if current == latest:
        return

    with _exclusive_transaction(db):
        if current:
            for version in range(current + 1, latest + 1):
                _run_script(db, migrations[version])
        else:
            db.execute("CREATE TABLE schema (version INTEGER PRIMARY KEY, applied REAL)")
            _run_script(db, _SCRIPTS / "schema.sql")
            db.execute("INSERT INTO migration VALUES (?, '', '')", (FORMAT_VERSION,))
        db.execute("INSERT INTO schema VALUES (?, ?)", (latest, clock.now()))


def _read_schema_version(db: sqlite3.Connection) -> int:
    """Return 0 for a new database."""
    if not db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'schema'").fetchall():
        return 0
    version: int = db.execute("SELECT max(version) FROM schema").fetchall()[0][0]
    return version


@contextmanager
def _exclusive_transaction(db: sqlite3.Connection) -> Iterator[None]:
    """Commit the block as one transaction. Raises Unavailable if any other connection is open.

    A server of an earlier release would go on writing old documents after the migration.
    """
    db.execute("PRAGMA locking_mode=EXCLUSIVE")
    try:
        db.execute("BEGIN IMMEDIATE")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
            raise
        raise Unavailable(
            "An earlier version of Accord, or another program, is using the store. Stop it, so that "
            "this version can migrate the data."
        ) from error

    try:
        yield
        db.execute("COMMIT")
    finally:
        if db.in_transaction:
            db.execute("ROLLBACK")
        db.execute("PRAGMA locking_mode=NORMAL")
        _read_schema_version(db)  # the lock is released only by the next read


def _run_script(db: sqlite3.Connection, script: Traversable) -> None:
    for statement in _split_statements(script.read_text(encoding="utf-8")):
        db.execute(statement)


def _split_statements(script: str) -> Iterator[str]:
    """Yield a script's statements. ``executescript`` would commit the open transaction."""
    statement = ""
    for line in script.splitlines(keepends=True):
        statement += line
        if sqlite3.complete_statement(statement):
            yield statement
            statement = ""
    if statement.strip():
        yield statement


@contextmanager
def stop_at(db: sqlite3.Connection, deadline: float) -> Iterator[None]:
    """Stop a query that is still running at the monotonic time ``deadline``, and raise SearchTimeout."""
    db.set_progress_handler(lambda: monotonic() >= deadline, STEPS_PER_DEADLINE_CHECK)
    try:
        yield
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_INTERRUPT:
            raise SearchTimeout from error
        raise
    finally:
        db.set_progress_handler(None, 0)


class ReaderPool:
    """A pool of read-only connections. Each is used by one caller at a time."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._idle: list[sqlite3.Connection] = []
        self._closed = False
        self.damage = ""
        """The last error that showed a damaged page. Only a restore repairs that."""

    def _note_error(self, error: sqlite3.Error) -> AccordError:
        translated = translate_error(error)
        if getattr(error, "sqlite_errorname", "").startswith("SQLITE_CORRUPT"):
            self.damage = translated.message
        return translated

    @contextmanager
    def snapshot(self) -> Iterator[sqlite3.Connection]:
        """Lend a connection inside a read transaction, so that all its reads are consistent."""
        try:
            db = self._acquire()
            try:
                db.execute("BEGIN")
                yield db
            finally:
                if db.in_transaction:
                    db.execute("ROLLBACK")  # a commit would fail after reading a damaged page
                self._release(db)
        except sqlite3.Error as error:
            raise self._note_error(error) from error

    def fetch_all(self, query: str, *values: object) -> list[Any]:
        """Return the rows of one statement, which is consistent without an explicit transaction."""
        try:
            db = self._acquire()
            try:
                return db.execute(query, values).fetchall()
            finally:
                self._release(db)
        except sqlite3.Error as error:
            raise self._note_error(error) from error

    def _acquire(self) -> sqlite3.Connection:
        with self._lock:
            if self._closed:
                raise Unavailable("The store is closed.")
            if self._idle:
                return self._idle.pop()
        return connect(self._path, writable=False)

    def _release(self, db: sqlite3.Connection) -> None:
        with self._lock:
            if not self._closed and len(self._idle) < MAX_IDLE_READERS:
                self._idle.append(db)
                return
        db.close()

    def close(self) -> None:
        """Close idle connections. Those in use are closed on release."""
        with self._lock:
            self._closed = True
            idle, self._idle = self._idle, []
        for db in idle:
            db.close()


def json_array(items: Sequence[object]) -> str:
    """Encode items as a parameter for ``json_each``. msgspec is ten times faster than ``json``."""
    return msgspec.json.encode(items).decode()


def json_or_null(items: object) -> str | None:
    return msgspec.json.encode(items).decode() if items else None
