"""Work that takes long must not keep others waiting: one thread answers all requests of a gateway."""

from __future__ import annotations

import functools
import threading
from collections import defaultdict
from collections.abc import Callable
from typing import Any, TypeVar

import gevent
from flask import current_app, g, has_app_context
from gevent import monkey, threadpool

T = TypeVar("T")

_TURN = 2
"""libev's highest priority: the loop looks for new connections and data once, whatever else there is."""
_QUIET = 3
"""Turns of the loop without anybody new until all are in: one to accept, one to read, one to begin."""
_MOST_KNOWN = 10_000
_LANES = 1000
"""Those whose secrets have the same hash here take turns."""
_THREADS = 3
"""Users whose work goes on at once. Each more of them delays whoever answers by a switch of threads."""


def let_others(user: str | None = None) -> None:
    """Let other requests go on. Loops over what users send call this about every millisecond.

    In each round one request of each user goes on, so that it does not matter how many somebody makes.
    Streams name the user: they outlast their requests.
    """
    if _is_shared():
        entrance.pause()
        with _rounds[_user() if user is None else user]:
            gevent.idle(_TURN)  # after sleep(0), the loop looks for new data only every 50th time


class Entrance:
    """Lets all who stand at the door come in before anybody is answered.

    uWSGI accepts one connection in each turn of the loop. If a turn had the work of a request too, whoever
    comes after 700 requests of another user would wait for all of them.
    """

    def __init__(self) -> None:
        self.waiting: Callable[[], int] = lambda: 0
        """Returns how many connections are not accepted yet."""
        self._came = 0
        self._all_in: threading.Event | None = None
        self._known: set[str] = set()
        self._rounds: defaultdict[int, threading.Lock] = defaultdict(threading.Lock)

    def enter(self, secret: str, host: str) -> None:
        """Return when it is this request's turn. Requests of one host that nobody knows take turns too."""
        self._came += 1
        self._let_in()
        who = secret if secret in self._known else f"{host} {bool(secret)}"
        with self._rounds[hash(who) % _LANES]:
            gevent.idle(_TURN)

    def pause(self) -> None:
        """Let those in who wait at the door, if there are any."""
        if self._all_in or self.waiting():
            self._let_in()

    def _let_in(self) -> None:
        if self._all_in:
            self._all_in.wait()
            return
        self._all_in = threading.Event()
        quiet = 0
        try:
            while quiet < _QUIET:
                before = self._came, self.waiting()
                gevent.idle(_TURN)
                quiet = quiet + 1 if before == (self._came, self.waiting()) else 0
        finally:
            self._all_in.set()
            self._all_in = None

    def know(self, secret: str) -> None:
        """Note that the secret is a user's."""
        if len(self._known) >= _MOST_KNOWN:
            self._known.clear()
        self._known.add(secret)


entrance = Entrance()


def apart(work: Callable[[], T]) -> T:
    """Return the value of ``work``, which another thread calls. Raises what it raises.

    It must use neither the request nor a connection. Of each user one work goes on at a time, however many
    requests ask for some.
    """
    if not _is_shared():
        return work()
    with _turns[_user()]:
        value, error = _threads().apply(_tried, (work,))
    if error is not None:
        raise error
    return value  # type: ignore[no-any-return]  # the library has no types


def _user() -> str:
    return g.caller.user if has_app_context() and "caller" in g else ""


def _tried(work: Callable[[], T]) -> tuple[T | None, Exception | None]:
    """Return the value or the error: the library would print each error that its threads raise."""
    try:
        return work(), None
    except Exception as error:  # noqa: BLE001  # whoever waits for the value raises it
        return None, error


@functools.cache
def _is_shared() -> bool:
    """Return whether gevent has all requests share one thread; not so in tests."""
    return bool(monkey.is_module_patched("threading"))


@functools.cache
def _threads() -> Any:
    return threadpool.ThreadPool(_THREADS)


_rounds: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
_turns: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
"""Both by user: for ``let_others`` and for ``apart``."""


_PIECES = 500
"""Pieces of a page that are made within a few milliseconds."""


def rendered(name: str, **values: Any) -> str:
    """Return a page that may be long. Others go on while it is made."""
    current_app.update_template_context(values)
    pieces = []
    for number, piece in enumerate(current_app.jinja_env.get_template(name).generate(values)):
        pieces.append(piece)
        if not number % _PIECES:
            let_others()
    return "".join(pieces)
