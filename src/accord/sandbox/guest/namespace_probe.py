"""Tries the steps with which bubblewrap creates a sandbox, and prints the first one that fails.

This file runs as a script under ``python3 -I -S``. The steps are ``unshare``, ``map`` and ``proc``.
"""

from __future__ import annotations

import ctypes
import os
from pathlib import Path

_CLONE_NEWUSER_NEWNS_NEWPID = 0x1000_0000 | 0x2_0000 | 0x2000_0000
_MS_NOSUID_NODEV_NOEXEC = 0b1110


def find_failing_step() -> str:
    """Return the name of the step that this machine forbids, or an empty string."""
    libc = ctypes.CDLL(None)
    uid = os.geteuid()
    if libc.unshare(_CLONE_NEWUSER_NEWNS_NEWPID) != 0:
        return "unshare"
    try:
        Path("/proc/self/uid_map").write_text(f"{uid} {uid} 1")
    except OSError:
        return "map"
    pid = os.fork()
    if pid == 0:  # only a process in the new pid namespace can mount its /proc
        flags = ctypes.c_ulong(_MS_NOSUID_NODEV_NOEXEC)
        os._exit(libc.mount(b"proc", b"/proc", b"proc", flags, None) != 0)
    return "proc" if os.waitpid(pid, 0)[1] else ""


if __name__ == "__main__":
    os.write(1, find_failing_step().encode())
