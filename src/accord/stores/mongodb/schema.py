"""MongoDB collections, indexes and schema versioning.

Several judicators may start at once, so a migration must be idempotent. A change that the previous
version does not tolerate must raise ``MIN_COMPATIBLE_VERSION``. A partial index is selected by a flag
field, which is true or absent and comes first in the index.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import asdict
from pymongo import ASCENDING, DESCENDING, IndexModel, UpdateOne
from pymongo.client_session import ClientSession
from pymongo.errors import OperationFailure

from accord.core.lifecycle.batch import BatchCounters
from accord.core.lifecycle.status import Status
from accord.core.model.errors import Corrupt, Unavailable
from accord.ports.store import Fence
from accord.stores.mongodb.counters import USER_COUNTER_PREFIX, decode_counters, store_counters
from accord.stores.mongodb.database import Database, Document
from accord.stores.records import read_token_user

OLDEST_SCHEMA_VERSION = 2
"""The schema of the previous minor version. The documents of older versions cannot be read."""
MIN_COMPATIBLE_VERSION = 7
"""The oldest schema version whose code can work with what this version writes."""

MIGRATION_TIMEOUT_SECONDS = 3600.0
"""The timeout for a schema migration. Building an index on a large collection is slow. A retried
request waits for the same build.
"""

SCHEMA = "schema"
"""The name of the collection, and the ID of the document, that hold the schema version."""
RESTORE_MARKER_ID = "restore"
"""The document that exists while a backup is being restored."""
FENCE_ID = "fence"
"""The document that holds the fence. It is in this collection, because that outlives a restore."""
_NAMESPACE_EXISTS_CODE = 48


def _index(name: str, *fields: str, flag: str = "", **options: Any) -> IndexModel:
    key_fields = (flag, *fields) if flag else fields
    keys = [(f.lstrip("-"), DESCENDING if f.startswith("-") else ASCENDING) for f in key_fields]
    if flag:
        options["partialFilterExpression"] = {flag: True}
    return IndexModel(keys, name=name, **options)


BLOB_USERS_INDEX = _index(
    "blob_users", "blobs", "user", partialFilterExpression={"blobs": {"$exists": True}}
)
TASK_INDEXES = (
    _index("key", "key", unique=True, sparse=True),
    _index("ready", "ready", "-priority", "_id", flag="is_ready"),
    _index("due", "due", "_id", flag="has_deadline"),
    _index("assimilate", "_id", flag="assimilate"),
    _index("held_by", "held_by", sparse=True),
    BLOB_USERS_INDEX,
    # Indexes for task lists. They include the fields that filters test.
    _index("status", "status", "_id", "add_time", "name"),
    _index("user_status", "user", "status", "_id", "add_time", "name"),
    _index("labels", "labels", "_id", "add_time", "name"),
    _index("batch_status", "batch", "status", "_id", "add_time", "name", flag="in_batch"),
    _index("slow", "batch", "-wall_time", "-_id", flag="has_run"),
    _index("dead_letter_group", "dead_letter_group", "_id", "user", flag="is_dead"),
    _index(
        "problem",
        "problem",
        "_id",
        "user",
        "problem_version",
        "status",
        "points",
        "retry_of",
        "add_time",
        flag="is_submission",
    ),
)
BATCH_INDEXES = (
    _index("key", "key", unique=True, sparse=True),
    _index("user", "user", "_id"),
    _index("live", "live", "_id"),
    _index("idle_since", "idle_since", sparse=True),
    _index("expires_at", "expires_at", sparse=True),
    BLOB_USERS_INDEX,
)
COUNTER_INDEXES = (_index("due", "_id", flag="is_due"),)
PROGRESS_INDEXES = (_index("compiling", "_id", flag="compiling"),)
TOKEN_INDEXES = (
    _index("hash", "hash", "created", "_id"),
    _index("created", "created", "_id"),
    _index("user", "user"),
)

COLLECTIONS: Mapping[str, tuple[IndexModel, ...]] = {
    "tasks": TASK_INDEXES,
    "batches": BATCH_INDEXES,
    "counters": COUNTER_INDEXES,
    "executors": (),
    "reliability": (_index("executor", "executor"),),
    "credit": (),
    "progress": PROGRESS_INDEXES,
    "output": (),
    "users": (),
    "tokens": TOKEN_INDEXES,
    "key_values": (),
    "value_blobs": (BLOB_USERS_INDEX,),
    "blob_releases": (),
    "blob_records": (_index("due", "check_at", "_id"),),
    "file_bytes": (),
    "time": (),
}


def _create_collections(database: Database) -> None:
    for name, indexes in COLLECTIONS.items():
        try:
            database.raw.create_collection(name, check_exists=False)
        except OperationFailure as error:
            if error.code != _NAMESPACE_EXISTS_CODE:  # another judicator may have created it
                raise
        if indexes:
            database[name].create_indexes(list(indexes))


def _merge_counter_shards(database: Database) -> None:
    """Replace the shards of each counter, which share the field ``counter``, by one document."""
    counters = database["counters"]

    def merge(name: str, session: ClientSession) -> None:
        shards = list(counters.find({"counter": name}, session=session))
        if not shards:  # another judicator has merged them
            return
        counts: Counter[Status] = Counter()
        ended: Counter[int] = Counter()
        merged: Document = {"_id": name}
        for shard in shards:
            counts.update(decode_counters(shard).counts)
            ended.update(decode_counters(shard).ended)
            merged |= {key: value for key, value in shard.items() if key.endswith("_threshold")}
        if name.startswith(USER_COUNTER_PREFIX):
            merged["stored_bytes"] = sum(shard.get("stored_bytes", 0) for shard in shards)
        store_counters(merged, BatchCounters(counts=counts, ended=ended))
        counters.delete_many({"counter": name}, session=session)
        counters.insert_one(merged, session=session)

    while shard := counters.find_one({"counter": {"$gt": ""}}):
        database.transact(partial(merge, shard["counter"]))
    database["notices"].drop()
    for index in {"counter", "has_thresholds"}.intersection(counters.index_information()):
        with suppress(OperationFailure):  # another judicator has just dropped it
            counters.drop_index(index)


def _prepare_for_one_leader(database: Database) -> None:
    """Create the fence, unless a restore has raised it already, and merge the counters."""
    change = {"$setOnInsert": asdict(Fence())}
    database[SCHEMA].update_one({"_id": FENCE_ID}, change, upsert=True)
    _merge_counter_shards(database)


def _index_tokens_by_user(database: Database) -> None:
    tokens = database["tokens"]
    changes = [
        UpdateOne({"_id": token["_id"]}, {"$set": {"user": read_token_user(token["document"])}})
        for token in tokens.find({"user": None})
    ]
    if changes:
        tokens.bulk_write(changes, ordered=False)
    tokens.create_indexes(list(TOKEN_INDEXES))


def _index_batches_by_expiry(database: Database) -> None:
    database["batches"].create_indexes(list(BATCH_INDEXES))


def _index_blob_references(database: Database) -> None:
    _create_collections(database)
    for collection in (database["tasks"], database["batches"]):
        with suppress(OperationFailure):  # a new database does not have it
            collection.drop_index("blobs")


Migrations = Mapping[int, Callable[[Database], None]]


MIGRATIONS: Migrations = {
    1: _create_collections,
    2: lambda _: None,
    3: lambda _: None,
    4: _prepare_for_one_leader,
    5: _index_tokens_by_user,
    6: _index_batches_by_expiry,
    7: _index_blob_references,
}
"""For each schema version, the function that migrates to it from the previous one.

Versions 2 and 3 only keep an older Accord from starting, because it would misread the new documents.
"""


def migrate_schema(
    database: Database, steps: Migrations = MIGRATIONS, *, restoring: bool = False
) -> None:
    """Apply pending migrations.

    Raises Corrupt if the schema is too old or an incompatible newer Accord wrote it, and
    Unavailable during a restore unless the caller is ``restoring``.
    """
    if not restoring and is_restore_in_progress(database):
        raise Unavailable(
            "A backup is being restored, or a restore was interrupted. Wait for 'accord admin restore' to "
            "finish, or run it again."
        )
    schema = read_schema(database)
    current = schema.get("version", 0)
    latest = max(steps)
    if schema.get("min_version", 0) > latest:
        raise Corrupt(
            f"The database's schema is version {current}, but this Accord knows versions up to "
            f"{latest}: a newer Accord wrote it. Upgrade this one."
        )
    for version in sorted(v for v in steps if v > current):
        database.write(lambda version=version: steps[version](database), MIGRATION_TIMEOUT_SECONDS)  # type: ignore[misc]  # binds the loop variable
        change = {"$max": {"version": version, "min_version": MIN_COMPATIBLE_VERSION}}
        database.write(
            lambda change=change: database[SCHEMA].update_one(  # type: ignore[misc]  # binds the loop variable
                {"_id": SCHEMA}, change, upsert=True
            )
        )


def read_schema(database: Database) -> Mapping[str, Any]:
    """Return the schema document, empty for a new database. Raises Corrupt if it is too old."""
    schema = database.read(lambda: database[SCHEMA].find_one({"_id": SCHEMA})) or {}
    if schema and schema.get("min_version", 0) < OLDEST_SCHEMA_VERSION:
        raise Corrupt(
            "The MongoDB database is too old for this Accord, and was not "
            "changed. Upgrade one minor version at a time."
        )
    return schema


def is_restore_in_progress(database: Database) -> bool:
    """Return whether the restore marker is set, in which case no judicator may use the database."""
    return database.read(lambda: database[SCHEMA].find_one({"_id": RESTORE_MARKER_ID})) is not None
