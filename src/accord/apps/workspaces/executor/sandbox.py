"""A workspace's sandbox: starts its agent, and speaks to it. Nothing that the agent sends is trusted."""

from __future__ import annotations

import contextlib
import json
import os
import resource
import signal
import socket
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
import psutil

from accord import syscalls
from accord.apps.workspaces.guest.root import STATE_DIR
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.limits import MIB, Limits
from accord.ports.sandbox import ImageRoot, Mount
from accord.sandbox.accounting.base import Accounting, UsageSample
from accord.sandbox.accounting.procfs import descendants
from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.launch import code_bundle, mounts, seccomp
from accord.sandbox.launch.bwrap import (
    BwrapLauncher,
    StartedSandbox,
    host_architecture,
    wait_for_init,
)
from accord.sandbox.pool import wait_for_exit

_AGENT_MODULE = "accord.apps.workspaces.guest.agent"
_RESPONSE_TIMEOUT_SECONDS = 600.0
"""Enough to write or apply a layer of many gigabytes."""
_EXIT_TIMEOUT_SECONDS = 30.0
_SHARED_MEMORY_BYTES = 64 * MIB
_BOOT_ID_PATH = "/proc/sys/kernel/random/boot_id"
_RANDOM_UUID_PATH = Path("/proc/sys/kernel/random/uuid")
_SYSCALLS = {
    # With one uid, package managers and su work only if changing owners and users seems to succeed.
    "skip": (
        "chown",
        "fchown",
        "lchown",
        "fchownat",
        "setuid",
        "setgid",
        "setreuid",
        "setregid",
        "setgroups",
        "setresuid",
        "setresgid",
        "setfsuid",
        "setfsgid",
        "setpriority",
    ),
    "allow": ("ptrace",),
    # fallocate could fill the disk between two measurements.
    "eopnotsupp": ("fallocate",),
}
"""How a workspace's seccomp filter differs from a task's."""
_INOTIFY_SYSCALLS = ("inotify_init", "inotify_init1", "inotify_add_watch", "inotify_rm_watch")


class SandboxLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Sizes are in bytes."""

    memory: int
    disk: int
    processes: int = 512


class AgentLauncher:
    """Starts agents with the bubblewrap of a provider that has passed its self-test. Raises SandboxError."""

    def __init__(
        self, launcher: BwrapLauncher, accounting: Accounting, directory: Path, uid: int
    ) -> None:
        self.bwrap, self.accounting, self.directory, self.uid = launcher, accounting, directory, uid
        self._bundle_fd = code_bundle.compile_bundle(launcher.interpreter, _AGENT_MODULE)
        overrides = tuple((name, label) for label, names in _SYSCALLS.items() for name in names)
        inotify = tuple((name, "allow") for name in _INOTIFY_SYSCALLS)
        self._filters = [
            seccomp.build_filter(
                host_architecture(),
                allow_unmapped_memory=accounting.counts_all_memory,
                overrides=calls,
            )
            for calls in (overrides, overrides + inotify)
        ]

    def start(
        self,
        state: Path,
        image: ImageRoot | None,
        extra_mounts: Sequence[Mount],
        limits: SandboxLimits,
    ) -> StartedSandbox:
        """Start an agent whose files are in ``state``, a child of ``directory``."""
        spawner, (host_socket, guest_socket) = self.bwrap.spawner, socket.socketpair()
        host_socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        stderr_read, stderr_write = os.pipe()
        files = (*self._filters, _RANDOM_UUID_PATH.read_bytes())
        # In argv, @1 is the socket, @2 the code, @3 and @4 the seccomp filters, and @5 the boot ID.
        fds = [stderr_write, guest_socket.detach(), code_bundle.reopen_readonly(self._bundle_fd)]
        fds += map(code_bundle.create_memfd, files)
        rlimits = [(resource.RLIMIT_FSIZE, limits.disk), (resource.RLIMIT_NPROC, limits.processes)]
        rlimits += [(resource.RLIMIT_CORE, 0), (resource.RLIMIT_NOFILE, _max_open_files())]
        try:
            layers_dir = spawner.stage_image(image, self.uid) if image else "/usr"
            argv = [
                *self.bwrap.base_argv(
                    _SHARED_MEMORY_BYTES, extra_mounts, init_only=image is not None
                ),
                *mounts.image_mount_args(layers_dir),
                *("--uid", "0", "--gid", "0", "--ro-bind-data", "@5", _BOOT_ID_PATH),
                *("--bind", f"{spawner.stage_path(str(self.directory))}/{state.name}"),
                *(
                    os.fsdecode(STATE_DIR),
                    "--",
                    *code_bundle.loader_command(self.bwrap.interpreter),
                ),
                *(
                    "@2",
                    "@1",
                    "@3",
                    "@4",
                    json.dumps(rlimits),
                    ":".join(image.layers if image else ()),
                ),
                *("/proc", "/dev", *(() if image else self._list_host_paths())),
                *map(mounts.validate_mount, extra_mounts),
            ]
            child = spawner.spawn(self.uid, self.uid, argv, fds)
        except BaseException:
            host_socket.close()
            os.close(stderr_read)
            raise
        finally:
            for fd in fds:
                os.close(fd)
        return wait_for_init(host_socket, child, stderr_read, self.uid)

    def _list_host_paths(self) -> list[str]:
        directories = [f"/{name}" for name in ("usr", *mounts.SYSTEM_DIRS)]
        interpreters = [mount.source for mount in self.bwrap.interpreter_mounts]
        paths = [*filter(os.path.lexists, directories), "/etc/os-release", *interpreters]
        return [*paths, *mounts.exposed_etc_paths()]

    def close(self) -> None:
        os.close(self._bundle_fd)


def _max_open_files() -> int:
    return min(resource.getrlimit(resource.RLIMIT_NOFILE)[1], 16_384)


class Sandbox:
    """A running agent. Thread-safe. Creating it raises SandboxError or OSError."""

    def __init__(
        self,
        launcher: AgentLauncher,
        image: ImageRoot | None,
        extra_mounts: Sequence[Mount],
        limits: SandboxLimits,
    ) -> None:
        self.limits = limits
        self._lock, self._close_lock = threading.Lock(), threading.Lock()
        self._is_closed = False
        with contextlib.ExitStack() as stack:
            state = Path(tempfile.mkdtemp(dir=launcher.directory))
            stack.callback(delete_tree, state)
            os.chown(state, launcher.uid, launcher.uid if os.geteuid() == 0 else -1)
            self._started = started = launcher.start(state, image, extra_mounts, limits)
            stack.callback(self._release)
            account = launcher.accounting.create_account(f"workspace-{state.name}", started.pid)
            stack.callback(account.close)
            stack.callback(self._kill_and_wait)
            bounds = Limits(memory=limits.memory, disk=0, processes=limits.processes)
            self._meter = account.create_meter(bounds)
            self._cleanup = stack.pop_all()
        self.pid = started.pid
        started.connection.set_timeout(_RESPONSE_TIMEOUT_SECONDS)

    def request(
        self, verb: str, *fields: object, fds: Sequence[int] = ()
    ) -> tuple[list[int], list[int]]:
        """Return the numbers and the descriptors of the agent's response; see ``guest.agent``.

        Raises Invalid if it refuses, and SandboxError if it has ended.
        """
        with self._lock, self._translate_errors():
            if self._is_closed:
                raise ConnectionBroken("closed")
            encoded = (str(field).encode() for field in (verb, *fields))
            self._started.connection.send(*encoded, fds=fds)
            response = self._started.connection.recv()
            if response.verb == b"ok":
                return [int(field) for field in response.fields], response.fds
        response.close()
        raise Invalid(f"{b''.join(response.fields)[:1000].decode('utf-8', 'replace')}.")

    @contextlib.contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (ConnectionBroken, ValueError) as error:
            raise SandboxError("Its sandbox has ended unexpectedly.") from error

    def sample(self) -> UsageSample:
        """Return the memory and CPU time of its processes. Raises SandboxError if it is closed."""
        with self._close_lock:
            if self._is_closed:
                raise SandboxError("Its sandbox has ended.")
            shm = os.statvfs(self._started.root_fds[0])
            return self._meter.sample(0, (shm.f_blocks - shm.f_bfree) * shm.f_frsize)

    def kill_largest_process(self) -> None:
        """Kill the one with the most memory. This needs no help from the agent, which may be busy."""
        sizes: dict[psutil.Process, int] = {}
        for pid in descendants(self.pid):
            with contextlib.suppress(psutil.NoSuchProcess):
                sizes[psutil.Process(pid)] = psutil.Process(pid).memory_info().rss
        with contextlib.suppress(psutil.NoSuchProcess, ValueError):  # they have ended
            max(sizes, key=sizes.__getitem__).kill()

    def kill(self) -> None:
        """Kill all processes, and wait for them. Raises SandboxError if one does not exit."""
        with self._close_lock:
            if not self._is_closed:
                self._kill_and_wait()

    def close(self) -> None:
        """Kill all processes and delete the files. Idempotent."""
        self.kill()
        with self._lock, self._close_lock:
            self._is_closed = True
        self._cleanup.close()

    def _kill_and_wait(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            syscalls.pidfd_send_signal(self._started.pidfd, signal.SIGKILL)
        if not wait_for_exit(self._started.pidfd, _EXIT_TIMEOUT_SECONDS):
            raise SandboxError("A process of a workspace does not exit.")

    def _release(self) -> None:
        self._kill_and_wait()
        started = self._started
        started.connection.socket.close()
        for fd in (started.pidfd, started.launcher_pidfd, started.stderr, *started.root_fds):
            os.close(fd)


def delete_tree(path: Path) -> None:
    """Delete files that a sandbox has left. Coreutils follow no link, and cope with any depth."""
    for argv in (("chmod", "-R", "u+rwX"), ("rm", "-rf")):
        subprocess.run([*argv, "--", path], check=False, stderr=subprocess.DEVNULL)
