"""Write, verify and restore backups: all records of a store and all blobs, in one file.

The file is a gzipped tar archive, so standard tools can inspect it:

    accord.json                 the format and the Accord version
    records/000000001.msgpack   tasks, then all other records, a few thousand per member
    users/DIGEST                the users who may reference the next blob, one per line (optional)
    blobs/DIGEST                the blob's content
    end.json                    record and blob counts, what is lacking, and a digest of everything before it

Records come from one snapshot, and blobs are copied afterwards. No blob is deleted meanwhile. Whatever is
damaged or missing is left out and listed in ``end.json``, with the tasks that need it.

An archive without ``end.json``, or with a digest mismatch, is rejected and nothing is restored.
"""

from __future__ import annotations

import gzip
import hashlib
import itertools
import tarfile
import tempfile
import zlib
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from io import BytesIO
from pathlib import Path
from types import MappingProxyType
from typing import IO, Any, cast

import msgspec

from accord.core.model.errors import AccordError, Corrupt, Unavailable
from accord.core.model.ids import Digest, RegistrationId, UserName
from accord.core.model.serialization import FORMAT_VERSION, Decoder, encode
from accord.core.model.user import Token, User
from accord.core.scheduling.executor import Credit, Executor, ExecutorState
from accord.core.scheduling.reputation import Reliability
from accord.ports.blobs import BACKUP_LEASE_PREFIX, COLLECTOR_PREFIX, BlobStore, SmallBlob
from accord.ports.store import Fence, KeyValue, Record, RecordKind, ReferenceReaders, Store, Writes
from accord.stores import s3
from accord.stores.checked_blobs import hash_blob
from accord.stores.common import chunk_by_size
from accord.stores.damage import Damage, StoreScan
from accord.stores.old_formats.tasks import read_batch, read_task
from accord.system import logs
from accord.system.clock import BackgroundLoop, SystemClock, SystemIds

RECORDS_MEMBER_BYTES = 4 << 20
"""Approximate size of one ``records/`` member."""
TASKS_PER_INSERT = 100
"""The number of tasks that a restore inserts at once. It is small enough for a slow MongoDB to
commit them before the transaction expires.
"""
_GZIP_LEVEL = 1
"""The compression level of backups. Higher levels take several times as long and save little."""
_MAX_IN_MEMORY_BLOB_BYTES = 8 << 20
"""Blobs larger than this are buffered in a temporary file."""
_CHUNK_BYTES = 1 << 20
_CONCURRENT_PUTS = 8
"""A restore stores this many pages of small blobs at once, because each mostly waits for I/O."""
_MAX_BLOBS_PER_PUT = 100
LEASE_SECONDS = 300.0
"""How long a backup that was killed keeps blobs from being deleted."""

_HEADER_NAME = "accord.json"
_TRAILER_NAME = "end.json"
_RECORDS_PREFIX = "records/"
_USERS_PREFIX = "users/"
_BLOBS_PREFIX = "blobs/"


class _FormatHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The header fields that every format has."""

    format: int
    version: str
    """The version of Accord that wrote the backup."""


class BackupHeader(_FormatHeader, frozen=True, kw_only=True):
    """The first member of the archive."""

    created: float
    """When the backup was created, in seconds since the epoch."""


class BackupContents(msgspec.Struct, frozen=True, kw_only=True):
    """The last member of the archive."""

    records: Mapping[str, int]
    """Record counts by kind."""
    blobs: int
    bytes: int
    """Total size of the blobs."""
    digest: str
    """SHA-256 of names, sizes and content of all members before this one."""
    lacks: Damage = Damage()
    registry_images: tuple[str, ...] = ()
    """The references by digest of the images that the records need, and that only their registries have."""


class _RecordChunk(msgspec.Struct, frozen=True):
    records: list[Record]


_read_record_chunk = Decoder(_RecordChunk)
_format_decoder = msgspec.json.Decoder(_FormatHeader)
_header_decoder = msgspec.json.Decoder(BackupHeader)
_contents_decoder = msgspec.json.Decoder(BackupContents)


def write_backup(
    store: Store,
    blobs: BlobStore,
    out: IO[bytes],
    version: str,
    readers: ReferenceReaders = MappingProxyType({}),
) -> BackupContents:
    """Stream a backup to ``out``.

    The caller must check the result's ``lacks`` for damaged or missing data.
    """
    created = store.now()
    scan = StoreScan(store, readers)
    with (
        _suspend_deletion(store),
        gzip.GzipFile("", "wb", _GZIP_LEVEL, out, created) as compressed,
        closing(_ArchiveWriter(cast("IO[bytes]", compressed), created)) as archive,
    ):
        archive.add(
            _HEADER_NAME,
            msgspec.json.encode(
                BackupHeader(format=FORMAT_VERSION, version=version, created=created)
            ),
        )

        record_counts: Counter[str] = Counter()
        chunks = chunk_by_size(
            filter(_is_portable, scan.records()),
            lambda record: len(record.document),
            RECORDS_MEMBER_BYTES,
        )
        for number, chunk in enumerate(chunks, start=1):
            record_counts.update(kind.value for kind, _ in chunk)
            archive.add(f"{_RECORDS_PREFIX}{number:09}.msgpack", encode(_RecordChunk(chunk)))

        for digest in blobs.digests():
            scan.check_blob(digest, partial(archive.add_blob, blobs))

        contents = BackupContents(
            records=dict(record_counts),
            blobs=archive.blob_count,
            bytes=archive.blob_bytes,
            digest=archive.digest.hexdigest(),
            registry_images=tuple(sorted(scan.registry_images)),
            lacks=scan.finish(),
        )
        archive.add(_TRAILER_NAME, msgspec.json.encode(contents))
    return contents


@contextmanager
def _suspend_deletion(store: Store) -> Iterator[None]:
    """Keep the collector from deleting blobs, which the snapshot may still reference.

    A store that is full or damaged must still be backed up, so a failure to write the lease is only logged.
    """
    name = BACKUP_LEASE_PREFIX + SystemIds().random_string()

    def write_lease(value: bytes | None) -> None:
        try:
            store.compare_and_swap(name, value, store.get_value(name))
        except AccordError as error:
            extra = {"action": "backup_lease_failed", "reason": error.message}
            logs.get_logger("store").warning("Files may be deleted during the backup", extra=extra)

    def renew() -> float:
        write_lease(b"%f" % (store.now() + LEASE_SECONDS))
        return LEASE_SECONDS / 5

    renew()
    renewer = BackgroundLoop("backup-lease", renew, SystemClock())
    renewer.start()
    try:
        yield
    finally:
        renewer.stop()
        write_lease(None)


def _is_portable(record: Record) -> bool:
    """Return whether a record belongs in a backup.

    The records that list the objects in this server's S3 bucket are left out. With them, a restored
    server would treat those objects as its own, and delete some that this server still needs.
    So are the collector's, with which a restored server would take its empty index for complete.
    """
    if record.kind is not RecordKind.KEY_VALUE:
        return True
    return not _read_key_value(record.document).name.startswith((s3.KEY_PREFIX, COLLECTOR_PREFIX))


class _ArchiveWriter:
    """A streaming tar writer that retains only a running digest of its members."""

    def __init__(self, out: IO[bytes], mtime: float) -> None:
        self._tar: Any = tarfile.open(fileobj=out, mode="w|", format=tarfile.GNU_FORMAT)  # noqa: SIM115  # see close
        self._mtime = mtime
        self.digest = hashlib.sha256()
        self.blob_count = 0
        self.blob_bytes = 0

    def add_blob(self, blobs: BlobStore, digest: Digest) -> None:
        """Add a blob and its users. Raises NotFound or Corrupt, and then adds nothing."""
        with tempfile.SpooledTemporaryFile(max_size=_MAX_IN_MEMORY_BLOB_BYTES) as spool:
            found, (size, _) = hash_blob(blobs.read(digest), spool.write)
            if found != digest:
                raise Corrupt
            spool.seek(0)
            if users := blobs.users(digest):
                self.add(_USERS_PREFIX + digest, "\n".join(users).encode())
            self.digest.update(bytes.fromhex(digest))
            self.add_file(_BLOBS_PREFIX + digest, size, spool)
        self.blob_count += 1
        self.blob_bytes += size

    def add(self, name: str, content: bytes) -> None:
        self.digest.update(content)
        self.add_file(name, len(content), BytesIO(content))

    def add_file(self, name: str, size: int, content: IO[bytes]) -> None:
        """Add a member whose content the caller has already fed to ``digest``."""
        self.digest.update(_digest_separator(name, size))
        member = tarfile.TarInfo(name)
        member.size = size
        member.mtime = int(self._mtime)
        member.mode = 0o600
        self._tar.addfile(member, content)
        self._tar.members.clear()  # tarfile would otherwise cache every member

    def close(self) -> None:
        self._tar.close()


def _digest_separator(name: str, size: int) -> bytes:
    """Return the bytes that are hashed after a member's content."""
    return f"\n{name} {size}\n".encode()


def verify_backup(path: Path, file: IO[bytes] | None = None) -> tuple[BackupHeader, BackupContents]:
    """Read the whole backup and return its header and totals. Raises Corrupt if it is truncated or damaged.

    With an open ``file``, the path only names it in errors.
    """
    with _translate_archive_errors(path):
        header, contents, digest = _scan_archive(path, file)
    if header is None or contents is None:
        raise Corrupt(f"{path} is truncated. Use another backup.")
    if digest != contents.digest:
        raise Corrupt(
            f"{path} is damaged: its content does not match its digest. Use another backup."
        )
    return header, contents


def _scan_archive(
    path: Path, file: IO[bytes] | None
) -> tuple[BackupHeader | None, BackupContents | None, str]:
    """Return the header and the trailer (None if missing), and the digest computed from the content."""
    digest = hashlib.sha256()
    header = None
    contents = None
    for name, size, content in _iter_members(path, file):
        if contents is not None:
            break
        if name == _TRAILER_NAME:
            contents = _contents_decoder.decode(content.read())
            continue

        if name.startswith(_BLOBS_PREFIX):
            hasher = hashlib.sha256()
            for chunk in _read_chunks(content):
                hasher.update(chunk)
            digest.update(hasher.digest())
        else:
            data = content.read()
            digest.update(data)
            header = header or _parse_header(path, data)
        digest.update(_digest_separator(name, size))
    return header, contents, digest.hexdigest()


def _parse_header(path: Path, data: bytes) -> BackupHeader:
    try:
        header = _format_decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise Corrupt(f"{path} is not an Accord backup.") from error
    if header.format > FORMAT_VERSION:
        raise Corrupt(f"{path} was made by Accord {header.version}. Upgrade this one first.")
    return _header_decoder.decode(data)


def _iter_members(path: Path, file: IO[bytes] | None) -> Iterator[tuple[str, int, IO[bytes]]]:
    """Yield the name, size and content of each member. Read the content before advancing."""
    with gzip.open(file or path) as decompressed, tarfile.open(None, "r|", decompressed) as archive:
        tar: Any = archive
        while (member := tar.next()) is not None:
            content = tar.extractfile(member)
            if content is None:
                raise Corrupt(f"{path} is not an Accord backup.")
            yield member.name, member.size, content
            tar.members.clear()  # tarfile would otherwise cache every member
        while decompressed.read(_CHUNK_BYTES):  # detect truncation at the very end
            pass


@contextmanager
def _translate_archive_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except EOFError as error:
        raise Corrupt(f"{path} is truncated. Use another backup.") from error
    except (tarfile.TarError, gzip.BadGzipFile, zlib.error, msgspec.MsgspecError) as error:
        raise Corrupt(f"{path} is damaged or is not an Accord backup: {error}.") from error


def _read_chunks(content: IO[bytes]) -> Iterator[bytes]:
    return iter(lambda: content.read(_CHUNK_BYTES), b"")


def restore_backup(
    path: Path,
    store: Store,
    blobs: BlobStore,
    check_abort: Callable[[], None] = lambda: None,
    file: IO[bytes] | None = None,
) -> None:
    """Restore a verified backup into an empty store. Raises Corrupt if the file is damaged.

    ``check_abort`` is called before each member and may raise to stop the restore. ``file`` is as in
    ``verify_backup``. The records of an earlier release must be migrated afterwards.
    """
    with _translate_archive_errors(path), ThreadPoolExecutor(_CONCURRENT_PUTS) as pool:
        puts: deque[Future[None]] = deque()
        small_blobs = _restore_members(path, file, store, blobs, check_abort)
        for page in chunk_by_size(small_blobs, _measure_small_blob, _CHUNK_BYTES):
            puts.append(pool.submit(blobs.put_all, page))
            if len(puts) > _CONCURRENT_PUTS:
                puts.popleft().result()
        for put in puts:
            put.result()


def _measure_small_blob(blob: SmallBlob) -> int:
    return max(len(blob.data), _CHUNK_BYTES // _MAX_BLOBS_PER_PUT)


def _restore_members(
    path: Path,
    file: IO[bytes] | None,
    store: Store,
    blobs: BlobStore,
    check_abort: Callable[[], None],
) -> Iterator[SmallBlob]:
    """Restore the records and the large blobs. Yield the small ones, which are best stored many at a time."""
    users: list[UserName] = []
    commit = partial(store.commit, _raise_fence(store))

    for name, size, content in _iter_members(path, file):
        check_abort()
        if name.startswith(_USERS_PREFIX):
            users = [*map(UserName, content.read().decode().split())]
        elif name.startswith(_BLOBS_PREFIX):
            if size > _CHUNK_BYTES:
                digest, _ = blobs.put(_read_chunks(content))
                for user in users:
                    blobs.allow(digest, user)
            else:
                data = content.read()
                digest, _ = hash_blob([data])
                yield SmallBlob(data, users)
            if digest != name.removeprefix(_BLOBS_PREFIX):
                raise Corrupt(f"{path} changed during the restore. Run the restore again.")
            users = []
        elif name.startswith(_RECORDS_PREFIX):
            _restore_records(_read_record_chunk(content.read()).records, store, commit)


def _raise_fence(store: Store) -> str:
    """Start a term without a holder, which the first judicator can take at once. Return its token."""
    current = store.read_fence()
    fence = Fence(term=current.term + 1, token=SystemIds().random_string())
    if not store.replace_fence(fence, current):
        raise Unavailable("A judicator or another restore is using the database. Stop it first.")
    return fence.token


def _restore_records(
    records: Iterable[Record], store: Store, commit: Callable[[Writes], object]
) -> None:
    for kind, group in itertools.groupby(records, key=lambda record: record[0]):
        documents = [document for _, document in group]
        if kind is RecordKind.TASK:  # tasks precede batches, so batch counters include them
            for start in range(0, len(documents), TASKS_PER_INSERT):
                commit(Writes(added=[*map(read_task, documents[start : start + TASKS_PER_INSERT])]))
        else:
            for document in documents:
                if kind in _FENCED_RECORDS:
                    commit(_FENCED_RECORDS[kind](document))
                else:
                    _RESTORERS[kind](store, document)


_replace = msgspec.structs.replace
_read_executor = Decoder(Executor)
_read_reliability = Decoder(Reliability)
_read_credit = Decoder(Credit)
_read_user = Decoder(User)
_read_token = Decoder(Token)
_read_key_value = Decoder(KeyValue)


def _put_token(store: Store, document: bytes) -> None:
    token = _read_token(document)
    store.put_token(token, User(name=token.user, created=token.created))


def _restore_executor(document: bytes) -> Writes:
    """Restore an executor as draining, so that a newly started executor can take over its name at once."""
    executor = _read_executor(document)
    state = ExecutorState.DRAINING if executor.state is ExecutorState.ONLINE else executor.state
    info = _replace(executor.info, registration=RegistrationId("restored"))
    return Writes(executors=[_replace(executor, info=info, state=state, last_report=0.0)])


def _put_key_value(store: Store, document: bytes) -> None:
    pair = _read_key_value(document)
    store.put_if_absent(pair.name, pair.value)


_FENCED_RECORDS: Mapping[RecordKind, Callable[[bytes], Writes]] = {
    RecordKind.BATCH: lambda document: Writes(added_batches=[read_batch(document)]),
    RecordKind.EXECUTOR: _restore_executor,
    RecordKind.RELIABILITY: lambda document: Writes(reliability=[_read_reliability(document)]),
    RecordKind.CREDIT: lambda document: Writes(credit=_read_credit(document)),
}
_RESTORERS: Mapping[RecordKind, Callable[[Store, bytes], object]] = {
    RecordKind.USER: lambda store, document: store.put_user(_read_user(document)),
    RecordKind.TOKEN: _put_token,
    RecordKind.KEY_VALUE: _put_key_value,
}
