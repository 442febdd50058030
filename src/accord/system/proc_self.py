"""Reads the tables in which Linux lists this process's mounts and cgroups."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Literal

_PROC_SELF = Path("/proc/self")


def read_rows(table: Literal["cgroup", "mountinfo", "mounts"]) -> list[str]:
    """Return the rows of a table in ``/proc/self``, or none if it is missing or unreadable.

    Only a space separates the fields of a mount, and its path may contain other whitespace. See fstab(5).
    """
    try:
        content = (_PROC_SELF / table).read_bytes()
    except (FileNotFoundError, PermissionError):
        return []

    # Any user can name a mount point, with FUSE. The name need not be UTF-8, and the kernel
    # escapes "\n" in it, but not the other characters at which str.splitlines splits.
    return [os.fsdecode(row) for row in content.split(b"\n") if row]
