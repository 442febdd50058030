"""Forwards an HTTP request to a port in a workspace."""

from __future__ import annotations

import contextlib
from collections.abc import Generator, Sequence
from functools import partial
from urllib.parse import quote

import h11
from flask import Response, g, request, stream_with_context
from werkzeug.datastructures import Authorization
from werkzeug.exceptions import BadGateway

from accord.apps.workspaces.gateway.e2b.common import error_response
from accord.apps.workspaces.gateway.session import Session
from accord.apps.workspaces.grants import Grant
from accord.core.model.errors import Invalid, TooLarge
from accord.core.model.user import hash_token
from accord.gateway.http.auth import TOKEN_COOKIE
from accord.gateway.http.slow_clients import IS_DISCONNECTED_KEY
from accord.gateway.proxy.messages import LAST_CHUNK, encode_chunk
from accord.tls.credentials import PROXY_USER_HEADER

_HOP_HEADERS = (
    "connection",
    "keep-alive",
    "transfer-encoding",
    "te",
    "trailer",
    "upgrade",
    "expect",
)
_CREDENTIAL_HEADERS = (
    "authorization",
    "x-api-key",
    "x-auth-token",
    "x-access-token",
    "x-rapidapi-key",
)
_OWN_HEADERS = ("e2b-traffic-access-token", "e2b-sandbox-id", "e2b-sandbox-port")


def forward(
    session: Session, port: int, grants: Sequence[Grant], *, has_own_origin: bool, is_visitor: bool
) -> Response:
    """Forward the current request to the port, and return the program's response.

    Unless ``has_own_origin``, the response shares the website's origin, so browsers must neither run its
    scripts nor accept its cookies. The program sees neither the workspace's credentials (``grants``) nor
    a token of Accord. ``is_visitor`` is true for an anonymous client.
    """
    # A reverse proxy removes Upgrade, but passes on the key.
    upgrade = request.headers.get("Upgrade", "")
    if "websocket" in upgrade.lower() or "Sec-WebSocket-Key" in request.headers:
        return error_response(501, "Accord does not forward WebSocket connections.")
    if _is_accord_secret(request.args.get("X-Auth-Token", ""), grants):
        return error_response(400, "The program would see your token. Remove it from the address.")

    try:
        helper = session.start_helper("connect", port, has_stdin=True, is_visitor=is_visitor)
    except TooLarge as error:
        return error_response(429, error.message)

    parser = h11.Connection(h11.CLIENT)
    events = _parse(parser, session.stream_helper(helper))
    try:
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(session.abandon, helper)
            # If the connection has ended, the output of the relaying process says why.
            with contextlib.suppress(Invalid):
                session.write(helper.id, _encode_request(parser, grants))
            head = next((event for event in events if isinstance(event, h11.Response)), None)
            on_failure.pop_all()
    except Invalid as error:
        raise BadGateway(
            f"The sandbox is running, but its port is not open. {error.message}"
        ) from error
    except h11.ProtocolError as error:
        raise BadGateway("The request, or the port's response, is not valid HTTP.") from error
    if head is None:
        raise BadGateway("The port has closed the connection without a response.")

    headers = [(name.decode(), value.decode("latin-1")) for name, value in head.headers]
    headers = [pair for pair in headers if _may_pass(*pair, has_own_origin=has_own_origin)]
    if not has_own_origin:
        headers += [("Content-Security-Policy", "sandbox"), ("Cache-Control", "no-store")]

    # uWSGI ends a body of unknown length by closing the connection. Only chunks let the client tell that
    # from a program that has died half way.
    is_chunked = (
        any(name == b"transfer-encoding" for name, _ in head.headers)
        and "uwsgi.version" in request.environ
        and request.environ["SERVER_PROTOCOL"] == "HTTP/1.1"
    )
    if is_chunked:
        headers = [pair for pair in headers if pair[0] != "content-length"]
        headers.append(("Transfer-Encoding", "chunked"))

    def read_body() -> Generator[bytes]:
        # A protocol error means that the program's response was cut off.
        with contextlib.closing(events), contextlib.suppress(h11.ProtocolError):
            for event in events:
                if isinstance(event, h11.Data) and event.data:
                    yield encode_chunk(bytes(event.data)) if is_chunked else bytes(event.data)
            if is_chunked:
                yield LAST_CHUNK

    return Response(stream_with_context(read_body()), head.status_code, headers)


def _may_pass(name: str, value: str, *, has_own_origin: bool) -> bool:
    if name == "set-cookie":  # a cookie with a domain would reach other workspaces
        return has_own_origin and "domain" not in value.lower().partition(";")[2]
    if name.startswith("x-accel-"):  # nginx would obey it
        return False
    # Accord's own proxy trusts this header to name the user, so a program must not set it.
    return name not in (*_HOP_HEADERS, PROXY_USER_HEADER.lower())


def _is_accord_secret(text: str, grants: Sequence[Grant]) -> bool:
    if any(text == grant.secret for grant in grants):
        return True
    return bool(text) and g.services.lookup_token(hash_token(text)) is not None


def _carries_accord_secret(name: str, value: str, grants: Sequence[Grant]) -> bool:
    """Return whether a header has a credential of Accord. A program may use the same headers for its own."""
    if name not in _CREDENTIAL_HEADERS:
        return f"{TOKEN_COOKIE}=" in value
    candidates = [value.strip().rpartition(" ")[2]]
    credentials = Authorization.from_header(value)
    if credentials is not None and credentials.type == "basic":
        candidates = [credentials.username or "", credentials.password or ""]
    return any(_is_accord_secret(candidate, grants) for candidate in candidates)


def _encode_request(parser: h11.Connection, grants: Sequence[Grant]) -> Generator[bytes]:
    target = request.environ.get("REQUEST_URI") or quote(request.full_path, "/?=&%")
    headers = [
        (name.encode(), value.encode("latin-1"))
        for name, value in request.headers
        if name.lower() not in (*_HOP_HEADERS, *_OWN_HEADERS)
        and value
        and not _carries_accord_secret(name.lower(), value, grants)
    ]
    headers.append((b"Connection", b"close"))
    if "Transfer-Encoding" in request.headers:
        headers.append((b"Transfer-Encoding", b"chunked"))
    target = target.encode("latin-1")
    yield parser.send(h11.Request(method=request.method, target=target, headers=headers)) or b""
    for chunk in iter(partial(request.stream.read, 64 << 10), b""):
        yield parser.send(h11.Data(data=chunk)) or b""
    yield parser.send(h11.EndOfMessage()) or b""


def _parse(parser: h11.Connection, chunks: Generator[bytes]) -> Generator[object]:
    """Yield the events of one response."""
    is_disconnected = request.environ.get(IS_DISCONNECTED_KEY, lambda: False)
    with contextlib.closing(chunks):
        while not isinstance(
            event := parser.next_event(), (h11.EndOfMessage, h11.ConnectionClosed)
        ):
            g.check_access()
            if event is not h11.NEED_DATA:
                yield event
            elif (chunk := next(chunks, None)) != b"":
                parser.receive_data(chunk or b"")
            elif is_disconnected():
                return
