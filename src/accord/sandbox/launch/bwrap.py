"""Starts sandboxes with bubblewrap: locates the binaries, manages the spawner (the helper process that
runs bubblewrap) and explains failures.
"""

from __future__ import annotations

import _socket
import contextlib
import functools
import os
import platform
import resource
import select
import shutil
import signal
import socket
import stat
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from accord.core.model.errors import SandboxError, Unavailable
from accord.core.model.languages import FIXED_HASH_ENV
from accord.ports.sandbox import ImageRoot, Mount, Preload, Sandbox
from accord.programs.locate import BWRAP, find_program
from accord.sandbox.accounting.disk import DiskMeter
from accord.sandbox.guest.container.network import MISSING_NETWORK_MESSAGE, ROUTER_ADDRESS
from accord.sandbox.guest.frames import ConnectionBroken, FrameSocket, SandboxFrame
from accord.sandbox.guest.image_init import OVERLAY_INODES
from accord.sandbox.launch import code_bundle, mounts, seccomp, spawner, toolchain_python
from accord.sandbox.launch.code_bundle import open_native_library
from accord.sandbox.uids import can_mount
from accord.system import syscalls, user_cache

SYSTEM_PYTHON = "/usr/bin/python3"
"""The interpreter for the sandbox's init. It is preferred because every sandbox mounts /usr."""
_MIN_PYTHON_VERSION = (3, 8)
_HELLO_TIMEOUT_SECONDS = 30.0
"""How long to wait for a new sandbox's first message. A sandbox normally starts in 30 ms, but an
overloaded machine takes much longer.
"""


class SpawnedProcess(msgspec.Struct, frozen=True, kw_only=True):
    """A process that the spawner has started."""

    pid: int
    pidfd: int
    """The caller closes it."""


class _ForkedSpawner:
    """The spawner as a fork of this process, with the methods of ``subprocess.Popen`` that are needed."""

    def __init__(self, socket_fd: int) -> None:
        self._status: int | None = None
        self._pid = os.fork()
        if self._pid == 0:
            try:
                spawner.detach_from_parent(socket_fd)
                spawner.main(socket_fd)
            finally:
                os._exit(1)

    def poll(self) -> int | None:
        return self._reap(os.WNOHANG)

    def wait(self) -> None:
        self._reap(0)

    def kill(self) -> None:
        if self._status is None:
            os.kill(self._pid, signal.SIGKILL)

    def _reap(self, options: int) -> int | None:
        if self._status is None:
            pid, status = os.waitpid(self._pid, options)
            self._status = status if pid else None
        return self._status


class Spawner:
    """The client of the helper process in spawner.py, which it restarts as needed. Thread-safe.

    ``switches_uids`` is True if sandboxes get other uids than this process's.
    """

    def __init__(self, *, switches_uids: bool) -> None:
        self.switches_uids = switches_uids
        # Raise the limit, so that a program's in-flight descriptors (SCM_RIGHTS) cannot block ours.
        _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        with contextlib.suppress(ValueError):  # the hard limit may exceed the kernel's maximum
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
        self._lock = threading.Lock()
        self._connection: FrameSocket | None = None
        self._process: subprocess.Popen[bytes] | _ForkedSpawner | None = None
        self._bundle_fd = code_bundle.compile_bundle(
            sys.executable, "accord.sandbox.launch.spawner"
        )
        self._staging_count = 0
        self._staged: dict[tuple[str, tuple[int, ...]], tuple[tuple[int, int], str]] = {}

    def start_as_fork(self) -> None:
        """Start the helper as a fork of this process.

        That saves the 15 ms and 3 MiB of a new interpreter. Raises OSError.

        This process must have no threads, and no secrets in its memory.
        """
        host_socket, child_socket = socket.socketpair()
        with child_socket:
            self._process = _ForkedSpawner(child_socket.fileno())
        host_socket.settimeout(_HELLO_TIMEOUT_SECONDS)
        self._connection = FrameSocket(host_socket)

    def spawn(self, uid: int, gid: int, argv: Sequence[str], fds: Sequence[int]) -> SpawnedProcess:
        """Start a program as that user. ``fds[0]`` becomes its stderr; ``@N`` in argv is replaced by
        ``fds[N]``.
        """
        fields = [str(uid).encode(), str(gid).encode(), *map(os.fsencode, argv)]
        with self._lock:
            response = self._request(b"spawn", *fields, fds=fds)
        return SpawnedProcess(pid=int(response.fields[0]), pidfd=response.fds.pop())

    def stage_path(self, path: str) -> str:
        """Return a path at which a sandbox's uid can access ``path``: the path itself, or a bind mount."""
        real = os.path.realpath(path)
        if not self.switches_uids or is_world_readable(real):
            return real
        return self._stage(real, b"bind", {real: real})

    def stage_program(self, path: str) -> str:
        """Return a path at which a sandbox's uid can execute a program: the path itself, or a copy."""
        real = os.path.realpath(path)
        if not self.switches_uids or is_world_readable(real):
            return real
        return self._stage(real, b"copy", _program_files(Path(real)))

    def stage_image(self, image: ImageRoot, uid: int) -> str:
        """Return an id-mapped view of the image's directory, in which the layers belong to ``uid``.

        If they already do, return a path to the directory itself.
        """
        real = os.path.realpath(image.directory)
        layer = Path(real, image.layers[0]).stat()
        if not self.switches_uids or (layer.st_uid == uid and not can_mount()):
            return self.stage_path(real)
        return self._stage(real, b"map", {real: real}, (layer.st_uid, layer.st_gid, uid, 1))

    def stage_shifted(self, directory: str, first_owner: int, first_uid: int, count: int) -> str:
        """Return a read-only, id-mapped view of a directory.

        In it, the ``count`` uids from ``first_owner`` on appear as those from ``first_uid`` on.

        Groups are shifted in the same way. Only root can call this.
        """
        real = os.path.realpath(directory)
        return self._stage(real, b"map", {real: real}, (first_owner, first_owner, first_uid, count))

    @contextlib.contextmanager
    def stage_mount(self, mount_fd: int) -> Iterator[str]:
        """Yield a path at which a detached mount is attached during the block. Only root can call this."""
        with self._lock:
            self._staging_count += 1
            (path,) = self._request(b"attach", b"%d" % self._staging_count, fds=[mount_fd]).fields
        try:
            yield os.fsdecode(path)
        finally:
            with (
                self._lock,
                contextlib.suppress(SandboxError),
            ):  # the mount has gone with the spawner
                self._request(b"detach", path)

    def map_ids(self, pid: int, uid_map: str, gid_map: str) -> None:
        """Write the id maps of a spawned process's new user namespace, which only its parent's may do."""
        with self._lock:
            self._request(b"ids", b"%d" % pid, uid_map.encode(), gid_map.encode())

    def _stage(
        self, real: str, verb: bytes, targets: Mapping[str, str], ids: tuple[int, ...] = ()
    ) -> str:
        """Bind or copy each source in ``targets`` into the staging area. Return the staged path of the
        first.
        """
        file_stat = Path(real).stat()
        identity = (file_stat.st_dev, file_stat.st_ino)
        with self._lock:
            self._ensure_running()
            staged = self._staged.get((real, ids))
            if staged is None or staged[0] != identity:
                self._staging_count += 1
                responses = [
                    self._request(
                        verb,
                        os.fsencode(f"{self._staging_count}{target}"),
                        os.fsencode(source),
                        *(b"%d" % number for number in ids),
                    )
                    for source, target in targets.items()
                ]
                staged = self._staged[real, ids] = (identity, os.fsdecode(responses[0].fields[0]))
        return staged[1]

    def _request(self, *fields: bytes, fds: Sequence[int] = ()) -> SandboxFrame:
        connection = self._ensure_running()
        try:
            connection.send(*fields, fds=fds)
            response = connection.recv()
        except ConnectionBroken as error:
            self._stop()
            raise SandboxError(f"The sandbox spawner has exited: {error}.") from error
        if response.verb != b"ok":
            reason = b"".join(response.fields).decode("utf-8", "replace")
            raise SandboxError(f"The sandbox spawner cannot {fields[0].decode()}: {reason}.")
        return response

    def _ensure_running(self) -> FrameSocket:
        if (
            self._connection is not None
            and self._process is not None
            and self._process.poll() is None
        ):
            return self._connection
        self._stop()

        host_socket, child_socket = socket.socketpair()
        bundle_fd = code_bundle.reopen_readonly(self._bundle_fd)
        argv = [
            *code_bundle.loader_command(sys.executable),
            str(bundle_fd),
            str(child_socket.fileno()),
        ]

        try:
            self._process = subprocess.Popen(
                argv,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                env={},
                cwd="/",
                pass_fds=(bundle_fd, child_socket.fileno()),
                start_new_session=True,
            )
        except OSError as error:
            host_socket.close()
            raise SandboxError(f"Cannot start {sys.executable}: {error.strerror}.") from error
        finally:
            os.close(bundle_fd)
            child_socket.close()

        host_socket.settimeout(_HELLO_TIMEOUT_SECONDS)
        self._connection = FrameSocket(host_socket)
        return self._connection

    def _stop(self) -> None:
        self._staged.clear()
        if self._connection is not None:
            self._connection.socket.close()
            self._connection = None
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def close(self) -> None:
        """Stop the spawner, which also kills every remaining sandbox."""
        with self._lock:
            self._stop()
            if self._bundle_fd >= 0:
                os.close(self._bundle_fd)
                self._bundle_fd = -1


class Preparation(msgspec.Struct, frozen=True):
    """What a prepared parent has done once, and each of its test cases would have done otherwise."""

    cpu_seconds: float = 0.0
    memory_bytes: int = 0
    file_bytes: int = 0
    """The size of the program's files, which the parent writes anew for each test case but the first."""


class StartedSandbox(msgspec.Struct, frozen=True, kw_only=True):
    """A sandbox whose init has reported that it is ready."""

    connection: FrameSocket
    pidfd: int
    """Refers to the init. Once that has exited, so has its whole pid namespace."""
    pid: int
    """The init's pid on the host."""
    launcher_pidfd: int
    """Refers to bubblewrap, or to the Landlock monitor."""
    stderr: int
    """The standard error of bubblewrap and the init."""
    root_fds: tuple[int, ...]
    """Descriptors of the work directory, /tmp and /dev/shm. They are only for measuring and
    watching; file contents go through the init.
    """
    overlay_fds: tuple[int, ...] = ()
    """Descriptors of the upper and the work directory of an image's overlay, if there is one. They
    are only for watching.
    """
    disk_meter: DiskMeter = DiskMeter()
    fork_server_env: Mapping[str, str] | None = None
    """If Python programs can start as forks of the init, the variables that its Python started with."""
    imported_bytes: int = 0
    cached_bytes: int = 0
    """The memory of both kinds of preloaded modules. It is in a fork's RSS, but no cgroup charges it."""
    can_fork_with_packages: bool = False
    """True if the mounted Python packages would not change how the interpreter starts."""
    supervisor_pid: int | None = None
    """The process that performs system calls for programs, if any. Its CPU time counts as theirs."""
    preparation: Preparation = Preparation()
    """Zero, unless ``connection`` and ``pid`` are those of a prepared parent."""

    @property
    def is_parent(self) -> bool:
        return self.preparation.memory_bytes > 0


class BwrapLauncher:
    """Starts sandboxes with bubblewrap."""

    runtime_dir = mounts.RUNTIME_DIR
    has_namespaces = True

    def __init__(
        self,
        bwrap: str,
        spawner: Spawner,
        *,
        allow_unmapped_memory: bool,
        use_fork_server: bool = False,
    ) -> None:
        self.spawner = spawner
        self.switches_uid = spawner.switches_uids
        self._bwrap = bwrap

        self.interpreter, self.interpreter_mounts = find_interpreter()
        self._bundle_fd = code_bundle.compile_bundle(
            self.interpreter, "accord.sandbox.guest.fork_server"
        )
        self._runtime_pycs = code_bundle.compile_pycs(self.interpreter, mounts.runtime_files())

        self._filter_fds = {
            (confidential, is_unbounded): code_bundle.create_memfd(
                seccomp.build_filter(
                    host_architecture(),
                    allow_unmapped_memory=allow_unmapped_memory,
                    confidential=confidential,
                    overrides=(("fallocate", "fallocate"),) if is_unbounded else (),
                )
            )
            for confidential in (False, True)
            for is_unbounded in (False, True)
        }

        self._library_fd = open_native_library()
        default_python = shutil.which("python3", path=mounts.FORK_SERVER_ENV["PATH"])
        is_default_python = default_python is not None and Path(default_python).samefile(
            self.interpreter
        )
        self.use_fork_server = (
            use_fork_server and is_default_python and self._library_fd is not None
        )
        self._may_fork = use_fork_server and self._library_fd is not None

        self.toolchain_code: dict[str, toolchain_python.GuestCode] = {}
        """The init's code, compiled for each installed Python, by the toolchain's directory."""
        self._owned_fds = [self._bundle_fd, *self._filter_fds.values()]
        if self._library_fd is not None:
            self._owned_fds.append(self._library_fd)
        self.features = mounts.BwrapFeatures()

    @property
    def has_user_namespaces(self) -> bool:
        return self.features.user_namespace

    def prepare_toolchain(
        self, extra_mounts: Sequence[Mount], open_sandbox: Callable[[Mount], Sandbox]
    ) -> None:
        python = toolchain_python.find_source(extra_mounts)
        if python and self.has_user_namespaces and python not in self.toolchain_code:
            self.toolchain_code[python] = toolchain_python.compile_guest_code(python, open_sandbox)

    def adopt_features(self, features: mounts.BwrapFeatures) -> None:
        self.features = features

    def disable_failed_feature(self, error: SandboxError) -> str | None:
        """Do without ``--disable-userns`` if it failed: the seccomp filter also blocks user namespaces."""
        has_failed = "userns" in error.message and "Unknown option" not in error.message
        if not (self.features.user_namespace and has_failed):
            return None
        self.features = mounts.BwrapFeatures(disable_userns=False)
        return "only the seccomp filter forbids new user namespaces"

    @functools.cached_property
    def _image_bundle_fd(self) -> int:
        fd = code_bundle.compile_bundle(self.interpreter, "accord.sandbox.guest.image_init")
        self._owned_fds.append(fd)
        return fd

    @functools.cached_property
    def _router_bundle_fd(self) -> int:
        fd = code_bundle.compile_bundle(self.interpreter, "accord.sandbox.guest.attach_router")
        self._owned_fds.append(fd)
        return fd

    def start(
        self,
        uid: int,
        disk: int,
        extra_mounts: Sequence[Mount],
        *,
        network: bool = False,
        preload: Preload = Preload(),
        confidential: bool = False,
        image: ImageRoot | None = None,
        host_dir: str = "",
        is_volume: bool = False,
        has_router: bool = False,
    ) -> StartedSandbox:
        """Start a sandbox. With ``has_router``, call ``attach_router`` before it runs a program."""
        toolchain_code = self.toolchain_code.get(toolchain_python.find_source(extra_mounts))
        bundle_fd = self._image_bundle_fd if image else self._bundle_fd

        host_socket, guest_socket = socket.socketpair()
        # The kernel then attaches the init's host pid and uid to its frames.
        host_socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        stderr_read, stderr_write = os.pipe()

        # In argv, @1 is the socket, @2 the code bundle and @3 the seccomp filter.
        child_fds = [
            stderr_write,
            guest_socket.fileno(),
            *map(
                code_bundle.reopen_readonly,
                (bundle_fd, self._filter_fds[confidential, bool(host_dir) and not is_volume]),
            ),
        ]
        fds_to_close = [stderr_write, *child_fds[2:]]
        library_arg = "-1"

        try:
            argv = self.base_argv(
                disk, extra_mounts, init_only=image is not None, host_dir=host_dir
            )
            if image is None:
                argv += ["--seccomp", "@3"]
            else:  # the init loads the filter, once it has mounted the image
                argv += mounts.image_mount_args(self.spawner.stage_image(image, uid))

            as_root = not self.features.user_namespace
            if self._library_fd is not None and not as_root:
                child_fds.append(code_bundle.reopen_readonly(self._library_fd))
                fds_to_close.append(child_fds[-1])
                library_arg = f"@{len(child_fds) - 1}"

            files = (
                mounts.etc_files(uid) if as_root else mounts.etc_files()
            ) | mounts.runtime_files()
            resolver_files = (
                {"/etc/resolv.conf": f"nameserver {ROUTER_ADDRESS}\n"} if has_router else {}
            )
            if network:
                argv = [*argv, "--share-net"]
                resolver_files = mounts.resolver_files()
            files |= resolver_files
            contents = {target: text.encode() for target, text in files.items()} | (
                toolchain_code.pycs if toolchain_code else self._runtime_pycs
            )
            for target, content in contents.items():
                child_fds.append(code_bundle.create_memfd(content))
                fds_to_close.append(child_fds[-1])
                argv += ["--file", f"@{len(child_fds) - 1}", target]

            use_fork_server = self.use_fork_server and not as_root and image is None
            fork_env = mounts.FORK_SERVER_ENV
            if toolchain_code and toolchain_code.bundle and self._may_fork and not as_root:
                use_fork_server = True
                fork_env = toolchain_python.FORK_SERVER_ENV
                child_fds[2] = code_bundle.create_memfd(toolchain_code.bundle)
                fds_to_close.append(child_fds[2])
            if preload.has_fixed_hashes:
                fork_env = fork_env | FIXED_HASH_ENV

            argv += ["--remount-ro", "/", "--chdir", mounts.WORK_DIR]
            argv += (
                mounts.fork_server_args("@2", "@1", library_arg, preload, fork_env)
                if use_fork_server
                else ["--", *self._init_command(), library_arg]
            )
            if image is not None:
                argv += ["@3", *mounts.image_init_args(image, extra_mounts, resolver_files)]

            if as_root:
                # bubblewrap runs as root; the init switches to this uid itself.
                argv.append(str(uid))
                uid = 0
            child = self.spawner.spawn(uid, uid, argv, child_fds)
        except BaseException:
            host_socket.close()
            os.close(stderr_read)
            raise
        finally:
            guest_socket.close()
            for fd in fds_to_close:
                os.close(fd)

        return msgspec.structs.replace(
            wait_for_init(host_socket, child, stderr_read, uid),
            fork_server_env=fork_env if use_fork_server else None,
            disk_meter=DiskMeter(1 + OVERLAY_INODES) if image else DiskMeter(),
        )

    def attach_router(self, started: StartedSandbox, uid: int) -> SandboxFrame:
        """Give a sandbox a network interface. Raises SandboxError.

        Return a frame whose descriptors are the router's sockets. The caller closes it.
        """
        own_end, other_end = socket.socketpair()
        with own_end, other_end, contextlib.ExitStack() as stack:
            try:
                started.connection.send(b"network")
                namespace = stack.enter_context(contextlib.closing(started.connection.recv()))
                bundle_fd = code_bundle.reopen_readonly(self._router_bundle_fd)
                stack.callback(os.close, bundle_fd)
                argv = [*code_bundle.loader_command(self.interpreter), "@1", "@2", "@3", str(uid)]
                fds = [2, bundle_fd, other_end.fileno(), *namespace.fds]
                os.close(self.spawner.spawn(os.geteuid(), os.getegid(), argv, fds).pidfd)
                other_end.close()
                response = FrameSocket(own_end).recv()
            except (ConnectionBroken, OSError) as error:
                raise SandboxError("The sandbox's network could not be started.") from error
        if response.verb != b"ok":
            reason = response.fields[0].decode()
            raise SandboxError(f"{MISSING_NETWORK_MESSAGE.format(reason=reason)}.")
        return response

    def identify(self) -> tuple[object, ...]:
        """Return a key that changes with the programs and options that build a sandbox."""
        programs = map(user_cache.identify_file, (self._bwrap, self.interpreter))
        return (*programs, self.features, self._library_fd is None)

    def base_argv(
        self, disk: int, extra_mounts: Sequence[Mount], *, init_only: bool, host_dir: str = ""
    ) -> list[str]:
        """Return bubblewrap with the arguments that all sandboxes share."""
        stage_path = self.spawner.stage_path
        return [
            self.spawner.stage_program(self._bwrap),
            *mounts.isolation_args(self.features),
            *mounts.system_mount_args(init_only=init_only),
            *mounts.scratch_mount_args(disk, host_dir),
            *mounts.readonly_sysctl_args(),
            *mounts.masked_proc_args(),
            *mounts.extra_mount_args((*self.interpreter_mounts, *extra_mounts), stage_path),
        ]

    def _init_command(self) -> list[str]:
        return [*code_bundle.loader_command(self.interpreter), "@2", "@1"]

    def close(self) -> None:
        """Close the launcher's descriptors. Idempotent."""
        fds, self._owned_fds = self._owned_fds, []
        for fd in fds:
            os.close(fd)


def host_architecture() -> seccomp.Architecture:
    """Return this machine's system call numbers. Raises SandboxError if the architecture is unsupported."""
    name = platform.machine()
    if name not in seccomp.ARCHITECTURES:
        supported = " and ".join(seccomp.ARCHITECTURES)
        raise SandboxError(f"Sandboxes work only on {supported}, not on {name}.")
    return seccomp.ARCHITECTURES[name]


def find_bwrap(setting: str) -> str:
    """Return the path of bubblewrap: the setting, else from PATH, else from Accord's own directory. Raises
    SandboxError.
    """
    try:
        return str(find_program(BWRAP, setting))
    except Unavailable as error:
        raise SandboxError(error.message) from error


def find_interpreter() -> tuple[str, tuple[Mount, ...]]:
    """Return the Python that runs the init, and the mounts that it needs. Raises SandboxError."""
    if os.access(SYSTEM_PYTHON, os.X_OK) and _is_supported_python(SYSTEM_PYTHON):
        return SYSTEM_PYTHON, ()
    executable = os.path.realpath(sys.executable)
    prefix = os.path.realpath(sys.base_prefix)
    if not Path(executable).is_relative_to(prefix):
        raise SandboxError(
            "Sandboxes need /usr/bin/python3, version 3.8 or later. Install the package 'python3' of "
            "your distribution."
        )
    return executable, (() if prefix == "/usr" else (Mount(source=prefix),))


def _is_supported_python(interpreter: str) -> bool:
    code = f"import sys; sys.exit(sys.version_info < {_MIN_PYTHON_VERSION})"
    key = (user_cache.identify_file(interpreter), code)
    if user_cache.read("python", key) is not None:
        return True
    try:
        process = subprocess.run(
            [interpreter, "-I", "-S", "-c", code], env={}, timeout=30, capture_output=True
        )
    except (OSError, subprocess.SubprocessError):
        return False
    if process.returncode == 0:
        user_cache.write("python", key, b"")
    return process.returncode == 0


def is_world_readable(path: str) -> bool:
    """Return whether every user can traverse the parents of ``path`` and read the path itself."""
    target = Path(path)
    for component in (*target.parents, target):
        mode = component.stat().st_mode
        required_bit = stat.S_IXOTH if component != target else stat.S_IROTH
        if not mode & required_bit:
            return False
    return True


def _program_files(program: Path) -> dict[str, str]:
    """Return bubblewrap and, if it came from conda-forge, the library that it loads from ``../lib``."""
    libraries = program.parent.parent.glob("lib/libcap.so.*")
    return {str(path): str(path) for path in (program, *libraries)}


def wait_for_init(
    host_socket: socket.socket,
    child: SpawnedProcess,
    stderr: int,
    uid: int,
    make_disk_meter: Callable[[int], DiskMeter] = lambda _: DiskMeter(),
) -> StartedSandbox:
    """Wait for the init's ``hello``, and open a pidfd for it. On failure, kill the child and raise
    SandboxError.
    """
    connection = FrameSocket(_socket.socket(fileno=host_socket.detach()))
    connection.set_timeout(_HELLO_TIMEOUT_SECONDS)
    try:
        hello = _receive_hello(connection, uid)
        pidfd = syscalls.pidfd_open(hello.pid)
    except (ConnectionBroken, OSError) as error:
        connection.socket.close()
        with contextlib.suppress(ProcessLookupError):
            syscalls.pidfd_send_signal(child.pidfd, signal.SIGKILL)
        output = _read_stderr(stderr)
        os.close(stderr)
        os.close(child.pidfd)
        # Of a traceback, only the last line is the cause.
        cause = output.rpartition("\n")[2] if "Traceback" in output else output
        raise SandboxError(f"The sandbox did not start: {cause or error}.") from error

    return StartedSandbox(
        connection=connection,
        pidfd=pidfd,
        pid=hello.pid,
        launcher_pidfd=child.pidfd,
        stderr=stderr,
        root_fds=tuple(hello.fds[:3]),
        overlay_fds=tuple(hello.fds[3:]),
        disk_meter=make_disk_meter(hello.pid),
        imported_bytes=int(hello.fields[0]),
        cached_bytes=int(hello.fields[1]),
        can_fork_with_packages=hello.fields[2] == b"1",
    )


def _receive_hello(connection: FrameSocket, uid: int) -> SandboxFrame:
    hello = connection.recv()
    if hello.verb != b"hello" or len(hello.fds) not in (3, 5) or hello.uid != uid:
        hello.close()
        raise ConnectionBroken(f"expected a hello from uid {uid}, got a frame from uid {hello.uid}")
    return hello


def _read_stderr(stderr: int) -> str:
    poll = select.poll()
    poll.register(stderr, select.POLLIN)
    text = b""
    while poll.poll(1000) and len(text) < 10_000:
        chunk = os.read(stderr, 4096)
        if not chunk:
            break
        text += chunk
    return text.decode("utf-8", "replace").strip()
