"""cgroup v2 under systemd, which most machines have, in one boot of an emulated machine."""

from __future__ import annotations

import json

import pytest

from tests.release.vm import guest
from tests.release.vm.machine import run_in_machine

pytestmark = pytest.mark.timeout(3300)


@pytest.fixture(scope="module")
def failures(tmp_path_factory):
    """Each case's traceback by name; empty if it passed."""
    out = tmp_path_factory.mktemp("vm")
    run_in_machine(out, "python", "-m", guest.__name__, timeout_seconds=3000)
    return json.loads((out / guest.RESULTS_NAME).read_text())


@pytest.mark.parametrize("case", guest.CASES)
def test_cgroup_v2(case, failures):
    assert not failures[case], failures[case]
