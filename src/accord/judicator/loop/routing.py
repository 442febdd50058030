"""Forward the calls that need the loop from a follower to the leader, so that any judicator answers any call.

A call that finds no leader waits for one for a few seconds. So a planned handover fails no call.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from msgspec.structs import replace

from accord.core.model.errors import AccordError, NoResponse, NotLeader, Unavailable
from accord.judicator.loop.leadership import Leadership
from accord.judicator.loop.runner import SchedulerLoop
from accord.ports.calls import TRY_NEXT_FIELD, Channel, RemoteCall, then
from accord.ports.clock import Clock
from accord.ports.reports import Report
from accord.system.clock import call_in_thread

LEADER_TIMEOUT_SECONDS = 8.0
"""How long a call waits for a leader. This is below the response timeout of a gateway."""
RETRY_INTERVAL_SECONDS = 0.2


class PeerChannel(Protocol):
    """A client of one other judicator."""

    @property
    def channel(self) -> Channel:
        """The channel that carries the calls."""

    def reset(self) -> None:
        """Close all connections, failing the calls in flight."""


class LeaderRouter(Channel):
    """Passes a call to ``local``, unless it needs the leader and this judicator is a follower.

    Args:
        connect: Returns a client for a judicator's address. None if there are no other judicators.
    """

    def __init__(
        self,
        local: Channel,
        loop: SchedulerLoop,
        leadership: Leadership,
        clock: Clock,
        connect: Callable[[str], PeerChannel] | None,
    ) -> None:
        self._local = local
        self._loop = loop
        self._leadership = leadership
        self._clock = clock
        self._connect = connect
        self._changed = threading.Condition()
        self._leader: tuple[str, PeerChannel] | None = None
        """The token of the leader to which calls are forwarded, and its client."""
        self._is_closed = False

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if not call.needs_leader(*arguments):
            return self._local.send(call, arguments)
        return self._route(call, arguments)

    def begin(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if not call.needs_leader(*arguments):
            return self._local.begin(call, arguments)
        if not self._loop.is_leader:
            route = partial(self._route, call, arguments)
            return call_in_thread(route, "forward") if call.is_multiplexed else route()
        reject = partial(_reject, may_repeat=call.retry(*arguments))
        try:
            return then(self._local.begin(call, arguments), on_error=reject)
        except NotLeader as error:
            return reject(error)

    def observe_leader_change(self) -> None:
        """Abort the calls to a previous leader, which may be hung, and repeat those that wait."""
        with self._changed:
            if self._leader is not None and self._leader[0] != self._leadership.fence.token:
                self._leader[1].reset()
                self._leader = None
            self._changed.notify_all()

    def close(self) -> None:
        """Make all current and future calls that need the leader try another judicator."""
        with self._changed:
            self._is_closed = True
            if self._leader is not None:
                self._leader[1].reset()
            self._changed.notify_all()

    def _route(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        started_at = self._clock.monotonic()
        deadline = None
        while not self._loop.is_leader:
            if (leader := self._connect_to_leader()) is not None:
                try:
                    elapsed = self._clock.monotonic() - started_at
                    return self._forward(
                        leader, call, _prepare_forwarding(call, arguments, elapsed)
                    )
                except Unavailable as error:
                    if not _may_forward_again(error):
                        raise

            deadline = deadline or self._clock.monotonic() + LEADER_TIMEOUT_SECONDS
            if self._connect is None or self._is_closed or self._clock.monotonic() >= deadline:
                raise NotLeader(None, **{TRY_NEXT_FIELD: int(self._is_closed)})
            self._leadership.wake()
            with self._changed:
                self._clock.wait(self._changed, RETRY_INTERVAL_SECONDS)

        try:
            return self._local.send(call, arguments)
        except NotLeader as error:
            return _reject(error, may_repeat=call.retry(*arguments))

    def _forward(self, leader: Channel, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        has_reached_leader = True
        try:
            return leader.send(call, arguments)
        except NoResponse:
            has_reached_leader = False
            raise
        finally:
            self._leadership.record_forwarding(has_reached_leader=has_reached_leader)

    def _connect_to_leader(self) -> Channel | None:
        with self._changed:
            fence = self._leadership.fence
            if (
                self._connect is None
                or self._is_closed
                or fence.holder in ("", self._leadership.member.name)
            ):
                return None
            if self._leader is None:
                self._leader = fence.token, self._connect(fence.address)
            return self._leader[1].channel


def _reject(error: BaseException, *, may_repeat: bool) -> Any:
    """Raise the error of a local call. If it lost the leader's loop midway, say whether to repeat it."""
    if isinstance(error, NotLeader):
        if may_repeat:
            raise NotLeader(None, **{TRY_NEXT_FIELD: 1})
        raise Unavailable(
            "The leader changed during the request: it may or may not have been done. Check before "
            "you retry.",
            done="unknown",
        )
    raise error


def _may_forward_again(error: AccordError) -> bool:
    """Return whether a call did not reach a working leader, and has had no effect or is idempotent."""
    is_unreachable = isinstance(error, NoResponse) and "done" not in error.fields
    return is_unreachable or bool(error.fields.get(TRY_NEXT_FIELD))


def _prepare_forwarding(
    call: RemoteCall, arguments: tuple[Any, ...], elapsed: float
) -> tuple[Any, ...]:
    """Return the arguments with the wait that remains, and a report marked as forwarded."""
    if arguments and isinstance(report := arguments[0], Report):
        return (replace(report, is_forwarded=True, wait=max(0.0, report.wait - elapsed)),)
    return (*arguments[:-1], max(0.0, arguments[-1] - elapsed)) if call.waits else arguments
