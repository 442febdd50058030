"""CPython's tests of executors and joblib's tests of backends, unmodified, as they are installed."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.debian import unpack_packages
from tests.support.running_server import RunningServer, clean_env
from tests.system.futures import conftest as fixtures
from tests.system.futures.conftest import PACKAGES

events_dir = fixtures.events_dir
sci = fixtures.sci

HERE = Path(__file__).parent
DEBIAN_SUITE = "trixie"
TESTS_VERSION = "3.13"
"""Most builds of Python come without its tests. These are the newest in a stable release of Debian."""
REGISTER_BACKEND = f"""
import functools, joblib, accord.joblib
options = dict(environment=None, project=False, env=dict(PYTHONPATH={PACKAGES!r}))
class Backend(accord.joblib.AccordBackend):
    __init__ = functools.partialmethod(accord.joblib.AccordBackend.__init__, **options)
joblib.register_parallel_backend("accord", Backend)
"""
"""For every Python that the tests start. The sandboxes have the packages, so no environment is built."""


def run_python(directory: Path, *argv: str, **env: str) -> str:
    result = subprocess.run(
        [sys.executable, *argv], cwd=directory, env=clean_env(**env), capture_output=True, text=True
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


@pytest.mark.timeout(600)
@pytest.mark.requires("root", "mmdebstrap")
def test_cpythons_executor_tests_pass(
    sci: RunningServer, events_dir: Path, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    debian = tmp_path_factory.mktemp("debian") / "root"
    unpack_packages(DEBIAN_SUITE, "amd64", debian, f"libpython{TESTS_VERSION}-testsuite")

    # As a project of their own, so that the workers can import them.
    for name in ("support", "test_concurrent_futures"):
        source = debian / f"usr/lib/python{TESTS_VERSION}/test" / name
        shutil.copytree(source, tmp_path / "test" / name)
    (tmp_path / "test" / "__init__.py").touch()
    shutil.copy(HERE / "cpython_suite.py", tmp_path)
    output = run_python(
        tmp_path, "cpython_suite.py", ACCORD_URL=sci.url, EVENTS_DIR=str(events_dir)
    )
    assert int(re.findall(r"Ran (\d+) tests", output)[0]) >= 32


@pytest.mark.timeout(900)
def test_joblibs_backend_tests_pass(sci: RunningServer, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(REGISTER_BACKEND)
    (tmp_path / "pytest.ini").touch()
    shutil.copy(HERE / "joblib_suite.py", tmp_path)
    output = run_python(
        tmp_path,
        *("-m", "pytest", "-q", "-c", "pytest.ini", "--assert=plain", "--tb=short"),
        *("-p", "joblib_suite", "-p", "no:cacheprovider", "--pyargs", "joblib.test.test_parallel"),
        ACCORD_URL=sci.url,
        PYTHONPATH=str(tmp_path),
        PYTEST_DISABLE_PLUGIN_AUTOLOAD="1",
        PYTEST_ADDOPTS="",
    )
    assert int(re.findall(r"(\d+) passed", output)[0]) >= 100
