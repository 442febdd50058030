"""Sends streams in chunks, so that the proxy can tell their end from a crash and keep the connection open."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from werkzeug.wsgi import ClosingIterator

from accord.gateway.http.parsing import Environ, StartResponse
from accord.gateway.proxy.messages import LAST_CHUNK, encode_chunk, has_body


def send_streams_in_chunks(
    app: Callable[[Environ, StartResponse], Iterable[bytes]],
    environ: Environ,
    start_response: StartResponse,
) -> Iterable[bytes]:
    """Call a WSGI application. If its response has no length, encode the body in chunks, as uWSGI does not.

    The application must start its response before it returns, as Flask does.
    """
    is_chunked = False

    def start(status: str, headers: list[tuple[str, str]]) -> object:
        nonlocal is_chunked
        is_chunked = (
            environ["SERVER_PROTOCOL"] == "HTTP/1.1"
            and has_body(environ["REQUEST_METHOD"].encode("latin-1"), int(status[:3]))
            and not any(
                name.lower() in ("content-length", "transfer-encoding") for name, _ in headers
            )
        )
        if is_chunked:
            headers = [*headers, ("Transfer-Encoding", "chunked")]
        return start_response(status, headers)

    body = app(environ, start)
    return ClosingIterator(_encode(body), getattr(body, "close", None)) if is_chunked else body


def _encode(body: Iterable[bytes]) -> Iterator[bytes]:
    for part in body:
        yield encode_chunk(part) if part else b""
    yield LAST_CHUNK
