"""A sandbox's own file system, on a host disk of 16 MiB."""

import os
import shutil
import subprocess
from contextlib import closing, suppress

import pytest

from accord.core.model.limits import MIB
from accord.sandbox.volume import Volume
from accord.system import syscalls

pytestmark = pytest.mark.requires("loop devices", "mkfs.ext4")


@pytest.fixture
def host_disk(tmp_path):
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "none", tmp_path], check=True)
    yield tmp_path
    subprocess.run(["umount", "-l", tmp_path], check=True)


def test_the_host_gets_its_space_back(host_disk):
    with closing(Volume(host_disk, 10 << 30)) as volume:
        (volume.path / "file").write_bytes(bytes(8 * MIB))
        assert volume.measure().unwritten_bytes + shutil.disk_usage(host_disk).used >= 8 * MIB
        syscalls.sync_file_system(str(volume.path))
        assert volume.measure().unwritten_bytes < MIB
        (volume.path / "file").unlink()
        assert volume.measure().used_bytes < MIB
        assert shutil.disk_usage(host_disk).used < MIB
    assert not shutil.disk_usage(host_disk).used


def test_the_kernel_bounds_a_volume_that_nobody_measures(host_disk):
    with (
        closing(Volume(host_disk, MIB)) as volume,
        (volume.path / "file").open("wb") as file,
        pytest.raises(OSError, match="No space"),
    ):
        os.posix_fallocate(file.fileno(), 0, 70 * MIB)


def test_data_that_the_host_had_no_room_for_is_noticed(host_disk):
    with closing(Volume(host_disk, 100 * MIB)) as volume:
        assert not volume.is_damaged()
        (volume.path / "file").write_bytes(bytes(20 * MIB))
        with suppress(OSError):
            syscalls.sync_file_system(str(volume.path))
        assert volume.is_damaged()


def test_the_room_for_uploads_is_bounded_and_taken_back(host_disk):
    def fill():
        argv = ["dd", "if=/dev/zero", f"of={volume.path}/file", "bs=4k", "count=2k"]
        assert b"No space" in subprocess.run(argv, capture_output=True, check=False).stderr
        return (volume.path / "file").stat().st_size

    with closing(Volume(host_disk, 4 * MIB)) as volume:
        volume.limit_writes()
        for _ in range(20):
            volume.make_room()
            size = fill()
        assert 4.5 * MIB < size <= 5 * MIB
        (volume.path / "file").unlink()
        volume.make_room()
        assert 3.5 * MIB < fill() <= 4 * MIB
        syscalls.sync_file_system(str(volume.path))
        assert not volume.is_damaged()


def test_a_volume_without_free_inodes_has_room_for_an_upload(host_disk):
    with closing(Volume(host_disk, MIB)) as volume:
        volume.limit_writes()
        for number in range(os.statvfs(volume.path).f_ffree):
            os.mknod(volume.path / str(number))
        volume.make_room()
        (volume.path / "upload").write_text("a test")
