"""Brings the collections and indexes of any release to the present schema.

Several judicators may start at once, so a migration must be idempotent. A change that the previous
version does not tolerate must raise ``MIN_COMPATIBLE_VERSION``. The documents are rewritten afterwards, by
``stores.old_formats``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial

from msgspec.structs import asdict
from pymongo.client_session import ClientSession
from pymongo.errors import OperationFailure

from accord.core.lifecycle.batch import BatchCounters
from accord.core.model.errors import Corrupt, Unavailable
from accord.core.model.serialization import FORMAT_VERSION
from accord.ports.store import Fence
from accord.stores.mongodb.counters import USER_COUNTER_PREFIX, decode_counters, store_counters
from accord.stores.mongodb.database import Database, Document
from accord.stores.mongodb.schema import (
    COLLECTIONS,
    FENCE_ID,
    MIGRATION_ID,
    SCHEMA,
    is_restore_in_progress,
)
from accord.stores.rewriting import MigrationProgress

MIN_COMPATIBLE_VERSION = 12
"""The oldest schema version whose code can work with what this version writes."""

MIGRATION_TIMEOUT_SECONDS = 3600.0
"""The timeout for a schema migration. Building an index on a large collection is slow. A retried
request waits for the same build.
"""

_NAMESPACE_EXISTS_CODE = 48
_INDEX_NOT_FOUND_CODE = 27
_REMOVED_COLLECTIONS = ("notices", "reservations")
_REMOVED_INDEXES = (
    ("tasks", "assimilate"),
    ("tasks", "blobs"),
    ("batches", "blobs"),
    ("counters", "counter"),
    ("counters", "has_thresholds"),
)


def _create_collections(database: Database) -> None:
    """Create the collections, the indexes and the fence that are missing."""
    for name, indexes in COLLECTIONS.items():
        try:
            database.raw.create_collection(name, check_exists=False)
        except OperationFailure as error:
            if error.code != _NAMESPACE_EXISTS_CODE:  # another judicator may have created it
                raise
        if indexes:
            database[name].create_indexes(list(indexes))
    change = {"$setOnInsert": asdict(Fence())}  # a restore may have raised the fence already
    database[SCHEMA].update_one({"_id": FENCE_ID}, change, upsert=True)


def _record_format(database: Database, format_version: int) -> None:
    change = {"$setOnInsert": asdict(MigrationProgress(format_version))}
    database[SCHEMA].update_one({"_id": MIGRATION_ID}, change, upsert=True)


def _create_database(database: Database) -> None:
    _create_collections(database)
    _record_format(database, FORMAT_VERSION)


def _merge_counter_shards(database: Database) -> None:
    """Replace the shards of each counter, which share the field ``counter``, by one document."""
    counters = database["counters"]

    def merge(name: str, session: ClientSession) -> None:
        shards = list(counters.find({"counter": name}, session=session))
        if not shards:  # another judicator has merged them
            return

        counts: Counter[str] = Counter()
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


def _prepare_for_rewriting(database: Database) -> None:
    """Give a database of 0.1 to 0.7 the present indexes, and have its documents migrated."""
    _create_collections(database)
    for name in _REMOVED_COLLECTIONS:
        database[name].drop()
    for name, index in _REMOVED_INDEXES:
        try:
            database[name].drop_index(index)
        except OperationFailure as error:
            if error.code != _INDEX_NOT_FOUND_CODE:
                raise
    _record_format(database, 7)


Migrations = Mapping[int, Callable[[Database], None]]

MIGRATIONS: Migrations = {1: _create_database, 4: _merge_counter_shards, 12: _prepare_for_rewriting}
"""For each schema version, the function that migrates to it.

The versions between them have only added indexes, and fields that are derived from the documents. Version
12 and the rewriting of the documents provide all of those.
"""


def migrate_schema(
    database: Database,
    steps: Migrations = MIGRATIONS,
    *,
    restoring: bool = False,
    check_unused: Callable[[], None] = lambda: None,
) -> None:
    """Apply pending migrations. ``check_unused`` may raise, before an earlier release's database changes.

    Raises Corrupt if an incompatible newer Accord wrote the database, and Unavailable during a restore
    unless the caller is ``restoring``.
    """
    if not restoring and is_restore_in_progress(database):
        raise Unavailable(
            "A backup is being restored, or a restore was interrupted. Wait for 'accord admin restore' to "
            "finish, or run it again."
        )

    schema = database.read(lambda: database[SCHEMA].find_one({"_id": SCHEMA})) or {}
    current = schema.get("version", 0)
    latest = max(steps)
    if schema.get("min_version", 0) > latest:
        raise Corrupt(
            f"The database's schema is version {current}, but this Accord knows versions up to "
            f"{latest}: a newer Accord wrote it. Upgrade this one."
        )

    def raise_versions(**versions: int) -> None:
        update = partial(database[SCHEMA].update_one, {"_id": SCHEMA}, {"$max": versions})
        database.write(partial(update, upsert=True))

    if schema.get("min_version", 0) < MIN_COMPATIBLE_VERSION:
        if current:
            check_unused()
        raise_versions(min_version=MIN_COMPATIBLE_VERSION)  # earlier releases now refuse it

    for version in sorted(v for v in steps if v > current):
        database.write(partial(steps[version], database), MIGRATION_TIMEOUT_SECONDS)
        raise_versions(version=version)
