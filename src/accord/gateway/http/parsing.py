"""Reading requests strictly: what is not exactly what it claims to be is refused, never guessed.

The libraries beneath repair bad UTF-8, drop the second of two equal keys and take NaN for a number.
"""

from __future__ import annotations

import datetime
import io
import json
import math
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from tempfile import SpooledTemporaryFile
from typing import IO, Any, NoReturn, TypeVar
from urllib.parse import unquote_to_bytes

import flask
from pydantic import BaseModel, ConfigDict
from werkzeug.datastructures import FileStorage, Headers, MIMEAccept, MultiDict
from werkzeug.exceptions import (
    BadRequest,
    LengthRequired,
    RequestEntityTooLarge,
    UnsupportedMediaType,
)
from werkzeug.formparser import FormDataParser, MultiPartParser
from werkzeug.http import parse_accept_header
from werkzeug.wsgi import ClosingIterator, LimitedStream, get_content_length

from accord.core.model.errors import Invalid
from accord.gateway.http.fairness import apart, let_others
from accord.ports.clock import Clock

T = TypeVar("T")
Parsed = tuple[IO[bytes], MultiDict[str, str], MultiDict[str, FileStorage]]

_CHUNKED = "accord.chunked"
"""In the environment of a request with a chunked body: readable or unreadable."""
LINES = "application/x-ndjson"
"""The type of a body of any length that is read as it comes."""
BLOBS = "/api/v1/blobs/"
"""The path for uploads of any length."""
LONGEST_LINE = 1 << 20
"""Bytes of one line of such a body."""
_LINGER = 10.0
"""Seconds for which the rest of a body that nobody wants is read before it is answered."""
_PIECE = 64 * 1024
_AT_ONCE = 1000
"""Blank lines that are read within a millisecond."""
_REPEATABLE = frozenset({"status", "label"})
LARGEST_DOCUMENT = 4 << 20
"""Bytes of a JSON document or a form. Files beside it and blobs may be larger."""
_SMALL = 64 * 1024
"""Bytes that are read within a few milliseconds, whatever they are."""
_MOST_VALUES = 250_000
"""Of a JSON document: each takes up to a microsecond."""
_MOST_KEYS = 10_000
"""Of one JSON object: each that is unknown makes an error of its own."""
_MOST_FIELDS = 1000
"""Of an urlencoded form or query, which anybody may send."""
_LONGEST_ACCEPT = 1000
"""Characters; browsers send fewer than 200."""
_ESCAPED = re.compile(rb".{1,30000}[^%]{0,2}", re.DOTALL)
"""A piece of a field that does not end within an escape."""
_HEADERS = [
    ("X-Content-Type-Options", "nosniff"),
    # Not "no-referrer": with it browsers send our own forms with "Origin: null".
    ("Referrer-Policy", "same-origin"),
    ("X-Frame-Options", "DENY"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
]
"""Of every answer. They are added behind Flask, which would check and copy each of them twice."""
_SURROGATE = re.compile(rb"\\u[dD]")


def unwrapped(proxy: T) -> T:
    """Return what a proxy of Flask stands for now. An attribute of the proxy takes ten times as long."""
    return proxy._get_current_object()  # type: ignore[attr-defined,no-any-return]  # Flask's own way


def parse_json(body: bytes) -> object:
    """Return the value that ``body`` spells. Raises BadRequest for anything doubtful.

    >>> parse_json(b'{"a": 1}')
    {'a': 1}
    """
    return apart(partial(_parse, body)) if len(body) > _SMALL else _parse(body)


def _parse(body: bytes) -> object:
    if len(body) > _MOST_VALUES and _has_too_many(body):
        raise BadRequest(
            f"The JSON has more than {_MOST_VALUES:,} values. Send many tasks as a stream, one task a line."
        )
    try:
        text = body.decode("utf-8")
        value = _decoder.decode(text)
        if _SURROGATE.search(body):
            json.dumps(value, ensure_ascii=False).encode("utf-8")  # half a pair fails here
    except UnicodeError as error:
        raise BadRequest("The JSON is not valid UTF-8. Encode it as UTF-8.") from error
    except RecursionError as error:
        raise BadRequest("The JSON is nested too deeply.") from error
    except ValueError as error:
        raise BadRequest(f"The JSON cannot be read: {error}. Correct it.") from error
    return value


def _has_too_many(body: bytes) -> bool:
    """Return whether the JSON has too many values, without reading it. Texts may hold anything."""
    if _marks_in(body) <= _MOST_VALUES:
        return False
    plain = body.replace(rb"\\", b"").replace(rb"\"", b"")
    texts = plain.count(b'"') // 2
    return texts > _MOST_VALUES or _marks_in(b"".join(plain.split(b'"')[::2])) > _MOST_VALUES


def _marks_in(text: bytes) -> int:
    return sum(map(text.count, (b",", b"[", b"{")))


def _no_twins(pairs: list[tuple[str, object]]) -> dict[str, object]:
    if len(pairs) > _MOST_KEYS:
        raise ValueError(f"an object has more than {_MOST_KEYS} keys")
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("a key stands twice in one object")
    return found


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a number in JSON")


_decoder = json.JSONDecoder(object_pairs_hook=_no_twins, parse_constant=_no_constant)


def parameter(text: str, name: str) -> object:
    """Return the value of a parameter that is written in JSON. Raises Invalid."""
    try:
        return parse_json(text.encode())
    except BadRequest as error:
        raise Invalid(f"{name}: {error.description}", field=name) from error


def parse_fields(body: bytes) -> MultiDict[str, str]:
    """Return the fields of an urlencoded form or query. Raises BadRequest."""
    return apart(partial(_fields_of, body)) if len(body) > _SMALL else _fields_of(body)


def _fields_of(body: bytes) -> MultiDict[str, str]:
    if body.count(b"&") >= _MOST_FIELDS:
        raise BadRequest(f"There are more than {_MOST_FIELDS} fields. Send fewer.")
    fields = (field.partition(b"=") for field in body.split(b"&") if field)
    try:
        return MultiDict([(_unquoted(name), _unquoted(value)) for name, _, value in fields])
    except UnicodeError as error:
        raise BadRequest(
            "The fields are not valid UTF-8. Encode them as quote_plus does."
        ) from error


def _unquoted(text: bytes) -> str:
    """Return the text of a field. It goes piece by piece: while the library splits and joins a million
    escapes, no other thread runs.

    >>> _unquoted(b"%C3%A4+" * 20_000) == "ä " * 20_000
    True
    """
    return b"".join(map(unquote_to_bytes, _ESCAPED.findall(text.replace(b"+", b" ")))).decode()


class _BytewiseParser(MultiPartParser):
    """Decodes fields as bytes, so that the caller can tell what is no UTF-8."""

    def get_part_charset(self, headers: Headers) -> str:  # noqa: ARG002  # the signature is the library's
        """Return a charset that keeps every byte."""
        return "latin-1"


class StrictForms(FormDataParser):
    """Form data of which nothing is repaired on the way."""

    def parse(
        self,
        stream: IO[bytes],
        mimetype: str,
        content_length: int | None,
        options: dict[str, str] | None = None,
    ) -> Parsed:
        """Stream, fields and files. Raises BadRequest."""
        if mimetype == "application/x-www-form-urlencoded":
            return stream, parse_fields(stream.read()), MultiDict()
        if mimetype == "multipart/form-data":
            return self._parts(stream, content_length, options or {})
        return stream, MultiDict(), MultiDict()

    def _parts(
        self, stream: IO[bytes], content_length: int | None, options: dict[str, str]
    ) -> Parsed:
        parser = _BytewiseParser(
            stream_factory=self.stream_factory,
            max_form_memory_size=self.max_form_memory_size,
            max_form_parts=self.max_form_parts,
        )
        try:
            boundary = options["boundary"].encode("ascii")
            fields, files = parser.parse(stream, boundary, content_length)
            exact = [(k, v.encode("latin-1").decode("utf-8")) for k, v in fields.items(multi=True)]
        except UnicodeError as error:
            raise BadRequest("A form field is not valid UTF-8. Send it as a file part.") from error
        except (KeyError, ValueError) as error:
            raise BadRequest("The multipart body cannot be read. Check its boundaries.") from error
        return stream, MultiDict(exact), files


class UploadedFile(SpooledTemporaryFile[bytes]):
    """A file of a form. Others are answered while it is written, which takes long where the disk is busy."""

    def write(self, data: Any) -> int:
        write = partial(super().write, data)
        return apart(write) if self._rolled else write()  # type: ignore[attr-defined]  # typeshed lacks it


class Request(flask.Request):
    """A request whose JSON and forms are read strictly, and whose query is UTF-8."""

    form_data_parser_class = StrictForms

    def _get_file_stream(self, *_args: object, **_named: object) -> IO[bytes]:
        """Return a file for a part of a form; the library's way to choose one."""
        return UploadedFile(_SMALL)

    @cached_property
    def accept_mimetypes(self) -> MIMEAccept:
        """The types that the caller accepts; bounded, since the library's time is quadratic."""
        return parse_accept_header(self.headers.get("Accept", "")[:_LONGEST_ACCEPT], MIMEAccept)

    def get_data(self, *args: Any, **options: Any) -> Any:
        """Return the whole body. Raises UnsupportedMediaType for a long stream, or a long form
        with files: their bounds are not for what lies in memory.
        """
        if self.mimetype in {LINES, "multipart/form-data"} and _is_long(self):
            raise UnsupportedMediaType(f"{self.mimetype} does not work here. Send another type.")
        return super().get_data(*args, **options)

    def get_json(self, force: bool = False, silent: bool = False, cache: bool = True) -> Any:  # noqa: ARG002, FBT001, FBT002  # the signature is the library's
        """Return the body as JSON. Raises BadRequest or UnsupportedMediaType, also where ``silent``."""
        if not (self.is_json or force):
            raise UnsupportedMediaType("Send the body as application/json.")
        return parse_json(self.get_data(cache=cache))


def check_query(request: flask.Request) -> None:
    """Refuse a query that is no UTF-8, or says one thing twice. Raises BadRequest, Invalid."""
    try:
        unquote_to_bytes(request.query_string).decode("utf-8")
    except UnicodeError as error:
        raise BadRequest("The query is not valid UTF-8. Encode it as quote_plus does.") from error
    for name, values in request.args.lists():
        if len(values) > 1 and name not in _REPEATABLE:
            raise Invalid("This parameter appears twice. Send it once.", field=name[:100])


class _SizedBody:
    """A body of known length. Others go on while a fast client sends it."""

    def __init__(self, stream: IO[bytes], length: int) -> None:
        self._stream = stream
        self._left = length

    @property
    def ended(self) -> bool:
        return not self._left

    def read(self, size: int = -1) -> bytes:
        """Return so many bytes, or fewer at the end. Raises OSError where it breaks off."""
        let_others()
        piece = self._stream.read(min(size, self._left) if size >= 0 else self._left)
        self._left -= len(piece)
        return piece

    def next(self) -> bytes:
        """Return the next piece; empty at the end."""
        return self.read(_PIECE)


class _ChunkedBody(io.RawIOBase):
    """A body of unknown length as a file. Beyond the bound it raises; the library would cut it there."""

    def __init__(self, read_chunk: Callable[[], bytes], largest: float) -> None:
        self._read_chunk = read_chunk
        self._left = largest
        self._rest = b""
        self.ended = False
        """True if all of it was read."""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        """Fill ``buffer`` as far as a chunk goes. Raises BadRequest, RequestEntityTooLarge."""
        if not self._rest:
            self._rest = self.next()
            self._left -= len(self._rest)
        if self._left < 0:
            raise RequestEntityTooLarge
        size = min(len(buffer), len(self._rest))
        buffer[:size], self._rest = self._rest[:size], self._rest[size:]
        return size

    def next(self) -> bytes:
        """Return the next chunk; empty at the end. Raises BadRequest where it breaks off."""
        if self.ended:
            return b""
        let_others()
        try:
            chunk = self._read_chunk()
        except OSError as error:
            raise BadRequest("The request ended too early. Send it again.") from error
        self.ended = not chunk
        return chunk


Environ = dict[str, Any]
StartResponse = Callable[..., Any]


def restore_query(environ: Environ) -> None:
    """Give a request its query again, which uWSGI leaves out beyond some 32 KiB."""
    if not environ.get("QUERY_STRING"):
        environ["QUERY_STRING"] = environ.get("REQUEST_URI", "").partition("?")[2]


def _largest_of(environ: Environ, largest: float) -> float:
    """Return the bytes that a body may have; any number if it is read as it comes."""
    kind = environ.get("CONTENT_TYPE", "").partition(";")[0].strip().lower()
    if kind == LINES or environ.get("PATH_INFO", "").startswith(BLOBS):
        return math.inf
    return largest if kind == "multipart/form-data" else min(largest, LARGEST_DOCUMENT)


class RequestMiddleware:
    """WSGI middleware: makes chunked bodies readable, lets a client that still sends read its refusal, and
    adds the headers that all answers have.
    """

    def __init__(
        self,
        app: Callable[[Environ, StartResponse], Iterable[bytes]],
        read_chunk: Callable[[], bytes] | None,
        largest: int,
        clock: Clock,
    ) -> None:
        self._app = app
        self._read_chunk = read_chunk
        self._largest = largest
        self._clock = clock

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        restore_query(environ)
        chunked = "chunked" in environ.get("HTTP_TRANSFER_ENCODING", "").lower()
        body = self._chunked(environ) if chunked else _sized(environ)
        answer = self._app(environ, lambda status, own: start_response(status, own + _HEADERS))
        if body is None or body.ended:
            return answer
        return ClosingIterator(answer, [partial(_drop, body.next, self._clock)])

    def _chunked(self, environ: Environ) -> _ChunkedBody | None:
        read = self._read_chunk
        if environ.get("wsgi.input_terminated"):
            stream = environ["wsgi.input"]
            read = partial(stream.read, _PIECE)
        environ[_CHUNKED] = "readable" if read else "unreadable"
        if read is None:
            return None
        body = _ChunkedBody(read, _largest_of(environ, self._largest))
        environ["wsgi.input"] = io.BufferedReader(body)
        environ["wsgi.input_terminated"] = True
        return body


def _sized(environ: Environ) -> _SizedBody | None:
    """Return a body that takes long, put into its place; None for a short one."""
    length = get_content_length(environ) or 0
    if length <= _SMALL:
        return None
    body = environ["wsgi.input"] = _SizedBody(environ["wsgi.input"], length)
    return body


def is_large(request: flask.Request) -> bool:
    """Return whether the body takes much memory: a document, or a form, whose fields do beside its files."""
    return _is_long(request) and math.isfinite(_largest_of(request.environ, 0))


def _is_long(request: flask.Request) -> bool:
    return _CHUNKED in request.environ or (request.content_length or 0) > _SMALL


def check_length(request: flask.Request) -> None:
    """Bound a body before it is read, and refuse one whose length cannot be known. Raises LengthRequired."""
    chunked = request.environ.get(_CHUNKED)
    if chunked == "unreadable":
        raise LengthRequired("Send the body with a Content-Length instead of chunked.")
    most = request.max_content_length
    if most is not None and math.isfinite(largest := _largest_of(request.environ, most)):
        # Ours raises beyond the limit; the library's bound would cut the body just there.
        request.max_content_length = int(largest) + bool(chunked)


@contextmanager
def open_body(request: flask.Request, clock: Clock) -> Iterator[Callable[[], bytes]]:
    """Return a function that reads a body piece by piece; empty at its end. It raises BadRequest."""
    body = request.environ["wsgi.input"]
    if request.environ.get(_CHUNKED):
        read = partial(body.read1, _PIECE)
    else:
        read = partial(LimitedStream(body, request.content_length or 0).read, _PIECE)
    try:
        yield read
    finally:
        _drop(read, clock)


def _drop(read: Callable[[], bytes], clock: Clock) -> None:
    """Read the rest of a body for a while, so that a client that still sends can read the answer."""
    end = clock.monotonic() + _LINGER
    with suppress(BadRequest, OSError):  # it has gone, or has sent enough
        while read() and clock.monotonic() < end:
            pass


def lines_of(read: Callable[[], bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield the lines of a body that are not blank, with their numbers from 1. Raises Invalid."""
    number, begun = 1, bytearray()
    while piece := read():
        *ends, rest = piece.split(b"\n")
        for end in ends:
            begun += end
            yield from _line(number, bytes(begun))
            begun.clear()
            number += 1
            if not number % _AT_ONCE:
                let_others()
        begun += rest  # not copied at each piece: a line may come byte by byte
        _check_line(number, begun)
    yield from _line(number, bytes(begun))


def _line(number: int, line: bytes) -> Iterator[tuple[int, bytes]]:
    _check_line(number, line)
    if line.strip():
        yield number, line


def _check_line(number: int, line: bytes | bytearray) -> None:
    if len(line) > LONGEST_LINE:
        raise Invalid(
            f"It is longer than {LONGEST_LINE} bytes. Send large content as a single task, or as a "
            "zip file.",
            line=number,
        )


_SPACE_FOR_PLUS = re.compile(r" (\d\d:?\d\d)$")
_schemas: dict[Any, dict[str, Any]] = {}


class Parameters(BaseModel):
    """Parameters in the query; unknown ones are refused."""

    model_config = ConfigDict(extra="forbid")

    @classmethod
    def model_json_schema(cls, *args: Any, **options: Any) -> dict[str, Any]:
        """Return the schema; made once, since the library asks for it at every request."""
        key = (cls, args, tuple(sorted(options.items())))
        if key not in _schemas:
            _schemas[key] = super().model_json_schema(*args, **options)
        return _schemas[key]


class NoQuery(Parameters):
    """A call without parameters."""


def labels_of(given: list[str]) -> dict[str, str]:
    """Labels as parameters spell them, key:value. Raises Invalid."""
    split = [part.partition(":") for part in given if part]
    if not all(key and colon for key, colon, _ in split):
        raise Invalid("Write label as key:value.", field="label")
    return {key: value for key, _, value in split}


def moment_of(text: str | None, field: str) -> float | None:
    """Return seconds since the epoch of an ISO 8601 time or a number. Raises Invalid."""
    if not text:
        return None
    try:
        seconds = float(text)
    except ValueError:
        return _iso(text, field)
    if not math.isfinite(seconds):
        raise Invalid(f"{field} must be a time.", field=field)
    return seconds


def _iso(text: str, field: str) -> float:
    try:
        moment = datetime.datetime.fromisoformat(_SPACE_FOR_PLUS.sub(r"+\1", text))
        if moment.tzinfo is None:
            moment = moment.replace(tzinfo=datetime.UTC)
        return moment.timestamp()
    except (ValueError, OverflowError) as error:
        raise Invalid(
            f"{field} must be a time: ISO 8601 such as 2026-01-31T12:00:00Z, or epoch seconds.",
            field=field,
        ) from error
