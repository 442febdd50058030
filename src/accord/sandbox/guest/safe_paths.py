"""Safe file access in a directory that untrusted code has controlled.

Each path component is opened relative to its parent's descriptor, never through a symlink
(CVE-2024-28185).
"""

from __future__ import annotations

import errno
import os
import stat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_OPEN_DIR_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_MAX_WALK_DEPTH = 128
"""Files nested deeper than this are skipped in a listing."""
_MAX_PATH_BYTES = 4095
"""PATH_MAX without the final NUL."""
MAX_LISTING_BYTES = 16 << 20
"""The maximum total length of all paths in one listing."""


class BadPath(Exception):
    """A path that cannot be used. The message is a predicate that follows the path, such as "is too long"."""


def split_path(path: bytes) -> list[bytes]:
    """Return the components of a relative path. Raises BadPath if it is invalid or could escape."""
    if not path:
        raise BadPath("has no name")
    if path.startswith(b"/"):
        raise BadPath("is absolute; give a path below the work directory")
    if b"\0" in path:
        raise BadPath("contains a NUL byte")
    parts = [part for part in path.split(b"/") if part not in (b"", b".")]
    if not parts:
        raise BadPath("has no name")
    if b".." in parts:
        raise BadPath("leaves the directory through ..")
    if len(path) > _MAX_PATH_BYTES or any(len(part) > 255 for part in parts):
        raise BadPath("is too long")
    return parts


class SafeDirectory:
    """An open directory whose contents are accessed without following symlinks."""

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def make_dirs(self, parts: list[bytes]) -> int:
        """Create a directory and its parents unless they exist, and return its descriptor."""
        return self._open_dir(parts, create=True)

    def create_file(self, parts: list[bytes], mode: int) -> int:
        """Create an empty file, replacing any existing one, and return its descriptor. Raises BadPath."""
        parent_fd = self._open_dir(parts[:-1], create=True)
        try:
            _unlink_if_exists(parts[-1], parent_fd)
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
            fd = os.open(parts[-1], flags, 0o600, dir_fd=parent_fd)
            os.fchmod(fd, mode & 0o777)
            return fd
        finally:
            os.close(parent_fd)

    def create_link(self, parts: list[bytes], target: bytes) -> None:
        """Create a symbolic link, which may replace only another link. Raises BadPath."""
        parent_fd = self._open_dir(parts[:-1], create=True)
        try:
            os.symlink(target, parts[-1], dir_fd=parent_fd)
        except FileExistsError:
            if not stat.S_ISLNK(os.lstat(parts[-1], dir_fd=parent_fd).st_mode):
                raise BadPath("exists already") from None
            os.unlink(parts[-1], dir_fd=parent_fd)
            os.symlink(target, parts[-1], dir_fd=parent_fd)
        finally:
            os.close(parent_fd)

    def open_file(self, parts: list[bytes]) -> tuple[int, int]:
        """Open a regular file for reading, and return (descriptor, size). Raises BadPath."""
        parent_fd = self._open_dir(parts[:-1], create=False)
        try:
            # O_NONBLOCK, because opening a FIFO would otherwise block forever.
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
            fd = os.open(parts[-1], flags, dir_fd=parent_fd)
        except OSError as error:
            raise BadPath(f"cannot be opened: {error.strerror}") from error
        finally:
            os.close(parent_fd)
        file_stat = os.fstat(fd)
        if not stat.S_ISREG(file_stat.st_mode):
            os.close(fd)
            raise BadPath("is not a regular file")
        return fd, file_stat.st_size

    def walk(
        self,
        max_entries: int,
        max_path_bytes: int = MAX_LISTING_BYTES,
        on_unlisted: Callable[[int], object] = lambda _depth: None,
    ) -> Iterator[tuple[bytes, int, int]]:
        """Yield (path, size, mode) for each entry, up to the limits. Only regular files have a size;
        others have -1.

        ``on_unlisted`` gets the depth of a directory of which entries are left out. The root has depth 0.
        """
        pending: list[list[bytes]] = [[]]
        while pending:
            parent_parts = pending.pop()
            try:
                fd = self._open_dir(parent_parts, create=False)
            except BadPath:
                on_unlisted(len(parent_parts))
                continue

            try:
                with os.scandir(fd) as entries:
                    for entry in entries:
                        parts = [*parent_parts, os.fsencode(entry.name)]
                        path = b"/".join(parts)
                        max_entries -= 1
                        max_path_bytes -= len(path)
                        if max_entries < 0 or max_path_bytes < 0:
                            on_unlisted(min(map(len, [parent_parts, *pending])))
                            return

                        try:
                            file_stat = entry.stat(follow_symlinks=False)
                        except OSError:  # the directory is readable but not searchable
                            on_unlisted(len(parent_parts))
                            continue
                        size = file_stat.st_size if stat.S_ISREG(file_stat.st_mode) else -1
                        yield path, size, file_stat.st_mode

                        if not stat.S_ISDIR(file_stat.st_mode):
                            continue
                        if len(parts) <= _MAX_WALK_DEPTH:
                            pending.append(parts)
                        else:
                            on_unlisted(len(parts))
            finally:
                os.close(fd)

    def _open_dir(self, parts: list[bytes], *, create: bool) -> int:
        fd = os.dup(self.fd)
        for part in parts:
            try:
                child_fd = _open_child_dir(fd, part, create=create)
            finally:
                os.close(fd)
            fd = child_fd
        return fd


def _mkdir_if_missing(fd: int, part: bytes) -> None:
    try:
        os.mkdir(part, 0o755, dir_fd=fd)
    except FileExistsError:
        return


def _open_child_dir(fd: int, part: bytes, *, create: bool) -> int:
    if create:
        _mkdir_if_missing(fd, part)
    try:
        return os.open(part, _OPEN_DIR_FLAGS, dir_fd=fd)
    except OSError as error:
        name = part.decode("utf-8", "replace")
        if error.errno in (errno.ELOOP, errno.ENOTDIR):
            raise BadPath(f"goes through {name!r}, which is not a directory") from error
        if error.errno in (errno.ENOENT, errno.EACCES, errno.EPERM):
            raise BadPath(f"goes through {name!r}: {error.strerror}") from error
        raise


def _unlink_if_exists(name: bytes, parent_fd: int) -> None:
    """Unlink the entry if it exists. Raises BadPath if it is a directory, or OSError."""
    try:
        os.unlink(name, dir_fd=parent_fd)
    except FileNotFoundError:
        return
    except IsADirectoryError as error:
        raise BadPath("is a directory") from error
