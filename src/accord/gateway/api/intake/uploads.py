"""From a request's body to the document of a task and its contents, of which large ones become blobs."""

from __future__ import annotations

import base64
import hashlib
import io
import stat
import struct
import tempfile
import zipfile
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import IO, Any, cast

import msgspec
from flask import Request
from werkzeug.datastructures import FileStorage, MultiDict

from accord.config import SandboxSettings
from accord.core.lifecycle.admission import check_path, check_paths, tidy_path
from accord.core.model import ids
from accord.core.model.errors import Invalid, NotFound, TooLarge, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.result import Content, content
from accord.core.model.spec import Environment
from accord.core.model.task import INLINE_DOCUMENT, INLINE_STREAM, NewTask
from accord.gateway.http.auth import caller, gateway
from accord.gateway.http.fairness import apart, let_others
from accord.gateway.http.parsing import LARGEST_DOCUMENT, parse_json
from accord.ports.clock import Ids
from accord.ports.judicator import Judicator

_LONGEST_KEY = 200
_FILE_PARTS = frozenset({"task", "source", "data", "stdin"})
_DEEPEST_FIELD = 9
"""Dots in a form field's name; no field of a task is so deep."""
_REPEATED = frozenset({"args", "outputs"})
_PAIRS = {"env": "=", "label": ":"}
_ZIP_TYPES = frozenset({"application/zip", "application/x-zip-compressed"})


def read_submission(request: Request) -> tuple[object, bool]:
    """Return the document that a request submits, its files in their places, and whether its values are
    texts, as forms have them. Raises BadRequest, Invalid.
    """
    if request.mimetype != "multipart/form-data":
        return request.get_json(), False
    for name in request.files:
        if name not in _FILE_PARTS or len(request.files.getlist(name)) > 1:
            known = ", ".join(sorted(_FILE_PARTS))
            raise Invalid(f"Unknown or repeated file part. There are: {known}.", field=name)
    document, spelled = _document(request)
    if not isinstance(document, dict):
        return document, spelled
    for name in _FILE_PARTS & request.files.keys() - {"task"}:
        if document.get(name) is not None:
            raise Invalid(f"{name} came twice: as a field and as a file. Send it once.", field=name)
        document[name] = part_of(request.files[name], name)
    return document, spelled


def key_parameter(repeated: str) -> dict[str, Any]:
    """Return how the API's document describes the key. ``repeated`` says what a repeat does."""
    return {
        "name": "Idempotency-Key",
        "in": "header",
        "required": False,
        "description": f"A repeat with the same key {repeated}, again 201.",
        "schema": {"type": "string", "minLength": 1, "maxLength": 200},
    }


def idempotency_key(request: Request) -> str | None:
    """Return the caller's key. Raises Invalid."""
    key = request.headers.get("Idempotency-Key")
    if key is not None and not (
        0 < len(key) <= _LONGEST_KEY and key.isascii() and key.isprintable()
    ):
        raise Invalid(
            f"Idempotency-Key must be 1 to {_LONGEST_KEY} printable ASCII characters.",
            field="Idempotency-Key",
        )
    return key


def _document(request: Request) -> tuple[object, bool]:
    text: str | bytes | None = request.form.get("task")
    if text is None and "task" in request.files:
        text = _document_part(request.files["task"])
    fields = [name for name in request.form if name != "task"]
    if text is None:
        return document_of(request.form), True
    if fields:
        raise Invalid(
            "Give either a part 'task' with all in JSON, or form fields, not both.", field=fields[0]
        )
    return parse_json(text.encode() if isinstance(text, str) else text), False


def _document_part(part: FileStorage) -> bytes:
    """Return the document that came as a file. Raises TooLarge: the bound for files is not for documents."""
    with closing(part):  # a large one is a file on disk
        text: bytes = part.read(LARGEST_DOCUMENT + 1)
    if len(text) > LARGEST_DOCUMENT:
        raise TooLarge(
            f"The part task can have at most {LARGEST_DOCUMENT} bytes. Send large files as parts of their "
            "own.",
            field="task",
        )
    return text


def document_of(form: MultiDict[str, str]) -> dict[str, Any]:
    """Return the document that form fields spell: ``limits.wall=2``, ``args=a``, ``label=key:value``.

    Raises Invalid.
    """
    found: dict[str, Any] = {}
    for name, values in form.lists():
        if not name:  # the library has None for a part without one
            raise Invalid("A part of the form has no name. Give it one.", field="")
        if name in _PAIRS:
            found["labels" if name == "label" else name] = _pairs(name, values)
        elif name in _REPEATED:
            found[name] = values
        elif len(values) > 1:
            raise Invalid("This field appears twice. Send it once.", field=name)
        else:
            _place(found, name, values[0])
    return found


def _pairs(name: str, values: list[str]) -> dict[str, str]:
    sign = _PAIRS[name]
    split = [value.partition(sign) for value in values]
    if not all(middle for _, middle, _ in split):
        raise Invalid(f"Write {name} as NAME{sign}VALUE.", field=name)
    return {key: value for key, _, value in split}


def _place(found: dict[str, Any], name: str, value: str) -> None:
    path = name.split(".", _DEEPEST_FIELD)
    at = found
    for part in path[:-1]:
        at = at.setdefault(part, {})
        if not isinstance(at, dict):
            raise Invalid("This field contradicts another one.", field=name)
    at[path[-1]] = value


def part_of(file: FileStorage, name: str) -> object:
    """Return a file as the value of that field of a document: a source may be a zip."""
    part = FilePart(file.stream, (file.filename or "").rpartition("/")[2])
    return {"zip": part} if name == "source" and _is_zip(file) else part


def _is_zip(part: FileStorage) -> bool:
    named = part.mimetype in _ZIP_TYPES or (part.filename or "").lower().endswith(".zip")
    return named or looks_like_zip(part.stream)


# -- contents --------------------------------------------------------------------------------

_PIECE = 1 << 20
_BUDGET = INLINE_DOCUMENT // 2
"""Inline bytes of what is submitted; the other half of the document is the results'."""
_ATTEMPTS = 3
_REMEMBERED = 1024
"""Blobs of one request that are known to have been sent."""


class PendingBlobs:
    """The blobs of one request. They are known by their digests, and sent when the tasks that need them were
    found good. What many tasks need goes once. ``user`` may name them later; an ``admin`` may name all that
    there are.
    """

    def __init__(
        self, judicator: Judicator, ids_: Ids, user: UserName, *, admin: bool = False
    ) -> None:
        self._judicator = judicator
        self._ids = ids_
        self._user = user
        self._admin = admin
        self._waiting: dict[Digest, tuple[IO[bytes], int]] = {}
        """Streams that can be read again, each with where it begins."""
        self._sent: OrderedDict[Digest, None] = OrderedDict()
        self._environments: dict[str, Environment] | None = None

    def blob(self, stream: IO[bytes]) -> Content:
        """Return the rest of a stream, not sent yet."""
        begin, size, hash_ = stream.tell(), 0, hashlib.sha256()
        while piece := stream.read(_PIECE):
            size += len(piece)
            hash_.update(piece)
            let_others()
        digest = Digest(hash_.hexdigest())
        if digest not in self._sent:
            self._waiting[digest] = (stream, begin)
        return Content(digest=digest, size=size)

    def named(self, sha256: object, path: str) -> Content:
        """Return the content of a blob that this user may name. Raises NotFound, in the same words where
        there is none and where it is somebody else's; Invalid for what is no digest.
        """
        found = ids.digest(sha256 if isinstance(sha256, str) else "")
        ask = self._judicator.allow_blob if self._admin else self._judicator.blob_size
        size = ask(found, self._user)
        if size is None:
            raise NotFound(
                f"You have no blob {found}. Upload it first: PUT /api/v1/blobs/{found}", field=path
            )
        return Content(digest=found, size=size)

    def environment(self, name: object) -> Environment:
        """Return the environment of that name as it is now. Raises NotFound, Invalid."""
        if not isinstance(name, str):
            raise Invalid("environment must be the name of one.", field="environment")
        if self._environments is None:
            found = self._judicator.environments(self._user).all
            self._environments = {one.name: one for one in found}
        if name not in self._environments:
            raise NotFound(
                f"You have no environment {name[:100]!r}. To make one: accord env create NAME "
                "-r requirements.txt",
                field="environment",
            )
        return self._environments[name]

    def opened(self, found: Content, most: int, path: str) -> IO[bytes]:
        """Return the bytes of a stored blob as a file, at its beginning. Raises TooLarge beyond ``most``."""
        if found.size > most:
            raise TooLarge(f"{path} has {found.size} bytes; {most} are allowed.", field=path)
        file = cast("IO[bytes]", tempfile.SpooledTemporaryFile(_PIECE))  # noqa: SIM115  # the caller closes it
        while piece := self._judicator.read_blob(found.digest, file.tell(), _PIECE):
            file.write(piece)
        file.seek(0)
        return file

    def text_of(self, found: Content) -> bytes:
        """Return the bytes of a content that was not sent yet; none of another one."""
        if found.inline is not None or found.digest not in self._waiting:
            return found.inline or b""
        stream, begin = self._waiting[found.digest]
        stream.seek(begin)
        return stream.read()

    def read(self, found: Content) -> Iterator[bytes]:
        """Yield the bytes of a content, sent or not. Raises NotFound where it is gone."""
        if found.inline is not None:
            yield found.inline
        elif found.digest in self._waiting:
            stream, begin = self._waiting[found.digest]
            stream.seek(begin)
            yield from iter(lambda: stream.read(_PIECE), b"")
        else:
            begin = 0
            while piece := self._judicator.read_blob(found.digest, begin, _PIECE):
                begin += len(piece)
                yield piece

    def send(self, tasks: Iterable[NewTask]) -> None:
        """Send what these tasks need. Raises what the judicator raises."""
        for task in tasks:
            self.send_contents(task.spec.contents)

    def send_contents(self, contents: Iterable[Content]) -> None:
        """Send those of them that wait for it. Raises what the judicator raises."""
        for found in contents:
            if found.digest in self._waiting:
                self._send(*self._waiting[found.digest])
                del self._waiting[found.digest]
                self._note(found.digest)

    def _send(self, stream: IO[bytes], begin: int) -> None:
        """Send a blob. If a judicator stops half-way, all of it goes to another."""
        for _ in range(_ATTEMPTS - 1):
            try:
                return self._write(stream, begin)
            except (Unavailable, NotFound, Invalid):  # the latter of a judicator that was restarted
                continue
        return self._write(stream, begin)

    def _write(self, stream: IO[bytes], begin: int) -> None:
        stream.seek(begin)
        upload, offset = f"user/{self._user}/{self._ids.random()}", 0
        while piece := stream.read(_PIECE):
            self._judicator.write_blob(upload, offset, piece)
            offset += len(piece)
        self._judicator.commit_blob(upload, self._user)

    def _note(self, digest: Digest) -> None:
        self._sent[digest] = None
        if len(self._sent) > _REMEMBERED:
            self._sent.popitem(last=False)


def pending_blobs(user: UserName) -> PendingBlobs:
    """Return what holds the blobs of tasks of ``user``, which the caller submits."""
    services = gateway()
    return PendingBlobs(services.judicator, services.ids, user, admin=caller().admin)


class FilePart(msgspec.Struct, frozen=True):
    """A file that came beside a document, where the document has it."""

    stream: IO[bytes]
    """At its beginning."""
    name: str = ""


class SubmissionContents:
    """Makes contents of the values in one submission."""

    def __init__(self, blobs: PendingBlobs, caps: SandboxSettings) -> None:
        self._blobs = blobs
        self._caps = caps
        self._inline = 0
        self.archives: dict[str, list[str]] = {}
        """The paths of files in zips that came along, by field."""

    def put(self, value: object, path: str) -> Content:
        """Return the content that a value of a document stands for: a text, bytes in base64, the digest of
        a blob, or a file that came beside it. Archives are looked at. Raises Invalid, NotFound.
        """
        if isinstance(value, Content):
            return value
        if isinstance(value, dict) and value.keys() == {"sha256"}:
            return self._blobs.named(value["sha256"], path)
        stream = _stream(value, path)
        if path == "data" or path.endswith("source.zip"):
            self.archives[path] = apart(lambda: check_zip(stream, self._caps, path))
        return self.put_stream(stream)

    def put_stream(self, stream: IO[bytes]) -> Content:
        """Return content of what the stream holds from where it is."""
        begin = stream.tell()
        start = stream.read(INLINE_STREAM + 1)
        if len(start) <= INLINE_STREAM and self._inline + len(start) <= _BUDGET:
            self._inline += len(start)
            return content(start)
        stream.seek(begin)
        return self._blobs.blob(stream)


def is_content(value: object) -> bool:
    return isinstance(value, str | FilePart) or (
        isinstance(value, dict) and (value.keys() == {"base64"} or value.keys() == {"sha256"})
    )


def _stream(value: object, path: str) -> IO[bytes]:
    if isinstance(value, FilePart):
        return value.stream
    if isinstance(value, str):
        return io.BytesIO(value.encode("utf-8"))
    if not isinstance(value, dict) or not isinstance(text := value.get("base64"), str):
        raise Invalid(
            f'{path} must be a text, {{"base64": …}} for other bytes, or {{"sha256": …}} for a blob that '
            "was uploaded.",
            field=path,
        )
    try:
        return io.BytesIO(base64.b64decode("".join(text.split()), validate=True))
    except ValueError as error:
        raise Invalid(
            f"{path}.base64 is no base64. Encode the bytes by RFC 4648.",
            field=f"{path}.base64",
        ) from error


# -- archives --------------------------------------------------------------------------------

_END = b"PK\x05\x06"
_END_SIZE = 22
_LOCATOR64 = b"PK\x06\x07"
_LOCATOR64_SIZE = 20
_LONGEST_COMMENT = 0xFFFF
_LONGEST_DIRECTORY = 8 << 20
"""Bytes of a central directory that are read at most; some 100 bytes an entry are usual."""
_DEEPEST = 32
"""Folders; the box takes no more."""
_METHODS = frozenset({zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED})
_UNREADABLE = (
    zipfile.BadZipFile,
    NotImplementedError,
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
    return start in {b"PK\x03\x04", _END}


def check_zip(stream: IO[bytes], caps: SandboxSettings, field: str) -> list[str]:
    """Check that ``stream`` is a zip with a readable directory and safe entries, and return the paths of its
    files.

    Leaves the stream at its beginning. Raises Invalid with what is wrong.
    """
    count, directory = _check_end(stream, field)
    _check_number(count, caps, field)  # before each entry takes time
    try:
        with zipfile.ZipFile(stream) as archive:
            entries = archive.infolist()
    except _UNREADABLE as error:
        raise Invalid(
            "The directory of the zip file cannot be read. Create the zip file again.",
            field=field,
        ) from error
    finally:
        stream.seek(0)
    if len(entries) != count or any(entry.header_offset >= directory for entry in entries):
        raise Invalid(
            "The directory of the zip file is damaged. Create the zip file again.", field=field
        )
    _check_size(entries, caps, field)
    names = [name for entry in entries if (name := _checked_name(entry, field))]
    if len({name.removesuffix("/") for name in names}) < len(names):
        raise Invalid(
            "Two entries of the zip file have the same name. Create the zip file again.",
            field=field,
        )
    files = [name for name in names if not name.endswith("/")]
    check_paths(files, field)
    return files


def _check_end(stream: IO[bytes], field: str) -> tuple[int, int]:
    """Bound the directory before anything reads it: zipfile takes it whole into memory.

    Returns how many entries it claims, and where it begins.
    """
    size = stream.seek(0, 2)
    stream.seek(max(0, size - _LONGEST_COMMENT - _END_SIZE - _LOCATOR64_SIZE))
    tail = stream.read()
    stream.seek(0)
    at = tail.rfind(_END)
    if at < 0 or len(tail) - at < _END_SIZE:
        raise Invalid("This is not a zip file. Send a zip file.", field=field)
    count, length, offset = struct.unpack_from("<HLL", tail, at + 10)
    if tail[max(0, at - _LOCATOR64_SIZE) :].startswith(_LOCATOR64) or 0xFFFFFFFF in {
        length,
        offset,
    }:
        raise Invalid("The archive is in the zip64 format. Make it without zip64.", field=field)
    end = size - len(tail) + at
    if length > _LONGEST_DIRECTORY or count * 46 > length or offset + length != end:
        raise Invalid(
            "The directory of the zip file is too large or damaged. Create the zip file again.",
            field=field,
        )
    return count, offset


def _check_number(count: int, caps: SandboxSettings, field: str) -> None:
    if count > caps.archive_entries:
        raise Invalid(
            f"The archive has {count} entries; {caps.archive_entries} are allowed.", field=field
        )


def _check_size(entries: list[zipfile.ZipInfo], caps: SandboxSettings, field: str) -> None:
    total = sum(entry.file_size for entry in entries)
    if total > caps.archive_bytes:
        raise Invalid(
            f"The archive unpacks to {total} bytes; {caps.archive_bytes} are allowed.", field=field
        )


def _checked_name(entry: zipfile.ZipInfo, field: str) -> str:
    """Return the path of an entry, with / at the end of a folder's; empty for the folder of all."""
    # zipfile cuts names at a NUL; the name as it was stands in orig_filename.
    name = tidy_path(entry.orig_filename)
    if not name and entry.orig_filename:
        return ""
    path = check_path(name.removesuffix("/"), field)
    if path.count("/") >= _DEEPEST:
        raise Invalid(f"{path[:100]!r} is over {_DEEPEST} folders deep. Flatten it.", field=field)
    kind = stat.S_IFMT(entry.external_attr >> 16)
    if kind not in {0, stat.S_IFREG, stat.S_IFDIR}:
        raise Invalid(
            f"{entry.filename[:100]!r} in the zip file is a link or a device. Remove it.",
            field=field,
        )
    if entry.flag_bits & 0x1:
        raise Invalid("The archive is encrypted. Make it without a password.", field=field)
    if entry.compress_type not in _METHODS:
        raise Invalid(
            f"{entry.filename[:100]!r} uses an unknown compression. Use deflate or no compression.",
            field=field,
        )
    return name
