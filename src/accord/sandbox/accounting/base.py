"""The interface of accounting: what the processes of one command use, by cgroup.py or procfs.py."""

from __future__ import annotations

import os
from typing import Protocol

import msgspec

from accord.core.model.limits import Limits


class UsageSample(msgspec.Struct, frozen=True, kw_only=True):
    """The use of a command at one moment."""

    cpu: float
    """Seconds of the whole tree, since it was attached."""
    memory: int
    """Bytes that cannot be taken back: neither page cache nor the box's own files."""
    processes: int = 0
    out_of_memory: bool = False
    """True if the kernel killed one of its processes at the memory limit."""


class UsageTotal(msgspec.Struct, frozen=True, kw_only=True):
    """The whole use of a command whose processes are all dead."""

    cpu: float | None
    """None: the init's count of its children is the better one."""
    peak_memory: int
    processes: int
    out_of_memory: bool
    refused_forks: bool
    """True if it tried to have more processes than it may."""
    seen_cpu: float = 0.0
    """Seconds that were surely used, also by processes that the init's count lacks."""
    written: int = 0
    """Bytes that it handed to ``write`` and its like; 0 where nothing counts them."""


class WrittenBytes:
    """Counts what is written below an init: the kernel adds it up when a process is reaped."""

    def __init__(self, init: int) -> None:
        try:
            self._fd = os.open(f"/proc/{init}/io", os.O_RDONLY | os.O_CLOEXEC)
        except OSError:  # a kernel without it, or (the init is not dumpable) we are not root
            self._fd = -1
        self._before = 0

    def begin(self) -> None:
        """Count from here on: the next command is about to begin."""
        self._before = self._count()

    def bytes(self) -> int:
        """Return how many bytes dead processes wrote so far; 0 where the kernel does not tell."""
        return max(0, self._count() - self._before)

    def _count(self) -> int:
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

    def attach(self, pid: int) -> None:
        """Begin with this process and all that it will start. Raises SandboxError."""

    def sample(self, files: int, shared: int) -> UsageSample:
        """Return what is used now: ``files`` bytes do not count as memory, ``shared`` bytes do."""

    def finish(self) -> UsageTotal:
        """Return the total, and forget the command; called once all its processes are dead."""


class Account(Protocol):
    """Measures one box, from its start to its end."""

    attaches: bool
    """True if a command must wait until its first process was attached to its meter."""

    def meter(self, limits: Limits) -> Meter:
        """Return a meter for the next command; the one before is finished. Raises SandboxError."""

    def close(self) -> None:
        """Forget it, the box being dead; may be called twice."""


class Accounting(Protocol):
    """Makes accounts."""

    level: str
    """The isolation level that a box has with it."""
    why: str
    """The reason why it is no better; empty where it is the best."""
    counts_all_memory: bool
    """True if memory that no process has mapped is counted too."""

    def account(self, name: str, init: int) -> Account:
        """Return an account for the box whose init is that process of the host. Raises SandboxError."""

    def close(self) -> None:
        """Remove what is left."""
