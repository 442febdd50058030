"""Runs Python as an unprivileged user, even if the tests run as root in a checkout only root can read."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path

from accord.sandbox.launch.bwrap import find_bwrap
from tests.support.requirements import skip_missing_dependency

UID = 65534
PACKAGES = (
    *("accord", "tests", "msgspec", "system_calls"),
    *("pytest", "_pytest", "pluggy", "iniconfig", "packaging", "pygments", "py"),
)


def find_python() -> str:
    """Return an interpreter of our version that the unprivileged user may run."""
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    candidates = (f"/usr/bin/python{version}", f"/usr/local/bin/python{version}")
    interpreter = next((path for path in candidates if os.access(path, os.X_OK)), None)
    return interpreter or skip_missing_dependency(
        f"There is no Python {version} that an ordinary user may run."
    )


@contextmanager
def installed() -> Iterator[Path]:
    """Yield a world-readable directory with accord, its tests and the sandbox's dependencies."""
    parent = "/tmp" if Path("/tmp").is_dir() else None  # TMPDIR may be root's own
    with tempfile.TemporaryDirectory(prefix="accord-tests-", dir=parent) as directory:
        for name in PACKAGES:
            _copy(name, Path(directory))
        subprocess.run(["chmod", "-R", "a+rX", directory], check=True)
        yield Path(directory)


def _copy(name: str, directory: Path) -> None:
    spec = find_spec(name)
    if spec is None or spec.origin is None:
        return
    source = Path(spec.origin)
    if source.name != "__init__.py":
        shutil.copy(source, directory)
        return
    source = source.parent
    shutil.copytree(source, directory / name, symlinks=True)


def run(
    directory: Path, code: str, uid: int | None = UID, under: Sequence[str] = (), **env: str
) -> object:
    """Run a program as the unprivileged user and return the JSON that it prints.

    Pass another ``uid`` if the test measures per-user resources. ``under`` is a wrapper command.
    """
    uid = uid if os.geteuid() == 0 else None
    completed = subprocess.run(
        [*under, find_python(), "-B", "-c", code],
        env={
            "PATH": f"/usr/bin:/bin:{Path(find_bwrap('')).parent}",
            "PYTHONPATH": str(directory),
            **env,
        },
        cwd="/",
        capture_output=True,
        timeout=280,
        user=uid,
        group=uid,
        extra_groups=[] if uid else None,
    )
    assert completed.returncode == 0, completed.stderr.decode()
    return json.loads(completed.stdout)


PYTEST_SCRIPT = """
import contextlib, json, sys
import pytest

class Seen:
    found = {}
    def pytest_runtest_logreport(self, report):
        if report.when == "call" or not report.passed:
            self.found[report.nodeid.partition("::")[2]] = (report.outcome, report.longreprtext)

with contextlib.redirect_stdout(sys.stderr):
    pytest.main(ARGUMENTS, plugins=[Seen()])
print(json.dumps(Seen.found))
"""


def run_tests(directory: Path, *arguments: str) -> dict[str, list[str]]:
    """Run tests as the unprivileged user. Return each test's outcome and failure report."""
    options = ["-q", "-p", "no:cacheprovider", "-c", "/dev/null", f"--rootdir={directory}"]
    program = PYTEST_SCRIPT.replace("ARGUMENTS", repr([*options, *arguments]))
    outcomes = run(directory, program, HOME="/nonexistent")
    assert isinstance(outcomes, dict)
    return outcomes


def install_server(directory: Path) -> dict[str, str]:
    """Make all installed packages readable in ``directory``, and return the environment in which
    ``find_python`` imports them.
    """
    packages = directory / "packages"
    shutil.copytree(sysconfig.get_path("purelib"), packages, copy_function=_link_or_copy)
    _copy("accord", packages)
    subprocess.run(["chmod", "-R", "a+rX", packages / "accord"], check=True)
    return {"PYTHONPATH": str(packages)}


def _link_or_copy(source: str, destination: str) -> None:
    try:
        os.link(source, destination)
    except OSError:  # another file system
        shutil.copy(source, destination)
