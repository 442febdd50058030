"""``AsyncClient``: the methods of ``Client`` for asyncio.

Both share one implementation. Each call runs the synchronous code in its own greenlet, which switches to
the event loop whenever it would block on the network. No threads are used.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import itertools
import os
import socket
import ssl
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, cast

import urllib3
from greenlet import getcurrent, greenlet  # type: ignore[import-untyped]  # it has no types
from urllib3.connection import HTTPConnection, HTTPSConnection

from accord.client.api import Client
from accord.client.http.connections import MAX_CONNECTIONS, GatewayPool
from accord.client.http.transport import Transport

CONTENDED_LONG_POLL_SECONDS = 0.5
"""Long polls are this short while calls outnumber connections, so that every call gets a turn."""

T = TypeVar("T")
P = ParamSpec("P")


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
    """A connection pool that does its I/O on whichever event loop is running."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._connection_limits = weakref.WeakValueDictionary[object, asyncio.Semaphore]()
        """A semaphore works in only one loop. Each loop has its own, for as long as a request uses it."""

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
        limit = self._connection_limits.setdefault(
            asyncio.get_running_loop(), asyncio.Semaphore(MAX_CONNECTIONS)
        )
        _await_from_greenlet(limit.acquire())
        try:
            with super().request(*args, **options) as response:
                yield response
        finally:
            limit.release()


class _AsyncTransport(Transport):
    """The transport of an ``AsyncClient``."""

    active_calls = 0

    def __getstate__(self) -> dict[str, object]:
        return super().__getstate__() | {"active_calls": 0}

    @functools.cached_property
    def _pool(self) -> GatewayPool:
        return _AsyncGatewayPool(self.url)

    @property
    def long_poll_seconds(self) -> float:
        is_contended = self.active_calls > MAX_CONNECTIONS
        return CONTENDED_LONG_POLL_SECONDS if is_contended else super().long_poll_seconds

    def sleep(self, seconds: float) -> None:
        _await_from_greenlet(asyncio.sleep(seconds))


def _wrap_method(
    method: Callable[Concatenate[Client, P], T],
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    @functools.wraps(method)
    async def call(self: AsyncClient, /, *args: P.args, **options: P.kwargs) -> T:
        return await self._call(lambda: method(self._client, *args, **options))

    _rename(call)
    return call


def _wrap_generator(
    method: Callable[Concatenate[Client, P], Iterator[T]],
) -> Callable[Concatenate[AsyncClient, P], AsyncGenerator[T, None]]:
    @functools.wraps(method)
    async def iterate(
        self: AsyncClient, /, *args: P.args, **options: P.kwargs
    ) -> AsyncGenerator[T, None]:
        generator = cast(Generator[T, None, None], method(self._client, *args, **options))
        try:
            # A coroutine cannot pass StopIteration on, so each step returns a list of at most one item.
            while items := await self._call(lambda: list(itertools.islice(generator, 1))):
                yield items[0]
        finally:
            await self._call(generator.close)

    _rename(iterate)
    return iterate


def _rename(wrapper: Callable[..., object]) -> None:
    """Name a wrapper as a method of ``AsyncClient``, so that pickle finds it by that name."""
    wrapper.__module__ = __name__
    wrapper.__qualname__ = f"AsyncClient.{wrapper.__name__}"


class AsyncClient:
    """``Client`` for asyncio, with the same methods, arguments and errors.

    Await each method, or use ``async for`` on those that yield. Use the client with ``async with``, or call
    ``close``. It works in any number of event loops, one after another or in several threads. It can be
    pickled, and its pickle includes the token.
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

    # Listed by name, so that type checkers and editors see each method with its signature.
    close = _wrap_method(Client.close)
    tolerate_outages = _wrap_method(Client.tolerate_outages)
    submit = _wrap_method(Client.submit)
    upload_if_large = _wrap_method(Client.upload_if_large)
    upload_shared_content = _wrap_method(Client.upload_shared_content)
    upload = _wrap_method(Client.upload)
    upload_all = _wrap_method(Client.upload_all)
    run = _wrap_method(Client.run)
    get = _wrap_method(Client.get)
    wait = _wrap_method(Client.wait)
    cancel = _wrap_method(Client.cancel)
    retry = _wrap_method(Client.retry)
    dead_letters = _wrap_method(Client.dead_letters)
    replay = _wrap_method(Client.replay)
    purge = _wrap_method(Client.purge)
    explain = _wrap_method(Client.explain)
    cases = _wrap_generator(Client.cases)
    file = _wrap_method(Client.file)
    events = _wrap_generator(Client.events)
    list = _wrap_generator(Client.list)
    count = _wrap_method(Client.count)
    environments = _wrap_method(Client.environments)
    put_environment = _wrap_method(Client.put_environment)
    put_image = _wrap_method(Client.put_image)
    delete_environment = _wrap_method(Client.delete_environment)
    executors = _wrap_method(Client.executors)
    languages = _wrap_method(Client.languages)
    language_details = _wrap_method(Client.language_details)
    language_listing = _wrap_method(Client.language_listing)
    toolchains = _wrap_method(Client.toolchains)
    put_toolchain = _wrap_method(Client.put_toolchain)
    delete_toolchain = _wrap_method(Client.delete_toolchain)
    credit = _wrap_method(Client.credit)
    storage = _wrap_method(Client.storage)
    download = _wrap_method(Client.download)
    renew_upload = _wrap_method(Client.renew_upload)
    release_uploads = _wrap_method(Client.release_uploads)
    mark_evictable = _wrap_method(Client.mark_evictable)
    judicators = _wrap_method(Client.judicators)
    status = _wrap_method(Client.status)
    servers = _wrap_method(Client.servers)
    control_executor = _wrap_method(Client.control_executor)
    pools = _wrap_method(Client.pools)
    pool = _wrap_method(Client.pool)
    pin_pool_size = _wrap_method(Client.pin_pool_size)
    pool_assignments = _wrap_method(Client.pool_assignments)
    assign_to_pool = _wrap_method(Client.assign_to_pool)
    unassign_from_pool = _wrap_method(Client.unassign_from_pool)
    open_pool = _wrap_method(Client.open_pool)
    mcp = _wrap_method(Client.mcp)
    health = _wrap_method(Client.health)
    courses = _wrap_method(Client.courses)
    update_course = _wrap_method(Client.update_course)
    copy_course = _wrap_method(Client.copy_course)
    assignments = _wrap_method(Client.assignments)
    assignment = _wrap_method(Client.assignment)
    put_assignment = _wrap_method(Client.put_assignment)
    delete_assignment = _wrap_method(Client.delete_assignment)
    adjust = _wrap_method(Client.adjust)
    adjustments = _wrap_method(Client.adjustments)
    course_members = _wrap_method(Client.course_members)
    update_member = _wrap_method(Client.update_member)
    remove_member = _wrap_method(Client.remove_member)
    accept_course = _wrap_method(Client.accept_course)
    delete_course = _wrap_method(Client.delete_course)
    add_students = _wrap_method(Client.add_students)
    course_scores = _wrap_method(Client.course_scores)
    course_scores_csv = _wrap_method(Client.course_scores_csv)
    export_submissions = _wrap_method(Client.export_submissions)
    put_problem = _wrap_method(Client.put_problem)
    put_autograder = _wrap_method(Client.put_autograder)
    autograder_report = _wrap_method(Client.autograder_report)
    problems = _wrap_generator(Client.problems)
    problem = _wrap_method(Client.problem)
    activate_problem_version = _wrap_method(Client.activate_problem_version)
    set_problem_toolchains = _wrap_method(Client.set_problem_toolchains)
    delete_problem = _wrap_method(Client.delete_problem)
    submit_to = _wrap_method(Client.submit_to)
    submit_all_to = _wrap_method(Client.submit_all_to)
    submissions = _wrap_generator(Client.submissions)
    scores = _wrap_method(Client.scores)
    rejudge = _wrap_method(Client.rejudge)
    create_batch = _wrap_method(Client.create_batch)
    stream_batch = _wrap_method(Client.stream_batch)
    extend_batch = _wrap_method(Client.extend_batch)
    close_batch = _wrap_method(Client.close_batch)
    finished_results = _wrap_method(Client.finished_results)
    batch = _wrap_method(Client.batch)
    wait_batch = _wrap_method(Client.wait_batch)
    batches = _wrap_generator(Client.batches)
    cancel_batch = _wrap_method(Client.cancel_batch)
    retry_batch = _wrap_method(Client.retry_batch)
    purge_batch = _wrap_method(Client.purge_batch)
    batch_results = _wrap_generator(Client.batch_results)
    batch_dataframe = _wrap_method(Client.batch_dataframe)
    batch_events = _wrap_generator(Client.batch_events)
