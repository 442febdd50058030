"""The layers of containers' images, which keep their owners."""

from __future__ import annotations

import os
import stat
import struct
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.model.errors import Invalid
from accord.executor.cache.unpacking import ARCHIVE_NAME, FILES_NAME, Unpacker
from accord.executor.containers import ContainerLayers, create_runtime
from accord.sandbox.container.id_ranges import find_id_range
from accord.sandbox.guest.container.id_map import MIN_ID_COUNT, list_id_blocks
from accord.sandbox.guest.unpack_layer import SPARE_ID
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.images import entry, hard_link, make_tar
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.requires("uid range")

IDS = [number for block in list_id_blocks(MIN_ID_COUNT) for number in block]


class Staging:
    """Unpacks one layer with the smallest range of ids."""

    def __init__(self, provider: LinuxSandboxProvider, directory: Path) -> None:
        ids = msgspec.structs.replace(find_id_range(), count=MIN_ID_COUNT)
        self.runtime = create_runtime(provider, ids, directory / "sandboxes", SystemClock())
        self.unpacker = Unpacker("test", provider, 600, threading.Event(), "ann")
        self.path = directory / "staging"
        self.path.mkdir()
        self.path.chmod(0o777)
        self.files = self.path / FILES_NAME

    def unpack(self, archive: bytes) -> None:
        (self.path / ARCHIVE_NAME).write_bytes(archive)
        ContainerLayers(self.runtime).unpack(self.unpacker, self.path, 1 << 30, (), 1 << 30)

    def describe(self, name: str) -> tuple[int, int, int]:
        """Return a file's uid, gid and mode, as a container sees them."""
        status = (self.files / name).lstat()
        uid = IDS[status.st_uid - self.runtime.ids.first_uid]
        return uid, IDS[status.st_gid - self.runtime.ids.first_gid], stat.S_IMODE(status.st_mode)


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
        entry("small", uid=65_534, gid=1999, mode=0o6755),
    ]
    staging.unpack(make_tar(layer))
    assert staging.describe("owner") == staging.describe("link") == (SPARE_ID, 5, 0o755)
    assert staging.describe("group") == (5, SPARE_ID, 0o755)
    assert staging.describe("directory") == (SPARE_ID, SPARE_ID, 0o2775)
    assert staging.describe("small") == (65_534, 1999, 0o6755)


def test_a_smaller_id_that_the_executor_lacks_is_not_replaced(staging: Staging) -> None:
    with pytest.raises(Invalid, match="range of ids is too small"):
        staging.unpack(make_tar([entry("file", uid=50_000, gid=197_121)]))


def test_an_acl_loses_only_its_entries_for_large_ids(staging: Staging) -> None:
    def pack_acl(*uids: int) -> bytes:
        entries = [(1, -1), *((2, uid) for uid in uids), (4, -1), (16, -1), (32, -1)]
        return b"\2\0\0\0" + b"".join(struct.pack("<HHi", tag, 4, uid) for tag, uid in entries)

    name = "system.posix_acl_access"
    headers = {f"SCHILY.xattr.{name}": os.fsdecode(pack_acl(5, 197_609))}
    staging.unpack(make_tar([entry("file", mode=0o444, pax_headers=headers)]))
    assert os.getxattr(staging.files / "file", name) == pack_acl(staging.runtime.ids.first_uid + 5)
