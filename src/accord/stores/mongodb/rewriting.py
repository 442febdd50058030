"""The calls with which a migration rewrites MongoDB's documents. ``stores.rewriting`` describes them."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import asdict, replace
from pymongo.client_session import ClientSession

from accord.core.lifecycle.batch import Batch
from accord.core.model.ids import TaskId
from accord.core.model.task import Task
from accord.ports.store import Writes
from accord.stores.mongodb.batches import BATCH_SHAPE, write_batches
from accord.stores.mongodb.blob_index import Releases
from accord.stores.mongodb.counters import CounterChanges
from accord.stores.mongodb.database import UNLIMITED_BATCH_SIZE, Database, Document
from accord.stores.mongodb.schema import MIGRATION_ID, SCHEMA
from accord.stores.mongodb.tasks import prepare_task, store_tasks, to_document
from accord.stores.records import take_page
from accord.stores.rewriting import MigrationProgress, Replacement, StoredDocument

TASKS_PER_PAGE = 200
BATCHES_PER_PAGE = 50
"""A page is rewritten in one transaction, which even a slow server must end in time."""


class MongoRewriter:
    """The part of ``RewritableStore`` that is not in ``Store``."""

    _database: Database

    def read_migration(self) -> MigrationProgress:
        schema = self._database[SCHEMA]
        (found,) = self._database.read(lambda: list(schema.find({"_id": MIGRATION_ID}, {"_id": 0})))
        return MigrationProgress(**found)

    def replace_migration(self, progress: MigrationProgress, expected: MigrationProgress) -> bool:
        where = {"_id": MIGRATION_ID, **asdict(expected)}

        def work(session: ClientSession) -> bool:
            result = self._database[SCHEMA].replace_one(where, asdict(progress), session=session)
            return result.matched_count == 1

        return self._database.transact(work)

    def scan_task_documents(self, after: str) -> list[StoredDocument]:
        return self._read_page("tasks", after, TASKS_PER_PAGE)

    def scan_batch_documents(self, after: str) -> list[StoredDocument]:
        return self._read_page("batches", after, BATCHES_PER_PAGE)

    def _read_page(self, name: str, after: str, limit: int) -> list[StoredDocument]:
        def read() -> list[StoredDocument]:
            where = {"_id": {"$gt": after}}
            with self._database[name].find(
                where, ["document"], sort=[("_id", 1)], limit=limit, batch_size=limit
            ) as cursor:
                return [*map(StoredDocument._make, take_page(map(_to_stored, cursor)))]

        return self._database.read(read)

    def read_task_documents(self, ids: Sequence[TaskId]) -> list[StoredDocument]:
        tasks = self._database["tasks"]
        found = self._database.read(
            lambda: list(tasks.find({"_id": {"$in": [*ids]}}, ["document"]))
        )
        return [*map(_to_stored, found)]

    def rewrite_tasks(self, replacements: Sequence[Replacement[Task]]) -> None:
        tasks = self._database["tasks"]
        prepared = [(prepare_task(task), expected) for task, expected in replacements]
        where = {"_id": {"$in": [task.id for task, _ in replacements]}}

        def work(session: ClientSession) -> None:
            cursor = tasks.find(where, session=session, batch_size=UNLIMITED_BATCH_SIZE)
            stored = {document["_id"]: document for document in cursor}
            added = []
            updated = {}
            for fields, expected in prepared:
                old = stored.get(fields["_id"])
                if old is None and expected is None:
                    added.append(fields)
                elif old and old["document"] == expected and old != to_document(fields):
                    updated[fields["_id"]] = fields

            changes = CounterChanges()
            releases = Releases()
            replaced = {task_id: stored[task_id] for task_id in updated}
            store_tasks(tasks, replaced, updated, added, changes, releases, session)
            changes.deltas.ended.clear()  # these tasks have ended earlier, not now
            changes.write(self._database, 0.0, session)
            releases.write(self._database, session)

        self._database.transact(work)

    def rewrite_batches(self, replacements: Sequence[Replacement[Batch]]) -> None:
        def work(session: ClientSession) -> None:
            updated = []
            for batch, expected in replacements:
                # With the present shape, the update does not preserve the old format's fields.
                where = {"_id": batch.id, "document": expected}
                change = {"$set": {"shape": BATCH_SHAPE}}
                if (
                    self._database["batches"]
                    .update_one(where, change, session=session)
                    .matched_count
                ):
                    updated.append(replace(batch, version=batch.version + 1))

            changes = CounterChanges()
            releases = Releases()
            write_batches(
                self._database, Writes(updated_batches=updated), changes, releases, session
            )
            changes.write(self._database, 0.0, session)
            releases.write(self._database, session)

        self._database.transact(work)


def _to_stored(document: Document) -> StoredDocument:
    return StoredDocument(document["_id"], document["document"])
