"""The README's commands work on a machine without a compiler, with each Python and each restriction.

All of ``make test`` runs only on Debian 13 without a restriction. A restriction can affect only
``make test-core``, because no other test starts a process.
"""

import re
import shutil

import pytest

from accord.cli.admin.launcher import find_free_ports
from accord.client.environments import LOCAL_PYTHON_VERSION
from tests.release.bare_machine import (
    check_make_test,
    check_quick_start,
    describe_expected_skips,
    install_python,
    open_bare_machine,
)
from tests.support.machines import MACHINES
from tests.support.readme import JOBS, find_block

CORE_TEST_ROWS = (
    "container-with-advised-options",
    "container-without-capabilities",
    "no-user-namespaces",
    "ubuntu-24.04",  # which also has Python 3.12
)
"""The restricted rows, except those that imitate an engine of ``test_engines.py``."""


@pytest.fixture(scope="module")
def trixie():
    with open_bare_machine("trixie") as machine:
        machine.run("test $(id -u) != 0; ! command -v cc gcc g++ curl git npm bwrap")
        yield machine


@pytest.mark.timeout(3600)
def test_both_commands_work_on_the_bare_machine(trixie):
    assert trixie.run("python3 --version").startswith("Python 3.13.")
    check_quick_start(trixie, "debian")  # what it leaves in the clone must not fail a test
    check_make_test(trixie.run("make test", **describe_expected_skips("bwrap")), "bwrap")


@pytest.mark.timeout(1200)
def test_the_quick_start_works_with_the_oldest_python():
    """It only downloads Accord's Python, and runs the tasks."""
    with open_bare_machine("bookworm") as machine:
        assert machine.run("python3 --version").startswith("Python 3.11.")
        check_quick_start(machine, "debian")


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("version", ["3.14", "3.15"])
def test_the_quick_start_and_the_core_tests_work_without_a_python_in_usr(version):
    """Tasks then run on Accord's own Python, which is downloaded only if the machine has another."""
    with open_bare_machine("trixie", install_python(version)) as machine:
        assert machine.run("python3 --version").startswith(f"Python {version}.")
        check_quick_start(machine, "debian")
        assert ("python" in machine.run("ls .venv").split()) == (version != LOCAL_PYTHON_VERSION)
        assert "tasks can run in images" in machine.run(".venv/bin/accord doctor")
        machine.run("make test-core", **describe_expected_skips("bwrap"))


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("row", [row for row in MACHINES if row != "debian"])
def test_the_quick_start_works_on_the_other_machines(trixie, row):
    check_quick_start(trixie, row)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("row", CORE_TEST_ROWS)
def test_the_core_tests_pass_on_each_restricted_machine(trixie, row):
    isolation = MACHINES[row].isolation
    output = trixie.run("make test-core", row, **describe_expected_skips(isolation))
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
