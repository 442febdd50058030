"""Keeps the files of a function test and of its program the same, by sending each change to the other side.

The sandboxes share no directory, so the tests decide what they accept. Their own files stay hidden, unless
they pass the path of one to the program. The program cannot put Python code into their work directory.
"""

from __future__ import annotations

import builtins
from _io import FileIO
from _stat import S_IMODE, S_ISDIR, S_ISLNK, S_ISREG
from posix import (
    O_NOATIME,
    O_RDONLY,
    chmod,
    listdir,
    lstat,
    mkdir,
    readlink,
    rmdir,
    symlink,
    unlink,
    utime,
)
from posix import open as open_fd
from time import time_ns  # noqa: TID251 - to compare with the times of files

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from os import stat_result
    from typing import Any

globals()["__builtins__"] = dict(
    vars(builtins)
)  # tests and programs patch the real ones, and those of os

_CODE_SUFFIXES = (".py", ".pyc", ".pyw", ".pth", ".so")
_PRIVATE_PREFIX = ".accord"
_TIMESTAMP_RESOLUTION_NS = 30_000_000
"""A file that is younger than this can change again without getting a new time."""


def _read(path: str) -> bytes | None:
    try:
        with FileIO(open_fd(path, O_RDONLY | O_NOATIME)) as file:
            return file.readall()
    except OSError:  # the test has made it unreadable
        return None


def _is_private(directory: str, name: str) -> bool:
    """Bytecode has the constants of the tests' modules."""
    is_bytecode = directory.endswith("/__pycache__") and ".cpython-" in name
    return is_bytecode or name.startswith(_PRIVATE_PREFIX)


def _walk(directory: str) -> Iterator[tuple[str, stat_result]]:
    """Yield the entries below a directory, parents first, without following links."""
    try:
        names = sorted(listdir(directory))
    except OSError:  # unreadable or deleted
        return
    for name in names:
        if _is_private(directory, name):
            continue
        try:
            status = lstat(path := f"{directory}/{name}")
        except OSError:  # deleted meanwhile, or in a directory that cannot be searched
            continue
        yield path, status
        if S_ISDIR(status.st_mode):
            yield from _walk(path)


def _signature(status: stat_result) -> tuple[int, ...]:
    return status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns


class SharedFiles:
    """The files below ``roots``. Create it before the test or the program runs.

    Args:
        is_trusted: True in the tests' sandbox.
    """

    def __init__(self, roots: Sequence[str], *, is_trusted: bool) -> None:
        self._roots, self._is_trusted = roots, is_trusted
        self._hidden = {
            path
            for root in roots
            for path, status in _walk(root)
            if not S_ISDIR(status.st_mode) and (is_trusted or path.endswith(_CODE_SUFFIXES))
        }
        self._revealable = {
            path for root in roots for path, _ in _walk(root) if not path.endswith(_CODE_SUFFIXES)
        }
        self._known: dict[str, tuple[tuple[int, ...], bytes | None]] = {}
        """What the other side has: each path's signature, and its content while that is ambiguous."""
        self._sent: set[str] = set()
        """The paths that this side has written."""

    def reveal(self, path: str) -> None:
        """Share the tests' own data at or below an absolute path."""
        if path in self._revealable:
            below = {p for p in self._revealable if p.startswith(f"{path}/")}
            self._hidden -= {path, *below}

    def list_hidden_names(self) -> set[str]:
        """Return the names of the files that the other side cannot see, if they can tell it anything."""
        return {path.rpartition("/")[2] for path in self._hidden} - {"__init__.py"}

    def note_names(self, text: str) -> None:
        """Keep hidden what the program has named, because the test may pass that back to it."""
        self._revealable -= {p for p in self._revealable if p.rpartition("/")[2] in text}

    def collect_changes(self) -> list[tuple[Any, ...]]:
        """Return ("file", path, mode, (atime, mtime) in ns, content) for each change. Mode 0 deletes."""
        entries = {p: s for root in self._roots for p, s in _walk(root) if p not in self._hidden}
        deleted = sorted(self._known.keys() - entries.keys(), reverse=True)
        changes: list[tuple[Any, ...]] = [("file", path, 0, (), None) for path in deleted]
        for path in deleted:
            del self._known[path]
        for path, status in entries.items():
            signature, old_content = self._known.get(path, ((), None))
            if signature == _signature(status) and old_content is None:
                continue
            content = _read(path) if S_ISREG(status.st_mode) else None
            if signature != _signature(status) or content != old_content:
                data = readlink(path) if S_ISLNK(status.st_mode) else content
                times = status.st_atime_ns, status.st_mtime_ns
                changes.append(("file", path, status.st_mode, times, data))
                self._sent.add(path)
            self._record(path, status, content)
        # A directory has to be writable while it is filled, which also changes its time.
        directories = [change for change in reversed(changes) if S_ISDIR(change[2])]
        filling = [(*c[:2], c[2] | 0o700, *c[3:]) if S_ISDIR(c[2]) else c for c in changes]
        return filling + directories

    def _record(self, path: str, status: stat_result, content: bytes | None) -> None:
        is_recent = time_ns() - status.st_ctime_ns < _TIMESTAMP_RESOLUTION_NS
        self._known[path] = _signature(status), content if is_recent else None

    def replaces_own(self, path: str, mode: int) -> bool:
        """Return whether a change of the other side rewrites or deletes what this side has written."""
        # A file that it has not seen is in a directory that the other side has made unreadable.
        is_own = path in self._sent or (path not in self._known and S_ISREG(_mode_of(path)))
        return is_own and not (S_ISDIR(mode) and mode == _mode_of(path))

    def joins_own(self, path: str) -> bool:
        """Return whether a new entry is in a directory that this side has created and filled."""
        directory = path.rpartition("/")[0]
        is_new = directory in self._sent and path not in self._known
        return is_new and any(own.startswith(f"{directory}/") for own in self._sent)

    def fills_own(self, path: str, mode: int) -> bool:
        """Return whether such a change only writes to an empty file, which a test creates to be filled."""
        return S_ISREG(mode) and S_ISREG(_mode_of(path)) and not lstat(path).st_size

    def apply(self, path: str, mode: int, times_ns: tuple[int, int], content: Any) -> None:
        """Make a change of the other side, unless it is not allowed or not possible here."""
        if self._is_trusted and not self._is_acceptable(path, mode):
            return
        self._hidden.discard(path)
        try:
            _write_entry(path, mode, times_ns, content)
            if mode:
                self._record(path, lstat(path), content if S_ISREG(mode) else None)
            else:
                self._known.pop(path, None)
        except OSError:  # such as a directory that holds hidden files, and so cannot be deleted
            return

    def _is_acceptable(self, path: str, mode: int) -> bool:
        """The program must not replace a test, add a module, or get a path followed to another place."""
        root = next((root for root in self._roots if path.startswith(f"{root}/")), None)
        is_importable = root == self._roots[0] and path.endswith(_CODE_SUFFIXES)
        is_alias = (
            path.encode("utf-8", "surrogateescape").decode("utf-8", "surrogateescape") != path
        )
        if root is None or path in self._hidden or is_importable or is_alias or S_ISLNK(mode):
            return False
        place = root  # the root itself may be a link, as /tmp is
        for name in path[len(root) + 1 :].split("/"):
            is_special = name in ("", ".", "..") or _is_private(place, name)
            place = f"{place}/{name}"
            is_deleted = place == path and not mode
            if is_special or place in self._hidden or (S_ISLNK(_mode_of(place)) and not is_deleted):
                return False
        return True


def _mode_of(path: str) -> int:
    try:
        return lstat(path).st_mode
    except OSError:
        return 0


def _write_entry(path: str, mode: int, times_ns: tuple[int, int], content: Any) -> None:
    """Files are rewritten in place, because this side may have them open."""
    old_mode = _mode_of(path)
    is_kept = (S_ISDIR(mode) and S_ISDIR(old_mode)) or (S_ISREG(mode) and S_ISREG(old_mode))
    if old_mode and not is_kept:
        (rmdir if S_ISDIR(old_mode) else unlink)(path)
    if S_ISLNK(mode):
        symlink(content, path)
    elif S_ISDIR(mode) and not is_kept:
        mkdir(path)
    elif S_ISREG(mode):
        if is_kept:
            chmod(path, 0o600)
        with FileIO(path, "w") as file:
            file.write(content or b"")
    if S_ISDIR(mode) or S_ISREG(mode):
        utime(path, ns=times_ns)
        chmod(path, S_IMODE(mode) & 0o777)
