"""Sandboxes work on aarch64, whose system calls have other numbers, in an emulated machine.

Before it runs a program, ``accord run`` attacks the sandbox, and refuses to use it if an attack succeeds.
"""

from __future__ import annotations

import shlex

import msgspec
import pytest

from tests.release.platforms.aarch64_machine import Outcome, run_on_aarch64

pytestmark = pytest.mark.timeout(1800)

KERNEL_SUITES = {"linux-6.1": "bookworm", "linux-6.12": "trixie"}
_AS_USER = "setpriv --reuid=user --regid=user --clear-groups --reset-env"
_AS_RESTRICTED_ROOT = "setpriv --bounding-set=-sys_nice,-sys_ptrace"
_HELLO = "print(6 * 7)"
_ENDLESS = "while True: pass"
_HUNGRY = f"data = b'x' * 2**28\n{_ENDLESS}"
_LOAD_NATIVE_INIT = """
from accord.sandbox.launch.code_bundle import find_native_library
assert find_native_library()
"""


class Case(msgspec.Struct, frozen=True):
    """A run of a Python program, and how it must end."""

    backend: str
    source: str
    options: str = ""
    launcher: str = _AS_USER
    exit_code: int = 0
    stdout: str = ""
    message: str = ""

    def to_script(self) -> str:
        return f"""
            printf %s {shlex.quote(self.source)} > program.py
            {self.launcher} env ACCORD_SANDBOX_BACKEND={self.backend} accord run program.py {self.options}
        """


def _list_cases(backend: str) -> dict[str, Case]:
    return {
        f"{backend}-hello": Case(backend, _HELLO, stdout="42\n"),
        f"{backend}-time-limit": Case(
            backend, _ENDLESS, "--cpu 0.5", exit_code=124, message="hit the time limit"
        ),
        f"{backend}-memory-limit": Case(
            backend, _HUNGRY, "--memory 64M", exit_code=137, message="hit the memory limit"
        ),
    }


CASES = {
    **_list_cases("bwrap"),
    **_list_cases("landlock"),
    # This root borrows the sandbox's uid with raw system calls (``act_as_owner``). With bubblewrap it would
    # not have to, because it has every capability in a user namespace that it has created.
    "landlock-restricted-root": Case(
        "landlock", _HELLO, launcher=_AS_RESTRICTED_ROOT, stdout="42\n"
    ),
}


@pytest.fixture(scope="module", params=KERNEL_SUITES)
def outcomes(request) -> dict[str, Outcome]:
    scripts = {name: case.to_script() for name, case in CASES.items()}
    scripts["native-init"] = f"python3 -c '{_LOAD_NATIVE_INIT}'"
    return run_on_aarch64(KERNEL_SUITES[request.param], scripts)


@pytest.mark.parametrize("name", CASES)
def test_a_program_gets_its_verdict(name, outcomes):
    case = CASES[name]
    outcome = outcomes[name]
    assert (outcome.exit_code, outcome.stdout) == (case.exit_code, case.stdout), outcome.stderr
    assert case.message in outcome.stderr


def test_the_native_init_of_the_wheel_loads(outcomes):
    assert outcomes["native-init"].exit_code == 0, outcomes["native-init"].stderr
