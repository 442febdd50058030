"""The ports.sandbox contract on this machine's strongest backend, wherever things are installed.

tests/release/sandbox checks it at every other level of isolation.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB
from accord.executor.network_guard import check_firewall
from accord.ports.sandbox import Command, Mount
from accord.programs import locate
from accord.sandbox.accounting import hierarchy
from accord.sandbox.accounting.cgroup import CgroupManager
from accord.sandbox.diagnose import diagnose
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.launch import bwrap
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system import syscalls
from accord.system.clock import SystemClock
from accord.system.syscalls import pidfd_open, wait_for_exit
from tests.support.leaks import open_descriptors
from tests.support.requirements import require
from tests.support.suites.sandbox_suite import (
    EXCEPTIONS,
    EXHAUSTS_ITS_UID,
    LIMITS,
    PATH,
    PROMISES,
    bash,
    execute,
    open_sandbox,
)
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(300)

SETTINGS = SandboxSettings(max_archive_bytes=32 * MIB, max_archive_entries=200)


def list_cgroup_bases(provider: LinuxSandboxProvider) -> list[Path]:
    """Return the directories in which the provider creates cgroups. It may use none."""
    accounting = provider.accounting
    return list(accounting.bases) if isinstance(accounting, CgroupManager) else []


def make_provider(**changes):
    settings = msgspec.structs.replace(SETTINGS, **changes)
    return LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)


@pytest.fixture(scope="module")
def any_sandbox():
    require("sandbox")
    provider = make_provider()
    yield provider
    provider.close()


@pytest.mark.parametrize("promise", sorted(PROMISES.keys() - EXHAUSTS_ITS_UID))
def test_sandbox_contract(promise, any_sandbox):
    if promise in EXCEPTIONS.get(any_sandbox.isolation().level, ()):
        require("namespaces")
    PROMISES[promise](any_sandbox)


# -- installation paths ----------------------------------------------------------------------


@pytest.fixture
def private_directory(tmp_path):
    """A directory that no other user may enter."""
    directory = tmp_path / "shut"
    directory.mkdir(mode=0o700)
    return directory


@pytest.mark.requires("namespaces")
def test_bubblewrap_may_be_in_a_private_directory(private_directory):
    program = Path(bwrap.find_bwrap(""))
    prefix = program.parents[1]
    if (prefix / "conda-meta").is_dir():  # it loads libraries from there
        shutil.copytree(prefix / "lib", private_directory / "lib", symlinks=True)
    (private_directory / "bin").mkdir()
    program = Path(shutil.copy(program, private_directory / "bin"))
    # As umask 077 leaves it.
    subprocess.run(["chmod", "-R", "go=", str(private_directory)], check=True)
    provider = make_provider(bwrap=str(program))
    try:
        with open_sandbox(provider) as sandbox:
            assert execute(sandbox, "echo", "runs").out == b"runs\n"
            assert execute(sandbox, "ls", str(private_directory)).ran.exit_code != 0
    finally:
        provider.close()


@pytest.mark.requires("namespaces")
def test_the_umask_of_the_executor_does_not_matter(private_directory):
    (private_directory / "tools").mkdir(mode=0o755)
    before = os.umask(0o077)
    try:
        provider = make_provider()
        try:
            sandbox = provider.open(0, MIB, [Mount(source=str(private_directory / "tools"))])
            assert bash(
                sandbox, f"touch x; ls {private_directory}; umask; stat -c %a x", disk=MIB
            ).out == (b"tools\n0022\n644\n")
            sandbox.close()
        finally:
            provider.close()
    finally:
        os.umask(before)


@pytest.mark.requires("namespaces")
def test_mount_source_may_be_in_a_private_directory(private_directory, any_sandbox):
    (private_directory / "tools").mkdir(mode=0o755)
    (private_directory / "tools" / "hello").write_text("#!/bin/sh\necho hello")
    (private_directory / "tools" / "hello").chmod(0o755)
    (private_directory / "other").write_text("not shown")
    mounts = [
        Mount(source=str(private_directory / "tools")),
        Mount(source=str(private_directory / "tools" / "hello"), target="/opt/hello"),
    ]
    sandbox = any_sandbox.open(0, MIB, mounts)
    try:
        assert (
            execute(sandbox, str(private_directory / "tools" / "hello"), disk=MIB).out == b"hello\n"
        )
        assert execute(sandbox, "/opt/hello", disk=MIB).out == b"hello\n"
        assert bash(sandbox, f"ls {private_directory}", disk=MIB).out == b"tools\n"
        assert bash(sandbox, f"echo x > {private_directory}/tools/new", disk=MIB).ran.exit_code != 0
    finally:
        sandbox.close()


@pytest.mark.requires("namespaces")
def test_replaced_mount_shows_its_new_contents(private_directory, any_sandbox):
    tools = private_directory / "tools"
    for text in ("before", "after"):
        shutil.rmtree(tools, ignore_errors=True)
        tools.mkdir(mode=0o755)
        (tools / "text").write_text(text)
        sandbox = any_sandbox.open(0, MIB, [Mount(source=str(tools), target="/opt/tools")])
        try:
            assert bash(sandbox, "cat /opt/tools/text", disk=MIB).out == text.encode()
        finally:
            sandbox.close()


@pytest.mark.parametrize(
    "mount",
    [
        Mount(source="/no/such/place"),
        Mount(source="relative"),
        Mount(source="/usr", target="/"),
        Mount(source="/usr", target="/proc/x"),
        Mount(source="/usr", target="/box/../dev"),
    ],
)
def test_invalid_mount_error_names_the_setting(mount, any_sandbox):
    with pytest.raises(SandboxError, match=r"sandbox\.mounts"):
        any_sandbox.open(0, MIB, [mount])


@pytest.mark.requires("sandbox")
def test_own_python_is_mounted_without_a_system_python(monkeypatch):
    monkeypatch.setattr(bwrap, "SYSTEM_PYTHON", "/no/such/python")
    provider = make_provider()
    try:
        with open_sandbox(provider) as sandbox:
            assert execute(sandbox, "echo", "runs").out == b"runs\n"
    finally:
        provider.close()


# -- slots, threads and leaks ----------------------------------------------------------------


@pytest.mark.requires("sandbox")
def test_ignored_sighup_is_not_inherited():
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        provider = make_provider()
        with open_sandbox(provider) as sandbox:
            assert (
                execute(sandbox, "grep", "SigIgn", "/proc/self/status").out.split()[1] == b"0" * 16
            )
        provider.close()
    finally:
        signal.signal(signal.SIGHUP, before)


def test_sandboxes_outlive_the_thread_that_opened_them(any_sandbox):
    sandboxes = []
    thread = threading.Thread(target=lambda: sandboxes.append(any_sandbox.open(0, MIB)))
    thread.start()
    thread.join()
    try:
        assert execute(sandboxes[0], "echo", "runs", disk=MIB).out == b"runs\n"
    finally:
        sandboxes[0].close()


@pytest.mark.requires("sandbox")
def test_the_spawner_is_started_again_when_it_has_died():
    provider = make_provider()
    try:
        with open_sandbox(provider):
            provider._spawner._process.kill()
            provider._spawner._process.wait()
        with open_sandbox(provider) as sandbox:
            assert execute(sandbox, "echo", "runs").out == b"runs\n"
    finally:
        provider.close()


@pytest.mark.requires("sandbox")
def test_provider_close_kills_sandboxes_and_is_idempotent():
    provider = make_provider()
    sandbox = provider.open(0, MIB)
    pidfd = pidfd_open(sandbox.init_pid)
    provider.close()
    with tempfile.TemporaryFile() as file:  # reuses one of the provider's descriptor numbers
        provider.close()
        file.write(b"x")
        file.flush()
    assert wait_for_exit(pidfd, 10.0)
    os.close(pidfd)
    sandbox.close()


def mounts(pid):
    """Return the sandbox mounts only, since other tests start and stop containers meanwhile."""
    lines = Path(f"/proc/{pid}/mountinfo").read_text().splitlines()
    return [line for line in lines if "accord" in line or tempfile.gettempdir() in line]


def leakable_resources(provider):
    """Return everything that a sandbox could leak, as (kind, name) pairs."""
    bases = list_cgroup_bases(provider)
    pattern = f"accord-{hierarchy.unique_process_name()}*"
    resources = {
        "process": descendants(os.getpid()),
        "descriptor": open_descriptors(),
        "thread": threading.enumerate(),
        "cgroup": [group for base in bases for group in base.glob(pattern)],
        "mount": mounts("self"),
        "spawner's mount": mounts(provider._spawner._process.pid),
        "file": Path(tempfile.gettempdir()).iterdir(),
    }
    return {(kind, name) for kind, names in resources.items() for name in names}


@pytest.mark.parametrize("kind", ["auto", "poll"])
@pytest.mark.requires("sandbox")
def test_many_sandboxes_leave_nothing_behind(kind, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    provider = make_provider(cgroup=kind)
    try:
        with open_sandbox(provider) as sandbox:
            execute(sandbox, "true")
        before = leakable_resources(provider)

        for number in range(24):
            sandbox = provider.open(number % 3, MIB)
            sandbox.write("a", [b"x"])
            command = Command(
                argv=("bash", "-c", "setsid sleep 60 & echo up; wait" if number % 2 else "true"),
                env={"PATH": PATH},
                limits=msgspec.structs.replace(LIMITS, disk=MIB),
            )
            stop = threading.Event()
            end = sandbox.kill if number % 4 == 1 else stop.set
            sandbox.run(command, lambda _, end=end: end(), lambda _: None, stop)
            sandbox.close()

        assert leakable_resources(provider) <= before
    finally:
        provider.close()


EXECUTOR = """
import os, sys, threading
from accord.sandbox.accounting.cgroup import CgroupManager
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from accord.system.syscalls import pidfd_open
from accord.config import SandboxSettings
from accord.core.model.limits import Limits
from accord.ports.sandbox import Command
made = LinuxSandboxProvider(SandboxSettings(), SystemClock(), int(sys.argv[1]))
box = made.open(0, 1 << 20)
argv = ("bash", "-c", "setsid sleep 1000 & echo; sleep 1000")
command = Command(argv=argv, env={"PATH": "/usr/bin:/bin"}, limits=Limits())
box.run(command, lambda data: os.write(1, b"up"), print, threading.Event())
"""


STARTING_EXECUTOR = """
import os, sys
from accord.sandbox.launch.bwrap import Spawner, find_bwrap
# Bubblewrap describes its child or an error on standard output, and does not release the child.
pause = "--unshare-user", "--info-fd", "@1", "--userns-block-fd", "@2"
argv = find_bwrap(""), "--die-with-parent", *pause, "--bind", "/", "/", "true"
spawner = Spawner(switches_uids=False)
spawner.spawn(os.getuid(), os.getgid(), argv, [1, 1, 0])
sys.stdin.read()
"""


@pytest.mark.requires("namespaces")
def test_executor_that_is_killed_while_a_sandbox_starts_leaves_no_process():
    argv = [sys.executable, "-c", STARTING_EXECUTOR]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as executor:
        assert executor.stdout is not None
        assert executor.stdout.readline() == b"{\n"
        pidfd = pidfd_open(int(executor.stdout.readline().split()[-1].rstrip(b",")))
        executor.kill()
        has_exited = wait_for_exit(pidfd, 10.0)
    os.close(pidfd)
    assert has_exited


@pytest.mark.requires("sandbox")
def test_killed_executor_leaves_no_process_or_cgroup():
    executor = subprocess.Popen(
        [sys.executable, "-c", EXECUTOR, str(FIRST_UID)], stdout=subprocess.PIPE
    )
    try:
        assert executor.stdout is not None
        assert executor.stdout.read(2) == b"up"
        pidfds = [syscalls.pidfd_open(pid) for pid in descendants(executor.pid)]
        assert len(pidfds) >= 5  # spawner, bubblewrap, init, shell, two that sleep
        started = hierarchy.process_start_time(executor.pid)
    finally:
        executor.kill()
        executor.communicate()
    assert all(wait_for_exit(fd, 10.0) for fd in pidfds)
    for fd in pidfds:
        os.close(fd)
    provider = make_provider()  # its startup removes stale cgroups
    provider.close()
    for base in list_cgroup_bases(provider):
        assert list(base.glob(f"accord-*-{executor.pid}-{started}-*")) == []


# -- error messages --------------------------------------------------------------------------


def test_missing_bubblewrap_is_reported(monkeypatch, tmp_path):
    with pytest.raises(SandboxError, match=r"sandbox\.bwrap"):
        make_provider(bwrap="/no/such/bwrap")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(locate, "SYSTEM_DIRECTORY", tmp_path)
    with pytest.raises(SandboxError, match=r"accord admin install bwrap.*package 'bubblewrap'"):
        bwrap.find_bwrap("")


@pytest.mark.requires("namespaces")
def test_bubblewrap_failure_is_quoted(tmp_path):
    stderr = "bwrap: something unforeseen"
    program = tmp_path / "bwrap"
    program.write_text(f'#!/bin/sh\necho "{stderr}" >&2\nexit 1\n')
    program.chmod(0o755)
    provider = make_provider(bwrap=str(program), backend="bwrap")
    try:
        with pytest.raises(SandboxError) as raised:
            provider.isolation()
        assert stderr in raised.value.message
    finally:
        provider.close()


def test_a_uid_of_root_is_refused():
    with pytest.raises(SandboxError, match="first_uid"):
        LinuxSandboxProvider(SETTINGS, SystemClock(), 0)


def test_unknown_backend_is_rejected():
    with pytest.raises(SandboxError, match=r"sandbox\.backend .* unsafe-none"):
        make_provider(backend="none")


def test_unknown_cgroup_mode_is_rejected():
    with pytest.raises(SandboxError, match=r"sandbox\.cgroup"):
        make_provider(cgroup="v3")


@pytest.mark.requires("sandbox")
def test_the_diagnosis_names_every_step():
    checks = diagnose(SETTINGS, SystemClock(), FIRST_UID)
    subjects = [check.subject for check in checks if check.subject != "attack"]
    assert subjects == ["sandbox", "accounting", "users"]
    assert "error" not in {check.state for check in checks}
    broken = msgspec.structs.replace(SETTINGS, bwrap="/no/such")
    (check,) = diagnose(broken, SystemClock(), FIRST_UID)
    assert (check.subject, check.state) == ("sandbox", "error")
    assert "sandbox.bwrap" in check.remedy


CONNECT = """
import socket, sys
try: socket.create_connection(("127.0.0.1", int(sys.argv[1])), 5); print("reached")
except OSError: print("refused")
"""


def test_network_option_shares_the_host_network(any_sandbox):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        argv = ("python3", "-c", CONNECT, str(listener.getsockname()[1]))
        outputs = {}
        for network in (True, False):
            sandbox = any_sandbox.open(0, MIB, network=network)
            outputs[network] = (
                execute(sandbox, *argv).out,
                bash(sandbox, "cat /etc/resolv.conf").out,
            )
            sandbox.close()
    assert outputs[True] == (b"reached\n", Path("/etc/resolv.conf").read_bytes())
    assert outputs[False] == (b"refused\n", b"")


def test_network_guard_detects_loopback_access(any_sandbox):
    with pytest.raises(SandboxError, match="reach this machine's loopback"):
        check_firewall(any_sandbox, (), range(FIRST_UID, FIRST_UID + 2))
