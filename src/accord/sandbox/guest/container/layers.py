"""Saves a workspace's file changes as layers, and applies them again.

A layer's deletions come first, as ``.wh.NAME``.

An *index* describes each entry of the overlay's upper directory, and a layer holds the difference between two
indexes. For saving, that directory must be the root and the working directory of the process.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import tarfile
import time

from accord.sandbox.guest.container.faults import Refusal, is_directory
from accord.sandbox.guest.unpack_layer import (
    MTIME_HEADER,
    encode_xattr_name,
    is_portable_xattr,
    restore_attributes,
)
from accord.system.linux_constants import O_PATH, SEEK_DATA, SEEK_HOLE

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import IO, Any

    Index = dict[str, tuple[int, int, bool, int]]
    """For each path, parents first: the inode, the file type, whether it hides the image's entry at
    that path, and the ctime.
    """

_WHITEOUT_PREFIX = ".wh."
_WHITEOUT_OWNER = "whiteout"
"""This owner name distinguishes a deletion from a file whose name really starts with the prefix."""
_OPAQUE_XATTR = "user.overlay.opaque"
_CLOCK_REALTIME_COARSE = 5
_MAX_TICK_SECONDS = 0.02
_CHUNK_BYTES = 1 << 20
MAX_PATH_CHARS = 16_384
"""The maximum length of a path. The cost of indexing nested directories is quadratic in their depth."""
_MAX_MEAN_PATH_CHARS = 512
_MIN_COUNTED_PATHS = 10_000
"""The limit on the mean path length is applied as if there were at least this many paths.

That limit keeps an index far smaller than the files that it describes.
"""
_STEP_CHARS = 700
"""A path of this length and one more name stays below PATH_MAX in any encoding."""
_MAX_SPARSE_DATA_BYTES = 8**11 - 1
"""The most data in a file that is saved as sparse.

More does not fit into a tar header's size field, and tarfile then misreads the file.
"""
_GONE_ERRNOS = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}


@contextlib.contextmanager
def _shorten(path: str) -> Iterator[str]:
    """Yield a path to the same entry that is within PATH_MAX, by changing the working directory."""
    try:
        while (cut := path.find("/", _STEP_CHARS)) > 0:
            os.chdir(path[:cut])
            path = f".{path[cut:]}"
        yield path
    finally:
        os.chdir("/")


def index_files() -> Index:
    """Return the index of all entries below the root. Raises Refusal or OSError."""
    index = {".": _describe_entry(".", os.lstat("."))}
    pending = [""]
    total_chars = 0
    while pending:
        prefix = pending.pop()
        for name, status in list(_list_directory(f"{prefix}.")):
            if len(path := prefix + name) > MAX_PATH_CHARS:
                raise Refusal(f"A path exceeded the limit of {MAX_PATH_CHARS:,} characters")
            total_chars += len(path)
            if total_chars > _MAX_MEAN_PATH_CHARS * max(len(index), _MIN_COUNTED_PATHS):
                raise Refusal(f"Paths have more than {_MAX_MEAN_PATH_CHARS} characters on average")
            index[path] = _describe_entry(path, status)
            if stat.S_ISDIR(status.st_mode):
                pending.append(f"{path}/")
    _wait_for_next_tick(max(ctime_ns for _, _, _, ctime_ns in index.values()))
    return index


def _describe_entry(path: str, status: os.stat_result) -> tuple[int, int, bool, int]:
    return (
        status.st_ino,
        stat.S_IFMT(status.st_mode),
        _hides_lower(path, status),
        status.st_ctime_ns,
    )


@contextlib.contextmanager
def _unless_gone() -> Iterator[None]:
    """Skip the rest of the block if its entry does not exist. A running process may just have removed it."""
    try:
        yield
    except OSError as error:
        if error.errno not in _GONE_ERRNOS:
            raise


def _list_directory(path: str) -> Iterator[tuple[str, os.stat_result]]:
    with _unless_gone(), _shorten(path) as short, os.scandir(short) as entries:
        for entry in entries:
            with _unless_gone():
                yield entry.name, entry.stat(follow_symlinks=False)


def _compare(old_index: Index, new_index: Index) -> tuple[set[str], set[str]]:
    """Return the paths to delete, and the paths to write afterwards."""
    deleted = old_index.keys() - new_index.keys()
    changed = set()
    replaced = set()
    for path, entry in new_index.items():
        old = old_index.get(path)
        is_inside_replaced = os.path.dirname(path) in replaced
        if entry == old and not is_inside_replaced:
            continue
        changed.add(path)
        inode, file_type, hides_lower, _ = entry
        # A directory with another inode may have been moved here, which leaves its files' ctimes unchanged.
        is_replaced = old[:3] != (inode, file_type, hides_lower) if old else hides_lower
        if is_replaced:
            deleted.add(path)
        if is_replaced or is_inside_replaced:
            replaced.add(path)
    return deleted, changed


def write_layer(file: IO[bytes], old_index: Index, new_index: Index) -> None:
    """Write the layer that turns the files of the old index into the current ones.

    Raises Refusal or OSError.
    """
    deleted, changed = _compare(old_index, new_index)
    for path in sorted(deleted):
        if deleted.isdisjoint(_list_parents(path)):
            _write_header(file, _describe_deletion(path))
    # Applying an entry cuts its hard links and changes its directory's time, so those are written too.
    inodes = {new_index[path][0] for path in changed}
    changed = {path for path, (inode, *_) in new_index.items() if inode in inodes}
    changed |= {os.path.dirname(path) or "." for path in changed | deleted}
    links: dict[int, str] = {}
    for path in filter(changed.__contains__, new_index):
        with _unless_gone(), _shorten(path) as short:
            _write_entry(file, path, short, links)
    file.write(bytes(2 * tarfile.BLOCKSIZE))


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
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.EOPNOTSUPP, *_GONE_ERRNOS):
            raise
        return False


def _wait_for_next_tick(ctime_ns: int) -> None:
    """Wait until the kernel's coarse clock has passed a ctime, so that any later change gets a new one."""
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
    """Write one entry. ``links`` has the path under which each inode has been written."""
    status = os.lstat(short)
    if (file_type := stat.S_IFMT(status.st_mode)) not in _TYPES:  # a whiteout or a socket
        return

    info = tarfile.TarInfo(path)
    info.type = _TYPES[file_type]
    info.mode = stat.S_IMODE(status.st_mode)
    info.uid = status.st_uid
    info.gid = status.st_gid
    info.mtime = status.st_mtime
    info.pax_headers = {**_read_xattrs(short), MTIME_HEADER: str(status.st_mtime_ns)}

    has_links = not info.isdir() and status.st_nlink > 1
    if has_links and status.st_ino in links:
        info.type = tarfile.LNKTYPE
        info.linkname = links[status.st_ino]
    elif info.issym():
        info.linkname = os.readlink(short)

    if info.isreg():
        _write_file(file, info, short, status)
    else:
        _write_header(file, info)
    if has_links:
        links.setdefault(status.st_ino, path)


def _write_file(file: IO[bytes], info: tarfile.TarInfo, path: str, status: os.stat_result) -> None:
    # Without a cgroup freezer, a process may replace or truncate the file meanwhile.
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        opened = os.fstat(fd)
        if (opened.st_uid, opened.st_gid, opened.st_mode) != (
            status.st_uid,
            status.st_gid,
            status.st_mode,
        ):
            raise Refusal(f"/{info.name} was replaced while it was being saved. Try again")
        status = opened

        extents = _find_data(fd, status)
        info.size = sum(size for _, size in extents)
        if info.size < status.st_size:  # GNU tar's format 0.1
            numbers = ",".join(f"{start},{size}" for start, size in [*extents, (status.st_size, 0)])
            sparse = {"size": status.st_size, "numblocks": len(extents) + 1, "map": numbers}
            headers = {f"GNU.sparse.{key}": str(value) for key, value in sparse.items()}
            info.pax_headers = {**info.pax_headers, **headers}

        _write_header(file, info)
        for offset, count in _split_extents(extents):
            # Pad a file that has shrunk, because the header already states its size.
            file.write(os.pread(fd, count, offset).ljust(count, b"\0"))
        file.write(bytes(-info.size % tarfile.BLOCKSIZE))
    finally:
        os.close(fd)


def _find_data(fd: int, status: os.stat_result) -> list[tuple[int, int]]:
    """Return the offset and the size of each part of a file that is not a hole."""
    whole = [(0, status.st_size)]
    end = 0
    if 512 * status.st_blocks >= status.st_size:
        return whole
    extents = []
    try:
        while (start := os.lseek(fd, end, SEEK_DATA)) < status.st_size:
            end = min(os.lseek(fd, start, SEEK_HOLE), status.st_size)
            extents.append((start, end - start))
    except OSError as error:
        if error.errno != errno.ENXIO:  # no more data follows
            raise
    return extents if sum(size for _, size in extents) <= _MAX_SPARSE_DATA_BYTES else whole


def _split_extents(extents: Iterable[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    for start, size in extents:
        for offset in range(start, start + size, _CHUNK_BYTES):
            yield offset, min(_CHUNK_BYTES, start + size - offset)


def _read_xattrs(path: str) -> dict[str, str]:
    return {
        encode_xattr_name(name): os.fsdecode(os.getxattr(path, name, follow_symlinks=False))
        for name in os.listxattr(path, follow_symlinks=False)
        if is_portable_xattr(name)
    }


def apply_layer(file: IO[bytes], on_file: Callable[[str], None]) -> None:
    """Apply a layer to the container's root. No process may run yet. Raises OSError or TarError.

    ``on_file`` receives the path of each new entry that is no directory.
    """
    directories = []
    tar: Any = tarfile.TarFile(fileobj=file, encoding="utf-8")
    for info in iter(tar.next, None):
        tar.members.clear()
        path = "/" + info.name
        if info.uname == _WHITEOUT_OWNER:
            directory, name = os.path.split(path)
            remove(os.path.join(directory, name[len(_WHITEOUT_PREFIX) :]))
            continue
        create_entry(path, info, file)
        if info.isdir():
            directories.append(info)
        else:
            on_file(path)
    for info in directories:  # creating their entries has changed their times
        with _shorten("/" + info.name) as short:
            # A read-only directory is a mount point, whose attributes cannot be changed.
            if not os.statvfs(short).f_flag & os.ST_RDONLY:
                restore_attributes(short, info)


def remove(path: str) -> None:
    """Remove an entry and all below it, if it exists. The path must be absolute. Raises OSError."""
    pending = [path]  # shutil.rmtree recurses, so it fails on a deep tree
    while pending:
        last = pending.pop()
        with _unless_gone(), _shorten(last) as short:
            if not stat.S_ISDIR(os.lstat(short).st_mode):
                os.unlink(short)
            elif names := os.listdir(short):
                pending += [last, *(os.path.join(last, name) for name in names)]
            else:
                os.rmdir(short)


def create_entry(path: str, info: tarfile.TarInfo, file: IO[bytes]) -> None:
    """Create or replace an entry. A directory keeps its contents, and does not get its attributes yet."""
    with _shorten(path) as short:
        if info.isdir() and is_directory(short, follows_links=False):
            return
        os.makedirs(os.path.dirname(short), exist_ok=True)
    remove(path)
    if info.islnk():
        _create_hard_link("/" + info.linkname, path)
        return
    with _shorten(path) as short:
        if info.isdir():
            os.mkdir(short)
            return
        if info.issym():
            os.symlink(info.linkname, short)
        elif info.isfifo():
            os.mkfifo(short)
        else:
            _create_file(short, info, file)
        restore_attributes(short, info)


def _create_hard_link(source: str, path: str) -> None:
    with _shorten(source) as short_source:
        directory_fd = os.open(".", O_PATH)
    try:
        with _shorten(path) as short:
            os.link(short_source, short, src_dir_fd=directory_fd, follow_symlinks=False)
    finally:
        os.close(directory_fd)


def _create_file(path: str, info: Any, file: IO[bytes]) -> None:
    file.seek(info.offset_data)
    with open(path, "xb") as target:
        for offset, count in _split_extents(info.sparse or [(0, info.size)]):
            target.seek(offset)
            target.write(file.read(count))
        if info.sparse:
            target.truncate(info.size)
