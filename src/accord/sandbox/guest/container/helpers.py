"""The helpers that operate on files, watch directories and connect to ports inside a workspace.

Each runs in a fork of the container's pid 1, like a command. A helper writes its result to standard
output, as lines of JSON or as raw bytes. If it fails, it exits with the error's number, after writing the
message to standard error.
"""

from __future__ import annotations

import _socket
import contextlib
import errno
import functools
import json
import os
import resource
import select
import shutil
import stat
import struct

from accord.sandbox.guest.container.accounts import UnixAccount, read_names
from accord.sandbox.guest.container.archives import pack_archive, unpack_archive
from accord.sandbox.guest.container.faults import MACHINE_ERRNOS, Refusal
from accord.sandbox.guest.container.git_indexes import refresh_index
from accord.sandbox.guest.container.layers import remove
from accord.sandbox.guest.image_init import call_libc

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any

_CHUNK_BYTES = 64 << 10
_MIN_OPEN_FILES = 16
_INOTIFY_EVENT = struct.Struct("iIII")
_EVENT_NAMES = {
    0x100: "create",
    0x80: "create",
    0x2: "write",
    0x200: "remove",
    0x40: "rename",
    0x4: "chmod",
}
"""The kind of event for each bit of inotify(7)."""
_read_cached_names = functools.lru_cache(read_names)
_IN_Q_OVERFLOW = 0x4000
_IN_ISDIR = 0x4000_0000


def _write_all(fd: int, data: bytes) -> None:
    while data:
        data = data[os.write(fd, data) :]


def _print(value: Any) -> None:
    _write_all(1, json.dumps(value).encode() + b"\n")


def _describe(path: str) -> dict[str, Any]:
    """Return the fields of ``protocol.FileInfo``. A link has the mode of its target, if that exists."""
    own = os.lstat(path)
    is_link = stat.S_ISLNK(own.st_mode)
    status = os.stat(path) if is_link and os.path.exists(path) else own
    try:
        names = [name for name in os.listxattr(path) if name.startswith("user.")]
        xattrs = {name: os.getxattr(path, name).decode("utf-8", "replace") for name in names}
    except OSError:  # a broken link, or a file system without extended attributes
        xattrs = {}
    return {
        "path": _to_text(os.path.abspath(path)),
        "mode": status.st_mode,
        "owner": _find_name("/etc/passwd", own.st_uid),
        "group": _find_name("/etc/group", own.st_gid),
        "size": own.st_size,
        "modified_at": own.st_mtime,
        "link_target": _to_text(os.path.realpath(path)) if is_link else "",
        "xattrs": {_to_text(name): value for name, value in xattrs.items()},
    }


def _find_name(path: str, number: int) -> str:
    return _to_text(_read_cached_names(path).get(str(number), str(number)))


def _to_text(name: str) -> str:
    return os.fsencode(name).decode("utf-8", "replace")


def _read(path: str) -> None:
    """Print a file's size in 20 characters, and then that many bytes.

    A size of 0 means that it is unknown.
    """
    if stat.S_ISFIFO(os.stat(path).st_mode):  # opening it could block forever
        raise OSError(errno.EINVAL, "Only a command can read a named pipe", path)
    with open(path, "rb", buffering=0) as file:
        # The files of /sys claim a size that they do not have.
        size = os.fstat(file.fileno()).st_size if os.fstatvfs(file.fileno()).f_blocks else 0
        _write_all(1, b"%20d" % size)
        remaining = size or 1 << 62
        while chunk := file.read(min(remaining, _CHUNK_BYTES)):
            _write_all(1, chunk)
            remaining -= len(chunk)


def _write(path: str, xattr_prefix: str = "", xattrs: dict[str, str] | None = None) -> None:
    """Write standard input to a file, and replace its extended attributes under ``xattr_prefix``."""
    os.makedirs(os.path.dirname(os.path.abspath(path)), exist_ok=True)
    is_new = not os.path.lexists(path)
    with open(path, "wb", buffering=0) as file:
        if is_new:
            os.fchmod(file.fileno(), 0o644)
        while chunk := os.read(0, _CHUNK_BYTES):
            _write_all(file.fileno(), chunk)
    for name in _describe(path)["xattrs"] if xattr_prefix else ():
        if name.startswith(xattr_prefix):
            os.removexattr(path, name)
    for name, value in (xattrs or {}).items():
        os.setxattr(path, xattr_prefix + name, value.encode())
    _print(_describe(path))


def _walk(directory: str, depth: int) -> Iterator[str]:
    for name in sorted(os.listdir(directory)):
        yield (path := os.path.join(directory, name))
        if depth > 1 and os.path.isdir(path) and not os.path.islink(path):
            yield from _walk(path, depth - 1)


def _list(path: str, depth: int) -> None:
    for entry in _walk(path, depth):
        if os.path.lexists(entry):
            _print(_describe(entry))


def _make_directory(path: str) -> None:
    if os.path.lexists(path) and not os.path.isdir(path):
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
    os.makedirs(path)
    _print(_describe(path))


def _move(path: str, destination: str) -> None:
    os.lstat(path)
    os.makedirs(os.path.dirname(os.path.abspath(destination)), exist_ok=True)
    try:
        os.rename(path, destination)
    except OSError as error:
        if error.errno != errno.EXDEV:  # overlayfs cannot rename a directory of the image
            raise
        _copy_with_owners(path, destination)
        remove(path)
    _print(_describe(destination))


def _copy_with_owners(source: str, target: str) -> None:
    status = os.lstat(source)
    if stat.S_ISDIR(status.st_mode):
        os.makedirs(target, exist_ok=True)
        for name in os.listdir(source):
            _copy_with_owners(os.path.join(source, name), os.path.join(target, name))
    else:
        shutil.copyfile(source, target, follow_symlinks=False)
    with contextlib.suppress(PermissionError):  # like mv, an ordinary user becomes the owner
        os.lchown(target, status.st_uid, status.st_gid)
    shutil.copystat(source, target, follow_symlinks=False)


def _watch(path: str, is_recursive: bool) -> None:
    """Print null once the watch is set up, and then each event."""
    os.listdir(path)
    fd = call_libc("inotify_init1", 0)
    directories = {}

    def add(directory: str) -> None:
        mask = sum(_EVENT_NAMES)
        directories[call_libc("inotify_add_watch", fd, os.fsencode(directory), mask)] = directory
        for child in _walk(directory, 1) if is_recursive else ():
            if os.path.isdir(child) and not os.path.islink(child):
                add(child)

    add(path)
    _print(None)
    while True:
        for watch, mask, name in _parse_events(os.read(fd, _CHUNK_BYTES)):
            entry = os.path.join(directories[watch], name)
            kind = next((kind for bit, kind in _EVENT_NAMES.items() if mask & bit), None)
            try:
                if is_recursive and kind == "create" and mask & _IN_ISDIR:
                    add(entry)
                info = _describe(entry)
            except FileNotFoundError:
                info = None
            if kind and name:
                _print({"kind": kind, "name": _to_text(os.path.relpath(entry, path)), "info": info})


def _parse_events(data: bytes) -> Iterator[tuple[int, int, str]]:
    offset = 0
    while offset < len(data):
        watch, mask, _, size = _INOTIFY_EVENT.unpack_from(data, offset)
        if mask & _IN_Q_OVERFLOW:
            raise OSError(errno.EOVERFLOW, "There were too many events, and some are lost")
        offset += _INOTIFY_EVENT.size + size
        yield watch, mask, os.fsdecode(data[offset - size : offset].rstrip(b"\0"))


def _connect(port: int) -> None:
    """Relay between the standard streams and a port on the loopback interface."""
    connection = _socket.socket(_socket.AF_INET)
    if connection.connect_ex((b"127.0.0.1", port)):
        connection = _socket.socket(_socket.AF_INET6)
        if connection.connect_ex((b"::1", port)):
            raise ConnectionRefusedError(errno.ECONNREFUSED, f"Nothing listens on port {port}")
    targets = {0: connection.fileno(), connection.fileno(): 1}
    while connection.fileno() in targets:
        for source in select.select([*targets], [], [])[0]:
            if chunk := os.read(source, _CHUNK_BYTES):
                _write_all(targets[source], chunk)
            else:
                del targets[source]
                with contextlib.suppress(OSError):  # the program has closed the connection
                    connection.shutdown(_socket.SHUT_WR)


_HELPERS: dict[str, Callable[..., None]] = {
    "read": _read,
    "write": _write,
    "stat": lambda path: _print(_describe(path)),
    "list": _list,
    "make_directory": _make_directory,
    "move": _move,
    "remove": remove,
    "watch": _watch,
    "connect": _connect,
    "pack": pack_archive,
    "unpack": unpack_archive,
    "refresh_git_index": refresh_index,
}


def run_helper(name: str, arguments: str, account: UnixAccount) -> int:
    """Run a helper and return its exit code.

    ``arguments`` is a JSON list, whose paths may start with ``~``.
    """
    values = [account.expand_home(v) if isinstance(v, str) else v for v in json.loads(arguments)]
    try:
        _HELPERS[name](*values)
    except Refusal as error:
        _write_all(2, str(error).encode("utf-8", "replace"))
        return errno.EINVAL
    except OSError as error:
        subject = f": {_to_text(error.filename)}" if isinstance(error.filename, str) else ""
        _write_all(2, f"{error.strerror or error}{subject}".encode("utf-8", "replace"))
        if error.errno in MACHINE_ERRNOS and _can_container_cause_faults(name, values[0]):
            return errno.EINVAL
        return error.errno or errno.EINVAL
    return 0


def _can_container_cause_faults(name: str, path: str) -> bool:
    """Return whether a helper can get one of ``MACHINE_ERRNOS`` on a healthy machine.

    An agent could otherwise avoid its 0, by linking its reward's file to one whose reads fail.
    """
    if name in ("watch", "connect"):  # a container can use up its own watches and buffers
        return True
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < _MIN_OPEN_FILES:  # root has lowered it
        return True
    return f"{os.path.realpath(path)}/".startswith(("/dev/", "/proc/", "/sys/"))
