"""Strict request parsing: malformed input is rejected, never repaired.

The underlying libraries would replace invalid UTF-8, drop duplicate keys and accept NaN.
"""

from __future__ import annotations

import datetime
import io
import json
import math
import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from tempfile import SpooledTemporaryFile
from typing import IO, Any, NoReturn
from urllib.parse import unquote_to_bytes

import flask
from pydantic import BaseModel, ConfigDict, model_validator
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

from accord.client.files.nesting import parse_nested
from accord.core.model.errors import Invalid
from accord.core.model.units import format_size
from accord.gateway.http.fairness import run_in_thread, yield_to_others
from accord.ports.clock import Clock

ParsedForm = tuple[IO[bytes], MultiDict[str, str], MultiDict[str, FileStorage]]

_CHUNKED_KEY = "accord.chunked"
"""The WSGI environ key that marks a chunked body as "readable" or "unreadable"."""
_LARGE_BODY_KEY = "accord.large_body"
"""The WSGI environ key that is true if the path takes more than ``MAX_DOCUMENT_BYTES`` of JSON."""
NDJSON_TYPE = "application/x-ndjson"
"""The media type of JSON lines. Such bodies are streamed, and have no size limit."""
_UPLOAD_KEY = "accord.upload"
"""The WSGI environ key that is true for a PUT of a file. Its body is streamed, and has no size limit."""
_BLOBS_PATH_PATTERN = "/api/v1/blobs/.*"
MAX_LINE_BYTES = 1 << 20
"""The size limit for one line of an NDJSON body."""
_DRAIN_TIMEOUT_SECONDS = 10.0
"""How long the unread rest of a body is read and discarded."""
_CHUNK_BYTES = 64 * 1024
_LINES_PER_YIELD = 1000
"""How many lines are read before other requests get a turn. As many blank lines take about a millisecond."""
_REPEATABLE_PARAMETERS = frozenset({"status", "label", "metadata"})
MAX_DOCUMENT_BYTES = 4 << 20
"""The size limit for a JSON body or a form. File parts and blobs may be larger."""
_SMALL_BODY_BYTES = 64 * 1024
"""Any body of this size parses within a few milliseconds."""
_MAX_JSON_VALUES = 250_000
"""The most values in a JSON body. Each value takes up to a microsecond to parse."""
MAX_LARGE_JSON_VALUES = 2_000_000
"""The most values in a JSON body, on the paths that accept large bodies."""
_MAX_OBJECT_KEYS = 10_000
"""The most keys in one JSON object. Each unknown key produces its own validation error."""
_MAX_FORM_FIELDS = 1000
"""The most fields in a URL-encoded form or query, which anonymous clients can send."""
_MAX_ACCEPT_HEADER_CHARS = 1000
"""How much of the Accept header is parsed. Browsers send fewer than 200."""
_UNQUOTE_CHUNK_PATTERN = re.compile(rb".{1,30000}[^%]{0,2}", re.DOTALL)
"""Splits a field into chunks that do not end inside a percent escape."""
_SECURITY_HEADERS = [
    ("X-Content-Type-Options", "nosniff"),
    # Not "no-referrer": with it browsers send our own forms with "Origin: null".
    ("Referrer-Policy", "same-origin"),
    ("X-Frame-Options", "DENY"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
]
"""The headers that are added to every response at the WSGI level, because Flask would check and
copy each one twice.
"""
_SURROGATE_ESCAPE_PATTERN = re.compile(rb"\\u[dD]")


def unwrap_proxy[T](proxy: T) -> T:
    """Return the object behind a Flask context proxy. Attribute access through the proxy is ten times
    slower.
    """
    return proxy._get_current_object()  # type: ignore[attr-defined,no-any-return]  # documented


def parse_json(body: bytes, max_values: int = _MAX_JSON_VALUES) -> object:
    """Parse JSON strictly. Raises BadRequest if it is invalid, ambiguous or has too many values.

    >>> parse_json(b'{"a": 1}')
    {'a': 1}
    """
    return (
        run_in_thread(partial(parse_json_blocking, body, max_values))
        if len(body) > _SMALL_BODY_BYTES
        else parse_json_blocking(body, max_values)
    )


def parse_json_blocking(body: bytes, max_values: int) -> object:
    """Parse JSON strictly in the calling thread, which should be a worker thread. Raises BadRequest."""
    if len(body) > max_values and _has_too_many_values(body, max_values):
        raise BadRequest(
            f"The JSON has more than {max_values:,} values. Send many tasks as NDJSON, one "
            "task per line."
        )
    try:
        text = body.decode("utf-8")
        value = parse_nested(_decoder.decode, text)
        if _SURROGATE_ESCAPE_PATTERN.search(body):
            json.dumps(value, ensure_ascii=False).encode("utf-8")  # fails on a lone surrogate
    except UnicodeError as error:
        raise BadRequest("The JSON is not valid UTF-8. Encode it as UTF-8.") from error
    except ValueError as error:
        raise BadRequest(f"The JSON cannot be read: {error}. Correct it.") from error
    return value


def _has_too_many_values(body: bytes, max_values: int) -> bool:
    """Estimate the number of values without parsing. Punctuation inside strings does not count."""
    if _count_separators(body) <= max_values:
        return False
    without_escapes = body.replace(rb"\\", b"").replace(rb"\"", b"")
    string_count = without_escapes.count(b'"') // 2
    return (
        string_count > max_values
        or _count_separators(b"".join(without_escapes.split(b'"')[::2])) > max_values
    )


def _count_separators(text: bytes) -> int:
    return sum(map(text.count, (b",", b"[", b"{")))


def _reject_duplicate_keys(pairs: list[tuple[str, object]]) -> dict[str, object]:
    if len(pairs) > _MAX_OBJECT_KEYS:
        raise ValueError(f"an object has more than {_MAX_OBJECT_KEYS} keys")
    members = dict(pairs)
    if len(members) < len(pairs):
        raise ValueError("an object has a duplicate key")
    return members


def _reject_non_finite(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a number in JSON")


_decoder = json.JSONDecoder(
    object_pairs_hook=_reject_duplicate_keys, parse_constant=_reject_non_finite
)


def parse_json_parameter(text: str, name: str) -> object:
    """Parse the JSON value of the parameter ``name``. Raises Invalid."""
    try:
        return parse_json(text.encode())
    except BadRequest as error:
        raise Invalid(f"{name}: {error.description}", field=name) from error


def parse_urlencoded(body: bytes) -> MultiDict[str, str]:
    """Parse a URL-encoded form or query. Raises BadRequest."""
    return (
        run_in_thread(partial(_parse_urlencoded_blocking, body))
        if len(body) > _SMALL_BODY_BYTES
        else _parse_urlencoded_blocking(body)
    )


def _parse_urlencoded_blocking(body: bytes) -> MultiDict[str, str]:
    if body.count(b"&") >= _MAX_FORM_FIELDS:
        raise BadRequest(f"There are more than {_MAX_FORM_FIELDS} fields. Send fewer.")
    fields = (field.partition(b"=") for field in body.split(b"&") if field)
    try:
        return MultiDict([(_unquote(name), _unquote(value)) for name, _, value in fields])
    except UnicodeError as error:
        raise BadRequest(
            "The fields are not valid UTF-8. Encode them as quote_plus does."
        ) from error


def _unquote(text: bytes) -> str:
    """Percent-decode a field in chunks: urllib would hold the GIL while it splits and joins a million
    escapes.

    >>> _unquote(b"%C3%A4+" * 20_000) == "ä " * 20_000
    True
    """
    return b"".join(
        map(unquote_to_bytes, _UNQUOTE_CHUNK_PATTERN.findall(text.replace(b"+", b" ")))
    ).decode()


class _Latin1MultiPartParser(MultiPartParser):
    """Decodes fields as Latin-1, which preserves every byte, so that the caller can detect invalid UTF-8."""

    def get_part_charset(self, headers: Headers) -> str:  # noqa: ARG002  # the signature is the library's
        return "latin-1"


class StrictFormParser(FormDataParser):
    """A form parser that rejects malformed input instead of repairing it."""

    def parse(
        self,
        stream: IO[bytes],
        mimetype: str,
        content_length: int | None,
        options: dict[str, str] | None = None,
    ) -> ParsedForm:
        """Return the stream, the fields and the files. Raises BadRequest."""
        if mimetype == "application/x-www-form-urlencoded":
            return stream, parse_urlencoded(stream.read()), MultiDict()
        if mimetype == "multipart/form-data":
            return self._parse_multipart_strictly(stream, content_length, options or {})
        return stream, MultiDict(), MultiDict()

    def _parse_multipart_strictly(
        self, stream: IO[bytes], content_length: int | None, options: dict[str, str]
    ) -> ParsedForm:
        parser = _Latin1MultiPartParser(
            stream_factory=self.stream_factory,
            max_form_memory_size=self.max_form_memory_size,
            max_form_parts=self.max_form_parts,
        )
        try:
            boundary = options["boundary"].encode("ascii")
            fields, files = parser.parse(stream, boundary, content_length)
            decoded = [
                (k, v.encode("latin-1").decode("utf-8")) for k, v in fields.items(multi=True)
            ]
        except UnicodeError as error:
            raise BadRequest("A form field is not valid UTF-8. Send it as a file part.") from error
        except (KeyError, ValueError) as error:
            raise BadRequest("The multipart body cannot be read. Check its boundaries.") from error
        return stream, MultiDict(decoded), files


class UploadedFile(SpooledTemporaryFile[bytes]):
    """A file part of a form. Disk writes run in a thread, so that a busy disk does not block other
    requests.
    """

    def write(self, data: Any) -> int:
        write = partial(super().write, data)
        return run_in_thread(write) if self._rolled else write()  # type: ignore[attr-defined]  # typeshed lacks it


class Request(flask.Request):
    """A request that parses JSON and forms strictly."""

    form_data_parser_class = StrictFormParser

    def _get_file_stream(self, *_args: object, **_kwargs: object) -> IO[bytes]:
        """Werkzeug's hook for choosing where a file part is stored."""
        return UploadedFile(_SMALL_BODY_BYTES)

    @cached_property
    def accept_mimetypes(self) -> MIMEAccept:
        """The parsed Accept header, truncated first because Werkzeug takes quadratic time."""
        return parse_accept_header(
            self.headers.get("Accept", "")[:_MAX_ACCEPT_HEADER_CHARS], MIMEAccept
        )

    def get_data(self, *args: Any, **kwargs: Any) -> Any:
        """Return the whole body.

        Raises UnsupportedMediaType for a long NDJSON or multipart body, whose size limits are too high for
        buffering in memory.
        """
        if self.mimetype in {NDJSON_TYPE, "multipart/form-data"} and has_long_body(self):
            raise UnsupportedMediaType(f"{self.mimetype} does not work here. Send another type.")
        return super().get_data(*args, **kwargs)

    def get_json(self, force: bool = False, silent: bool = False, cache: bool = True) -> Any:  # noqa: ARG002, FBT001, FBT002  # the signature is the library's
        """Return the parsed body. Raises BadRequest or UnsupportedMediaType, even if ``silent`` is true."""
        if not (self.is_json or force):
            raise UnsupportedMediaType("Send the body as application/json.")
        is_large = self.environ.get(_LARGE_BODY_KEY)
        max_values = MAX_LARGE_JSON_VALUES if is_large else _MAX_JSON_VALUES
        return parse_json(self.get_data(cache=cache), max_values)


def check_query(request: flask.Request) -> None:
    """Raise BadRequest if the query is not UTF-8, or Invalid if it repeats a parameter."""
    try:
        unquote_to_bytes(request.query_string).decode("utf-8")
    except UnicodeError as error:
        raise BadRequest("The query is not valid UTF-8. Encode it as quote_plus does.") from error
    for name, values in request.args.lists():
        if len(values) > 1 and name not in _REPEATABLE_PARAMETERS:
            raise Invalid("This parameter appears twice. Send it once.", field=name[:100])


class _SizedBody:
    """A body with a Content-Length. Each read yields, so that a fast client cannot starve others."""

    def __init__(self, stream: IO[bytes], length: int) -> None:
        self._stream = stream
        self._remaining = length

    @property
    def at_eof(self) -> bool:
        return not self._remaining

    def read(self, size: int = -1) -> bytes:
        """Read up to ``size`` bytes. Raises OSError if the connection breaks."""
        yield_to_others()
        chunk = self._stream.read(min(size, self._remaining) if size >= 0 else self._remaining)
        self._remaining -= len(chunk)
        return chunk

    def next_chunk(self) -> bytes:
        """Return the next chunk, or b"" at the end."""
        return self.read(_CHUNK_BYTES)


class _ChunkedBody(io.RawIOBase):
    """A chunked body as a file. It raises past the size limit, where Werkzeug would silently truncate."""

    def __init__(self, read_chunk: Callable[[], bytes], max_bytes: float) -> None:
        self._read_chunk = read_chunk
        self._remaining = max_bytes
        self._unread = b""
        self.at_eof = False

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        """Read from at most one chunk. Raises BadRequest or RequestEntityTooLarge."""
        if not self._unread:
            self._unread = self.next_chunk()
            self._remaining -= len(self._unread)
        if self._remaining < 0:
            raise RequestEntityTooLarge
        size = min(len(buffer), len(self._unread))
        buffer[:size] = self._unread[:size]
        self._unread = self._unread[size:]
        return size

    def next_chunk(self) -> bytes:
        """Return the next chunk, or b"" at the end. Raises BadRequest if the connection breaks."""
        if self.at_eof:
            return b""
        yield_to_others()
        try:
            chunk = self._read_chunk()
        except OSError as error:
            raise BadRequest("The request ended too early. Send it again.") from error
        self.at_eof = not chunk
        return chunk


Environ = dict[str, Any]
StartResponse = Callable[..., Any]


def restore_query(environ: Environ) -> None:
    """Restore QUERY_STRING, which uWSGI omits above about 32 KiB."""
    if not environ.get("QUERY_STRING"):
        environ["QUERY_STRING"] = environ.get("REQUEST_URI", "").partition("?")[2]


def _max_body_bytes(environ: Environ, configured_max: float) -> float:
    """Return the size limit for this request's body: infinity if the body is streamed."""
    media_type = environ.get("CONTENT_TYPE", "").partition(";")[0].strip().lower()
    if media_type == NDJSON_TYPE or environ.get(_UPLOAD_KEY):
        return math.inf
    return (
        configured_max
        if media_type == "multipart/form-data" or environ.get(_LARGE_BODY_KEY)
        else min(configured_max, MAX_DOCUMENT_BYTES)
    )


class RequestMiddleware:
    """WSGI middleware that makes chunked bodies readable and adds the security headers.

    It also drains unread bodies, so that a client that is still sending can read its error response.
    """

    def __init__(
        self,
        app: Callable[[Environ, StartResponse], Iterable[bytes]],
        read_chunk: Callable[[], bytes] | None,
        max_body_bytes: int,
        clock: Clock,
        large_body_paths: Container[str] = (),
        upload_path_patterns: Iterable[str] = (),
    ) -> None:
        self._app = app
        self._large_body_paths = large_body_paths
        self._upload_path_pattern = re.compile(
            "|".join([_BLOBS_PATH_PATTERN, *upload_path_patterns])
        )
        self._read_chunk = read_chunk
        self._max_body_bytes = max_body_bytes
        self._clock = clock

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        restore_query(environ)
        path = environ.get("PATH_INFO", "")
        environ[_LARGE_BODY_KEY] = path in self._large_body_paths
        if environ.get("REQUEST_METHOD") == "PUT":
            environ[_UPLOAD_KEY] = self._upload_path_pattern.fullmatch(path) is not None

        chunked = "chunked" in environ.get("HTTP_TRANSFER_ENCODING", "").lower()
        body = self._wrap_chunked_body(environ) if chunked else _wrap_sized_body(environ)
        response = self._app(
            environ, lambda status, headers: start_response(status, headers + _SECURITY_HEADERS)
        )
        if body is None or body.at_eof:
            return response
        return ClosingIterator(response, [partial(_drain, body.next_chunk, self._clock)])

    def _wrap_chunked_body(self, environ: Environ) -> _ChunkedBody | None:
        read = self._read_chunk
        if environ.get("wsgi.input_terminated"):
            stream = environ["wsgi.input"]
            read = partial(stream.read, _CHUNK_BYTES)
        environ[_CHUNKED_KEY] = "readable" if read else "unreadable"
        if read is None:
            return None
        body = _ChunkedBody(read, _max_body_bytes(environ, self._max_body_bytes))
        environ["wsgi.input"] = io.BufferedReader(body)
        environ["wsgi.input_terminated"] = True
        return body


def _wrap_sized_body(environ: Environ) -> _SizedBody | None:
    """Replace ``wsgi.input`` with a reader that yields, and return it. Returns None for a small body."""
    length = get_content_length(environ) or 0
    if length <= _SMALL_BODY_BYTES:
        return None
    body = environ["wsgi.input"] = _SizedBody(environ["wsgi.input"], length)
    return body


def is_body_streamed(request: flask.Request) -> bool:
    """Return whether the body is read in parts. JSON and a form's fields are parsed in memory instead."""
    return math.isinf(_max_body_bytes(request.environ, 0))


def estimate_body_memory(request: flask.Request) -> int:
    """Return how many bytes of the body a view holds at once. This may read a chunked JSON body."""
    if is_body_streamed(request):
        return min(request.content_length or MAX_DOCUMENT_BYTES, MAX_DOCUMENT_BYTES)
    if request.content_length:
        return request.content_length
    if request.mimetype == "multipart/form-data":
        return request.max_content_length or MAX_DOCUMENT_BYTES
    # Parsing a URL-encoded form consumes the body.
    return len(request.get_data()) or MAX_DOCUMENT_BYTES


def has_long_body(request: flask.Request) -> bool:
    """Return whether the body is too long to be left out of a user's limits, or of unknown length."""
    return _CHUNKED_KEY in request.environ or (request.content_length or 0) > _SMALL_BODY_BYTES


def limit_body_size(request: flask.Request) -> None:
    """Set the request's size limit. Raises LengthRequired if a chunked body cannot be read."""
    chunked = request.environ.get(_CHUNKED_KEY)
    if chunked == "unreadable":
        raise LengthRequired("Send the body with a Content-Length instead of chunked.")
    configured_max = request.max_content_length
    if configured_max is not None and math.isfinite(
        max_bytes := _max_body_bytes(request.environ, configured_max)
    ):
        # One byte more if chunked, so that our reader raises before Werkzeug truncates.
        request.max_content_length = int(max_bytes) + (1 if chunked else 0)


@contextmanager
def open_body(
    request: flask.Request, clock: Clock, chunk_bytes: int = _CHUNK_BYTES
) -> Iterator[Callable[[], bytes]]:
    """Yield a function that returns the body's next chunk, or b"" at the end, and may raise BadRequest.

    The rest of the body is drained on exit.
    """
    body = request.environ["wsgi.input"]
    if request.environ.get(_CHUNKED_KEY):
        read = partial(body.read1, chunk_bytes)
    else:
        read = partial(LimitedStream(body, request.content_length or 0).read, chunk_bytes)
    try:
        yield read
    finally:
        _drain(read, clock)


def _drain(read: Callable[[], bytes], clock: Clock) -> None:
    """Discard the rest of a body for a while, so that a client that is still sending can read the
    response.
    """
    deadline = clock.monotonic() + _DRAIN_TIMEOUT_SECONDS
    with suppress(BadRequest, OSError):  # the client disconnected
        while read() and clock.monotonic() < deadline:
            pass


def iter_lines(read: Callable[[], bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield the non-blank lines of a body with their 1-based numbers. Raises Invalid if one is too long."""
    number = 1
    pending = bytearray()
    while chunk := read():
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            pending += end
            yield from _yield_unless_blank(number, bytes(pending))
            pending.clear()
            number += 1
            if not number % _LINES_PER_YIELD:
                yield_to_others()
        pending += rest  # in place: a line may arrive byte by byte
        _check_line_length(number, pending)
    yield from _yield_unless_blank(number, bytes(pending))


def _yield_unless_blank(number: int, line: bytes) -> Iterator[tuple[int, bytes]]:
    _check_line_length(number, line)
    if line.strip():
        yield number, line


def _check_line_length(number: int, line: bytes | bytearray) -> None:
    if len(line) > MAX_LINE_BYTES:
        raise Invalid(
            f"The line is longer than {format_size(MAX_LINE_BYTES)}. Send large content as a single task, or "
            "as a zip file.",
            line=number,
        )


_UNESCAPED_OFFSET_PATTERN = re.compile(r" (\d\d:?\d\d)$")
"""An unescaped "+" before a UTC offset arrives as a space."""
_schema_cache: dict[Any, dict[str, Any]] = {}


class QueryModel(BaseModel):
    """The base of query parameter models. Unknown parameters are rejected."""

    model_config = ConfigDict(extra="forbid")

    @model_validator(mode="before")
    @classmethod
    def _reject_unknown(cls, parameters: Mapping[str, Any]) -> Mapping[str, Any]:
        """Raise Invalid with the known parameters, which pydantic's own error does not name."""
        for name in parameters:
            if name not in cls.model_fields:
                known = ", ".join(cls.model_fields)
                advice = f"Choose from: {known}." if known else "This operation takes none."
                raise Invalid(f"There is no parameter {name[:100]!r}. {advice}", field=name[:100])
        return parameters

    @classmethod
    def model_json_schema(cls, *args: Any, **kwargs: Any) -> dict[str, Any]:
        """Return the schema, cached because flask-openapi3 asks for it on every request."""
        key = (cls, args, tuple(sorted(kwargs.items())))
        if key not in _schema_cache:
            _schema_cache[key] = super().model_json_schema(*args, **kwargs)
        return _schema_cache[key]


class NoQuery(QueryModel):
    """Rejects every query parameter."""


def parse_labels(values: list[str]) -> dict[str, str]:
    """Parse ``key:value`` parameters into labels. Raises Invalid."""
    pairs = [part.partition(":") for part in values if part]
    if not all(key and colon for key, colon, _ in pairs):
        raise Invalid("Write label as key:value.", field="label")
    return {key: value for key, _, value in pairs}


def parse_timestamp(text: str | None, field: str) -> float | None:
    """Parse an ISO 8601 time or a number into epoch seconds; None if empty. Raises Invalid."""
    if not text:
        return None
    try:
        seconds = float(text)
    except ValueError:
        return _parse_iso_timestamp(text, field)
    if not math.isfinite(seconds):
        raise Invalid(f"{field} must be a time.", field=field)
    return seconds


def _parse_iso_timestamp(text: str, field: str) -> float:
    try:
        moment = datetime.datetime.fromisoformat(_UNESCAPED_OFFSET_PATTERN.sub(r"+\1", text))
        if moment.tzinfo is None:
            moment = moment.replace(tzinfo=datetime.UTC)
        return moment.timestamp()
    except (ValueError, OverflowError) as error:
        raise Invalid(
            f"{field} must be a time: ISO 8601 such as 2026-01-31T12:00:00Z, or epoch seconds.",
            field=field,
        ) from error
