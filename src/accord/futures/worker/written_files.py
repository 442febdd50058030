"""Finds the files that calls write, so that they come back to the caller or are reported."""

# ruff: noqa: PTH100, PTH113, PTH123  # os.path, because pathlib is too slow for a scan after every call

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import Any

from .wire import Record

_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR
_MAX_NOTICES = 20


class WrittenFiles:
    """Watches the project directory ``root``, and what Python code opens for writing elsewhere."""

    def __init__(self, root: str, own_dir: str) -> None:
        self._root = root
        self._own_dir = own_dir
        self._known = dict(self._scan(root))
        self._opened: dict[str, str] = {}
        """How each path was written since the last ``collect``."""
        sys.addaudithook(self._audit)

    @property
    def has_changes(self) -> bool:
        """False if Python code has written nothing. Other code may have, which only ``collect`` finds."""
        return bool(self._opened)

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "open" and args[2] & _WRITE_FLAGS:
            path, flags = args[0], args[2]
            how = "replace" if flags & os.O_TRUNC else "append" if flags & os.O_APPEND else "modify"
        elif event == "os.rename":
            path, how = args[1], "replace"
        else:
            return
        if not isinstance(path, int):
            path = os.path.abspath(os.fsdecode(path))
            if not path.startswith(self._own_dir) and self._opened.get(path) != "replace":
                self._opened[path] = how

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
        files = []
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
            how = opened.get(path, "modify")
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
        record["files"], record["notices"] = files, notices
