"""Runs one command in a sandbox, and supervises it until its last process has exited."""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Sequence
from functools import partial

import msgspec

from accord.ports.clock import Clock
from accord.ports.sandbox import Command, CommandResult, OutputSink
from accord.sandbox.accounting.base import Meter
from accord.sandbox.accounting.disk import DiskUsage
from accord.sandbox.command.io import CommandIO
from accord.sandbox.command.laps import Laps
from accord.sandbox.command.limits import LimitEnforcer
from accord.sandbox.command.protocol import (
    DoneFrame,
    Wipe,
    can_use_fork_server,
    encode_rlimits,
    encode_run_header,
    parse_done_frame,
)
from accord.sandbox.command.watchdog import Watchdog
from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.launch.bwrap import StartedSandbox

_FAST_PATH_WAIT_MS = 25
"""How long to wait for a command to exit before monitoring starts. Most commands finish sooner."""
_FAST_PATH_WAIT_WITHOUT_CGROUP_MS = 5
"""Monitoring starts sooner without a cgroup, because only monitoring enforces the limits then."""
_START_TIMEOUT_SECONDS = 30.0


class InitExited(Exception):
    """The init has exited because the sandbox was killed or has failed."""


class CommandRun:
    """Runs one command in a sandbox. Single use."""

    def __init__(
        self,
        sandbox: StartedSandbox,
        meter: Meter,
        clock: Clock,
        command: Command,
        argv_and_env: Sequence[bytes],
        *,
        cpus: Sequence[int],
        has_cgroup: bool,
        reuses_files: bool = False,
    ) -> None:
        self._sandbox = sandbox
        self._clock = clock
        self._command = command
        self._fast_path_wait_ms = (
            _FAST_PATH_WAIT_MS if has_cgroup else _FAST_PATH_WAIT_WITHOUT_CGROUP_MS
        )

        wipe = Wipe.NOTHING
        if command.is_last and not sandbox.disk_meter.is_on_data_disk:
            wipe = Wipe.ALL_BUT_WORK_DIR if reuses_files else Wipe.EVERYTHING
        is_fork = sandbox.is_parent or can_use_fork_server(
            command, sandbox.fork_server_env, allows_packages=sandbox.can_fork_with_packages
        )
        own_processes = 2 if sandbox.is_parent else 1
        self._request = (
            b"fork" if is_fork else b"run",
            encode_run_header(command, wipe, self._fast_path_wait_ms - 1),
            *argv_and_env,
            *encode_rlimits(command.limits, has_cgroup=has_cgroup, own_processes=own_processes),
        )

        self._enforcer = LimitEnforcer(
            sandbox,
            meter,
            clock,
            command,
            cpus=cpus,
            has_cgroup=has_cgroup,
            is_fork=is_fork,
        )
        self._done: DoneFrame | None = None

    @property
    def disk_usage(self) -> Sequence[DiskUsage]:
        """The most recent usage of the sandbox's writable directories."""
        return self._enforcer.disk_usage

    @property
    def wiped(self) -> bool:
        """True if the init reports that it has deleted the sandbox's files, except those kept for the
        next test case.
        """
        return self._done is not None and self._done.wiped

    def __call__(
        self, stdout: OutputSink, stderr: OutputSink, stop: threading.Event
    ) -> CommandResult:
        """Run the command. Raises InitExited if the connection to the init breaks, or SandboxError."""
        enforcer = self._enforcer
        io = CommandIO(self._command, enforcer.wall_meter.note_blocked_by_host)
        laps = Laps(io, enforcer, self._clock)
        try:
            enforcer.wall_meter.pair(self._command.pipes)
            if self._command.watchdog:
                enforcer.watchdog = Watchdog(self._command.watchdog)
                io.pipes.child_fds.append(os.dup(enforcer.watchdog.fd))
            io.prefill_stdin()

            self._start(io, laps)
            enforcer.schedule.start(self._clock.monotonic())
            io.connect_output((stdout, stderr), partial(enforcer.on_limit_exceeded, "output"))
            if self._command.on_running is not None:
                self._command.on_running(laps.start)
            done = self._supervise(io, laps, stop)

            io.pipes.close_write_fds()
            io.drain_output()
            crash_record = io.pipes.read_record()
            with laps.lock:
                enforcer.pause_meter.finish()
            stdout_truncated, stderr_truncated = io.output.truncated
            return msgspec.structs.replace(
                enforcer.build_result(done),
                stdout_truncated=stdout_truncated,
                stderr_truncated=stderr_truncated,
                crash_record=crash_record,
            )
        except ConnectionBroken as error:
            raise InitExited(str(error)) from error
        finally:
            with laps.lock:
                laps.is_over = True
            enforcer.wall_meter.pair(None)
            enforcer.close()
            io.pipes.close()

    def _start(self, io: CommandIO, laps: Laps) -> None:
        """Ask the init to start the process."""
        connection = self._sandbox.connection
        connection.set_timeout(_START_TIMEOUT_SECONDS)
        connection.send(*self._request, fds=io.pipes.child_fds)
        io.pipes.close_child_fds()
        io.watch(connection.socket.fileno(), lambda _: self._receive_frame(laps))
        if self._command.on_start is not None:
            self._command.on_start()

    def _supervise(self, io: CommandIO, laps: Laps, stop: threading.Event) -> DoneFrame:
        """Wait for the command's end. Most commands end before they need monitoring."""
        if not io.has_more_input and io.poll(self._fast_path_wait_ms):
            self._receive_frame(laps)
        if self._done is None:
            io.start_streaming()
        while self._done is None:
            timeout = self._enforcer.seconds_until_due(self._clock.monotonic())
            events = io.poll(math.ceil(timeout * 1000))
            with laps.lock:
                io.dispatch(events)
                self._enforcer.pause_meter.tick(timeout)
                if not laps.is_over:
                    self._enforcer.enforce(self._clock.monotonic(), stop)
        return self._done

    def _receive_frame(self, laps: Laps) -> None:
        """Handle the init's next frame: ``ready`` with the program's pidfd (skipped after a quick exit),
        or ``done``.
        """
        frame = self._sandbox.connection.recv()
        program = self._enforcer.program
        if frame.verb == b"ready" and len(frame.fds) == 1 and not program.has_started:
            program.attach(frame.fds.pop())
            return
        frame.close()
        self._done = parse_done_frame(frame)
        laps.is_over = True
