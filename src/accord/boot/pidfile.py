"""Identify processes by pid, start time and kernel boot id, because pids are reused."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import msgspec

from accord.system import syscalls
from accord.system.disk import replace_file

# These index the fields of /proc/PID/stat that follow the command's closing parenthesis.
_STAT_STATE_INDEX = 0
_STAT_START_TIME_INDEX = 19


class ProcessIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """Identifies one process, even across pid reuse and reboots."""

    pid: int
    start: int
    """Start time, in clock ticks since the machine booted."""
    boot: str
    """The kernel's boot id."""


_identity_decoder = msgspec.json.Decoder(ProcessIdentity)


def identify_process(pid: int) -> ProcessIdentity | None:
    """Return the identity of a process, or None if it is dead or a zombie."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
    except OSError:
        return None
    fields = stat.rpartition(")")[2].split()
    if fields[_STAT_STATE_INDEX] in "ZX":
        return None
    return ProcessIdentity(pid=pid, start=int(fields[_STAT_START_TIME_INDEX]), boot=read_boot_id())


def read_boot_id() -> str:
    """Return what tells this run of the kernel from all others."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except FileNotFoundError:  # gVisor has only the time of the boot
        return Path("/proc/stat").read_text(encoding="ascii").partition("btime")[2].split()[0]


def is_alive(identity: ProcessIdentity) -> bool:
    return identify_process(identity.pid) == identity


def send_signal(identity: ProcessIdentity, signum: signal.Signals) -> bool:
    """Signal exactly this process, never one that reused its pid. Return False if it has exited."""
    pidfd = _open_pidfd(identity)
    if pidfd is None:
        return False
    try:
        syscalls.pidfd_send_signal(pidfd, signum)
    except ProcessLookupError:
        return False
    finally:
        os.close(pidfd)
    return True


def wait_for_exit(identity: ProcessIdentity, timeout: float) -> bool:
    """Wait up to ``timeout`` seconds for the process to exit. Return whether it did."""
    pidfd = _open_pidfd(identity)
    if pidfd is None:
        return True
    try:
        return syscalls.wait_for_exit(pidfd, timeout)
    finally:
        os.close(pidfd)


def _open_pidfd(identity: ProcessIdentity) -> int | None:
    try:
        pidfd = syscalls.pidfd_open(identity.pid)
    except ProcessLookupError:
        return None
    # Check after opening: from now on the pidfd cannot refer to another process.
    if is_alive(identity):
        return pidfd
    os.close(pidfd)
    return None


class PidFile:
    """A file that records the process of a service, or of the supervisor (Boot) itself."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def write(self, identity: ProcessIdentity) -> None:
        """Replace the file atomically."""
        replace_file(self._path, msgspec.json.encode(identity) + b"\n")

    def read(self) -> ProcessIdentity | None:
        """Return the recorded process, or None if the file is missing or unreadable."""
        try:
            return _identity_decoder.decode(self._path.read_bytes())
        except (OSError, msgspec.DecodeError, msgspec.ValidationError):
            return None

    def read_if_alive(self) -> ProcessIdentity | None:
        identity = self.read()
        return identity if identity and is_alive(identity) else None

    def clear(self) -> None:
        """Remove the file. Idempotent."""
        self._path.unlink(missing_ok=True)
