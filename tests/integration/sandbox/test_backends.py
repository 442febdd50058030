"""Which kind of box is taken on which machine, what it says of itself, and how to get a better one."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB
from accord.ports.sandbox import Mount
from accord.sandbox.accounting.procfs import descendants, niceness
from accord.sandbox.diagnose import HostFacts, better_accounting, better_boxes, diagnose, look
from accord.sandbox.launch import backends, landlock
from accord.sandbox.launch.bwrap import BwrapLauncher
from accord.sandbox.linux import LinuxSandbox
from accord.sandbox.pool import gone
from tests.support.suites.sandbox_suite import DISK, bash, opened, python
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(300)

needs_landlock = pytest.mark.skipif(
    landlock.landlock_version() < landlock.OLDEST_LANDLOCK,
    reason="this kernel has no such Landlock",
)


def make(**settings):
    return LinuxSandbox(SandboxSettings(**settings), SystemClock(), FIRST_UID)


def reached(**settings):
    """Level, kind, and the kinds that were missed."""
    made = make(**settings)
    try:
        isolation = made.isolation()
        return isolation, made.kind, dict(made.missed)
    finally:
        made.close()


@pytest.fixture
def no_user_namespaces(monkeypatch):
    """A machine like Ubuntu 24.04, or a container."""
    start = BwrapLauncher.start

    def refused(self, *arguments, **more):
        if self.features.user_namespace:
            raise SandboxError("setting up uid map: Permission denied")
        return start(self, *arguments, **more)

    monkeypatch.setattr(BwrapLauncher, "start", refused)


# -- which kind ------------------------------------------------------------------------------


def test_the_best_kind_is_taken():
    isolation, kind, missed = reached()
    assert (kind, missed) == ("bwrap", {})
    assert isolation.level.startswith("bwrap+")


@needs_landlock
def test_without_any_namespace_it_is_landlock(no_user_namespaces, monkeypatch):
    monkeypatch.setattr(backends, "may_mount", lambda: False)
    isolation, kind, missed = reached()
    assert (kind, isolation.level) == ("landlock", "landlock")
    assert "SYS_ADMIN" in missed["bwrap-root"]


def test_nothing_is_run_where_no_kind_can_be_had(no_user_namespaces, monkeypatch):
    monkeypatch.setattr(backends, "may_mount", lambda: False)
    monkeypatch.setattr(landlock, "landlock_version", lambda: 3)
    made = make()
    try:
        with pytest.raises(
            SandboxError, match=r"cannot run programs.*uid map.*SYS_ADMIN.*Linux 6\.12"
        ):
            made.open(0, MIB)
    finally:
        made.close()


def test_a_kind_that_was_asked_for_is_not_replaced(no_user_namespaces):
    made = make(kind="bwrap")
    try:
        with pytest.raises(SandboxError, match="uid map"):
            made.isolation()
    finally:
        made.close()


def test_a_box_with_a_hole_is_no_reason_to_take_a_worse_one(monkeypatch):
    monkeypatch.setattr("accord.sandbox.launch.mounts.guarded", lambda: ["--ro-bind", "/", "/host"])
    monkeypatch.setattr("accord.sandbox.selftest._secret", _seen_below("/host"))
    made = make()
    try:
        with pytest.raises(SandboxError, match=r"not safe.*read a file of the machine"):
            made.isolation()
        assert made.kind == "bwrap"
    finally:
        made.close()


def _seen_below(place):
    import contextlib

    @contextlib.contextmanager
    def secret(_uid):
        yield place + "/etc/hostname", "/nonexistent"

    return secret


def test_no_box_at_all_says_so():
    isolation, _, _ = reached(kind="unsafe-none")
    assert (isolation.level, dict(isolation.checks)) == ("none", {})
    assert "everything that their user can do" in isolation.why


# -- boxes without namespaces ----------------------------------------------------------------


@pytest.fixture
def scratch():
    """A folder like /tmp."""
    place = Path(tempfile.mkdtemp(prefix="accord-kinds-", dir="/var/tmp"))
    place.chmod(0o1777)
    yield place
    place.rmdir()


@needs_landlock
def test_a_box_without_namespaces_leaves_nothing_behind(scratch):
    made = make(kind="landlock", scratch=str(scratch))
    deep = """
import os
for _ in range(1500): os.mkdir("d"); os.chdir("d")
os.chdir(os.environ["HOME"]); os.mkdir("shut"); open("shut/x", "w"); os.chmod("shut", 0); os.chmod(".", 0)
"""
    try:
        with opened(made) as box:
            python(box, deep)
            bash(box, "setsid sleep 100 & echo")
        assert list(scratch.iterdir()) == []
        box = made.open(0, DISK)
        box.kill()
        box.close()
        assert list(scratch.iterdir()) == []
    finally:
        made.close()


EXECUTOR = """
import os, sys, threading
from accord.sandbox.linux import LinuxSandbox
from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.model.limits import Limits
from accord.ports.sandbox import Command
settings = SandboxSettings(kind="landlock", scratch=sys.argv[1])
box = LinuxSandbox(settings, SystemClock(), int(sys.argv[2])).open(0, 1 << 20)
argv = ("bash", "-c", "setsid sleep 1000 & echo; sleep 1000")
command = Command(argv=argv, env={"PATH": "/usr/bin:/bin"}, limits=Limits())
box.run(command, lambda data: os.write(1, b"up"), print, threading.Event())
"""


@needs_landlock
def test_a_killed_executor_takes_its_boxes_along(scratch):
    argv = [sys.executable, "-c", EXECUTOR, str(scratch), str(FIRST_UID)]
    executor = subprocess.Popen(argv, stdout=subprocess.PIPE)
    try:
        assert executor.stdout is not None
        assert executor.stdout.read(2) == b"up"
        pidfds = [os.pidfd_open(pid) for pid in descendants(executor.pid)]
        assert len(pidfds) >= 5  # spawner, keeper, init, two that sleep
        assert len(list(scratch.iterdir())) == 1
    finally:
        executor.kill()
        executor.communicate()
    assert all(gone(fd, 30.0) for fd in pidfds)
    for fd in pidfds:
        os.close(fd)
    assert list(scratch.iterdir()) == []


@needs_landlock
def test_a_hole_in_the_rules_is_found(monkeypatch):
    rules = landlock._rules
    monkeypatch.setattr(landlock, "_rules", lambda *a, **more: [*rules(*a, **more), "write:/"])
    made = make(kind="landlock")
    try:
        with pytest.raises(SandboxError, match=r"not safe.*read a file of the machine"):
            made.isolation()
    finally:
        made.close()


@needs_landlock
def test_a_mount_without_a_mount_namespace_is_where_it_is(tmp_path):
    made = make(kind="landlock")
    try:
        box = made.open(0, DISK, [Mount(source="/var/lib")])
        assert bash(box, "ls /var/lib | wc -l; ls /var/log").out not in (b"", b"0\n")
        box.close()
        with pytest.raises(SandboxError, match="Leave its target empty"):
            made.open(0, DISK, [Mount(source="/var/lib", target="/opt/x")])
    finally:
        made.close()


@needs_landlock
def test_what_programs_do_to_modes_and_times_they_do_to_their_own_files():
    made = make(kind="landlock")
    script = """
echo x > a; chmod 711 a; touch -d 2001-02-03 a; ln -s a l; chmod 700 $PWD/l; ln -s /etc/passwd out
python3 -c 'import os; os.chmod("a", 0o755, dir_fd=os.open(".", 0)); os.utime("a", ns=(5, 7 * 10**9))'
stat -c '%a %Y' a
cp -p a b; cp -a b c; install -m 700 c d; sed -i s/x/y/ b; rm b c d
mkdir d; python3 -c 'import os; os.rename("a", "d/a"); os.rename("d/a", os.environ["TMPDIR"] + "/a")'
chmod 600 out; chmod 755 $HOME/..; touch -d 2001-02-03 $HOME/.. ; chmod 1 nothing
"""
    try:
        with opened(made) as box:
            ran = bash(box, script)
    finally:
        made.close()
    assert ran.out == b"755 7\n"
    said = ran.err.decode().splitlines()
    assert len(said) == 4, said
    assert "No such file" in said[3]


@needs_landlock
def test_no_address_ends_the_keeper_of_a_box():
    program = """
import ctypes, os
libc = ctypes.CDLL(None, use_errno=True)
print(libc.chmod(ctypes.c_void_p(1 << 63), 0), ctypes.get_errno())
open("a", "w").close()
os.chmod("a", 0o711)
print(oct(os.stat("a").st_mode))
"""
    made = make(kind="landlock")
    try:
        with opened(made) as box:
            assert python(box, program).out.split() == [b"-1", b"14", b"0o100711"]
    finally:
        made.close()


# -- priorities, and files without end -------------------------------------------------------


def test_so_many_threads_weigh_as_one():
    assert [niceness(count) for count in (0, 1, 2, 16, 10_000)] == [0, 0, 3, 12, 19]


@pytest.mark.parametrize("kind", ["bwrap", pytest.param("landlock", marks=needs_landlock)])
@pytest.mark.parametrize("place", ["HOME", "TMPDIR"])
def test_a_bomb_of_empty_files_is_a_disk_limit(kind, place):
    program = f"""
import os
os.chdir(os.environ["{place}"])
for number in range(1000000): os.close(os.open(str(number), os.O_CREAT))
"""
    made = make(kind=kind)
    try:
        with opened(made, 4 * MIB) as box:
            ran = python(box, program, disk=4 * MIB).ran
            assert ran.limit == "disk", ran
    finally:
        made.close()


# -- what to change --------------------------------------------------------------------------

UBUNTU = HostFacts(
    kernel={"kernel.apparmor_restrict_unprivileged_userns": "1"}, landlock=7, systemd=True
)
DOCKER = HostFacts(container="Docker", root=True, landlock=7)


@pytest.mark.parametrize(
    ("machine", "kind", "commands"),
    [
        (UBUNTU, "landlock", ["sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0"]),
        (
            HostFacts(kernel={"kernel.unprivileged_userns_clone": "0"}),
            "",
            [
                "sudo sysctl -w kernel.unprivileged_userns_clone=1",
                "Linux 6.12 or later with 'landlock'",
            ],
        ),
        (
            HostFacts(kernel={"user.max_user_namespaces": "0"}, landlock=4),
            "unsafe-none",
            ["sudo sysctl -w user.max_user_namespaces=15000", "Use Linux 6.12"],
        ),
        (DOCKER, "landlock", ["docker run --security-opt seccomp=unconfined", "weakest_isolation"]),
        (
            HostFacts(container="Podman", landlock=7),
            "landlock",
            ["unmask=ALL", "weakest_isolation"],
        ),
        (HostFacts(container="Kubernetes", landlock=7), "", ["procMount: Unmasked"]),
        (UBUNTU, "bwrap", []),
        (DOCKER, "bwrap-root", []),
    ],
)
def test_what_stands_in_the_way_is_told_with_the_commands(machine, kind, commands):
    told = list(better_boxes(machine, kind))
    assert len(told) >= len(commands)
    assert bool(told) == bool(commands)
    for command in commands:
        assert any(command in remedy for _, remedy in told), told


@pytest.mark.parametrize(
    ("machine", "command"),
    [
        (UBUNTU, "systemd-run --user --scope -p Delegate=yes"),
        (DOCKER, "-v /sys/fs/cgroup:/sys/fs/cgroup:rw"),
        (HostFacts(root=True), "mount -t cgroup2"),
        (HostFacts(), "as root"),
    ],
)
def test_how_to_have_memory_counted_is_told(machine, command):
    assert command in better_accounting(machine)


@needs_landlock
def test_the_doctor_tells_of_a_machine_like_ubuntu(no_user_namespaces, monkeypatch):
    monkeypatch.setattr(backends, "may_mount", lambda: False)
    monkeypatch.setattr("accord.sandbox.diagnose.look", lambda: UBUNTU)
    found = diagnose(SandboxSettings(), SystemClock(), FIRST_UID)
    text = "\n".join(f"{finding.what} {finding.detail} {finding.remedy}" for finding in found)
    assert all(finding.ok for finding in found), text
    assert "landlock by landlock" in text
    assert "apparmor_restrict_unprivileged_userns=0" in text


def test_the_doctor_tells_what_to_do_where_there_is_no_box(no_user_namespaces, monkeypatch):
    monkeypatch.setattr(backends, "may_mount", lambda: False)
    monkeypatch.setattr(landlock, "landlock_version", lambda: 0)
    monkeypatch.setattr("accord.sandbox.diagnose.look", lambda: HostFacts(container="Docker"))
    found = diagnose(SandboxSettings(), SystemClock(), FIRST_UID)
    assert [finding.what for finding in found if not finding.ok] == ["box"]
    advice = [finding.remedy for finding in found if finding.what == "better boxes"]
    assert any("docker run" in remedy for remedy in advice)
    assert any("landlock" in remedy for remedy in advice)


def test_this_machine_is_looked_at():
    found = look()
    assert found.root == (os.geteuid() == 0)
    assert found.landlock == landlock.landlock_version()
