"""The threads of a server: as many as there are sockets with work, and a few that wait.

All idle threads wait in one epoll, so the one that the kernel wakes does the work itself. What is not urgent
is gathered for a tick, and one thread does it in a row: that costs a third, because threads that work at
once take the interpreter from each other at each system call.
"""

from __future__ import annotations

import os
import select
import socket
import threading
from collections import defaultdict, deque
from collections.abc import Callable

from accord import logs
from accord.clock import Loop
from accord.ports.clock import Clock

READABLE = select.EPOLLIN
HANG_UP = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR
WOKEN, DUE = 0, 1 << 20
"""Events beside those of epoll: see ``wake`` and ``later``."""
TICK = 0.2
"""Seconds by which ``later`` may be late. Parked polls that got no work time out together once per tick, so
idle executors cost few wake-ups."""
SPARE, KEPT = 5.0, 4
"""Seconds after which a thread without work ends, unless fewer than so many others wait."""
_HELPERS = 8
"""Threads that are added in each tick while the work of an earlier one is left."""
_BACKLOG = -1
"""Stands for all sockets that are due."""
_LONG = 3600.0

_log = logs.get("rpc")


class Workers:
    """Calls ``attend`` with the number and the events of a socket, once for each news.

    It does so also while another thread attends to that socket, and maybe after the socket was closed.
    """

    def __init__(self, attend: Callable[[int, int], None], clock: Clock) -> None:
        self._attend = attend
        self._clock = clock
        self._lock = threading.Lock()
        self._threads = self._idle = 0
        self._stopped = False
        self._woken: deque[int] = deque()
        self._later: defaultdict[int, dict[int, None]] = defaultdict(dict)
        """By the number of the tick."""
        self._due: deque[int] = deque()
        self._epoll = select.epoll()
        self._bell = os.eventfd(0)
        self._epoll.register(self._bell, select.EPOLLIN | select.EPOLLET)
        self._ticks = Loop("rpc-ticks", self._tick, clock)
        self._ticks.start()
        self._add()

    def watch(self, sock: socket.socket) -> None:
        """Watch it until it is closed."""
        self._epoll.register(sock, READABLE | HANG_UP | select.EPOLLET)

    def mute(self, sock: socket.socket, *, muted: bool) -> None:
        """Tell only of its hang-up, or of all again."""
        self._epoll.modify(sock, (0 if muted else READABLE) | HANG_UP | select.EPOLLET)

    def wake(self, number: int) -> None:
        """Have a socket attended to at once."""
        with self._lock:
            self._woken.append(number)
            first = len(self._woken) == 1
        if first:  # else the thread that takes the one before rings
            os.eventfd_write(self._bell, 1)

    def later(self, number: int, seconds: float) -> None:
        """Have a socket attended to in the first tick after so many seconds."""
        with self._lock:
            first = not self._later
            self._later[int((self._clock.monotonic() + seconds) / TICK) + 1][number] = None
        if first:
            self._ticks.kick()

    def stop(self) -> None:
        """Let each thread end when it has no work. To be called once."""
        self._ticks.stop()
        with self._lock:
            self._stopped = True
            self._epoll.modify(self._bell, select.EPOLLOUT)  # that is always so, and wakes all

    def _tick(self) -> float:
        tick, since = divmod(self._clock.monotonic(), TICK)
        with self._lock:
            helpers = _HELPERS if self._due else 1  # a peer or the store may hold up a thread
            for over in [one for one in self._later if one <= tick]:
                self._due += reversed(self._later.pop(over))
            pause = TICK - since if self._later or self._due else _LONG
        for _ in range(min(helpers, len(self._due))):
            self.wake(_BACKLOG)
        return pause

    def _add(self) -> None:
        with self._lock:
            self._threads += 1
            self._idle += 1
        try:
            threading.Thread(target=self._run, name="rpc", daemon=True).start()
        except RuntimeError as error:  # the others will get to it
            with self._lock:
                self._threads -= 1
                self._idle -= 1
            extra = {"action": "no_thread", "why": str(error)}
            _log.error("Calls must wait for a thread", extra=extra)

    def _run(self) -> None:
        try:
            while self._step():
                with self._lock:
                    self._idle += 1
        finally:
            with self._lock:
                self._threads -= 1
                if self._stopped and not self._threads:
                    self._epoll.close()
                    os.close(self._bell)

    def _step(self) -> bool:
        """Wait for news and attend to it. Return False if the thread is to end."""
        found = self._epoll.poll(SPARE, 1)
        with self._lock:
            self._idle -= 1
            last, more = not self._idle, False
            if self._stopped or not found:
                return self._idle < KEPT and not self._stopped
            ((number, events),) = found
            if number == self._bell:
                number, events, more = self._woken.popleft(), WOKEN, bool(self._woken)
        if more:
            os.eventfd_write(self._bell, 1)
        if last:
            self._add()
        if number != _BACKLOG:
            self._attend(number, events)
        while number == _BACKLOG and (due := self._next_due()) is not None:
            self._attend(due, DUE)
        return True

    def _next_due(self) -> int | None:
        with self._lock:
            return self._due.popleft() if self._due else None
