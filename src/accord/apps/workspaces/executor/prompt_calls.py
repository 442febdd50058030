"""Performs the calls that start something either promptly or not at all.

Such a call may have to wait for an image, a checkpoint or a judicator, and its client may give up
meanwhile. The preparations then go on, but the call itself ends as NOT_STARTED. Only a gateway whose
client still waits sends it again.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial

from accord.apps.workspaces.executor.call_ledger import CallLedger
from accord.apps.workspaces.executor.instance import NotStarted
from accord.apps.workspaces.protocol import READ_WAIT_SECONDS, Call, CallState, Reply
from accord.ports.clock import Clock

_MAX_PREPARATION_SECONDS = 0.5
"""A call that has had to wait for longer goes back to its gateway. This allows for a write to the store."""

Perform = Callable[[Callable[[], None]], Reply]
"""Performs a call. Just before the first effect it calls its argument, which may raise NotStarted."""


class _Run:
    """One thread's work on a call. It may outlast several attempts of the gateway."""

    def __init__(self) -> None:
        self.is_withdrawn = False
        self.has_begun = False
        self.done = threading.Event()
        self.reply: Reply | None = None


class PromptCalls:
    """Answers each attempt of a call while its gateway still waits for the reply. Thread-safe."""

    def __init__(
        self, ledger: CallLedger, clock: Clock, start_thread: Callable[[Callable[[], None]], None]
    ) -> None:
        self._ledger = ledger
        self._clock = clock
        self._start_thread = start_thread
        self._lock = threading.Lock()
        self._runs: dict[str, _Run] = {}

    def attempt(self, call: Call, perform: Perform, describe_delay: Callable[[], str]) -> Reply:
        """Return the call's result, or else say whether it has begun. If not, it never will."""
        now = self._clock.monotonic()
        expires_at = now + READ_WAIT_SECONDS if call.expires_at is None else call.expires_at

        # Repeated attempts share a thread, so a long pull does not collect one for each.
        new = _Run()
        with self._lock:
            run = self._runs.setdefault(call.id, new)
        if run is new:
            self._start_thread(partial(self._run, call.id, run, perform, expires_at))

        # The other half of the time is for the reply's way back.
        self._clock.wait_event(run.done, max(0.0, expires_at - now) / 2)

        with self._lock:
            run.is_withdrawn = True
        if run.reply is not None:
            return run.reply
        if run.has_begun:
            return Reply(id=call.id, outcome=CallState.PENDING, has_begun=True)
        return Reply(
            id=call.id, outcome=CallState.NOT_STARTED, is_moving=True, message=describe_delay()
        )

    def _run(self, call_id: str, run: _Run, perform: Perform, expires_at: float) -> None:
        begin_by = min(expires_at, self._clock.monotonic() + _MAX_PREPARATION_SECONDS)

        def begin() -> None:
            with self._lock:
                if run.is_withdrawn or self._clock.monotonic() >= begin_by:
                    raise NotStarted
                run.has_begun = True

        try:
            run.reply = self._ledger.perform_once(
                call_id, partial(perform, begin), is_repeatable=False
            )
        finally:
            with self._lock:
                del self._runs[call_id]
            run.done.set()
