"""A backup: everything that a store keeps, and all blobs, in one file; and the way back.

The file is a tar archive, compressed by gzip, so that other tools can look into it:

    accord.json                 what it is, and by which version of Accord
    records/000000001.msgpack   tasks, then all other records, some thousand in each
    users/DIGEST                the users who may name the next blob, a line each, where there are any
    blobs/DIGEST                as they are
    end.json                    how many there are of each, and a digest of all before it

Records are as of one moment. Blobs are copied after it: one whose task was deleted meanwhile may be
missing, and goes after a restore as it went before, since its task is due for deletion there too.

Nothing holds more than a few megabytes in memory, however large the platform is. What lacks its end,
or differs from the digest there, is no backup, and nothing of it is restored.
"""

from __future__ import annotations

import gzip
import hashlib
import itertools
import tarfile
import tempfile
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from io import BytesIO
from pathlib import Path
from typing import IO, Any, cast

import msgspec

from accord.core.lifecycle.batch import Batch
from accord.core.model.errors import Corrupt, NotFound
from accord.core.model.ids import RegistrationId, UserName
from accord.core.model.serialization import FORMAT, Reader, encode
from accord.core.model.task import Task
from accord.core.model.user import Token, User
from accord.core.scheduling.executor import Credit, Executor, ExecutorState
from accord.core.scheduling.reputation import Reliability
from accord.ports.blobs import Blobs
from accord.ports.store import KeptValue, Record, RecordKind, Store
from accord.stores.common import portions

PORTION = 4 << 20
"""Bytes of the documents of one member of the archive, about."""
TOGETHER = 500
"""Tasks that are stored at once."""
_SPEED = 1
"""Of gzip: higher levels take several times as long and save little."""
_IN_MEMORY = 8 << 20
"""Bytes of a blob up to which it passes through memory, not through a temporary file."""
_READ = 1 << 20

_HEADER, _END = "accord.json", "end.json"
_RECORDS, _USERS, _BLOBS = "records/", "users/", "blobs/"


class BackupHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The beginning of the file."""

    format: int
    version: str
    """Of Accord."""
    made: float
    """Seconds since the epoch."""


class BackupContents(msgspec.Struct, frozen=True, kw_only=True):
    """The end of the file."""

    records: Mapping[str, int]
    """Numbers of records by kind."""
    blobs: int
    bytes: int
    """Of all blobs."""
    digest: str
    """SHA-256 of names, sizes and content of all members before this one."""


class _Portion(msgspec.Struct, frozen=True):
    records: list[Record]


_read_portion = Reader(_Portion)
_read_header = msgspec.json.Decoder(BackupHeader)
_read_contents = msgspec.json.Decoder(BackupContents)


def write(store: Store, blobs: Blobs, out: IO[bytes], version: str) -> BackupContents:
    """Write a backup to ``out``, from front to back. Raises Corrupt where a blob is damaged."""
    made = store.now()
    with (
        gzip.GzipFile("", "wb", _SPEED, out, made) as packed,
        closing(_Writer(cast("IO[bytes]", packed), made)) as archive,
    ):
        archive.add(
            _HEADER, msgspec.json.encode(BackupHeader(format=FORMAT, version=version, made=made))
        )
        records: Counter[str] = Counter()
        together = portions(store.dump(), lambda record: len(record.document), PORTION)
        for number, portion in enumerate(together, start=1):
            records.update(kind.value for kind, _ in portion)
            archive.add(f"{_RECORDS}{number:09}.msgpack", encode(_Portion(portion)))
        number, size = _write_blobs(blobs, archive)
        contents = BackupContents(
            records=dict(records), blobs=number, bytes=size, digest=archive.digest.hexdigest()
        )
        archive.add(_END, msgspec.json.encode(contents))
    return contents


class _Writer:
    """A tar archive that remembers nothing of its members but a digest."""

    def __init__(self, out: IO[bytes], made: float) -> None:
        self._tar: Any = tarfile.open(fileobj=out, mode="w|", format=tarfile.GNU_FORMAT)  # noqa: SIM115  # see close
        self._made = made
        self.digest = hashlib.sha256()

    def add(self, name: str, content: bytes) -> None:
        self.digest.update(content)
        self.add_file(name, len(content), BytesIO(content))

    def add_file(self, name: str, size: int, content: IO[bytes]) -> None:
        """Add a file whose content is in the digest already."""
        self.digest.update(_line(name, size))
        member = tarfile.TarInfo(name)
        member.size, member.mtime, member.mode = size, int(self._made), 0o600
        self._tar.addfile(member, content)
        self._tar.members.clear()  # else it keeps them all

    def close(self) -> None:
        self._tar.close()


def _line(name: str, size: int) -> bytes:
    """Return what enters the digest after a member's content."""
    return f"\n{name} {size}\n".encode()


def _write_blobs(blobs: Blobs, archive: _Writer) -> tuple[int, int]:
    number = total = 0
    for digest in blobs.digests():
        # first aside: what is removed meanwhile must not break off in the archive
        with tempfile.SpooledTemporaryFile(max_size=_IN_MEMORY) as spool:
            hasher = hashlib.sha256()
            try:
                for chunk in blobs.read(digest):
                    hasher.update(chunk)
                    spool.write(chunk)
            except NotFound:
                continue
            if hasher.hexdigest() != digest:
                raise Corrupt(
                    f"The blob {digest} is damaged, so that there would be no good backup. Look at the "
                    "disk. If no task needs it, remove it.",
                    digest=digest,
                )
            size = spool.tell()
            spool.seek(0)
            if users := blobs.users(digest):
                archive.add(_USERS + digest, "\n".join(users).encode())
            archive.digest.update(hasher.digest())
            archive.add_file(_BLOBS + digest, size, spool)
        number, total = number + 1, total + size
    return number, total


def check(path: Path) -> tuple[BackupHeader, BackupContents]:
    """Read a backup from front to back; what it holds. Raises Corrupt where it is not whole."""
    with _no_broken_file(path):
        header, contents, digest = _read(path)
    if header is None or contents is None:
        raise Corrupt(f"{path} breaks off before its end: it is no whole backup. Take another.")
    if digest != contents.digest:
        raise Corrupt(f"{path} is damaged: what it holds differs from its digest. Take another.")
    return header, contents


def _read(path: Path) -> tuple[BackupHeader | None, BackupContents | None, str]:
    """Beginning and end, as far as they are there, and the digest of what is really between them."""
    digest = hashlib.sha256()
    header = contents = None
    for name, size, content in _members(path):
        if contents is not None:
            break
        if name == _END:
            contents = _read_contents.decode(content.read())
            continue
        if name.startswith(_BLOBS):
            hasher = hashlib.sha256()
            for chunk in _chunks(content):
                hasher.update(chunk)
            digest.update(hasher.digest())
        else:
            data = content.read()
            digest.update(data)
            header = header or _header(path, data)
        digest.update(_line(name, size))
    return header, contents, digest.hexdigest()


def _header(path: Path, data: bytes) -> BackupHeader:
    try:
        header = _read_header.decode(data)
    except msgspec.MsgspecError as error:
        raise Corrupt(f"{path} is no backup of Accord.") from error
    if header.format > FORMAT:
        raise Corrupt(f"{path} was made by Accord {header.version}. Upgrade this one first.")
    return header


def _members(path: Path) -> Iterator[tuple[str, int, IO[bytes]]]:
    """Name, size and content of each member; a content is to be read before the next."""
    with gzip.open(path) as packed, tarfile.open(None, "r|", packed) as opened:
        tar: Any = opened
        while (member := tar.next()) is not None:
            content = tar.extractfile(member)
            if content is None:
                raise Corrupt(f"{path} is no backup of Accord.")
            yield member.name, member.size, content
            tar.members.clear()  # else it keeps them all
        while packed.read(_READ):  # what is cut off at the very end is noticed too
            pass


@contextmanager
def _no_broken_file(path: Path) -> Iterator[None]:
    try:
        yield
    except EOFError as error:
        raise Corrupt(f"{path} breaks off before its end. Take another backup.") from error
    except (tarfile.TarError, gzip.BadGzipFile, zlib.error, msgspec.MsgspecError) as error:
        raise Corrupt(f"{path} is damaged, or no backup of Accord: {error}.") from error


def _chunks(content: IO[bytes]) -> Iterator[bytes]:
    return iter(lambda: content.read(_READ), b"")


def restore(
    path: Path, store: Store, blobs: Blobs, proceed: Callable[[], None] = lambda: None
) -> None:
    """Restore a checked backup into an empty store. ``proceed`` may raise to end it. Raises Corrupt."""
    with _no_broken_file(path):
        users: list[str] = []
        for name, _, content in _members(path):
            proceed()
            if name.startswith(_USERS):
                users = content.read().decode().split()
            elif name.startswith(_BLOBS):
                digest, _ = blobs.put(_chunks(content))
                if digest != name.removeprefix(_BLOBS):
                    raise Corrupt(f"{path} was changed while it was restored. Begin again.")
                for user in users:
                    blobs.allow(digest, UserName(user))
                users = []
            elif name.startswith(_RECORDS):
                _restore_records(_read_portion(content.read()).records, store)


def _restore_records(records: Iterable[Record], store: Store) -> None:
    for kind, some in itertools.groupby(records, key=lambda record: record[0]):
        documents = [document for _, document in some]
        if kind is RecordKind.TASK:  # before their batches, which are then due by all of them
            for at in range(0, len(documents), TOGETHER):
                store.add([_read_task(document) for document in documents[at : at + TOGETHER]])
        else:
            for document in documents:
                _PUT[kind](store, document)


_replace = msgspec.structs.replace
_read_task, _read_batch, _read_executor = Reader(Task), Reader(Batch), Reader(Executor)
_read_reliability, _read_credit = Reader(Reliability), Reader(Credit)
_read_user, _read_token, _read_kept = Reader(User), Reader(Token), Reader(KeptValue)


def _put_token(store: Store, document: bytes) -> None:
    token = _read_token(document)
    store.put_token(token, User(name=token.user, created=token.created))


def _put_executor(store: Store, document: bytes) -> None:
    """Put it as one that is about to stop: whoever comes by its name gets it at once."""
    there = _read_executor(document)
    state = ExecutorState.DRAINING if there.state is ExecutorState.ONLINE else there.state
    info = _replace(there.info, registration=RegistrationId("restored"))
    store.put_executor(_replace(there, info=info, state=state, last_report=0.0), None)


def _keep(store: Store, document: bytes) -> None:
    kept = _read_kept(document)
    store.keep(kept.name, kept.value)


_PUT: Mapping[RecordKind, Callable[[Store, bytes], object]] = {
    RecordKind.BATCH: lambda store, document: store.put_batch(_read_batch(document)),
    RecordKind.EXECUTOR: _put_executor,
    RecordKind.RELIABILITY: lambda store, document: store.put_reliability(
        [(_read_reliability(document), None)]
    ),
    RecordKind.CREDIT: lambda store, document: store.add_credit(_read_credit(document)),
    RecordKind.USER: lambda store, document: store.put_user(_read_user(document)),
    RecordKind.TOKEN: _put_token,
    RecordKind.KEPT: _keep,
}
