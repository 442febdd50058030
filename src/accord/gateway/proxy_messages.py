"""Parses and encodes the HTTP messages that the gateway's reverse proxy inspects, using h11."""

from __future__ import annotations

import h11
import msgspec
from msgspec.structs import replace

END_OF_HEAD = b"\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"

Headers = tuple[tuple[bytes, bytes], ...]


class ProxyRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request, with as much of its body as has arrived."""

    method: bytes
    target: bytes
    version: bytes
    """The HTTP version, such as ``b"1.1"``. It is passed on, because the gateway treats HTTP/1.0 as
    a sign of another proxy.
    """
    headers: Headers
    body: bytes | bytearray = b""

    def header(self, name: str) -> bytes | None:
        return _find_header(self.headers, name)

    def with_header(self, name: str, value: str) -> ProxyRequest:
        return replace(self, headers=((name.encode(), value.encode()), *self.headers))

    def encode(self) -> bytes:
        lines = [b"%s %s HTTP/%s" % (self.method, self.target, self.version)]
        lines += [b"%s: %s" % header for header in self.headers]
        return b"\r\n".join(lines) + END_OF_HEAD + self.body


class ProxyResponse(msgspec.Struct, frozen=True, kw_only=True):
    """A complete response."""

    status: int
    headers: Headers
    body: memoryview

    def header(self, name: str) -> bytes | None:
        return _find_header(self.headers, name)


def parse_request(received: bytes) -> ProxyRequest | None:
    r"""Return the request that starts these bytes, or None if its head is malformed or incomplete.

    >>> parse_request(b"GET / HTTP/1.1\r\nhost:  lab \r\n\r\n").header("Host")
    b'lab'
    >>> parse_request(b"GET / HTTP/1.1\r\nno colon\r\n\r\n")
    """
    head, body = _parse_head(h11.Connection(h11.SERVER), received)
    if not isinstance(head, h11.Request):
        return None
    return ProxyRequest(
        method=head.method,
        target=head.target,
        version=head.http_version,
        headers=tuple(head.headers.raw_items()),
        body=bytes(body),
    )


def parse_response(received: bytes) -> ProxyResponse | None:
    """Return the response, or None unless its ``Content-Length`` shows that it is complete."""
    parser = h11.Connection(h11.CLIENT)
    parser.send(h11.Request(method="POST", target="/", headers=[("Host", "gateway")]))
    head, body = _parse_head(parser, received)
    if not isinstance(head, h11.Response):
        return None
    response = ProxyResponse(status=head.status_code, headers=tuple(head.headers), body=body)
    length = response.header("Content-Length")
    return response if length is not None and len(body) >= int(length) else None


def encode_chunk(data: bytes | memoryview) -> bytes:
    """Return a part of a chunked body. ``data`` must not be empty: that would be ``LAST_CHUNK``."""
    return b"%x\r\n%s\r\n" % (len(data), data)


def _parse_head(parser: h11.Connection, received: bytes) -> tuple[object, memoryview]:
    """Return h11's event for the head of a message, or None if it is malformed, and the bytes after it."""
    end = received.find(END_OF_HEAD) + len(END_OF_HEAD)
    head = received[:end]
    body = memoryview(received)[end:]
    # These characters are illegal, and h11 takes quadratic time to reject one that follows many spaces.
    if not frozenset(head.replace(b"\r\n", b"")).isdisjoint(b"\0\n\v\f\r"):
        return None, body
    parser.receive_data(head)
    try:
        return parser.next_event(), body
    except (h11.RemoteProtocolError, ValueError):
        # ValueError is raised for a length with thousands of digits.
        return None, body


def _find_header(headers: Headers, name: str) -> bytes | None:
    wanted = name.lower().encode()
    return next((value for key, value in headers if key.lower() == wanted), None)
