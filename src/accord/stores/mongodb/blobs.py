"""A content-addressed blob store in GridFS.

A put spools its data to local disk first. The file document is inserted last, in a transaction. A
multi-chunk upload first registers in ``blobs.uploads``. The registration is removed by that transaction, or
by ``clean_up`` once it is old, so the chunks of an upload that succeeds are never deleted.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from io import BytesIO
from itertools import islice
from typing import IO

from pymongo import IndexModel, UpdateOne
from pymongo.client_session import ClientSession

from accord.core.model import ids
from accord.core.model.errors import Conflict
from accord.core.model.ids import Digest, UserName
from accord.ports.blobs import RENEW_INTERVAL_SECONDS, SmallBlob
from accord.ports.clock import Clock
from accord.stores.checked_blobs import (
    BLOCK_BYTES,
    BlobInfo,
    CheckedBlobStore,
    hash_blob,
    spool_blob,
)
from accord.stores.common import chunk_by_size
from accord.stores.mongodb.client import Client
from accord.stores.mongodb.database import (
    DATABASE_NAME,
    Database,
    Document,
    DocumentCollection,
    insert_documents,
)
from accord.stores.mongodb.server_time import create_cluster_clock

CHUNKS_PER_WRITE = 4
REMOVED_BYTES_PER_TRANSACTION = 64 << 20
PAGE_SIZE = 1000


class GridFsBlobStore(CheckedBlobStore):
    """Blobs in GridFS. ``server_time`` overrides the clock by which they age. Methods raise Unavailable."""

    def __init__(
        self,
        client: Client,
        clock: Clock,
        database: str = DATABASE_NAME,
        server_time: Callable[[], float] | None = None,
    ) -> None:
        super().__init__()
        self._database = Database(client, database)
        self._files = self._database["blobs.files"]
        self._chunks = self._database["blobs.chunks"]
        self._uploads = self._database["blobs.uploads"]
        self._create_indexes()
        self._time = create_cluster_clock(self._database, clock, server_time)

    def _create_indexes(self) -> None:
        indexes = [IndexModel([("files_id", 1), ("n", 1)], unique=True)]
        self._database.write(lambda: self._chunks.create_indexes(indexes))

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        with spool_blob(chunks, expected) as (digest, info, spool):
            self._time.sync_if_due()
            while not self._try_renew(digest, user):
                if self._try_store(digest, info, spool, user):
                    return digest, info.size
            if not self._is_intact(digest):
                self._repair(digest, info, spool)
        return digest, info.size

    def put_all(self, blobs: Sequence[SmallBlob]) -> None:
        self._time.sync_if_due()
        files = []
        chunks: list[Document] = []
        for blob in blobs:
            digest, info = hash_blob([blob.data])
            files.append(self._make_file(digest, info, blob.users))
            chunks += _chunk_documents(digest, BytesIO(blob.data))

        def work(session: ClientSession) -> None:
            insert_documents(self._files, files, session)
            insert_documents(self._chunks, chunks, session)

        try:
            self._database.transact(work)
        except Conflict:  # one of them exists
            super().put_all(blobs)

    def _make_file(self, digest: Digest, info: BlobInfo, users: Sequence[UserName]) -> Document:
        now = self._time.now()
        return {
            "_id": digest,
            "length": info.size,
            "checksums": info.checksums,
            "chunkSize": BLOCK_BYTES,
            "uploadDate": datetime.fromtimestamp(now, UTC),
            "touched_at": now,
            "users": list(users),
        }

    def _repair(self, digest: Digest, info: BlobInfo, spool: IO[bytes]) -> None:
        self._write_chunks(digest, spool)
        change = {"$set": {"length": info.size, "checksums": info.checksums}}
        self._database.write(lambda: self._files.update_one({"_id": digest}, change))

    def _try_renew(self, digest: Digest, user: UserName | None) -> bool:
        """If the blob exists, reset its age, grant the user access and return True."""
        return self._renew([digest], user) == 1

    def _renew(self, digests: Sequence[Digest], user: UserName | None) -> int:
        """Reset the age of blobs, and grant the user access. Return how many of them exist."""
        change: Document = {"$max": {"touched_at": self._time.now()}}
        if user:
            change["$addToSet"] = {"users": user}

        # Unlike ``update_many``, these are retried after a failover.
        updates = [UpdateOne({"_id": digest}, change) for digest in digests]
        result = self._database.write(lambda: self._files.bulk_write(updates, ordered=False))
        return result.matched_count

    def allow(self, digest: Digest, user: UserName) -> int | None:
        return self.allow_all([digest], user).get(digest)

    def allow_all(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        if digests:
            self._renew([*map(ids.parse_digest, digests)], user)
        return _list_sizes(self._find_files(digests, {"users": user}))

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        return self.sizes_for([digest], user).get(digest)

    def sizes_for(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        condition = {"users": user}
        files = self._find_files(digests, condition)
        intact = [file for file in files if self._is_intact(file["_id"], _blob_info(file))]
        return self._renew_stale(intact, condition)

    def renew(self, digest: Digest) -> int | None:
        return self.renew_all([digest]).get(digest)

    def renew_all(self, digests: Sequence[Digest]) -> dict[Digest, int]:
        return self._renew_stale(self._find_files(digests, {}), {})

    def _renew_stale(self, files: Sequence[Document], condition: Document) -> dict[Digest, int]:
        """Renew those of these files that need it. Return the sizes of all that still meet ``condition``."""
        cutoff = self._time.now() - RENEW_INTERVAL_SECONDS
        sizes = _list_sizes(file for file in files if file["touched_at"] >= cutoff)
        if stale := [file["_id"] for file in files if file["_id"] not in sizes]:
            self._renew(stale, None)
            sizes |= _list_sizes(self._find_files(stale, condition))
        return sizes

    def _find_files(self, digests: Sequence[Digest], condition: Document) -> list[Document]:
        query = {"_id": {"$in": [*map(ids.parse_digest, digests)]}, **condition}
        fields = ["length", "touched_at", "checksums"]
        return self._database.read(lambda: list(self._files.find(query, fields)))

    def users(self, digest: Digest) -> list[UserName]:
        query = {"_id": ids.parse_digest(digest)}
        file = self._database.read(lambda: self._files.find_one(query, {"users": 1}))
        return sorted((file or {}).get("users", ()))

    def _try_store(
        self, digest: Digest, info: BlobInfo, spool: IO[bytes], user: UserName | None
    ) -> bool:
        """Store the blob. Return False if ``clean_up`` or another put interfered."""
        file = self._make_file(digest, info, [user] if user else [])
        if info.size <= BLOCK_BYTES:
            return self._try_publish(file, list(_chunk_documents(digest, spool)))
        registration = {"$max": {"touched_at": file["touched_at"]}}
        self._database.write(
            lambda: self._uploads.update_one({"_id": digest}, registration, upsert=True)
        )
        self._write_chunks(digest, spool)
        return self._try_publish(file, [])

    def _write_chunks(self, digest: Digest, spool: IO[bytes]) -> None:
        chunks = _chunk_documents(digest, spool)
        while writes := [_upsert_chunk(chunk) for chunk in islice(chunks, CHUNKS_PER_WRITE)]:
            self._database.write(lambda writes=writes: self._chunks.bulk_write(writes))  # type: ignore[misc]  # binds the loop variable

    def _try_publish(self, file: Document, chunks: Sequence[Document]) -> bool:
        """Insert the file document and ``chunks`` atomically. Return False if ``clean_up`` or another put
        interfered.
        """

        def work(session: ClientSession) -> bool:
            if not chunks and file["length"]:
                registration = self._uploads.delete_one({"_id": file["_id"]}, session=session)
                if not registration.deleted_count:
                    return False
            if chunks:
                # Chunks without a file document are left over from damage, and would block the insert.
                self._chunks.delete_many({"files_id": file["_id"]}, session=session)
                insert_documents(self._chunks, chunks, session)
            insert_documents(self._files, [file], session)
            return True

        try:
            return self._database.transact(work)
        except Conflict:
            return False

    def _load_info(self, digest: Digest) -> BlobInfo | None:
        query = {"_id": ids.parse_digest(digest)}
        fields = {"length": 1, "checksums": 1}
        file = self._database.read(lambda: self._files.find_one(query, fields))
        return _blob_info(file) if file else None

    def _save_checksums(self, digest: Digest, info: BlobInfo) -> None:
        change = {"$set": {"checksums": info.checksums}}
        self._database.write(lambda: self._files.update_one({"_id": digest}, change))

    def _read_blocks(self, digest: Digest, indexes: range) -> Iterator[bytes]:
        return (self._read_block(digest, index) for index in indexes)

    def _read_block(self, digest: Digest, index: int) -> bytes:
        chunk = self._database.read(lambda: self._chunks.find_one({"files_id": digest, "n": index}))
        return bytes(chunk["data"]) if chunk else b""

    def size(self, digest: Digest) -> int | None:
        query = {"_id": ids.parse_digest(digest)}
        file = self._database.read(lambda: self._files.find_one(query, {"length": 1}))
        return int(file["length"]) if file else None

    def digests(self) -> Iterator[Digest]:
        return (Digest(file["_id"]) for file in self._scan(self._files, {}))

    def scan(self, after: str, limit: int) -> list[Digest]:
        def read() -> list[Digest]:
            files = self._files.find({"_id": {"$gt": after}}, ["_id"]).sort("_id").limit(limit)
            return [file["_id"] for file in files]

        return self._database.read(read)

    def remove(self, digests: Collection[Digest], written_before: float) -> set[Digest]:
        if not digests:
            return set()
        expired = {"touched_at": {"$lt": written_before}}
        query = {"_id": {"$in": list(digests)}, **expired}
        files = self._database.read(lambda: list(self._files.find(query, ["length"])))
        groups = chunk_by_size(
            files, lambda file: int(file["length"]) + BLOCK_BYTES, REMOVED_BYTES_PER_TRANSACTION
        )
        return {digest for group in groups for digest in self._remove_expired(group, expired)}

    def clean_up(self, started_before: float) -> None:
        expired = {"touched_at": {"$lt": started_before}}
        for upload in self._scan(self._uploads, expired):
            self._remove_abandoned_upload({"_id": upload["_id"], **expired})

    def _scan(self, collection: DocumentCollection, condition: Document) -> Iterator[Document]:
        after = ""
        while True:
            query = {"_id": {"$gt": after}, **condition}
            page = self._database.read(
                lambda query=query: list(  # type: ignore[misc]  # binds the loop variable
                    collection.find(query, {"length": 1}).sort("_id").limit(PAGE_SIZE)
                )
            )
            yield from page
            if len(page) < PAGE_SIZE:
                return
            after = page[-1]["_id"]

    def _remove_abandoned_upload(self, upload: Document) -> None:
        """Delete the chunks of an abandoned upload, unless another put has completed the blob."""

        def work(session: ClientSession) -> None:
            if self._uploads.delete_one(upload, session=session).deleted_count:
                digest = upload["_id"]
                if self._files.find_one({"_id": digest}, session=session) is None:
                    self._chunks.delete_many({"files_id": digest}, session=session)

        self._database.transact(work)

    def _remove_expired(self, files: Sequence[Document], expired: Document) -> list[Digest]:
        """Delete those of these blobs that are still expired, and return them."""
        query = {"_id": {"$in": [file["_id"] for file in files]}, **expired}

        def work(session: ClientSession) -> list[Digest]:
            digests = [d["_id"] for d in self._files.find(query, {"_id": 1}, session=session)]
            self._files.delete_many({"_id": {"$in": digests}}, session=session)
            self._chunks.delete_many({"files_id": {"$in": digests}}, session=session)
            return digests

        return self._database.transact(work)


def _list_sizes(files: Iterable[Document]) -> dict[Digest, int]:
    return {file["_id"]: int(file["length"]) for file in files}


def _blob_info(file: Document) -> BlobInfo:
    return BlobInfo(int(file["length"]), bytes(file.get("checksums", b"")))


def _chunk_documents(digest: Digest, spool: IO[bytes]) -> Iterator[Document]:
    spool.seek(0)
    for number, data in enumerate(iter(lambda: spool.read(BLOCK_BYTES), b"")):
        yield {"files_id": digest, "n": number, "data": data}


def _upsert_chunk(chunk: Document) -> UpdateOne:
    query = {"files_id": chunk["files_id"], "n": chunk["n"]}
    return UpdateOne(query, {"$set": {"data": chunk["data"]}}, upsert=True)
