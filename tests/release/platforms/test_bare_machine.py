"""``make run`` and ``make test`` pass for an ordinary user on a machine without a compiler."""

import pytest

from accord.cli.admin.launcher import find_free_ports
from tests.support.conda_programs import install_for_tests
from tests.system.bare_machine import open_bare_machine

DEBIAN_SUITES = {"3.11": "bookworm", "3.13": "trixie"}
"""By the version of their Python. Other versions come from conda-forge."""


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("version", ["3.11", "3.13", "3.14"])
def test_make_run_and_make_test_pass(version):
    prefix = None
    if version not in DEBIAN_SUITES:
        prefix = install_for_tests(f"bare-python-{version}", f"python {version}.*").parent
    with open_bare_machine(DEBIAN_SUITES.get(version, "trixie"), prefix) as machine:
        assert machine.run("python3 --version").startswith(f"Python {version}.")
        output = machine.run("make run", ACCORD_GATEWAY_PORT=str(find_free_ports(3)[0]))
        assert "5 of 5 programs judged right" in output
        machine.run("make test")
