"""Requests are parsed strictly: malformed input is never repaired and never crashes the parser."""

from __future__ import annotations

import io
import json
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import pytest
from flask import Flask, Response, jsonify, request
from werkzeug.datastructures import Headers
from werkzeug.exceptions import BadRequest
from werkzeug.test import EnvironBuilder

from accord.core.model.errors import Invalid
from accord.gateway.http.parsing import (
    MAX_LINE_BYTES,
    Request,
    RequestMiddleware,
    iter_lines,
    limit_body_size,
    open_body,
    parse_json,
    parse_urlencoded,
    restore_query,
)
from tests.support.clock import FakeClock


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b"\xff\xfe",
        b'{"a": 1, "a": 2}',
        b'{"a": {"b": 1, "b": 1}}',
        b'{"a": NaN}',
        b'{"a": -Infinity}',
        b'{"a": "\\ud800"}',
        b'{"\\uDC00": 1}',
        b'{"a": ' + b"9" * 5000 + b"}",
        b"[" * 100_000 + b"]" * 100_000,
        b'{"a":' * 100_000 + b"1" + b"}" * 100_000,
        b'"\x00"',
        json.dumps(dict.fromkeys(map(str, range(10_001)))).encode(),
    ],
    ids=lambda body: repr(body[:24]),
)
def test_malformed_or_ambiguous_json_is_rejected(body: bytes) -> None:
    with pytest.raises(BadRequest):
        parse_json(body)


@pytest.mark.parametrize("long", [" " * 60_000, "a/b," * 15_000], ids=["spaces", "many"])
def test_a_long_accept_header_costs_no_time(long: str) -> None:
    headers = Headers({"Accept": f"text/html,a{long}b"})
    request = Request(EnvironBuilder(headers=headers).get_environ())
    began = time.thread_time()
    accepted = request.accept_mimetypes
    assert accepted["text/html"] > accepted["application/json"]
    assert time.thread_time() - began < 0.1


def test_valid_json_round_trips() -> None:
    value = {"a": [1, 2.5, None, True], "é": "\U0001f600 \x00"}
    assert parse_json(json.dumps(value).encode()) == value
    assert parse_json(json.dumps(value, ensure_ascii=False).encode()) == value


def test_fields_are_decoded_exactly() -> None:
    fields = parse_urlencoded(b"code=a%2Bb+%26+c%0A%C3%A9&empty=&code=2")
    assert fields.getlist("code") == ["a+b & c\né", "2"]
    assert fields["empty"] == ""


@pytest.mark.parametrize("body", [b"code=%ff", b"code=\xff", b"%C3=1"])
def test_non_utf8_fields_are_rejected(body: bytes) -> None:
    with pytest.raises(BadRequest):
        parse_urlencoded(body)


def test_more_fields_than_any_form_has_are_refused() -> None:
    assert len(parse_urlencoded(b"&".join([b"a=1"] * 1000)).getlist("a")) == 1000
    with pytest.raises(BadRequest, match="fields"):
        parse_urlencoded(b"&".join([b"a=1"] * 1001))


class _Echo(Flask):
    request_class = Request


def _echo() -> _Echo:
    app = _Echo(__name__)
    app.config["MAX_CONTENT_LENGTH"] = 1000

    @app.post("/")
    def echo() -> Response:
        files = {name: file.read().decode("latin-1") for name, file in request.files.items()}
        return jsonify(form=request.form.to_dict(), files=files)

    return app


def _multipart(*parts: bytes) -> bytes:
    return b"".join(b"--X\r\n" + part + b"\r\n" for part in parts) + b"--X--\r\n"


def _post(body: bytes, kind: str = "multipart/form-data; boundary=X") -> tuple[int, object]:
    response = _echo().test_client().post("/", data=body, content_type=kind)
    return response.status_code, response.json


def test_multipart_fields_and_files_are_exact() -> None:
    field = 'Content-Disposition: form-data; name="code"\r\n\r\né + \r\n\n'.encode()
    file = b'Content-Disposition: form-data; name="source"; filename="a"\r\n\r\n\xff\x00'
    status, echoed = _post(_multipart(field, file))
    assert status == 200
    assert echoed == {"form": {"code": "é + \r\n\n"}, "files": {"source": "\xff\x00"}}


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        (_multipart(b'Content-Disposition: form-data; name="code"\r\n\r\n\xff'), "boundary=X"),
        (b"no boundary", "x=y"),
        (b"no such boundary", "boundary=X"),
        (b"x", "boundary=\xe9"),
    ],
)
def test_malformed_multipart_is_refused(body: bytes, kind: str) -> None:
    status, _ = _post(body, f"multipart/form-data; {kind}")
    assert status == 400


def test_query_dropped_by_the_server_is_restored_from_the_request_uri() -> None:
    lost = {"REQUEST_URI": "/execute?code=a%2Bb?&x=1", "QUERY_STRING": ""}
    restore_query(lost)
    assert lost["QUERY_STRING"] == "code=a%2Bb?&x=1"
    kept = {"REQUEST_URI": "/execute?code=2", "QUERY_STRING": "code=1"}
    restore_query(kept)
    assert kept["QUERY_STRING"] == "code=1"
    none: dict[str, Any] = {}
    restore_query(none)
    assert none["QUERY_STRING"] == ""


# -- chunked bodies --------------------------------------------------------------------------


class _Chunks:
    """Imitates uWSGI's chunked_read: one chunk per call, then empty bytes."""

    def __init__(self, *chunks: bytes) -> None:
        self._left = list(chunks)

    def __call__(self) -> bytes:
        return self._left.pop(0) if self._left else b""


def _post_chunked(read: _Chunks | None, environ: dict[str, Any] | None = None) -> tuple[int, bytes]:
    app = Flask(__name__)
    app.config["MAX_CONTENT_LENGTH"] = 1000
    app.before_request(lambda: limit_body_size(request))

    @app.post("/")
    def size() -> str:
        return str(len(request.get_data()))

    builder = EnvironBuilder(method="POST", headers=Headers({"Transfer-Encoding": "chunked"}))
    wsgi_environ: dict[str, Any] = {
        **builder.get_environ(),
        "wsgi.input": io.BytesIO(),
        **(environ or {}),
    }
    wsgi_environ.pop("CONTENT_LENGTH", None)
    status: list[str] = []
    wrapped = RequestMiddleware(app.wsgi_app, read, 1000, FakeClock())
    body = b"".join(wrapped(wsgi_environ, lambda line, headers, *_: status.append(line)))
    return int(status[0].split()[0]), body


def test_a_chunked_body_is_read_whole() -> None:
    assert _post_chunked(_Chunks(b"a" * 600, b"b", b"c" * 399)) == (200, b"1000")


@pytest.mark.parametrize("chunks", [[b"a" * 600] * 5, [b"a" * 1000, b"b"], [b"a" * 1001]])
def test_oversized_chunked_body_is_413_and_never_truncated(chunks: list[bytes]) -> None:
    status, _ = _post_chunked(_Chunks(*chunks))
    assert status == 413


def test_body_dechunked_by_the_server_has_the_same_limit() -> None:
    for size, status in ((1000, 200), (1001, 413)):
        environ = {"wsgi.input_terminated": True, "wsgi.input": io.BytesIO(b"a" * size)}
        assert _post_chunked(None, environ)[0] == status


def test_chunked_body_without_server_support_is_411() -> None:
    assert _post_chunked(None)[0] == 411


def test_interrupted_chunked_body_is_400() -> None:
    class Broken(_Chunks):
        def __call__(self) -> bytes:
            raise OSError("unable to receive chunked part")

    assert _post_chunked(Broken())[0] == 400


# -- bodies that are read line by line -------------------------------------------------------


def _chunk_reader(*chunks: bytes) -> Callable[[], bytes]:
    left = iter(chunks)
    return lambda: next(left, b"")


def test_lines_are_split_across_chunk_boundaries() -> None:
    lines = list(iter_lines(_chunk_reader(b"a", b"b\n\n c\r", b"\n", b"d\ne")))
    assert lines == [(1, b"ab"), (3, b" c\r"), (4, b"d"), (5, b"e")]


def test_a_line_may_come_byte_by_byte() -> None:
    line = b"x" * (MAX_LINE_BYTES // 2)
    lines = list(iter_lines(_chunk_reader(*(line[:1] for _ in line), b"\n", b"y")))
    assert lines == [(1, line), (2, b"y")]


def test_a_line_that_never_ends_is_refused_long_before_it_fills_the_memory() -> None:
    read: list[int] = []

    def endless() -> bytes:
        read.append(1 << 16)
        return b"x" * (1 << 16)

    with pytest.raises(Invalid) as raised:
        list(iter_lines(endless))
    assert raised.value.fields["line"] == 1
    assert sum(read) <= MAX_LINE_BYTES + (1 << 16)


def _open_body(stream: io.IOBase, clock: FakeClock) -> AbstractContextManager[Callable[[], bytes]]:
    environ = EnvironBuilder(method="POST").get_environ()
    environ |= {"wsgi.input": stream, "CONTENT_LENGTH": str(1 << 40)}
    return open_body(Request(environ), clock)


class _Endless(io.RawIOBase):
    """A client that sends forever, one chunk per second."""

    def __init__(self, clock: FakeClock) -> None:
        self._clock = clock
        self.read_bytes = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._clock.advance(1.0)
        self.read_bytes += len(buffer)
        return len(buffer)


def test_unread_body_is_drained_for_a_limited_time() -> None:
    clock = FakeClock()
    endless = _Endless(clock)
    begun = clock.monotonic()
    with _open_body(endless, clock) as read:
        assert read()
    assert 5 < clock.monotonic() - begun < 20


def test_truncated_body_is_400_on_read_and_closes_cleanly() -> None:
    with _open_body(io.BytesIO(b"abc"), FakeClock()) as read:
        assert read() == b"abc"
        with pytest.raises(BadRequest):
            read()
