"""Runs one command in a sandbox and enforces its limits until its last process has exited.

The init shares the sandbox with untrusted code, so its replies are validated and its measurements are
capped.

The *init* is a sandbox's first process, which starts programs and moves files for the executor.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import math
import os
import resource
import select
import signal
import termios
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec

from accord import syscalls
from accord.core.model.errors import SandboxError, Starved
from accord.core.model.limits import Limits
from accord.linux_constants import F_GETPIPE_SZ, F_SETPIPE_SZ
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, CommandResult, OutputSink
from accord.sandbox.accounting.base import Meter, UsageTotal
from accord.sandbox.accounting.disk import INODE_OVERHEAD_BYTES, DiskUsage
from accord.sandbox.accounting.pauses import PauseMeter
from accord.sandbox.accounting.procfs import is_halted, kill_largest_descendant
from accord.sandbox.accounting.wall_time import WallMeter
from accord.sandbox.guest.frames import ConnectionBroken, SandboxFrame
from accord.sandbox.launch.bwrap import StartedSandbox
from accord.sandbox.launch.mounts import RUNTIME_DIR
from accord.sandbox.launch.spawner import MAX_STACK_BYTES

_POLL_INTERVAL_SECONDS = 0.02
"""The maximum delay before a killed program's timeout is noticed."""
_FAST_PATH_WAIT_MS = 25
"""How long to wait for a command to exit before monitoring starts. Most commands finish sooner."""
_FAST_PATH_WAIT_WITHOUT_CGROUP_MS = 5
"""Monitoring starts sooner without a cgroup, because only monitoring enforces the limits then."""
_SAMPLE_INTERVAL_SECONDS = 0.02
"""The usual time between two samples of a command's resource usage."""
_FAST_SAMPLE_INTERVAL_SECONDS = 0.005
"""The time between two samples at the start of a command that no cgroup limits."""
_WIPE_NOTHING = 0
_WIPE_EVERYTHING = 1
_WIPE_ALL_BUT_WORK_DIR = 2
_SLEEPING_CPU_SHARE = 0.1
"""A program that used less than this fraction of a CPU since the last sample is sampled less often,
if it is far from its limits. Each sample wakes this process, which would cost more than the program
itself.
"""
_MAX_MEMORY_BYTES_PER_SECOND = 4 << 30
_MAX_DISK_BYTES_PER_SECOND = 2 << 30
"""How fast one CPU is assumed to fill fresh memory and to write files."""
_MAX_MEMORY_OVERSHOOT_BYTES = 256 << 20
"""A command this far beyond its memory limit is killed as a whole, even with ``kills_largest_process``."""
_START_TIMEOUT_SECONDS = 30.0
_CPU_LIMIT_LEAD_SECONDS = 0.05
"""A program this close to its CPU limit gets this much more wall time, so that the CPU limit is reported."""
_CPU_BACKSTOP_FACTOR = 2
"""RLIMIT_CPU is this multiple of the CPU limit, so it only stops a program that this process fails
to stop. It counts timer ticks, which on a busy machine run ahead of the precise CPU time.
"""
_STARVED_MESSAGE = (
    "The machine was too busy to measure the program's time. Reduce its load, or executor.slots."
)
_DONE_FIELDS = 7
_KILL_TIMEOUT_SECONDS = 10.0
"""The sandbox is abandoned if a killed program has not exited after this long."""
_CHUNK_BYTES = 64 << 10
_PIPE_CAPACITY_BYTES = 256 << 10
"""The size of an enlarged pipe. It is used for long-running programs only: an unprivileged user has
64 MiB for the pipes of all slots.
"""
_INVALID_NUMBERS_MESSAGE = "The sandbox init reported invalid measurements."
_MAX_NUMBER_DIGITS = 15
"""The maximum length of the numbers that the init reports (microseconds, KiB or bytes)."""
FLUSH_SIGNAL = 63
"""The signal that asks an interpreter to flush its buffered output and exit (see
guest/runtime/usercustomize.py).
"""
_FLUSH_TIMEOUT_SECONDS = 0.2
_INIT_PROCESSES = 1
_CPU_COUNT = os.cpu_count() or 1
_PER_USER_RLIMITS = {resource.RLIMIT_SIGPENDING: 1024, resource.RLIMIT_MSGQUEUE: 200_000}
"""Queued signals and POSIX message queues are counted per uid, so all sandboxes of an unprivileged
executor share them.
"""


_RUNTIME_SCRIPTS = (f"{RUNTIME_DIR}/accord_program.py", f"{RUNTIME_DIR}/accord_tester.py")
"""The scripts that the fork server can run instead of main.py. The fork server is an init that starts
Python programs by forking its own interpreter.
"""
_STARTUP_ENV_PREFIXES = (
    "PATH",
    "HOME",
    "PYTHON",
    "LANG",
    "LC_",
    "LD_",
    "MALLOC_",
    "GLIBC_",
    "OMP_",
    "OPENBLAS_",
    "MKL_",
    "NPY_",
)
"""Environment variables that are read at startup by Python, or by numpy, which may be preloaded."""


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
        self._meter = meter
        self._clock = clock
        self._command = command
        self._argv_and_env = argv_and_env
        self.disk_usage: Sequence[DiskUsage] = ()
        """The most recent usage of the sandbox's writable directories."""
        self._limits = command.limits
        self._wall_meter = WallMeter(sandbox.pid, cpus, command.limits.wall)
        self._pause_meter = PauseMeter(clock)
        self._has_cgroup = has_cgroup
        self._fast_path_wait_ms = (
            _FAST_PATH_WAIT_MS if has_cgroup else _FAST_PATH_WAIT_WITHOUT_CGROUP_MS
        )
        self._first_sample_delay = (
            _SAMPLE_INTERVAL_SECONDS if has_cgroup else _FAST_SAMPLE_INTERVAL_SECONDS
        )
        self._wipe_mode = _WIPE_NOTHING
        """Which files the sandbox's init process may delete after the command."""
        if command.is_last and not sandbox.disk_meter.is_on_data_disk:
            self._wipe_mode = _WIPE_ALL_BUT_WORK_DIR if reuses_files else _WIPE_EVERYTHING
        self._preloaded_bytes = 0
        """Memory that the program inherits from the fork server. It counts as the program's own."""
        self._pidfd = -1
        self._started_at = 0.0
        self._next_sample_at = 0.0
        self._sampled_at = 0.0
        self._cpu_count = len(cpus)
        self._seconds_to_limit = 0.0
        """The least time in which the program could get from the last sample to a limit other than wall."""
        self._sampled_cpu: float | None = None
        self._killed_at: float | None = None
        self._dying_pid: int | None = None
        """The process that was killed for the memory limit, until it has released its memory."""
        self._flush_deadline: float | None = None
        self._stopped = False
        self._wall_at_kill = 0.0
        self._exceeded_limits: set[str] = set()
        self._done_frame: SandboxFrame | None = None
        self._poll = select.poll()
        self._handlers: dict[int, Callable[[int], None]] = {}
        self._lap_lock = threading.Lock()
        """Keeps ``_start_lap``, which another thread calls, from running at the same time as the
        supervision loop.
        """
        self._lap_peak_memory = 0
        self._is_over = False

    def __call__(
        self, stdout: OutputSink, stderr: OutputSink, stop: threading.Event
    ) -> CommandResult:
        """Run the command. Raises InitExited if the connection to the init breaks, or SandboxError."""
        if self._command.pipes is None:
            return self._run(stdout, stderr, stop)
        with self._wall_meter.interacting(self._command.pipes):
            return self._run(stdout, stderr, stop)

    def _run(self, stdout: OutputSink, stderr: OutputSink, stop: threading.Event) -> CommandResult:
        pipes = _Pipes(self._command)
        try:
            feeder = (
                _StdinFeeder(
                    pipes, self._poll, self._handlers, self._wall_meter.note_blocked_by_host
                )
                if pipes.stdin >= 0
                else None
            )
            self._start(pipes)
            self._started_at = self._sampled_at = self._clock.monotonic()
            self._next_sample_at = self._started_at + self._first_sample_delay
            output = _OutputLimiter(self._limits.output, self._on_output_exceeded)
            sinks = output.wrap(stdout), output.wrap(stderr)
            if self._command.on_running is not None:
                self._command.on_running(partial(self._start_lap, pipes, output, sinks))
            if pipes.stdin >= 0 or not self._wait_for_quick_exit():
                self._watch_output(pipes, sinks)
                if feeder:
                    feeder.start()
                while self._done_frame is None:
                    self._poll_once(stop)
            pipes.close_write_fds()
            self._drain_output(pipes, sinks)
            return self._build_result(output, pipes.read_record())
        except ConnectionBroken as error:
            raise InitExited(str(error)) from error
        finally:
            with self._lap_lock:
                self._is_over = True
            if self._pidfd >= 0:
                os.close(self._pidfd)
            pipes.close()

    def _start_lap(
        self, pipes: _Pipes, output: _OutputLimiter, sinks: Sequence[OutputSink], limits: Limits
    ) -> CommandResult | None:
        """Give the running program new limits that count from now, and return its usage so far.

        This serves a long-lived program that handles one task after another. Return None if it has
        ended or exceeded a limit.
        """
        with self._lap_lock:
            if self._is_over or self._done_frame is not None:
                return None
            self._drain_output(pipes, sinks)
            self._wall_meter.request_sample()
            self._sample_usage(self._clock.monotonic())
            if self._exceeded_limits or self._killed_at is not None:
                self._kill()
                return None
            cpu = self._sampled_cpu or 0.0
            wall = self._wall_meter.last_charged
            self._limits = msgspec.structs.replace(
                self._limits, cpu=cpu + limits.cpu, wall=wall + limits.wall
            )
            self._wall_meter.set_limit(self._limits.wall)
            self._next_sample_at = self._sampled_at + self._first_sample_delay
            output.remaining_bytes = limits.output
            peak_memory, self._lap_peak_memory = self._lap_peak_memory, 0
            return CommandResult(
                wall_time=wall,
                cpu_time=cpu,
                peak_memory=peak_memory,
                disturbed_seconds=self._pause_meter.reset(),
            )

    @property
    def wiped(self) -> bool:
        """True if the init reports that it has deleted the sandbox's files, except those kept for the
        next test case.
        """
        return self._done_frame is not None and self._done_frame.fields[3] == b"1"

    def _start(self, pipes: _Pipes) -> None:
        """Ask the init to start the process."""
        command = self._command
        # This request is parsed by guest/init.py and guest/native_init.c; keep the three in sync.
        has_fd_3 = command.record_crash or command.responses is not None
        header = b"%d %d %d %d %d %d" % (
            len(command.argv),
            len(command.env),
            self._wipe_mode,
            has_fd_3,
            self._fast_path_wait_ms - 1,
            self._limits.file,
        )
        connection = self._sandbox.connection
        connection.set_timeout(_START_TIMEOUT_SECONDS)
        verb = b"run"
        if _can_use_fork_server(command, self._sandbox.fork_server_env):
            verb = b"fork"
            self._preloaded_bytes = self._sandbox.preloaded_bytes if self._has_cgroup else 0
        rlimits = _encode_rlimits(self._limits, self._has_cgroup)
        connection.send(verb, header, *self._argv_and_env, *rlimits, fds=pipes.child_fds)
        pipes.close_child_fds()
        self._register_handler(connection.socket.fileno(), self._receive_frame)
        if command.on_start is not None:
            command.on_start()

    def _wait_for_quick_exit(self) -> bool:
        """Wait briefly, and return whether the command has finished before it needed monitoring."""
        if self._poll.poll(self._fast_path_wait_ms):
            self._receive_frame(-1)
        return self._done_frame is not None

    def _watch_output(self, pipes: _Pipes, sinks: Sequence[OutputSink]) -> None:
        for stream, sink in zip(pipes.output_fds, sinks, strict=True):
            _enlarge_pipe(stream)
            self._register_handler(stream, partial(self._read_output, sink))

    def _register_handler(self, fd: int, handler: Callable[[int], None]) -> None:
        self._handlers[fd] = handler
        self._poll.register(fd, select.POLLIN)

    def _poll_once(self, stop: threading.Event) -> None:
        timeout = self._poll_timeout(self._clock.monotonic())
        events = self._poll.poll(math.ceil(timeout * 1000))
        with self._lap_lock:
            for fd, _ in events:
                handler = self._handlers.get(fd)
                if handler is not None:
                    handler(fd)
            self._pause_meter.tick(timeout)
            if self._done_frame is None:
                self._enforce_limits(self._clock.monotonic(), stop)

    def _poll_timeout(self, now: float) -> float:
        if self._killed_at is not None or self._flush_deadline is not None:
            return _POLL_INTERVAL_SECONDS
        return max(0.0, self._next_sample_at - now)

    def _enforce_limits(self, now: float, stop: threading.Event) -> None:
        if self._killed_at is not None:
            if now - self._killed_at > _KILL_TIMEOUT_SECONDS:
                if self._wall_meter.is_starved:
                    raise Starved(_STARVED_MESSAGE)
                raise SandboxError("A killed program did not exit.")
            return
        if stop.is_set():
            self._stopped = True
            self._kill()
        elif self._flush_deadline is not None:
            if now >= self._flush_deadline:
                self._kill()
        elif now >= self._next_sample_at:
            self._sample_usage(now)

    def _sample_usage(self, now: float) -> None:
        samples_slowly = self._has_cgroup or now - self._started_at >= _SAMPLE_INTERVAL_SECONDS * 10
        cpu_before = self._sampled_cpu or 0.0
        self._check_usage()
        interval = _SAMPLE_INTERVAL_SECONDS if samples_slowly else _FAST_SAMPLE_INTERVAL_SECONDS
        cpu_used = (self._sampled_cpu or 0.0) - cpu_before
        if self._has_cgroup and cpu_used < _SLEEPING_CPU_SHARE * (now - self._sampled_at):
            # Exceeding a limit is still noticed within one ordinary interval.
            longest = min(interval + self._seconds_to_limit, self._wall_meter.seconds_until_due)
            interval = max(interval, longest)
        self._sampled_at = now
        self._next_sample_at = now + interval

    def _check_usage(self) -> None:
        # no process has run since the last sample
        if self._sampled_cpu is not None and self._meter.is_idle():
            # A measurement that ran in the background may have ended since.
            if self._sandbox.disk_meter.is_on_data_disk and self._measure_disk(fresh=False)[2]:
                self._on_limit_exceeded("disk")
            else:
                self._enforce_wall_limit(self._sampled_cpu)
            return
        file_bytes, shm_bytes, over_disk_limit = self._measure_disk(fresh=False)
        if self._dying_pid is not None and is_halted(self._dying_pid):
            self._dying_pid = None
        sample = self._meter.sample(
            file_bytes if self._sandbox.disk_meter.in_memory else 0, shm_bytes
        )
        self._sampled_cpu = sample.cpu
        free_memory = self._limits.memory - sample.memory - self._preloaded_bytes
        seconds_on_one_cpu = min(
            self._limits.cpu - sample.cpu,
            free_memory / _MAX_MEMORY_BYTES_PER_SECOND,
            (self._limits.disk - file_bytes) / _MAX_DISK_BYTES_PER_SECOND,
        )
        self._seconds_to_limit = seconds_on_one_cpu / self._cpu_count
        self._lap_peak_memory = max(self._lap_peak_memory, sample.memory)
        over_memory_limit = free_memory < 0
        if self._command.kills_largest_process and -_MAX_MEMORY_OVERSHOOT_BYTES < free_memory < 0:
            self._kill_largest_process()
            over_memory_limit = False
        if over_disk_limit:
            self._on_limit_exceeded("disk")
        elif sample.out_of_memory or over_memory_limit:
            self._on_limit_exceeded("memory")
        elif sample.cpu >= self._limits.cpu * self._command.overtime:
            self._on_limit_exceeded("cpu")
        elif sample.processes > self._limits.processes:  # if the kernel does not limit them
            self._on_limit_exceeded("processes")
        else:
            self._enforce_wall_limit(sample.cpu)

    def _kill_largest_process(self) -> None:
        self._exceeded_limits.add("memory")
        if self._dying_pid is None:
            self._dying_pid = kill_largest_descendant(self._sandbox.pid)

    def _enforce_wall_limit(self, cpu: float) -> None:
        charged = self._wall_meter.sample_if_due(cpu)
        wall_limit, cpu_limit = (
            limit * self._command.overtime for limit in (self._limits.wall, self._limits.cpu)
        )
        # Extend the limit by the time that the machine was paused, so that a hung program still exceeds
        # it and gets its verdict.
        wall_limit += self._pause_meter.paused_seconds
        if cpu + _CPU_LIMIT_LEAD_SECONDS >= cpu_limit:
            wall_limit += _CPU_LIMIT_LEAD_SECONDS
        if self._wall_meter.is_starved:
            self._kill()
        elif charged is not None and charged >= wall_limit and not self._has_unread_request():
            self._wall_at_kill = charged
            self._on_limit_exceeded("wall")

    def _has_unread_request(self) -> bool:
        """Return whether the program is a fork of the init that has not read its start request yet.

        Such a fork reads the request from the init's socket. It must not be killed before then, or
        the init would exit too.
        """
        has_started = self._pidfd >= 0 and self._sandbox.fork_server_env is not None
        return has_started and bool(
            _count_bytes(self._sandbox.connection.socket.fileno(), termios.TIOCOUTQ)
        )

    def _measure_disk(self, *, fresh: bool) -> tuple[int, int, bool]:
        """Return (bytes in the work directory and /tmp, bytes in /dev/shm, whether the disk limit is
        exceeded).

        The number of files also counts against the limit. A program that fills the work directory or /tmp
        gets ENOSPC and may continue.
        """
        work, tmp, shm = self.disk_usage = self._sandbox.disk_meter.measure(
            self._sandbox.root_fds, fresh=fresh
        )
        if work.full or tmp.full:
            self._exceeded_limits.add("disk")
        used_bytes = work.used_bytes + tmp.used_bytes
        file_count = work.file_count + tmp.file_count + shm.file_count
        return (
            used_bytes,
            shm.used_bytes,
            max(used_bytes, file_count * INODE_OVERHEAD_BYTES) > self._limits.disk,
        )

    def _on_limit_exceeded(self, limit: str) -> None:
        self._exceeded_limits.add(limit)
        self._wall_meter.note_killed()
        if limit in ("cpu", "wall") and self._command.record_crash and self._pidfd >= 0:
            self._flush_deadline = self._clock.monotonic() + _FLUSH_TIMEOUT_SECONDS
            self._send_signal(FLUSH_SIGNAL)
        else:
            self._kill()

    def _on_output_exceeded(self) -> None:
        self._on_limit_exceeded("output")

    def _kill(self) -> None:
        """Kill the program. The init then kills the remaining processes and sends ``done``."""
        if self._killed_at is None:
            self._killed_at = self._clock.monotonic()
            self._wall_meter.note_killed()
            if self._pidfd >= 0:  # otherwise it is killed when the pidfd arrives
                self._send_signal()

    def _send_signal(self, signum: int = signal.SIGKILL) -> None:
        try:
            syscalls.pidfd_send_signal(self._pidfd, signum)
        except ProcessLookupError:
            return
        except OSError as error:
            raise SandboxError("The sandbox init sent an invalid pidfd for the program.") from error

    def _read_output(self, sink: OutputSink, fd: int) -> None:
        data = _read_nonblocking(fd)
        if data:
            if len(data) == _CHUNK_BYTES and _was_full(fd):
                self._wall_meter.note_blocked_by_host()
            sink(data)
        elif data is not None:
            self._unregister_handler(fd)

    def _unregister_handler(self, fd: int) -> None:
        self._poll.unregister(fd)
        del self._handlers[fd]

    def _receive_frame(self, _: int) -> None:
        """Handle the init's next frame: ``ready`` with the program's pidfd (skipped after a quick exit),
        or ``done``.
        """
        frame = self._sandbox.connection.recv()
        if frame.verb == b"ready" and len(frame.fds) == 1 and self._pidfd < 0:
            self._pidfd = frame.fds.pop()
            self._wall_meter.note_started(self._pidfd)
            if self._killed_at is not None:
                self._send_signal()
            return
        frame.close()
        if frame.verb != b"done" or len(frame.fields) != _DONE_FIELDS:
            raise SandboxError("The sandbox init sent an invalid response.")
        self._done_frame = frame

    def _drain_output(self, pipes: _Pipes, sinks: Sequence[OutputSink]) -> None:
        """Read what remains in the pipes after their writers have exited. Never blocks."""
        for stream, sink in zip(pipes.output_fds, sinks, strict=True):
            while data := _read_nonblocking(stream):
                sink(data)
                # A program with network access may have passed the pipe to a process that still writes.
                if len(data) < _CHUNK_BYTES or "output" in self._exceeded_limits:
                    break

    def _build_result(self, output: _OutputLimiter, record: bytes) -> CommandResult:
        with self._lap_lock:
            self._pause_meter.tick()
        file_bytes, _, over_disk_limit = self._measure_disk(fresh=True)
        total = self._meter.finish()
        if self._done_frame is None:
            raise SandboxError("The sandbox init did not respond.")
        started_at, ended_at, leader_active = (
            _parse_number(field) / 1e6 for field in self._done_frame.fields[4:]
        )
        elapsed = min(self._wall_meter.elapsed, max(0.0, ended_at - started_at))
        status, cpu, peak_memory = self._resolve_usage(self._done_frame, total, elapsed)
        wall = self._wall_at_kill or self._wall_meter.finish(
            started_at, ended_at, leader_active, cpu
        )
        is_undecidable = self._wall_meter.is_undecidable and self._killed_at is None
        if self._wall_meter.is_starved or (is_undecidable and cpu < self._limits.cpu):
            raise Starved(_STARVED_MESSAGE)
        if wall >= self._limits.wall:
            self._exceeded_limits.add("wall")
        code = _exit_code(status)
        if code == -FLUSH_SIGNAL and self._exceeded_limits:
            code = -signal.SIGKILL  # the program had no handler, so report an ordinary kill
        if over_disk_limit:
            self._exceeded_limits.add("disk")
        elif total.out_of_memory:
            self._exceeded_limits.add("memory")
        if cpu >= self._limits.cpu:
            self._exceeded_limits.add("cpu")
        if code == -signal.SIGXFSZ or self._has_truncated_file(file_bytes, code):
            self._exceeded_limits.add("file")
        if code != 0 and not self._stopped and total.hit_process_limit:
            self._exceeded_limits.add("processes")
        limit = _limit_to_report(self._exceeded_limits)
        if limit == "wall" and wall < self._limits.wall + self._pause_meter.paused_seconds:
            raise Starved("The machine was paused, so the program's time could not be measured.")
        return CommandResult(
            exit_code=code if code >= 0 else None,
            signal=-code if code < 0 else None,
            wall_time=wall,
            cpu_time=cpu,
            peak_memory=peak_memory,
            processes=total.processes,
            bytes_written=total.written_bytes,
            limit=limit,
            killed=self._stopped,
            disturbed_seconds=self._pause_meter.reset(),
            was_stopped=self._wall_meter.was_stopped,
            saw_oom_kill=total.saw_oom_kill,
            stdout_truncated=output.truncated[0],
            stderr_truncated=output.truncated[1],
            crash_record=record,
        )

    def _has_truncated_file(self, used_bytes: int, exit_code: int) -> bool:
        """Return whether a process hit the file size limit, even if the program has hidden that failure."""
        max_bytes = self._limits.file
        if exit_code != 0:
            return self._largest_file_size() >= max_bytes
        may_have_one = used_bytes > max_bytes or self._sandbox.disk_meter.is_on_data_disk
        return max_bytes > 0 and may_have_one and self._largest_file_size() == max_bytes + 1

    def _largest_file_size(self) -> int:
        """Return the size of the largest file that the program can have written. Inputs may be larger."""
        self._sandbox.connection.send(b"largest", b"%d" % (self._limits.file + 1))
        response = self._sandbox.connection.recv()
        response.close()
        return _parse_number(response.fields[0]) if response.fields else 0

    def _resolve_usage(
        self, done: SandboxFrame, total: UsageTotal, wall: float
    ) -> tuple[int, float, int]:
        """Return (wait status, CPU seconds, peak bytes). The init's CPU time is capped at what is
        physically possible.
        """
        status, cpu_micros, max_rss_kib = map(_parse_number, done.fields[:3])
        max_cpu = (wall + 1.0) * _CPU_COUNT
        cpu = total.cpu if total.cpu is not None else min(cpu_micros / 1e6, max_cpu)
        cpu = max(cpu, total.sampled_cpu)
        peak_memory = max(total.peak_memory, min(max_rss_kib * 1024, total.max_peak_memory))
        peak_memory += self._preloaded_bytes
        if not self._has_cgroup or not peak_memory:  # a cgroup may miss a very short program
            peak_memory = max(peak_memory, max_rss_kib * 1024)
        return status, cpu, max(0, peak_memory)


_LIMIT_PRIORITY = ("memory", "output", "file", "disk", "processes", "cpu", "wall")
"""If several limits were exceeded, the first of these is reported."""


def _limit_to_report(exceeded: set[str]) -> str | None:
    return min(exceeded, key=_LIMIT_PRIORITY.index, default=None)


def _parse_number(field: bytes) -> int:
    """Parse a number from the init. Raises SandboxError unless it is a decimal integer of plausible
    length.
    """
    if not field.isdigit() or len(field) > _MAX_NUMBER_DIGITS:
        raise SandboxError(_INVALID_NUMBERS_MESSAGE)
    return int(field)


def _exit_code(status: int) -> int:
    """Return the exit code, or the negated signal number. Raises SandboxError if the wait status is
    neither.
    """
    try:
        return os.waitstatus_to_exitcode(status)
    except (ValueError, OverflowError) as error:
        raise SandboxError(_INVALID_NUMBERS_MESSAGE) from error


def _can_use_fork_server(command: Command, server_env: Mapping[str, str] | None) -> bool:
    """Return whether a fork of the running Python would behave like a new interpreter started for this
    command.
    """
    script = command.argv[1] if command.argv[0] == "python3" and command.argv[1:] else ""
    is_supported = script == "main.py" or script in _RUNTIME_SCRIPTS
    if not is_supported or command.fresh_interpreter:
        return False
    startup_env = {
        name: value for name, value in command.env.items() if name.startswith(_STARTUP_ENV_PREFIXES)
    }
    return startup_env.pop("PYTHONPATH", RUNTIME_DIR) == RUNTIME_DIR and startup_env == server_env


@functools.lru_cache
def _encode_rlimits(limits: Limits, has_cgroup: bool) -> tuple[bytes, ...]:  # noqa: FBT001 - cache key
    """Return ``number soft hard`` for each rlimit. They apply to each process separately."""
    cpu_seconds = math.ceil(limits.cpu * _CPU_BACKSTOP_FACTOR) + 1
    stack_bytes = min(limits.memory, MAX_STACK_BYTES)
    # The kernel caps a uid's in-flight descriptors (SCM_RIGHTS) at the sender's RLIMIT_NOFILE. Ours
    # must be higher than the program's, or the program could stop us from sending any.
    open_files = min(limits.open_files, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2)
    # The extra byte tells a truncated file from one that has exactly the allowed size.
    file_bytes = limits.file + 1 if limits.file else 0
    rlimits = {
        **{number: (limit, limit) for number, limit in _PER_USER_RLIMITS.items()},
        resource.RLIMIT_CPU: (cpu_seconds, cpu_seconds + 1),
        resource.RLIMIT_FSIZE: (file_bytes, file_bytes),
        resource.RLIMIT_NOFILE: (open_files, open_files),
        # Contest programs raise the soft limit. That is safe: the stack counts as memory.
        resource.RLIMIT_STACK: (stack_bytes, resource.getrlimit(resource.RLIMIT_STACK)[1]),
        resource.RLIMIT_CORE: (0, 0),
    }
    if not has_cgroup:  # a cgroup does this better: RLIMIT_NPROC also counts other containers
        processes = limits.processes + _INIT_PROCESSES
        rlimits[resource.RLIMIT_NPROC] = (processes, processes)
    return tuple(b"%d %d %d" % (number, soft, hard) for number, (soft, hard) in rlimits.items())


def _read_nonblocking(fd: int) -> bytes | None:
    """Return the available bytes: empty at EOF, None if the read would block."""
    try:
        return os.read(fd, _CHUNK_BYTES)
    except BlockingIOError:
        return None


def _count_bytes(fd: int, request: int) -> int:
    return int.from_bytes(fcntl.ioctl(fd, request, bytes(4)), "little")


def _was_full(pipe: int) -> bool:
    """Return whether a pipe was about full before a chunk was read from it."""
    capacity = fcntl.fcntl(pipe, F_GETPIPE_SZ)
    return _count_bytes(pipe, termios.FIONREAD) + 2 * _CHUNK_BYTES > capacity


class _OutputLimiter:
    """Applies one byte limit to stdout and stderr combined, and drops the excess."""

    def __init__(self, max_bytes: int, on_exceeded: Callable[[], None]) -> None:
        self.remaining_bytes = max_bytes
        self._on_exceeded = on_exceeded
        self.truncated: list[bool] = []

    def wrap(self, sink: OutputSink) -> OutputSink:
        index = len(self.truncated)
        self.truncated.append(False)

        def write(data: bytes) -> None:
            allowed = data[: self.remaining_bytes]
            self.remaining_bytes -= len(allowed)
            if allowed:
                sink(allowed)
            if len(allowed) < len(data):
                self.truncated[index] = True
                self._on_exceeded()

        return write


class _Pipes:
    """The pipes of one command.

    Unless stdin is a sealed memfd, it is copied through a pipe: the program could reopen a file for
    writing.
    """

    def __init__(self, command: Command) -> None:
        source = command.stdin
        stdout, stdout_write = os.pipe()
        stderr, stderr_write = os.pipe()
        self.output_fds = (stdout, stderr)
        self.child_fds = [stdout_write, stderr_write]
        self._write_fds = [stderr_write] if command.pipes else [stdout_write, stderr_write]
        """The write ends of the output pipes, which are kept open while the command runs. Otherwise
        the command's exit would wake this process twice: with their EOF, and with the init's
        response.
        """
        self.stdin_source = -1 if source is None else source
        self.stdin = -1
        child_pipes = self.child_fds[:]
        if command.pipes:
            os.close(stdout_write)  # stdout goes to the caller's pipe instead
            child_pipes = self.child_fds = [*map(os.dup, command.pipes), stderr_write]
        elif source is not None and syscalls.is_sealed(source):
            self.child_fds.insert(0, os.dup(source))
        elif source is not None:
            stdin_read, self.stdin = os.pipe()
            child_pipes = self.child_fds = [stdin_read, stdout_write, stderr_write]
            os.set_blocking(self.stdin, False)
        # Opening /dev/stdin etc. reopens the pipe, maybe as another user. A kernel that refuses this mode
        # gets no other users (see launch/landlock.py).
        with contextlib.suppress(PermissionError):
            for pipe in child_pipes:
                os.fchmod(pipe, 0o666)
        self._record_fd = -1
        if command.record_crash:
            # Non-blocking, because the pipe is read only after the program has exited.
            self._record_fd, record_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
            self.child_fds.append(record_write)
        elif command.responses is not None:
            self.child_fds.append(os.dup(command.responses))
        for stream in self.output_fds:
            os.set_blocking(stream, False)

    def read_record(self) -> bytes:
        """Return what the program wrote to descriptor 3. Call it after the program has exited."""
        return (_read_nonblocking(self._record_fd) or b"") if self._record_fd >= 0 else b""

    def close_child_fds(self) -> None:
        """Close this process's copies of the child's ends, except those of its output pipes."""
        while self.child_fds:
            if (fd := self.child_fds.pop()) not in self._write_fds:
                os.close(fd)

    def close_write_fds(self) -> None:
        """Close this process's write ends of the output pipes. Call ``close_child_fds`` first."""
        while self._write_fds:
            os.close(self._write_fds.pop())

    def close_stdin(self) -> None:
        """Send EOF to the command. Never closes twice, because another thread may have reused the
        descriptor number.
        """
        if self.stdin >= 0:
            os.close(self.stdin)
            self.stdin = -1

    def close(self) -> None:
        self.close_child_fds()
        self.close_write_fds()
        self.close_stdin()
        for stream in (*self.output_fds, self._record_fd):
            if stream >= 0:
                os.close(stream)


class _StdinFeeder:
    """Copies the input into the command's stdin pipe as fast as the command reads it."""

    def __init__(
        self,
        pipes: _Pipes,
        poll: select.poll,
        handlers: dict[int, Callable[[int], None]],
        on_backlog: Callable[[], None],
    ) -> None:
        self._on_backlog = on_backlog
        self._pipes = pipes
        self._source = pipes.stdin_source
        self._target = pipes.stdin
        self._poll = poll
        self._handlers = handlers
        self._pending = b""
        self._fill_pipe()
        if self._pending:
            _enlarge_pipe(self._target)
            self._copy_chunk()
            self._fill_pipe()

    def _fill_pipe(self) -> None:
        """Copy the available input until the pipe is full."""
        source = select.poll()
        source.register(self._source, select.POLLIN)
        while self._pipes.stdin >= 0 and not self._pending and source.poll(0):
            self._copy_chunk()

    def _copy_chunk(self) -> None:
        """Copy the next chunk, and buffer whatever does not fit into the pipe."""
        if not self._pending:
            self._pending = os.read(self._source, _CHUNK_BYTES)
            if not self._pending:
                self._pipes.close_stdin()
                return
        try:
            self._pending = self._pending[os.write(self._target, self._pending) :]
        except BlockingIOError:
            return
        except BrokenPipeError:  # the program has closed its stdin
            self._pipes.close_stdin()

    def start(self) -> None:
        if self._pipes.stdin >= 0:
            self._handlers[self._source] = self._handlers[self._target] = self._on_ready
            self._register_next()

    def _on_ready(self, fd: int) -> None:
        self._poll.unregister(fd)
        if fd == self._target and not _count_bytes(fd, termios.FIONREAD):
            # The program has emptied the pipe while more input was ready, so it may be waiting for this
            # process.
            self._on_backlog()
        self._copy_chunk()
        if self._pipes.stdin >= 0:
            self._register_next()
        else:
            del self._handlers[self._source], self._handlers[self._target]

    def _register_next(self) -> None:
        if self._pending:
            self._poll.register(self._target, select.POLLOUT)
        else:
            self._poll.register(self._source, select.POLLIN)


def _enlarge_pipe(pipe: int) -> None:
    """Raise a pipe's capacity, so that the program does not block while the executor is busy."""
    with contextlib.suppress(PermissionError):  # the user's pipe quota is used up
        fcntl.fcntl(pipe, F_SETPIPE_SZ, _PIPE_CAPACITY_BYTES)
