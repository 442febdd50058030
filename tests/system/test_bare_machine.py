"""The README's quick start works without a compiler, for an ordinary user and in a default container.

tests/release/platforms has the other rows of ``MACHINES``, and runs tests on them too.
"""

import pytest

from tests.system.bare_machine import GATE_ROWS, check_quick_start, open_bare_machine

pytestmark = pytest.mark.timeout(1200)


@pytest.fixture(scope="module")
def machine():
    with open_bare_machine("trixie") as opened:
        opened.run("test $(id -u) != 0; ! command -v cc gcc g++ curl git npm bwrap")
        yield opened


@pytest.mark.parametrize("row", GATE_ROWS)
def test_the_quick_start_works(machine, row):
    check_quick_start(machine, row)
