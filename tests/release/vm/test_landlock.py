"""The landlock backend on Debian 12's kernel, Linux 6.1, which has the oldest supported version."""

from __future__ import annotations

import subprocess

import pytest

from tests.release.vm.machine import TIMEOUT_SECONDS, list_passed_tests, run_in_machine
from tests.support.requirements import require
from tests.support.suites.sandbox_suite import PROMISES

pytestmark = pytest.mark.timeout(TIMEOUT_SECONDS + 300)

_SCRIPT = """
# The project and its Python may be in a home directory.
for directory in "$PWD" "$(python -c 'import sys; print(sys.base_prefix)')"; do
    while [ "$directory" != / ]; do chmod o+x "$directory"; directory=$(dirname "$directory"); done
done
# Only the plugins that the configuration needs, because imports are slow under emulation.
export PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 HOME=/nonexistent
setpriv --reuid="$1" --regid="$1" --clear-groups \
    python -m pytest -v -p pytest_timeout -p xdist.plugin -p no:cacheprovider --junitxml=/tmp/report.xml \
    tests/integration/sandbox/test_landlock.py tests/release/sandbox/test_landlock.py &&
    cp /tmp/report.xml /out
"""


@pytest.mark.parametrize("uid", [0, 1500], ids=["root", "ordinary user"])
def test_attacks_fail_and_the_contract_holds_on_linux_6_1(uid, tmp_path):
    require("x86-64", "apt-get")
    kernels = subprocess.check_output(["apt-cache", "depends", "linux-image-amd64"], text=True)
    if "linux-image-6.1.0-" not in kernels:
        pytest.skip("This test needs the packages of Debian 12.")
    command = ("bash", "-c", _SCRIPT, "bash", str(uid))
    run_in_machine(tmp_path, *command)
    passed = list_passed_tests(tmp_path / "report.xml")
    assert "test_every_self_test_attack_is_blocked[2]" in passed
    assert len(passed) > len(PROMISES)
