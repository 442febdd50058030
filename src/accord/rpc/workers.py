"""The server's thread pool: one thread per active socket, plus a few idle ones.

All idle threads wait on one epoll, so the thread that the kernel wakes does the work itself. Work that is
not urgent is batched per tick and done by one thread. That costs a third as much, because concurrent
threads contend for the GIL at every system call.
"""

from __future__ import annotations

import os
import select
import socket
import threading
from collections import defaultdict, deque
from collections.abc import Callable

from accord.ports.clock import Clock
from accord.system import logs
from accord.system.clock import BackgroundLoop

READABLE = select.EPOLLIN
HANG_UP = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR
WOKEN = 0
"""The event that the handler receives after ``wake`` or ``schedule``, instead of an epoll event."""
TICK_SECONDS = 0.2
"""The resolution of ``schedule``."""
IDLE_TIMEOUT_SECONDS = 5.0
MIN_IDLE_THREADS = 4
"""An idle thread exits after ``IDLE_TIMEOUT_SECONDS``, unless fewer than this many others are idle."""
_BACKLOG_THREADS_PER_TICK = 8
"""Threads woken per tick while work from an earlier tick remains."""
_ALL_DUE_SOCKETS = -1
"""A pseudo file descriptor. Waking it makes a thread handle all sockets whose scheduled time has come."""
_IDLE_TICK_SECONDS = 3600.0

_log = logs.get_logger("rpc")


class WorkerPool:
    """Calls ``handler`` with a socket's file descriptor and events, once per notification.

    It may do so while another thread is handling the same socket, or after the socket was closed.
    """

    def __init__(self, handler: Callable[[int, int], None], clock: Clock) -> None:
        self._handler = handler
        self._clock = clock
        self._lock = threading.Lock()
        self._thread_count = 0
        self._idle_count = 0
        self._stopped = False
        self._woken: deque[int] = deque()
        self._scheduled: defaultdict[int, dict[int, None]] = defaultdict(dict)
        """File descriptors by tick number."""
        self._due: deque[int] = deque()
        self._epoll = select.epoll()
        self._wakeup_fd = os.eventfd(0)
        self._epoll.register(self._wakeup_fd, select.EPOLLIN | select.EPOLLET)
        self._ticks = BackgroundLoop("rpc-ticks", self._tick, clock)
        self._ticks.start()
        self._add_thread()

    def watch(self, sock: socket.socket) -> None:
        """Watch a socket until it is closed."""
        self._epoll.register(sock, READABLE | HANG_UP | select.EPOLLET)

    def wake(self, fd: int) -> None:
        """Handle a socket immediately."""
        with self._lock:
            self._woken.append(fd)
            was_empty = len(self._woken) == 1
        if was_empty:  # otherwise the thread that takes the previous entry signals again
            os.eventfd_write(self._wakeup_fd, 1)

    def schedule(self, fd: int, seconds: float) -> None:
        """Handle a socket on the first tick after ``seconds``."""
        with self._lock:
            was_empty = not self._scheduled
            self._scheduled[int((self._clock.monotonic() + seconds) / TICK_SECONDS) + 1][fd] = None
        if was_empty:
            self._ticks.wake()

    def stop(self) -> None:
        """Let each thread exit once it is idle. Call once."""
        self._ticks.stop()
        with self._lock:
            self._stopped = True
            self._epoll.modify(self._wakeup_fd, select.EPOLLOUT)  # always ready: wakes all threads

    def _tick(self) -> float:
        tick, elapsed = divmod(self._clock.monotonic(), TICK_SECONDS)
        with self._lock:
            # Work left from the last tick means that a peer or the store is blocking its thread.
            helpers = _BACKLOG_THREADS_PER_TICK if self._due else 1
            for expired_tick in [
                scheduled_tick for scheduled_tick in self._scheduled if scheduled_tick <= tick
            ]:
                self._due += reversed(self._scheduled.pop(expired_tick))
            delay = TICK_SECONDS - elapsed if self._scheduled or self._due else _IDLE_TICK_SECONDS
        for _ in range(min(helpers, len(self._due))):
            self.wake(_ALL_DUE_SOCKETS)
        return delay

    def _add_thread(self) -> None:
        with self._lock:
            self._thread_count += 1
            self._idle_count += 1
        try:
            threading.Thread(target=self._run, name="rpc", daemon=True).start()
        except RuntimeError as error:  # the existing threads will handle the work
            with self._lock:
                self._thread_count -= 1
                self._idle_count -= 1
            extra = {"action": "no_thread", "reason": str(error)}
            _log.error("Calls must wait for a thread", extra=extra)

    def _run(self) -> None:
        try:
            while self._handle_next_event():
                with self._lock:
                    self._idle_count += 1
        finally:
            with self._lock:
                self._thread_count -= 1
                if self._stopped and not self._thread_count:
                    self._epoll.close()
                    os.close(self._wakeup_fd)

    def _handle_next_event(self) -> bool:
        """Wait for an event and handle it. Return False if the thread should exit."""
        ready = self._epoll.poll(IDLE_TIMEOUT_SECONDS, 1)
        with self._lock:
            self._idle_count -= 1
            was_last_idle = not self._idle_count
            more_woken = False
            if self._stopped or not ready:
                return self._idle_count < MIN_IDLE_THREADS and not self._stopped

            ((fd, events),) = ready
            if fd == self._wakeup_fd:
                fd = self._woken.popleft()
                events = WOKEN
                more_woken = bool(self._woken)

        if more_woken:
            os.eventfd_write(self._wakeup_fd, 1)
        if was_last_idle:
            self._add_thread()

        if fd != _ALL_DUE_SOCKETS:
            self._handle(fd, events)
        while fd == _ALL_DUE_SOCKETS and (due_fd := self._next_due()) is not None:
            self._handle(due_fd, WOKEN)
        return True

    def _handle(self, fd: int, events: int) -> None:
        try:
            self._handler(fd, events)
        except Exception:  # noqa: BLE001 - one connection must not end the process
            _log.exception(
                "A connection failed unexpectedly", extra={"action": "connection_failed"}
            )

    def _next_due(self) -> int | None:
        with self._lock:
            return self._due.popleft() if self._due else None
