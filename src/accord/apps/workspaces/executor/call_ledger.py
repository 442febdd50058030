"""Makes sure that a call is performed at most once, however often a gateway sends it."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable

from cachetools import TTLCache

from accord.apps.workspaces.protocol import CallState, Reply
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock

_TTL_SECONDS = 300.0
"""How long a finished call is remembered. A gateway stops retrying after this long without contact."""
_MAX_REPLY_BYTES = 16 << 20
_REPLY_OVERHEAD_BYTES = 400


class CallLedger:
    """Remembers the calls that are running or have been performed. Thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._lock = threading.Lock()
        self._running: set[str] = set()
        self._performed: TTLCache[str, bool] = TTLCache(math.inf, _TTL_SECONDS, clock.monotonic)
        self._replies: TTLCache[str, Reply] = TTLCache(
            _MAX_REPLY_BYTES, _TTL_SECONDS, clock.monotonic, _measure_reply
        )

    def perform_once(
        self, call_id: str, perform: Callable[[], Reply], *, is_repeatable: bool
    ) -> Reply | None:
        """Return the call's reply, or None if another thread is still performing it and will send that."""
        with self._lock:
            if call_id in self._running:
                return None
            if call_id in self._performed:
                self._performed[call_id] = True  # renews the entry
                return self._replies.get(call_id) or _describe_forgotten(call_id)
            self._running.add(call_id)
        reply = _describe_forgotten(call_id)
        try:
            reply = perform()
        finally:
            with self._lock:
                self._running.discard(call_id)
                if reply.outcome is not CallState.NOT_STARTED and not is_repeatable:
                    self._performed[call_id] = True
                    self._replies[call_id] = reply
        return reply


def _measure_reply(reply: Reply) -> int:
    return _REPLY_OVERHEAD_BYTES + len(reply.result) + len(reply.message)


def _describe_forgotten(call_id: str) -> Reply:
    message = "The request may have been performed, but its result was lost."
    return Reply(id=call_id, outcome=CallState.FAILED, error_code=Unavailable.code, message=message)
