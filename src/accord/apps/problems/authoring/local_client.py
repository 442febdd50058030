"""A ``Client`` that calls the gateway's own API within its process, with the rights of the current
caller.

It lets the website push an uploaded package with the same code as the command line.
"""

from __future__ import annotations

import io
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, cast
from wsgiref.types import WSGIApplication

from flask import current_app, request
from urllib3 import BaseHTTPResponse, HTTPResponse
from werkzeug.test import EnvironBuilder, run_wsgi_app

from accord.client import Client
from accord.client.http.transport import Transport
from accord.gateway.http.auth import request_secret
from accord.gateway.http.fairness import yield_to_others

if TYPE_CHECKING:
    from accord.client.http.connections import Body, GatewayPool

_MAX_IN_MEMORY_BYTES = 4 << 20


def make_local_client() -> Client:
    """Return a client that outlives the current request. Each of its calls is authorized like any other."""
    connection = _LocalConnection(current_app.wsgi_app, request.host_url, request_secret())

    def make_transport(url: str, _token: str | None, timeout: float) -> Transport:
        transport = Transport(url, None, timeout)  # never the server's own ACCORD_TOKEN
        transport._pool = cast("GatewayPool", connection)
        return transport

    return Client(request.host_url, transport=make_transport)


class _LocalConnection:
    """Stands in for the client's connection pool."""

    def __init__(self, app: WSGIApplication, url: str, secret: str | None) -> None:
        self._app = app
        self._url = url
        self._headers = {"Authorization": f"Bearer {secret}"} if secret else {}

    def close(self) -> None:
        """There is nothing to close."""

    @contextmanager
    def request(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: Body,
        _timeout: float,
        *,
        is_retried: bool = False,  # noqa: ARG002  # it concerns only the reuse of connections
    ) -> Iterator[BaseHTTPResponse]:
        yield_to_others()
        with tempfile.SpooledTemporaryFile(_MAX_IN_MEMORY_BYTES) as stream:
            stream.writelines([body] if isinstance(body, bytes) else body or ())
            stream.seek(0)

            environ = EnvironBuilder(
                target,
                self._url,
                method=method,
                headers=[*headers.items(), *self._headers.items()],
                input_stream=stream,
            ).get_environ()
            chunks, status, response_headers = run_wsgi_app(
                cast(Any, self._app), environ, buffered=True
            )

        yield HTTPResponse(
            io.BytesIO(b"".join(chunks)),
            dict(response_headers),
            int(status.split()[0]),
            preload_content=False,
            request_method=method,
        )
