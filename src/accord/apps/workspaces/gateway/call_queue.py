"""Limits a gateway's concurrent calls on the documents of one user's workspaces.

Each such call takes a connection and a thread of a judicator. All rollouts of a training step make theirs
at the same moment, and thousands of threads would delay the judicator until executors seemed lost.
"""

from __future__ import annotations

import math
from typing import Any

from accord.apps.workspaces.fair_semaphore import FairSemaphore
from accord.apps.workspaces.model import get_owner_key
from accord.core.model.errors import NoResponse
from accord.gateway.http.auth import Services
from accord.ports.calls import Channel, RemoteCall
from accord.system.clock import SystemClock

_MAX_CONCURRENT_CALLS = 16
_QUEUE_COUNT = 1000
"""Users are hashed to this many queues, because anyone can make up the ID of a workspace."""
_CLOCK = SystemClock()


class _Queue:
    def __init__(self) -> None:
        self.permits = FairSemaphore(_MAX_CONCURRENT_CALLS, _CLOCK)
        self.failed_at = -math.inf
        """When a call has last found no judicator that responds."""


_queues: dict[int, _Queue] = {}


class QueuedChannel(Channel):
    """Carries the calls for one workspace, each when it is its turn among those of the same owner."""

    def __init__(self, services: Services, workspace_id: str) -> None:
        self._inner = services.judicator.channel
        number = hash(get_owner_key(workspace_id)) % _QUEUE_COUNT
        self._queue = _queues.get(number) or _queues.setdefault(number, _Queue())

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if call.is_multiplexed:
            return self._inner.send(call, arguments)

        queued_at = _CLOCK.monotonic()
        with self._queue.permits:
            # Otherwise the calls would time out one after the other, and the last far too late.
            if self._queue.failed_at > queued_at:
                raise NoResponse
            try:
                return self._inner.send(call, arguments)
            except NoResponse:
                self._queue.failed_at = _CLOCK.monotonic()
                raise
