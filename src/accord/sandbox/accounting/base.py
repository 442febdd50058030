"""The interfaces for measuring a command's resource usage, implemented in cgroup.py and procfs.py."""

from __future__ import annotations

import os
from typing import Protocol

import msgspec

from accord.core.model.limits import Limits


class UsageSample(msgspec.Struct, frozen=True, kw_only=True):
    """A command's resource usage at one moment."""

    cpu: float
    """CPU seconds of the whole process tree since the command started."""
    memory: int
    """Unreclaimable bytes, excluding the page cache and the sandbox's own files."""
    shared_memory: int = 0
    """The part of ``memory`` that may be files, if they have changed since they were measured."""
    processes: int = 0
    out_of_memory: bool = False
    """True if the kernel killed one of the command's processes for lack of memory."""


class UsageTotal(msgspec.Struct, frozen=True, kw_only=True):
    """A command's total resource usage, after all its processes have exited."""

    cpu: float | None
    """CPU seconds, or None if the init's rusage of its children is more accurate."""
    peak_memory: int
    processes: int
    out_of_memory: bool
    hit_process_limit: bool
    max_peak_memory: int = 0
    """An upper bound in bytes if ``peak_memory`` comes from samples, which may miss the peak; else 0."""
    sampled_cpu: float = 0.0
    """A lower bound in CPU seconds that includes processes missing from the init's rusage."""
    written_bytes: int = 0
    """Bytes passed to ``write`` and similar calls; 0 if they cannot be counted."""
    saw_oom_kill: bool = False
    """True if the kernel's OOM killer ran during the command, and no cgroup records which process
    it killed.
    """


class WriteCounter:
    """Counts the bytes written by an init's descendants. The kernel adds them up as processes are reaped."""

    def __init__(self, init_pid: int) -> None:
        try:
            self._fd = os.open(f"/proc/{init_pid}/io", os.O_RDONLY | os.O_CLOEXEC)
        except OSError:  # no I/O accounting, or we are not root (the init is not dumpable)
            self._fd = -1
        self._baseline = 0

    def reset(self) -> None:
        """Start counting for the next command."""
        self._baseline = self._read_wchar()

    def total(self) -> int:
        """Return the bytes written by reaped processes since ``reset``; 0 if the kernel does not report
        them.
        """
        return max(0, self._read_wchar() - self._baseline)

    def _read_wchar(self) -> int:
        if self._fd < 0:
            return 0
        try:
            text = os.pread(self._fd, 512, 0)
        except OSError:  # the init is gone
            return 0
        return int(text.partition(b"wchar: ")[2].partition(b"\n")[0] or 0)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class Meter(Protocol):
    """Measures one command."""

    def is_idle(self) -> bool:
        """Return True if it is certain that no process has run since the last sample.

        This is cheaper than taking a sample.
        """

    def sample(self, file_bytes: int, shm_bytes: int) -> UsageSample:
        """Return the current usage. ``file_bytes`` (tmpfs files) do not count as memory; ``shm_bytes`` do."""

    def finish(self) -> UsageTotal:
        """Return the total usage and release the meter. Call it after all processes have exited.

        Raises SandboxError if the kernel killed one of them because the executor ran out of memory.
        """


class Account(Protocol):
    """Measures one sandbox throughout its lifetime."""

    def create_meter(self, limits: Limits) -> Meter:
        """Return a meter for the next command. The previous one must be finished. Raises SandboxError."""

    def set_parent(self, pid: int | None) -> None:
        """Measure later commands as children of this prepared parent, or with None, of the init again."""

    def evict_page_cache(self) -> None:
        """Evict the file pages that the sandbox brought into memory, if this method knows which they are.

        No command may be running. Raises OSError.
        """

    def close(self) -> None:
        """Release the account after the sandbox has exited. Idempotent."""


class Accounting(Protocol):
    """A method of measuring resource usage. Creates one account per sandbox."""

    level: str
    """The isolation level that this method provides."""
    fallback_reason: str
    """Why no better method is used; empty for the best one."""
    counts_all_memory: bool
    """True if memory that no process has mapped is counted too."""

    def create_account(self, name: str, init_pid: int) -> Account:
        """Return an account for the sandbox whose init has this host pid. Raises SandboxError."""

    def remove_stale(self) -> None:
        """Kill and remove the accounts that dead executor processes have left behind."""

    def close(self) -> None:
        """Release any remaining resources."""
