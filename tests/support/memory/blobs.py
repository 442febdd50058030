"""Blobs in this process's memory (port ``Blobs``)."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Collection, Iterable, Iterator

from accord.core.model import ids
from accord.core.model.errors import Corrupt, NotFound, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.ports.blobs import BlobStore
from accord.ports.clock import Clock

CHUNK_BYTES = 1 << 20


class MemoryBlobs(BlobStore):
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._blobs: dict[Digest, tuple[bytes, float]] = {}
        self._users: dict[Digest, set[UserName]] = {}
        self._damaged: set[Digest] = set()

    def damage(self, digest: Digest) -> None:
        """Truncate a blob to nothing."""
        self._damaged.add(digest)
        self._blobs[digest] = (b"", self._clock.now())

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        """Store the bytes; returns their digest and size."""
        data = b"".join(chunks)
        digest = Digest(hashlib.sha256(data).hexdigest())
        ids.check_digest(digest, expected)
        with self._lock:
            self._blobs[digest] = (data, self._clock.now())
            self._damaged.discard(digest)
            self._users.setdefault(digest, set()).update([user] if user else [])
        return digest, len(data)

    is_failing = False

    def has_outage(self) -> bool:
        return self.is_failing

    def check_service(self) -> None:
        if self.is_failing:
            raise Unavailable

    def allow(self, digest: Digest, user: UserName) -> int | None:
        """Let a user reference the blob."""
        size = self.size(digest)
        if size is None:
            return None
        with self._lock:
            self._blobs[digest] = (self._blobs[digest][0], self._clock.now())
            self._users[digest].add(user)
        return size

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        """Return the size of a blob if this user may reference it."""
        return self.allow(digest, user) if user in self.users(digest) else None

    def users(self, digest: Digest) -> list[UserName]:
        """Return the users who may reference the blob."""
        with self._lock:
            return sorted(self._users.get(ids.parse_digest(digest), ()))

    def renew(self, digest: Digest) -> int | None:
        """Return the size of a blob, and note that it is in use."""
        with self._lock:
            if entry := self._blobs.get(ids.parse_digest(digest)):
                self._blobs[digest] = (entry[0], self._clock.now())
        return None if entry is None else len(entry[0])

    def read(self, digest: Digest, start: int = 0, size: int | None = None) -> Iterator[bytes]:
        """The bytes from ``start``, at most ``size`` of them. Raises NotFound, Invalid, Corrupt."""
        with self._lock:
            entry = self._blobs.get(ids.parse_digest(digest))
        if entry is None:
            raise NotFound(f"There is no blob {digest}.", digest=digest)
        if digest in self._damaged:
            raise Corrupt(f"The blob {digest} is damaged.", digest=digest)
        data = entry[0]
        end = len(data) if size is None else min(start + size, len(data))
        return (data[at : min(at + CHUNK_BYTES, end)] for at in range(start, end, CHUNK_BYTES))

    def verify(self, digest: Digest) -> None:
        """Raises NotFound or Corrupt."""
        self.read(digest)

    def size(self, digest: Digest) -> int | None:
        """Return the size in bytes. Raises Invalid for a malformed digest."""
        with self._lock:
            entry = self._blobs.get(ids.parse_digest(digest))
        return None if entry is None else len(entry[0])

    def digests(self) -> Iterator[Digest]:
        """Every blob that is there, ascending."""
        with self._lock:
            return iter(sorted(self._blobs))

    def scan(self, after: str, limit: int) -> list[Digest]:
        return [digest for digest in self.digests() if digest > after][:limit]

    def remove(self, digests: Collection[Digest], written_before: float) -> set[Digest]:
        with self._lock:
            old = {d for d in digests if d in self._blobs and self._blobs[d][1] < written_before}
            for digest in old:
                del self._blobs[digest]
                del self._users[digest]
        return old

    def clean_up(self, started_before: float) -> None:
        """Do nothing: an upload leaves nothing behind."""
