"""Unpacks an untrusted tar archive: a layer of an image, or Python packages.

This file runs in a sandbox as a script under ``python3 -I -S``:

    unpack_layer.py measure|image|container|packages ARCHIVE LIMITS [DIR [LOWER_DIR...]]

LIMITS are the fields of ``LayerLimits``, joined by commas. The script prints the bytes and inodes that the
files take, also with ``EXIT_OVER_BUDGET``, or else the reason for its exit code.

``measure`` only reads the archive. ``image`` applies it as the OCI image specification says (layer.md), over
the lower layers, top one first. Deletions become overlayfs whiteouts. An opaque directory becomes one
whiteout per hidden entry, so that the file system needs no extended attributes. ``container`` is like
``image``, but keeps owners, exact modes and extended attributes, which needs capabilities in a user
namespace.

``TarFile.extract`` knows neither whiteouts nor links that are relative to the image's root.
"""

from __future__ import annotations

import errno
import gzip
import os
import re
import resource
import shutil
import stat
import struct
import sys
import tarfile
from typing import IO, TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

EXIT_BAD_ARCHIVE = 65
EXIT_NO_SPACE = 74
EXIT_OVER_BUDGET = 75
"""These exit codes are EX_DATAERR, EX_IOERR and EX_TEMPFAIL of sysexits.h."""
MAX_DEPTH = 256
MAX_ENTRIES = 1_000_000
_BLOCK_BYTES = 4096
_CHUNK_BYTES = 1 << 20
_MAX_HEADER_BYTES = 1 << 20
"""The limit on all headers of one entry, which ``tarfile`` keeps in memory. Docker has the same."""
_MAX_GLOBAL_HEADER_CHARS = 16 << 10
_MAX_SYMLINKS = 40
"""The most symbolic links that are followed in one path, as in Linux."""
_MAX_MTIME = 1 << 33
_MAX_OUTPUT_CHARS = 1000
ID_COUNT = 65_536
"""How many uids, and how many gids, a container has at most."""
SPARE_ID = ID_COUNT - 1
"""Replaces the owners and groups that no container has. No distribution assigns it: it is -1 in 16 bits."""
_XATTR_PREFIX = "SCHILY.xattr."
_XATTR_HEADER_BYTES = 16
_DEFAULT_ACL_XATTR = "system.posix_acl_default"
_ACL_XATTRS = ("system.posix_acl_access", _DEFAULT_ACL_XATTR)
_ACL_HEADER = struct.pack("<I", 2)
"""POSIX_ACL_XATTR_VERSION, the only one that Linux knows."""
_ACL_ENTRY = struct.Struct("<HHI")
_ACL_NAMED_TAGS = (2, 8)
"""ACL_USER and ACL_GROUP of linux/posix_acl.h. Only their entries have an id."""
MTIME_HEADER = "ACCORD.mtime_ns"
"""The exact modification time of an entry. tarfile rounds times, but build tools compare them exactly."""
_WHITEOUT_PREFIX = ".wh."
_OPAQUE_MARKER = ".wh..wh..opq"
_DEAD_END_ERRNOS = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG)
_LAYER_ERRNOS = (errno.EINVAL, errno.ENAMETOOLONG, errno.EMLINK, errno.E2BIG, errno.ERANGE)
"""The errors that only an archive's names, links and attributes cause. Any other is the machine's."""
MAX_MEMORY_BYTES = 256 << 20
"""The memory limit under which this script runs."""


class BadLayer(Exception):
    """The archive cannot be unpacked. The message is written for the user who uploaded it."""


class LayerLimits(NamedTuple):
    """The room for a layer."""

    max_bytes: int
    """A larger layer could never fit, so it is a bad one."""
    budget_bytes: int = sys.maxsize
    budget_inodes: int = sys.maxsize
    """The room that has been reserved for the files. With a larger budget, they may fit."""
    min_free_bytes: int = 0
    min_free_inodes: int = 0
    """What must stay free on the disk, whatever else is written to it meanwhile."""

    def encode(self) -> str:
        return ",".join(map(str, self))


class _OverBudget(Exception):
    """The next file would exceed the budget."""


class _Usage:
    """Counts what files take, before they are created on the disk of ``path``.

    Methods raise BadLayer, _OverBudget, or the OSError of a full disk.
    """

    def __init__(self, limits: LayerLimits, path: str) -> None:
        self._limits = limits
        self._path = path
        self._entry_count = 0
        self.bytes = 0
        self.inodes = 0

    def add_entry(self, entry: tarfile.TarInfo) -> None:
        self.add_file(entry.size if entry.isreg() else 0, has_inode=not entry.islnk())

    def add_file(self, size: int = 0, *, has_inode: bool = True) -> None:
        self._entry_count += 1
        if self._entry_count > MAX_ENTRIES:
            raise BadLayer(f"it has more than {MAX_ENTRIES:,} files")
        if has_inode:
            self.inodes += 1
        self.add_blocks(max(1, size))

    def add_blocks(self, size: int) -> None:
        if not size:
            return
        limits = self._limits
        self.bytes += -(-size // _BLOCK_BYTES) * _BLOCK_BYTES
        if self.bytes > limits.max_bytes:
            raise BadLayer(
                "it is larger than the executor's space for environments (executor.environment_bytes)"
            )
        if self.bytes > limits.budget_bytes or self.inodes > limits.budget_inodes:
            raise _OverBudget

        if limits.min_free_bytes:
            disk = os.statvfs(self._path)
            lacks_bytes = disk.f_bavail * disk.f_frsize - size < limits.min_free_bytes
            lacks_inodes = disk.f_files and disk.f_favail < limits.min_free_inodes
            if lacks_bytes or lacks_inodes:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


# -- reading ---------------------------------------------------------------------------------


class _ForwardReader:
    """Adapts a stream to the file interface that ``tarfile`` needs.

    The last block is padded, because some tools (umoci) do not pad it.
    """

    def __init__(self, stream: IO[bytes] | gzip.GzipFile) -> None:
        self._stream = stream
        self._position = 0
        self.real_bytes = 0
        self.header_bytes_left: float = _MAX_HEADER_BYTES
        """How much ``read`` may still return. It is infinite while an entry's data is read."""

    def tell(self) -> int:
        return self._position

    def read(self, size: int) -> bytes:
        self.header_bytes_left -= max(0, size)
        if self.header_bytes_left < 0:
            raise BadLayer("its headers are too large")
        return self._read(size)

    def _read(self, size: int) -> bytes:
        data = self._stream.read(max(0, size))
        self.real_bytes += len(data)
        if len(data) < size:
            padding = -(self._position + len(data)) % tarfile.BLOCKSIZE
            data += bytes(min(padding, size - len(data)))
        self._position += len(data)
        return data

    def seek(self, position: int) -> None:
        if position < self._position:
            raise BadLayer("its entries overlap")
        while self._position < position and self._read(
            min(_CHUNK_BYTES, position - self._position)
        ):
            pass


class _StrictTarInfo(tarfile.TarInfo):
    @classmethod
    def fromtarfile(cls, tar: tarfile.TarFile) -> Any:
        """Raise for a damaged header, which ``tarfile`` mistakes for the end of the archive."""
        try:
            return super().fromtarfile(tar)
        except tarfile.HeaderError as error:
            if type(error).__name__ in ("EOFHeaderError", "EmptyHeaderError"):
                raise
            raise BadLayer(f"it is not a tar archive, or is damaged ({error})") from error


def _read_entries(path: str) -> Iterator[tuple[tarfile.TarInfo, tarfile.TarFile]]:
    """Yield the entries of a tar archive, compressed with gzip or not, in constant memory."""
    with open(path, "rb") as file:
        stream = gzip.GzipFile(fileobj=file) if file.peek(2)[:2] == b"\x1f\x8b" else file
        if not stream.peek(1):
            return

        reader: Any = _ForwardReader(stream)
        tar: Any = tarfile.TarFile(fileobj=reader, tarinfo=_StrictTarInfo)
        data_end = 0
        while (entry := tar.next()) is not None:
            # tarfile would otherwise keep every entry in memory.
            tar.members.clear()
            if entry.size < 0:
                raise BadLayer(f"{_quote(entry.name)} has a negative size")

            data_end = entry.offset_data + (entry.size if entry.isreg() and not entry.sparse else 0)
            # Global headers stay in force, and are copied into every later entry.
            global_chars = sum(len(key) + len(value) for key, value in tar.pax_headers.items())
            if global_chars > _MAX_GLOBAL_HEADER_CHARS:
                raise BadLayer("its headers are too large")

            reader.header_bytes_left = float("inf")
            yield entry, tar
            reader.header_bytes_left = _MAX_HEADER_BYTES

        if reader.real_bytes < data_end:
            raise BadLayer("it is truncated")


def _quote(name: str) -> str:
    return ascii(name if len(name) <= 200 else f"{name[:200]}...")


def _split_name(name: str) -> list[str]:
    """Return the components of an entry's name. A leading slash means the archive's root, as for Docker."""
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if ".." in parts:
        raise BadLayer(f"the path {_quote(name)} contains '..'")
    if len(parts) > MAX_DEPTH:
        raise BadLayer(f"{_quote(name)} is more than {MAX_DEPTH} directories deep")
    return parts


def _is_device(entry: tarfile.TarInfo) -> bool:
    return entry.ischr() or entry.isblk()


def _check_type(entry: tarfile.TarInfo, parts: Sequence[str]) -> None:
    """Refuse devices, except in /dev: base images have some there, and a sandbox has its own /dev."""
    if _is_device(entry) and (len(parts) < 2 or parts[0] != "dev"):
        raise BadLayer(f"{_quote(entry.name)} is a device node")
    if entry.type not in tarfile.SUPPORTED_TYPES:
        raise BadLayer(f"{_quote(entry.name)} has the unknown type {entry.type!r}")


def measure(archive: str, usage: _Usage) -> None:
    """Check the entries, and count what unpacking will take, except for what links make it copy or create."""
    current_dir: list[str] = []
    for entry, _ in _read_entries(archive):
        parts = _split_name(entry.name)
        _check_type(entry, parts)
        directory = parts[:-1]
        known = os.path.commonprefix([current_dir, directory])  # noqa: RUF071 - lists, not strings
        for _new_dir in directory[len(known) :]:
            usage.add_file()
        current_dir = parts if entry.isdir() else directory
        # Even a repeated entry counts, or a small archive could take hours to read.
        usage.add_entry(entry)
        usage.add_blocks(_measure_xattrs(_read_xattrs(entry)))


# -- writing ---------------------------------------------------------------------------------


def _lstat(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except FileNotFoundError:
        return None


def _is_real_directory(path: str) -> bool:
    """Return whether an absolute path leads to a directory, and through no link."""
    try:
        return os.path.realpath(path, strict=True) == path and stat.S_ISDIR(os.lstat(path).st_mode)
    except OSError as error:
        if error.errno not in (*_DEAD_END_ERRNOS, errno.EACCES):
            raise
        return False


def _is_whiteout(status: os.stat_result) -> bool:
    return stat.S_ISCHR(status.st_mode)


def _find(directories: Sequence[str], name: str) -> list[tuple[str, os.stat_result]]:
    """Look up a name as overlayfs does. Return one file, or the directories that it merges, or nothing."""
    found: list[tuple[str, os.stat_result]] = []
    for directory in directories:
        path = f"{directory}/{name}"
        if (status := _lstat(path)) is None:
            continue
        if not stat.S_ISDIR(status.st_mode):
            return found if found or _is_whiteout(status) else [(path, status)]
        found.append((path, status))
    return found


def _find_directories(directories: Sequence[str], name: str) -> list[str]:
    return [path for path, status in _find(directories, name) if stat.S_ISDIR(status.st_mode)]


class _Layer:
    """Writes a layer. A *stack* lists one directory in each layer that has it, this layer's first.

    No path that reaches the kernel goes through a symbolic link.
    """

    def __init__(self, root_stack: Sequence[str], usage: _Usage, *, is_image: bool) -> None:
        self._root_stack = root_stack
        self._usage = usage
        self._is_image = is_image
        self._last_parent: tuple[Sequence[str], Sequence[str]] = ([], root_stack)
        self._directory_mtimes: dict[str, float] = {}

    def apply(self, entry: tarfile.TarInfo, tar: tarfile.TarFile) -> None:
        parts = _split_name(entry.name)
        _check_type(entry, parts)
        if not self._is_image and not (entry.isreg() or entry.isdir() or entry.islnk()):
            raise BadLayer(f"{_quote(entry.name)} is not a regular file or a directory")
        if not parts and not entry.isdir():
            raise BadLayer("its root is not a directory")
        if not parts or _is_device(entry):
            return

        # Only the real files of Accord's own layers have an exact time. They may have any name.
        is_whiteout = (
            self._is_image
            and parts[-1].startswith(_WHITEOUT_PREFIX)
            and MTIME_HEADER not in entry.pax_headers
        )
        if parts[:-1] != self._last_parent[0]:
            # Some tools list the deleted contents of a directory that has become a file.
            if is_whiteout and not self._open_directory(parts[:-1], create=False):
                return
            self._last_parent = parts[:-1], self._open_directory(parts[:-1])

        stack = self._last_parent[1]
        name = parts[-1]
        if is_whiteout:
            self._apply_whiteout(stack, name)
        elif entry.isdir():
            self._add_directory(stack, name, entry)
        else:
            self._add_file(f"{stack[0]}/{name}", entry, tar)

    def finish(self) -> None:
        for path, mtime in self._directory_mtimes.items():
            if _is_real_directory(path):  # unless it was replaced
                self._set_mtime(path, mtime)

    def _open_directory(self, parts: Sequence[str], *, create: bool = True) -> Sequence[str]:
        """Return a directory's stack. Follows links within the image, and creates what this layer lacks.

        Without ``create``, the stack may lack this layer, and is empty if there is no such directory.
        """
        stacks = [self._root_stack]
        pending = [*reversed(parts)]
        links = 0
        while pending:
            name = pending.pop()
            if name in ("", ".", ".."):
                stacks = (stacks[:-1] or stacks) if name == ".." else stacks
                continue

            found = _find(stacks[-1], name)
            mode = found[0][1].st_mode if found else stat.S_IFDIR | 0o755
            if stat.S_ISLNK(mode) and links < _MAX_SYMLINKS:
                target = os.readlink(found[0][0])
                links = links + 1
                stacks = stacks[:1] if target.startswith("/") else stacks
                pending += reversed(target.split("/"))
            elif not create:
                stacks.append(_find_directories(stacks[-1], name))
            elif not stat.S_ISDIR(mode):
                raise BadLayer(f"{_quote('/'.join(parts))} is not a directory")
            elif len(stacks) > MAX_DEPTH:
                raise BadLayer(f"{_quote('/'.join(parts))} is over {MAX_DEPTH} directories deep")
            else:
                stacks.append(self._make_directory(stacks[-1], name, mode))
        return stacks[-1]

    def _make_directory(self, parent: Sequence[str], name: str, mode: int) -> Sequence[str]:
        path = f"{parent[0]}/{name}"
        stack = [path, *_find_directories(parent[1:], name)]
        existing = _lstat(path)
        if existing is None or not stat.S_ISDIR(existing.st_mode):
            self._usage.add_file()
            self._remove(path)
            os.mkdir(path, self._directory_mode(mode))
            if len(stack) > 1:
                self._copy_attributes(stack[1], path)
            else:
                self._count_attributes(path)  # it inherits its parent's default ACL
            if existing is not None:
                # The replaced entry hid the lower layers' directories, so their contents must stay
                # hidden.
                self._hide_all(stack)
        return stack

    def _add_directory(self, parent: Sequence[str], name: str, entry: tarfile.TarInfo) -> None:
        path = self._make_directory(parent, name, entry.mode)[0]
        if self._is_image:
            os.chmod(path, self._directory_mode(entry.mode))
            self._set_attributes(path, entry)
            self._directory_mtimes[path] = entry.mtime

    def _set_attributes(self, path: str, entry: tarfile.TarInfo) -> None:
        self._set_mtime(path, entry.mtime)

    def _copy_attributes(self, source: str, target: str) -> None:
        """Copy a lower layer's file attributes to ``target``. This base class does nothing, because all
        its files have one owner.
        """

    def _count_attributes(self, path: str) -> None:
        """Add a file's extended attributes to the usage. This base class writes none."""

    def _directory_mode(self, mode: int) -> int:
        """Return the mode for an unpacked directory.

        Programs own the image's files, but cannot override their modes as a container's root can.
        """
        return mode & 0o1777 | 0o700 if self._is_image else 0o755

    def _file_mode(self, mode: int, start: bytes = b"") -> int:
        """Return the mode for an unpacked file, without setuid and setgid.

        Packages from Windows have no modes, so a file also becomes executable if its first bytes,
        ``start``, look like a program.
        """
        if self._is_image:
            return mode & 0o777 | 0o400
        return 0o755 if mode & 0o111 or start.startswith((b"#!", b"\x7fELF")) else 0o644

    def _add_file(self, path: str, entry: tarfile.TarInfo, tar: tarfile.TarFile) -> None:
        self._usage.add_entry(entry)
        if entry.islnk():
            self._add_hard_link(path, entry)
            return
        self._remove(path)
        if entry.issym():
            if not entry.linkname:
                raise BadLayer(f"the link {_quote(entry.name)} has no target")
            os.symlink(entry.linkname, path)
        elif entry.isfifo():
            os.mkfifo(path, self._file_mode(entry.mode))
        else:
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
            source: Any = tar.extractfile(entry)
            start = source.read(4)
            with open(os.open(path, flags, self._file_mode(entry.mode, start)), "wb") as file:
                file.write(start)
                shutil.copyfileobj(source, file, _CHUNK_BYTES)
        self._set_attributes(path, entry)

    def _add_hard_link(self, path: str, entry: tarfile.TarInfo) -> None:
        parts = _split_name(entry.linkname)
        stack = self._open_directory(parts[:-1])
        found = _find(stack, parts[-1]) if parts else []
        if not found or stat.S_ISDIR(found[0][1].st_mode) or f"{stack[0]}/".startswith(f"{path}/"):
            raise BadLayer(f"the target of the hard link {_quote(entry.name)} is not a file")
        (source, status) = found[0]
        target = f"{stack[0]}/{parts[-1]}"
        if source != target:  # other images share the lower layer, so its file is copied up
            self._usage.add_file(status.st_size)
            if stat.S_ISFIFO(status.st_mode):
                os.mkfifo(target, stat.S_IMODE(status.st_mode))
            else:
                shutil.copy2(source, target, follow_symlinks=False)
            self._copy_attributes(source, target)
        if target != path:
            self._remove(path)
            os.link(target, path, follow_symlinks=False)

    def _set_mtime(self, path: str, mtime: float) -> None:
        # Python, make and Java compare the modification time with what they have compiled.
        if self._is_image:
            seconds = max(0, min(mtime, _MAX_MTIME))
            os.utime(path, (seconds, seconds), follow_symlinks=False)

    def _remove(self, path: str) -> None:
        if (status := _lstat(path)) is None:
            return
        if stat.S_ISDIR(status.st_mode):
            shutil.rmtree(path)
        else:
            os.unlink(path)

    def _apply_whiteout(self, stack: Sequence[str], marker: str) -> None:
        name = marker[len(_WHITEOUT_PREFIX) :]
        if name in ("", ".", ".."):
            raise BadLayer(f"the whiteout {_quote(marker)} names no file")
        if marker == _OPAQUE_MARKER:
            self._hide_all(stack)
        else:
            self._hide(stack, name)

    def _hide(self, stack: Sequence[str], name: str) -> None:
        """Hide what the lower layers have under this name. What this layer has there stays."""
        path = f"{stack[0]}/{name}"
        if not _find(stack[1:], name):
            return
        if (status := _lstat(path)) is None:
            self._usage.add_file()
            os.mknod(path, stat.S_IFCHR, 0)
        elif stat.S_ISDIR(status.st_mode):
            self._hide_all([path, *_find_directories(stack[1:], name)])

    def _hide_all(self, stack: Sequence[str]) -> None:
        for name in {name for directory in stack[1:] for name in os.listdir(directory)}:
            self._hide(stack, name)


class _ContainerLayer(_Layer):
    """Writes a layer with the owners, modes and extended attributes that the archive names."""

    def _set_attributes(self, path: str, entry: tarfile.TarInfo) -> None:
        _replace_large_ids(entry)
        restore_attributes(path, entry)
        self._usage.add_blocks(_measure_xattrs(_read_xattrs(entry)))

    def _copy_attributes(self, source: str, target: str) -> None:
        status = os.lstat(source)
        os.lchown(target, status.st_uid, status.st_gid)
        shutil.copystat(source, target, follow_symlinks=False)
        self._count_attributes(target)

    def _count_attributes(self, path: str) -> None:
        names = filter(is_portable_xattr, os.listxattr(path, follow_symlinks=False))
        xattrs = {name: os.getxattr(path, name, follow_symlinks=False) for name in names}
        self._usage.add_blocks(_measure_xattrs(xattrs))


def _replace_large_ids(entry: tarfile.TarInfo) -> None:
    """Remove the ids that no container has from an entry. Archives from Windows leave them in images."""
    uid = entry.uid if 0 <= entry.uid < ID_COUNT else SPARE_ID
    gid = entry.gid if 0 <= entry.gid < ID_COUNT else SPARE_ID
    if (uid, gid) != (entry.uid, entry.gid) and not entry.isdir():
        # The program would get access to the files of all replaced owners.
        entry.mode &= ~(stat.S_ISUID | stat.S_ISGID)
    entry.uid = uid
    entry.gid = gid
    for name in _ACL_XATTRS:
        if acl := entry.pax_headers.get(key := _XATTR_PREFIX + name):
            entry.pax_headers = {**entry.pax_headers, key: _drop_large_acl_ids(os.fsencode(acl))}


def _drop_large_acl_ids(acl: bytes) -> str:
    """Return an ACL's tar header without the entries that no process of a container can match."""
    kept = (
        _ACL_ENTRY.pack(tag, permissions, number)
        for tag, permissions, number in _ACL_ENTRY.iter_unpack(acl[len(_ACL_HEADER) :])
        if tag not in _ACL_NAMED_TAGS or number < ID_COUNT
    )
    return os.fsdecode(acl[: len(_ACL_HEADER)] + b"".join(kept))


def is_portable_xattr(name: str) -> bool:
    """Return whether an extended attribute belongs to its file, and not to the host or to overlayfs."""
    if name.startswith("user."):
        return not name.startswith("user.overlay.")
    return name in ("security.capability", *_ACL_XATTRS)


def encode_xattr_name(name: str) -> str:
    """Return the key of an extended attribute's tar header, escaped as GNU tar does it."""
    escaped = re.sub(rb"[%=\x80-\xff]", lambda match: b"%%%02X" % match[0][0], os.fsencode(name))
    return _XATTR_PREFIX + escaped.decode()


def _decode_xattr_name(key: str) -> str:
    escaped = os.fsencode(key[len(_XATTR_PREFIX) :])
    return os.fsdecode(
        re.sub(rb"%([0-9A-F]{2})", lambda match: bytes([int(match[1], 16)]), escaped)
    )


def _read_xattrs(entry: tarfile.TarInfo) -> dict[str, bytes]:
    return {
        name: os.fsencode(value)
        for key, value in entry.pax_headers.items()
        if key.startswith(_XATTR_PREFIX) and is_portable_xattr(name := _decode_xattr_name(key))
    }


def _measure_xattrs(xattrs: dict[str, bytes]) -> int:
    """Return about how many bytes they take on disk, in blocks that a file's size does not include."""
    return sum(_XATTR_HEADER_BYTES + len(name) + len(value) for name, value in xattrs.items())


def _set_xattr(path: str, entry: tarfile.TarInfo, name: str, value: bytes) -> None:
    """Set an extended attribute. Raises OSError, with one of ``_LAYER_ERRNOS`` if no file system would."""
    subject = f"the attribute {_quote(name)} of {_quote(entry.name)}"
    # Linux refuses these with errors that a machine can cause too. See xattr(7) and acl(5).
    if (
        (name.startswith("user.") and entry.isfifo())
        or (name == _DEFAULT_ACL_XATTR and value and not entry.isdir())
        or (name in _ACL_XATTRS and value and not value.startswith(_ACL_HEADER))
    ):
        raise OSError(errno.EINVAL, f"{subject} is not valid")

    try:
        os.setxattr(path, name, value)
    except OSError as error:
        # ext4 has one block for all attributes of a file. More free space would not help.
        is_too_large = _measure_xattrs(_read_xattrs(entry)) > _BLOCK_BYTES // 2
        if error.errno == errno.ENOSPC and is_too_large:
            reason = f"{subject} is too large for the executor's file system"
            raise OSError(errno.EOPNOTSUPP, reason) from error
        raise OSError(error.errno, f"{subject} cannot be set: {error.strerror}") from error


def restore_attributes(path: str, entry: tarfile.TarInfo) -> None:
    """Give a file the owner, mode, extended attributes and time of an archive's entry. Raises OSError."""
    # The owner comes first, because changing it clears setuid bits and capabilities.
    try:
        os.lchown(path, entry.uid, entry.gid)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        raise OSError(
            error.errno,
            f"{_quote(entry.name)} belongs to {entry.uid}:{entry.gid}, and this executor's range of "
            "ids is too small for that. Use ids below 2000, or an executor with 65,536 ids",
        ) from error
    if not entry.issym():
        # It may have attributes from an earlier layer, or from its directory's default ACL.
        for name in filter(is_portable_xattr, os.listxattr(path)):
            os.removexattr(path, name)
        for name, value in _read_xattrs(entry).items():
            _set_xattr(path, entry, name, value)
        os.chmod(path, entry.mode & 0o7777)
    mtime_ns = int(entry.pax_headers.get(MTIME_HEADER, 1e9 * max(0, min(entry.mtime, _MAX_MTIME))))
    os.utime(path, ns=(mtime_ns, mtime_ns), follow_symlinks=False)


def unpack(archive: str, usage: _Usage, root_stack: Sequence[str], action: str) -> None:
    """Unpack the archive into ``root_stack[0]``. Raises BadLayer or OSError."""
    os.umask(0)
    os.makedirs(root_stack[0], 0o755, exist_ok=True)
    layer_type = _ContainerLayer if action == "container" else _Layer
    layer = layer_type([*map(os.path.realpath, root_stack)], usage, is_image=action != "packages")
    for entry, tar in _read_entries(archive):
        layer.apply(entry, tar)
    layer.finish()


def has_used_up_memory(max_bytes: int) -> bool:
    """Return whether this process's own limit, and not the machine, explains a MemoryError."""
    return 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss > max_bytes // 2


def main(action: str, archive: str, limits: str, *root_stack: str) -> tuple[int, str]:
    """Return the exit code and the output. Raises OSError or MemoryError for a fault of the machine."""
    usage = _Usage(LayerLimits(*map(int, limits.split(","))), archive)
    try:
        if action == "measure":
            measure(archive, usage)
        else:
            unpack(archive, usage, root_stack, action)
    except _OverBudget:
        return EXIT_OVER_BUDGET, f"{usage.bytes} {usage.inodes}"
    except BadLayer as error:
        return EXIT_BAD_ARCHIVE, str(error)
    except gzip.BadGzipFile as error:
        return EXIT_BAD_ARCHIVE, f"it is damaged ({error})"
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            return EXIT_NO_SPACE, str(error.strerror)
        if error.errno not in _LAYER_ERRNOS:
            raise
        return EXIT_BAD_ARCHIVE, f"its files cannot be created ({error.strerror})"
    except MemoryError:
        if not has_used_up_memory(MAX_MEMORY_BYTES):
            raise
        return EXIT_BAD_ARCHIVE, "it has too many directories"
    except Exception as error:  # noqa: BLE001 - absurd headers make tarfile raise nearly anything
        return EXIT_BAD_ARCHIVE, f"it is not a tar archive, or is damaged ({error})"
    return 0, f"{usage.bytes} {usage.inodes}"


if __name__ == "__main__":
    exit_code, output = main(*sys.argv[1:])
    sys.stdout.write(output[:_MAX_OUTPUT_CHARS])
    sys.exit(exit_code)
