"""The README's first steps, as an ordinary user with conda-forge's newest supported Python.

That build lacks several functions of ``os``, ``signal`` and ``fcntl`` (see ``accord.system.syscalls``).
"""

from __future__ import annotations

import os
import subprocess

import pytest

from accord.core.model.errors import Unavailable
from accord.programs.conda_forge import install_packages
from tests.support.other_user import public_directory
from tests.support.requirements import skip_missing_dependency
from tests.support.running_server import clean_env
from tests.support.uids import FIRST_UID
from tests.system.bare_machine import clone_checkout

pytestmark = pytest.mark.timeout(900)

_PYTHON_SPEC = "python <3.15"
"""The newest supported version. Some dependencies have no wheels for 3.15, and would be compiled."""


@pytest.fixture(scope="module")
def shell():
    """Runs a script as the user, in a clone after ``make setup``, and returns its output."""
    uid = FIRST_UID + 200 if os.geteuid() == 0 else None
    with public_directory() as directory:
        try:
            install_packages([_PYTHON_SPEC], directory / "conda")
        except Unavailable as error:
            skip_missing_dependency(error.message)
        home = directory / "home"
        clone_checkout(home)
        if uid:
            subprocess.run(["chown", "-R", f"{uid}:{uid}", home], check=True)
        path = f"{directory}/conda/bin:/usr/local/bin:/usr/bin:/bin"
        # Not the outer make's variables, nor the directories of another user.
        env = {
            name: value
            for name, value in clean_env(HOME=str(home), PATH=path, TMPDIR=str(home)).items()
            if not name.startswith(("MAKE", "PYTHON", "XDG_"))
        }

        def run(script):
            process = subprocess.run(
                ["bash", "-ec", script],
                cwd=home,
                env=env,
                user=uid,
                group=uid,
                extra_groups=[] if uid else None,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
            )
            assert process.returncode == 0, process.stdout + process.stderr
            return process.stdout

        run("make setup")
        assert str(directory / "conda") in (home / ".venv" / "pyvenv.cfg").read_text()
        yield run


def test_a_file_runs_without_a_server(shell):
    script = """echo 'print("hello", 6 * 7)' > hello.py; .venv/bin/accord run hello.py"""
    assert shell(script) == "hello 42\n"


def test_the_doctor_finds_a_safe_sandbox(shell):
    output = shell(".venv/bin/accord doctor")
    assert "✓ sandbox" in output
    assert "tasks can run in images" in output


def test_a_server_runs_tasks_and_batches(shell):
    script = """
    PATH=$PWD/.venv/bin:$PATH
    coproc accord up --port 0
    server=$COPROC_PID
    trap 'kill $server; wait $server' EXIT
    read -r _ _ _ url <&${COPROC[0]}
    echo 'print(int(input()) * 7)' > times.py
    echo 6 > input
    accord run times.py --url $url < input
    accord batch submit --template 'echo $(( {n} * {n} ))' --param n=1..5 --wait --url $url >&2
    """
    assert shell(script) == "42\n"
