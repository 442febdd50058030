"""Gives a sandbox a file system of its own, so that the kernel counts and bounds what it writes.

Each volume is formatted as ext4 in a sparse backing file, and mounted through a loop device. The backing
file has no name, and the mount is not attached to any directory of the host. The kernel therefore frees the
volume when the last process that uses it ends, even after a crash.

This needs root, loop devices and ``mkfs.ext4``. Sandboxes never get access to the backing file or the device.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import functools
import os
import shutil
import stat
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from accord.core.model.limits import MIB
from accord.sandbox.disk_budget import Measurement
from accord.sandbox.guest.file_trees import MIN_ENTRY_BYTES
from accord.system import logs, syscalls
from accord.system.linux_constants import SEEK_DATA, SEEK_HOLE

_BLOCK_BYTES = 4096
_STAT_BLOCK_BYTES = 512
_OVERHEAD_BYTES = 64 * MIB
_MAX_SIZE_BYTES = 1 << 40
_FORMAT_OPTIONS = (
    f"-q -F -T default -m 0 -b {_BLOCK_BYTES} -I 256 -i {2 * MIN_ENTRY_BYTES} "
    "-O ^has_journal,^resize_inode,sparse_super2 -E num_backup_sb=0,lazy_itable_init=1"
)
"""A volume never outlives the machine, so it needs no journal and no spare superblocks."""
_MOUNT_OPTIONS = ("discard", "nobarrier", "noauto_da_alloc", "noinit_itable")
"""With ``discard``, the backing file shrinks when files are deleted. The others avoid needless writes."""
_ROOM_DIVISOR = 32
_MAX_EXCESS_DIVISOR = 4
"""``make_room`` provides 1/32 of the limit at a time, and 1/4 in all."""
_MIN_FREE_BLOCKS = 256
"""ext4 may refuse a write before its last blocks are used."""
_ROOM_INODES = 64
_SPARE_INODES = 2 * _ROOM_INODES

# These constants are from linux/loop.h.
_LOOP_CTL_GET_FREE = 0x4C82
_LOOP_CONFIGURE = 0x4C0A
_LO_FLAGS_AUTOCLEAR = 4
_LO_FLAGS_DIRECT_IO = 16
_LOOP_CONFIG = struct.Struct("II52xI240x")
"""The fields fd, block_size and info.lo_flags of struct loop_config."""

_log = logs.get_logger("sandbox.volume")


class Volume:
    """An empty file system on the disk of ``directory``. Creating it raises OSError.

    It has room for about twice ``max_bytes``, so that a measurement can show that this limit is exceeded.
    After ``limit_writes``, it is full at ``max_bytes`` instead.
    """

    def __init__(self, directory: Path, max_bytes: int) -> None:
        size = min(2 * max_bytes + _OVERHEAD_BYTES, _MAX_SIZE_BYTES)
        self._max_bytes = max_bytes
        self._spare_files: list[str] = []
        """Empty files in the top directory, which hold inodes back for ``make_room``."""
        with contextlib.ExitStack() as stack:
            self._backing_fd = stack.enter_context(tempfile.TemporaryFile(dir=directory)).fileno()
            # The kernel may release the file late, and others would be blamed for its space until then.
            stack.callback(os.ftruncate, self._backing_fd, 0)
            os.ftruncate(self._backing_fd, size)
            for offset, data in _format_file_system(size):
                os.pwrite(self._backing_fd, data, offset)
            with _attach_loop_device(self._backing_fd) as device:
                self.mount_fd = syscalls.create_mount("ext4", str(device), _MOUNT_OPTIONS)
            stack.callback(os.close, self.mount_fd)
            self._counters_dir = Path("/sys/fs/ext4", device.name)
            self._empty_backing_bytes = self._count_backing_bytes()
            self._cleanup = stack.pop_all()

    @property
    def path(self) -> Path:
        """The volume's top directory, for processes that run as root on the host."""
        return Path(f"/proc/{os.getpid()}/fd/{self.mount_fd}")

    @functools.cached_property
    def can_limit_writes(self) -> bool:
        """False if /sys is read-only."""
        return os.access(self._counters_dir / "reserved_clusters", os.W_OK)

    def limit_writes(self) -> None:
        """Make writes beyond ``max_bytes`` fail with ENOSPC. Raises OSError."""
        for number in range(min(_SPARE_INODES, os.statvfs(self.mount_fd).f_ffree)):
            name = f"spare-{number}"
            os.mknod(name, dir_fd=self.mount_fd)
            self._spare_files.append(name)
        self._set_capacity(self._max_bytes)

    def make_room(self) -> None:
        """After ``limit_writes``, let a full volume take a little more. Raises OSError."""
        status = os.statvfs(self.mount_fd)
        used_bytes = (status.f_blocks - status.f_bfree) * _BLOCK_BYTES
        excess_bytes = max(0, used_bytes + self._max_bytes // _ROOM_DIVISOR - self._max_bytes)
        self._set_capacity(
            self._max_bytes + min(excess_bytes, self._max_bytes // _MAX_EXCESS_DIVISOR)
        )
        for _ in range(min(_ROOM_INODES - status.f_ffree, len(self._spare_files))):
            os.unlink(self._spare_files.pop(), dir_fd=self.mount_fd)

    def is_full(self) -> bool:
        """Return whether the volume lacks the blocks or the inodes for a new file."""
        status = os.statvfs(self.mount_fd)
        return status.f_bavail < _MIN_FREE_BLOCKS or not status.f_favail

    def _set_capacity(self, size_bytes: int) -> None:
        # Not even root may use these blocks, but ext4 does, to complete writes that it has accepted.
        blocks = os.statvfs(self.mount_fd).f_blocks - size_bytes // _BLOCK_BYTES
        if blocks > 0:
            (self._counters_dir / "reserved_clusters").write_text(str(blocks))

    def measure(self) -> Measurement:
        """Return the usage, including deleted files that are still in use. This takes constant time."""
        status = os.statvfs(self.mount_fd)
        file_bytes = (status.f_blocks - status.f_bfree) * status.f_frsize
        inode_bytes = (status.f_files - status.f_ffree) * MIN_ENTRY_BYTES
        backing_bytes = self._count_backing_bytes() - self._empty_backing_bytes
        return Measurement(
            max(file_bytes, inode_bytes, backing_bytes),
            unwritten_bytes=max(0, file_bytes - backing_bytes),
        )

    def _count_backing_bytes(self) -> int:
        return os.fstat(self._backing_fd).st_blocks * _STAT_BLOCK_BYTES

    def is_damaged(self) -> bool:
        """Return whether data may have been lost, for example because the host's disk was full.

        Programs get no error in that case, because the kernel writes to the backing file later.
        """
        names = ("warning_count", "errors_count")
        return any(int((self._counters_dir / name).read_bytes()) for name in names)

    def close(self) -> None:
        """Free the volume. Delete its files first, or the kernel writes them out before it does so."""
        self._cleanup.close()


def can_create_volumes(directory: Path) -> bool:
    """Return whether volumes work here, and log a warning if not. Raises OSError if that is not known yet."""
    try:
        Volume(directory, 0).close()
    except OSError as error:
        if error.errno in (errno.EIO, errno.ENOSPC, errno.ENOMEM, errno.EMFILE, errno.ENFILE):
            raise
        _log.warning(
            "Containers and large tasks can hide files from their disk limit. To prevent that, run the "
            "executor as root, with loop devices and mkfs.ext4",
            extra={"action": "no_volumes", "reason": str(error)},
        )
        return False
    return True


@functools.cache
def _format_file_system(size: int) -> list[tuple[int, bytes]]:
    """Return the parts of an empty file system that are not holes, each with its offset."""
    program = shutil.which("mkfs.ext4") or shutil.which("mkfs.ext4", path="/usr/sbin:/sbin")
    if program is None:
        raise OSError("There is no mkfs.ext4. Install the package e2fsprogs")

    with os.fdopen(syscalls.memfd_create("volume"), "wb") as file:
        file.truncate(size)
        fd = file.fileno()
        argv = [program, *_FORMAT_OPTIONS.split(), f"/proc/self/fd/{fd}"]
        result = subprocess.run(argv, pass_fds=[fd], capture_output=True, text=True, check=False)
        if result.returncode:
            raise OSError(f"mkfs.ext4 failed: {result.stderr.strip()}")

        parts: list[tuple[int, bytes]] = []
        end = 0
        while True:
            try:
                start = os.lseek(fd, end, SEEK_DATA)
            except OSError as error:
                if error.errno != errno.ENXIO:  # which means that only a hole is left
                    raise
                return parts
            end = os.lseek(fd, start, SEEK_HOLE)
            parts.append((start, os.pread(fd, end - start, start)))


@contextlib.contextmanager
def _attach_loop_device(backing_fd: int) -> Iterator[Path]:
    """Yield a block device for a file. After the block, the device lasts only while it is mounted."""
    config = _LOOP_CONFIG.pack(backing_fd, _BLOCK_BYTES, _LO_FLAGS_AUTOCLEAR | _LO_FLAGS_DIRECT_IO)
    while True:
        path = _find_free_loop_device()
        with path.open("r+b", buffering=0) as device:
            try:
                fcntl.ioctl(device, _LOOP_CONFIGURE, config)
            except OSError as error:
                if error.errno == errno.EBUSY:  # another thread or process has just taken it
                    continue
                raise
            yield path
            return


def _find_free_loop_device() -> Path:
    with Path("/dev/loop-control").open("rb", buffering=0) as control:
        path = Path(f"/dev/loop{fcntl.ioctl(control, _LOOP_CTL_GET_FREE)}")
    # In a container, /dev has only the devices that existed when the container started.
    major, minor = map(int, Path("/sys/block", path.name, "dev").read_text().split(":"))
    with contextlib.suppress(FileExistsError):
        os.mknod(path, stat.S_IFBLK | 0o600, os.makedev(major, minor))
    return path
