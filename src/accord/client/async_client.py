"""``AsyncClient``: the methods of ``Client`` for asyncio.

Both share one implementation. Each call runs the synchronous code in its own greenlet, which switches to
the event loop whenever it would block on the network. No threads are used.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import os
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Self, TypeVar

import urllib3
from greenlet import getcurrent, greenlet  # type: ignore[import-untyped]  # it has no types
from urllib3.connection import HTTPConnection, HTTPSConnection

from accord.client.api import Client
from accord.client.connections import MAX_CONNECTIONS, GatewayPool
from accord.client.transport import Transport

CONTENDED_LONG_POLL_SECONDS = 0.5
"""Long polls are this short while calls outnumber connections, so that every call gets a turn."""

T = TypeVar("T")


async def _run_in_greenlet(call: Callable[[], T]) -> T:
    """Run a blocking call in a greenlet, awaiting whatever it passes to ``_await_from_greenlet``."""
    worker = greenlet(call)
    worker.gr_context = contextvars.copy_context()
    yielded = worker.switch()
    while not worker.dead:
        try:
            value = await yielded
        except BaseException as error:  # noqa: BLE001  # re-raised inside the greenlet
            yielded = worker.throw(error)
        else:
            yielded = worker.switch(value)
    result: T = yielded
    return result


def _await_from_greenlet(awaitable: Awaitable[T]) -> T:
    """Suspend the current greenlet until the event loop has completed ``awaitable``."""
    parent = getcurrent().parent
    if parent is None:
        raise RuntimeError("An AsyncClient works only in its event loop.")
    result: T = parent.switch(awaitable)
    return result


async def _with_timeout(seconds: float | None, awaitable: Awaitable[T]) -> T:
    async with asyncio.timeout(seconds):
        return await awaitable


async def _wait_until_ready(fd: int, *, writing: bool) -> None:
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    if writing:
        loop.add_writer(fd, ready.set)
    else:
        loop.add_reader(fd, ready.set)
    try:
        await ready.wait()
    finally:
        if writing:
            loop.remove_writer(fd)
        else:
            loop.remove_reader(fd)


class _LoopSocket(socket.socket):
    """A socket that looks blocking to urllib3, but waits on the event loop."""

    _timeout_seconds: float | None = None

    def settimeout(self, seconds: float | None) -> None:
        self._timeout_seconds = seconds
        super().settimeout(0)

    def gettimeout(self) -> float | None:
        return self._timeout_seconds

    def recv(self, *args: Any) -> bytes:
        return self._call_when_ready(super().recv, *args)

    def recv_into(self, *args: Any, **options: Any) -> int:
        return self._call_when_ready(functools.partial(super().recv_into, *args, **options))

    def sendall(self, data: Any, flags: int = 0) -> None:
        unsent = memoryview(data)
        while unsent:
            unsent = unsent[self._call_when_ready(self.send, unsent, flags, writing=True) :]

    def _call_when_ready(self, call: Callable[..., T], *args: Any, writing: bool = False) -> T:
        while True:
            try:
                return call(*args)
            except BlockingIOError:
                needs_write = writing
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
                needs_write = isinstance(error, ssl.SSLWantWriteError)
            ready = _wait_until_ready(self.fileno(), writing=needs_write)
            _await_from_greenlet(_with_timeout(self._timeout_seconds, ready))


class _LoopTlsSocket(_LoopSocket, ssl.SSLSocket):
    """A TLS socket that waits on the event loop."""

    def do_handshake(self, *_: Any) -> None:
        try:
            self._call_when_ready(super().do_handshake)
        except asyncio.CancelledError:
            self.close()  # urllib3 has no reference to it yet
            raise


async def _connect(host: str, port: int) -> _LoopSocket:
    """Let asyncio resolve the name and connect, then take over the socket."""
    transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
    try:
        return _LoopSocket(fileno=os.dup(transport.get_extra_info("socket").fileno()))
    finally:
        transport.abort()


class _LoopConnection(HTTPConnection):
    """A urllib3 connection over a ``_LoopSocket``."""

    def _new_conn(self) -> socket.socket:
        seconds = urllib3.Timeout.resolve_default_timeout(self.timeout)
        sock = _await_from_greenlet(_with_timeout(seconds, _connect(self.host, self.port)))
        sock.settimeout(seconds)
        return sock


class _LoopTlsConnection(_LoopConnection, HTTPSConnection):
    """A urllib3 connection over a ``_LoopTlsSocket``."""


class _AsyncGatewayPool(GatewayPool):
    """A connection pool that does its I/O on the event loop."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._connection_limit = asyncio.Semaphore(MAX_CONNECTIONS)

    def _create_pool(self) -> urllib3.HTTPConnectionPool:
        pool = super()._create_pool()
        pool.ConnectionCls = _LoopTlsConnection if pool.scheme == "https" else _LoopConnection
        return pool

    def _create_tls_context(self) -> ssl.SSLContext:
        context = super()._create_tls_context()
        context.sslsocket_class = _LoopTlsSocket
        return context

    @contextmanager
    def request(self, *args: Any, **options: Any) -> Iterator[urllib3.BaseHTTPResponse]:
        _await_from_greenlet(self._connection_limit.acquire())
        try:
            with super().request(*args, **options) as response:
                yield response
        finally:
            self._connection_limit.release()


class _AsyncTransport(Transport):
    """The transport of an ``AsyncClient``."""

    active_calls = 0

    @functools.cached_property
    def _pool(self) -> GatewayPool:
        return _AsyncGatewayPool(self.url)

    @property
    def long_poll_seconds(self) -> float:
        is_contended = self.active_calls > MAX_CONNECTIONS
        return CONTENDED_LONG_POLL_SECONDS if is_contended else super().long_poll_seconds

    def sleep(self, seconds: float) -> None:
        _await_from_greenlet(asyncio.sleep(seconds))


class AsyncClient:
    """``Client`` for asyncio, with the same methods and arguments.

    Await each method, or use ``async for`` on those that yield. Use the client with ``async with``, in a
    single event loop.
    """

    def __init__(
        self, url: str | None = None, token: str | None = None, *, timeout: float = 30.0
    ) -> None:
        self._client = Client(url, token, timeout=timeout, transport=self._create_transport)
        self.url = self._client.url

    @property
    def is_unsandboxed(self) -> bool:
        """See ``Client.is_unsandboxed``."""
        return self._client.is_unsandboxed

    def _create_transport(self, url: str, token: str | None, timeout: float) -> Transport:
        self._http = _AsyncTransport(url, token, timeout)
        return self._http

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _call(self, call: Callable[[], T]) -> T:
        self._http.active_calls += 1
        try:
            await asyncio.sleep(0)  # let calls started together all be counted first
            return await _run_in_greenlet(call)
        finally:
            self._http.active_calls -= 1

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., Any]:
            """Return a method of ``Client``, to be awaited."""


def _wrap_method(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    async def call(self: AsyncClient, *args: Any, **options: Any) -> Any:
        return await self._call(functools.partial(method, self._client, *args, **options))

    return call


def _wrap_generator(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    async def iterate(self: AsyncClient, *args: Any, **options: Any) -> AsyncIterator[Any]:
        generator = method(self._client, *args, **options)
        sentinel = object()
        try:
            while (
                item := await self._call(functools.partial(next, generator, sentinel))
            ) is not sentinel:
                yield item
        finally:
            await self._call(generator.close)

    return iterate


for _name, _method in inspect.getmembers(Client, inspect.isfunction):
    if not _name.startswith("_"):
        _wrap = _wrap_generator if inspect.isgeneratorfunction(_method) else _wrap_method
        setattr(AsyncClient, _name, _wrap(_method))
