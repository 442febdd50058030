"""Tells a broken toolchain from a wrong program.

Both end with an error, so the executor looks at the toolchain before it reports one. A fingerprint of its
files shows whether it has changed, and a known correct program, the canary, shows whether it works.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib.resources
import itertools
import marshal
import os
import shutil
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from accord.core.model.languages import HELPER_DIR
from accord.core.model.limits import MIB, Limits
from accord.core.model.spec import Canary
from accord.ports.sandbox import Command, Sandbox
from accord.sandbox import guest
from accord.sandbox.launch.code_bundle import create_memfd

CANARY_LIMITS = Limits(wall=120.0, cpu=120.0, memory=2048 * MIB, disk=256 * MIB, file=256 * MIB)
PACKAGE_DATABASES = (
    "/var/lib/dpkg/status",
    "/var/lib/rpm",
    "/var/lib/pacman/local",
    "/etc/ld.so.cache",
)
"""The files that record the installed system packages.

At least one changes with every package update.
"""
_SYSTEM_DIRS = ("lib", "lib64", f"lib/{os.uname().machine}-linux-gnu")
_GCC_DIRS = ("lib*/gcc", "include/*-linux-gnu", "include/c++", "include")
_NODE_DIRS = ("share/nodejs", "lib/node_modules")
_INSTALL_DIRS: Mapping[str, Sequence[str]] = {
    "c": _GCC_DIRS,
    "cpp": _GCC_DIRS,
    "python": ("lib*/python3.*",),
    "javascript": _NODE_DIRS,
    "typescript": _NODE_DIRS,
    "java": ("lib/jvm",),
    "kotlin": ("lib/jvm", "share/kotlin"),
    "csharp": ("lib/mono",),
    "go": ("lib/go*", "share/go*"),
    "rust": ("lib/rustlib", "lib*/gcc"),
    "ruby": ("lib*/ruby",),
    "perl": ("share/perl*", "lib/*/perl*"),
    "php": ("lib*/php",),
    "r": ("lib*/R",),
}
"""Where distributions put a language's files, as globs under /usr and /usr/local."""
_MAX_DIRS_PER_ROOT = 100
_MAX_FILES_PER_ROOT = 300
"""The most files per directory tree in a fingerprint. Every failed test case costs one ``stat`` of each."""


class ToolchainFingerprint(NamedTuple):
    """The state of a toolchain's files."""

    digest: str
    changed_at: float
    """When one of them last changed, in seconds since the epoch."""


def take_fingerprint(paths: Iterable[str]) -> ToolchainFingerprint:
    """Return a digest of these paths' metadata, and the time of their latest change.

    A directory changes when an entry is added, removed or replaced, which is how package managers
    update files.
    """
    states = []
    for path in paths:
        try:
            info = os.stat(path)  # noqa: PTH116 - hundreds of calls; pathlib is slower
        except OSError:
            # A removed file shows as a change of its directory.
            continue
        states.append((info.st_ctime, info.st_ino, info.st_size))
    return ToolchainFingerprint(
        hashlib.sha256(marshal.dumps(states, 2)).hexdigest(), max(states)[0] if states else 0.0
    )


def list_toolchain_files(
    language: str, programs: Iterable[str], search_path: str, mounts: Iterable[str]
) -> list[str]:
    """Return the directories and files whose changes can break a language. Large trees are cut off."""
    prefixes = (Path("/usr"), Path("/usr/local"))
    patterns = _INSTALL_DIRS.get(language, ())
    roots = [str(path) for top in prefixes for pattern in patterns for path in top.glob(pattern)]
    paths = [
        *PACKAGE_DATABASES,
        *search_path.split(":"),
        *(str(top / name) for top in prefixes for name in _SYSTEM_DIRS),
        *filter(None, (shutil.which(name, path=search_path) for name in programs)),
        *(path for root in (*roots, *mounts) for path in _list_top_of_tree(root)),
    ]
    return sorted(set(paths))


def _list_top_of_tree(root: str) -> Iterator[str]:
    directories = [root]
    files = list[str]()
    # The list grows during the loop, which makes this a breadth-first walk.
    for directory in itertools.islice(directories, _MAX_DIRS_PER_ROOT):
        yield directory
        with contextlib.suppress(OSError):  # it is unreadable, or has just been removed
            for entry in sorted(os.scandir(directory), key=lambda entry: entry.name):
                if entry.name != "__pycache__":
                    (directories if entry.is_dir(follow_symlinks=False) else files).append(
                        entry.path
                    )
    yield from files[:_MAX_FILES_PER_ROOT]


def list_installed_files(roots: Sequence[str]) -> list[str]:
    """Return the paths whose changes can break an installed toolchain that is unpacked in ``roots``.

    Only the top files are listed, but all directories, which show the deletion or replacement of any file.
    """
    paths = {*PACKAGE_DATABASES}  # the toolchain may use the host's C library and shell
    for root in roots:
        paths.update(_list_top_of_tree(root))
        paths.update(directory for directory, _, _ in os.walk(root))
    return sorted(paths.difference(roots))  # the cache touches the roots at every use


def run_canary(
    sandbox: Sandbox, canary: Canary, env: Mapping[str, str], stop: threading.Event
) -> str:
    """Compile and run a correct program. Return why it failed, or an empty string. Raises SandboxError."""
    sandbox.write(canary.file, [canary.source.encode() + b"\n"])
    if canary.helper_file:
        sandbox.write(f"{HELPER_DIR}/{canary.helper_file}", [read_support_file(canary.helper_file)])
    for argv in filter(None, (canary.compile, canary.run)):
        output = bytearray()
        with os.fdopen(create_memfd(canary.stdin.encode()), "rb") as stdin:
            command = Command(
                argv=argv, env=env, limits=CANARY_LIMITS, processors=1, stdin=stdin.fileno()
            )
            result = sandbox.run(command, output.extend, output.extend, stop)
        if result.exit_code != 0:
            return " ".join(output.decode(errors="replace").split())[:300] or f"{argv[0]} fails."
    return ""


@functools.cache
def read_support_file(name: str) -> bytes:
    """Return a language support file that a compile step needs."""
    return importlib.resources.files(guest).joinpath("language_support", name).read_bytes()
