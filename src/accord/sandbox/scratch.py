"""Large working directories, which are on the executor's disk instead of in memory.

The sandbox provider uses them for tasks with a high disk limit. The scheduler reserves the space. If the
executor can create volumes, each directory is one, and the kernel counts and bounds it. Otherwise a
``DiskBudget`` measures it periodically. Directories cannot share that object, because each running task is
supervised by a separate process.
"""

from __future__ import annotations

import fcntl
import functools
import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from accord.core.model.errors import Starved
from accord.ports.clock import Clock
from accord.sandbox.accounting.disk import (
    DiskMeter,
    DiskUsage,
    WalkingDiskMeter,
    usage_from_statvfs,
)
from accord.sandbox.disk_budget import BoundedDirectory, DiskBudget, Measurement, count_spare_bytes
from accord.sandbox.guest.file_trees import MIN_ENTRY_BYTES, DeletedFiles, measure_tree
from accord.sandbox.uids import can_mount
from accord.sandbox.volume import Volume, can_create_volumes
from accord.system import disk, proc_self

FILES_DIR_NAME = "files"
FULL_DISK_MESSAGE = "The executor's disk was almost full. Free some space."
_LOCAL_FILE_SYSTEMS = frozenset({"btrfs", "ext3", "ext4", "f2fs", "xfs"})
"""These file systems are not in memory, and can hold the upper layer of an image."""
_MIN_FREE_BYTES = 2 << 30
"""The free disk space that an executor needs at startup to put working directories on the disk.

With less, it keeps them in memory, so that it can still run tasks with a high disk limit.
"""
_METADATA_DIVISOR = 1000
"""A directory may exceed its limit by 1/N.

This allows for the file system's own blocks, so that a file as large as the limit still fits.
"""


def count_task_bytes(directory: Path) -> int:
    """Return how many bytes tasks may still write to this disk.

    An extra reserve is subtracted, so that on a full disk tasks are stopped before workspaces are. Unlike
    a workspace, a task can be run again.
    """
    space = disk.measure(directory)
    return max(0, int(count_spare_bytes(space)) - space.reserve())


def is_usable_disk(directory: Path) -> bool:
    """Return whether a directory is on a local disk with room, from which programs can be executed."""
    if os.statvfs(directory).f_flag & os.ST_NOEXEC:
        return False
    with _open_directory(directory) as fd:
        fields = Path(f"/proc/self/fdinfo/{fd}").read_text(encoding="ascii").split()
    mount_id = fields[fields.index("mnt_id:") + 1]
    for line in proc_self.read_rows("mountinfo"):
        if line.split()[0] == mount_id:
            is_local = line.partition(" - ")[2].split()[0] in _LOCAL_FILE_SYSTEMS
            return is_local and count_task_bytes(directory) >= _MIN_FREE_BYTES
    return False


class ScratchSpace:
    """The parent of an executor's large working directories. All its processes share it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.mkdir(parents=True, exist_ok=True)
        path.chmod(0o711)  # bubblewrap passes through it with the uid of a slot

    def count_free_bytes(self) -> int:
        return count_task_bytes(self.path)

    @functools.cached_property
    def has_volumes(self) -> bool:
        """Whether each directory can be a volume. Raises OSError if that is not known yet."""
        return can_mount() and can_create_volumes(self.path)

    def create_directory(self, uid: int) -> ScratchDirectory:
        """Return a new directory that only this uid can reach. Raises OSError."""
        with _open_directory(self.path) as fd:
            # This keeps ``remove_stale`` from deleting the new directory before it is locked.
            fcntl.flock(fd, fcntl.LOCK_SH)
            return ScratchDirectory(Path(tempfile.mkdtemp(dir=self.path)), uid)

    def remove_stale(self) -> None:
        """Delete the directories of processes that have died."""
        # On NFS, where the lock below would fail, the directory is never used and so always empty.
        if not any(self.path.iterdir()):
            return
        with _open_directory(self.path) as fd:
            fcntl.flock(fd, fcntl.LOCK_EX)
            paths = list(self.path.iterdir())
        for path in paths:
            with suppress(BlockingIOError, FileNotFoundError), _open_directory(path) as fd:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                _delete_tree(path)


class ScratchDirectory:
    """One sandbox's files. They are in ``path``, whose parent is private and is locked while it is in use."""

    def __init__(self, parent: Path, uid: int) -> None:
        self.path = parent / FILES_DIR_NAME
        self.path.mkdir()
        if uid != os.geteuid():
            for path in (self.path, parent):
                os.chown(path, uid, uid)
        self._lock_fd = os.open(parent, os.O_RDONLY | os.O_DIRECTORY)
        fcntl.flock(self._lock_fd, fcntl.LOCK_EX)

    def delete(self) -> None:
        _delete_tree(self.path.parent)
        os.close(self._lock_fd)


class ScratchMeter(DiskMeter):
    """Measures a ``ScratchDirectory`` in the background, so that the other limits are enforced meanwhile."""

    in_memory = False
    is_on_data_disk = True

    def __init__(
        self, directory: ScratchDirectory, max_bytes: int, init_pid: int, clock: Clock
    ) -> None:
        self._directory = directory
        self._init_pid = init_pid
        self._metadata_bytes = max_bytes // _METADATA_DIVISOR
        # ``evict`` does nothing, because the caller of ``measure`` stops the sandbox itself.
        self._bounded = BoundedDirectory(
            user="", max_bytes=max_bytes, measure=self._measure_files, evict=lambda _: None
        )
        self._budget = DiskBudget(directory.path.parent, clock)
        self._budget.add(self._bounded)

    def measure(self, roots: Sequence[int], *, fresh: bool) -> Sequence[DiskUsage]:
        """Return the usage of the sandbox's directories.

        Raises Starved if the disk is almost full although the program is within its limit.
        """
        bounded = self._bounded
        if fresh:
            used_bytes = self._measure_files().used_bytes
        else:
            bounded.may_have_changed = True
            self._budget.enforce()
            used_bytes = bounded.used_bytes
        # A full disk stops the run even if the program seems to use little space: it may be hiding
        # files, or its writes may have failed.
        must_stop = bounded.is_evicted or not count_task_bytes(self._directory.path)
        if must_stop and max(used_bytes, bounded.used_bytes) <= bounded.max_bytes:
            raise Starved(FULL_DISK_MESSAGE)
        shared_memory = usage_from_statvfs(os.fstatvfs(roots[2]))
        return [DiskUsage(used_bytes, 0), DiskUsage(0, 0), shared_memory]

    def _measure_files(self) -> Measurement:
        max_bytes = self._bounded.max_bytes + self._metadata_bytes
        measurement = Measurement(0)
        with suppress(OSError):  # the sandbox has just ended
            deleted = DeletedFiles(f"/proc/{self._init_pid}/root/proc")
            measurement = Measurement(deleted.disk_bytes, deleted.is_incomplete)
        try:
            used_bytes = (
                measure_tree(str(self._directory.path), max_bytes)[0] + measurement.used_bytes
            )
        except OSError:  # a program with our own uid has locked a directory, or has nested too many
            with _open_directory(self._directory.path.parent) as fd:
                walker = WalkingDiskMeter(self._init_pid, max_bytes, in_memory=False)
                (usage,) = walker.measure([fd], fresh=True)
            used_bytes = max(usage.used_bytes, usage.file_count * MIN_ENTRY_BYTES)
            if usage.full:
                used_bytes = max_bytes + 1
        return Measurement(max(0, used_bytes - self._metadata_bytes), measurement.is_incomplete)

    def close(self) -> None:
        self._directory.delete()


class VolumeMeter(DiskMeter):
    """A new volume with the directory ``FILES_DIR_NAME`` for a uid. Creating it raises OSError."""

    in_memory = False
    is_on_data_disk = True

    def __init__(self, scratch: ScratchSpace, uid: int, max_bytes: int) -> None:
        self._scratch = scratch
        self._max_bytes = max_bytes
        self._volume = Volume(scratch.path, max_bytes)
        self.mount_fd = self._volume.mount_fd
        self._files_dir = self._volume.path / FILES_DIR_NAME
        self._files_dir.mkdir()
        os.chown(self._files_dir, uid, uid)

    def measure(self, roots: Sequence[int], *, fresh: bool) -> Sequence[DiskUsage]:  # noqa: ARG002 - it always is
        """Return the usage of the sandbox's directories.

        Raises Starved if the disk is almost full although the program is within its limit.
        """
        measurement = self._volume.measure()
        used_bytes = max(0, measurement.used_bytes - self._max_bytes // _METADATA_DIVISOR)
        is_short = self._scratch.count_free_bytes() <= measurement.unwritten_bytes
        if used_bytes <= self._max_bytes and (is_short or self._volume.is_damaged()):
            raise Starved(FULL_DISK_MESSAGE)
        shared_memory = usage_from_statvfs(os.fstatvfs(roots[2]))
        return [DiskUsage(used_bytes, 0), DiskUsage(0, 0), shared_memory]

    def close(self) -> None:
        _delete_tree(self._files_dir)
        self._volume.close()


@contextmanager
def _open_directory(path: Path) -> Iterator[int]:
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield fd
    finally:
        os.close(fd)


def _delete_tree(path: Path) -> None:
    """Delete files that a sandbox has left. Coreutils follow no link, and cope with any depth."""
    remove = ["rm", "-rf", "--", str(path)]
    if subprocess.run(remove, check=False, stderr=subprocess.DEVNULL).returncode:
        for argv in (["chmod", "-R", "u+rwX", "--", str(path)], remove):
            subprocess.run(argv, check=False)
