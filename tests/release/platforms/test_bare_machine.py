"""The README's commands work on a machine without a compiler, with each Python and each restriction."""

import re
import shutil

import pytest

from accord.cli.admin.launcher import find_free_ports
from tests.support.machines import MACHINES
from tests.support.readme import JOBS, find_block
from tests.system.bare_machine import (
    GATE_ROWS,
    check_make_test,
    check_quick_start,
    describe_expected_skips,
    install_python,
    open_bare_machine,
)

DEBIAN_SUITES = {"3.11": "bookworm", "3.13": "trixie"}
"""By the version of their Python. Other versions come from conda-forge."""
ENGINE_ROWS = ("default-container", "gvisor")
"""These rows imitate the engines in which ``test_engines.py`` runs ``make test``."""


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("version", ["3.11", "3.12", "3.14"])  # the next test has 3.13
def test_make_run_and_make_test_pass_with_each_python(version):
    prefix = None if version in DEBIAN_SUITES else install_python(version)
    with open_bare_machine(DEBIAN_SUITES.get(version, "trixie"), prefix) as machine:
        assert machine.run("python3 --version").startswith(f"Python {version}.")
        check_quick_start(machine, "debian")  # what it leaves in the clone must not fail a test
        machine.run("make test", **describe_expected_skips("bwrap"))


@pytest.fixture(scope="module")
def trixie():
    with open_bare_machine("trixie") as machine:
        yield machine


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("row", [row for row in MACHINES if row not in GATE_ROWS])
def test_the_quick_start_works_on_the_other_machines(trixie, row):
    check_quick_start(trixie, row)


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("row", [row for row in MACHINES if row not in ENGINE_ROWS])
def test_make_test_passes_on_each_machine(trixie, row):
    isolation = MACHINES[row].isolation
    output = trixie.run("make test", row, **describe_expected_skips(isolation))
    check_make_test(output, isolation)


@pytest.mark.timeout(1200)
def test_the_advice_for_a_missing_bubblewrap_works(trixie):
    trixie.run("make setup")
    shutil.rmtree(
        trixie.root / "usr/local/lib/accord", ignore_errors=True
    )  # root's rows install there
    output = trixie.run("""
        . .venv/bin/activate
        export HOME=$(mktemp -d)
        eval "$(accord doctor | grep -A1 '^! sandbox' | sed -n 's/.*→//p')"
        accord doctor
    """)
    assert re.search(r"^✓ sandbox +bwrap", output, re.MULTILINE)


@pytest.mark.timeout(1200)
def test_the_jobs_of_the_readme_work():
    jobs = [job for job in JOBS if not job.script.startswith("curl")]  # the machine has no curl
    port = find_free_ports(3)[0]
    server_command = find_block("accord up").script.strip()
    start_server = f"""
        . .venv/bin/activate
        coproc {server_command} --port {port} 2>&1
        sed '/Accord is at/q' <&"${{COPROC[0]}}"
        export ACCORD_URL=http://localhost:{port}
    """
    with open_bare_machine("trixie") as machine:
        machine.run("make setup")
        output = machine.run(start_server + "".join(job.script for job in jobs))
        assert {line for job in jobs for line in job.output} <= set(output.splitlines())
        cluster_job = find_block("accord cluster").script.replace(
            "7100", str(find_free_ports(40)[0])
        )
        assert "hello 42" in machine.run(f". .venv/bin/activate\n{cluster_job}")
