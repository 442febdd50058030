"""Large working directories are on the disk, bounded, and deleted."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from accord.config import SandboxSettings
from accord.core.model.errors import Starved
from accord.core.model.limits import MIB
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.requirements import require
from tests.support.suites.sandbox_suite import bash

DISK_BYTES = 20 * MIB
WRITE = f"head -c {DISK_BYTES} /dev/zero"
HIDE_FILES = """
import signal, socket, tempfile
sender, receiver = socket.socketpair()
for _ in range(30):
    with tempfile.TemporaryFile() as file:
        file.write(bytes(1 << 20))
        socket.send_fds(sender, [b"x"], [file.fileno()])
signal.pause()
"""


@pytest.fixture(params=[False, True], ids=["directory", "volume"])
def has_volume(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    if request.param:
        require("loop devices", "mkfs.ext4")
    else:
        monkeypatch.setattr("accord.sandbox.scratch.can_mount", lambda: False)
    return bool(request.param)


@pytest.fixture
def provider(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_volume: bool
) -> Iterator[LinuxSandboxProvider]:
    monkeypatch.setattr("accord.sandbox.linux.MAX_IN_MEMORY_DISK_BYTES", DISK_BYTES - 1)
    monkeypatch.setattr("accord.sandbox.handle.MAX_IN_MEMORY_DISK_BYTES", DISK_BYTES - 1)
    monkeypatch.setattr("accord.sandbox.scratch._METADATA_DIVISOR", 100)
    (tmp_path / "scratch/tasks" / "left by a crash").mkdir(parents=True)
    with closing(
        LinuxSandboxProvider(
            SandboxSettings(), SystemClock(), temp_dir=tmp_path, reuse_self_test=True
        )
    ) as provider:
        if not provider.measure_disk_space():
            pytest.skip("The temporary directory is not on a disk that sandboxes can use.")
        (tmp_path / "scratch").chmod(0o700)  # as any command that opens the data directory does
        yield provider
        assert list((tmp_path / "scratch/tasks").iterdir()) == []


def test_files_up_to_the_limit_go_to_the_disk(
    provider: LinuxSandboxProvider, tmp_path: Path, has_volume: bool
) -> None:
    with closing(provider.open(0, DISK_BYTES, user="ann")) as sandbox:
        script = f"cp /bin/true t && ./t && rm t && {WRITE} > a && mkdir -m 0 b"
        ran = bash(sandbox, script, disk=DISK_BYTES, file=DISK_BYTES).ran
        assert (ran.exit_code, ran.limit) == (0, None)
        provider.remove_stale()
        sizes = [path.stat().st_size for path in tmp_path.glob("**/box/a")]
        assert sizes == ([] if has_volume else [DISK_BYTES])


def test_only_a_volume_allows_reserving_space(
    provider: LinuxSandboxProvider, has_volume: bool
) -> None:
    with closing(provider.open(0, DISK_BYTES)) as sandbox:
        ran = bash(sandbox, "fallocate -l 1M a", disk=DISK_BYTES).ran
    assert (ran.exit_code == 0) == has_volume


@pytest.mark.parametrize("has_volume", [True], indirect=True)
def test_no_file_can_be_hidden_in_a_volume(provider: LinuxSandboxProvider) -> None:
    with closing(provider.open(0, DISK_BYTES)) as sandbox:
        ran = bash(sandbox, f"python3 -c '{HIDE_FILES}'", disk=DISK_BYTES, wall=30).ran
    assert ran.limit == "disk"


@pytest.mark.parametrize(
    "script",
    [
        f"{WRITE} > a; {WRITE} > /tmp/b",
        f"exec 3> a 4> b; rm a b; {WRITE} >&3; {WRITE} >&4; sleep 60",
        f"mkdir d; exec 3> d/a 4> d/b; chmod 0 d; {WRITE} >&3; {WRITE} >&4; sleep 60",
        f"chmod 755 ..; {WRITE} > ../a; {WRITE} > ../b",
        "touch {1..6000}",
    ],
    ids=["exits", "deleted", "locked", "parent", "empty files"],
)
def test_exceeding_the_limit_is_reported(provider: LinuxSandboxProvider, script: str) -> None:
    with closing(provider.open(0, DISK_BYTES)) as sandbox:
        ran = bash(sandbox, script, disk=DISK_BYTES, file=2 * DISK_BYTES, wall=30).ran
    assert (ran.limit, ran.wall_time < 30) == ("disk", True)


def test_disk_that_others_have_filled_gives_no_verdict(
    provider: LinuxSandboxProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accord.sandbox.disk_budget._RESERVE_FACTOR", 1 << 30)
    with closing(provider.open(0, DISK_BYTES)) as sandbox, pytest.raises(Starved, match="disk"):
        bash(sandbox, f"{WRITE} > a; sleep 60", disk=DISK_BYTES, file=DISK_BYTES, wall=30)
