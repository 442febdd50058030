"""Saves a workspace's file changes as layers, and applies them again.

A layer is a tar archive in the format of an OCI image's. Its deletions come first, as ``.wh.NAME``.
"""

from __future__ import annotations

import os
import shutil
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
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}


def scan(directory: str = ".") -> dict[str, os.stat_result]:
    """Return all entries below the working directory by path, parents first. Raises OSError."""
    found: dict[str, os.stat_result] = {}
    pending = [directory]
    while pending:
        try:
            with os.scandir(pending.pop()) as entries:
                for entry in entries:
                    status = _lstat(entry.path)
                    if status is not None:
                        found[entry.path[2:]] = status
                        pending += [entry.path] if stat.S_ISDIR(status.st_mode) else []
        except (FileNotFoundError, NotADirectoryError):  # a process has just removed it
            continue
    return found


def measure(entries: Iterable[os.stat_result]) -> int:
    """Return the bytes that files take, on the disk or in a layer. Each takes at least a block."""
    sizes = {
        status.st_ino: max(_BLOCK_BYTES, status.st_size, 512 * status.st_blocks)
        for status in entries
    }
    return sum(sizes.values())


def _lstat(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return None


class ChangeTracker:
    """Compares the overlay's upper directory, which must be the working directory, with what was saved."""

    def __init__(self) -> None:
        self._saved: dict[str, tuple[tuple[int, int, bool], int, int]] = {}
        """By path: what identifies the entry, its ctime, and the number of the layer that has it."""
        self._deleted: dict[str, int] = {}
        """By path: the number of the layer that deletes it."""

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
        """Write the changes of the layers from this number on, as one layer that gets that number."""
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
            if not _write_entry(file, path, links):
                self._saved[path] = self._saved[path][0], 0, first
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
        return os.getxattr(path, _OPAQUE_XATTR, follow_symlinks=False) == b"y"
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


def _write_entry(file: IO[bytes], path: str, links: dict[int, str]) -> bool:
    """Return False if a process has removed or replaced it meanwhile."""
    try:
        status, info = os.lstat(path), tarfile.TarInfo(path)
        if stat.S_IFMT(status.st_mode) not in _TYPES:  # a whiteout or a socket
            return True
        info.type, info.mode = _TYPES[stat.S_IFMT(status.st_mode)], stat.S_IMODE(status.st_mode)
        info.mtime = status.st_mtime
        info.pax_headers = _read_xattrs(path) if info.isreg() or info.isdir() else {}
        info.pax_headers = {**info.pax_headers, _MTIME_HEADER: str(status.st_mtime_ns)}
        if info.issym():
            info.linkname = os.readlink(path)
        elif info.isreg() and status.st_nlink > 1 and status.st_ino in links:
            info.type, info.linkname = tarfile.LNKTYPE, links[status.st_ino]
        fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK) if info.isreg() else -1
    except OSError:
        if _lstat(path) is None or os.path.islink(path):
            return False
        raise
    info.size = status.st_size if fd >= 0 else 0
    _write_header(file, info)
    if fd >= 0:
        links[status.st_ino] = path
        _copy_content(fd, file, info.size)
    return True


def _copy_content(fd: int, file: IO[bytes], size: int) -> None:
    """Write exactly ``size`` bytes and their padding, even if a process truncates the file meanwhile."""
    with open(fd, "rb", buffering=0) as source:
        for offset in range(0, size, _CHUNK_BYTES):
            count = min(_CHUNK_BYTES, size - offset)
            file.write((source.read(count) or b"").ljust(count, b"\0"))
    file.write(bytes(-size % tarfile.BLOCKSIZE))


def _read_xattrs(path: str) -> dict[str, str]:
    return {
        _encode_xattr_name(name): os.fsdecode(os.getxattr(path, name, follow_symlinks=False))
        for name in os.listxattr(path, follow_symlinks=False)
        if name.startswith("user.") and not name.startswith("user.overlay.")
    }


def _encode_xattr_name(name: str) -> str:
    """A header's key ends at "=". GNU tar escapes it in the same way."""
    return _XATTR_PREFIX + name.replace("%", "%25").replace("=", "%3D")


def _decode_xattr_name(key: str) -> str:
    return key[len(_XATTR_PREFIX) :].replace("%3D", "=").replace("%25", "%")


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
        os.makedirs(directory, exist_ok=True)
        _create_entry(path, info, tar)
        if info.isdir():
            directories.append(info)
        else:
            _set_attributes(path, info)
    for info in directories:  # creating their entries has changed their times
        _set_attributes("/" + info.name, info)


def remove(path: str) -> None:
    """Remove an entry and all below it, if it exists. Raises OSError."""
    pending = [path]  # shutil.rmtree recurses, so it fails on a deep tree
    while pending:
        status = _lstat(last := pending[-1])
        if status is None:
            pending.pop()
        elif not stat.S_ISDIR(status.st_mode):
            os.unlink(pending.pop())
        elif names := os.listdir(last):
            pending += [os.path.join(last, name) for name in names]
        else:
            os.rmdir(pending.pop())


def _create_entry(path: str, info: tarfile.TarInfo, tar: Any) -> None:
    if info.isdir() and os.path.isdir(path) and not os.path.islink(path):
        return
    remove(path)
    if info.isdir():
        os.mkdir(path)
    elif info.issym():
        os.symlink(info.linkname, path)
    elif info.islnk():
        os.link("/" + info.linkname, path, follow_symlinks=False)
    elif info.isfifo():
        os.mkfifo(path)
    else:
        with open(path, "xb") as target:
            shutil.copyfileobj(tar.extractfile(info), target, _CHUNK_BYTES)


def _set_attributes(path: str, info: tarfile.TarInfo) -> None:
    if os.statvfs(os.path.dirname(path) if info.issym() else path).f_flag & os.ST_RDONLY:
        return  # a mount covers it
    for key, value in info.pax_headers.items():
        if key.startswith(_XATTR_PREFIX):
            os.setxattr(path, _decode_xattr_name(key), os.fsencode(value))
    if not info.issym():
        os.chmod(path, info.mode)
    mtime_ns = int(info.pax_headers.get(_MTIME_HEADER, 1e9 * info.mtime))
    os.utime(path, ns=(mtime_ns, mtime_ns), follow_symlinks=False)
