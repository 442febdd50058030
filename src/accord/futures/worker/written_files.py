"""Finds the files that calls write, so that they come back or are reported, and those that they read."""

# ruff: noqa: PTH100, PTH110, PTH112, PTH113, PTH116, PTH123  # os.path, because pathlib is too slow for a scan after every call

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from .wire import Record

_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR
_MAX_NOTICES = 20
_MAX_READS_PER_CALL = 1000
_IMPORT_MODULES = (
    "importlib._bootstrap",
    "importlib.metadata",
    "importlib_metadata",
    "_frozen_imp",
)
_IMPORT_FRAMES = 4
"""How many stack frames are searched for the import system: three of this module, and the one that
opens or lists a path.
"""


class WrittenFiles:
    """Watches the project directory ``root``, and what Python code opens for writing elsewhere."""

    def __init__(self, root: str, own_dir: str) -> None:
        self._root = root
        self._own_dir = own_dir
        self._known = dict(self._scan(root))
        self._opened: dict[str, str] = {}
        """How each path was written since the last ``collect``."""
        self._appended: set[str] = set()
        """The paths that were last opened for appending. They may stay open, as logs do."""
        self._reads: set[str] = set()
        self.written_bytes = 0
        """The total size of the files that calls have created or changed."""
        sys.addaudithook(self._audit)

    @property
    def has_changes(self) -> bool:
        """False if Python code has written nothing. Other code may have, which only ``collect`` finds."""
        return bool(self._opened)

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "open" and args[2] & _WRITE_FLAGS:
            path = args[0]
            flags = args[2]
            if flags & os.O_TRUNC:
                how = "replace"
            elif flags & os.O_APPEND:
                how = "append"
            else:
                how = "modify"
        elif event == "os.rename":
            path = args[1]
            how = "replace"
        elif event == "os.mkdir":
            path = args[0]
            how = "mkdir"
        elif event in ("open", "os.listdir", "os.scandir"):
            path = "." if args[0] is None else args[0]
            how = "read"
        else:
            return
        if not isinstance(path, int):
            with suppress(FileNotFoundError):  # the working directory is gone
                self._note(os.path.abspath(os.fsdecode(path)), how)

    def _note(self, path: str, how: str) -> None:
        if how == "read":
            if (
                path.startswith(self._root + "/")
                and len(self._reads) < _MAX_READS_PER_CALL
                and not path.endswith((".py", ".pyc"))
                and not (_is_importing() or self._is_just_written(path))
            ):
                self._reads.add(path)
        elif how == "mkdir":
            if path.startswith(self._root + "/") and not os.path.exists(path):
                self._opened[path] = how
        elif not path.startswith(self._own_dir) and self._opened.get(path) != "replace":
            self._opened[path] = how
            if how == "append":
                self._appended.add(path)
            else:
                self._appended.discard(path)

    def _is_just_written(self, path: str) -> bool:
        if not os.path.isfile(path):
            return False
        info = os.stat(path)
        return self._known.get(path) != (info.st_size, info.st_mtime_ns)

    def pop_reads(self) -> list[str]:
        """Return what Python code has read or listed since the last time, but not what it wrote itself."""
        reads, self._reads = self._reads, set()
        return sorted(path.removeprefix(self._root) for path in reads)

    def _scan(self, directory: str) -> Iterator[tuple[str, tuple[int, int]]]:
        """Yield the path, size and modification time of each file."""
        with os.scandir(directory) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    if entry.name not in ("__pycache__", ".accord"):
                        yield from self._scan(entry.path)
                elif entry.is_file():
                    info = entry.stat()
                    yield entry.path, (info.st_size, info.st_mtime_ns)

    def collect(self, record: Record, max_bytes: int) -> None:
        """Add the changes since the last time to a record, with at most ``max_bytes`` of data."""
        opened, self._opened = self._opened, {}
        before, self._known = self._known, dict(self._scan(self._root))
        files = [
            (path.removeprefix(self._root), how, b"")
            for path, how in opened.items()
            if how == "mkdir" and os.path.isdir(path) and "/." not in path[len(self._root) :]
        ]
        notices = [
            f"wrote {path}, which stays in the sandbox. Use a path inside the project"
            for path in opened
            if not path.startswith((self._root + "/", "/dev/", "/proc/"))
            and "/." not in path  # libraries keep their caches there
            and os.path.isfile(path)
        ]
        notices += [
            f"deleted {os.path.relpath(path)}, but only in the sandbox"
            for path in before
            if path not in self._known
        ]
        for path, state in sorted(self._known.items()):
            if before.get(path) == state and opened.get(path) != "replace":
                continue
            how = opened.get(path, "append" if path in self._appended else "modify")
            self.written_bytes += state[0] - before.get(path, (0, 0))[0]
            start = before[path][0] if how == "append" and path in before else 0
            if state[0] - start > max_bytes:
                notices.append(
                    f"wrote {os.path.relpath(path)}, which does not come back: its {state[0]:,} bytes "
                    "exceed the executor's limit sandbox.max_output_bytes"
                )
                continue
            with open(path, "rb") as file:
                file.seek(start)
                files.append((path.removeprefix(self._root), how, file.read()))
            max_bytes -= state[0] - start
        if len(notices) > _MAX_NOTICES:
            notices[_MAX_NOTICES:] = [f"changed {len(notices) - _MAX_NOTICES} more files in vain"]
        record["files"] = files
        record["notices"] = notices
        self._reads.clear()  # forget the reads of this scan itself


def _is_importing() -> bool:
    """Return whether the audited operation is Python's search for modules or their metadata."""
    frame = sys._getframe()  # inspect is slow to import
    for _ in range(_IMPORT_FRAMES):
        if frame.f_globals.get("__name__", "").startswith(_IMPORT_MODULES):
            return True
        frame = frame.f_back or frame
    return False
