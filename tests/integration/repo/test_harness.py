"""The suite's own guarantees: a test ends soon after its timeout, and says what it lacks."""

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

BLOCKED_BY_A_CHILD = """
import subprocess, pytest

@pytest.mark.timeout(3)
def test_blocks():
    with subprocess.Popen(["sleep", "600"]) as process:
        process.wait()

def test_next(): ...
"""
BLOCKED_IN_TEARDOWN = """
import threading, pytest

@pytest.fixture
def stuck_fixture():
    yield
    threading.Event().wait()

@pytest.mark.timeout(2)
def test_fails(stuck_fixture):
    assert False
"""
LACKS_A_COMPILER = """
import pytest

@pytest.mark.requires("sh", "no-such-compiler")
def test_compiles(): ...
"""


def run_pytest(directory, source, **env):
    """Run the tests in ``source`` with this suite's hooks. Return the output."""
    (directory / "test_inner.py").write_text(source)
    options = ["-p", "tests.conftest", "-p", "timeout", "--tb=line", "-ra"]
    completed = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=directory,
        env={
            "PATH": os.defpath,
            "PYTHONPATH": str(ROOT),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            **env,
        },
        capture_output=True,
        text=True,
        timeout=100,
    )
    return completed.stdout + completed.stderr


def test_a_child_that_blocks_a_test_after_its_timeout_is_killed(tmp_path):
    assert "1 failed, 1 passed" in run_pytest(tmp_path, BLOCKED_BY_A_CHILD)


def test_a_test_that_cannot_be_unblocked_ends_the_run_with_its_stack(tmp_path):
    assert "in stuck_fixture" in run_pytest(tmp_path, BLOCKED_IN_TEARDOWN)


@pytest.mark.parametrize(("ci", "summary"), [("", "1 skipped"), ("true", "1 error")])
def test_missing_software_skips_a_test_except_under_ci(tmp_path, ci, summary):
    output = run_pytest(tmp_path, LACKS_A_COMPILER, CI=ci)
    assert summary in output
    assert "There is no no-such-compiler here" in output
