"""Samples a command's usage, enforces its limits, and decides which limit it exceeded."""

from __future__ import annotations

import math
import os
import signal
import sys
import termios
import threading
from collections.abc import Sequence

import msgspec

from accord.core.model.errors import MemoryShortage, SandboxError, Starved
from accord.core.model.limits import MIB, Limits
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, CommandResult, MemoryBudget
from accord.sandbox.accounting.base import Meter, UsageSample, UsageTotal
from accord.sandbox.accounting.disk import INODE_OVERHEAD_BYTES, DiskUsage
from accord.sandbox.accounting.pauses import PauseMeter
from accord.sandbox.accounting.procfs import kill_descendants, pause_descendants
from accord.sandbox.accounting.supervisor import SupervisorMeter
from accord.sandbox.accounting.wall_time import WallMeter
from accord.sandbox.command.io import count_bytes
from accord.sandbox.command.program import FLUSH_SIGNAL, Program
from accord.sandbox.command.protocol import DoneFrame, ask_largest_file_size
from accord.sandbox.command.watchdog import Watchdog
from accord.sandbox.launch.bwrap import StartedSandbox
from accord.system.cgroups import read_available_memory

_POLL_INTERVAL_SECONDS = 0.02
"""The maximum delay before a killed program's timeout is noticed."""
_SAMPLE_INTERVAL_SECONDS = 0.02
"""The usual time between two samples of a command's resource usage."""
_FAST_SAMPLE_INTERVAL_SECONDS = 0.005
"""The time between two samples at the start of a command that no cgroup limits, and near the memory limit."""
_SLEEPING_CPU_SHARE = 0.1
"""A program that used less than this fraction of a CPU since the last sample is sampled less often,
if it is far from its limits. Each sample wakes this process, which would cost more than the program
itself.
"""
_MAX_MEMORY_BYTES_PER_SECOND = 4 << 30
_MAX_DISK_BYTES_PER_SECOND = 2 << 30
"""How fast one CPU is assumed to fill fresh memory and to write files."""
_MIN_SPARE_MEMORY_BYTES = 256 * MIB
"""A program may exceed its reserved memory while this much is available. The others grow meanwhile."""
_CPU_LIMIT_LEAD_SECONDS = 0.05
"""A program this close to its CPU limit gets this much more wall time, so that the CPU limit is reported."""
_STARVED_MESSAGE = (
    "The machine was too busy to measure the program's time. Reduce its load, or executor.slots."
)
_UNLIMITED_BUDGET = MemoryBudget(sys.maxsize, sys.maxsize)
_CPU_COUNT = os.cpu_count() or 1
_LIMIT_PRIORITY = ("memory", "output", "file", "disk", "processes", "cpu", "wall")
"""If several limits were exceeded, the first of these is reported."""


class _SampleSchedule:
    """Decides when a command's usage is sampled next."""

    def __init__(self, *, has_cgroup: bool) -> None:
        self._has_cgroup = has_cgroup
        self._started_at = 0.0
        self._sampled_at = 0.0
        self.next_at = 0.0
        self.seconds_to_limit = 0.0
        """The least time in which the program could get from the last sample to a limit other than wall."""
        self.seconds_to_memory_limit = math.inf
        """The same for memory, if the kernel would not stop the program in time."""

    def start(self, now: float) -> None:
        self._started_at = self._sampled_at = now
        self.sample_soon()

    def sample_soon(self) -> None:
        delay = _SAMPLE_INTERVAL_SECONDS if self._has_cgroup else _FAST_SAMPLE_INTERVAL_SECONDS
        self.next_at = self._sampled_at + delay

    def note_sample(self, now: float, cpu_used: float, wall_meter: WallMeter) -> None:
        """Plan the next sample. ``cpu_used`` is the CPU time in seconds since the one before."""
        samples_slowly = self._has_cgroup or now - self._started_at >= _SAMPLE_INTERVAL_SECONDS * 10
        interval = _SAMPLE_INTERVAL_SECONDS if samples_slowly else _FAST_SAMPLE_INTERVAL_SECONDS
        if self._has_cgroup and cpu_used < _SLEEPING_CPU_SHARE * (now - self._sampled_at):
            # Exceeding a limit is still noticed within one ordinary interval.
            longest = min(interval + self.seconds_to_limit, wall_meter.seconds_until_due)
            interval = max(interval, longest)
        interval = min(interval, max(_FAST_SAMPLE_INTERVAL_SECONDS, self.seconds_to_memory_limit))
        self._sampled_at = now
        self.next_at = now + interval


class LimitEnforcer:
    """Keeps one command within its limits. Not thread-safe."""

    def __init__(
        self,
        sandbox: StartedSandbox,
        meter: Meter,
        clock: Clock,
        command: Command,
        *,
        cpus: Sequence[int],
        has_cgroup: bool,
        is_fork: bool,
    ) -> None:
        self._sandbox = sandbox
        self._meter = meter
        self._supervisor_meter = SupervisorMeter(sandbox.supervisor_pid)
        self._command = command
        self._limits = command.limits
        self._cpu_count = len(cpus)
        self._has_cgroup = has_cgroup
        self._imported_bytes = sandbox.imported_bytes if is_fork else 0
        self._cached_bytes = sandbox.cached_bytes if is_fork else 0

        self.wall_meter = WallMeter(sandbox.pid, cpus, command.limits.wall)
        self.pause_meter = PauseMeter(clock)
        self.program = Program(clock, self.wall_meter)
        self.watchdog: Watchdog | None = None
        self.schedule = _SampleSchedule(has_cgroup=has_cgroup)
        self.disk_usage: Sequence[DiskUsage] = ()
        """The most recent usage of the sandbox's writable directories."""

        self._sampled_cpu: float | None = None
        self._peak_memory = 0
        """The highest sample since the limits were last renewed."""
        self._stopped = False
        self._exceeded_budget = False
        self._is_memory_short = False
        self._wall_at_kill = 0.0
        self._exceeded_limits: set[str] = set()

    def close(self) -> None:
        self.program.close()
        if self.watchdog:
            self.watchdog.close()

    def seconds_until_due(self, now: float) -> float:
        """Return how long the caller may wait before it calls ``enforce``."""
        if self.program.was_killed or self.program.is_flushing:
            return _POLL_INTERVAL_SECONDS
        return max(0.0, self.schedule.next_at - now)

    def enforce(self, now: float, stop: threading.Event) -> None:
        """Stop the program if it must be. Raises Starved or SandboxError if a killed one does not exit."""
        if self.program.was_killed:
            if self.program.has_outlived_kill(now):
                if self.wall_meter.is_starved:
                    raise Starved(_STARVED_MESSAGE)
                raise SandboxError("A killed program did not exit.")
        elif stop.is_set():
            self._stopped = True
            self.program.kill()
        elif self.program.is_flushing:
            self.program.kill_if_flush_is_overdue(now)
        elif now >= self.schedule.next_at:
            self._sample_usage(now)

    def renew(self, limits: Limits, now: float, *, is_exact: bool) -> CommandResult | None:
        """Grant the time of ``limits`` from now on, and return the usage so far.

        If the program has exceeded a limit, kill it and return None.
        """
        if is_exact:
            self.wall_meter.request_sample()
        self._sample_usage(now)
        if self._exceeded_limits or self.program.was_killed:
            self.program.kill()
            return None
        cpu = self._sampled_cpu or 0.0
        wall = self.wall_meter.last_charged if is_exact else self.wall_meter.max_charged
        self._limits = msgspec.structs.replace(
            self._limits, cpu=cpu + limits.cpu, wall=wall + limits.wall
        )
        self.wall_meter.set_limit(self._limits.wall)
        self.schedule.sample_soon()
        peak_memory, self._peak_memory = self._peak_memory, 0
        return CommandResult(
            wall_time=wall,
            cpu_time=cpu,
            peak_memory=peak_memory,
            disturbed_seconds=self.pause_meter.reset(),
        )

    def _sample_usage(self, now: float) -> None:
        cpu_before = self._sampled_cpu or 0.0
        self._check_usage()
        self.schedule.note_sample(now, (self._sampled_cpu or 0.0) - cpu_before, self.wall_meter)

    def _check_usage(self) -> None:
        # No process has run since the last sample.
        if self._sampled_cpu is not None and self._meter.is_idle():
            # A measurement that ran in the background may have ended since.
            if self._sandbox.disk_meter.is_on_data_disk and self._measure_disk(fresh=False)[2]:
                self.on_limit_exceeded("disk")
            else:
                self._enforce_wall_limit(self._sampled_cpu)
            return

        file_bytes, shm_bytes, over_disk_limit = self._measure_disk(fresh=False)
        in_memory = self._sandbox.disk_meter.in_memory
        sample = self._meter.sample(file_bytes if in_memory else 0, shm_bytes)
        if in_memory and self._is_over_limit_by_shared_memory(sample):
            sample = self._discount_changed_files(sample, file_bytes)
            file_bytes, _, over_disk_limit = self._measure_disk(fresh=False)
        memory_file_bytes = file_bytes if in_memory else 0
        cpu = self._sampled_cpu = sample.cpu + self._supervisor_meter.read_seconds()

        # Tell the schedule how soon the program could reach a limit.
        free_memory = self._compute_free_memory(sample)
        seconds_on_one_cpu = min(
            self._limits.cpu - cpu,
            free_memory / _MAX_MEMORY_BYTES_PER_SECOND,
            (self._limits.disk - file_bytes) / _MAX_DISK_BYTES_PER_SECOND,
        )
        self.schedule.seconds_to_limit = seconds_on_one_cpu / self._cpu_count

        self._peak_memory = max(self._peak_memory, sample.memory)
        budget = self._command.memory_budget or _UNLIMITED_BUDGET
        free_budget = budget.maximum - sample.memory - memory_file_bytes
        free_reserved = budget.reserved - sample.memory
        # Only samples enforce these. A cgroup would also stop the program soon after its own limit.
        headroom = min(free_budget, free_reserved, math.inf if self._has_cgroup else free_memory)
        busy_cpus = min(self._cpu_count, max(1, sample.processes))
        self.schedule.seconds_to_memory_limit = headroom / _MAX_MEMORY_BYTES_PER_SECOND / busy_cpus

        if over_disk_limit:
            self.on_limit_exceeded("disk")
        elif sample.out_of_memory or free_memory < 0:
            self.on_limit_exceeded("memory")
        elif free_budget < 0:
            self._exceeded_budget = True
            self.on_limit_exceeded("memory")
        elif free_reserved < 0 and read_available_memory() < _MIN_SPARE_MEMORY_BYTES:
            self._is_memory_short = True
            self.program.kill()
        elif cpu >= self._limits.cpu * self._command.overtime:
            self.on_limit_exceeded("cpu")
        elif sample.processes > self._limits.processes:  # if the kernel does not limit them
            self.on_limit_exceeded("processes")
        else:
            self._enforce_wall_limit(cpu)

    def _compute_free_memory(self, sample: UsageSample) -> int:
        """Return the bytes left until the memory limit; negative beyond it."""
        free_memory = self._limits.memory - sample.memory
        if not self._has_cgroup:
            free_memory += self._imported_bytes + self._cached_bytes
        return free_memory

    def _is_over_limit_by_shared_memory(self, sample: UsageSample) -> bool:
        """Return whether the sample exceeds the memory limit only by bytes that may be files."""
        return 0 < -self._compute_free_memory(sample) <= sample.shared_memory

    def _discount_changed_files(self, sample: UsageSample, file_bytes: int) -> UsageSample:
        """Return the sample without the files that it took for shared memory.

        ``file_bytes`` was measured before the sample, so it lacks what the program wrote in between.
        """
        growth = max(0, self._measure_disk(fresh=True)[0] - file_bytes)
        written = min(growth, sample.shared_memory)
        sample = msgspec.structs.replace(
            sample, memory=sample.memory - written, shared_memory=sample.shared_memory - written
        )

        # Only a cgroup sees the pages of a file that is being deleted.
        may_be_deleting = (
            self._has_cgroup and not self._sandbox.disk_meter.counts_files_being_deleted
        )
        if not (may_be_deleting and self._is_over_limit_by_shared_memory(sample)):
            return sample

        # A process stops only after its deletion has ended. One that keeps running gets no second sample.
        with pause_descendants(self._sandbox.pid) as is_paused:
            if not is_paused:
                return sample
            file_bytes, shm_bytes, _ = self._measure_disk(fresh=True)
            return self._meter.sample(file_bytes, shm_bytes)

    def _sample_wall_time(self, cpu: float) -> float | None:
        """Return the charged time if a sample is due. A deadline that was missed becomes the wall limit."""
        if self.watchdog is None:
            return self.wall_meter.sample_if_due(cpu)
        state = self.watchdog.read_state()
        paused = self.pause_meter.paused_seconds
        if self.watchdog.needs_sample(state, self.wall_meter.max_charged - paused):
            self.wall_meter.request_sample()
        charged = self.wall_meter.sample_if_due(cpu)
        if charged is not None and (
            deadline := self.watchdog.find_missed_deadline(state, charged - paused)
        ):
            wall = min(self._limits.wall, deadline)
            self._limits = msgspec.structs.replace(self._limits, wall=wall)
        return charged

    def _enforce_wall_limit(self, cpu: float) -> None:
        charged = self._sample_wall_time(cpu)
        wall_limit, cpu_limit = (
            limit * self._command.overtime for limit in (self._limits.wall, self._limits.cpu)
        )
        # Extend the limit by the time that the machine was paused, so that a hung program still exceeds
        # it and gets its verdict.
        wall_limit += self.pause_meter.paused_seconds
        if cpu + _CPU_LIMIT_LEAD_SECONDS >= cpu_limit:
            wall_limit += _CPU_LIMIT_LEAD_SECONDS
        if self.wall_meter.is_starved:
            self.program.kill()
        elif charged is not None and charged >= wall_limit and not self._has_unread_request():
            self._wall_at_kill = charged
            self.on_limit_exceeded("wall")

    def _has_unread_request(self) -> bool:
        """Return whether the program is a fork of the init that has not read its start request yet.

        Such a fork reads the request from the init's socket. It must not be killed before then, or
        the init would exit too.
        """
        has_started = self.program.has_started and self._sandbox.fork_server_env is not None
        return has_started and bool(
            count_bytes(self._sandbox.connection.socket.fileno(), termios.TIOCOUTQ)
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

    def on_limit_exceeded(self, limit: str) -> None:
        """Record that a limit was exceeded, and stop the program."""
        self._exceeded_limits.add(limit)
        self.wall_meter.note_killed()
        if limit in ("cpu", "wall") and self._command.record_crash and self.program.has_started:
            self.program.ask_to_flush()
        else:
            self.program.kill()
        if limit == "memory" and not self._has_cgroup:  # its children would go on allocating
            kill_descendants(self._sandbox.pid)

    def build_result(self, done: DoneFrame) -> CommandResult:
        """Return how the command ended, apart from its output. Raises Starved or SandboxError."""
        file_bytes, _, over_disk_limit = self._measure_disk(fresh=True)
        total = self._meter.finish()
        if self._is_memory_short:
            raise MemoryShortage("The executor's other runs left too little memory for this one.")

        elapsed = min(self.wall_meter.elapsed, max(0.0, done.ended_at - done.started_at))
        cpu, peak_memory = self._resolve_usage(done, total, elapsed)
        wall = self._wall_at_kill or self.wall_meter.finish(
            done.started_at, done.ended_at, done.leader_active, cpu
        )
        is_undecidable = self.wall_meter.is_undecidable and not self.program.was_killed
        if self.wall_meter.is_starved or (is_undecidable and cpu < self._limits.cpu):
            raise Starved(_STARVED_MESSAGE)

        if wall >= self._limits.wall:
            self._exceeded_limits.add("wall")
        code = done.exit_code()
        if code == -FLUSH_SIGNAL and self._exceeded_limits:
            code = -signal.SIGKILL  # the program had no handler, so report an ordinary kill
        if over_disk_limit:
            self._exceeded_limits.add("disk")
        elif total.out_of_memory:
            self._exceeded_limits.add("memory")
        cpu += self._sandbox.preparation.cpu_seconds
        if cpu >= self._limits.cpu:
            self._exceeded_limits.add("cpu")
        # The init wipes the files only if none of them is at the limit.
        if code == -signal.SIGXFSZ or (
            not done.wiped and self._has_truncated_file(file_bytes, code)
        ):
            self._exceeded_limits.add("file")
        if code != 0 and not self._stopped and total.hit_process_limit:
            self._exceeded_limits.add("processes")

        limit = min(self._exceeded_limits, key=_LIMIT_PRIORITY.index, default=None)
        if limit == "wall" and wall < self._limits.wall + self.pause_meter.paused_seconds:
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
            disturbed_seconds=self.pause_meter.reset(),
            was_stopped=self.wall_meter.was_stopped,
            saw_oom_kill=total.saw_oom_kill,
            exceeded_budget=self._exceeded_budget,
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
        return ask_largest_file_size(self._sandbox.connection, self._limits.file + 1)

    def _resolve_usage(self, done: DoneFrame, total: UsageTotal, wall: float) -> tuple[float, int]:
        """Return (CPU seconds, peak bytes). The init's CPU time is capped at what is
        physically possible.
        """
        max_cpu = (wall + 1.0) * _CPU_COUNT
        cpu = total.cpu if total.cpu is not None else min(done.cpu_time, max_cpu)
        cpu = max(cpu, total.sampled_cpu) + self._supervisor_meter.read_seconds()
        max_rss = done.max_rss_bytes - self._cached_bytes
        peak_memory = max(total.peak_memory, min(max_rss, total.max_peak_memory))
        inherited_bytes = self._imported_bytes + self._sandbox.preparation.memory_bytes
        peak_memory += inherited_bytes if self._has_cgroup else -self._cached_bytes
        if not self._has_cgroup or not peak_memory:  # a cgroup may miss a very short program
            peak_memory = max(peak_memory, max_rss)
        return cpu, max(0, peak_memory)
