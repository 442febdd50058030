"""The README's two commands, and doctor's advice, in a real Docker container and under gVisor."""

import re
import shlex

import pytest

from accord.cli.admin.launcher import find_free_ports
from tests.release.bare_machine import (
    check_make_run,
    check_make_test,
    clone_checkout,
    describe_expected_skips,
    open_bare_machine,
    run_script,
    select_network_variables,
)
from tests.release.docker_engine import open_engine
from tests.support.requirements import require

pytestmark = pytest.mark.timeout(7200)  # gVisor's system calls are slow

IMAGE = "debian:trixie"
DOCTOR = ".venv/bin/accord doctor"


def choose_port() -> dict[str, str]:
    return {"ACCORD_GATEWAY_PORT": str(find_free_ports(3)[0])}


@pytest.fixture(scope="module")
def run_in_docker(tmp_path_factory):
    """Runs a script as root in a new container, in a clone on which ``make setup`` has run."""
    require("landlock")
    home = tmp_path_factory.mktemp("root")
    home.chmod(0o755)  # for the advice to run as an ordinary user
    clone_checkout(home / "accord")
    programs = tmp_path_factory.mktemp("programs")
    programs.chmod(0o755)
    with open_engine() as engine:
        engine.import_debian(IMAGE, "trixie", ["make", "python3-venv"])

        def run(script, *options, **variables):
            env = [f"--env={n}={v}" for n, v in (select_network_variables() | variables).items()]
            volumes = [f"--volume={home}:/root", f"--volume={programs}:/usr/local/lib/accord"]
            argv = ["docker", "run", "--rm", "--network=host", "--workdir=/root/accord", *volumes]
            return run_script([*argv, *env, *options, IMAGE, "bash", "-ec", script], engine.env)

        run("make setup")
        yield run


def find_docker_options(doctor_output: str, subject: str) -> list[str]:
    """Return the options of ``docker run`` that doctor advises for a weakness."""
    (options,) = re.findall(rf"^! {subject} .*\n +→ docker run (.*) …", doctor_output, re.MULTILINE)
    return shlex.split(options)


def test_both_commands_work_in_a_default_container(run_in_docker):
    check_make_run(run_in_docker("make run", **choose_port()), "landlock")
    check_make_test(run_in_docker("make test", **describe_expected_skips("landlock")), "landlock")


def test_the_advised_options_give_namespaces_and_then_cgroups(run_in_docker):
    options = find_docker_options(run_in_docker(DOCTOR), "sandbox")
    check_make_run(run_in_docker("make run", *options, **choose_port()), "bwrap")
    options += find_docker_options(run_in_docker(DOCTOR, *options), "accounting")
    assert "✓ accounting" in run_in_docker(DOCTOR, *options)


def test_the_advice_for_root_without_capabilities_gives_namespaces(run_in_docker):
    options = find_docker_options(run_in_docker(DOCTOR, "--cap-drop=ALL"), "sandbox")
    assert "✓ sandbox" in run_in_docker(DOCTOR, "--cap-drop=ALL", *options)


@pytest.fixture(scope="module")
def gvisor():
    require("runsc")
    with open_bare_machine("trixie") as machine:
        machine.run("make setup-dev", "gvisor")  # outside, where there is a network
        yield machine


def test_make_run_works_under_gvisor(gvisor):
    check_make_run(gvisor.run_in_gvisor("make run"), "none")


def test_limits_hold_and_no_process_is_left_under_gvisor(gvisor):
    output = gvisor.run_in_gvisor("""
        run() { .venv/bin/accord run --unsafe-no-sandbox -l bash - "$@" || echo "exit code $?"; }
        echo 'while :; do :; done' | run --cpu 1
        echo 'x=$(yes | head -c 900M)' | run --memory 64M --cpu 60 --wall 60
        echo '(setsid sleep 987 &); echo started' | run
        echo "left: $(cat /proc/[0-9]*/comm | grep -c sleep)"
    """)
    assert re.findall(r"exit code \d+|started|left: \d+", output) == [
        *("exit code 124", "exit code 137", "started", "left: 0")
    ]


def test_the_core_tests_pass_under_gvisor(gvisor):
    output = gvisor.run_in_gvisor("make test-core", **describe_expected_skips("none"))
    check_make_test(output, "none")
