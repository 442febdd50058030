"""Runs one command in a container under the limits of a task."""

from __future__ import annotations

import contextlib
import os
import resource
import select
import signal
import threading
from collections.abc import Mapping, Sequence
from typing import IO

from accord.core.model.errors import SandboxError, Starved
from accord.core.model.limits import MIB, Limits
from accord.ports.clock import Clock
from accord.ports.sandbox import CommandResult
from accord.sandbox.accounting.pauses import PauseMeter
from accord.sandbox.accounting.wall_time import WallMeter
from accord.sandbox.container.container import Container
from accord.sandbox.disk_budget import BoundedDirectory, DiskBudget
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.scratch import FULL_DISK_MESSAGE, count_task_bytes
from accord.system import syscalls

_SAMPLE_INTERVAL_SECONDS = 0.05
_MEMFD_SCAN_INTERVAL_SECONDS = 1.0
_MIN_STOPPED_BYTES = 16 * MIB
"""Stopping a command that has written less would not relieve a full disk."""


class SupervisedCommand:
    """Starts a command as root, and writes its output to the new file ``log_path`` in the container.

    The container's own spec has the limits on memory and processes. At the memory limit, only the largest
    process is killed. Creating it raises Invalid if the command cannot be started, or SandboxError.
    """

    def __init__(
        self,
        container: Container,
        argv: Sequence[str],
        env: Mapping[str, str],
        limits: Limits,
        clock: Clock,
        *,
        cwd: str,
        log_path: str,
    ) -> None:
        self._container = container
        self._limits = limits
        self._clock = clock

        self._cpu_before = container.read_cpu_seconds()
        self._cpu = 0.0
        self._peak_memory = 0
        self._peak_processes = 1
        self._memory_kill_count = 0
        self._next_memfd_scan_at = 0.0
        self._pause_meter = PauseMeter(clock)
        self._wall_meter = WallMeter(container.pid, sorted(os.sched_getaffinity(0)), limits.wall)

        # ``evict`` does nothing, because ``wait`` stops the container itself.
        self._directory = BoundedDirectory(
            user="",
            max_bytes=limits.disk,
            measure=container.measure_disk,
            is_exact=container.has_volume,
            evict=lambda _: None,
        )
        self._disk_budget = DiskBudget(container.disk_path, clock)
        self._disk_budget.add(self._directory)

        self._files = contextlib.ExitStack()
        (self._pid, _), (status_fd, log_fd) = container.request(
            "spawn",
            argv=argv,
            cwd=cwd,
            env=env,
            user="root",
            is_default_user=False,
            is_helper=False,
            has_terminal=False,
            log_path=log_path,
            resource_limits=[
                (resource.RLIMIT_FSIZE, limits.file),
                (resource.RLIMIT_NOFILE, limits.open_files),
            ],
        )
        self._status_pipe = self._files.enter_context(os.fdopen(status_fd, "rb", buffering=0))
        self.log: IO[bytes] = self._files.enter_context(os.fdopen(log_fd, "rb", buffering=0))
        """The command's output. It can be read until ``close``, even if the container has been killed."""

        with contextlib.suppress(StopIteration, ProcessLookupError):  # it has already ended
            pidfd = syscalls.pidfd_open(next(iter(descendants(container.pid))))
            self._files.callback(os.close, pidfd)
            self._wall_meter.note_started(pidfd)

    def close(self) -> None:
        self._files.close()

    def wait(self, stop: threading.Event) -> CommandResult:
        """Return once the command has exited, or else has been killed with its container.

        Raises SandboxError if the machine has failed, and Starved if it was too busy or its disk too full.
        """
        poll = select.poll()
        poll.register(self._status_pipe, select.POLLIN)
        has_ended = False
        limit = None
        while not (has_ended or limit or stop.is_set()):
            has_ended = bool(poll.poll(1000 * _SAMPLE_INTERVAL_SECONDS))
            self._pause_meter.tick(_SAMPLE_INTERVAL_SECONDS)
            self._sample_memory()
            limit = self._find_exceeded_limit(has_ended=has_ended)

        status = self._status_pipe.read(32).partition(b" ")[0] if has_ended else b""
        if has_ended and not status and not self._memory_kill_count:
            raise SandboxError("The container has ended while its command was running.")
        if limit or not status:
            self._container.kill()

        code = os.waitstatus_to_exitcode(int(status)) if status else -signal.SIGKILL
        return CommandResult(
            exit_code=code if code >= 0 else None,
            signal=-code if code < 0 else None,
            wall_time=self._wall_meter.last_charged,
            cpu_time=self._cpu,
            peak_memory=self._peak_memory,
            processes=self._peak_processes,
            limit=limit or ("memory" if self._memory_kill_count else None),
            killed=stop.is_set(),
            disturbed_seconds=self._pause_meter.reset(),
            was_stopped=self._wall_meter.was_stopped,
        )

    def _sample_memory(self) -> None:
        container = self._container
        self._peak_memory = max(self._peak_memory, container.read_memory_bytes())
        pids = list(descendants(container.pid))
        self._peak_processes = max(self._peak_processes, len(pids))
        if not container.has_cgroup and pids:
            if self._clock.monotonic() >= self._next_memfd_scan_at:
                container.measure_deleted_files()
                self._next_memfd_scan_at = self._clock.monotonic() + _MEMFD_SCAN_INTERVAL_SECONDS
            container.enforce_memory_limit()
            container.group.cpu_balancer.rebalance(pids)
        self._memory_kill_count = container.count_memory_kills([self._pid])

    def _find_exceeded_limit(self, *, has_ended: bool) -> str | None:
        self._cpu = max(self._cpu, self._container.read_cpu_seconds() - self._cpu_before)
        if self._exceeds_disk_limit(has_ended=has_ended):
            return "disk"
        if self._cpu >= self._limits.cpu:
            return "cpu"
        wall = self._wall_meter.sample_if_due(self._cpu) or 0.0
        if has_ended:
            return None
        if self._wall_meter.is_starved:
            raise Starved("Other programs on the executor left the run almost no CPU time.")
        return "wall" if wall >= self._limits.wall + self._pause_meter.paused_seconds else None

    def _exceeds_disk_limit(self, *, has_ended: bool) -> bool:
        directory = self._directory
        self._container.check_files()
        directory.may_have_changed = True
        self._disk_budget.enforce()
        used_bytes = self._container.measure_disk().used_bytes if has_ended else 0
        used_bytes = max(used_bytes, directory.used_bytes)
        if used_bytes > directory.max_bytes:
            return True
        is_short = not count_task_bytes(self._container.disk_path)
        if directory.is_evicted or (is_short and used_bytes >= _MIN_STOPPED_BYTES):
            raise Starved(FULL_DISK_MESSAGE)
        return False
