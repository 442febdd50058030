"""Where the current user's data is stored, by the XDG Base Directory Specification."""

from __future__ import annotations

import os
from pathlib import Path


def find_data_home() -> Path:
    return Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local" / "share")


def find_toolchains_dir() -> Path:
    """Return the directory that has one subdirectory for each toolchain installed on this machine."""
    return (find_data_home() / "accord-toolchains").absolute()
