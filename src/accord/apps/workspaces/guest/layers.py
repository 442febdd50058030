"""Saves a workspace's file changes as layers, and applies them again.

A layer is a tar archive in the format of an OCI image's. Its deletions come first, as ``.wh.NAME``.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import stat
import tarfile
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import IO, Any

_WHITEOUT_PREFIX = ".wh."
_WHITEOUT_OWNER = "whiteout"
"""Tells a deletion from a file that really has such a name."""
_XATTR_PREFIX = "SCHILY.xattr."
_MTIME_HEADER = "ACCORD.mtime_ns"
"""tarfile rounds times, and build tools compare them exactly."""
_OPAQUE_XATTR = "user.overlay.opaque"
_CLOCK_REALTIME_COARSE = 5
_MAX_TICK_SECONDS = 0.02
_BLOCK_BYTES, _CHUNK_BYTES = 4096, 1 << 20
MAX_PATH_CHARS = 16_384
"""The paths of a chain of directories take memory and time with the square of its length."""
_STEP_CHARS = 700
"""With one more name, this is below PATH_MAX in any encoding."""
_MAX_SPARSE_DATA_BYTES = 8**11 - 1
"""More does not fit into a tar header's size field, and tarfile then misreads a sparse file."""
_GONE_ERRNOS = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}


@contextlib.contextmanager
def _shorten(path: str, *, creates_parents: bool = False) -> Iterator[str]:
    """Yield a path to the same entry that system calls accept. They refuse more than PATH_MAX bytes."""
    fds = []
    try:
        while (cut := path.find("/", _STEP_CHARS)) > 0:
            fds.append(_open_directory(path[:cut], creates=creates_parents))
            path = f"/proc/self/fd/{fds[-1]}{path[cut:]}"
        if creates_parents:
            fds.append(_open_directory(os.path.dirname(path), creates=True))
        yield path
    finally:
        for fd in fds:
            os.close(fd)


def _open_directory(path: str, *, creates: bool) -> int:
    try:
        return os.open(path, os.O_PATH | os.O_DIRECTORY)
    except FileNotFoundError:
        if not creates:
            raise
    os.makedirs(path)
    return os.open(path, os.O_PATH | os.O_DIRECTORY)


def scan() -> dict[str, os.stat_result]:
    """Return all entries below the working directory by path, parents first. Raises OSError."""
    found: dict[str, os.stat_result] = {}
    pending = [""]
    while pending:
        prefix = pending.pop()
        for name, status in _list_directory(f"{prefix}."):
            if len(path := prefix + name) > MAX_PATH_CHARS:
                raise OSError(f"A path exceeded the limit of {MAX_PATH_CHARS:,} characters")
            found[path] = status
            pending += [f"{path}/"] if stat.S_ISDIR(status.st_mode) else []
    return found


def is_same_scan(first: dict[str, os.stat_result], second: dict[str, os.stat_result]) -> bool:
    """Return whether no entry has changed between two scans. A rename changes its directories' ctime."""
    return first.keys() == second.keys() and all(
        (status.st_ino, status.st_ctime_ns) == (second[path].st_ino, second[path].st_ctime_ns)
        for path, status in first.items()
    )


def _list_directory(path: str) -> Iterator[tuple[str, os.stat_result]]:
    """Leaves out what a process has just removed."""
    try:
        with _shorten(path) as short, os.scandir(short) as entries:
            for entry in entries:
                if (status := _lstat(entry.path)) is not None:
                    yield entry.name, status
    except OSError as error:
        if error.errno not in _GONE_ERRNOS:
            raise


def measure(entries: Iterable[os.stat_result]) -> int:
    """Return the most bytes that files can take, on the disk or in a layer. Each takes at least a block."""
    sizes = {
        status.st_ino: max(_BLOCK_BYTES, status.st_size, 512 * status.st_blocks)
        for status in entries
    }
    return sum(sizes.values())


def _lstat(path: str) -> os.stat_result | None:
    try:
        if len(path) <= _STEP_CHARS:  # every command scans every file, so spare them the context
            return os.lstat(path)
        with _shorten(path) as short:
            return os.lstat(short)
    except OSError as error:
        if error.errno not in _GONE_ERRNOS:
            raise
        return None


class ChangeTracker:
    """Compares the overlay's upper directory, which must be the working directory, with what was saved."""

    def __init__(self) -> None:
        self._saved: dict[str, tuple[tuple[int, int, bool], int, int]] = {}
        """By path: what identifies the entry, its ctime, and the number of the layer that has it."""
        self._deleted: dict[str, int] = {}
        """By path: the number of the layer that deletes it."""

    def copy(self) -> ChangeTracker:
        tracker = ChangeTracker()
        tracker._saved, tracker._deleted = {**self._saved}, {**self._deleted}
        return tracker

    def record(self, entries: dict[str, os.stat_result], number: int, mapped: set[str]) -> bool:
        """Assign the changes to the layer with this number, and return whether there are any.

        ``mapped`` files can change again without a new ctime.
        """
        deleted = {path for path in self._saved if path not in entries}
        previous, self._saved, has_changes = self._saved, {}, bool(deleted)
        replaced: set[str] = set()
        for path, status in entries.items():
            old = previous.get(path)
            is_replaced = os.path.dirname(path) in replaced
            if (
                old
                and old[1] == status.st_ctime_ns
                and old[0][0] == status.st_ino
                and not is_replaced
            ):
                self._saved[path] = (old[0], 0, old[2]) if path in mapped else old
                continue
            identity = status.st_ino, stat.S_IFMT(status.st_mode), _hides_lower(path, status)
            if (old and old[0][1:] != identity[1:]) or (
                identity[2] and (not old or old[0] != identity)
            ):
                deleted.add(path)
                is_replaced = True
            if is_replaced:
                replaced.add(path)
            self._saved[path] = identity, 0 if path in mapped else status.st_ctime_ns, number
            has_changes = True
        self._deleted.update(dict.fromkeys(deleted, number))
        _wait_for_next_tick(max((status.st_ctime_ns for status in entries.values()), default=0))
        return has_changes

    def write_layer(self, file: IO[bytes], first: int) -> None:
        """Write the changes of the layers from this number on, as one layer that gets that number.

        The layer is valid only if no file has changed since the scan. Raises OSError.
        """
        deleted = {path for path, number in self._deleted.items() if number >= first}
        # Applying an entry would cut its hard links, and change its directory's time. So they come too.
        inodes = {saved[0][0] for saved in self._saved.values() if saved[2] >= first}
        paths = {path for path, saved in self._saved.items() if saved[0][0] in inodes}
        paths |= {os.path.dirname(path) for path in paths | deleted}
        changed = [path for path in self._saved if path in paths]
        for path in sorted(deleted):
            if deleted.isdisjoint(_list_parents(path)):
                _write_header(file, _describe_deletion(path))
        links: dict[int, str] = {}
        for path in changed:
            with _shorten(path) as short:
                _write_entry(file, path, short, links)
        file.write(bytes(2 * tarfile.BLOCKSIZE))
        self._deleted.update(dict.fromkeys(deleted, first))
        self._saved.update({path: (*self._saved[path][:2], first) for path in changed})


def _list_parents(path: str) -> Iterator[str]:
    while path := os.path.dirname(path):
        yield path


def _hides_lower(path: str, status: os.stat_result) -> bool:
    """Return whether an entry is a whiteout, an opaque directory, or a socket, which is not saved."""
    if not stat.S_ISDIR(status.st_mode):
        return stat.S_ISCHR(status.st_mode) or stat.S_ISSOCK(status.st_mode)
    try:
        with _shorten(path) as short:
            return os.getxattr(short, _OPAQUE_XATTR, follow_symlinks=False) == b"y"
    except OSError:  # it has none
        return False


def _wait_for_next_tick(ctime_ns: int) -> None:
    """A file that is changed again within one tick of the kernel's clock would keep its ctime."""
    deadline = time.monotonic() + _MAX_TICK_SECONDS
    while time.clock_gettime_ns(_CLOCK_REALTIME_COARSE) <= ctime_ns and time.monotonic() < deadline:
        time.sleep(0.001)


def _describe_deletion(path: str) -> tarfile.TarInfo:
    directory, name = os.path.split(path)
    info = tarfile.TarInfo(os.path.join(directory, _WHITEOUT_PREFIX + name))
    info.uname = _WHITEOUT_OWNER
    return info


def _write_header(file: IO[bytes], info: tarfile.TarInfo) -> None:
    file.write(info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape"))


def _write_entry(file: IO[bytes], path: str, short: str, links: dict[int, str]) -> None:
    status, info = os.lstat(short), tarfile.TarInfo(path)
    if (file_type := stat.S_IFMT(status.st_mode)) not in _TYPES:  # a whiteout or a socket
        return
    info.type, info.mode = _TYPES[file_type], stat.S_IMODE(status.st_mode)
    info.mtime = status.st_mtime
    if not info.isdir() and links.setdefault(status.st_ino, path) != path:
        info.type, info.linkname = tarfile.LNKTYPE, links[status.st_ino]
    elif info.issym():
        info.linkname = os.readlink(short)
    xattrs = _read_xattrs(short) if info.isreg() or info.isdir() else {}
    info.pax_headers = {**xattrs, _MTIME_HEADER: str(status.st_mtime_ns)}
    if info.isreg():
        _write_file(file, info, short, status)
    else:
        _write_header(file, info)


def _write_file(file: IO[bytes], info: tarfile.TarInfo, path: str, status: os.stat_result) -> None:
    fd = os.open(
        path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    )  # it may just have been replaced
    try:
        extents = _find_data(fd, status)
        info.size = sum(size for _, size in extents)
        if info.size < status.st_size:  # GNU tar's format 0.1
            numbers = ",".join(f"{start},{size}" for start, size in [*extents, (status.st_size, 0)])
            sparse = {"size": status.st_size, "numblocks": len(extents) + 1, "map": numbers}
            headers = {f"GNU.sparse.{key}": str(value) for key, value in sparse.items()}
            info.pax_headers = {**info.pax_headers, **headers}
        _write_header(file, info)
        for offset, count in _split_extents(extents):
            file.write(os.pread(fd, count, offset))
        file.write(bytes(-info.size % tarfile.BLOCKSIZE))
    finally:
        os.close(fd)


def _find_data(fd: int, status: os.stat_result) -> list[tuple[int, int]]:
    """Return the offset and the size of each part of a file that is not a hole."""
    whole, end = [(0, status.st_size)], 0
    if 512 * status.st_blocks >= status.st_size:
        return whole
    extents = []
    try:
        while (start := os.lseek(fd, end, os.SEEK_DATA)) < status.st_size:
            end = min(os.lseek(fd, start, os.SEEK_HOLE), status.st_size)
            extents.append((start, end - start))
    except OSError as error:
        if error.errno != errno.ENXIO:  # no more data follows
            raise
    return extents if sum(size for _, size in extents) <= _MAX_SPARSE_DATA_BYTES else whole


def _split_extents(extents: Iterable[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    for start, size in extents:
        for offset in range(start, start + size, _CHUNK_BYTES):
            yield offset, min(_CHUNK_BYTES, start + size - offset)


def _list_xattrs(path: str) -> list[str]:
    names = os.listxattr(path, follow_symlinks=False)
    return [n for n in names if n.startswith("user.") and not n.startswith("user.overlay.")]


def _read_xattrs(path: str) -> dict[str, str]:
    return {
        _encode_xattr_name(name): os.fsdecode(os.getxattr(path, name, follow_symlinks=False))
        for name in _list_xattrs(path)
    }


def _encode_xattr_name(name: str) -> str:
    """A header's key is UTF-8, and ends at "=". GNU tar escapes that in the same way."""
    escaped = re.sub(rb"[%=\x80-\xff]", lambda match: b"%%%02X" % match[0][0], os.fsencode(name))
    return _XATTR_PREFIX + escaped.decode()


def _decode_xattr_name(key: str) -> bytes:
    escaped = key[len(_XATTR_PREFIX) :].encode()
    return re.sub(rb"%(..)", lambda match: bytes([int(match[1], 16)]), escaped)


def apply_layer(file: IO[bytes]) -> None:
    """Apply a layer to the root. No process may run yet. Raises OSError or TarError."""
    directories = []
    tar: Any = tarfile.TarFile(fileobj=file, encoding="utf-8")
    for info in iter(tar.next, None):
        tar.members.clear()
        directory, name = os.path.split(path := "/" + info.name)
        if info.uname == _WHITEOUT_OWNER:
            remove(os.path.join(directory, name[len(_WHITEOUT_PREFIX) :]))
            continue
        with _shorten(path, creates_parents=True) as short:
            _create_entry(short, info, file)
        if info.isdir():
            directories.append(info)
    for info in directories:  # creating their entries has changed their times
        with _shorten("/" + info.name) as short:
            _set_attributes(short, info)


def remove(path: str) -> None:
    """Remove an entry and all below it, if it exists. Raises OSError."""
    pending = [path]  # shutil.rmtree recurses, so it fails on a deep tree
    while pending:
        if (status := _lstat(last := pending.pop())) is None:
            continue
        with _shorten(last) as short:
            if not stat.S_ISDIR(status.st_mode):
                os.unlink(short)
            elif names := os.listdir(short):
                pending += [last, *(os.path.join(last, name) for name in names)]
            else:
                os.rmdir(short)


def _create_entry(path: str, info: tarfile.TarInfo, file: IO[bytes]) -> None:
    """A directory does not get its attributes yet."""
    if info.isdir() and os.path.isdir(path) and not os.path.islink(path):
        return
    remove(path)
    if info.isdir():
        os.mkdir(path)
        return
    if info.islnk():
        with _shorten("/" + info.linkname) as target:
            os.link(target, path, follow_symlinks=False)
        return
    if info.issym():
        os.symlink(info.linkname, path)
    elif info.isfifo():
        os.mkfifo(path)
    else:
        _create_file(path, info, file)
    _set_attributes(path, info)


def _create_file(path: str, info: Any, file: IO[bytes]) -> None:
    file.seek(info.offset_data)
    with open(path, "xb") as target:
        for offset, count in _split_extents(info.sparse or [(0, info.size)]):
            target.seek(offset)
            target.write(file.read(count))
        if info.sparse:
            target.truncate(info.size)


def _set_attributes(path: str, info: tarfile.TarInfo) -> None:
    if os.statvfs(os.path.dirname(path) if info.issym() else path).f_flag & os.ST_RDONLY:
        return  # a mount covers it
    for name in _list_xattrs(path) if info.isdir() else ():  # those of an earlier layer
        os.removexattr(path, name)
    for key, value in info.pax_headers.items():
        if key.startswith(_XATTR_PREFIX):
            os.setxattr(path, _decode_xattr_name(key), os.fsencode(value))
    if not info.issym():
        os.chmod(path, info.mode)
    mtime_ns = int(info.pax_headers.get(_MTIME_HEADER, 1e9 * info.mtime))
    os.utime(path, ns=(mtime_ns, mtime_ns), follow_symlinks=False)
