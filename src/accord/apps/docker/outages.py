"""Tells an outage from the normal waiting for a workspace's processes, and keeps track of delayed calls."""

from __future__ import annotations

import contextlib
import math
import threading
from collections.abc import Callable, Iterator

from accord.client import AccordClientError
from accord.client.workspaces import LONG_READ_WAIT_SECONDS
from accord.ports.clock import Clock

_MAX_SILENT_SECONDS = 8.0
"""While a request waits, its executor answers every three seconds. A much longer silence is an outage."""
_MAX_READ_SECONDS = LONG_READ_WAIT_SECONDS + _MAX_SILENT_SECONDS
_MAX_OVERHEAD_SECONDS = 1.0
"""A call that takes this much longer than its process counts as delayed, even without an outage."""
_MAX_DESCRIPTION_CHARS = 200


class Attempt:
    """One attempt of a request."""

    def __init__(self, sent_at: float, *, is_read: bool) -> None:
        self.sent_at = sent_at
        self.is_read = is_read
        self.waited_seconds = 0.0
        """How much of its time no outage has caused, by the account of the gateway's response."""


class OutageDetector:
    """Watches the requests to one workspace. Thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._open_attempts: set[Attempt] = set()
        self._read_at = -math.inf
        self.count = 0
        """The number of times that an outage has delayed a request."""
        self.is_moving = False
        """True from the end of a sandbox until a process has started in the next."""

    @contextlib.contextmanager
    def watch(self, *, is_read: bool) -> Iterator[Attempt]:
        """Time an attempt, which the block sends."""
        attempt = Attempt(self._clock.monotonic(), is_read=is_read)
        self._open_attempts.add(attempt)
        try:
            yield attempt
        except AccordClientError as error:
            has_timed_out = self._clock.monotonic() > attempt.sent_at + _MAX_READ_SECONDS
            if error.retryable and (not has_timed_out or self._is_overdue(attempt)):
                self.count += 1
            raise
        else:
            now = self._clock.monotonic()
            if now - attempt.sent_at - attempt.waited_seconds > _MAX_SILENT_SECONDS:
                self.count += 1
            if is_read:
                self._read_at = now
        finally:
            self._open_attempts.remove(attempt)

    def has_outage_since(self, count: int) -> bool:
        """Return whether there is an outage now, or has been one since ``count`` had this value."""
        # In this order, because an attempt is counted before it is removed.
        return any(map(self._is_overdue, self._open_attempts.copy())) or self.count > count

    def _is_overdue(self, attempt: Attempt) -> bool:
        # A container can make its own starts and signals time out, by starving its pid 1. It cannot delay
        # reads, and its command is always being read. So there is no outage while those get responses.
        silent_since = attempt.sent_at
        if not attempt.is_read:
            silent_since = max(silent_since, self._read_at)
        return self._clock.monotonic() > silent_since + _MAX_READ_SECONDS


class Call:
    """Something that the harness has asked of a container, and whose result it does not have yet."""

    def __init__(
        self, description: str, is_awaited: Callable[[], bool], outage_count: int, started_at: float
    ) -> None:
        self.description = description[:_MAX_DESCRIPTION_CHARS]
        self.is_awaited = is_awaited
        self.outage_count = outage_count
        self.started_at = started_at
        self.is_moved = False
        """True if it has had to wait for a move."""
        self.is_late = False
        """True if it has taken much longer than its process."""
        self.hurry: Callable[[], None] = lambda: None
        """Ends its long wait for the gateway, whose response tells whether there was an outage."""

    def note_response(self, now: float, own_seconds: float) -> None:
        """Compare its duration with ``Process.own_seconds``."""
        self.is_late |= now - self.started_at > own_seconds + _MAX_OVERHEAD_SECONDS


class OpenCalls:
    """The calls of one container, so that no outage or move can pass for a program's timeout. Thread-safe.

    Args:
        on_delay: receives a delayed call's description and its whole duration in seconds.
        on_hang_up: receives the description of a delayed call that the harness has stopped waiting for.
    """

    def __init__(
        self,
        outages: OutageDetector,
        clock: Clock,
        on_delay: Callable[[str, float], None],
        on_hang_up: Callable[[str], None],
    ) -> None:
        self._outages = outages
        self._clock = clock
        self._on_delay = on_delay
        self._on_hang_up = on_hang_up
        self._lock = threading.Lock()
        """It is held during the callbacks, so that no thread overtakes another one's record."""
        self._calls: set[Call] = set()

    @property
    def is_empty(self) -> bool:
        return not self._calls

    def open(self, description: str, is_awaited: Callable[[], bool] = lambda: True) -> Call:
        call = Call(description, is_awaited, self._outages.count, self._clock.monotonic())
        with self._lock:
            self._calls.add(call)
            call.is_moved = self._outages.is_moving
            self._check_order()
        return call

    def note_move(self) -> None:
        """Note that the container's sandbox has ended. That has delayed every call that is open."""
        with self._lock:
            for call in self._calls:
                call.is_moved = True
            self._check_order()

    def _check_order(self) -> None:
        # A harness that goes on without a result has taken the move for the program's timeout.
        moved = [call for call in self._calls if call.is_moved]
        if moved and len(self._calls) > 1:
            self._on_hang_up(min(moved, key=lambda call: call.started_at).description)

    def close(self, call: Call) -> None:
        """Report the call if it was delayed. Do this before passing its result on. Idempotent."""
        self._close(call)
        self.close_abandoned()  # this call may have been the first to notice the outage

    def _close(self, call: Call) -> None:
        with self._lock:
            if call not in self._calls:
                return
            self._calls.remove(call)

            if not self.is_delayed(call):
                return
            if call.is_awaited():
                self._on_delay(call.description, self._clock.monotonic() - call.started_at)
            else:
                self._on_hang_up(call.description)

    @contextlib.contextmanager
    def track(
        self, description: str, is_awaited: Callable[[], bool] = lambda: True
    ) -> Iterator[Call]:
        """Keep a call open during the block."""
        call = self.open(description, is_awaited)
        try:
            yield call
        finally:
            self.close(call)

    def is_delayed(self, call: Call) -> bool:
        return call.is_moved or call.is_late or self._outages.has_outage_since(call.outage_count)

    def close_abandoned(self) -> None:
        """Close the delayed calls that nobody waits for. Their own threads may be stuck in the outage."""
        for call in self._calls.copy():
            if self.is_delayed(call) and not call.is_awaited():
                self._close(call)

    def has_abandoned(self) -> bool:
        return any(not call.is_awaited() for call in self._calls.copy())

    def hurry_abandoned(self) -> None:
        """Let the calls that nobody waits for end soon, so that no later outage is blamed for that."""
        for call in self._calls.copy():
            if not call.is_awaited():
                call.hurry()

    def close_all(self) -> None:
        for call in self._calls.copy():
            self._close(call)
