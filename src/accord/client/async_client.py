"""``AsyncClient``: the methods of ``Client`` for programs with asyncio.

Nothing is written twice. A call runs the code of ``Client`` in a greenlet of its own. Where that code waits
for the network, the greenlet gives way to the event loop. So there are no threads, however many calls wait.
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

CONNECTIONS = 90
"""Connections at the same time. A gateway takes 100 of one user."""
SHORT = 0.5
"""Seconds for which a waiting call is held if there are more calls than connections."""

T = TypeVar("T")


async def _run(call: Callable[[], T]) -> T:
    """Return what a call of ``Client`` returns, while others go on where it waits."""
    running = greenlet(call)
    running.gr_context = contextvars.copy_context()
    found = running.switch()
    while not running.dead:
        try:
            value = await found
        except BaseException as error:  # noqa: BLE001  # it is raised where the call waits
            found = running.throw(error)
        else:
            found = running.switch(value)
    result: T = found
    return result


def _wait_for(what: Awaitable[T]) -> T:
    """Wait for something of the event loop, from within ``_run``."""
    loop = getcurrent().parent
    if loop is None:
        raise RuntimeError("An AsyncClient works only in its event loop.")
    found: T = loop.switch(what)
    return found


async def _within(seconds: float, what: Awaitable[T]) -> T:
    async with asyncio.timeout(seconds):
        return await what


class _Socket:
    """A connection of the event loop, with those methods of a socket that ``Connections`` calls."""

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
        _wait_for(_within(self._timeout, self._writer.drain()))

    def recv(self, size: int) -> bytes:
        return _wait_for(_within(self._timeout, self._reader.read(size)))

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_Received(self))

    def close(self) -> None:
        self._writer.transport.abort()


class _Received(io.RawIOBase):
    """What a connection receives, as a file."""

    def __init__(self, connection: _Socket) -> None:
        self._connection = connection

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        found = self._connection.recv(len(buffer))
        buffer[: len(found)] = found
        return len(found)


class _Connections(Connections):
    """Sends requests by the event loop."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._room = asyncio.Semaphore(CONNECTIONS)

    def _connect(self, timeout: float) -> _Socket:
        host, port, tls, *_ = self._address
        opening = asyncio.open_connection(host, port, ssl=tls)
        return _Socket(*_wait_for(_within(timeout, opening)), timeout)

    @contextmanager
    def exchange(self, *request: Any, **options: Any) -> Iterator[HTTPResponse]:
        _wait_for(self._room.acquire())
        try:
            with super().exchange(*request, **options) as answer:
                yield answer
        finally:
            self._room.release()


class _AsyncTransport(Transport):
    """The connection of an ``AsyncClient``."""

    calls = 0
    """Calls that are under way."""

    @functools.cached_property
    def _connections(self) -> Connections:
        return _Connections(self.url)

    @property
    def held(self) -> float:
        return super().held if self.calls <= CONNECTIONS else SHORT

    def pause(self, seconds: float) -> None:
        _wait_for(asyncio.sleep(seconds))


class AsyncClient:
    """``Client`` for asyncio: the same methods with the same arguments. Await them, and go through those that
    yield with ``async for``. Use it in one event loop, by ``async with``.
    """

    def __init__(
        self, url: str | None = None, token: str | None = None, *, timeout: float = 30.0
    ) -> None:
        self._client = Client(url, token, timeout=timeout, transport=self._connected)
        self.url = self._client.url

    def _connected(self, url: str, token: str | None, timeout: float) -> Transport:
        self._http = _AsyncTransport(url, token, timeout)
        return self._http

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _call(self, call: Callable[[], T]) -> T:
        self._http.calls += 1
        try:
            await asyncio.sleep(0)  # so that all calls count that begin together
            return await _run(call)
        finally:
            self._http.calls -= 1

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., Any]:
            """Return a method of ``Client``, to be awaited."""


def _awaited(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    async def call(self: AsyncClient, *args: Any, **options: Any) -> Any:
        return await self._call(functools.partial(method, self._client, *args, **options))

    return call


def _iterated(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    async def each(self: AsyncClient, *args: Any, **options: Any) -> AsyncIterator[Any]:
        found, end = method(self._client, *args, **options), object()
        try:
            while (one := await self._call(functools.partial(next, found, end))) is not end:
                yield one
        finally:
            await self._call(found.close)

    return each


for _name, _method in inspect.getmembers(Client, inspect.isfunction):
    if not _name.startswith("_"):
        _made = _iterated if inspect.isgeneratorfunction(_method) else _awaited
        setattr(AsyncClient, _name, _made(_method))
