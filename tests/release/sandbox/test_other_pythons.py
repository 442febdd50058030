"""Sandboxes work with the system Python of other distributions than the one that runs the tests.

The fork server depends on details of CPython's startup and shutdown, which change with each version. Each
version is laid over /usr in a private mount namespace, and other tests run there.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.integration.executor import test_function_tests, test_resident_tester
from tests.integration.sandbox import (
    test_attacks,
    test_fork_server,
    test_module_cache,
    test_prepared_parent,
)
from tests.support.conda_programs import install_for_tests

pytestmark = [pytest.mark.timeout(900), pytest.mark.requires("mounts")]

VERSIONS = ("3.10", "3.12", "3.13", "3.14", "3.15")
"""Those of Ubuntu 22.04, Ubuntu 24.04, Debian 13 and Ubuntu 26.04, and the newest."""
FORK_SERVER_TESTS = (
    test_fork_server.__file__,
    test_module_cache.__file__,
    str(Path(__file__).with_name("with_numpy.py")),
)
_OVERLAY_SCRIPT = """
mount -t tmpfs tmpfs "$1"
cp -a "$0/." "$1"
mount -t overlay -o "lowerdir=$1:/usr" overlay /usr
/usr/bin/python3 --version
shift
exec "$@"
"""
"""The layer is a copy, because the original may be inside /usr, and layers must not overlap."""


def run_tests(version: str, files: Sequence[str], tmp_path: Path) -> str:
    """Run test files with that version as the system's Python, and return the output. They must pass."""
    if sys.base_prefix == "/usr":
        pytest.skip("The tests themselves run on the Python that would be replaced.")
    prefix = install_for_tests(f"python-{version}", f"python {version}.*", "numpy").parent
    # As in a distribution. Compiling would add to the memory of a fresh interpreter only.
    compile_all = [f"{prefix}/bin/python3", "-m", "compileall", "-q", "-x", "site-packages|test"]
    subprocess.run([*compile_all, prefix / f"lib/python{version}"], check=True)
    argv = ["unshare", "--mount", "sh", "-ec", _OVERLAY_SCRIPT, str(prefix), str(tmp_path)]
    argv += [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *files]
    process = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stdout[-8000:] + process.stderr
    assert process.stdout.startswith(f"Python {version}.")
    return process.stdout


@pytest.mark.parametrize("version", VERSIONS)
def test_the_fork_server_works_with_another_system_python(version, tmp_path):
    assert "skipped" not in run_tests(version, FORK_SERVER_TESTS, tmp_path)


@pytest.mark.requires("signal scopes")
@pytest.mark.parametrize("version", VERSIONS)
def test_prepared_parents_and_resident_testers_work_with_another_system_python(version, tmp_path):
    run_tests(version, [test_prepared_parent.__file__, test_resident_tester.__file__], tmp_path)


def test_all_backends_and_function_tests_work_with_the_newest_python(tmp_path):
    run_tests(VERSIONS[-1], [test_attacks.__file__, test_function_tests.__file__], tmp_path)
