"""Parses and encodes the HTTP messages that pass through the proxy.

The proxy never passes on bytes as they arrived. It parses each head with h11, refuses one whose body
could be delimited in more than one way (RFC 9112, section 6), and encodes the message again. So a load
balancer, the proxy and uWSGI cannot disagree about where a request ends.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Self
from urllib.parse import quote

import h11
import msgspec
from msgspec.structs import replace

END_OF_HEAD = b"\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"
_PRINTABLE_ASCII = bytes(range(0x20, 0x7F))
_FRAMING_HEADERS = (b"content-length", b"transfer-encoding")
_ANY_REQUEST = h11.Request(method="POST", target="/", headers=[("Host", "gateway")])

Headers = tuple[tuple[bytes, bytes], ...]


class _Message(msgspec.Struct, frozen=True, kw_only=True):
    headers: Headers
    body: bytes | bytearray = b""
    """Empty if the body is relayed in parts."""

    def header(self, name: str) -> bytes | None:
        wanted = name.lower().encode()
        return next((value for key, value in self.headers if key.lower() == wanted), None)

    def with_header(self, name: str, value: str) -> Self:
        return replace(self, headers=((name.encode(), value.encode()), *self.headers))

    def without_headers(self, *names: str) -> Self:
        unwanted = {name.lower().encode() for name in names}
        return replace(self, headers=tuple(h for h in self.headers if h[0].lower() not in unwanted))

    @property
    def content_length(self) -> int | None:
        length = self.header("Content-Length")
        return None if length is None else int(length)

    @property
    def is_chunked(self) -> bool:
        return self.header("Transfer-Encoding") is not None  # h11 refuses all other encodings

    def _encode(self, start_line: bytes) -> bytes:
        lines = [start_line, *(b"%s: %s" % header for header in self.headers)]
        return b"\r\n".join(lines) + END_OF_HEAD + self.body


class ProxyRequest(_Message, frozen=True, kw_only=True):
    """A client's request."""

    method: bytes
    target: bytes
    version: bytes
    """The HTTP version, such as ``b"1.1"``. It is passed on, because the gateway treats HTTP/1.0 as
    a sign of another proxy.
    """

    @property
    def allows_keep_alive(self) -> bool:
        """True if the client wants to send another request on this connection."""
        options = (value for name, value in self.headers if name.lower() == b"connection")
        return self.version == b"1.1" and not any(b"close" in value.lower() for value in options)

    @property
    def expects_continue(self) -> bool:
        """True if the client waits for "100 Continue" before it sends the body. HTTP/1.0 never does."""
        return self.version == b"1.1" and (self.header("Expect") or b"").lower() == b"100-continue"

    def encode(self) -> bytes:
        return self._encode(b"%s %s HTTP/%s" % (self.method, self.target, self.version))


class ProxyResponse(_Message, frozen=True, kw_only=True):
    """A response of the gateway, or of the proxy itself."""

    status: int
    reason: bytes

    def encode(self) -> bytes:
        return self._encode(b"HTTP/1.1 %d %s" % (self.status, self.reason))


def make_response(status: HTTPStatus, message: str = "") -> ProxyResponse:
    """Return a complete response with a plain text body."""
    body = message.encode()
    headers = ((b"Content-Type", b"text/plain"), (b"Content-Length", b"%d" % len(body)))
    return ProxyResponse(status=status, reason=status.phrase.encode(), headers=headers, body=body)


def has_body(method: bytes, status: int) -> bool:
    """Return whether a response has a body. Otherwise it ends with its head, whatever its headers say."""
    return method != b"HEAD" and status not in (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)


def parse_request(head: bytes) -> ProxyRequest | None:
    r"""Return the request with this head, or None if it is malformed or the end of its body is ambiguous.

    >>> parse_request(b"GET / HTTP/1.1\r\nhost:  lab \r\n\r\n").header("Host")
    b'lab'
    >>> parse_request(b"GET / HTTP/1.1\r\nno colon\r\n\r\n")
    """
    # curl sends non-ASCII characters of a query as they are, which h11 refuses.
    start_line, separator, fields = head.partition(b"\r\n")
    if not start_line.isascii():
        head = quote(start_line, safe=_PRINTABLE_ASCII).encode() + separator + fields
    event = _parse_head(h11.Connection(h11.SERVER), head)
    if not isinstance(event, h11.Request) or event.http_version not in (b"1.0", b"1.1"):
        return None
    request = ProxyRequest(
        method=event.method,
        target=event.target,
        version=event.http_version,
        headers=tuple(event.headers.raw_items()),
    )
    is_ambiguous = _has_ambiguous_length(request) or (
        request.is_chunked and request.version == b"1.0"
    )
    return None if is_ambiguous else request


def parse_response(head: bytes) -> ProxyResponse | None:
    """Return the response with this head, or None if it is malformed or the end of its body is ambiguous."""
    parser = h11.Connection(h11.CLIENT)
    parser.send(_ANY_REQUEST)
    event = _parse_head(parser, head)
    if not isinstance(event, h11.Response):
        return None
    response = ProxyResponse(
        status=event.status_code, reason=event.reason, headers=tuple(event.headers.raw_items())
    )
    return None if _has_ambiguous_length(response) else response


def encode_chunk(data: bytes | bytearray) -> bytes:
    """Return a part of a chunked body. ``data`` must not be empty: that would be ``LAST_CHUNK``."""
    return b"%x\r\n%s\r\n" % (len(data), data)


def _parse_head(parser: h11.Connection, head: bytes) -> object:
    """Return h11's event for the head of a message, or None if it is malformed."""
    # These characters are illegal, and h11 takes quadratic time to reject one that follows many spaces.
    if not frozenset(head.replace(b"\r\n", b"")).isdisjoint(b"\0\n\v\f\r"):
        return None
    # h11 would join such a line to the previous one, where others may see a header of its own.
    if b"\r\n " in head or b"\r\n\t" in head:
        return None
    parser.receive_data(head)
    try:
        return parser.next_event()
    except (h11.RemoteProtocolError, ValueError):
        # ValueError is raised for a length with thousands of digits.
        return None


def _has_ambiguous_length(message: _Message) -> bool:
    names = [name.lower() for name, _ in message.headers]
    # uWSGI reads an underscore in a name as a hyphen.
    framing = [name for name in names if name.replace(b"_", b"-") in _FRAMING_HEADERS]
    return len(framing) > 1 or any(name not in _FRAMING_HEADERS for name in framing)
