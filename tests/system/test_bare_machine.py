"""The README's quick start works without a compiler, on each machine of ``MACHINES``.

tests/release/platforms runs ``make test`` there too.
"""

import pytest

from accord.cli.admin.launcher import find_free_ports
from accord.core.model.spec import WEAK_ISOLATION_NOTICES
from tests.support.machines import MACHINES
from tests.support.readme import find_block
from tests.system.bare_machine import check_make_run, open_bare_machine

pytestmark = pytest.mark.timeout(1200)

BUILD_LOG = ".venv/website/build.log"


@pytest.fixture(scope="module")
def machine():
    with open_bare_machine("trixie") as opened:
        opened.run("test $(id -u) != 0; ! command -v cc gcc g++ curl npm bwrap")
        yield opened


@pytest.mark.parametrize("row", MACHINES)
def test_the_quick_start_works(machine, row):
    isolation = MACHINES[row].isolation
    port = find_free_ports(3)[0]  # on the default one, other tests' commands would find this server
    output = machine.run(find_block("make run").script, row, ACCORD_GATEWAY_PORT=str(port))
    check_make_run(output, isolation)
    for built in ("editor.js", "docs/index.html", "docs/_static/mermaid.js"):
        machine.run(f"test -s src/accord/gateway/web/static/{built} || ! cat {BUILD_LOG}", row)
    machine.run("test -s src/accord/sandbox/guest/native_init-*.so", row)

    first_program = find_block(". .venv/bin/activate")
    script = first_program.script
    expected = list(first_program.output)
    if isolation == "none":
        script = script.replace("accord run", "accord run --unsafe-no-sandbox")
    if isolation in WEAK_ISOLATION_NOTICES:
        expected.append(f"accord: {WEAK_ISOLATION_NOTICES[isolation]}")
    assert machine.run(script, row).splitlines() == expected
