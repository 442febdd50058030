"""cgroup v2 under systemd, which most machines have, in an emulated machine."""

from __future__ import annotations

import json

import pytest

from tests.release.vm import guest
from tests.release.vm.machine import TIMEOUT_SECONDS, list_passed_tests, run_in_machine
from tests.support.suites.sandbox_suite import PROMISES

pytestmark = pytest.mark.timeout(TIMEOUT_SECONDS + 300)

_CONTRACT_SCRIPT = """
# Only the plugins that the configuration needs, because imports are slow under emulation.
export PYTEST_DISABLE_PLUGIN_AUTOLOAD=1
systemd-run --scope --quiet --property=Delegate=yes \
    python -m pytest -v -p pytest_timeout -p xdist.plugin -p no:cacheprovider --junitxml=/out/report.xml \
    tests/release/sandbox/test_promises.py -k v2
"""


@pytest.fixture(scope="module")
def failures(tmp_path_factory):
    """Each case's traceback by name; empty if it passed."""
    out = tmp_path_factory.mktemp("vm")
    run_in_machine(out, "python", "-m", guest.__name__)
    return json.loads((out / guest.RESULTS_NAME).read_text())


@pytest.mark.parametrize("case", guest.CASES)
def test_cgroup_v2(case, failures):
    assert not failures[case], failures[case]


def test_the_contract_holds_in_new_and_in_reused_sandboxes(tmp_path):
    """A host with cgroup v1, which the tests of Kubernetes need, skips these checks."""
    run_in_machine(tmp_path, "bash", "-c", _CONTRACT_SCRIPT)
    assert len(list_passed_tests(tmp_path / "report.xml")) == 2 * len(PROMISES)
