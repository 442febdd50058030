"""The fork server works with the system Python of other distributions than the one that runs the tests.

It depends on details of CPython's startup and shutdown, which change with each version. Each version is
laid over /usr in a private mount namespace, and the fork server's tests run there.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.sandbox import test_fork_server, test_module_cache
from tests.support.conda_programs import install_for_tests

pytestmark = pytest.mark.timeout(900)

VERSIONS = ("3.10", "3.12", "3.13", "3.14")
"""Those of Ubuntu 22.04, Ubuntu 24.04, Debian 13 and Ubuntu 26.04."""
TEST_FILES = (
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


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.requires("mounts")
def test_the_fork_server_works_with_another_system_python(version, tmp_path):
    if sys.base_prefix == "/usr":
        pytest.skip("The tests themselves run on the Python that would be replaced.")
    prefix = install_for_tests(f"python-{version}", f"python {version}.*", "numpy").parent
    # As in a distribution. Compiling would add to the memory of a fresh interpreter only.
    compile_all = [f"{prefix}/bin/python3", "-m", "compileall", "-q", "-x", "site-packages|test"]
    subprocess.run([*compile_all, prefix / f"lib/python{version}"], check=True)
    argv = ["unshare", "--mount", "sh", "-ec", _OVERLAY_SCRIPT, str(prefix), str(tmp_path)]
    argv += [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *TEST_FILES]
    process = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stdout[-8000:] + process.stderr
    assert process.stdout.startswith(f"Python {version}.")
    assert "skipped" not in process.stdout
