"""The choice of a backend and sandboxes without namespaces, where it takes root to show them."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.ports.sandbox import Mount
from accord.sandbox.accounting import cgroup
from accord.sandbox.guest import attacks
from accord.sandbox.launch import backends
from accord.sandbox.linux import LinuxSandbox
from tests.integration.sandbox import test_backends
from tests.integration.sandbox.test_backends import make, needs_landlock, reached
from tests.support import ordinary
from tests.support.suites.sandbox_suite import DISK, bash, opened, python
from tests.support.uids import FIRST_UID

no_user_namespaces = test_backends.no_user_namespaces
scratch = test_backends.scratch
needs_root = pytest.mark.skipif(not backends.may_mount(), reason="it takes root that may mount")


@needs_root
def test_root_needs_no_user_namespaces(no_user_namespaces):
    isolation, kind, missed = reached()
    assert (kind, list(missed)) == ("bwrap-root", ["bwrap"])
    assert isolation.level.startswith("bwrap+")
    assert "share the user namespace of root" in isolation.why


@needs_root
def test_boxes_have_their_folders_where_every_user_may_make_some(scratch):
    scratch.chmod(0o755)
    with pytest.raises(SandboxError, match="chmod 1777"):
        make(kind="unsafe-none", scratch=str(scratch))


CONTAINER = f"""
import json, os
os.setgroups([])
os.setresgid(*[{FIRST_UID}] * 3)
os.setresuid(*[{FIRST_UID}] * 3)
from accord.sandbox.linux import LinuxSandbox
from accord.clock import SystemClock
from accord.config import SandboxSettings
from tests.support.suites.sandbox_suite import bash, opened
made = LinuxSandbox(SandboxSettings(kind="landlock"), SystemClock())
with opened(made) as box:
    ended = bash(box, "for n in 1 2 3 4 5; do sleep 0.1 & done; wait; echo done", processes=8)
made.close()
print(json.dumps([ended.out.decode(), ended.err.decode()]))
"""


@needs_landlock
@needs_root
def test_processes_of_the_same_uid_in_another_container_do_not_count():
    script = (
        "import threading as t; [t.Thread(target=input).start() for _ in range(200)]; print('up')"
    )
    container = ("unshare", "--pid", "--fork", "--mount-proc")
    with (
        ordinary.installed() as folder,
        subprocess.Popen(
            [ordinary.python(), "-uc", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            user=FIRST_UID,
        ) as neighbour,
    ):
        assert neighbour.stdout is not None
        assert neighbour.stdout.readline() == b"up\n"
        assert ordinary.run(folder, CONTAINER, None, under=container) == ["done\n", ""]
        neighbour.kill()


@needs_landlock
@needs_root
def test_programs_change_no_file_of_their_uid_that_they_may_only_read(scratch):
    """As it is with all toolchains and libraries of an ordinary user who runs the executor."""
    kept = scratch / "kept"
    kept.write_text("precious")
    os.utime(kept, (5, 5))
    os.chown(kept, FIRST_UID, FIRST_UID)
    program = f"""
import os
for path in ("own", {str(kept)!r}):
    if path == "own": open(path, "w").close()
    fd = os.open(path, os.O_RDONLY)
    for call in (lambda: os.fchmod(fd, 0o700), lambda: os.utime(fd, (7, 7)), lambda: os.chown(fd, -1, -1),
                 lambda: os.setxattr(fd, "user.x", b"x")):
        try: print(call())
        except OSError as error: print(error.errno)
    print(oct(os.fstat(fd).st_mode), os.fstat(fd).st_mtime)
"""
    made = make(kind="landlock")
    try:
        box = made.open(0, DISK, [Mount(source=str(scratch))])
        said = python(box, program).out.decode().split("\n")
        box.close()
    finally:
        made.close()
        about = kept.stat()
        kept.unlink()
    assert said[:5] == ["None", "None", "1", "22", "0o100700 7.0"]
    assert said[5:10] == ["1", "1", "1", "22", "0o100644 5.0"]
    assert (about.st_mode, about.st_mtime) == (0o100644, 5)


@pytest.mark.skipif(os.geteuid() != 0, reason="an ordinary user has no control groups here")
def test_without_the_controller_for_it_processors_are_not_shared_and_it_says_so():
    mounts = Path("/proc/self/mounts").read_text()
    without = "\n".join(
        line for line in mounts.splitlines() if "cpu" not in line.split(" ")[3].split(",")
    )
    own = Path("/proc/self/cgroup").read_text()
    try:
        groups = cgroup.CgroupV1(SystemClock(), without, own)
    except cgroup.Unusable as error:
        pytest.skip(str(error))
    assert "different shares of the CPU" in groups.why
    assert len(groups._bases) == 3


@pytest.fixture
def real_version2(monkeypatch):
    """The real thing as far as it goes where its controllers are elsewhere: groups, their processes,
    processor time and the kill are the kernel's; limits of memory and processes are left out.
    """
    mount = cgroup._mounted("cgroup2", "", Path("/proc/self/mounts").read_text())
    if mount is None or not cgroup._writable(mount):
        pytest.skip("no group of version 2 can be made here")
    write, read = cgroup._Group.write, cgroup._Group._read

    def written(group, name, value):
        if name.startswith("cgroup.") or (group.path / name).exists():
            write(group, name, value)

    def seen(group, name):
        there = name != "memory.stat" or (group.path / name).exists()
        return read(group, name) if there else b"anon 0\nshmem 0\n"

    monkeypatch.delitem(attacks.ATTACKS, "start more processes than it may")
    monkeypatch.setattr(cgroup, "_v2_base", lambda _: mount)
    monkeypatch.setattr(cgroup._Group, "write", written)
    monkeypatch.setattr(cgroup._Group, "_read", seen)
    return mount


def test_a_command_runs_in_a_real_group_of_version_2(real_version2, monkeypatch):
    accounting = cgroup.CgroupV2(SystemClock(), real_version2)
    monkeypatch.setattr("accord.sandbox.linux.choose_accounting", lambda *_: accounting)
    groups: set[str] = set()
    made = LinuxSandbox(SandboxSettings(kind="bwrap"), SystemClock(), FIRST_UID)
    attach = cgroup._V2Meter.attach

    def attached(meter, pid):
        attach(meter, pid)
        groups.update(
            line for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines() if "::" in line
        )

    monkeypatch.setattr(cgroup._V2Meter, "attach", attached)
    try:
        with opened(made) as box:
            ran = python(box, "import os; os.fork()\nwhile True: pass", cpu=0.4).ran
            assert bash(box, "echo few", open_files=8).out == b"few\n"
        assert (ran.limit, made.isolation().level) == ("cpu", "bwrap+cgv2")
        assert 0.4 <= ran.cpu_time < 4.0
        assert len(groups) == 3  # the self-test's, and these two
    finally:
        made.close()
    assert list(real_version2.glob(f"accord-{cgroup.owner_name()}-*")) == []


def test_what_a_killed_executor_left_in_version_2_is_killed_at_once(real_version2):
    namespace = cgroup.owner_name().split("-")[0]
    left = real_version2 / f"accord-{namespace}-1-1-0-0"  # pid 1 did not start at tick 1
    left.mkdir()
    process = subprocess.Popen(["sleep", "60"])
    (left / "cgroup.procs").write_text(str(process.pid))
    cgroup.CgroupV2(SystemClock(), real_version2)
    assert process.wait(10) == -9
    assert not left.exists()


_NEIGHBOUR = """
import os, sys, threading
os.setresuid(*3 * [int(sys.argv[1])])
for _ in range(50):
    threading.Thread(target=threading.Event().wait, daemon=True).start()
print("there", flush=True)
sys.stdin.read()
"""


_COUNT = """
import os, sys
from accord.sandbox.guest import landlock_init
os.setresuid(*3 * [int(sys.argv[1])])
print(landlock_init._threads_of(os.getuid()))
"""


@needs_root
def test_a_program_may_fork_although_its_uid_has_threads_in_another_container():
    uid = "53987"
    neighbour = subprocess.Popen(
        [sys.executable, "-c", _NEIGHBOUR, uid], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    with neighbour:
        assert neighbour.stdout
        assert neighbour.stdout.readline() == b"there\n"
        container = ["unshare", "--pid", "--fork", "--mount-proc"]
        argv = [*container, sys.executable, "-c", _COUNT, uid]
        counted = int(subprocess.run(argv, capture_output=True, check=True).stdout)
    assert 52 <= counted < 70
