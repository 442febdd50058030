"""The README's commands work for an ordinary user on a machine without a compiler."""

import pytest

from accord.cli.admin.launcher import find_free_ports
from tests.support.conda_programs import install_for_tests
from tests.support.readme import JOBS, find_block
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


@pytest.mark.timeout(1200)
def test_the_jobs_of_the_readme_work():
    jobs = [job for job in JOBS if not job.script.startswith("curl")]  # the machine has no curl
    port = find_free_ports(3)[0]
    server_command = find_block("accord up").script.strip()
    start_server = f"""
        . .venv/bin/activate
        coproc {server_command} --port {port} --workspaces-single-user 2>&1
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
