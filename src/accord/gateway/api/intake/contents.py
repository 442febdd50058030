"""Stores a submission's sources and inputs: small ones in the task, large ones as separate blobs.

``accord run`` parses tasks without a gateway, so this module and ``task`` must not import Flask or gevent.
"""

from __future__ import annotations

import base64
import functools
import hashlib
import io
import stat
import struct
import tempfile
import zipfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import batched
from typing import IO, Any, Protocol, TypeGuard, cast

import msgspec
from cachetools import LRUCache

from accord.config import SandboxSettings
from accord.core.lifecycle.admission import check_path, check_paths, normalize_path
from accord.core.model import ids
from accord.core.model.blob_groups import MAX_LOOKUP_BLOBS, group_small_blobs, is_small
from accord.core.model.errors import Invalid, NotFound, TooLarge, Unavailable
from accord.core.model.ids import MAX_NAME_CHARS, Digest, UserName
from accord.core.model.installations import Installations
from accord.core.model.result import Content, inline_content
from accord.core.model.spec import Environment, Environments
from accord.core.model.task import MAX_INLINE_STREAM_BYTES, MAX_INLINE_TOTAL_BYTES, NewTask
from accord.core.model.units import format_size
from accord.gateway.api.intake.stored_blobs import SmallBlobReader, StoredBlob
from accord.ports.clock import IdGenerator

_CHUNK_BYTES = 1 << 20
_MAX_INLINE_BYTES = MAX_INLINE_TOTAL_BYTES // 2
"""The limit on a submission's inline contents. The other half of the task's document is reserved
for results.
"""
_MAX_UPLOAD_ATTEMPTS = 3
_MAX_SENT_DIGESTS = 1024
"""How many uploaded blobs one request remembers, to avoid sending them twice."""
_MAX_REFERENCE_DEPTH = 8
"""No valid request has a content that is nested more deeply."""


class ContentCalls(Protocol):
    """The calls to the judicator that this module needs."""

    def blob_size_for(self, digest: Digest, user: UserName, /) -> int | None: ...
    def find_blobs(
        self, digests: Sequence[Digest], user: UserName, /, *, keep: bool
    ) -> dict[Digest, int]: ...
    def allow_blob(self, digest: Digest, user: UserName, /) -> int | None: ...
    def put_blobs(self, blobs: Sequence[bytes], user: UserName, /) -> object: ...
    def read_blobs(self, digests: Sequence[Digest], /) -> list[bytes]: ...
    def read_blob(self, digest: Digest, offset: int, size: int, /) -> bytes: ...
    def write_blob(self, upload: str, offset: int, data: bytes, /) -> object: ...
    def commit_blob(self, upload: str, user: UserName, /) -> object: ...
    def find_environments(self, user: UserName, name: str, cursor: str, /) -> Environments: ...
    def list_toolchains(self) -> Installations: ...


class ThreadSharing(msgspec.Struct, frozen=True):
    """Hooks with which long-running work lets other requests run.

    The defaults assume that there are no other requests.
    """

    yield_to_others: Callable[[], None] = lambda: None
    run_in_thread: Callable[[Callable[[], Any]], Any] = lambda work: work()


class PendingBlobs:
    """The blobs of one request, uploaded only after the tasks that need them have been validated.

    A blob that several tasks share is sent once. ``user`` may refer to these blobs later; an ``admin`` may
    refer to any blob. A ``sender`` who acts for ``user`` refers to their own blobs, never to the user's.
    """

    def __init__(
        self,
        judicator: ContentCalls,
        ids_: IdGenerator,
        user: UserName,
        sharing: ThreadSharing,
        *,
        admin: bool = False,
        sender: UserName | None = None,
    ) -> None:
        self.sharing = sharing
        self._judicator = judicator
        self._ids = ids_
        self._user = user
        self._sender = sender or user
        self._admin = admin
        self._unsent: dict[Digest, tuple[IO[bytes], int]] = {}
        """The blobs that are not uploaded yet, as seekable streams, each with its start offset."""
        self._sent: LRUCache[Digest, None] = LRUCache(_MAX_SENT_DIGESTS)
        self._environments: dict[str, Environment] = {}

    @property
    def identity(self) -> tuple[UserName, UserName, bool]:
        """The values that decide which blobs the request may refer to."""
        return self._user, self._sender, self._admin

    @contextmanager
    def discard_unsent_on_exit(self) -> Iterator[None]:
        """Free the blobs that the block queues and does not send."""
        earlier = set(self._unsent)
        try:
            yield
        finally:
            for digest in self._unsent.keys() - earlier:
                del self._unsent[digest]

    def is_stored(self, blob: Content) -> bool:
        """Return whether the user has this blob. If so, its grace period is renewed."""
        return self._judicator.blob_size_for(blob.digest, self._user) is not None

    def enqueue(self, stream: IO[bytes]) -> Content:
        """Hash the rest of a stream and queue it for upload. The stream must stay open until it is sent."""
        start = stream.tell()
        size = 0
        hasher = hashlib.sha256()
        while chunk := stream.read(_CHUNK_BYTES):
            size += len(chunk)
            hasher.update(chunk)
            self.sharing.yield_to_others()
        digest = Digest(hasher.hexdigest())
        if digest not in self._sent:
            self._unsent[digest] = (stream, start)
        return Content(digest=digest, size=size)

    def resolve_digest(self, sha256: object, path: str) -> Content:
        """Return a stored blob that the sender may refer to, and let the user do so too.

        Raises Invalid for a malformed digest, and the same NotFound for a missing blob as for another
        user's.
        """
        digest = ids.parse_digest(sha256 if isinstance(sha256, str) else "")
        if self._sender == self._user:
            # A grant is a durable write, so it is made only if it is missing.
            size = self._judicator.blob_size_for(digest, self._user)
            if size is None and self._admin:
                size = self._judicator.allow_blob(digest, self._user)
        elif self._admin or self._judicator.blob_size_for(digest, self._sender) is not None:
            size = self._judicator.allow_blob(digest, self._user)
        else:
            size = None

        if size is None:
            raise NotFound(
                f"You have no blob {digest}. Upload it first: PUT /api/v1/blobs/{digest}",
                field=path,
                digest=digest,
            )
        return Content(digest=digest, size=size)

    def find_own(self, digests: Iterable[Digest]) -> dict[Digest, int]:
        """Return the sizes of those blobs that need no ``resolve_digest``, because the user has them.

        The search ends early if blobs are missing, so that a request with wrong digests is refused quickly.
        """
        sizes: dict[Digest, int] = {}
        if self._sender != self._user:
            return sizes
        for page in batched(digests, MAX_LOOKUP_BLOBS):
            found = self._judicator.find_blobs(page, self._user, keep=False)
            sizes |= found
            if len(found) < len(page):
                break
        return sizes

    def environment(self, name: object) -> Environment:
        """Return the user's environment with this name. Raises NotFound or Invalid."""
        if not isinstance(name, str):
            raise Invalid("environment must be the name of an environment.", field="environment")
        if name not in self._environments:
            found = self._judicator.find_environments(self._user, name[:MAX_NAME_CHARS], "").all
            self._environments |= {environment.name: environment for environment in found}
        if name not in self._environments:
            raise NotFound(
                f"You have no environment {name[:100]!r}. To make one: accord env create NAME "
                "-r requirements.txt, or --image REFERENCE",
                field="environment",
            )
        return self._environments[name]

    @functools.cached_property
    def installations(self) -> Installations:
        """The server's installed toolchains, with the languages that administrators have added."""
        return self._judicator.list_toolchains()

    def download(self, blob: Content, max_bytes: int, path: str) -> IO[bytes]:
        """Copy a stored blob to a temporary file, positioned at the start. Raises TooLarge above
        ``max_bytes``.
        """
        if blob.size > max_bytes:
            raise TooLarge(
                f"{path} is too large. At most {format_size(max_bytes)} are allowed.", field=path
            )
        file = cast("IO[bytes]", tempfile.SpooledTemporaryFile(_CHUNK_BYTES))  # noqa: SIM115  # the caller closes it
        while chunk := self._judicator.read_blob(blob.digest, file.tell(), _CHUNK_BYTES):
            file.write(chunk)
        file.seek(0)
        return file

    def read_unsent(self, blob: Content) -> bytes:
        """Return the bytes of an inline or queued content, and b"" for one that is already stored."""
        if blob.inline is not None or blob.digest not in self._unsent:
            return blob.inline or b""
        stream, start = self._unsent[blob.digest]
        stream.seek(start)
        return stream.read()

    def read(self, blob: Content) -> Iterator[bytes]:
        """Yield a content's bytes, whether inline, queued or stored. Raises NotFound if it was deleted."""
        if blob.inline is not None:
            yield blob.inline
        elif blob.digest in self._unsent:
            stream, offset = self._unsent[blob.digest]
            stream.seek(offset)
            yield from iter(lambda: stream.read(_CHUNK_BYTES), b"")
        else:
            offset = 0
            while chunk := self._judicator.read_blob(blob.digest, offset, _CHUNK_BYTES):
                offset += len(chunk)
                yield chunk

    def make_reader(self, contents: Iterable[Content]) -> Callable[[Content], Iterable[bytes]]:
        """Return a function like ``read`` that fetches small blobs together, if called in this order."""
        stored = (c for c in contents if c.inline is None and c.digest not in self._unsent)
        small = SmallBlobReader(stored, self._judicator.read_blobs)
        return lambda blob: [small.read(blob)] if blob in small else self.read(blob)

    def open_stored(self, blob: Content) -> StoredBlob:
        """Return a reader for ranges of a blob that the judicator has."""

        def read(offset: int, size: int) -> bytes:
            self.sharing.yield_to_others()
            return self._judicator.read_blob(blob.digest, offset, size)

        return StoredBlob(blob, read)

    def send(self, tasks: Iterable[NewTask]) -> None:
        """Upload the queued blobs that these tasks need. Raises the judicator's errors."""
        self.send_contents(content for task in tasks for content in task.spec.contents)

    def send_contents(self, contents: Iterable[Content]) -> None:
        """Upload those of ``contents`` that are queued. Raises the judicator's errors."""
        queued = {blob.digest: blob for blob in contents if blob.digest in self._unsent}
        for group in group_small_blobs(queued.values()):
            self._judicator.put_blobs([*map(self.read_unsent, group)], self._user)
            self._mark_sent(group)
        for blob in queued.values():
            if not is_small(blob):
                self._upload_with_retries(*self._unsent[blob.digest])
                self._mark_sent([blob])

    def _mark_sent(self, blobs: Iterable[Content]) -> None:
        for blob in blobs:
            del self._unsent[blob.digest]
            self._sent[blob.digest] = None

    def _upload_with_retries(self, stream: IO[bytes], start: int) -> None:
        """Upload a blob. If a judicator fails midway, start over with another."""
        for _ in range(_MAX_UPLOAD_ATTEMPTS - 1):
            try:
                return self._upload(stream, start)
            except (Unavailable, NotFound, Invalid):
                # NotFound and Invalid mean that the judicator restarted during the upload.
                continue
        return self._upload(stream, start)

    def _upload(self, stream: IO[bytes], start: int) -> None:
        stream.seek(start)
        upload = f"user/{self._user}/{self._ids.random_string()}"
        offset = 0
        while chunk := stream.read(_CHUNK_BYTES):
            self._judicator.write_blob(upload, offset, chunk)
            offset += len(chunk)
        self._judicator.commit_blob(upload, self._user)


class FilePart(msgspec.Struct, frozen=True):
    """An uploaded file, as a value inside a task's document."""

    stream: IO[bytes]
    """The file's content, positioned at the start."""
    name: str = ""
    """The relative path that the upload gives as its file name, if any."""


class ContentLoader:
    """Converts the values of one submission to contents: inline while they fit, otherwise blobs.

    If the submission's ``document`` is given, all blobs that it refers to are looked up together.
    """

    def __init__(self, blobs: PendingBlobs, caps: SandboxSettings, document: object = None) -> None:
        self._document = document
        self._blobs = blobs
        self._caps = caps
        self._inline_bytes = 0
        self.archives: dict[str, list[str]] = {}
        """The file paths in each submitted zip, by field."""

    @functools.cached_property
    def _known_sizes(self) -> dict[Digest, int]:
        return self._blobs.find_own(dict.fromkeys(_find_references(self._document)))

    def load(self, value: object, path: str) -> Content:
        """Convert a string, base64 bytes, a blob's digest or a file part to a content.

        Zip archives are validated, unless given by digest. Raises Invalid or NotFound.
        """
        if isinstance(value, Content):
            return value if value.inline is None else self.load_stream(io.BytesIO(value.inline))
        if is_blob_reference(value):
            digest = Digest(str(value["sha256"]))
            if digest in self._known_sizes:
                return Content(digest=digest, size=self._known_sizes[digest])
            return self._blobs.resolve_digest(value["sha256"], path)

        stream = _open_value(value, path)
        if path == "data" or path.endswith("source.zip"):
            self.archives[path] = self._blobs.sharing.run_in_thread(
                lambda: check_zip(stream, self._caps, path)
            )
        return self.load_stream(stream)

    def load_stream(self, stream: IO[bytes]) -> Content:
        """Convert the rest of a stream to a content."""
        position = stream.tell()
        head = stream.read(MAX_INLINE_STREAM_BYTES + 1)
        if (
            len(head) <= MAX_INLINE_STREAM_BYTES
            and self._inline_bytes + len(head) <= _MAX_INLINE_BYTES
        ):
            self._inline_bytes += len(head)
            return inline_content(head)
        stream.seek(position)
        return self._blobs.enqueue(stream)


def is_blob_reference(value: object) -> TypeGuard[dict[str, object]]:
    return isinstance(value, dict) and value.keys() == {"sha256"}


def is_content(value: object) -> bool:
    return isinstance(value, str | FilePart) or (
        isinstance(value, dict) and (value.keys() == {"base64"} or value.keys() == {"sha256"})
    )


def _open_value(value: object, path: str) -> IO[bytes]:
    if isinstance(value, FilePart):
        value.stream.seek(0)  # a task with uploaded test cases may be parsed twice
        return value.stream
    if isinstance(value, str):
        return io.BytesIO(value.encode("utf-8"))
    if not isinstance(value, dict) or not isinstance(text := value.get("base64"), str):
        raise Invalid(
            f'{path} must be a string, {{"base64": …}} for binary data, or {{"sha256": …}} for an '
            "uploaded blob.",
            field=path,
        )
    return io.BytesIO(decode_base64(text, f"{path}.base64"))


def decode_base64(text: str, field: str) -> bytes:
    """Return the bytes of a request's field. Whitespace is ignored. Raises Invalid."""
    try:
        return base64.b64decode("".join(text.split()), validate=True)
    except ValueError as error:
        raise Invalid(
            f"{field} is not valid base64. Encode the bytes as in RFC 4648.", field=field
        ) from error


def _find_references(value: object, depth: int = 0) -> Iterator[Digest]:
    """Yield the well-formed digests that a part of a request refers to."""
    if is_blob_reference(value):
        if isinstance(digest := value["sha256"], str) and ids.is_digest(digest):
            yield Digest(digest)
    elif isinstance(value, dict | list) and depth < _MAX_REFERENCE_DEPTH:
        for child in value.values() if isinstance(value, dict) else value:
            if isinstance(child, dict | list):
                yield from _find_references(child, depth + 1)


# -- archives --------------------------------------------------------------------------------

_END_RECORD_SIGNATURE = b"PK\x05\x06"
_END_RECORD_BYTES = 22
_ZIP64_LOCATOR_SIGNATURE = b"PK\x06\x07"
_ZIP64_LOCATOR_BYTES = 20
_MAX_ZIP_COMMENT_BYTES = 0xFFFF
_MAX_CENTRAL_DIRECTORY_BYTES = 8 << 20
"""The maximum size of a zip file's central directory. An entry typically takes about 100 bytes."""
_MAX_PATH_DEPTH = 32
"""The deepest path that a zip file may contain. The sandbox has the same limit."""
_COMPRESSION_METHODS = frozenset({zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED})
_MALFORMED_ZIP_ERRORS = (
    zipfile.BadZipFile,
    NotImplementedError,  # how zipfile reports an unsupported version or feature
    ValueError,
    struct.error,
    EOFError,
    OverflowError,
    IndexError,
)
"""The errors that ``zipfile`` raises for malformed archives."""


def looks_like_zip(stream: IO[bytes]) -> bool:
    start = stream.read(4)
    stream.seek(0)
    return start in {b"PK\x03\x04", _END_RECORD_SIGNATURE}


def check_zip(stream: IO[bytes], caps: SandboxSettings, field: str) -> list[str]:
    """Check that a zip has a readable directory and only safe entries, and return its file paths.

    Rewinds the stream. Raises Invalid.
    """
    count, directory_offset = _check_end_record(stream, field)
    _check_entry_count(count, caps, field)  # before spending time on the entries

    try:
        with zipfile.ZipFile(stream) as archive:
            entries = archive.infolist()
    except _MALFORMED_ZIP_ERRORS as error:
        raise Invalid(
            "The directory of the zip file cannot be read. Create the zip file again.",
            field=field,
        ) from error
    finally:
        stream.seek(0)

    if len(entries) != count or any(entry.header_offset >= directory_offset for entry in entries):
        raise Invalid(
            "The directory of the zip file is damaged. Create the zip file again.", field=field
        )
    _check_unpacked_size(entries, caps, field)

    names = [name for entry in entries if (name := _validate_entry(entry, field))]
    if len({name.removesuffix("/") for name in names}) < len(names):
        raise Invalid(
            "Two entries of the zip file have the same name. Create the zip file again.",
            field=field,
        )

    files = [name for name in names if not name.endswith("/")]
    check_paths(files, field)
    return files


def _check_end_record(stream: IO[bytes], field: str) -> tuple[int, int]:
    """Validate the end record first, because zipfile loads the whole central directory into memory.

    Returns the declared number of entries and the directory's offset.
    """
    size = stream.seek(0, 2)
    stream.seek(max(0, size - _MAX_ZIP_COMMENT_BYTES - _END_RECORD_BYTES - _ZIP64_LOCATOR_BYTES))
    tail = stream.read()
    stream.seek(0)

    record_start = tail.rfind(_END_RECORD_SIGNATURE)
    if record_start < 0 or len(tail) - record_start < _END_RECORD_BYTES:
        raise Invalid("This is not a zip file. Send a zip file.", field=field)

    # The record has the number of entries at offset 10, then the directory's length and offset.
    count, length, offset = struct.unpack_from("<HLL", tail, record_start + 10)
    locator_start = max(0, record_start - _ZIP64_LOCATOR_BYTES)
    if tail[locator_start:].startswith(_ZIP64_LOCATOR_SIGNATURE) or 0xFFFFFFFF in {length, offset}:
        raise Invalid("The archive is in the zip64 format. Make it without zip64.", field=field)

    record_offset = size - len(tail) + record_start
    # A central directory entry takes at least 46 bytes.
    if (
        length > _MAX_CENTRAL_DIRECTORY_BYTES
        or count * 46 > length
        or offset + length != record_offset
    ):
        raise Invalid(
            "The directory of the zip file is too large or damaged. Create the zip file again.",
            field=field,
        )
    return count, offset


def _check_entry_count(count: int, caps: SandboxSettings, field: str) -> None:
    if count > caps.max_archive_entries:
        raise Invalid(
            f"The archive has {count} entries; {caps.max_archive_entries} are allowed.", field=field
        )


def _check_unpacked_size(entries: list[zipfile.ZipInfo], caps: SandboxSettings, field: str) -> None:
    total = sum(entry.file_size for entry in entries)
    if total > caps.max_archive_bytes:
        raise Invalid(
            f"The archive unpacks to more than {format_size(caps.max_archive_bytes)}. "
            "Send less, or ask the administrator to raise sandbox.max_archive_bytes.",
            field=field,
        )


def _validate_entry(entry: zipfile.ZipInfo, field: str) -> str:
    """Validate an entry and return its path: with a trailing slash for a directory, and "" for the root."""
    # zipfile cuts names at a NUL; orig_filename has the full name.
    name = normalize_path(entry.orig_filename)
    if not name and entry.orig_filename:
        return ""

    path = check_path(name.removesuffix("/"), field)
    if path.count("/") >= _MAX_PATH_DEPTH:
        raise Invalid(
            f"{path[:100]!r} is over {_MAX_PATH_DEPTH} directories deep. Flatten it.", field=field
        )

    # The upper 16 bits are the Unix mode. A zip from another system may leave them 0.
    file_type = stat.S_IFMT(entry.external_attr >> 16)
    if file_type not in {0, stat.S_IFREG, stat.S_IFDIR}:
        raise Invalid(
            f"{entry.filename[:100]!r} in the zip file is a link or a device. Remove it.",
            field=field,
        )
    if entry.flag_bits & 0x1:
        raise Invalid("The archive is encrypted. Make it without a password.", field=field)
    if entry.compress_type not in _COMPRESSION_METHODS:
        raise Invalid(
            f"{entry.filename[:100]!r} uses an unknown compression. Use deflate or no compression.",
            field=field,
        )
    return name
