"""Records which paths a remote function call reads, lists or fails to find in its sandbox.

The caller compares them with its own files (``accord.futures.missed_files``), to notice a call that
needed a file which was not sent. What C libraries and other programs read shows only in the files' access
times, which ``written_files`` scans.
"""

# ruff: noqa: PTH100, PTH208  # os.path, because pathlib is too slow for every open()

from __future__ import annotations

import functools
import os
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .callers import find_accessing_frame, is_own_code
from .wire import JOBLIB_CODE_FILE, JOBLIB_STORE_MODULE, CallRecord, Listing, SandboxPath
from .written_files import WrittenFiles

_MAX_PATHS_PER_CALL = 1000
_MACHINE_PATH_PATTERN = re.compile(r"/(etc|proc|sys|dev(?!/shm/))/")
"""These directories describe the machine, so they are expected to differ."""
_SYSTEM_PATH_PATTERN = re.compile(r"/(s?bin|dev|lib|lib64|run(?!/media/)|usr|var/cache|var/run)/")
"""Libraries search these directories for optional programs and resources."""
_OVERWRITING_MODULES = frozenset({"PIL.Image", "shutil"})
"""These modules check whether their output file exists, but write the same content either way."""
_STAT_FUNCTIONS = frozenset({"getsize", "stat", "__call__"})
"""These functions tell more about a file than that it exists. The last is the observed ``os.stat``."""
_IMPORT_MODULES = (
    "importlib._bootstrap",
    "importlib.metadata",
    "importlib_metadata",
    "_frozen_importlib",
    "zipimport",
)


class _ObservedCheck:
    """Wraps a function such as ``os.stat``, which has no audit event, to report the paths that it checks."""

    def __init__(self, check: Callable[..., Any], on_check: Callable[[Any], None]) -> None:
        functools.update_wrapper(self, check)
        self._check = check
        self._on_check = on_check

    def __call__(self, path: Any, *args: Any, **kwargs: Any) -> Any:
        if kwargs.get("dir_fd") is None:
            self._on_check(path)
        return self._check(path, *args, **kwargs)


class ReadFiles:
    """Observes this process. ``root`` is the directory that mirrors the caller's file system."""

    def __init__(self, root: str, written_files: WrittenFiles) -> None:
        self._root = root
        self._home = os.environ.get("HOME", root)
        self._written_files = written_files
        self._reads: set[str] = set()
        self._found: set[str] = set()
        self._missed: set[str] = set()
        self._probed: set[str] = set()
        """The missing paths that libraries have checked, which they often do just before a write."""
        self._reported: set[str] = set()
        """The ``_reads`` of all calls since the last scan."""
        self._glob_patterns: set[str] = set()
        self._listed: dict[str, set[str]] = {}
        """The patterns of the names that were looked for, by directory."""
        self._startup_missed: set[str] = set()
        self._startup_listed: dict[str, set[str]] = {}
        self._access = os.access
        self.is_paused = False
        """True while the worker itself accesses files."""
        sys.addaudithook(self._audit)
        for module, name in ((os, "stat"), (os, "access"), (os.path, "lexists")):
            self._observe_check(module, name)

    def _observe_check(self, module: object, name: str) -> None:
        check = getattr(module, name)
        access = "stat" if name == "stat" else "check"
        observed = _ObservedCheck(check, functools.partial(self._note, access=access))
        setattr(module, name, observed)
        for functions in (
            os.supports_dir_fd,
            os.supports_effective_ids,
            os.supports_fd,
            os.supports_follow_symlinks,
        ):
            if check in functions:
                functions.add(observed)

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "open":
            if not args[2] & (os.O_WRONLY | os.O_TRUNC):
                self._note(args[0], "read")
        elif event == "sqlite3.connect":
            self._note(args[0], "read")
        elif event in ("os.listdir", "os.scandir"):
            self._note(args[0] or ".", "list")
        elif event == "glob.glob":
            self._note_glob(args[0])
        elif event in ("pathlib.Path.glob", "pathlib.Path.rglob"):
            self._note_glob(args[1])
            if event.endswith("rglob"):
                self._note_glob("**/")
            elif not re.search(r"[*?[]", str(args[1])):  # Python 3.13 then lists nothing
                self._note(args[0] / args[1], "check")

    def _note_glob(self, pattern: Any) -> None:
        *directories, name = os.fsdecode(pattern).split("/")
        self._glob_patterns.update([name], (f"{directory}/" for directory in directories))

    def _note(self, argument: Any, access: str) -> None:
        if self.is_paused:
            return
        # The argument is a descriptor or no valid path, or the working directory is gone.
        with suppress(TypeError, ValueError, FileNotFoundError):
            path = os.path.abspath(os.fsdecode(argument))
            if not _MACHINE_PATH_PATTERN.match(f"{path}/"):
                self._note_path(path, access)

    def _note_path(self, path: str, access: str) -> None:
        frame, function, is_glob = find_accessing_frame()
        module = frame.f_globals.get("__name__") or ""
        if module.startswith(_IMPORT_MODULES):
            return

        exists = self._access(path, os.F_OK)
        is_own = is_own_code(frame, self._root)
        is_mirrored = path.startswith(self._root + "/")
        if not (is_own or is_mirrored) and _SYSTEM_PATH_PATTERN.match(f"{path}/"):
            return
        if module == JOBLIB_STORE_MODULE and path.endswith(f"/{JOBLIB_CODE_FILE}") and not exists:
            _add_bounded(self._missed, path)  # the caller may have a cache that it has not sent
        if not is_own and path.endswith((".py", ".pyc")):  # as for a traceback
            return

        if access == "stat":
            reads_size = is_own and function in _STAT_FUNCTIONS
            access = "read" if reads_size and not self._access(f"{path}/", os.F_OK) else "check"
        if access == "check" and exists:
            if is_mirrored:
                _add_bounded(self._found, path)
            return

        is_search = access == "list" or not (exists or module in _OVERWRITING_MODULES)
        if is_mirrored and is_search:
            self._written_files.note_search(path)
        if access == "check" and not is_own:
            _add_bounded(self._probed, path)
            return

        if not exists:
            _add_bounded(self._missed, path)
        elif access == "list" and len(self._listed) < _MAX_PATHS_PER_CALL:
            self._listed.setdefault(path, set()).update(self._glob_patterns if is_glob else {"*"})
        if is_mirrored:
            self._written_files.note_read(path)
            if access != "check" and not (exists and self._written_files.is_just_written(path)):
                _add_bounded(self._reads, path)

    def keep_for_later_calls(self) -> None:
        """Remember the paths missed so far, and report them for every later call too.

        They were missed by imports or initializers, which affect all calls.
        """
        self._startup_missed |= self._list_missed()
        self._startup_listed |= self._listed

    def _list_missed(self) -> set[str]:
        """Return the missed paths, without the directories and libraries' outputs that exist by now."""
        missed = {path for path in self._missed.copy() if not self._access(f"{path}/", os.F_OK)}
        return missed | {path for path in self._probed.copy() if not self._access(path, os.F_OK)}

    def collect(self, record: CallRecord) -> None:
        """Move the paths that were read, listed or not found into ``record``, the call's report.

        Set ``is_paused`` first, so that this method's own file accesses are not recorded.
        """
        if self._reads:
            record["reads"] = sorted(path.removeprefix(self._root) for path in self._reads.copy())
        if self._found:
            record["found"] = sorted(path.removeprefix(self._root) for path in self._found.copy())
        if missed := self._startup_missed | self._list_missed():
            record["missed"] = sorted(map(self.translate, missed))
        for path, patterns in (self._startup_listed | self._listed).items():
            with suppress(OSError):  # the call has removed the directory
                listing: Listing = self.translate(path), sorted(patterns), os.listdir(path)
                record.setdefault("listings", []).append(listing)
        self._reported |= self._reads
        self._reads = set()
        self._found = set()
        self._missed = set()
        self._probed = set()
        self._glob_patterns = set()
        self._listed = {}

    def collect_scanned(
        self, record: CallRecord, paths: set[str] | None, *, uses_programs: bool
    ) -> None:
        """Add the files that a scan has found to be read to ``record``. None stands for any file."""
        reported, self._reported = self._reported, set()
        if paths is not None and not uses_programs:
            # As in a local pool, a module that has been imported stays as it is.
            paths = {path for path in paths - reported if not path.endswith((".py", ".so"))}

        if paths is None or len(paths) > _MAX_PATHS_PER_CALL:
            record["has_unknown_reads"] = True
        elif paths:
            record["scanned_reads"] = sorted(path.removeprefix(self._root) for path in paths)

    def translate(self, path: str) -> SandboxPath:
        """Return a path of the sandbox as the caller would name it."""
        if path.startswith(self._root + "/"):
            return path.removeprefix(self._root), True
        # Libraries keep their settings and caches in hidden directories of the home directory.
        is_hidden = path.startswith(self._home + "/.") and not path.endswith(f"/{JOBLIB_CODE_FILE}")
        if path.startswith(self._home + "/") and not is_hidden:
            return "~" + path.removeprefix(self._home), False
        return path, False


def _add_bounded(paths: set[str], path: str) -> None:
    if len(paths) < _MAX_PATHS_PER_CALL:
        paths.add(path)
