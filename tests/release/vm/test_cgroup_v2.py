"""cgroup v2 under systemd, which most machines have, in one boot of an emulated machine."""

from __future__ import annotations

import compileall
import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.release.vm import guest
from tests.support.paths import ROOT
from tests.support.requirements import require, skip_missing_dependency

pytestmark = pytest.mark.timeout(1500)

_DOWNLOAD_FAILED = 126


@pytest.fixture(scope="module")
def failures(tmp_path_factory):
    """Each case's traceback by name; empty if it passed."""
    require("x86-64", "apt-get")
    require(Path("/usr/lib/systemd/user/dbus.socket"))
    compileall.compile_dir(ROOT / "src", quiet=2)
    out = tmp_path_factory.mktemp("vm")
    argv = [str(Path(__file__).with_name("boot.sh")), str(ROOT), "python", "-m", guest.__name__]
    env = {**os.environ, "VM_OUT": str(out)}
    process = subprocess.run(argv, env=env, capture_output=True, text=True, errors="replace")
    if process.returncode == _DOWNLOAD_FAILED:
        skip_missing_dependency(f"Cannot download QEMU. Run apt-get update. {process.stderr}")
    assert process.returncode == 0, process.stdout + process.stderr
    return json.loads((out / guest.RESULTS_NAME).read_text())


@pytest.mark.parametrize("case", guest.CASES)
def test_cgroup_v2(case, failures):
    assert not failures[case], failures[case]
