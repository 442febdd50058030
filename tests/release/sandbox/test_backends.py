"""Backend selection and sandboxes without namespaces: the cases that need root."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from accord.core.model.errors import SandboxError
from accord.ports.sandbox import Mount
from accord.sandbox.accounting import cgroup, hierarchy
from accord.system import proc_self
from accord.system.clock import SystemClock
from tests.integration.sandbox import test_backends
from tests.integration.sandbox.test_backends import make_provider, probe_isolation
from tests.support import unprivileged
from tests.support.suites.sandbox_suite import DISK_BYTES, python
from tests.support.uids import FIRST_UID

no_user_namespaces = test_backends.no_user_namespaces
scratch = test_backends.scratch


@pytest.mark.requires("mounts")
def test_root_needs_no_user_namespaces(no_user_namespaces):
    isolation, backend, missed = probe_isolation()
    assert (backend, list(missed)) == ("bwrap-root", ["bwrap"])
    assert isolation.level.startswith("bwrap+")
    assert "share the host's user namespace" in isolation.reason


@pytest.mark.requires("mounts")
def test_scratch_directory_must_be_world_writable(scratch):
    scratch.chmod(0o755)
    with pytest.raises(SandboxError, match="mode 1777"):
        make_provider(backend="unsafe-none", scratch=str(scratch))


CONTAINER = f"""
import json, os
os.setgroups([])
os.setresgid(*[{FIRST_UID}] * 3)
os.setresuid(*[{FIRST_UID}] * 3)
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from accord.config import SandboxSettings
from tests.support.suites.sandbox_suite import bash, open_sandbox
made = LinuxSandboxProvider(SandboxSettings(backend="landlock"), SystemClock())
with open_sandbox(made) as box:
    ended = bash(box, "for n in 1 2 3 4 5; do sleep 0.1 & done; wait; echo done", processes=8)
made.close()
print(json.dumps([ended.out.decode(), ended.err.decode()]))
"""


@pytest.mark.requires("landlock")
@pytest.mark.requires("mounts")
def test_processes_of_the_same_uid_in_another_container_do_not_count():
    script = (
        "import threading as t; [t.Thread(target=input).start() for _ in range(200)]; print('up')"
    )
    container = ("unshare", "--pid", "--fork", "--mount-proc")
    with (
        unprivileged.installed() as directory,
        subprocess.Popen(
            [unprivileged.find_python(), "-uc", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            user=FIRST_UID,
        ) as neighbor,
    ):
        assert neighbor.stdout is not None
        assert neighbor.stdout.readline() == b"up\n"
        assert unprivileged.run(directory, CONTAINER, None, under=container) == ["done\n", ""]
        neighbor.kill()


@pytest.mark.requires("landlock")
@pytest.mark.requires("mounts")
def test_programs_cannot_change_metadata_of_read_only_files_they_own(scratch):
    """This is the case for all toolchains and libraries of an unprivileged user who runs the executor."""
    protected = scratch / "kept"
    protected.write_text("precious")
    os.utime(protected, (5, 5))
    os.chown(protected, FIRST_UID, FIRST_UID)

    program = f"""
import errno, os
for path in ("own", {str(protected)!r}):
    if path == "own": open(path, "w").close()
    fd = os.open(path, os.O_RDONLY)
    for call in (lambda: os.fchmod(fd, 0o700), lambda: os.utime(fd, (7, 7)), lambda: os.chown(fd, -1, -1),
                 lambda: os.setxattr(fd, "user.x", b"x")):
        try: print(call())
        except OSError as error: print(errno.errorcode[error.errno])
    print(oct(os.fstat(fd).st_mode), os.fstat(fd).st_mtime)
"""

    provider = make_provider(backend="landlock")
    try:
        sandbox = provider.open(0, DISK_BYTES, [Mount(source=str(scratch))])
        lines = python(sandbox, program).out.decode().split("\n")
        sandbox.close()
    finally:
        provider.close()
        stat = protected.stat()
        protected.unlink()

    assert lines[:5] == ["None", "None", "None", "ENOTSUP", "0o100700 7.0"]
    assert lines[5:10] == ["EPERM", "EPERM", "EPERM", "ENOTSUP", "0o100644 5.0"]
    assert (stat.st_mode, stat.st_mtime) == (0o100644, 5)


@pytest.mark.requires("root")
def test_missing_cpu_controller_is_reported():
    mounts = proc_self.read_rows("mounts")
    without = [line for line in mounts if "cpu" not in line.split(" ")[3].split(",")]
    own = proc_self.read_rows("cgroup")
    try:
        groups = cgroup.CgroupV1(SystemClock(), without, own)
    except hierarchy.CgroupUnavailable as error:
        pytest.skip(str(error))
    assert "different shares of the CPU" in groups.fallback_reason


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
print(landlock_init._count_user_threads(os.getuid()))
"""


@pytest.mark.requires("mounts")
def test_a_program_may_fork_although_its_uid_has_threads_in_another_container():
    uid = "53987"
    neighbor = subprocess.Popen(
        [sys.executable, "-c", _NEIGHBOUR, uid], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    with neighbor:
        assert neighbor.stdout
        assert neighbor.stdout.readline() == b"there\n"
        container = ["unshare", "--pid", "--fork", "--mount-proc"]
        argv = [*container, sys.executable, "-c", _COUNT, uid]
        counted = int(subprocess.run(argv, capture_output=True, check=True).stdout)
    assert 52 <= counted < 70
