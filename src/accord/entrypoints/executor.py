"""The executor's program: it puts the executor together, and runs it until it is to stop."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from pathlib import Path

from accord.clock import SystemClock, SystemIds
from accord.config import Settings
from accord.core.model.errors import SandboxError, Unavailable
from accord.executor.probe import make_sandbox
from accord.executor.service import ExecutorService
from accord.metrics import readable
from accord.rpc.discovery import connections, judicators

_SIGN = 5.0
"""Seconds between two signs of life."""
_PAUSE = 0.2
"""Seconds between two looks whether there is a judicator."""


def run(settings: Settings, stop: threading.Event, sign: Callable[[], None]) -> None:
    """Run the executor until ``stop``, with signs of life by ``sign``. Raises SandboxError, Unavailable."""
    # In a cluster another judicator is asked before the lease ends, where the first one hangs.
    impatient = {"patience": settings.executor.lease / 3} if settings.node.role else {}
    polls, pushes = connections(settings, 2, **impatient)  # a held poll delays nothing

    def rebuild() -> None:
        polls.reset()
        pushes.reset()

    folder = Path(settings.data) / "executor"
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)  # programs and results are in it
    executor = ExecutorService(
        settings,
        folder,
        polls=polls,
        pushes=pushes,
        sandbox=make_sandbox(settings),
        clock=SystemClock(),
        ids=SystemIds(),
        rebuild=rebuild,
        judicators=_to_be_guarded(settings, stop),
    )
    chosen = settings.executor
    try:
        executor.start()
        _watch(executor, stop, sign)
        with readable(
            executor.samples, chosen.metrics_host, chosen.metrics_port, pushes.authenticate
        ):
            stop.wait()
    finally:
        executor.stop()
        polls.close()
        pushes.close()
    if executor.failure and executor.hung:
        raise Unavailable(executor.failure)
    if executor.failure:
        raise SandboxError(executor.failure)


def _to_be_guarded(settings: Settings, stop: threading.Event) -> list[str]:
    """Return the judicators, which no program with network may reach. Waits until there is one."""
    if not (settings.node.role and settings.sandbox.network):
        return []  # on one machine no program reaches its socket
    known = judicators(settings)
    while not stop.is_set():
        with contextlib.suppress(Unavailable):  # they may be starting
            if found := [member.address for member in known.judicators()]:
                return found
        stop.wait(_PAUSE)
    return []


def _watch(executor: ExecutorService, stop: threading.Event, sign: Callable[[], None]) -> None:
    """Give signs of life, and stop everything when the executor cannot go on."""

    def watch() -> None:
        known = executor.wait_known()
        while known and not stop.is_set():
            sign()
            if executor.wait(_SIGN):
                break
        executor.wait()
        stop.set()

    threading.Thread(target=watch, name="watch", daemon=True).start()
