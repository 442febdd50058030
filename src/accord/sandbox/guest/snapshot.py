"""Saves a sandbox's work directory as a byte stream, and restores it in another sandbox.

Both run in the init. Symlinks are never followed, and sockets and devices are skipped. The stream is a
sequence of entries, each with a header, a name and content. A directory's entries follow it, terminated by
a zeroed header.
"""

from __future__ import annotations

import os
import stat
import struct

from accord.sandbox.guest.safe_paths import BadPath

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_ENTRY_HEADER = struct.Struct("<HHQq")
"""An entry's header: mode (type and permissions), name length, content length, and mtime in nanoseconds."""
MAX_ENTRY_OVERHEAD_BYTES = 2 * _ENTRY_HEADER.size + 255
"""The most bytes that an entry takes besides its content: its header, the longest name, and a
directory's end marker.
"""
_END_OF_DIRECTORY = _ENTRY_HEADER.pack(0, 0, 0, 0)
_MAX_TIME_NS = (1 << 63) - 1
"""The latest file time that can be stored, which is in the year 2262. A program can set file times
beyond this in both directions, so they are clamped.
"""
_CHUNK_BYTES = 64 << 10
_MAX_DEPTH = 64
_SAFE_OPEN_FLAGS = os.O_NOFOLLOW | os.O_CLOEXEC
_OPEN_DIR_FLAGS = os.O_RDONLY | os.O_DIRECTORY | _SAFE_OPEN_FLAGS


def save(dir_fd: int, max_files: int, max_bytes: int) -> Iterator[bytes]:
    """Yield a snapshot of a directory in chunks of about 64 KiB. Raises BadPath or OSError."""
    yield from _SnapshotWriter(max_files, max_bytes).write_tree(dir_fd)


class _SnapshotWriter:
    def __init__(self, max_files: int, max_bytes: int) -> None:
        self._limits = max_files, max_bytes
        self._remaining_files = max_files
        self._remaining_bytes = max_bytes
        self._buffer = bytearray()

    def write_tree(self, dir_fd: int) -> Iterator[bytes]:
        yield from self._write_directory(dir_fd, b"", os.fstat(dir_fd), _MAX_DEPTH)
        yield bytes(self._buffer)

    def _write_directory(
        self, dir_fd: int, name: bytes, file_stat: os.stat_result, depth: int
    ) -> Iterator[bytes]:
        if depth < 0:
            raise BadPath(f"has directories that are nested more than {_MAX_DEPTH} deep")
        self._write_header(name, file_stat, 0)
        mode = stat.S_IMODE(file_stat.st_mode)
        is_locked = mode & 0o700 != 0o700
        if is_locked:
            os.fchmod(dir_fd, 0o700)
        try:
            with os.scandir(dir_fd) as entries:
                for entry in entries:
                    yield from self._write_entry(dir_fd, os.fsencode(entry.name), depth)
        finally:
            if is_locked:
                os.fchmod(dir_fd, mode)
        self._buffer += _END_OF_DIRECTORY

    def _write_entry(self, parent_fd: int, name: bytes, depth: int) -> Iterator[bytes]:
        file_stat = os.stat(name, dir_fd=parent_fd, follow_symlinks=False)
        file_type = stat.S_IFMT(file_stat.st_mode)
        if file_type == stat.S_IFREG:
            self._write_header(name, file_stat, file_stat.st_size)
            if file_stat.st_size:
                yield from self._write_content(parent_fd, name, file_stat)
        elif file_type == stat.S_IFDIR:
            dir_fd = _force_open(parent_fd, name, _OPEN_DIR_FLAGS, file_stat.st_mode)
            try:
                yield from self._write_directory(dir_fd, name, file_stat, depth - 1)
            finally:
                os.close(dir_fd)
        elif file_type == stat.S_IFLNK:
            target = os.readlink(name, dir_fd=parent_fd)
            self._write_header(name, file_stat, len(target))
            self._buffer += target
        elif file_type == stat.S_IFIFO:
            self._write_header(name, file_stat, 0)

        if len(self._buffer) >= _CHUNK_BYTES:
            yield from self._flush_full_chunks()

    def _write_header(self, name: bytes, file_stat: os.stat_result, size: int) -> None:
        self._remaining_files -= 1
        self._remaining_bytes -= size
        if self._remaining_files < 0:
            raise BadPath(f"has more than {self._limits[0]} files and directories")
        if self._remaining_bytes < 0:
            raise BadPath(f"has more than {self._limits[1]} bytes")
        mtime_ns = max(-_MAX_TIME_NS, min(file_stat.st_mtime_ns, _MAX_TIME_NS))
        self._buffer += _ENTRY_HEADER.pack(file_stat.st_mode, len(name), size, mtime_ns) + name

    def _write_content(
        self, parent_fd: int, name: bytes, file_stat: os.stat_result
    ) -> Iterator[bytes]:
        fd = _force_open(parent_fd, name, os.O_RDONLY | _SAFE_OPEN_FLAGS, file_stat.st_mode)
        remaining = file_stat.st_size
        try:
            while remaining:
                data = os.read(fd, min(remaining, _CHUNK_BYTES))
                if not data:
                    raise BadPath("changed while it was being read")
                remaining -= len(data)
                self._buffer += data
                if len(self._buffer) >= _CHUNK_BYTES:
                    yield from self._flush_full_chunks()
        finally:
            os.close(fd)

    def _flush_full_chunks(self) -> Iterator[bytes]:
        while len(self._buffer) >= _CHUNK_BYTES:
            yield bytes(self._buffer[:_CHUNK_BYTES])
            del self._buffer[:_CHUNK_BYTES]


def _force_open(parent_fd: int, name: bytes, flags: int, mode: int) -> int:
    """Open a program's file, temporarily changing its mode if necessary. Raises BadPath."""
    try:
        return os.open(name, flags, dir_fd=parent_fd)
    except PermissionError:
        _make_readable(parent_fd, name)
    try:
        return os.open(name, flags, dir_fd=parent_fd)
    finally:
        os.chmod(name, stat.S_IMODE(mode), dir_fd=parent_fd)


def _make_readable(parent_fd: int, name: bytes) -> None:
    """Change a file's mode so that the init can read it.

    Raises BadPath in a sandbox without namespaces, where the init may not change the mode either.
    """
    try:
        os.chmod(name, 0o700, dir_fd=parent_fd)
    except PermissionError as error:
        display_name = name.decode("utf-8", "replace")
        raise BadPath(f"has {display_name!r}, which an earlier step has made unreadable") from error


def restore(snapshot_fd: int, dir_fd: int) -> None:
    """Restore a snapshot into an empty directory. Raises BadPath or OSError."""
    open_dirs: list[tuple[int, int, int]] = []
    """The directories being restored, outermost first: descriptor, mode and mtime."""
    old_umask = os.umask(0)
    try:
        with open(snapshot_fd, "rb", buffering=1 << 20, closefd=False) as file:
            _restore_entries(file.read, dir_fd, open_dirs)
    finally:
        os.umask(old_umask)
        for fd, _, _ in open_dirs:
            os.close(fd)


def _restore_entries(
    read: Callable[[int], bytes], dir_fd: int, open_dirs: list[tuple[int, int, int]]
) -> None:
    while header := read(_ENTRY_HEADER.size):
        mode, name_length, size, mtime_ns = _ENTRY_HEADER.unpack(header)
        name = read(name_length)
        if name in (b".", b"..") or b"/" in name:
            raise BadPath("leaves the directory")

        if not mode:
            fd, mode, mtime_ns = open_dirs.pop()
            os.fchmod(fd, mode)
            set_times(fd, mtime_ns)
            os.close(fd)
        elif stat.S_ISDIR(mode):
            child_fd = _create_directory(open_dirs[-1][0], name) if open_dirs else os.dup(dir_fd)
            open_dirs.append((child_fd, stat.S_IMODE(mode), mtime_ns))
        elif stat.S_ISREG(mode):
            _restore_file(read, open_dirs[-1][0], name, (mode, size, mtime_ns))
        elif stat.S_ISLNK(mode):
            os.symlink(read(size), name, dir_fd=open_dirs[-1][0])
            set_times(name, mtime_ns, open_dirs[-1][0])
        else:
            os.mkfifo(name, stat.S_IMODE(mode), dir_fd=open_dirs[-1][0])
            set_times(name, mtime_ns, open_dirs[-1][0])


def set_times(file: int | bytes, mtime_ns: int, dir_fd: int | None = None) -> None:
    """Set the mtime of a descriptor, or of a name in ``dir_fd``.

    The atime is set so far in the future that the kernel never updates it. Otherwise it would reveal what
    the program read in another test case, and when.
    """
    os.utime(file, ns=(_MAX_TIME_NS, mtime_ns), dir_fd=dir_fd, follow_symlinks=dir_fd is None)


def _create_directory(parent_fd: int, name: bytes) -> int:
    os.mkdir(name, 0o700, dir_fd=parent_fd)
    return os.open(name, _OPEN_DIR_FLAGS, dir_fd=parent_fd)


def _restore_file(
    read: Callable[[int], bytes], parent_fd: int, name: bytes, metadata: tuple[int, int, int]
) -> None:
    mode, size, mtime_ns = metadata
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | _SAFE_OPEN_FLAGS
    fd = os.open(name, flags, mode & 0o777, dir_fd=parent_fd)
    try:
        while size:
            data = read(min(size, _CHUNK_BYTES))
            if not data:
                raise BadPath("is truncated")
            size -= len(data)
            view = memoryview(data)
            while view:
                view = view[os.write(fd, view) :]
        set_times(fd, mtime_ns)
    finally:
        os.close(fd)
