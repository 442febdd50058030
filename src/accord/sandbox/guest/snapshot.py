"""Save the whole work directory of a box as bytes, and fill that of another box with them.

Both happen in the init, inside the box. Links are never followed, sockets and devices are left out. The
bytes are entries with head, name and content; a folder's entries come after it, up to one without a kind.
"""

from __future__ import annotations

import os
import stat
import struct

from accord.sandbox.guest.safe_paths import BadPath

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_HEAD = struct.Struct("<HHQq")
"""Kind and permissions, length of the name, length of the content, time of the last change in ns."""
LONGEST_HEAD = 2 * _HEAD.size + 255
"""The most bytes that an entry has besides its content: a folder has an end, too."""
_END = _HEAD.pack(0, 0, 0, 0)
_LATEST = (1 << 63) - 1
"""In nanoseconds, the year 2262. A program can give its files later times, and earlier ones."""
_PIECE = 64 << 10
_DEEPEST = 64
_FLAGS = os.O_NOFOLLOW | os.O_CLOEXEC
_FOLDER = os.O_RDONLY | os.O_DIRECTORY | _FLAGS


def save(folder: int, most_files: int, most_bytes: int) -> Iterator[bytes]:
    """Yield all that is in a folder, in pieces of at most 64 KiB. Raises BadPath, OSError."""
    yield from _Saving(most_files, most_bytes).whole(folder)


class _Saving:
    def __init__(self, most_files: int, most_bytes: int) -> None:
        self._most = most_files, most_bytes
        self._files, self._bytes = most_files, most_bytes
        self._piece = bytearray()

    def whole(self, folder: int) -> Iterator[bytes]:
        yield from self._folder(folder, b"", os.fstat(folder), _DEEPEST)
        yield bytes(self._piece)

    def _folder(
        self, folder: int, name: bytes, about: os.stat_result, depth: int
    ) -> Iterator[bytes]:
        if depth < 0:
            raise BadPath(f"has folders that are nested more than {_DEEPEST} deep")
        self._head(name, about, 0)
        mode = stat.S_IMODE(about.st_mode)
        shut = mode & 0o700 != 0o700
        if shut:
            os.fchmod(folder, 0o700)
        try:
            with os.scandir(folder) as entries:
                for entry in entries:
                    yield from self._entry(folder, os.fsencode(entry.name), depth)
        finally:
            if shut:
                os.fchmod(folder, mode)
        self._piece += _END

    def _entry(self, above: int, name: bytes, depth: int) -> Iterator[bytes]:
        about = os.stat(name, dir_fd=above, follow_symlinks=False)
        kind = stat.S_IFMT(about.st_mode)
        if kind == stat.S_IFREG:
            self._head(name, about, about.st_size)
            if about.st_size:
                yield from self._content(above, name, about)
        elif kind == stat.S_IFDIR:
            folder = _opened(above, name, _FOLDER, about.st_mode)
            try:
                yield from self._folder(folder, name, about, depth - 1)
            finally:
                os.close(folder)
        elif kind == stat.S_IFLNK:
            target = os.readlink(name, dir_fd=above)
            self._head(name, about, len(target))
            self._piece += target
        elif kind == stat.S_IFIFO:
            self._head(name, about, 0)
        if len(self._piece) >= _PIECE:
            yield from self._told()

    def _head(self, name: bytes, about: os.stat_result, size: int) -> None:
        self._files -= 1
        self._bytes -= size
        if self._files < 0:
            raise BadPath(f"has more than {self._most[0]} files and folders")
        if self._bytes < 0:
            raise BadPath(f"has more than {self._most[1]} bytes")
        changed = max(-_LATEST, min(about.st_mtime_ns, _LATEST))
        self._piece += _HEAD.pack(about.st_mode, len(name), size, changed) + name

    def _content(self, above: int, name: bytes, about: os.stat_result) -> Iterator[bytes]:
        file = _opened(above, name, os.O_RDONLY | _FLAGS, about.st_mode)
        left = about.st_size
        try:
            while left:
                data = os.read(file, min(left, _PIECE))
                if not data:
                    raise BadPath("changes while it is read")
                left -= len(data)
                self._piece += data
                if len(self._piece) >= _PIECE:
                    yield from self._told()
        finally:
            os.close(file)

    def _told(self) -> Iterator[bytes]:
        while len(self._piece) >= _PIECE:
            yield bytes(self._piece[:_PIECE])
            del self._piece[:_PIECE]


def _opened(above: int, name: bytes, flags: int, mode: int) -> int:
    """Open what is the program's own, also where its mode forbids that. Raises BadPath."""
    try:
        return os.open(name, flags, dir_fd=above)
    except PermissionError:
        _make_readable(above, name)
    try:
        return os.open(name, flags, dir_fd=above)
    finally:
        os.chmod(name, stat.S_IMODE(mode), dir_fd=above)


def _make_readable(above: int, name: bytes) -> None:
    """Raises BadPath in a box without namespaces: there the init may not change the mode either."""
    try:
        os.chmod(name, 0o700, dir_fd=above)
    except PermissionError as error:
        shown = name.decode("utf-8", "replace")
        raise BadPath(f"has {shown!r}, which an earlier step has made unreadable") from error


def restore(source: int, folder: int) -> None:
    """Put into an empty folder what ``save`` gave, read from a descriptor. Raises BadPath, OSError."""
    above: list[tuple[int, int, int]] = []
    """Folders that are being filled: descriptor, mode, and time of the last change."""
    mask = os.umask(0)
    try:
        with open(source, "rb", buffering=1 << 20, closefd=False) as file:
            _fill(file.read, folder, above)
    finally:
        os.umask(mask)
        for fd, _, _ in above:
            os.close(fd)


def _fill(read: Callable[[int], bytes], folder: int, above: list[tuple[int, int, int]]) -> None:
    while head := read(_HEAD.size):
        mode, length, size, changed = _HEAD.unpack(head)
        name = read(length)
        if name in (b".", b"..") or b"/" in name:
            raise BadPath("leaves the folder")
        if not mode:
            fd, mode, changed = above.pop()
            os.fchmod(fd, mode)
            set_times(fd, changed)
            os.close(fd)
        elif stat.S_ISDIR(mode):
            below = _made(above[-1][0], name) if above else os.dup(folder)
            above.append((below, stat.S_IMODE(mode), changed))
        elif stat.S_ISREG(mode):
            _write(read, above[-1][0], name, (mode, size, changed))
        elif stat.S_ISLNK(mode):
            os.symlink(read(size), name, dir_fd=above[-1][0])
            set_times(name, changed, above[-1][0])
        else:
            os.mkfifo(name, stat.S_IMODE(mode), dir_fd=above[-1][0])
            set_times(name, changed, above[-1][0])


def set_times(file: int | bytes, changed: int, above: int | None = None) -> None:
    """Set the time of the last change, in ns, of a descriptor or of a name in the folder ``above``. That of
    reading is so late that the kernel leaves it: else it would tell what the program of another case has
    read, and when.
    """
    os.utime(file, ns=(_LATEST, changed), dir_fd=above, follow_symlinks=above is None)


def _made(above: int, name: bytes) -> int:
    os.mkdir(name, 0o700, dir_fd=above)
    return os.open(name, _FOLDER, dir_fd=above)


def _write(
    read: Callable[[int], bytes], above: int, name: bytes, about: tuple[int, int, int]
) -> None:
    mode, size, changed = about
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | _FLAGS
    file = os.open(name, flags, mode & 0o777, dir_fd=above)
    try:
        while size:
            data = read(min(size, _PIECE))
            if not data:
                raise BadPath("is cut off")
            size -= len(data)
            view = memoryview(data)
            while view:
                view = view[os.write(file, view) :]
        set_times(file, changed)
    finally:
        os.close(file)
