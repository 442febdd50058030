"""Runs a command in the emulated machine of boot.sh."""

from __future__ import annotations

import compileall
import os
import subprocess
from pathlib import Path
from xml.etree import ElementTree as ET

from tests.support.paths import ROOT
from tests.support.requirements import require, skip_missing_dependency

TIMEOUT_SECONDS = 3000
"""A machine needs up to 15 minutes of CPU time, and shares the cores with other tests."""
_DOWNLOAD_FAILED = 126


def run_in_machine(out: Path, *command: str) -> None:
    """Boot the machine with ``out`` as its /out, and assert that the command succeeds there."""
    require("x86-64", "apt-get")
    require(Path("/usr/lib/systemd/user/dbus.socket"))
    compileall.compile_dir(ROOT / "src", quiet=2)
    argv = [str(Path(__file__).with_name("boot.sh")), str(ROOT), *command]
    env = {**os.environ, "VM_OUT": str(out), "VM_SECONDS": str(TIMEOUT_SECONDS)}
    process = subprocess.run(argv, env=env, capture_output=True, text=True, errors="replace")
    if process.returncode == _DOWNLOAD_FAILED:
        skip_missing_dependency(f"Cannot download QEMU. Run apt-get update. {process.stderr}")
    assert process.returncode == 0, process.stdout + process.stderr


def list_passed_tests(report: Path) -> list[str]:
    """Return the names of the tests that were not skipped, from the JUnit report of a successful run."""
    cases = ET.parse(report).iter("testcase")  # noqa: S314 - pytest wrote it
    return [case.attrib["name"] for case in cases if case.find("skipped") is None]
