"""The collections with their indexes, and the version of it all.

Judicators of neighbouring versions work on one database. So a step only adds what the version before can
live with, and may be done twice; anything else raises ``NEEDS``. An index of some documents goes by a flag,
which is there or absent, and is its first field.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pymongo import ASCENDING, DESCENDING, IndexModel
from pymongo.errors import OperationFailure

from accord.core.model.errors import Corrupt, Unavailable
from accord.stores.mongodb.database import Database

NEEDS = 1
"""The oldest version that can work with what this one writes."""

BUILDING = 3600.0
"""Seconds for which an index of many documents may be built. Whoever asks for it again waits on."""

SCHEMA = "schema"
"""The collection that tells the version, and the name of the document that does."""
RESTORE = "restore"
"""The document that is there while a backup is restored."""
_EXISTS = 48
"""The code where a collection is there already."""


def _index(name: str, *fields: str, flag: str = "", **options: Any) -> IndexModel:
    named = (flag, *fields) if flag else fields
    keys = [(f.lstrip("-"), DESCENDING if f.startswith("-") else ASCENDING) for f in named]
    if flag:
        options["partialFilterExpression"] = {flag: True}
    return IndexModel(keys, name=name, **options)


TASKS = (
    _index("key", "key", unique=True, sparse=True),
    _index("ready", "ready", "-priority", "_id", flag="is_ready"),
    _index("due", "due", "_id", flag="is_timed"),
    _index("assimilate", "_id", flag="assimilate"),
    _index("held", "held", sparse=True),
    _index("blobs", "blobs", sparse=True),
    # Lists. They carry what a filter may look at.
    _index("status", "status", "_id", "add_time", "name"),
    _index("user_status", "user", "status", "_id", "add_time", "name"),
    _index("labels", "labels", "_id", "add_time", "name"),
    _index("batch_status", "batch", "status", "_id", "add_time", "name", flag="is_counted"),
    _index("slow", "batch", "-wall", "-_id", flag="has_run"),
    _index("dead", "dead", "_id", "user", flag="is_dead"),
    _index(
        "problem",
        *("problem", "_id", "user", "problem_version", "status", "points", "retry_of"),
        flag="is_submission",
    ),
)
BATCHES = (
    _index("key", "key", unique=True, sparse=True),
    _index("user", "user", "_id"),
    _index("live", "live", "_id"),
    _index("silent", "silent", sparse=True),
    _index("blobs", "blobs", sparse=True),
)
COUNTERS = (
    _index("of", "of"),
    _index("due", "_id", flag="is_due"),
    _index("marked", "_id", flag="is_marked"),
)
RUNNING = (_index("compiling", "_id", flag="compiling"),)
TOKENS = (_index("hash", "hash", "created", "_id"), _index("created", "created", "_id"))

COLLECTIONS: Mapping[str, tuple[IndexModel, ...]] = {
    "tasks": TASKS,
    "batches": BATCHES,
    "counters": COUNTERS,
    "notices": (),
    "executors": (),
    "reliability": (_index("executor", "executor"),),
    "credit": (),
    "running": RUNNING,
    "output": (),
    "users": (),
    "tokens": TOKENS,
    "kept": (),
    "time": (),
}


def _create(database: Database) -> None:
    for name, indexes in COLLECTIONS.items():
        try:
            database.all.create_collection(name, check_exists=False)
        except OperationFailure as error:
            if error.code != _EXISTS:  # another judicator was here
                raise
        if indexes:
            database[name].create_indexes(list(indexes))


Steps = Mapping[int, Callable[[Database], None]]


STEPS: Steps = {1: _create, 2: _create}
"""The function that makes each version of the schema from the one before: here, what is not there yet."""


def prepare(database: Database, steps: Steps = STEPS, *, restores: bool = False) -> None:
    """Bring the schema up to date. Raises Corrupt where a newer Accord wrote it, Unavailable."""
    if not restores and is_restored(database):
        raise Unavailable(
            "A backup is being restored, or that was broken off. Wait for the end of 'accord restore', "
            "or run it again."
        )
    found = database.read(lambda: database[SCHEMA].find_one({"_id": SCHEMA})) or {}
    there, newest = found.get("version", 0), max(steps)
    if found.get("needs", 0) > newest:
        raise Corrupt(
            f"The database's schema is version {there}, but this Accord knows versions up to "
            f"{newest}: a newer Accord wrote it. Upgrade this one."
        )
    for version in sorted(v for v in steps if v > there):
        database.write(lambda version=version: steps[version](database), BUILDING)  # type: ignore[misc]  # bound at once
        change = {"$max": {"version": version, "needs": NEEDS}}
        database.write(
            lambda change=change: database[SCHEMA].update_one(  # type: ignore[misc]  # as above
                {"_id": SCHEMA}, change, upsert=True
            )
        )


def is_restored(database: Database) -> bool:
    """Return whether a backup is being restored, so that no judicator may work on what is there."""
    return database.read(lambda: database[SCHEMA].find_one({"_id": RESTORE})) is not None
