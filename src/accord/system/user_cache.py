"""Keeps results that are slow to compute between starts, in ``$XDG_CACHE_HOME/accord``.

Some entries are code that Accord runs, so the cache is used only if no other user can change it. It is
never required: a missing, damaged, read-only or unsafe cache only makes the start slower.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

MAX_ENTRIES = 256
"""The most entries that a section of the cache keeps. One installation needs about 30 to start. Beyond
this, the oldest are deleted.
"""
_STARTUP_SECTION = "startup"
_DIGEST_BYTES = hashlib.sha256().digest_size


def get_or_compute(kind: str, key: object, compute: Callable[[], bytes]) -> bytes:
    """Return the cached value, or compute and store it. Errors of ``compute`` propagate and are not cached.

    ``repr(key)`` must cover everything that the value depends on; see ``identify_file``.
    """
    value = read(kind, key)
    if value is None:
        value = compute()
        write(kind, key, value)
    return value


def read(kind: str, key: object, section: str = _STARTUP_SECTION) -> bytes | None:
    """Return the value that ``write`` stored, or None."""
    try:
        fd = os.open(_entry_path(kind, key, section), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        with os.fdopen(fd, "rb") as file:
            entry = file.read() if _is_private(os.fstat(fd)) else b""
    except OSError:
        return None
    digest = entry[:_DIGEST_BYTES]
    value = entry[_DIGEST_BYTES:]
    return value if digest == hashlib.sha256(value).digest() else None


def write(kind: str, key: object, value: bytes, section: str = _STARTUP_SECTION) -> None:
    """Store a value if the cache is usable. Its checksum lets readers skip a partly written entry."""
    with contextlib.suppress(OSError):  # the value is computed again next time
        path = _entry_path(kind, key, section, create=True)
        path.unlink(missing_ok=True)
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(hashlib.sha256(value).digest() + value)
        entries = list(path.parent.iterdir())
        if len(entries) > MAX_ENTRIES:
            for entry in sorted(entries, key=os.path.getmtime)[:-MAX_ENTRIES]:
                entry.unlink()


@contextlib.contextmanager
def lock(kind: str, key: object, section: str = _STARTUP_SECTION) -> Iterator[None]:
    """Keep other processes and threads from computing the same entry, if the cache is usable.

    The kernel releases the lock of a process that dies.
    """
    import fcntl  # Windows lacks it, and imports this module too

    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # each process then computes the value
            path = _entry_path(f"{kind}-lock", key, section, create=True)
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            stack.callback(os.close, fd)
            fcntl.flock(fd, fcntl.LOCK_EX)
            stack.callback(
                fcntl.flock, fd, fcntl.LOCK_UN
            )  # a fork may have inherited the descriptor
        yield


def identify_file(path: str | Path) -> tuple[object, ...]:
    """Return a key that changes when the file, or the file that it links to, is changed or replaced.

    For a directory, it changes when an entry is added, removed or replaced.
    """
    try:
        info = Path(path).stat()
    except OSError:
        return (str(path),)
    return (str(path), info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns)


def _entry_path(kind: str, key: object, section: str, *, create: bool = False) -> Path:
    digest = hashlib.sha256(repr(key).encode()).hexdigest()
    return _find_directory(section, create=create) / f"{kind}-{digest}"


def _find_directory(section: str, *, create: bool) -> Path:
    """Return the cache's real path. Raises OSError if another user could change or replace it."""
    base = os.environ.get("XDG_CACHE_HOME", "")
    if not base.startswith("/"):  # the XDG specification says to ignore a relative path
        base = os.path.expanduser("~/.cache")  # noqa: PTH111 - Path raises if there is no home
    if not base.startswith("/"):
        raise FileNotFoundError(base)
    directory = Path(os.path.realpath(Path(base, "accord", section)))
    # Check from the top, so that root never creates anything in another user's home.
    for path in (*reversed(directory.parents), directory):
        if create and not path.exists():
            path.mkdir(mode=0o700, exist_ok=True)
        info = path.lstat()
        if not (_is_private(info) if path == directory else _protects_entries(info)):
            raise PermissionError(path)
    return directory


def _is_private(info: os.stat_result) -> bool:
    return info.st_uid == os.geteuid() and not info.st_mode & (stat.S_IWGRP | stat.S_IWOTH)


def _protects_entries(info: os.stat_result) -> bool:
    """Return whether only root and this user can rename their entries in a directory, as in /tmp."""
    is_shared = info.st_mode & (stat.S_IWGRP | stat.S_IWOTH) and not info.st_mode & stat.S_ISVTX
    return info.st_uid in (0, os.geteuid()) and not is_shared
