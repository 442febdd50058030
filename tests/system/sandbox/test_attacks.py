"""Every attack at every level of isolation, in fresh and in reused sandboxes, and as an ordinary user."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.integration.sandbox import test_attacks
from tests.support import ordinary
from tests.support.paths import ROOT
from tests.support.suites.sandbox_suite import (
    Reused,
    bash,
    opened,
)
from tests.system.sandbox.matrix import select_tests

pytestmark = pytest.mark.timeout(600)  # one fixture runs all attacks

globals().update(select_tests(test_attacks, "sandbox", "box"))
_only_what_is_so = test_attacks._only_what_is_so


@pytest.fixture(scope="module", params=test_attacks.LEVELS)
def sandbox(request):
    yield from test_attacks.open_level(request.param)


@pytest.fixture(params=["fresh", "reused"])
def box(sandbox, request):
    if request.param == "reused":
        sandbox = Reused(sandbox)
        with opened(sandbox) as before:
            bash(before, "echo x > x")
    with opened(sandbox) as box:
        yield box


@pytest.fixture(scope="module")
def as_a_user():
    """The outcome of the tests above, run by an account without any rights. Boxes that come back differ
    in nothing there, and each account has its own tests for what only root can prepare.
    """
    with ordinary.installed() as folder:
        file = folder / Path(test_attacks.__file__).relative_to(ROOT)
        yield ordinary.tests(folder, str(file), "-k", "bwrap or landlock")


@pytest.mark.skipif(os.geteuid() != 0, reason="the integration tier has shown it")
@pytest.mark.parametrize("kind", ["bwrap", "landlock"])
def test_all_of_it_holds_for_an_ordinary_account_too(kind, as_a_user):
    mine = {name: found for name, found in as_a_user.items() if f"[{kind}" in name}
    failed = {name: why for name, (outcome, why) in mine.items() if outcome == "failed"}
    assert not failed, "\n\n".join(failed.values())
    held = [name for name, (outcome, _) in mine.items() if outcome == "passed"]
    assert len(held) >= 20, mine


STDIN_AS_A_USER = """
import json, os, tempfile, threading
from accord.sandbox.linux import LinuxSandbox
from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.model.limits import Limits
from accord.ports.sandbox import Command
made = LinuxSandbox(SandboxSettings(), SystemClock())
box = made.open(0, 1 << 20)
with tempfile.TemporaryFile() as file:
    file.write(b"precious"); file.flush(); file.seek(0)
    argv = ("bash", "-c", "echo spoilt 1<> /proc/self/fd/0; echo spoilt >> /dev/stdin")
    command = Command(argv=argv, env={"PATH": "/usr/bin:/bin"}, limits=Limits(), stdin=file.fileno())
    box.run(command, lambda _: None, lambda _: None, threading.Event())
    file.seek(0)
    print(json.dumps(file.read().decode()))
box.close()
made.close()
"""


def test_a_file_of_the_same_user_given_as_stdin_cannot_be_changed():
    with ordinary.installed() as folder:
        assert ordinary.run(folder, STDIN_AS_A_USER) == "precious"
