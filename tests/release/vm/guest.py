"""The cases that run inside the virtual machine. They change the system, so never run them elsewhere.

Each runs in a fork, because imports are slow under emulation. To run some of them:
``tests/release/vm/boot.sh . python -m tests.release.vm.guest NAME...``
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import pwd
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB
from accord.core.model.network import HostRules, NetworkRules
from accord.executor.cache.unpacking import ARCHIVE_NAME, FILES_NAME, Unpacker
from accord.executor.containers import ContainerLayers, create_runtime
from accord.ports.sandbox import Command
from accord.sandbox.accounting.hierarchy import pid_namespace
from accord.sandbox.accounting.selection import choose_accounting
from accord.sandbox.container.container import Container, ContainerSpec
from accord.sandbox.container.id_ranges import find_id_range
from accord.sandbox.container.runtime import Runtime
from accord.sandbox.container.self_test import run_self_test
from accord.sandbox.egress import RelayLimits
from accord.sandbox.guest.container.root import HOST_BIN_DIR
from accord.sandbox.guest.unpack_layer import LayerLimits
from accord.sandbox.launch.code_bundle import open_native_library
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.router import Router
from accord.system.cgroups import read_memory_limits
from accord.system.clock import SystemClock
from tests.support.memory_hogs import FILL_TMP, GROW, HOGS
from tests.support.suites.sandbox_suite import (
    LIMITS,
    PATH,
    PROMISES,
    SingleUserProvider,
    assert_raises,
    bash,
    open_sandbox,
)
from tests.support.waiting import poll_until

RESULTS_NAME = "results.json"
CASES: dict[str, Callable[[], None]] = {}

_MOUNT = Path("/sys/fs/cgroup")
_USER = "accord-login"
_CASE_TIMEOUT_SECONDS = 600
_ALLOCATE = "dd if=/dev/zero of=/dev/null count=1 bs={}M"
_CGROUP_PROMISES = (
    "usage is measured",
    "nothing outlives its command",
    "the cpu limit ends a program that spins",
    "the memory limit ends a program that takes too much",
    "socket buffers count as memory with cgroups",
    "peak memory is that of each command",
    "files do not count as memory",
    "forks are refused beyond the limit",
)
_OTHER_TOOLCHAINS = "cc gcc g++ node tsc javac kotlinc mcs go rustc ruby php Rscript"


def case(check: Callable[[], None]) -> Callable[[], None]:
    CASES[check.__name__] = check
    return check


def shell(script: str) -> str:
    return subprocess.check_output(script, shell=True, text=True).strip()


def read_cgroup(pid: int | str = "self") -> Path:
    return _MOUNT / Path(f"/proc/{pid}/cgroup").read_text().strip().removeprefix("0::/")


def enter(cgroup: Path) -> None:
    (cgroup / "cgroup.procs").write_text("0")


def enter_service(name: str, options: str = "") -> Path:
    shell(f"systemd-run -q --unit={name} {options} sleep 9000")
    enter(_MOUNT / "system.slice" / f"{name}.service")
    return read_cgroup()


def become(uid: int) -> None:
    os.setgroups([])
    os.setresgid(uid, uid, uid)
    os.setresuid(uid, uid, uid)
    ctypes.CDLL(None).prctl(4, 1, 0, 0, 0)  # PR_SET_DUMPABLE, as an exec would


def log_in() -> Path:
    """Become an ordinary user in a login session that has other processes. Return its cgroup."""
    user = pwd.getpwnam(_USER)
    argv = ["runuser", "-l", _USER, "-s", "/bin/sh", "-c", "echo $$; exec sleep 9000"]
    login = subprocess.Popen(argv, stdout=subprocess.PIPE)
    assert login.stdout
    session = read_cgroup(int(login.stdout.readline()))
    assert session.name.startswith("session-"), session
    enter(session)
    become(user.pw_uid)
    os.environ["HOME"] = user.pw_dir
    return session


def remove_toolchains() -> None:
    """Probing them, or compiling the native init, would take minutes."""
    for name in _OTHER_TOOLCHAINS.split():
        while path := shutil.which(name):
            Path(path).unlink()


def start_server(*options: str) -> str:
    """Start ``accord up`` in the home directory, and return its URL."""
    argv = ["accord", "up", "--json", "--port", "0", "--no-gateway-debug", *options]
    server = subprocess.Popen(argv, cwd=Path.home(), stdout=subprocess.PIPE)
    assert server.stdout
    return str(json.loads(server.stdout.readline())["url"])


def list_pids(cgroup: Path) -> set[int]:
    return set(map(int, (cgroup / "cgroup.procs").read_text().split()))


@contextlib.contextmanager
def open_provider() -> Iterator[SingleUserProvider]:
    provider = SingleUserProvider(LinuxSandboxProvider(SandboxSettings(), SystemClock()))
    with contextlib.closing(provider):
        isolation = provider.isolation()
        assert (isolation.level, isolation.reason) == ("bwrap+cgv2", ""), isolation
        yield provider


def find_fallback_reason() -> str:
    accounting = choose_accounting("auto", SystemClock())
    assert accounting.level == ("bwrap+poll" if accounting.fallback_reason else "bwrap+cgv2")
    return accounting.fallback_reason


@contextlib.contextmanager
def open_runtime(provider: LinuxSandboxProvider | None = None) -> Iterator[Runtime]:
    provider = provider or LinuxSandboxProvider(SandboxSettings(), SystemClock())
    with contextlib.closing(provider):
        assert provider.isolation().level == "bwrap+cgv2"
        directory = Path(tempfile.mkdtemp(dir=Path.home()), "boxes")
        runtime = create_runtime(provider, find_id_range(), directory, SystemClock())
        with contextlib.closing(runtime):
            yield runtime


def open_container(runtime: Runtime, **fields: Any) -> contextlib.closing[Container]:
    spec = ContainerSpec(**{"user": "ann", "disk_bytes": MIB, **fields})
    return contextlib.closing(Container(runtime, spec, SystemClock()))


def run_in_container(container: Container, script: str) -> list[str]:
    """Return the words that a script prints until it closes its output."""
    _, (_, _, stdout_fd, _) = container.request(
        "spawn",
        argv=["sh", "-c", script],
        cwd="~",
        env={"PATH": f"{HOST_BIN_DIR}:/usr/bin"},
        user="user",
        is_default_user=True,
        is_helper=False,
        has_terminal=False,
    )
    with os.fdopen(stdout_fd) as stdout:
        return stdout.read().split()


@case
def a_workspace_of_an_ordinary_user_has_users_limits_and_a_freezer() -> None:
    log_in()  # useradd has given the user a range of uids
    limits = "/sys/fs/cgroup/memory.max /sys/fs/cgroup/cpu.max"
    script = f"id -un; sudo id -un; cat {limits}; {_ALLOCATE.format(40)}; echo $?"

    with open_runtime() as runtime:
        run_self_test(runtime, SystemClock())
        with open_container(runtime, memory_bytes=16 * MIB, cores=[0]) as container:
            output = run_in_container(container, script)
            assert output == ["user", "root", str(24 * MIB), "100000", "100000", "137"], output

            assert container.count_memory_kills(()) == 1
            assert container.read_memory_bytes() > 0 < container.read_cpu_seconds()
            assert container.measure_disk().used_bytes > 0
            assert not container.has_memory_objects()

            assert container.can_freeze
            with container.freeze():
                assert container.save(
                    container.create_temp_file(),
                    container.create_temp_file(),
                    container.create_temp_file(),
                )
                container.kill()


@case
def java_finds_the_limits_of_a_workspace() -> None:
    log_in()
    script = "java -XshowSettings:system -XX:+UseG1GC -Xlog:gc+init --version 2>&1"
    with (
        open_runtime() as runtime,
        open_container(runtime, memory_bytes=128 * MIB, cores=[0]) as container,
    ):
        output = " ".join(run_in_container(container, script))
    for expected in ("Provider: cgroupv2", "CPU Quota: 100000us", "Memory: 136M"):
        assert expected in output, output


@case
def overcommitted_workspaces_are_lost_at_their_common_limit() -> None:
    enter_service("overcommitted", "-pDelegate=yes")
    hold = "dd if=/dev/zero count=1 bs={}M 2>/dev/null | (head -c1; exec sleep 9000 >&-) &"
    with open_runtime() as runtime:
        runtime.cap_memory(100 * MIB)
        with (
            open_container(runtime, memory_bytes=96 * MIB, user="ann") as large,
            open_container(runtime, memory_bytes=96 * MIB, user="bob") as small,
        ):
            assert run_in_container(large, hold.format(70))
            assert run_in_container(small, hold.format(40))
            assert_raises(SandboxError, partial(large.count_memory_kills, ()), "ran out of memory")
            assert small.count_memory_kills(()) == 0


@case
def a_layer_is_unpacked_in_the_cgroup_of_its_user() -> None:
    log_in()
    provider = LinuxSandboxProvider(SandboxSettings(), SystemClock())
    with open_runtime(provider) as runtime, runtime.join_group("ann") as group:
        staging = runtime.directory / "staging"
        staging.mkdir()
        (staging / ARCHIVE_NAME).write_bytes(tarfile.TarInfo("file").tobuf() + bytes(1024))
        unpacker = Unpacker("image", provider, 60, threading.Event(), "ann")
        ContainerLayers(runtime).unpack(unpacker, staging, LayerLimits(MIB), ())
        assert (staging / FILES_NAME / "file").exists()
        assert group.images_cgroup is not None
        assert group.images_cgroup.read_cpu_seconds() > 0


@case
def a_container_and_a_task_of_an_ordinary_user_reach_only_allowed_hosts() -> None:
    shell("echo 127.0.0.1 mirror.test >> /etc/hosts")
    log_in()
    site = socket.create_server(("127.0.0.1", 0))
    port = site.getsockname()[1]
    hosts = (f"mirror.test:{port}", "127.0.0.1")
    script = (
        f"bash -c 'printf \"GET / HTTP/1.0\\r\\n\\r\\n\" >/dev/tcp/mirror.test/{port} && echo sent';"
        "getent hosts guest.test || echo refused;"
        "timeout 1 bash -c ': </dev/tcp/10.255.255.1/80'; echo $?"
    )

    provider = LinuxSandboxProvider(SandboxSettings(allowed_hosts=hosts), SystemClock())
    with open_runtime(provider) as runtime:
        with contextlib.closing(provider.open(0, MIB, network=True)) as sandbox:
            assert bash(sandbox, script).out.split() == [b"sent", b"refused", b"124"]
            assert site.accept()[0].recv(3) == b"GET"

        with open_container(runtime, memory_bytes=32 * MIB, has_network=True) as container:
            throttle = container.group.network_throttle
            Router(
                container.router_fds, HostRules(hosts), NetworkRules(), RelayLimits(throttle), print
            )
            assert run_in_container(container, script) == ["sent", "refused", "124"]
            assert site.accept()[0].recv(3) == b"GET"


@case
def limits_hold_in_a_login_whose_other_processes_are_not_moved() -> None:
    session = log_in()
    others = list_pids(session) - {os.getpid()}
    with open_provider() as provider:
        assert list_pids(session) == others
        assert not [path for path in session.iterdir() if path.is_dir()]
        for name in _CGROUP_PROMISES:
            PROMISES[name](provider)
        with open_sandbox(provider) as sandbox:  # no process is moved for a command
            init, program = bash(sandbox, "cat /proc/1/cgroup /proc/self/cgroup").out.split()
            assert init == program == bash(sandbox, "cat /proc/self/cgroup").out.strip()
    scope = read_cgroup().parent
    assert [path.name for path in scope.iterdir() if path.is_dir()] == ["accord-main"]


@case
def limits_and_services_survive_a_reload_and_an_oom_kill() -> None:
    service = enter_service("plain")
    stdin, release = os.pipe()

    def reload_systemd(_: bytes) -> None:
        shell("systemctl daemon-reload")
        os.write(release, b"\n")

    with open_provider() as provider, open_sandbox(provider) as sandbox:
        scope = read_cgroup().parent
        command = Command(
            argv=("bash", "-c", f"echo; read; {_ALLOCATE.format(200)}"),
            env={"PATH": PATH},
            limits=msgspec.structs.replace(LIMITS, memory=32 * MIB),
            stdin=stdin,
        )
        result = sandbox.run(command, reload_systemd, lambda _: None, threading.Event())
        assert result.limit == "memory", result
        # Samples are not taken while the sink blocks, so the kernel's own limit ends this one.
        command = msgspec.structs.replace(
            command, argv=("bash", "-c", f"echo; {_ALLOCATE.format(200)}"), stdin=None
        )
        kills = f"grep 'oom_kill ' {scope}/memory.events"
        before = shell(kills)

        def wait_for_oom_kill(_: bytes) -> None:
            poll_until(lambda: shell(kills) != before, description="the OOM killer has run")

        result = sandbox.run(command, wait_for_oom_kill, lambda _: None, threading.Event())
        assert result.limit == "memory", result
        assert bash(sandbox, "echo usable").out == b"usable\n"
        states = shell(f"systemctl is-active {service.name} {scope.name}")
        assert states.split() == ["active", "active"]


@case
def an_executor_without_memory_is_not_the_programs_failure() -> None:
    service = enter_service("small", "-pDelegate=yes -pMemoryMax=150M")
    with open_provider() as provider:
        assert read_cgroup().parent == service
        assert min(read_memory_limits()) == 150 * MIB
        with open_sandbox(provider) as sandbox:
            allocate = partial(bash, sandbox, _ALLOCATE.format(200), memory=256 * MIB)
            assert_raises(SandboxError, allocate, "ran out of memory")
        with open_sandbox(provider) as sandbox:
            assert bash(sandbox, "echo usable").out == b"usable\n"


@case
def the_limits_of_a_service_are_not_escaped() -> None:
    service = enter_service("limited", "-pMemoryMax=1G")
    assert "memory.max of limited.service" in find_fallback_reason()
    assert read_cgroup() == service


@case
def a_user_without_a_service_manager_is_told_why() -> None:
    service = enter_service("unprivileged")
    become(65534)
    assert "has not delegated the cgroup /system.slice/unprivileged" in find_fallback_reason()
    assert read_cgroup() == service


@case
def child_processes_share_the_scope_and_remove_stale_cgroups() -> None:
    assert not find_fallback_reason()
    own = read_cgroup()
    stale = own.parent / f"accord-{pid_namespace()}-1-1-0-0"  # pid 1 did not start at tick 1
    stale.mkdir()
    leftover = subprocess.Popen(["sleep", "9000"])
    (stale / "cgroup.procs").write_text(str(leftover.pid))

    def start_in_child() -> None:
        assert (find_fallback_reason(), read_cgroup()) == ("", own)

    assert not run_in_fork(start_in_child)
    assert (leftover.wait(), stale.exists()) == (-9, False)


@case
def processes_that_fork_meanwhile_do_not_lower_the_isolation() -> None:
    for number in range(4):
        service = enter_service(f"busy-{number}", "-pDelegate=yes")
        subprocess.Popen(["sh", "-c", "while :; do sleep 0.02 & sleep 0.004; done"])
        assert (find_fallback_reason(), read_cgroup().parent) == ("", service)
        enter(_MOUNT)
        (service / "cgroup.kill").write_text("1")


@case
def a_container_needs_a_writable_cgroup() -> None:
    enter_service("container", "-pDelegate=yes")
    assert ctypes.CDLL(None).unshare(0x0200_0000 | 0x0002_0000) == 0  # NEWCGROUP | NEWNS
    shell(f"mount --make-rprivate / && umount {_MOUNT} && mount -t cgroup2 none {_MOUNT}")
    shell(f"mount -o remount,bind,ro {_MOUNT}")
    assert "cannot create cgroups" in find_fallback_reason()
    shell(f"mount -o remount,bind,rw {_MOUNT}")
    for _ in range(2):
        assert (find_fallback_reason(), read_cgroup()) == ("", _MOUNT / "accord-main")


@case
def a_server_in_a_login_runs_a_task() -> None:
    from accord.client import Client

    remove_toolchains()
    log_in()
    with Client(start_server()) as client:
        assert [executor.isolation for executor in client.executors()] == ["bwrap+cgv2"]
        task = client.run("print(6 * 7)", language="python")
        assert (task.status, task.stdout) == ("success", "42\n"), task


@case
def hogs_do_not_kill_a_server_whose_cgroup_is_like_a_pods() -> None:
    """A pod cannot create cgroups, and at its memory limit the kernel kills all its processes."""
    import requests

    remove_toolchains()
    service = enter_service("pod", "-pMemoryMax=1280M -pOOMPolicy=kill")
    assert (service / "memory.oom.group").read_text() == "1\n"
    become(65534)
    os.environ["HOME"] = tempfile.mkdtemp()
    url = start_server("--compat")

    # Between two samples, each process gets a time slice of this machine's only CPU, in which it
    # allocates about 6 MiB. The reserve of 64 MiB covers eight processes.
    forks = f"{FILL_TMP}import os\nfor _ in range(3): os.fork()\n{GROW}"
    for language, code in (HOGS["mmap"], HOGS["one mmap"], ("python", forks)):
        request = {"language": language, "code": code, "run_timeout": 200}
        response = requests.post(f"{url}/run_code", json=request, timeout=_CASE_TIMEOUT_SECONDS)
        assert response.json()["message"] == "memory limit", (code, response.text)
    assert "oom_kill 0" in (service / "memory.events").read_text()


@case
def a_run_without_a_server_has_a_cgroup_and_its_limits() -> None:
    remove_toolchains()
    session = log_in()
    program = Path.home() / "grow.sh"
    program.write_text(f"cat /proc/self/cgroup; {_ALLOCATE.format(200)}")
    env = {**os.environ, "ACCORD_JUDICATOR_MIN_ISOLATION": "bwrap+cgv2"}
    argv = ["accord", "run", str(program), "--memory", "32M", "--stdin", os.devnull]
    result = subprocess.run(argv, env=env, capture_output=True, text=True)
    assert (result.returncode, result.stdout[:3]) == (137, "0::"), result
    assert "memory" in result.stderr.lower(), result
    assert read_cgroup() == session


def run_in_fork(check: Callable[[], None]) -> str:
    """Return the traceback of the check's failure, or an empty string."""
    reader, writer = socket.socketpair()
    with reader, writer:
        if (pid := os.fork()) == 0:
            signal.alarm(_CASE_TIMEOUT_SECONDS)
            try:
                check()
            except BaseException:  # noqa: BLE001 - a fork must not return
                writer.sendall(traceback.format_exc()[-10_000:].encode())
                os._exit(1)
            os._exit(0)
        status = os.waitpid(pid, 0)[1]
        writer.shutdown(socket.SHUT_WR)
        return (reader.recv(1 << 16).decode() or f"wait status {status}") if status else ""


def main() -> None:
    assert Path("/busybox").exists(), "run this only through boot.sh"
    shell(f"useradd --create-home {_USER}")
    Path("/etc/profile").unlink()  # the host's may be slow or print
    open_native_library()  # compiled once for all forks
    failures = {}
    for name in sys.argv[1:] or CASES:
        failures[name] = run_in_fork(CASES[name])
        print(name, failures[name] or "passed", flush=True)  # noqa: T201 - progress
    Path("/out", RESULTS_NAME).write_text(json.dumps(failures))


if __name__ == "__main__":
    main()
