"""Starts sandboxes without namespaces, using a directory, Landlock, seccomp and a uid."""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import os
import shutil
import socket
import stat
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec

from accord.core.model.errors import SandboxError
from accord.ports.sandbox import Mount, Preload, Sandbox
from accord.sandbox.accounting.disk import WalkingDiskMeter
from accord.sandbox.guest.frames import SandboxFrame
from accord.sandbox.guest.landlock_versions import REFER_VERSION
from accord.sandbox.launch import code_bundle, seccomp
from accord.sandbox.launch.bwrap import (
    Spawner,
    StartedSandbox,
    find_interpreter,
    host_architecture,
    is_world_readable,
    wait_for_init,
)
from accord.sandbox.launch.mounts import (
    HOST_RUNTIME_DIR,
    SYSTEM_DIRS,
    BwrapFeatures,
    exposed_etc_paths,
    runtime_files,
    validate_mount,
)
from accord.system import proc_self
from accord.system.syscall_numbers import SYSCALL_NUMBERS

_LANDLOCK_CREATE_RULESET_VERSION = 1
MIN_LANDLOCK_VERSION = REFER_VERSION
"""With version 1, programs could not move their own files between directories."""
_SANDBOX_DIR_PREFIX = "accord-sandbox-"
_REMAPPED_PREFIXES = ("/box/", "/tmp/")  # noqa: S108 - paths in the sandbox
_RUNTIME_COPY_PARENT = "/var/tmp"  # noqa: S108 - the owner of the copy is checked
_ST_NOEXEC = 8
_STICKY_WORLD_WRITABLE = stat.S_ISVTX | stat.S_IWOTH
_ALLOWED_DEVICES = ("null", "zero", "full", "random", "urandom")
_ALLOWED_PROC_ENTRIES = (
    "cpuinfo",
    "meminfo",
    "stat",
    "uptime",
    "loadavg",
    "version",
    "filesystems",
    "sys",
)
_NSS_FILES = ("/etc/passwd", "/etc/group", "/etc/nsswitch.conf", "/etc/hosts")
"""World-readable files that libraries use to look up names."""


def landlock_version() -> int:
    """Return the kernel's Landlock ABI version, or 0 if Landlock is unavailable."""
    if not SYSCALL_NUMBERS:  # the architecture is unsupported
        return 0
    libc = ctypes.CDLL(None, use_errno=True)
    return max(
        0,
        int(
            libc.syscall(
                SYSCALL_NUMBERS["landlock_create_ruleset"],
                None,
                ctypes.c_size_t(0),
                _LANDLOCK_CREATE_RULESET_VERSION,
            )
        ),
    )


class LandlockLauncher:
    """Starts sandboxes with Landlock, or without any isolation if ``unconfined`` is set.

    Raises SandboxError if the kernel lacks the required Landlock version.
    """

    has_namespaces = False
    has_user_namespaces = False
    features: None = None

    def __init__(
        self,
        spawner: Spawner,
        scratch: str,
        *,
        allow_unmapped_memory: bool,
        unconfined: bool = False,
    ) -> None:
        version = landlock_version()
        if not unconfined and version < MIN_LANDLOCK_VERSION:
            state = "is older than that of Linux 6.1" if version else "is missing or turned off"
            raise SandboxError(f"The kernel's Landlock {state}.")
        if not unconfined:
            host_architecture()  # raises SandboxError if there are no seccomp filters for it

        self._version = 0 if unconfined else version
        self._spawner = spawner
        self._unconfined = unconfined
        self.interpreter, self.interpreter_mounts = find_interpreter()

        # Without mounts, other uids cannot reach a Python in root's home directory.
        self.switches_uid = (
            spawner.switches_uids and is_world_readable(self.interpreter) and _can_share_pipes()
        )

        mountinfo = proc_self.read_rows("mountinfo")
        if not mountinfo:
            raise SandboxError("It needs to read /proc/self/mountinfo. Mount /proc.")

        groups = () if self.switches_uid else (os.getegid(), *os.getgroups())
        if not unconfined and _proc_hides_processes(mountinfo, groups):
            # The monitor could neither count nor kill a process that is not dumpable.
            raise SandboxError("It needs a /proc that is mounted without hidepid.")

        self._scratch_dir = _find_scratch_dir(scratch, must_be_shared=self.switches_uid)
        self._in_memory = _is_tmpfs(self._scratch_dir, mountinfo)
        self._allow_unmapped_memory = allow_unmapped_memory
        self._readable_paths = [mount.source for mount in self.interpreter_mounts]

        self._bundle_fd = code_bundle.compile_bundle(
            self.interpreter, "accord.sandbox.guest.landlock_init"
        )
        self.runtime_dir = _find_runtime_dir(must_be_shared=self.switches_uid)
        if self.runtime_dir:
            self._readable_paths.append(self.runtime_dir)

    def adopt_features(self, features: BwrapFeatures) -> None:
        """Do nothing, because this backend has no optional features."""

    def disable_failed_feature(self, error: SandboxError) -> None:
        """Return None, because this backend has no optional features."""

    def identify(self) -> None:
        """Return None, so that the self-test always runs."""

    def prepare_toolchain(
        self, mounts: Sequence[Mount], open_sandbox: Callable[[Mount], Sandbox]
    ) -> None:
        """There is no fork server to compile."""

    def attach_router(self, started: StartedSandbox, uid: int) -> SandboxFrame:  # noqa: ARG002 - required by SandboxLauncher
        raise SandboxError("sandbox.allowed_hosts needs sandboxes with a network namespace.")

    def start(
        self,
        uid: int,
        disk: int,
        mounts: Sequence[Mount],
        *,
        network: bool = False,
        preload: Preload = Preload(),  # noqa: ARG002 - no fork server here
        confidential: bool = False,
    ) -> StartedSandbox:
        """Start a sandbox. The ``disk`` limit is monitored, not enforced by the kernel. Raises
        SandboxError.
        """
        sandbox_dir = self._create_sandbox_dir(uid)

        host_socket, guest_socket = socket.socketpair()
        host_socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        stderr_read, stderr_write = os.pipe()
        fds_to_close = [stderr_write, code_bundle.reopen_readonly(self._bundle_fd)]
        argv = [*code_bundle.loader_command(self.interpreter), "@2", "@1", sandbox_dir]
        argv.append(str(self._version))

        try:
            child_fds = [stderr_write, guest_socket.fileno(), fds_to_close[1]]
            if self._unconfined:
                argv += ["", ""]
            else:
                arch = host_architecture()
                allow_unmapped = self._allow_unmapped_memory
                filters = [
                    seccomp.build_filter(
                        arch,
                        allow_unmapped_memory=allow_unmapped,
                        has_namespaces=False,
                        network=network,
                        confidential=confidential,
                        overrides=seccomp.list_program_overrides(self._version),
                    ),
                    seccomp.build_landlock_filter(arch, self._version, network=network),
                ]
                fds_to_close += map(code_bundle.create_memfd, filters)
                child_fds += fds_to_close[-2:]
                argv += ["@3", "@4", *_access_rules(self._readable_paths, mounts, network=network)]

            child = self._spawner.spawn(uid, uid, argv, child_fds)
        except BaseException:
            host_socket.close()
            os.close(stderr_read)
            Path(sandbox_dir).rmdir()
            raise
        finally:
            guest_socket.close()
            for fd in fds_to_close:
                os.close(fd)

        try:
            started = wait_for_init(
                host_socket,
                child,
                stderr_read,
                uid,
                lambda init_pid: WalkingDiskMeter(init_pid, disk, in_memory=self._in_memory),
            )
        except SandboxError:
            shutil.rmtree(sandbox_dir, ignore_errors=True)  # safe: no untrusted code has run in it
            raise
        supervisor_pid = None if self._unconfined else child.pid
        return msgspec.structs.replace(started, supervisor_pid=supervisor_pid)

    def _create_sandbox_dir(self, uid: int) -> str:
        try:
            sandbox_dir = tempfile.mkdtemp(prefix=_SANDBOX_DIR_PREFIX, dir=self._scratch_dir)
            if uid != os.geteuid():
                os.chown(sandbox_dir, uid, uid)
        except OSError as error:
            raise SandboxError(
                f"Cannot create a sandbox directory in {self._scratch_dir}: {error.strerror}. Set "
                "TMPDIR to another directory."
            ) from error
        return sandbox_dir

    def close(self) -> None:
        """Close the launcher's descriptors. Idempotent."""
        if self._bundle_fd >= 0:
            os.close(self._bundle_fd)
            self._bundle_fd = -1


def _can_share_pipes() -> bool:
    """Return whether another uid can be allowed to open a pipe by its path. gVisor forbids that."""
    read_fd, write_fd = os.pipe()
    try:
        os.fchmod(read_fd, 0o666)
    except PermissionError:
        return False
    finally:
        os.close(read_fd)
        os.close(write_fd)
    return True


def _find_runtime_dir(*, must_be_shared: bool) -> str:
    """Return a directory from which programs can read guest/runtime, or an empty string.

    That is Accord's own if they can reach it, and otherwise a copy, which all executors of a user share.
    """
    path = str(HOST_RUNTIME_DIR)
    if not path.startswith(_REMAPPED_PREFIXES) and (not must_be_shared or is_world_readable(path)):
        return path
    digest = hashlib.sha256(repr(runtime_files()).encode()).hexdigest()
    copy = Path(_RUNTIME_COPY_PARENT, f"accord-runtime-{os.geteuid()}-{digest[:16]}")
    try:
        if not copy.exists():
            _copy_runtime(copy)
        # Another user may have taken the name.
        return str(copy) if copy.lstat().st_uid == os.geteuid() else ""
    except OSError:  # a read-only file system
        return ""


def _copy_runtime(target: Path) -> None:
    with tempfile.TemporaryDirectory(dir=target.parent) as staging:
        files = Path(shutil.copytree(HOST_RUNTIME_DIR, Path(staging, "files")))
        for path in (files, *files.rglob("*")):
            path.chmod(0o755 if path.is_dir() else 0o644)
        with contextlib.suppress(OSError):  # another executor has just created it
            files.rename(target)


def _find_scratch_dir(setting: str, *, must_be_shared: bool) -> str:
    """Return the parent of the sandbox directories: the setting, else a usable temporary directory."""
    candidates = [setting] if setting else [tempfile.gettempdir(), "/var/tmp", "/dev/shm"]  # noqa: S108
    for path in map(os.path.realpath, candidates):
        is_usable = os.access(path, os.W_OK) and not os.statvfs(path).f_flag & _ST_NOEXEC
        if is_usable and (not must_be_shared or _is_shared_temp_dir(path)):
            return path
    mode = ", has the mode 1777" if must_be_shared else ""
    raise SandboxError(
        f"Sandboxes cannot use {' or '.join(candidates)}. Set TMPDIR to a directory that is "
        f"writable{mode} and is not mounted with noexec."
    )


def _is_shared_temp_dir(path: str) -> bool:
    return (
        is_world_readable(path)
        and Path(path).stat().st_mode & _STICKY_WORLD_WRITABLE == _STICKY_WORLD_WRITABLE
    )


def _describe_file_system(path: str, mountinfo: Sequence[str]) -> tuple[str, list[str]]:
    """Return the type and the options of a path's file system. Both are empty if it is not listed."""
    st_dev = Path(path).stat().st_dev
    device = f"{os.major(st_dev)}:{os.minor(st_dev)}"
    for line in mountinfo:
        mount, _, file_system = line.partition(" - ")
        if mount.split()[2] == device:
            fields = file_system.split(" ")
            return fields[0], fields[-1].split(",")
    return "", []


def _is_tmpfs(path: str, mountinfo: Sequence[str]) -> bool:
    return _describe_file_system(path, mountinfo)[0] == "tmpfs"


def _proc_hides_processes(mountinfo: Sequence[str], groups: Sequence[int]) -> bool:
    """Return whether /proc hides some processes from a member of these groups."""
    _, options = _describe_file_system("/proc", mountinfo)
    values = dict(option.split("=", 1) for option in options if "=" in option)
    if "hidepid" not in values:  # the kernel omits the default
        return False
    # The other modes exempt one group, by default that of root.
    return values["hidepid"] == "ptraceable" or int(values.get("gid", 0)) not in groups


def _access_rules(
    readable_paths: Sequence[str], mounts: Sequence[Mount], *, network: bool
) -> Iterator[str]:
    """Yield what the sandbox may access, as arguments for its first process, such as ``read:/usr``
    or ``network``. Raises SandboxError for an unusable mount.
    """
    for name in ("usr", *SYSTEM_DIRS):
        if Path("/", name).is_dir():
            yield f"read:/{name}"
    for path in (*exposed_etc_paths(), *_NSS_FILES, *readable_paths):
        if Path(path).exists():
            yield f"read:{path}"

    if network:
        yield "network"
        if Path("/etc/resolv.conf").exists():
            yield "read:/etc/resolv.conf"
    yield from (f"device:/dev/{name}" for name in _ALLOWED_DEVICES)
    yield from (f"noexec:/proc/{name}" for name in _ALLOWED_PROC_ENTRIES)

    for mount in mounts:
        validate_mount(mount)
        if mount.target not in ("", mount.source):
            raise SandboxError(
                f"Sandboxes on this machine cannot expose the mount {mount.source!r} at a different "
                "path. Leave its target empty."
            )
        yield f"{'write' if mount.writable else 'read'}:{mount.source}"
