"""What a test requires beyond Linux, Python and make.

A test declares it with ``@pytest.mark.requires("gcc", "root")``. A fixture, which cannot have markers, calls
``require`` with the same names.
"""

from __future__ import annotations

import errno
import functools
import getpass
import os
import platform
import shutil
import socket
import stat
import tempfile
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import NoReturn

import pytest

from accord.config import SandboxSettings
from accord.core.model.errors import Unavailable
from accord.executor.exposure_board import ExposureBoard
from accord.programs.locate import PROGRAMS, find_program
from accord.sandbox.launch.backends import NoSandbox
from accord.sandbox.launch.landlock import MIN_LANDLOCK_VERSION, landlock_version
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.prepared_parent import can_protect_parent
from accord.sandbox.selftest import NoHold
from accord.sandbox.uids import can_mount, can_switch_uids
from accord.system.clock import SystemClock
from tests.support.paths import ROOT
from tests.support.uids import FIRST_UID

NODE_MODULES = ROOT / "tests/support/node/node_modules"
_EDITOR = ROOT / "src/accord/gateway/web/static/editor.js"


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def _has_file_locks() -> bool:
    with tempfile.TemporaryDirectory() as directory:
        try:
            ExposureBoard(Path(directory, "board"), "").close()
        except OSError as error:
            return error.errno != errno.EINVAL
    return True


def _can_hold_layers() -> bool:
    with tempfile.TemporaryDirectory() as directory:
        try:
            os.mknod(Path(directory, "whiteout"), stat.S_IFCHR, 0)
        except OSError:
            return False
    return True


def _has_uid_range() -> bool:
    if os.geteuid() == 0:
        return can_switch_uids(FIRST_UID)
    subuid = Path("/etc/subuid")
    has_range = subuid.exists() and f"{getpass.getuser()}:" in subuid.read_text()
    return has_range and bool(shutil.which("newuidmap"))


@functools.cache
def _has_backend(backend: str) -> bool:
    """Return whether the backend starts here. If it fails its self-test, the tests should show that."""
    try:
        settings = SandboxSettings(backend=backend, cgroup="poll")
        with closing(LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)) as provider:
            provider.isolation()
    except NoSandbox:
        return False
    except NoHold:
        return True
    return True


_SANDBOX_FEATURES: Mapping[str, tuple[Callable[[], bool], str]] = {
    "sandbox": (lambda: _has_backend("auto"), "a sandbox. To see why none works: accord doctor"),
    "namespaces": (
        lambda: _has_backend("bwrap"),
        "user namespaces and bubblewrap. To see what is missing: accord doctor",
    ),
}
"""Like ``_MACHINE_FEATURES``, but a bug could also make these seem missing, so ``CI`` expects them."""
_MACHINE_FEATURES: Mapping[str, tuple[Callable[[], bool], str]] = {
    "root": (lambda: can_switch_uids(FIRST_UID), "root with permission to act as other users"),
    "mounts": (can_mount, "root with permission to mount"),
    "loop devices": (
        lambda: can_mount() and Path("/dev/loop-control").exists(),
        "root and loop devices",
    ),
    "landlock": (lambda: landlock_version() >= MIN_LANDLOCK_VERSION, "Landlock of Linux 6.1"),
    "signal scopes": (can_protect_parent, "Landlock of Linux 6.12"),
    "cgroup v1": (Path("/sys/fs/cgroup/memory").is_dir, "the memory controller of cgroup v1"),
    "uid range": (_has_uid_range, "root, or a range in /etc/subuid and newuidmap"),
    "layers": (_can_hold_layers, "a TMPDIR that is not on overlayfs, such as a volume"),
    "file locks": (_has_file_locks, "open file description locks, which older gVisor lacks"),
    "ipv6": (_has_ipv6, "an IPv6 loopback address"),
    "two CPUs": (lambda: len(os.sched_getaffinity(0)) >= 2, "two CPUs"),
    "x86-64": (lambda: platform.machine() == "x86_64", "an x86-64 processor"),
}
"""The check and the description of each requirement that no installation can provide."""


def require(*requirements: str | Path) -> None:
    """Skip the current test, with the reason, unless this machine meets all requirements.

    A requirement is the name of a program, the ``Path`` of a file, ``"editor"``, or a key of
    ``_MACHINE_FEATURES`` or ``_SANDBOX_FEATURES``. Under ``CI``, missing software or a missing sandbox fails
    the test instead, unless the variable ``TESTS_MAY_LACK`` lists that requirement.
    """
    __tracebackhide__ = True  # the skip is reported at the caller's line
    for requirement in requirements:
        if feature := _MACHINE_FEATURES.get(str(requirement)):
            is_present, description = feature
            if not is_present():
                pytest.skip(f"This test needs {description}.")
        elif reason := _describe_missing(requirement):
            if str(requirement) in os.environ.get("TESTS_MAY_LACK", "").split(","):
                pytest.skip(reason)
            skip_missing_dependency(reason)


def _describe_missing(requirement: str | Path) -> str:
    """Return how to get the software or the sandbox, or an empty string if this machine has it."""
    if feature := _SANDBOX_FEATURES.get(str(requirement)):
        is_present, description = feature
        return "" if is_present() else f"This test needs {description}"
    if requirement == "editor":
        return "" if _EDITOR.exists() else "The editor is not built. Run: make editor"
    if isinstance(requirement, Path):
        is_installed = requirement.exists()
    elif requirement in PROGRAMS:
        try:
            find_program(PROGRAMS[requirement])
        except Unavailable as error:
            return error.message
        is_installed = True
    else:
        is_installed = bool(
            shutil.which(requirement) or shutil.which(requirement, path="/usr/sbin")
        )
    return "" if is_installed else f"There is no {requirement} here. make deps-system installs it."


def skip_missing_dependency(reason: str) -> NoReturn:
    """Fail the test under ``CI``, and skip it elsewhere.

    Call this directly only where an attempt, such as a download, is the only way to find out.
    """
    __tracebackhide__ = True
    if os.environ.get("CI"):
        pytest.fail(reason)
    pytest.skip(reason)
