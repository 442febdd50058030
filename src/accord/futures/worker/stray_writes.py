"""Finds what a function call writes outside the copy of the project, where it would be lost.

The few other writable directories are scanned, which finds the files of any code. The caller decides which
of them are only temporary (``accord.futures.lost_files``).
"""

# ruff: noqa: PTH100, PTH113, PTH120  # os.path, because pathlib is too slow for every call

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from os import access  # the original, since ReadFiles observes os.access
from typing import Any

from .callers import find_accessing_frame, is_own_code
from .wire import CallRecord, SandboxPath
from .written_files import WRITE_FLAGS

_MAX_PATHS_PER_CALL = 1000
_Version = tuple[str, int, int]
"""A file's path below the scanned directory, its size and its modification time."""


class StrayWrites:
    """Observes this process. ``root`` is the copy of the caller's files, in the home directory.

    ``translate`` returns a path as the caller would name it.
    """

    def __init__(self, root: str, translate: Callable[[str], SandboxPath]) -> None:
        self._root = root
        self._translate = translate
        self._home = os.path.dirname(root)
        self._exempt_prefixes = ("/dev/", "/proc/", f"{self._home}/.accord/")
        """Devices, and the files that the worker itself receives."""

        # Without a mount namespace, there is no /box, and the usual directories belong to the host.
        if os.path.realpath("/box") == self._home:
            self._temp_dirs = ["/tmp", "/dev/shm"]  # noqa: S108  # in the sandbox
        else:
            self._temp_dirs = [f"{os.path.dirname(self._home)}/tmp"]  # noqa: S108  # in the sandbox

        self._attempts: set[str] = set()
        """The paths that Python code has tried to write since the last ``collect``."""
        self._doomed: set[str] = set()
        """Those that the user's own code has tried last where nothing can be written."""
        self._hidden: set[str] = set()
        """The hidden ones that the user's own code has written, except for caches."""
        self._failed: set[str] = set()
        self._ignored = {root}
        """The project's copy, and what ``tempfile`` has created."""
        self._home_files = set(self._scan_home())
        self._temp_files = set(self._scan_temp_dirs())
        sys.addaudithook(self._audit)

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event in ("tempfile.mkstemp", "tempfile.mkdtemp"):
            if os.path.dirname(path := os.fsdecode(args[0])) in self._temp_dirs:
                self._ignored.add(path)
        elif (event == "open" and args[2] & WRITE_FLAGS) or event == "os.mkdir":
            self._note(args[0], is_dir=event == "os.mkdir")
        elif event == "os.rename":
            self._note(args[1], is_dir=False)

    def _note(self, argument: Any, *, is_dir: bool) -> None:
        if (path := _make_absolute(argument)) is None or path.startswith(self._exempt_prefixes):
            return
        exists = access(path, os.F_OK)
        if is_dir and exists:
            return
        self._attempts.add(path)

        # Libraries try to write caches in many places, and do without them.
        if not is_own_code(find_accessing_frame()[0], self._root):
            return
        if access(path if exists else os.path.dirname(path), os.W_OK):
            self._doomed.discard(path)
            if not is_dir and _is_hidden_but_no_cache(path.removeprefix(self._home)):
                self._hidden.add(path)
        else:
            self._doomed.add(path)

    def note_error(self, error: BaseException) -> None:
        """Record the exception that has ended a call, in case a write has caused it."""
        if isinstance(error, OSError):
            self._failed = self._attempts & {
                *map(_make_absolute, (error.filename, error.filename2))
            }

    def collect(self, record: CallRecord) -> None:
        """Add the writes since the last ``collect`` to a call's report."""
        home_files, self._home_files = self._home_files, set(self._scan_home())
        temp_files, self._temp_files = self._temp_files, set(self._scan_temp_dirs())

        temp_prefixes = tuple(f"{directory}/" for directory in self._temp_dirs)
        hidden = {p for p in self._hidden if not p.startswith(temp_prefixes) and os.path.isfile(p)}
        strays = {(f"~/{name}", False) for name, _, _ in self._home_files - home_files}
        strays.update(map(self._translate, self._failed | self._doomed | hidden))
        if strays:
            record["stray_writes"] = sorted(strays)[:_MAX_PATHS_PER_CALL]

        # One file stands for all that share its first directory.
        examples = {name.partition("/")[0]: name for name, _, _ in self._temp_files - temp_files}
        if examples:
            record["temporary_files"] = sorted(examples.values())[:_MAX_PATHS_PER_CALL]

        self._attempts = set()
        self._doomed = set()
        self._hidden = set()
        self._failed = set()
        self._ignored = {path for path in self._ignored.copy() if access(path, os.F_OK)}

    def _scan_home(self) -> Iterator[_Version]:
        # Libraries keep their settings and caches in its hidden directories.
        return self._scan(self._home, "", skips_hidden=True)

    def _scan_temp_dirs(self) -> Iterator[_Version]:
        for directory in self._temp_dirs:
            yield from self._scan(directory, "")

    def _scan(
        self, directory: str, prefix: str, *, skips_hidden: bool = False
    ) -> Iterator[_Version]:
        # OSError: a thread or process that the call has left is deleting files.
        with suppress(OSError), os.scandir(directory) as entries:
            for entry in entries:
                if entry.path in self._ignored or (skips_hidden and entry.name.startswith(".")):
                    continue
                if entry.is_dir(follow_symlinks=False):
                    yield from self._scan(entry.path, f"{prefix}{entry.name}/")
                elif entry.is_file(follow_symlinks=False):
                    with suppress(FileNotFoundError):
                        info = entry.stat()
                        yield prefix + entry.name, info.st_size, info.st_mtime_ns


def _make_absolute(argument: Any) -> str | None:
    """Return None for a descriptor or an invalid path, or if the working directory is gone."""
    try:
        return os.path.abspath(os.fsdecode(argument))
    except (TypeError, ValueError, FileNotFoundError):
        return None


def _is_hidden_but_no_cache(path: str) -> bool:
    hidden = [name for name in path.split("/") if name.startswith(".")]
    return bool(hidden) and not any("cache" in name.lower() for name in hidden)
