"""Gives a warm worker or a resident tester new limits for each task. One such period is a lap."""

from __future__ import annotations

import threading

from accord.core.model.limits import Limits
from accord.ports.clock import Clock
from accord.ports.sandbox import CommandResult
from accord.sandbox.command.io import CommandIO
from accord.sandbox.command.limits import LimitEnforcer


class Laps:
    """Starts the laps of one command, from another thread than the one that supervises it."""

    def __init__(self, io: CommandIO, enforcer: LimitEnforcer, clock: Clock) -> None:
        self._io = io
        self._enforcer = enforcer
        self._clock = clock
        self.lock = threading.Lock()
        """Held by the supervising thread while it uses ``io`` or ``enforcer``."""
        self.is_over = False
        """True once the command has ended."""

    def start(
        self, limits: Limits, pipes: tuple[int, int] | None = None, *, is_exact: bool = True
    ) -> CommandResult | None:
        """A ``LapStarter``."""
        with self.lock:
            if self.is_over:
                return None
            self._io.drain_output()
            usage = self._enforcer.renew(limits, self._clock.monotonic(), is_exact=is_exact)
            if usage is not None:
                self._io.output.remaining_bytes = limits.output
            self._enforcer.wall_meter.pair(pipes if usage else None)
            return usage
