"""The README's quick start works for an ordinary user on a machine without a compiler.

tests/release/platforms runs ``make test`` there too.
"""

import re

import pytest

from accord.cli.admin.launcher import find_free_ports
from tests.support.readme import find_block
from tests.system.bare_machine import open_bare_machine


@pytest.mark.timeout(1200)
def test_the_quick_start_works_on_a_bare_machine():
    port = find_free_ports(3)[0]  # on the default one, other tests' commands would find this server
    first_program = find_block(". .venv/bin/activate")
    with open_bare_machine("trixie") as machine:
        machine.run("test $(id -u) != 0; ! command -v cc gcc g++ curl npm bwrap")
        output = machine.run(find_block("make run").script, ACCORD_GATEWAY_PORT=str(port))
        assert tuple(machine.run(first_program.script).splitlines()) == first_program.output
    assert re.search(r"^✓ +fewcoins .* 5 of 5 programs judged right", output, re.MULTILINE)
    assert re.search(r"^- +sum_cpp .* skipped", output, re.MULTILINE)
    assert "accord language install cpp" in output
    assert f"The website is at http://127.0.0.1:{port}" in output
