"""Blobs in GridFS by their digest (port ``Blobs``).

A put spools its bytes to this machine's disk first. The file appears with its last write, in one
transaction. Chunks before that are announced in ``blobs.begun``; that transaction, or a sweep that finds it
old, takes the announcement away, so no sweep removes the chunks of a put under way.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from typing import IO

from pymongo import IndexModel, UpdateOne
from pymongo.client_session import ClientSession

from accord.core.model import ids
from accord.core.model.errors import Corrupt, NotFound, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.user import LEAST_FILE
from accord.ports.blobs import RENEWED, Blobs
from accord.ports.clock import Clock
from accord.stores.common import copy_blob, portions
from accord.stores.mongodb.client import Client
from accord.stores.mongodb.database import NAME, Database, Document, Documents, Taken, insert
from accord.stores.mongodb.server_time import time_of

CHUNK = 512 << 10
"""Bytes of a chunk, the last one aside. What is stored counts on it, so it stays."""
TOGETHER = 4
"""Chunks of one command."""
REMOVED = 64 << 20
"""About how many bytes one transaction removes."""
PAGE = 1000
"""Old files that a sweep reads at once."""


class GridBlobs(Blobs):
    """``server_time`` reads the clock by which blobs grow old. Raises Unavailable."""

    def __init__(
        self,
        client: Client,
        clock: Clock,
        database: str = NAME,
        server_time: Callable[[], float] | None = None,
    ) -> None:
        self._database = Database(client, database)
        self._files = self._database["blobs.files"]
        self._chunks = self._database["blobs.chunks"]
        self._begun = self._database["blobs.begun"]
        self._prepare()
        self._time = time_of(self._database, clock, server_time)

    def _prepare(self) -> None:
        chunks = [IndexModel([("files_id", 1), ("n", 1)], unique=True)]
        self._database.write(lambda: self._chunks.create_indexes(chunks))

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        with tempfile.SpooledTemporaryFile(max_size=CHUNK) as spool:
            digest, size = copy_blob(chunks, partial(_write_chunk, spool))
            ids.check_digest(digest, expected)
            self._time.compare()
            while not (self._renewed(digest, user) or self._stored(digest, size, spool, user)):
                pass  # a sweep or another put was quicker
        return digest, size

    def _renewed(self, digest: Digest, user: UserName | None) -> bool:
        """Return whether it is there; it is as young as a new one then, and the user may name it."""
        change: Document = {"$max": {"put": self._time.now()}}
        if user:
            change["$addToSet"] = {"users": user}
        found = self._database.write(lambda: self._files.update_one({"_id": digest}, change))
        return found.matched_count == 1

    def allow(self, digest: Digest, user: UserName) -> int | None:
        size = self.size(digest)
        return size if self._renewed(digest, user) else None

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        wanted = {"_id": ids.digest(digest), "users": user}
        found = self._database.read(lambda: self._files.find_one(wanted, {"length": 1, "put": 1}))
        if found is None:
            return None
        if found["put"] < self._time.now() - RENEWED:
            return self.allow(digest, user)
        return int(found["length"])

    def users(self, digest: Digest) -> list[UserName]:
        name = {"_id": ids.digest(digest)}
        found = self._database.read(lambda: self._files.find_one(name, {"users": 1}))
        return sorted((found or {}).get("users", ()))

    def stored(self) -> dict[UserName, int]:
        each = {"$group": {"_id": "$users", "bytes": {"$sum": {"$max": ["$length", LEAST_FILE]}}}}
        found = self._database.read(
            lambda: list(self._files.aggregate([{"$unwind": "$users"}, each]))
        )
        return {UserName(document["_id"]): int(document["bytes"]) for document in found}

    def release(self, digests: Mapping[Digest, float], user: UserName, put: float) -> None:
        changes = [
            UpdateOne({"_id": d, "users": [user], "put": {"$lte": since}}, {"$set": {"put": put}})
            for d, since in digests.items()
        ]
        if changes:
            self._database.write(lambda: self._files.bulk_write(changes, ordered=False))

    def _stored(self, digest: Digest, size: int, spool: IO[bytes], user: UserName | None) -> bool:
        """Store it; whether that came to its end."""
        now = self._time.now()
        file = {
            "_id": digest,
            "length": size,
            "chunkSize": CHUNK,
            "uploadDate": datetime.fromtimestamp(now, UTC),
            "put": now,
            "users": [user] if user else [],
        }
        if size <= CHUNK:
            return self._ended(file, list(_chunks(digest, spool)))
        begun = {"$max": {"put": now}}
        self._database.write(lambda: self._begun.update_one({"_id": digest}, begun, upsert=True))
        chunks = _chunks(digest, spool)
        while some := [_unless_there(chunk) for chunk in islice(chunks, TOGETHER)]:
            self._database.write(lambda some=some: self._chunks.bulk_write(some))  # type: ignore[misc]  # bound at once
        return self._ended(file, [])

    def _ended(self, file: Document, chunks: Sequence[Document]) -> bool:
        """Let the file appear, with these chunks; whether nothing came between."""

        def work(session: ClientSession) -> bool:
            if not chunks and file["length"]:
                begun = self._begun.delete_one({"_id": file["_id"]}, session=session)
                if not begun.deleted_count:
                    return False
            if chunks:
                insert(self._chunks, chunks, session)
            insert(self._files, [file], session)
            return True

        try:
            return self._database.transact(work)
        except Taken:
            return False

    def read(self, digest: Digest, start: int = 0, size: int | None = None) -> Iterator[bytes]:
        length = self.size(digest)
        if length is None:
            raise NotFound(f"There is no blob {digest}.", digest=digest)
        stop = length if size is None else min(length, start + size)
        return self._read(digest, start, stop)

    def _read(self, digest: Digest, start: int, stop: int) -> Iterator[bytes]:
        while start < stop:
            number, skipped = divmod(start, CHUNK)
            place = {"files_id": digest, "n": number}
            chunk = self._database.read(lambda place=place: self._chunks.find_one(place))  # type: ignore[misc]  # bound at once
            if chunk is None:
                raise NotFound(f"The blob {digest} was removed while it was read.", digest=digest)
            data = bytes(chunk["data"])[skipped : skipped + stop - start]
            if not data:
                raise Corrupt(f"A piece of the blob {digest} is missing.", digest=digest)
            start += len(data)
            yield data

    def size(self, digest: Digest) -> int | None:
        name = {"_id": ids.digest(digest)}
        found = self._database.read(lambda: self._files.find_one(name, {"length": 1}))
        return int(found["length"]) if found else None

    def digests(self) -> Iterator[Digest]:
        return (Digest(file["_id"]) for file in self._found(self._files, {}))

    def sweep(self, marked: Iterable[Digest], now: float, grace: float) -> int:
        """Remove old blobs as the port says, and what dead puts left as long ago."""
        keep = frozenset(marked)
        old = {"put": {"$lt": now - grace}}
        for begun in self._found(self._begun, old):
            self._forget({"_id": begun["_id"], **old})
        unmarked = (file for file in self._found(self._files, old) if file["_id"] not in keep)
        together = portions(unmarked, lambda file: int(file["length"]) + CHUNK, REMOVED)
        return sum(self._remove(files, old) for files in together)

    def _found(self, collection: Documents, old: Document) -> Iterator[Document]:
        after = ""
        while True:
            wanted = {"_id": {"$gt": after}, **old}
            found = self._database.read(
                lambda wanted=wanted: list(  # type: ignore[misc]  # bound at once
                    collection.find(wanted, {"length": 1}).sort("_id").limit(PAGE)
                )
            )
            yield from found
            if len(found) < PAGE:
                return
            after = found[-1]["_id"]

    def _forget(self, begun: Document) -> None:
        """Remove the chunks of a put that died, unless another has made them a blob."""

        def work(session: ClientSession) -> None:
            if self._begun.delete_one(begun, session=session).deleted_count:
                name = begun["_id"]
                if self._files.find_one({"_id": name}, session=session) is None:
                    self._chunks.delete_many({"files_id": name}, session=session)

        self._database.transact(work)

    def _remove(self, files: Sequence[Document], old: Document) -> int:
        """Remove those of these blobs that are still old; how many there were."""
        wanted = {"_id": {"$in": [file["_id"] for file in files]}, **old}

        def work(session: ClientSession) -> int:
            gone = [d["_id"] for d in self._files.find(wanted, {"_id": 1}, session=session)]
            self._files.delete_many({"_id": {"$in": gone}}, session=session)
            self._chunks.delete_many({"files_id": {"$in": gone}}, session=session)
            return len(gone)

        return self._database.transact(work)


def _write_chunk(spool: IO[bytes], chunk: bytes) -> None:
    try:
        spool.write(chunk)
    except OSError as error:
        raise Unavailable(f"This machine cannot hold the blob: {error.strerror}.") from error


def _chunks(digest: Digest, spool: IO[bytes]) -> Iterator[Document]:
    spool.seek(0)
    for number, data in enumerate(iter(lambda: spool.read(CHUNK), b"")):
        yield {"files_id": digest, "n": number, "data": data}


def _unless_there(chunk: Document) -> UpdateOne:
    place = {"files_id": chunk["files_id"], "n": chunk["n"]}
    return UpdateOne(place, {"$setOnInsert": {"data": chunk["data"]}}, upsert=True)
