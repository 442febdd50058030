"""The urllib3 connection pool for one gateway, with proxy and TLS settings from the environment."""

from __future__ import annotations

import functools
import os
import ssl
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import urllib3
from urllib3.util import Url, parse_url

from accord.client.errors import AccordClientError, Unreachable, hide_password
from accord.client.http.proxies import find_proxy, make_basic_auth

MAX_CONNECTIONS = 90
"""The most connections that a client opens. This is below the gateway's limit of 100 concurrent
connections per user.
"""
MAX_IDLE_SECONDS = 60.0
"""A connection is not reused after this long, because a firewall may have forgotten it."""
MAX_IDLE_SECONDS_WITHOUT_RETRY = 1.0
"""The same for a request that is not retried, which must not meet a connection that is just being closed.
A gateway that stops keeps an idle connection for two seconds.
"""
_CHUNK_BYTES = 64 * 1024

Body = bytes | Iterable[bytes] | None


class GatewayPool:
    """Keep-alive connections to one gateway. Thread-safe, and usable after a fork."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._pools: dict[float, urllib3.HTTPConnectionPool] = {}
        """By the seconds after which their idle connections expire."""
        self._pid = os.getpid()

    @functools.cached_property
    def _gateway(self) -> Url:
        return _parse_http_url(self._url)

    def close(self) -> None:
        """Close the idle connections. A later request opens new ones."""
        pools, self._pools = self._pools, {}
        for pool in list(pools.values()):
            pool.close()

    @contextmanager
    def request(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: Body,
        timeout: float,
        *,
        is_retried: bool = False,
    ) -> Iterator[urllib3.BaseHTTPResponse]:
        """Send one request, without retries or redirects, and yield the response with its body unread.

        ``timeout`` is in seconds per socket operation. Network errors raise Unreachable, also while the
        body is read. An exception from iterating over ``body`` propagates unchanged.
        """
        # The user and password in the URL take the Authorization header, so the token moves to
        # another.
        if self._gateway.auth and "Authorization" in headers:
            headers = {**headers, "X-Auth-Token": headers["Authorization"].removeprefix("Bearer ")}
        headers = {
            "User-Agent": "accord",
            **headers,
            **make_basic_auth("Authorization", self._gateway),
        }
        if not all(value.isascii() and value.isprintable() for value in headers.values()):
            raise AccordClientError("A token or key can have only printable ASCII characters.")
        if isinstance(body, bytes):
            headers["Content-Length"] = str(len(body))
            body = [body]

        pool = self._current_pool(
            MAX_IDLE_SECONDS if is_retried else MAX_IDLE_SECONDS_WITHOUT_RETRY
        )
        # A proxy needs the absolute URL, unless it only tunnels TLS.
        is_forwarded = pool.proxy is not None and self._gateway.scheme == "http"
        base = self._gateway._replace(auth=None).url if is_forwarded else self._gateway.path or ""

        try:
            response = pool.urlopen(
                method,
                base + target,
                body=None if body is None else _body_chunks(body),
                headers=headers,
                timeout=timeout,
                retries=False,
                redirect=False,
                assert_same_host=False,
                preload_content=False,
            )
            try:
                yield response
            finally:
                response.close()  # closes the connection only if the body was not read completely
                response.release_conn()
        except _BodyError as wrapper:
            raise wrapper.error from wrapper.error.__cause__
        except urllib3.exceptions.HTTPError as error:
            route = f" through the proxy {pool.proxy.netloc}" if pool.proxy else ""
            url = hide_password(self._url)
            raise Unreachable(f"No response from {url}{route}: {_reason(error)}.") from error

    def _current_pool(self, max_idle_seconds: float) -> urllib3.HTTPConnectionPool:
        # A forked child that shared its parent's sockets would read the parent's responses.
        if self._pid != os.getpid():
            self._pools = {}
            self._pid = os.getpid()
        pool = self._pools.get(max_idle_seconds)
        if pool is None:
            pool = self._create_pool()
            pool.ConnectionCls = _expire_when_idle(pool.ConnectionCls, max_idle_seconds)
            pool = self._pools.setdefault(max_idle_seconds, pool)
        return pool

    def _create_pool(self) -> urllib3.HTTPConnectionPool:
        gateway = self._gateway
        proxy = find_proxy(gateway)
        tls = self._create_tls_context() if gateway.scheme == "https" else None
        if proxy is None:
            manager = urllib3.PoolManager(maxsize=MAX_CONNECTIONS, ssl_context=tls)
        else:
            manager = urllib3.ProxyManager(
                proxy._replace(auth=None).url,
                proxy_headers=make_basic_auth("Proxy-Authorization", proxy),
                proxy_ssl_context=self._create_tls_context() if proxy.scheme == "https" else None,
                maxsize=MAX_CONNECTIONS,
                ssl_context=tls,
            )
        return manager.connection_from_host(gateway.host, gateway.port, gateway.scheme)

    def _create_tls_context(self) -> ssl.SSLContext:
        """Trust the certificates in ``SSL_CERT_FILE``, or else the public authorities."""
        import certifi

        return ssl.create_default_context(cafile=os.environ.get("SSL_CERT_FILE") or certifi.where())


def _expire_when_idle(connection_class: Any, seconds: float) -> Any:
    """Return a subclass whose connections urllib3 opens again once they have been idle for ``seconds``."""

    class ExpiringConnection(connection_class):  # type: ignore[misc]  # the base class varies
        _responded_at = 0.0

        def getresponse(self) -> Any:
            response = super().getresponse()
            self._responded_at = _read_clock()
            return response

        @property
        def is_connected(self) -> bool:
            return 0 <= _read_clock() - self._responded_at < seconds and super().is_connected

    return ExpiringConnection


def _read_clock() -> float:
    return time.time()  # noqa: TID251  # the monotonic clock stops while a laptop sleeps


def iter_lines(response: urllib3.BaseHTTPResponse) -> Iterator[str]:
    """Yield the lines of a body as they arrive. Only a newline ends a line."""
    partial = b""
    while chunk := response.read1(_CHUNK_BYTES):
        *lines, partial = (partial + chunk).split(b"\n")
        for line in lines:
            yield line.removesuffix(b"\r").decode("utf-8", "replace")
    if partial:
        raise urllib3.exceptions.ProtocolError("the stream ended in the middle of a line")


def _parse_http_url(url: str) -> Url:
    label = hide_password(url)
    try:
        parts = parse_url(url)
    except ValueError:
        raise AccordClientError(f"{label} is not a valid URL.") from None
    if parts.scheme not in {"http", "https"} or not parts.host:
        raise AccordClientError(f"{label} is not a URL that starts with http:// or https://.")
    return parts


class _BodyError(Exception):
    """Carries the caller's exception past urllib3, which would mistake an OSError for a network error."""

    def __init__(self, error: Exception) -> None:
        self.error = error


def _body_chunks(body: Iterable[bytes]) -> Iterator[bytes]:
    """Yield small chunks: the timeout applies to each, so a slow upload does not time out."""
    try:
        for data in body:
            for start in range(0, len(data), _CHUNK_BYTES):
                yield data[start : start + _CHUNK_BYTES]
    except Exception as error:
        raise _BodyError(error) from error


def _reason(error: BaseException) -> str:
    """Return the message of the socket error that urllib3 wrapped, which is more readable."""
    while not isinstance(error, OSError):
        wrapped = [arg for arg in (*error.args, error.__cause__) if isinstance(arg, Exception)]
        if not wrapped:
            break
        error = wrapped[0]
    return str(error) or type(error).__name__
