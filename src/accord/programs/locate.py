"""Finds the third-party programs that Accord runs, and installs those that are missing.

A program's setting takes precedence, then PATH, then Accord's own directory. Missing programs are
installed into that directory from conda-forge.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from accord.core.model.errors import Unavailable
from accord.programs.conda_forge import CHANNEL, install_packages

SYSTEM_DIRECTORY = Path("/usr/local/lib/accord")
"""Where root installs programs. Root's home directory is unsuitable, because services and sandboxes run
under other uids.
"""
_USER_DIRECTORY = "~/.local/lib/accord"

Version = tuple[int, ...]
"""A version number, such as ``(8, 0, 23)``. Empty if unknown."""


class SystemProgram(msgspec.Struct, frozen=True, kw_only=True):
    """A third-party program that Accord runs."""

    name: str
    """The executable's name."""
    setting: str
    """The setting that overrides its path."""
    system_package: str
    """The system package that provides the program, as it is named after "install" in advice to an
    administrator.
    """
    conda_package: str
    conda_series: str
    """The release series that Accord installs."""
    min_version: Version
    fixed_versions: Mapping[Version, Version] = {}
    """By release series, the first version without ``known_defect``."""
    known_defect: str = ""


BWRAP = SystemProgram(
    name="bwrap",
    setting="sandbox.bwrap",
    system_package="your distribution's package 'bubblewrap'",
    conda_package="bubblewrap",
    conda_series="0.11",
    min_version=(0, 8),
)
ETCD = SystemProgram(
    name="etcd",
    setting="etcd.program",
    system_package="your distribution's package 'etcd-server'",
    conda_package="etcd",
    conda_series="3.4",
    min_version=(3, 4),
    fixed_versions={(3, 5): (3, 5, 5)},
    known_defect="can lose consistency after a crash",
)
MONGOD = SystemProgram(
    name="mongod",
    setting="mongodb.program",
    system_package="MongoDB's package 'mongodb-org-server'",
    conda_package="mongodb",
    conda_series="8.0",
    min_version=(7, 0),
    fixed_versions={(7, 0): (7, 0, 28), (8, 0): (8, 0, 17), (8, 1): (8, 2, 3), (8, 2): (8, 2, 3)},
    known_defect="leaks memory contents to clients that have not logged in (CVE-2025-14847)",
)
PROGRAMS = {program.name: program for program in (BWRAP, ETCD, MONGOD)}


def find_program(program: SystemProgram, configured: str = "") -> Path:
    """Return the executable to run: the first of ``list_executables``. Raises Unavailable."""
    return list_executables(program, configured)[0]


def list_executables(program: SystemProgram, configured: str = "") -> list[Path]:
    """Return the configured executable, or else those on PATH and in Accord's directories, in that order.

    Unsupported versions come last. Raises Unavailable if there is none.
    """
    if configured:
        if not _is_executable(Path(configured)):
            raise Unavailable(f"{program.setting} is {configured}, but there is no such program.")
        return [Path(configured)]
    paths = _search(program)
    if not paths:
        raise Unavailable(f"There is no {program.name} on this machine. {install_advice(program)}")
    if len(paths) > 1:  # reading a version costs a process
        paths.sort(key=lambda path: bool(describe_defect(program, read_version(path))))
    return paths


def _search(program: SystemProgram) -> list[Path]:
    on_path = shutil.which(program.name)
    installed = [
        directory / _prefix_name(program) / "bin" / program.name
        for directory in (_user_directory(), SYSTEM_DIRECTORY)
    ]
    return [*([Path(on_path)] if on_path else []), *filter(_is_executable, installed)]


def _is_executable(path: Path) -> bool:
    return os.access(path, os.X_OK) and path.is_file()


def _prefix_name(program: SystemProgram) -> str:
    return f"{program.name}-{program.conda_series}"


def _user_directory() -> Path:
    return Path(os.path.expanduser(_USER_DIRECTORY))  # noqa: PTH111 - pathlib fails for a uid without a home


def install_directory() -> Path:
    """Return the directory into which this user installs programs."""
    is_system_wide = os.geteuid() == 0 and os.access(SYSTEM_DIRECTORY.parent, os.W_OK)
    return SYSTEM_DIRECTORY if is_system_wide else _user_directory()


def install_advice(program: SystemProgram) -> str:
    """Return a sentence that lists the ways to get the program."""
    return (
        f"Run 'accord admin install {program.name}', which needs no root, or install "
        f"{program.system_package}, or set {program.setting}."
    )


def ensure_program(program: SystemProgram, configured: str, notify: Callable[[str], None]) -> Path:
    """Return the executable to run, after installing the program if this machine has no supported version.

    A configured program is never replaced. ``notify`` receives a message before a download. Raises
    Unavailable.
    """
    if not configured and all(describe_defect(program, read_version(p)) for p in _search(program)):
        prefix = install_directory() / _prefix_name(program)
        package = f"{program.conda_package} {program.conda_series}"
        notify(f"Installing {package} from {CHANNEL} into {prefix}")
        try:
            install_packages([f"{package}.*"], prefix)
        except Unavailable as error:
            raise Unavailable(
                f"{error.message} Try again, or install {program.system_package}, or set "
                f"{program.setting}."
            ) from error
    return find_program(program, configured)


def read_version(path: Path) -> Version:
    """Return the version that the executable reports. It is empty if the executable does not run."""
    try:
        completed = subprocess.run(
            [path, "--version"],
            capture_output=True,
            text=True,
            errors="replace",
            stdin=subprocess.DEVNULL,
            check=False,
        )
    except OSError:  # starting it will report the error
        return ()
    return parse_version(completed.stdout)


def parse_version(text: str) -> Version:
    """Return the first version number in ``text``.

    >>> parse_version("db version v8.0.23"), parse_version("none")
    ((8, 0, 23), ())
    """
    match = re.search(r"(\d+)\.(\d+)\.(\d+)", text)
    return tuple(map(int, match.groups())) if match else ()


def format_version(version: Version) -> str:
    return ".".join(map(str, version))


def describe_defect(program: SystemProgram, version: Version) -> str:
    """Return why this version is not supported, or an empty string if it is.

    >>> describe_defect(ETCD, (3, 5, 1))
    'version 3.5.1 can lose consistency after a crash; 3.5.5 has the fix'
    """
    if not version:
        return "it does not run on this machine"
    name = f"version {format_version(version)}"
    if version < program.min_version:
        return f"{name} is too old; Accord needs {format_version(program.min_version)} or newer"
    fixed = program.fixed_versions.get(version[:2], version)
    if version < fixed:
        return f"{name} {program.known_defect}; {format_version(fixed)} has the fix"
    return ""
