"""The references to blobs in MongoDB: the indexed field ``blobs`` of tasks, batches and ``value_blobs``."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence

from bson import ObjectId
from pymongo.client_session import ClientSession

from accord.core.lifecycle.blobs import BlobRecord, BlobRelease
from accord.core.model.ids import Digest, UserName
from accord.ports.store import ValueReferences
from accord.stores.mongodb.database import (
    QUERY_TIMEOUT_MILLISECONDS,
    UNLIMITED_BATCH_SIZE,
    Database,
    Document,
    insert_documents,
)
from accord.stores.mongodb.records import MongoRecordStore
from accord.stores.records import BLOB_RECORDS, read_blob_record

MAX_REFERRERS_PER_QUERY = 500
_REFERRING_COLLECTIONS = ("tasks", "batches", "value_blobs")


class Releases:
    """The references that one transaction drops.

    They are only inserted, so the leader's commit never conflicts with another judicator's transaction.
    """

    def __init__(self) -> None:
        self._documents: list[Document] = []

    def add(self, old: Document, used_at: float, remaining: Iterable[Digest] | None) -> None:
        """Note that the document ``old`` now references only the blobs in ``remaining``."""
        if "blobs" in old and (dropped := sorted({*old["blobs"]}.difference(remaining or ()))):
            self._documents.append({"user": old["user"], "used_at": used_at, "blobs": dropped})

    def write(self, database: Database, session: ClientSession) -> None:
        insert_documents(database["blob_releases"], self._documents, session)


class MongoBlobIndex(MongoRecordStore):
    """The part of ``BlobIndex`` that ``RecordStore`` leaves to each database."""

    def find_referrers(self, digests: Collection[Digest]) -> dict[Digest, set[UserName]]:
        referrers: dict[Digest, set[UserName]] = {}
        for collection in _REFERRING_COLLECTIONS:
            for digest, user in self._scan_references(collection, {*digests}):
                referrers.setdefault(digest, set()).add(user)
        return referrers

    def _scan_references(
        self, collection: str, digests: set[Digest]
    ) -> Iterator[tuple[Digest, UserName]]:
        """Yield each digest with each of its users at least once. Most blobs have few references, so one
        query covers many.
        """
        while digests:
            where = {"blobs": {"$in": sorted(digests)}}
            documents = self._find_references(collection, where, MAX_REFERRERS_PER_QUERY)
            found = {
                (d, doc["user"]) for doc in documents for d in digests.intersection(doc["blobs"])
            }
            if len(documents) < MAX_REFERRERS_PER_QUERY:
                yield from found
                return
            for digest in {digest for digest, _ in found}:
                yield from ((digest, user) for user in self._seek_users(collection, digest))
                digests = digests - {digest}

    def _seek_users(self, collection: str, digest: Digest) -> Iterator[UserName]:
        """Yield the users of a blob with one seek for each, since a user may have a million references."""
        bound = {"$gte": ""}
        while first := self._find_references(collection, {"blobs": digest, "user": bound}, 1):
            yield first[0]["user"]
            bound = {"$gt": first[0]["user"]}

    def _find_references(self, collection: str, where: Document, limit: int) -> list[Document]:
        def read() -> list[Document]:
            cursor = self._database[collection].find(
                where,
                ["blobs", "user"],
                sort=[("user", 1)] if "user" in where else None,
                limit=limit,
                hint="blob_users",
                batch_size=UNLIMITED_BATCH_SIZE,
                max_time_ms=QUERY_TIMEOUT_MILLISECONDS,
            )
            return list(cursor)

        return self._database.read(read)

    def blob_releases(self, limit: int) -> list[BlobRelease]:
        releases = self._database["blob_releases"]
        documents = self._database.read(lambda: list(releases.find(sort=[("_id", 1)], limit=limit)))
        return [
            BlobRelease(
                id=str(d["_id"]), user=d["user"], used_at=d["used_at"], digests=(*d["blobs"],)
            )
            for d in documents
        ]

    def delete_blob_releases(self, ids: Sequence[str]) -> None:
        where = {"_id": {"$in": [*map(ObjectId, ids)]}}
        self._database.write(lambda: self._database["blob_releases"].delete_many(where))

    def due_blob_records(
        self, now: float, limit: int, after: BlobRecord | None = None
    ) -> list[BlobRecord]:
        def read(where: Document, limit: int) -> list[Document]:
            records = self._database[BLOB_RECORDS.name]
            order = [("check_at", 1), ("_id", 1)]
            return self._database.read(
                lambda: list(records.find(where, sort=order, limit=limit, hint="due"))
            )

        documents = []
        if after:
            documents = read({"check_at": after.check_at, "_id": {"$gt": after.digest}}, limit)
        if len(documents) < limit:
            later = {"$gt": after.check_at if after else 0.0, "$lte": now}
            documents += read({"check_at": later}, limit - len(documents))
        return [read_blob_record(document["document"]) for document in documents]

    def _index_value(
        self, tx: ClientSession, name: str, references: ValueReferences, now: float
    ) -> None:
        values = self._database["value_blobs"]
        new = {"_id": name, "user": references.user, "blobs": sorted({*references.digests})}
        old = values.find_one({"_id": name}, session=tx)
        if old == new or not (old or references.digests):
            return
        if references.digests:
            values.replace_one({"_id": name}, new, upsert=True, session=tx)
        else:
            values.delete_one({"_id": name}, session=tx)
        if old:
            releases = Releases()
            releases.add(old, now, references.digests if old["user"] == references.user else ())
            releases.write(self._database, tx)
