"""The migration of a million tasks of 0.1: ``python -m benchmarks.migration [--tasks N]``.

The finished tasks of that release's recorded store are copied until there are enough. The migration is
killed halfway, and started again. The control stores as many tasks in a new store, as a judicator would.
"""

from __future__ import annotations

import argparse
import itertools
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.mongodb_server import ReplicaSet, replica_set
from tests.support.releases.stores import Recording, unpack

from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.ids import encode_ulid
from accord.ports.store import Fence, Writes
from accord.stores.mongodb.store import MongoStore
from accord.stores.old_formats.migration import SAVE_INTERVAL_SECONDS
from accord.stores.old_formats.tasks import read_task
from accord.stores.rewriting import RewritableStore, is_migrated
from accord.stores.sqlite.store import SqliteStore
from accord.system.clock import SystemClock

TASKS = 1_000_000
CONTROL_TASKS = 50_000
PAGE_SIZE = 200

_MIGRATE_SQLITE = """
from accord.config import Settings
from accord.stores.factory import open_store
open_store(Settings(data={data!r})).close()
"""
_MIGRATE_MONGODB = """
from accord.stores.mongodb.blobs import GridFsBlobStore
from accord.stores.mongodb.client import connect
from accord.stores.mongodb.store import MongoStore
from accord.stores.old_formats.migration import migrate_documents
from accord.system.clock import SystemClock
client, clock = connect({addresses!r}, ""), SystemClock()
migrate_documents(MongoStore(client, clock), GridFsBlobStore(client, clock), clock)
"""


def make_id(number: int) -> str:
    return encode_ulid((1_700_000_000_000 + number) << 80)


def list_originals(recording: Recording) -> list[str]:
    """Return tasks with and without test cases, files and errors."""
    return [recording.subjects["tasks"][name] for name in ("file", "wrong", "own_limits", "retry")]


def list_copies(originals: list[str], count: int) -> Iterator[tuple[str, str]]:
    """Yield the ID of each copy, and that of its original."""
    return zip(map(make_id, range(count)), itertools.cycle(originals), strict=False)


def copy_fields(fields: dict[str, Any], id_field: str, task_id: str) -> dict[str, Any]:
    """Return a task's row or MongoDB document with another ID and idempotency key of the same lengths."""
    document = fields["document"].replace(fields[id_field].encode(), task_id.encode())
    if not fields.get("key"):
        return fields | {id_field: task_id, "document": document}

    user, space, key = fields["key"].rpartition(" ")
    new_key = task_id.ljust(len(key), "-")
    document = document.replace(key.encode(), new_key.encode())
    return fields | {id_field: task_id, "key": user + space + new_key, "document": document}


def grow_sqlite(recording: Recording, count: int) -> None:
    with closing(sqlite3.connect(recording.data / "store" / "accord.db")) as db, db:
        db.row_factory = sqlite3.Row
        rows = {row["id"]: dict(row) for row in db.execute("SELECT * FROM tasks")}
        for copy, original in list_copies(list_originals(recording), count):
            row = copy_fields(rows[original], "id", copy) | {"seq": None}
            placeholders = ", ".join("?" * len(row))
            db.execute(f"INSERT INTO tasks VALUES ({placeholders})", [*row.values()])
        db.execute("DELETE FROM user_counts")
        db.execute("INSERT INTO user_counts SELECT user, status, count(*) FROM tasks GROUP BY 1, 2")


def grow_mongodb(recording: Recording, servers: ReplicaSet, count: int) -> None:
    recording.load_into_mongodb(servers.client, "accord")
    database = servers.client["accord"]
    stored = {document["_id"]: document for document in database["tasks"].find()}
    for page in itertools.batched(list_copies(list_originals(recording), count), PAGE_SIZE):
        copies = [copy_fields(stored[original], "_id", copy) for copy, original in page]
        database["tasks"].insert_many(copies)
        statuses = [copy["status"] for copy in copies]
        counts = {f"counts.{status}": statuses.count(status) for status in statuses}
        database["counters"].update_one({"counter": "user local"}, {"$inc": counts})


def time_migration(script: str, read_cursor: Callable[[], str], count: int) -> float:
    """Return the seconds of both attempts together."""
    argv = [sys.executable, "-c", script]
    start = time.perf_counter()
    with subprocess.Popen(argv) as first:
        while first.poll() is None and read_cursor() <= make_id(count // 2):
            with suppress(subprocess.TimeoutExpired):
                first.wait(SAVE_INTERVAL_SECONDS)
        first.kill()
    assert read_cursor() < make_id(count), "Too few tasks to kill the migration halfway."
    subprocess.run(argv, check=True)
    return time.perf_counter() - start


def check_store(store: RewritableStore, count: int) -> None:
    assert is_migrated(store)
    assert store.counts()[Status.WRONG_ANSWER] >= count // 4
    assert store.search(TaskQuery(status=("runtime_error",))).items


def time_control(old: RewritableStore, new: RewritableStore, count: int) -> float:
    """Return the seconds for which a new store would take in ``count`` of the old one's tasks."""
    new.replace_fence(Fence(term=1, token="control"), new.read_fence())  # noqa: S106  # no secret
    sample = min(count, CONTROL_TASKS)
    seconds = 0.0
    for page in itertools.batched(map(make_id, range(sample)), PAGE_SIZE):
        tasks = [read_task(document) for _, document in old.read_task_documents(page)]  # type: ignore[arg-type]  # plain IDs
        start = time.perf_counter()
        new.commit("control", Writes(added=tasks))
        seconds += time.perf_counter() - start
    return seconds * count / sample


def measure_sqlite(directory: Path, count: int) -> tuple[float, float]:
    """Return the seconds of the migration and of the control."""
    recording = unpack("0.1.0", "sqlite", directory)
    grow_sqlite(recording, count)
    path = recording.data / "store" / "accord.db"

    def read_cursor() -> str:
        if not path.with_name("accord.db-shm").exists():  # the schema changes with exclusive access
            return ""
        with closing(sqlite3.connect(path, timeout=600)) as db:
            if not db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'migration'").fetchall():
                return ""
            found = db.execute("SELECT cursor FROM migration WHERE step = 'tasks'").fetchall()
        return found[0][0] if found else ""

    seconds = time_migration(_MIGRATE_SQLITE.format(data=str(recording.data)), read_cursor, count)
    with (
        closing(SqliteStore(path, SystemClock())) as old,
        closing(SqliteStore(directory / "control" / "accord.db", SystemClock())) as new,
    ):
        check_store(old, count)
        return seconds, time_control(old, new, count)


def measure_mongodb(directory: Path, count: int) -> tuple[float, float]:
    """Return the seconds of the migration and of the control."""
    with replica_set(directory, members=1) as servers:
        grow_mongodb(unpack("0.1.0", "mongodb", directory), servers, count)

        def read_cursor() -> str:
            where = {"_id": "migration", "step": "tasks"}
            return str((servers.client["accord"]["schema"].find_one(where) or {}).get("cursor", ""))

        script = _MIGRATE_MONGODB.format(addresses=servers.addresses)
        seconds = time_migration(script, read_cursor, count)
        open_database = partial(MongoStore, servers.client, SystemClock())
        with closing(open_database("accord")) as old, closing(open_database("control")) as new:
            check_store(old, count)
            return seconds, time_control(old, new, count)


MEASUREMENTS = {"sqlite": measure_sqlite, "mongodb": measure_mongodb}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument("stores", nargs="*", choices=MEASUREMENTS, help="By default both.")
    arguments = parser.parse_args()

    for name in arguments.stores or MEASUREMENTS:
        with tempfile.TemporaryDirectory() as directory:
            seconds, control = MEASUREMENTS[name](Path(directory), arguments.tasks)
        print(
            f"{name}: {seconds:.0f} s, the control {control:.0f} s, ratio {seconds / control:.2f}"
        )


if __name__ == "__main__":
    main()
