"""Finds the files that function calls write in the copy of the project, to send them back to the caller.

The same scan finds the files that any code has read: their access time is kept at zero until then.
"""

# ruff: noqa: PTH100, PTH110, PTH112, PTH123  # os.path, because pathlib is too slow for a scan after every call

from __future__ import annotations

import os
import sys
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from stat import S_ISREG
from typing import Any

from .wire import JOBLIB_CODE_FILE, CallRecord, read_checksum

WRITE_FLAGS = os.O_WRONLY | os.O_RDWR
_MAX_NOTICES = 20


class WrittenFiles:
    """Watches ``root``, the copy of the caller's files."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._stat = os.stat  # ReadFiles replaces it with a function that calls this object
        self._accessed: set[str] = set()
        """The files whose access time was not zero in the last scan."""
        self._known = dict(self._scan(root))
        self._opened: dict[str, str] = {}
        """How each path was written since the last ``collect``."""
        self._appended: set[str] = set()
        """The paths that were last opened for appending. They may stay open, as logs do."""
        self._read_paths: set[str] = set()
        """The files that any call has read. The process may remember their content."""
        self._searched_paths: set[str] = set()
        """The directories that calls have listed or made, and the paths that they have found to be free."""
        self._checksums = {path: read_checksum(path) for path in self._known}
        """The checksum of each file's version that was last received from the caller or sent to it."""
        self.written_bytes = 0
        """The total size of the files that calls have created or changed."""
        self._reset_access_times(self._known)
        self._has_access_times = self._probe_access_times()
        sys.addaudithook(self._audit)

    def _reset_access_times(self, paths: Iterable[str]) -> None:
        for path in paths:
            with suppress(OSError):  # it is gone, or is a link to a file of the system
                os.utime(path, ns=(0, self._stat(path).st_mtime_ns))

    def _probe_access_times(self) -> bool:
        """Return whether the file system records reads. This module's own source is on it too."""
        self._reset_access_times([__file__])
        read_checksum(__file__)
        return self._was_accessed(__file__) and not any(map(self._was_accessed, self._known))

    def _was_accessed(self, path: str) -> bool:
        try:
            return self._stat(path).st_atime_ns != 0
        except OSError:
            return False

    @property
    def has_changes(self) -> bool:
        """False if Python code has written nothing. Other code may have, which only ``collect`` finds."""
        return bool(self._opened)

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "open" and args[2] & WRITE_FLAGS:
            path = args[0]
            flags = args[2]
            if flags & os.O_EXCL:  # it succeeds only because the file is missing
                self._note_argument(path, "read")
            if flags & os.O_TRUNC:
                how = "replace"
            elif flags & os.O_APPEND:
                how = "append"
            else:
                how = "modify"
        elif event == "os.rename":
            self._note_argument(args[0], "read")
            path = args[1]
            how = "replace"
        elif event == "os.mkdir":
            path = args[0]
            how = "mkdir"
        else:
            return

        self._note_argument(path, how)

    def _note_argument(self, path: Any, how: str) -> None:
        if not isinstance(path, int):
            with suppress(FileNotFoundError):  # the working directory is gone
                self._note(os.path.abspath(os.fsdecode(path)), how)

    def _note(self, path: str, how: str) -> None:
        if how == "read":
            if path.startswith(self._root + "/"):
                self.note_read(path)
        elif how == "mkdir":
            if path.startswith(self._root + "/") and not os.path.exists(path):
                self.note_search(path)
                self._opened[path] = how
        elif path.startswith(self._root + "/") and self._opened.get(path) != "replace":
            # After this write, a scan cannot tell whether the old content was read.
            if how == "replace" and path in self._known and self._was_accessed(path):
                self.note_read(path)
            self._opened[path] = how
            if how == "append":
                self._appended.add(path)
            else:
                self._appended.discard(path)

    def is_just_written(self, path: str) -> bool:
        """Return whether an existing path is a file that has changed since the last ``collect``."""
        info = self._stat(path)
        return S_ISREG(info.st_mode) and self._known.get(path) != (info.st_size, info.st_mtime_ns)

    def note_read(self, path: str) -> None:
        """Record that later writes of a file may depend on its content, or on its absence."""
        if self._opened.get(path) != "replace":
            self._read_paths.add(path)

    def note_search(self, path: str) -> None:
        """Record that the name of a new file at or below a path may have been chosen because it was free."""
        self._searched_paths.add(path)

    def _scan(self, directory: str) -> Iterator[tuple[str, tuple[int, int]]]:
        """Yield the path, size and modification time of each file."""
        with os.scandir(directory) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    if entry.name not in ("__pycache__", ".accord"):
                        yield from self._scan(entry.path)
                elif entry.is_file():
                    info = entry.stat()
                    if info.st_atime_ns:
                        self._accessed.add(entry.path)
                    yield entry.path, (info.st_size, info.st_mtime_ns)

    def collect(self, record: CallRecord, max_bytes: int) -> set[str] | None:
        """Add the file changes since the last ``collect`` to a call's outcome, with at most
        ``max_bytes`` of data.

        Return the files whose earlier content has been read since then, or None if that is not known.
        """
        opened, self._opened = self._opened, {}
        self._accessed = set()
        before, self._known = self._known, dict(self._scan(self._root))

        files = [
            (path.removeprefix(self._root), how, b"")
            for path, how in opened.items()
            if how == "mkdir" and os.path.isdir(path) and "/." not in path[len(self._root) :]
        ]
        notices = []
        reads = {path for path in self._accessed & before.keys() if opened.get(path) != "replace"}

        # joblib deletes the results of a function that has changed, and so does the caller.
        code_files = [path for path in opened if path.endswith(f"/{JOBLIB_CODE_FILE}")]
        cleared = tuple(path.removesuffix(JOBLIB_CODE_FILE) for path in code_files)
        for path in sorted(before.keys() - self._known.keys()):
            if path.startswith(cleared):
                continue
            notices.append(f"deleted {os.path.relpath(path)}, but only in the sandbox")
            record.setdefault("deleted", []).append(path.removeprefix(self._root))

        for path, state in sorted(self._known.items()):
            if before.get(path) == state and opened.get(path) != "replace":
                continue
            self._accessed.add(path)  # it is about to be read
            old_size = before[path][0] if path in before else 0
            how = self._classify_write(path, opened, old_size)
            self.written_bytes += state[0] - old_size
            start = old_size if how == "append" else 0

            if state[0] - start > max_bytes:
                notices.append(
                    f"wrote {os.path.relpath(path)}, which does not come back: "
                    f"its {state[0] / (1 << 20):.4g} MiB exceed the executor's limit sandbox.max_output_bytes"
                )
                record.setdefault("oversized", []).append(path.removeprefix(self._root))
                continue

            with open(path, "rb") as file:
                file.seek(start)
                data = file.read()
            name = path.removeprefix(self._root)
            files.append((name, how, data))

            if how == "modify" and path in self._checksums:
                record.setdefault("base_checksums", {})[name] = self._checksums[path]
            prefix_checksum = self._checksums.get(path, 0) if start else 0
            self._checksums[path] = zlib.crc32(data, prefix_checksum)
            max_bytes -= state[0] - start

        if len(notices) > _MAX_NOTICES:
            notices[_MAX_NOTICES:] = [f"changed {len(notices) - _MAX_NOTICES} more files in vain"]
        record["files"] = files
        record["notices"] = notices

        self._reset_access_times(self._accessed)
        return reads if self._has_access_times else None

    def _classify_write(self, path: str, opened: dict[str, str], old_size: int) -> str:
        """Return ``modify`` unless a write is known not to depend on the file's earlier version."""
        how = opened.get(path, "append" if path in self._appended else "modify")
        size = self._known[path][0]
        if path in self._read_paths or (how == "append" and size < old_size):
            return "modify"
        if how == "replace" and path not in self._checksums and self._was_searched(path):
            return "initialize" if path in self._searched_paths else "create"
        if how == "modify" and size == old_size == 0:  # the file was only touched
            return "append"
        return how

    def _was_searched(self, path: str) -> bool:
        while path.startswith(self._root):
            if path in self._searched_paths:
                return True
            path = os.path.dirname(path)  # noqa: PTH120  # as above
        return False
