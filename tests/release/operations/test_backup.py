"""Backup and restore use bounded memory, however much data there is."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from accord.boot.data_dir import DataLayout
from accord.config import Settings
from accord.stores.factory import open_storage
from tests.support.running_server import clean_env
from tests.support.samples import succeeded, task
from tests.support.store_writes import add_tasks

MILLION = 1_000_000
MAX_RESIDENT_KIB = 300 << 10


def peak_memory_kib(*arguments: str) -> int:
    """Run a command, which must succeed, and return its peak resident memory."""
    process = subprocess.Popen([sys.executable, "-m", "accord", *arguments], env=clean_env())
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0
    return usage.ru_maxrss


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_a_million_tasks_pass_through_little_memory(tmp_path: Path) -> None:
    DataLayout(tmp_path / "old").create_dirs()
    with open_storage(Settings(data=str(tmp_path / "old"))) as (store, _):
        for first in range(0, MILLION, 2000):
            add_tasks(
                store, [succeeded(n) if n % 2 else task(n) for n in range(first, first + 2000)]
            )
    file = str(tmp_path / "backup")
    assert (
        peak_memory_kib("admin", "backup", file, "--data", str(tmp_path / "old")) < MAX_RESIDENT_KIB
    )
    assert (
        peak_memory_kib("admin", "restore", file, "--data", str(tmp_path / "new"))
        < MAX_RESIDENT_KIB
    )
