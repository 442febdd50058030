"""Fair scheduling between users. One thread serves all requests, so long work must yield or move off it."""

from __future__ import annotations

import functools
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from typing import Any

import gevent
from cachetools import LRUCache
from flask import current_app, g, has_app_context, request
from gevent import monkey, threadpool
from werkzeug.exceptions import TooManyRequests

from accord.gateway.proxy.fair_slots import FairSlots

IS_OVERLOADED_KEY = "accord.is_overloaded"
"""The WSGI environ key that is true if the request has found no room in the ``RequestQueue``."""
_RETRY_AFTER_SECONDS = 2
_GUARANTEED_SHARE_DIVISOR = 4
"""A client below this part of ``gateway.concurrency`` never waits. That exceeds a user's long polls."""
_IDLE_PRIORITY = 2
"""libev's highest priority: the event loop polls for I/O exactly once, however busy it is."""
_QUIET_ITERATIONS = 3
"""All queued connections count as admitted after this many event loop iterations without a new one.
Accepting, reading and starting a request take one iteration each.
"""
_MAX_KNOWN_SECRETS = 10_000
_IDENTIFYING_KEYS = (
    "HTTP_X_ACCESS_TOKEN",  # first, because E2B's clients name a Unix account in Authorization beside it
    "HTTP_AUTHORIZATION",
    "HTTP_X_AUTH_TOKEN",
    "HTTP_X_API_KEY",
    "HTTP_X_RAPIDAPI_KEY",
    "HTTP_COOKIE",
)
_LOCK_STRIPES = 1000
"""The number of locks that clients are hashed to. Clients that share a lock are scheduled as one client."""
_WORKER_THREADS = 3
"""The number of users whose work runs at once. Each extra thread delays the serving thread by one
more thread switch.
"""


def yield_to_others(user: str | None = None) -> None:
    """Let other requests run. Loops over user input should call this about every millisecond.

    Each round resumes one request per user, so sending more requests gains nothing. Streams pass ``user``
    because they outlive their request context.
    """
    if _uses_gevent():
        admission.admit_queued()
        with _yield_locks[_current_user() if user is None else user]:
            gevent.idle(_IDLE_PRIORITY)  # sleep(0) would poll for I/O only every 50th time


def find_credential(environ: Mapping[str, str]) -> str:
    """Return the header that tells a request's user from the others at its address, or ``""``.

    >>> find_credential({"HTTP_X_API_KEY": "key", "HTTP_COOKIE": "theme=dark"})
    'key'
    """
    return next(filter(None, map(environ.get, _IDENTIFYING_KEYS)), "")


class FairAdmission:
    """Accepts all queued connections before any request is handled.

    uWSGI accepts one connection per event loop iteration. If each iteration also handled a request, a
    client that connects after another user's 700 requests would wait for all of them.
    """

    def __init__(self) -> None:
        self.accept_queue_length: Callable[[], int] = lambda: 0
        """Returns the number of connections that have not been accepted yet."""
        self._arrivals = 0
        self._queue_drained: threading.Event | None = None
        self._users_by_secret: LRUCache[str, str] = LRUCache(_MAX_KNOWN_SECRETS)
        self._turn_locks: defaultdict[int, threading.Lock] = defaultdict(threading.Lock)

    def identify_client(self, secret: str, host: str) -> str:
        """Return the name of a request's user if its token is known to be valid, or else one for its host."""
        return self._users_by_secret.get(secret) or f"{host} {bool(secret)}"

    def wait_for_turn(self, client: str) -> None:
        """Block until it is this request's turn. Clients take turns, one request each."""
        self._arrivals += 1
        self._drain_accept_queue()
        with self._turn_locks[hash(client) % _LOCK_STRIPES]:
            gevent.idle(_IDLE_PRIORITY)

    def admit_queued(self) -> None:
        """Let queued connections be accepted, if there are any."""
        if self._queue_drained or self.accept_queue_length():
            self._drain_accept_queue()

    def _drain_accept_queue(self) -> None:
        if self._queue_drained:
            self._queue_drained.wait()
            return
        self._queue_drained = threading.Event()
        quiet_iterations = 0
        try:
            while quiet_iterations < _QUIET_ITERATIONS:
                before = self._arrivals, self.accept_queue_length()
                gevent.idle(_IDLE_PRIORITY)
                quiet_iterations = (
                    quiet_iterations + 1
                    if before == (self._arrivals, self.accept_queue_length())
                    else 0
                )
        finally:
            self._queue_drained.set()
            self._queue_drained = None

    def mark_valid(self, secret: str, user: str) -> None:
        """Record that a token is valid, so that its requests are scheduled as its user's."""
        if secret:
            self._users_by_secret[secret] = user


admission = FairAdmission()


class RequestQueue:
    """Lets ``concurrency`` requests be served at once. The others wait, fairly between clients.

    ``max_open`` limits all requests, including streams. Those of one client that are not streams may take
    half of the room that the rest leave, so another client always finds some.
    """

    def __init__(self, concurrency: int, max_open: int) -> None:
        self._slots = FairSlots(concurrency, max(1, concurrency // _GUARANTEED_SHARE_DIVISOR))
        self._free_count = max_open
        self._count_by_client: Counter[str] = Counter()

    def enter(self, client: str, wait_for_turn: Callable[[], None]) -> Callable[[], None] | None:
        """Call ``wait_for_turn``, and wait for a slot, which the current greenlet keeps until it ends.

        Returns None at once if there is no room. Otherwise the result frees the slot early, for a request
        that has become a stream.
        """
        if self._count_by_client[client] >= self._free_count:
            return None
        self._free_count -= 1
        self._count_by_client[client] += 1
        wait_for_turn()
        self._slots.acquire(client)

        @functools.cache  # it must have an effect only once
        def free_slot() -> None:
            self._slots.release(client)
            self._count_by_client[client] -= 1
            if not self._count_by_client[client]:
                del self._count_by_client[client]

        def leave(_greenlet: object) -> None:
            free_slot()
            self._free_count += 1

        gevent.getcurrent().rawlink(leave)
        return free_slot


def refuse_if_overloaded() -> None:
    """Raise TooManyRequests if the current request has found no room. Each API words that in its own way."""
    if request.environ.get(IS_OVERLOADED_KEY):
        raise TooManyRequests(
            "The gateway has too many of your requests. This one has not started. Send it again.",
            retry_after=_RETRY_AFTER_SECONDS,
        )


def run_in_thread[T](work: Callable[[], T]) -> T:
    """Call ``work`` in a worker thread and return its value. Exceptions propagate.

    ``work`` must not use the request context or a connection. Each user runs one such call at a time.
    """
    if not _uses_gevent():
        return work()
    with _thread_locks[_current_user()]:
        value, error = _thread_pool().apply(_call_catching, (work,))
    if error is not None:
        raise error
    return value  # type: ignore[no-any-return]  # gevent is untyped


def _current_user() -> str:
    return g.caller.user if has_app_context() and "caller" in g else ""


def _call_catching[T](work: Callable[[], T]) -> tuple[T | None, Exception | None]:
    """Return ``(value, error)``, because gevent prints every exception that its threads raise."""
    try:
        return work(), None
    except Exception as error:  # noqa: BLE001  # re-raised by the caller
        return None, error


@functools.cache
def _uses_gevent() -> bool:
    """Return whether gevent runs all requests on one thread. False in tests."""
    return bool(monkey.is_module_patched("threading"))


@functools.cache
def _thread_pool() -> Any:
    return threadpool.ThreadPool(_WORKER_THREADS)


_yield_locks: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
_thread_locks: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
"""One lock per user, so that each user runs only one call in a worker thread at a time."""


_FRAGMENTS_PER_YIELD = 500
"""How many template fragments are rendered before other requests get a turn. They take a few milliseconds."""


def render_cooperatively(template_name: str, **context: Any) -> str:
    """Render a template that may be long, yielding to other requests along the way."""
    current_app.update_template_context(context)
    fragments = []
    for number, fragment in enumerate(
        current_app.jinja_env.get_template(template_name).generate(context)
    ):
        fragments.append(fragment)
        if not number % _FRAGMENTS_PER_YIELD:
            yield_to_others()
    return "".join(fragments)
