"""How long a gateway may try to start something for an HTTP client, and what it says when it gives up.

A client reports the end of its own timer as the program's timeout, so the gateway's error has to come
first. ``executor/prompt_calls.py`` makes sure that nothing starts after it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from concurrent import futures

from flask import request

from accord.apps.workspaces.model import LossCause
from accord.apps.workspaces.protocol import NoRoom
from accord.core.model.errors import NoResponse, Unavailable
from accord.gateway.http.slow_clients import ARRIVED_AT_KEY, IS_DISCONNECTED_KEY
from accord.ports.clock import Clock
from accord.system.clock import call_in_thread

INFRASTRUCTURE_NOTE = f"[caused_by={LossCause.INFRASTRUCTURE}]"
"""E2B's clients and Harbor keep only an error's message, so programs search it for the cause."""
_MAX_MARGIN_SECONDS = 15.0
_MAX_RESPONSE_SECONDS = 1.0
"""The time for an error to reach the client, whose timer has also started earlier than the gateway's."""
_NEGLIGIBLE_DELAY_SECONDS = 1.0
_NEGLIGIBLE_DELAY_SHARE = 0.05
"""A command that has lost no more of its timeout than this, or than the seconds above, has had its time."""


class NeverStarted(Unavailable):
    """The request has not started, and it will not start later. It is safe to send it again."""


class WaitingClient:
    """The client of the current request. All times are monotonic times of this gateway.

    Args:
        timeout: the seconds for which it waits for the whole response.
        start_timeout: the seconds for which it waits for the start, if that is less.
    """

    def __init__(
        self, clock: Clock, timeout: float = math.inf, start_timeout: float = math.inf
    ) -> None:
        self._clock = clock
        self._timeout = timeout
        self._arrived_at: float = request.environ.get(ARRIVED_AT_KEY) or clock.monotonic()
        self._is_disconnected = request.environ.get(IS_DISCONNECTED_KEY, lambda: False)

        start_timeout = min(start_timeout, timeout)
        margin = min(start_timeout / 2, _MAX_MARGIN_SECONDS)
        self._last_attempt_at = self._arrived_at + start_timeout - margin
        self._gives_up_at = self._arrived_at + start_timeout - margin / 4

        self._delay = 0.0
        self.has_started = False
        """True once the request has had an effect. From then on, a slow program may use up the time."""
        self.cutoff_at = math.inf
        """When to report that a command that started late has run out of the client's time."""

    def is_waiting(self) -> bool:
        """Return whether it is worth another attempt to start."""
        has_time = self.has_started or self._clock.monotonic() < self._last_attempt_at
        return has_time and not self._is_disconnected()

    def count_seconds_left(self) -> float:
        """Return how long an attempt to start may take."""
        if self.has_started:
            return math.inf
        return max(0.0, self._gives_up_at - self._clock.monotonic())

    def call_in_time[T](self, function: Callable[[], T]) -> T:
        """Return the result of a function that calls a judicator. Raises NoResponse if that hangs."""
        if (seconds := self.count_seconds_left()) == math.inf:
            return function()

        future = call_in_thread(function)
        if not futures.wait([future], seconds).done:
            raise NoResponse(
                "A judicator or the workspace's executor does not respond. See: accord status",
                done="unknown",
            )
        return future.result()

    def look_up[T](self, function: Callable[[], T]) -> T:
        """Like ``call_in_time``, before anything has been sent to an executor. Raises NeverStarted."""
        try:
            return self.call_in_time(function)
        except Unavailable as error:
            raise describe_failed_start(error, may_have_started=False) from error

    def note_start(self, sent_at: float) -> None:
        """Record that an executor has begun the attempt that was sent at this time."""
        if self.has_started:
            return
        self.has_started = True

        self._delay = sent_at - self._arrived_at
        if self._delay > max(_NEGLIGIBLE_DELAY_SECONDS, _NEGLIGIBLE_DELAY_SHARE * self._timeout):
            response_seconds = min(_MAX_RESPONSE_SECONDS, self._timeout / 8)
            self.cutoff_at = self._arrived_at + self._timeout - response_seconds

    def describe_late_start(self) -> Unavailable:
        return Unavailable(
            f"The command has not ended in time, but it had to wait for its workspace for {self._delay:.0f} "
            f"of its {self._timeout:g} s. {INFRASTRUCTURE_NOTE} It has started, and may still be "
            "running. Check its effects before you run it again.",
            caused_by=LossCause.INFRASTRUCTURE,
        )


def describe_failed_start(cause: Unavailable, *, may_have_started: bool) -> Unavailable:
    """Return the error with which a gateway stops trying to start something."""
    reason = f"{cause.message} {INFRASTRUCTURE_NOTE}"
    if may_have_started:
        return Unavailable(
            f"The request may or may not have started. {reason} Check its effects before you repeat it.",
            caused_by=LossCause.INFRASTRUCTURE,
        )

    message = f"The request has not started, and will not start later. {reason} Send it again."
    if isinstance(cause, NoRoom):
        return NoRoom(message)
    return NeverStarted(message, caused_by=LossCause.INFRASTRUCTURE)
