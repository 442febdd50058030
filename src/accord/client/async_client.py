"""``AsyncClient``: the methods of ``Client`` for asyncio.

Both share one implementation. Each call runs the synchronous code in its own greenlet, which switches to
the event loop whenever it would block on the network. No threads are used.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import io
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPResponse
from typing import TYPE_CHECKING, Any, Self, TypeVar

from greenlet import getcurrent, greenlet  # type: ignore[import-untyped]  # it has no types

from accord.client.api import Client
from accord.client.connections import Connections
from accord.client.transport import Transport

MAX_CONNECTIONS = 90
"""Below the gateway's limit of 100 concurrent connections per user."""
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


async def _with_timeout(seconds: float, awaitable: Awaitable[T]) -> T:
    async with asyncio.timeout(seconds):
        return await awaitable


class _AsyncioSocket:
    """Adapts asyncio streams to the subset of the socket interface that ``Connections`` uses."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, timeout: float
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._timeout = timeout

    def settimeout(self, seconds: float) -> None:
        self._timeout = seconds

    def sendall(self, data: bytes) -> None:
        self._writer.write(data)
        _await_from_greenlet(_with_timeout(self._timeout, self._writer.drain()))

    def recv(self, size: int) -> bytes:
        return _await_from_greenlet(_with_timeout(self._timeout, self._reader.read(size)))

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_SocketReader(self))

    def close(self) -> None:
        self._writer.transport.abort()


class _SocketReader(io.RawIOBase):
    """A readable raw file over an ``_AsyncioSocket``."""

    def __init__(self, connection: _AsyncioSocket) -> None:
        self._connection = connection

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._connection.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)


class _AsyncConnections(Connections):
    """A connection pool that does its I/O on the event loop."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._connection_limit = asyncio.Semaphore(MAX_CONNECTIONS)

    def _connect(self, timeout: float) -> _AsyncioSocket:
        host, port, tls, *_ = self._address
        opening = asyncio.open_connection(host, port, ssl=tls)
        return _AsyncioSocket(*_await_from_greenlet(_with_timeout(timeout, opening)), timeout)

    @contextmanager
    def exchange(self, *request: Any, **options: Any) -> Iterator[HTTPResponse]:
        _await_from_greenlet(self._connection_limit.acquire())
        try:
            with super().exchange(*request, **options) as response:
                yield response
        finally:
            self._connection_limit.release()


class _AsyncTransport(Transport):
    """The transport of an ``AsyncClient``."""

    active_calls = 0

    @functools.cached_property
    def _connections(self) -> Connections:
        return _AsyncConnections(self.url)

    @property
    def held(self) -> float:
        return super().held if self.active_calls <= MAX_CONNECTIONS else CONTENDED_LONG_POLL_SECONDS

    def pause(self, seconds: float) -> None:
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
        generator, sentinel = method(self._client, *args, **options), object()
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
