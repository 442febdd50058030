"""A blob store whose bytes are in an S3 bucket, and whose index is in the store's key-value table.

S3 has no transactions, so the index is the source of truth. Each blob has one entry, changed by
compare-and-swap:

    uploading -> stored -> deleting -> (absent)

An entry exists before its object does and until its object is gone, so ``scan`` finds what a crash left,
and the bucket is never listed. Each entry has its own object key, so a late deletion cannot hit a new upload.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from io import BytesIO
from itertools import islice
from typing import IO, TYPE_CHECKING, Literal

import msgspec
from msgspec.structs import replace

from accord.core.model import ids
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.serialization import Decoder, encode
from accord.ports.blobs import RENEW_INTERVAL_SECONDS
from accord.ports.store import KeyValue, KeyValueStore
from accord.stores.checked_blobs import (
    BLOCK_BYTES,
    BlobInfo,
    CheckedBlobStore,
    compute_sha256,
    spool_blob,
)
from accord.system import logs
from accord.system.clock import SystemClock, SystemIds
from accord.system.locks import KeyedLocks

if TYPE_CHECKING:
    from botocore.client import BaseClient

KEY_PREFIX = "blobs/"
"""The prefix of the key-value pairs that describe the bucket. They belong to a server, and are not
in its backups.
"""
LOCATION_KEY = KEY_PREFIX + "location"
_ENTRY_PREFIX = KEY_PREFIX + "entry/"
_PROBE_NAME = "probe"
_BLOCKS_PER_REQUEST = 16
_CONNECT_TIMEOUT_SECONDS = 2
_READ_TIMEOUT_SECONDS = 10
_MAX_ATTEMPTS = 2
"""The timeouts and attempts of an S3 request. They are kept low, because callers retry, and a
waiting call holds a thread.
"""
_OUTAGE_MEMORY_SECONDS = 60.0
"""How long a failed request counts as an outage. This is longer than an executor waits between two
attempts to transfer a blob, so a lasting outage is reported without gaps.
"""

_log = logs.get_logger("store")


class BucketLocation(msgspec.Struct, frozen=True, kw_only=True):
    """The location of the blobs' objects in S3."""

    bucket: str
    prefix: str = ""
    """The prefix of the object keys. It is empty, or ends with a slash."""
    endpoint: str = ""
    """The server's URL. If empty, the AWS configuration's endpoint is used, or else Amazon's."""

    @classmethod
    def parse(cls, url: str, endpoint: str = "") -> BucketLocation:
        """Parse ``s3://BUCKET/PREFIX``. Raises Invalid."""
        bucket, _, prefix = url.removeprefix("s3://").partition("/")
        if not url.startswith("s3://") or not bucket:
            raise Invalid("The bucket must look like s3://BUCKET or s3://BUCKET/PREFIX.")
        if endpoint and (not endpoint.startswith(("http://", "https://")) or "@" in endpoint):
            raise Invalid("The endpoint must look like https://s3.example.org, without a password.")
        prefix = prefix.strip("/")
        return cls(bucket=bucket, prefix=f"{prefix}/" if prefix else "", endpoint=endpoint)

    def __str__(self) -> str:
        return f"s3://{self.bucket}/{self.prefix}"


def _find_proxy_error() -> Exception | None:
    from accord.client.http.proxies import InvalidProxy, read_http_proxy  # slow to import

    try:
        for scheme in ("http", "https"):
            read_http_proxy(scheme)
    except InvalidProxy as error:
        error.__suppress_context__ = True  # the context is botocore's error
        return error
    return None


class Bucket:
    """The objects at a location, with credentials from the usual AWS sources. Methods raise Unavailable."""

    def __init__(self, location: BucketLocation) -> None:
        self.location = location
        self.failed_at = -math.inf
        """When a request last failed, on the monotonic clock."""

    @cached_property
    def _client(self) -> BaseClient:
        import boto3  # slow to import, and most servers have no bucket
        from botocore.config import Config

        config = Config(
            connect_timeout=_CONNECT_TIMEOUT_SECONDS,
            read_timeout=_READ_TIMEOUT_SECONDS,
            retries={"mode": "standard", "total_max_attempts": _MAX_ATTEMPTS},
            max_pool_connections=64,
            # Many compatible servers reject Amazon's newer checksums, and every read checks ours.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        endpoint = self.location.endpoint or None
        return boto3.Session().client("s3", endpoint_url=endpoint, config=config)

    @contextmanager
    def _address(self, name: str) -> Iterator[dict[str, str]]:
        """Provide the parameters that name an object, and translate the errors of the request."""
        from botocore.exceptions import BotoCoreError, ClientError, NoCredentialsError
        from urllib3.exceptions import HTTPError

        try:
            yield {"Bucket": self.location.bucket, "Key": self.location.prefix + name}
        except (BotoCoreError, ClientError, HTTPError) as error:
            # A boto3 client looks for credentials only once, when it is created.
            if isinstance(error, NoCredentialsError):
                vars(self).pop("_client", None)
            self.failed_at = SystemClock().monotonic()

            # botocore's error quotes a malformed proxy's password.
            cause = _find_proxy_error() or error
            extra = {"action": "bucket_failed", "reason": f"{self.location}: {cause}"}
            _log.warning("The bucket cannot be used", extra=extra)
            raise Unavailable(
                f"The object storage cannot be used ({type(cause).__name__}). Try again later. The "
                "log has the details."
            ) from cause

    def load_client(self) -> None:
        """Do the slow part of the first request in advance. If that fails, the request repeats it."""
        with suppress(Unavailable), self._address(""):
            _ = self._client

    def upload(self, name: str, file: IO[bytes]) -> None:
        """Create or replace an object atomically. A large file is sent in parts. The call may close
        ``file``.
        """
        file.seek(0)
        with self._address(name) as address:
            self._client.upload_fileobj(file, **address)

    def read(self, name: str, start: int, stop: int) -> bytes:
        """Return a range of an object. It is shorter if the object is, and empty if there is none."""
        from botocore.exceptions import ClientError

        with self._address(name) as address:
            try:
                response = self._client.get_object(Range=f"bytes={start}-{stop - 1}", **address)
            except ClientError as error:
                if error.response["Error"]["Code"] in ("NoSuchKey", "InvalidRange"):
                    return b""
                raise
            with closing(response["Body"]) as body:
                return bytes(body.read())

    def delete(self, name: str) -> None:
        with self._address(name) as address:
            self._client.delete_object(**address)


class _Entry(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    """The object's key, below the prefix."""
    state: Literal["uploading", "stored", "deleting"]
    touched_at: float
    size: int = 0
    checksums: bytes = b""
    users: tuple[UserName, ...] = ()

    def renew(self, now: float, user: UserName | None = None) -> _Entry:
        users = tuple(sorted({*self.users, user})) if user else self.users
        return replace(self, touched_at=max(self.touched_at, now), users=users)


_read_entry = Decoder(_Entry)


def scan_values(
    index: KeyValueStore, prefix: str = KEY_PREFIX, after: str = "", page_size: int = 1000
) -> Iterator[KeyValue]:
    """Yield the pairs with this prefix, sorted. By default: the bucket's location and its index."""
    while page := index.scan_prefix(prefix, after, page_size):
        yield from page
        after = page[-1].name


class S3BlobStore(CheckedBlobStore):
    """Blobs in a bucket. ``now`` is the time by which they age. Methods raise Unavailable."""

    def __init__(self, bucket: Bucket, index: KeyValueStore, now: Callable[[], float]) -> None:
        super().__init__(compute_sha256)  # others may be able to write to the bucket
        self._bucket = bucket
        self._index = index
        self._now = now
        self._upload_locks = KeyedLocks[Digest]()

    def _update(
        self, digest: Digest, change: Callable[[_Entry | None], _Entry | None]
    ) -> _Entry | None:
        """Replace the entry by ``change(entry)`` atomically, and return that.

        None stands for a missing entry.
        """
        key = _ENTRY_PREFIX + ids.parse_digest(digest)
        while True:
            document = self._index.get_value(key)
            entry = _read_entry(document) if document else None
            changed = change(entry)
            if changed == entry or self._index.compare_and_swap(
                key, encode(changed) if changed else None, document
            ):
                return changed

    def _update_stored(self, digest: Digest, change: Callable[[_Entry], _Entry]) -> _Entry | None:
        """Replace a stored blob's entry by ``change(entry)`` atomically.

        Return None and change nothing if the blob is not stored.
        """
        entry = self._update(digest, lambda e: change(e) if e and e.state == "stored" else e)
        return entry if entry and entry.state == "stored" else None

    def _find(self, digest: Digest) -> _Entry | None:
        return self._update_stored(digest, lambda entry: entry)

    def _entries(self) -> Iterator[tuple[Digest, _Entry]]:
        for pair in scan_values(self._index, _ENTRY_PREFIX):
            yield Digest(pair.name.removeprefix(_ENTRY_PREFIX)), _read_entry(pair.value)

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        with spool_blob(chunks, expected, compute_sha256) as (digest, info, spool):
            # R2 and GCS allow one write a second to a key, and a versioned bucket keeps every write.
            # So equal blobs take turns, and only the first is uploaded.
            last_failure = self._bucket.failed_at
            with self._upload_locks[digest]:
                # A blob that was found to be damaged has lost its checksums.
                stored = self._update_stored(digest, lambda entry: entry.renew(self._now(), user))
                if stored and stored.checksums == info.checksums:
                    return digest, info.size

                # In an outage, each waiting thread would otherwise add its own timeouts.
                if self._bucket.failed_at != last_failure:
                    raise Unavailable("The object storage cannot be used. Try again later.")
                name = self._reserve(digest)
                self._bucket.upload(name, spool)
                self._publish(digest, name, info, user)
        return digest, info.size

    def _publish(self, digest: Digest, name: str, info: BlobInfo, user: UserName | None) -> None:
        """Mark the object ``name`` as stored. Raises Unavailable if its reservation has expired."""

        def publish(entry: _Entry | None) -> _Entry | None:
            if not entry or entry.name != name or entry.state == "deleting":
                return entry
            entry = entry.renew(self._now(), user)
            return replace(entry, state="stored", size=info.size, checksums=info.checksums)

        entry = self._update(digest, publish)
        if not entry or (entry.name, entry.state) != (name, "stored"):
            self._bucket.delete(name)
            raise Unavailable("The upload took so long that it expired. Try again.")

    def _reserve(self, digest: Digest) -> str:
        """Return the name of the blob's object, which the collector now spares for a grace period."""

        def renew(entry: _Entry | None) -> _Entry:
            if entry:
                return entry.renew(self._now())
            name = f"{digest}.{SystemIds().random_string()}"
            return _Entry(name=name, state="uploading", touched_at=self._now())

        while (entry := self._update(digest, renew)) is None or entry.state == "deleting":
            self._finish_deletion(digest, entry)
        return entry.name

    def _finish_deletion(self, digest: Digest, entry: _Entry | None) -> None:
        if entry and entry.state == "deleting":
            self._bucket.delete(entry.name)
            self._update(digest, lambda e: None if e and e.name == entry.name else e)

    def has_outage(self) -> bool:
        return SystemClock().monotonic() - self._bucket.failed_at < _OUTAGE_MEMORY_SECONDS

    def check_service(self) -> None:
        self._bucket.read(_PROBE_NAME, 0, 1)
        # Test writing too, because reads still succeed on a bucket that is full or read-only.
        if self.has_outage():
            self._bucket.upload(_PROBE_NAME, BytesIO(b"probe"))
            self._bucket.delete(_PROBE_NAME)

    def allow(self, digest: Digest, user: UserName) -> int | None:
        entry = self._update_stored(digest, lambda entry: entry.renew(self._now(), user))
        return entry.size if entry else None

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        entry = self._find(digest)
        if not entry or user not in entry.users:
            return None
        if not self._is_intact(digest, BlobInfo(entry.size, entry.checksums)):
            return None
        is_recent = entry.touched_at >= self._now() - RENEW_INTERVAL_SECONDS
        return entry.size if is_recent else self.allow(digest, user)

    def renew(self, digest: Digest) -> int | None:
        now = self._now()
        cutoff = now - RENEW_INTERVAL_SECONDS
        entry = self._update_stored(digest, lambda e: e if e.touched_at >= cutoff else e.renew(now))
        return entry.size if entry else None

    def users(self, digest: Digest) -> list[UserName]:
        return list(entry.users) if (entry := self._find(digest)) else []

    def _load_info(self, digest: Digest) -> BlobInfo | None:
        return BlobInfo(entry.size, entry.checksums) if (entry := self._find(digest)) else None

    def _save_checksums(self, digest: Digest, info: BlobInfo) -> None:
        self._update_stored(digest, lambda entry: replace(entry, checksums=info.checksums))

    def _read_blocks(self, digest: Digest, indexes: range) -> Iterator[bytes]:
        entry = self._find(digest)
        for first in indexes[::_BLOCKS_PER_REQUEST]:
            start = first * BLOCK_BYTES
            stop = min(first + _BLOCKS_PER_REQUEST, indexes.stop) * BLOCK_BYTES
            data = self._bucket.read(entry.name, start, stop) if entry else b""
            yield from (data[n : n + BLOCK_BYTES] for n in range(0, stop - start, BLOCK_BYTES))

    def size(self, digest: Digest) -> int | None:
        return entry.size if (entry := self._find(digest)) else None

    def digests(self) -> Iterator[Digest]:
        return (digest for digest, entry in self._entries() if entry.state == "stored")

    def scan(self, after: str, limit: int) -> list[Digest]:
        pairs = scan_values(self._index, _ENTRY_PREFIX, _ENTRY_PREFIX + after, limit)
        return [Digest(pair.name.removeprefix(_ENTRY_PREFIX)) for pair in islice(pairs, limit)]

    def remove(self, digests: Collection[Digest], written_before: float) -> set[Digest]:
        return {digest for digest in digests if self._remove_one(digest, written_before)}

    def clean_up(self, started_before: float) -> None:
        """Do nothing. An abandoned upload has an entry, which ``scan`` finds."""

    def _remove_one(self, digest: Digest, written_before: float) -> bool:
        def condemn(entry: _Entry | None) -> _Entry | None:
            is_old = entry and entry.touched_at < written_before
            return replace(entry, state="deleting") if entry and is_old else entry

        entry = self._update(digest, condemn)
        self._finish_deletion(digest, entry)
        return entry is not None and entry.state == "deleting"
