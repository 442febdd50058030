"""An ordinary user of a bare machine installs the languages that the examples need."""

import pytest

from accord.cli.admin.launcher import find_free_ports
from tests.release.bare_machine import open_bare_machine
from tests.support.readme import find_block


@pytest.mark.timeout(1800)
def test_all_examples_run_once_cpp_and_java_are_installed():
    port = str(find_free_ports(3)[0])
    with open_bare_machine("trixie") as machine:
        machine.run("make setup && .venv/bin/accord language install cpp java")
        output = machine.run(find_block("make run").script, ACCORD_GATEWAY_PORT=port)
    assert "sum_cpp" in output
    assert "skipped" not in output
    assert "not tried" not in output
