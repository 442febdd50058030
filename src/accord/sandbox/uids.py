"""The host uids of sandboxes, and what this process may do with them.

Being root says little: root in a container has few capabilities, and root in a user namespace has few uids.
"""

from __future__ import annotations

import ctypes
import enum
import errno
import functools
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from accord.core.model.errors import SandboxError
from accord.core.scheduling.executor import MAX_SLOTS, SETUP_SLOT
from accord.system.syscall_numbers import SYSCALL_NUMBERS

UIDS_PER_EXECUTOR = SETUP_SLOT + MAX_SLOTS
"""The distance between the ``first_uid`` of executors on one machine, which must not share any uid.

Each of an executor's sandbox slots has its own uid. A command that runs tasks without a server
takes its first uid from the executor's last slots, and needs a range of its own above that. This
distance covers both ranges.
"""
_UNCHANGED_ID = -1
_PR_SET_PDEATHSIG = 1
_PR_GET_PDEATHSIG = 2
_PR_SET_DUMPABLE = 4

_libc = ctypes.CDLL(None, use_errno=True)


class Capability(enum.IntEnum):
    """The numbers of capabilities(7)."""

    CHOWN = 0
    DAC_OVERRIDE = 1
    FOWNER = 3
    KILL = 5
    SETGID = 6
    SETUID = 7
    SYS_PTRACE = 19
    SYS_ADMIN = 21
    SYS_NICE = 23
    SETFCAP = 31


def has_capabilities(*capabilities: Capability) -> bool:
    """Return whether this process is root and has all of these capabilities."""
    return os.geteuid() == 0 and all(_read_capabilities() >> bit & 1 for bit in capabilities)


@functools.cache
def _read_capabilities() -> int:
    return int(_read_status("self")[b"CapPrm"][0], 16)


def _read_status(pid: int | str) -> dict[bytes, list[bytes]]:
    lines = Path(f"/proc/{pid}/status").read_bytes().split(b"\n")
    return {name: value.split() for name, _, value in (line.partition(b":") for line in lines)}


def can_gain_capabilities(*capabilities: Capability) -> bool:
    """Return whether a privileged program that this process starts can get all of these capabilities."""
    status = _read_status("self")
    bounding_set = int(status[b"CapBnd"][0], 16)
    is_forbidden = status.get(b"NoNewPrivs") == [b"1"]
    return not is_forbidden and all(bounding_set >> bit & 1 for bit in capabilities)


def can_mount() -> bool:
    """Return whether this process may mount without creating a user namespace."""
    return has_capabilities(Capability.SYS_ADMIN)


def can_switch_uids(first_uid: int, count: int = UIDS_PER_EXECUTOR) -> bool:
    """Return whether this process can run programs as these uids, manage their files and kill them."""
    return has_capabilities(
        Capability.CHOWN,
        Capability.DAC_OVERRIDE,
        Capability.FOWNER,
        Capability.KILL,
        Capability.SETGID,
        Capability.SETUID,
    ) and all(_is_mapped(kind, first_uid, count) for kind in ("uid", "gid"))


def can_stage_paths() -> bool:
    """Return whether root can mount private paths for other uids, if need be in a user namespace.

    Mapping uid 0 into a user namespace takes SETFCAP.
    """
    return can_mount() or has_capabilities(Capability.SETFCAP)


def _is_mapped(kind: str, first_id: int, count: int) -> bool:
    """Return whether these uids or gids exist in this process's user namespace."""
    return any(first_id in ids and first_id + count <= ids.stop for ids in list_mapped_ids(kind))


def list_mapped_ids(kind: str) -> list[range]:
    """Return the ids that exist in this process's user namespace. ``kind`` is ``uid`` or ``gid``."""
    try:
        lines = Path(f"/proc/self/{kind}_map").read_text().splitlines()
    except FileNotFoundError:  # the kernel has no user namespaces
        return [range(1 << 32)]
    extents = (map(int, line.split()) for line in lines)
    return [range(first, first + length) for first, _, length in extents]


def is_host_root() -> bool:
    """Return whether this process has the machine's uid 0, and not only that of a user namespace."""
    return Path("/proc/version").stat().st_uid == os.geteuid() == 0


@contextmanager
def act_as_owner(pid: int) -> Iterator[None]:
    """Let this thread inspect, pin and renice a sandbox's process during the block.

    A process's owner may do all that. Root needs capabilities for it, which a default container lacks, so
    the thread then borrows the owner's effective ids. The owner cannot signal or trace it meanwhile,
    because its real and saved ids stay 0.
    """
    ids = _find_ids_to_borrow(pid)
    if ids is None:
        yield
        return
    uid, gid = ids
    own_gid = os.getegid()
    parent_death_signal = ctypes.c_int()
    _libc.prctl(_PR_GET_PDEATHSIG, ctypes.byref(parent_death_signal), 0, 0, 0)
    try:
        _set_effective_id("setresgid", gid)
        _set_effective_id("setresuid", uid)
        yield
    finally:
        _set_effective_id("setresuid", 0)
        _set_effective_id("setresgid", own_gid)
        # The kernel resets both of these whenever an effective id changes.
        _libc.prctl(_PR_SET_PDEATHSIG, parent_death_signal.value, 0, 0, 0)
        _libc.prctl(_PR_SET_DUMPABLE, 1, 0, 0, 0)


def _find_ids_to_borrow(pid: int) -> tuple[int, int] | None:
    can_borrow = has_capabilities(Capability.SETUID, Capability.SETGID)
    if not can_borrow or has_capabilities(Capability.SYS_NICE, Capability.SYS_PTRACE):
        return None
    try:
        if _may_control(pid):
            return None
        status = _read_status(pid)
        uid, gid = (int(status[name][1]) for name in (b"Uid", b"Gid"))
    except (OSError, KeyError):  # the process has exited
        return None
    return (uid, gid) if uid else None


def _may_control(pid: int) -> bool:
    """Try it. Root has every capability over the processes in a user namespace that it has created."""
    try:
        Path(f"/proc/{pid}/cwd").readlink()
        os.sched_setaffinity(pid, os.sched_getaffinity(pid))
    except PermissionError:
        return False
    return True


def _set_effective_id(call: str, value: int) -> None:
    """Change an id of this thread only. The C library's functions would change it for all threads."""
    arguments = (SYSCALL_NUMBERS[call], _UNCHANGED_ID, value, _UNCHANGED_ID)
    if _libc.syscall(*map(ctypes.c_long, arguments)) != 0:
        raise SandboxError(f"{call} has failed: {os.strerror(ctypes.get_errno())}.")


@contextmanager
def reserve_uids(first_uid: int, count: int) -> Iterator[int]:
    """Yield the first of ``count`` consecutive uids that no other command has during the block.

    The kernel counts processes and pipes by uid. An executor has one uid for each task that it can
    run at once, counting up from ``first_uid``. The uids are taken from the top of that range,
    which only the largest machines use. If sandboxes have the caller's uid, nothing
    is reserved. Raises SandboxError if too few are free.
    """
    if not can_switch_uids(first_uid) or first_uid <= 0 or count >= MAX_SLOTS - 1:
        yield first_uid
        return
    # The highest uid is skipped. Sandboxes that unpack and precompile run at a fixed offset
    # (``SETUP_SLOT``) above the first uid, which would then be the uid of another Accord server's
    # unprivileged services.
    for first in range(first_uid + MAX_SLOTS - 1 - count, first_uid - 1, -1):
        with ExitStack() as held:
            if all(try_lock_uid(uid, held) for uid in range(first, first + count)):
                yield first
                return
    raise SandboxError(
        "Too many programs run at the same time without a server. Start one with: accord up"
    )


def try_lock_uid(uid: int, held: ExitStack) -> bool:
    """Try to lock a uid by binding an abstract socket, and return whether that worked.

    An abstract socket needs no directory, and the kernel frees its name when the process dies.
    """
    lock = held.enter_context(socket.socket(socket.AF_UNIX))
    try:
        lock.bind(f"\0accord-uid/{uid}")
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
