"""The layers of containers' images, which keep their owners."""

from __future__ import annotations

import gzip
import os
import stat
import struct
import tarfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from accord.config import SandboxSettings
from accord.executor.cache.unpacking import ARCHIVE_NAME, FILES_NAME, BadEnvironment, Unpacker
from accord.executor.containers import ContainerLayers, create_runtime
from accord.executor.stopping import Stopped
from accord.sandbox.container.id_ranges import find_id_range
from accord.sandbox.guest.unpack_layer import SPARE_ID, LayerLimits
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.images import entry, hard_link, make_tar
from tests.support.uids import FIRST_UID
from tests.support.waiting import poll_until

pytestmark = pytest.mark.requires("root", "uid range")


class Staging:
    """Unpacks one layer."""

    def __init__(self, provider: LinuxSandboxProvider, directory: Path) -> None:
        ids = find_id_range()
        self.runtime = create_runtime(provider, ids, directory / "sandboxes", SystemClock())
        self.unpacker = Unpacker("test", provider, 600, threading.Event(), "ann")
        self.path = directory / "staging"
        self.path.mkdir()
        self.path.chmod(0o777)
        self.files = self.path / FILES_NAME

    def unpack(self, archive: bytes) -> int:
        (self.path / ARCHIVE_NAME).write_bytes(archive)
        layers = ContainerLayers(self.runtime)
        return layers.unpack(self.unpacker, self.path, LayerLimits(1 << 30), ()).size

    def describe(self, name: str) -> tuple[int, int, int]:
        """Return a file's uid, gid and mode, as a container sees them."""
        status = (self.files / name).lstat()
        uid = status.st_uid - self.runtime.ids.first_uid
        return uid, status.st_gid - self.runtime.ids.first_gid, stat.S_IMODE(status.st_mode)


@pytest.fixture(scope="module")
def provider() -> Iterator[LinuxSandboxProvider]:
    with closing(LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)) as created:
        created.isolation()
        yield created


@pytest.fixture
def staging(provider: LinuxSandboxProvider, tmp_path: Path) -> Iterator[Staging]:
    created = Staging(provider, tmp_path)
    with closing(created.runtime):
        yield created
        created.runtime.delete(created.path)


def test_large_ids_become_the_spare_id_and_their_files_lose_setuid(staging: Staging) -> None:
    link = hard_link("link", "owner")
    link[0].mode = 0o6755
    layer = [
        entry("owner", uid=65_536, gid=5, mode=0o6755),
        link,
        entry("group", uid=5, gid=197_121, mode=0o6755),
        entry("directory/", uid=(1 << 32) - 1, gid=-2, mode=0o2775),
        entry("small", uid=65_534, gid=50_000, mode=0o6755),
    ]
    staging.unpack(make_tar(layer))
    assert staging.describe("owner") == staging.describe("link") == (SPARE_ID, 5, 0o755)
    assert staging.describe("group") == (5, SPARE_ID, 0o755)
    assert staging.describe("directory") == (SPARE_ID, SPARE_ID, 0o2775)
    assert staging.describe("small") == (65_534, 50_000, 0o6755)


def test_an_acl_loses_only_its_entries_for_large_ids(staging: Staging) -> None:
    def pack_acl(*uids: int) -> bytes:
        entries = [(1, -1), *((2, uid) for uid in uids), (4, -1), (16, -1), (32, -1)]
        return b"\2\0\0\0" + b"".join(struct.pack("<HHi", tag, 4, uid) for tag, uid in entries)

    name = "system.posix_acl_access"
    headers = {f"SCHILY.xattr.{name}": os.fsdecode(pack_acl(5, 197_609))}
    staging.unpack(make_tar([entry("file", mode=0o444, pax_headers=headers)]))
    assert os.getxattr(staging.files / "file", name) == pack_acl(staging.runtime.ids.first_uid + 5)


def test_a_stop_ends_the_unpacking_of_a_layer(staging: Staging) -> None:
    header, records = entry("header", b"6 a=b\n" * 100 * tarfile.BLOCKSIZE, type=tarfile.XHDTYPE)
    slow = gzip.compress(header.tobuf() + records + tarfile.TarInfo("first").tobuf()) * 200
    with ThreadPoolExecutor() as pool:
        unpacking = pool.submit(staging.unpack, slow + gzip.compress(make_tar([entry("last")])))
        poll_until((staging.files / "first").exists)
        staging.unpacker.stop.set()
        assert isinstance(unpacking.exception(), Stopped)
    assert not (staging.files / "last").exists()


def test_a_layer_is_unpacked_in_a_cpu_share_that_its_users_containers_cannot_use(
    staging: Staging,
) -> None:
    with staging.runtime.join_group("ann") as group:
        assert group.cgroup
        assert group.images_cgroup
        staging.unpack(make_tar([entry("file")]))

        assert group.images_cgroup.read_cpu_seconds() > 0
        assert group.cgroup.read_cpu_seconds() == 0


@pytest.mark.parametrize(
    ("name", "value", "file_type"),
    [
        ("user.a", "1", tarfile.FIFOTYPE),
        ("user.", "1", tarfile.REGTYPE),
        ("user." + "n" * 300, "1", tarfile.REGTYPE),
        ("user.a", "1" * 70_000, tarfile.REGTYPE),
        ("security.capability", "wrong", tarfile.REGTYPE),
        ("system.posix_acl_access", "\7\0\0\0", tarfile.REGTYPE),
        ("system.posix_acl_default", "\2\0\0\0\1\0\4\0\0\0\0\0", tarfile.REGTYPE),
    ],
    ids=["on a pipe", "no name", "long name", "large", "capability", "ACL", "default ACL"],
)
def test_an_attribute_that_no_file_system_accepts_is_the_layers_fault(
    staging: Staging, name: str, value: str, file_type: bytes
) -> None:
    layer = [entry("file", type=file_type, pax_headers={f"SCHILY.xattr.{name}": value})]
    with pytest.raises(BadEnvironment, match=r"the attribute .* of 'file'"):
        staging.unpack(make_tar(layer))


def test_extended_attributes_count_toward_a_layers_size(staging: Staging) -> None:
    layer = [
        entry(f"file{number}", b"1", pax_headers={"SCHILY.xattr.user.a": f"{number:3000}"})
        for number in range(20)
    ]
    size = staging.unpack(make_tar(layer))
    assert size >= sum(path.stat().st_blocks * 512 for path in staging.files.iterdir())
