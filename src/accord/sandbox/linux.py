"""The Linux sandbox provider: ``open`` gives a task a sandbox, and ``run`` runs a command in it.

Start reading here. launch/bwrap.py creates sandboxes with bubblewrap, and launch/landlock.py with Landlock
alone. pool.py keeps them between tasks, and command/ supervises one command. The code that runs inside
the sandbox is in guest/.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import signal
import stat
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path

import msgspec

from accord.config import SandboxSettings
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.globs import compile_globs
from accord.core.model.limits import MAX_IN_MEMORY_DISK_BYTES
from accord.core.scheduling.executor import Isolation
from accord.ports.clock import Clock
from accord.ports.sandbox import (
    Command,
    CommandResult,
    ImageRoot,
    Mount,
    OutputFile,
    OutputSink,
    ProgramFiles,
    Sandbox,
)
from accord.sandbox.accounting import cgroup
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.accounting.copy_up import CopyUpMonitor
from accord.sandbox.accounting.disk import DiskMeter
from accord.sandbox.accounting.hierarchy import CgroupUnavailable
from accord.sandbox.accounting.procfs import CpuAllocator, ProcAccounting
from accord.sandbox.command.run import CommandRun, InitExited
from accord.sandbox.guest import frames
from accord.sandbox.guest.frames import ConnectionBroken, SandboxFrame
from accord.sandbox.guest.safe_paths import MAX_LISTING_BYTES
from accord.sandbox.guest.snapshot import MAX_ENTRY_OVERHEAD_BYTES
from accord.sandbox.guest.unzip import write_all
from accord.sandbox.launch import toolchain_python
from accord.sandbox.launch.backends import (
    BWRAP_ROOT,
    BWRAP_USERNS,
    LANDLOCK,
    UNSAFE,
    BackendSelector,
)
from accord.sandbox.launch.bwrap import BwrapLauncher, Spawner, StartedSandbox, is_world_readable
from accord.sandbox.launch.mounts import BwrapFeatures
from accord.sandbox.pool import PoolKey, RunningSandbox, SandboxPool, pool_key
from accord.sandbox.refusals import RefusalWriter
from accord.sandbox.scratch import (
    FILES_DIR_NAME,
    ScratchMeter,
    ScratchSpace,
    VolumeMeter,
    is_usable_disk,
)
from accord.sandbox.selftest import (
    NoHold,
    SelfTest,
    check_test_image,
    create_test_image,
    identify_host,
)
from accord.sandbox.uids import can_mount, can_switch_uids
from accord.system import user_cache

_RESPONSE_TIMEOUT_SECONDS = 120.0
"""The timeout for a response from the init. It is enough for the init to write, unpack or list a
few hundred megabytes.
"""
_SELF_TEST_DISK_BYTES = 16 << 20
MAX_ARCHIVE_DEPTH = 32
_MAX_WIPE_ATTEMPTS = 200
_MAX_LISTED_FILES = 100_000
_MAX_GLOB_COST = 1 << 30
"""Limits pattern characters times path bytes, so that matching takes at most ten seconds."""
_MAX_COMMAND_BYTES = 6 << 20
"""Linux never accepts more than this for argv and environment combined."""
_MAX_LISTED_PATH_BYTES = 64 << 10
ISOLATION_LEVEL_BY_BACKEND = {LANDLOCK: "landlock", UNSAFE: "none"}
"""The isolation level of each backend without namespaces. For the bubblewrap backends, the
accounting method determines the level instead.
"""
_BACKEND_CAVEATS = {
    BWRAP_ROOT: (
        "sandboxes share the host's user namespace, but programs have no privileges in it",
    ),
    UNSAFE: ("sandbox.backend is unsafe-none: programs can do everything that their user can do",),
}
_IMAGES_NEED_BWRAP = "Images need sandboxes with user namespaces (sandbox.backend bwrap)."
_SANDBOX_IDS = itertools.count()
"""A counter that is shared by all providers in this process, so that cgroup names are unique."""


class VerifiedSetup(msgspec.Struct, frozen=True, kw_only=True):
    """What another process needs to create the same sandboxes as a provider that passed its self-test."""

    settings: SandboxSettings
    """The sandbox settings, with the backend that was selected."""
    first_uid: int
    temp_dir: Path | None
    scratch_dir: Path | None
    features: BwrapFeatures | None
    accounting_level: str
    isolation: Isolation


class LinuxSandboxProvider:
    """Creates sandboxes with the strongest backend that works on this machine.

    Archives and large working directories are in ``temp_dir``.
    If this process can change to other uids, each slot gets its own, starting at
    ``first_uid``. With ``reuse_self_test``, a self-test that the same bubblewrap sandbox has passed since
    the machine booted is not repeated.
    """

    def __init__(
        self,
        settings: SandboxSettings,
        clock: Clock,
        first_uid: int = 200_000,
        temp_dir: Path | None = None,
        *,
        reuse_self_test: bool = False,
    ) -> None:
        if first_uid <= 0:
            raise SandboxError(
                "executor.first_uid must be above 0, because no program may run as root."
            )
        self._settings = settings
        self._clock = clock
        self._first_uid = first_uid
        self._reuse_self_test = reuse_self_test
        self._temp_dir = temp_dir
        self._accounting = choose_accounting(settings.cgroup, clock)
        self._copy_ups = CopyUpMonitor()
        self._spawner = Spawner(switches_uids=can_switch_uids(first_uid))
        self._backends = BackendSelector(settings, self._spawner, has_cgroup=self._has_cgroup)
        self._pool = SandboxPool(self._start_sandbox, clock)
        self._cpu_allocator = CpuAllocator()
        self._lock = threading.Lock()
        self._isolation: Isolation | None = None

    def export_setup(self) -> VerifiedSetup:
        """Return what another process needs to create the same sandboxes with ``from_setup``.

        Raises SandboxError if the self-test fails.
        """
        isolation = self.isolation()
        launcher = self._backends.launcher
        return VerifiedSetup(
            settings=msgspec.structs.replace(self._settings, backend=self.backend),
            first_uid=self._first_uid,
            temp_dir=self._temp_dir,
            scratch_dir=self._scratch.path if self._scratch else None,
            features=launcher.features if isinstance(launcher, BwrapLauncher) else None,
            accounting_level=self._accounting.level,
            isolation=isolation,
        )

    @classmethod
    def from_setup(cls, setup: VerifiedSetup, clock: Clock, slots: int) -> LinuxSandboxProvider:
        """Return a provider that skips the self-test. Raises SandboxError if it would isolate differently.

        Until its first sandbox it has no threads or children, so the process may fork once for each slot.
        Each fork then calls ``select_slot``.
        """
        provider = cls(setup.settings, clock, setup.first_uid, setup.temp_dir)
        if provider._accounting.level != setup.accounting_level:
            raise SandboxError(
                f"The isolation level {setup.accounting_level} is no longer available: "
                f"{provider._accounting.fallback_reason}. Restart the executor."
            )
        if setup.features and isinstance(launcher := provider._backends.launcher, BwrapLauncher):
            launcher.features = setup.features
        provider._scratch = ScratchSpace(setup.scratch_dir) if setup.scratch_dir else None
        provider._isolation = setup.isolation
        provider._cpu_allocator = CpuAllocator(slots)
        return provider

    def select_slot(self, slot: int) -> None:
        """Set up this forked process as the worker of ``slot``. Raises OSError.

        This starts the helper that launches sandboxes, and joins the table in which all workers
        share out the CPUs. Call it before starting any thread.
        """
        self._spawner.start_as_fork()
        self._cpu_allocator.select_process(slot)

    def remove_stale(self) -> None:
        """Kill and remove what is left of the sandboxes of dead processes."""
        self._accounting.remove_stale()
        if self._scratch:
            self._scratch.remove_stale()

    @cached_property
    def _scratch(self) -> ScratchSpace | None:
        """The disk space for large working directories, or None if they must be in memory. Read this
        only after the backend has been selected.
        """
        if not (self._temp_dir and self.namespace_launcher and self._temp_dir.is_dir()):
            return None
        try:
            # The directory is two levels down, because Accord's CLI makes the direct entries of
            # ``temp_dir`` private, and sandboxes' uids must be able to enter this one.
            scratch = ScratchSpace(self._temp_dir / "scratch" / "tasks")
        except OSError:  # the disk is full
            return None
        scratch.remove_stale()
        return scratch if is_usable_disk(scratch.path) else None

    def measure_disk_space(self) -> int | None:
        self.isolation()
        return self._scratch.count_free_bytes() if self._scratch else None

    @property
    def backend(self) -> str:
        """The backend, as named in ``sandbox.backend``.

        The value is final once ``isolation`` has returned.
        """
        return self._backends.backend

    @property
    def rejected_backends(self) -> Mapping[str, str]:
        """The stronger backends that are unavailable, with the reason for each."""
        return self._backends.rejected

    @property
    def switches_uid(self) -> bool:
        return self._backends.launcher.switches_uid

    @property
    def accounting(self) -> Accounting:
        return self._accounting

    @property
    def namespace_launcher(self) -> BwrapLauncher | None:
        """The launcher of sandboxes with user namespaces, if they work here.

        The value is final once ``isolation`` has returned.
        """
        launcher = self._backends.launcher
        return (
            launcher
            if isinstance(launcher, BwrapLauncher) and self.backend == BWRAP_USERNS
            else None
        )

    @property
    def python(self) -> str:
        return self._backends.launcher.interpreter

    @property
    def recorder_dir(self) -> str:
        return self._backends.launcher.runtime_dir

    def isolation(self) -> Isolation:
        """Run the self-test once. Raises SandboxError if no sandbox can be created or an attack succeeds."""
        with self._lock:
            if self._isolation is None:
                self._isolation = self._select_backend()
            return self._isolation

    def _select_backend(self) -> Isolation:
        """Return the isolation of the first backend that can create a sandbox. Raises SandboxError."""
        while True:
            try:
                # Fall back only if no sandbox can be created, never because an attack succeeded.
                return self._test_backend()
            except NoHold:
                raise
            except SandboxError as error:
                self._backends.try_next(error)

    def _test_backend(self) -> Isolation:
        """Run the self-test on the current backend, and return its isolation."""
        backend = self._backends.backend
        launcher = self._backends.launcher
        if self._settings.allowed_hosts and not isinstance(launcher, BwrapLauncher):
            raise SandboxError("sandbox.allowed_hosts needs sandboxes with a network namespace.")
        notes = [self._accounting.fallback_reason] if self._accounting.fallback_reason else []
        try:
            checks = self._run_self_test()
        except SandboxError as error:
            if backend != BWRAP_USERNS or "userns" not in error.message:
                raise
            if "Unknown option" in error.message or not isinstance(launcher, BwrapLauncher):
                raise
            # --disable-userns failed. Retry without it: the seccomp filter also blocks them.
            launcher.features = BwrapFeatures(disable_userns=False)
            notes.append("only the seccomp filter forbids new user namespaces")
            checks = self._run_self_test()
        if backend == LANDLOCK:
            failure = self.rejected_backends.get(BWRAP_USERNS, "sandbox.backend is landlock")
            notes.insert(0, failure.rstrip("."))
        reason = "; ".join([*_BACKEND_CAVEATS.get(backend, ()), *notes])
        level = ISOLATION_LEVEL_BY_BACKEND.get(backend, self._accounting.level)
        return Isolation(level=level, reason=reason, checks=checks)

    def _run_self_test(self) -> dict[str, str]:
        """Return the outcome of each attack; empty for the backend that does not isolate."""
        return self._reuse_or_run("self-test", self._attack_sandbox)

    def check_images(self, directory: str) -> str:
        self.isolation()
        try:
            Path(directory).mkdir(mode=0o700, parents=True, exist_ok=True)
            name = f"image-self-test-{Path(directory).stat().st_dev}"
            self._reuse_or_run(name, partial(self._attack_image, directory))
        except NoHold:
            raise
        except SandboxError as error:
            return error.message
        except OSError as error:
            return f"The file system of {directory} cannot hold layers: {error.strerror}."
        return ""

    def check_allowed_hosts(self) -> str:
        if not self._settings.allowed_hosts:
            return ""
        self.isolation()
        launcher = self._backends.launcher
        assert isinstance(launcher, BwrapLauncher)  # noqa: S101 - the self-test rejects the others
        key = pool_key(0, _SELF_TEST_DISK_BYTES, (), network=False)
        with contextlib.closing(self._start_sandbox(key)) as running:
            try:
                launcher.attach_router(running.started, self._choose_uid(key)).close()
            except SandboxError as error:
                return error.message
        return ""

    def _attack_image(self, directory: str) -> dict[str, str]:
        if (launcher := self.namespace_launcher) is None:
            raise SandboxError(_IMAGES_NEED_BWRAP)
        with create_test_image(directory, self._uid_for_slot(0)) as (image, mounts):
            return self._attack_sandbox((*mounts, *launcher.interpreter_mounts), image)

    def _reuse_or_run(self, name: str, test: Callable[[], dict[str, str]]) -> dict[str, str]:
        launcher = self._backends.launcher
        if not (self._reuse_self_test and isinstance(launcher, BwrapLauncher)):
            return test()
        sandbox = (
            launcher.identify(),
            self._settings,
            self._accounting.level,
            self._uid_for_slot(0),
        )
        checks = user_cache.get_or_compute(
            name, (sandbox, identify_host()), lambda: msgspec.json.encode(test())
        )
        return msgspec.json.decode(checks, type=dict[str, str])

    def _attack_sandbox(
        self, mounts: Sequence[Mount] = (), image: ImageRoot | None = None
    ) -> dict[str, str]:
        sandbox = self._open(0, _SELF_TEST_DISK_BYTES, mounts, "", image=image)
        try:
            if image is not None:
                check_test_image(sandbox, self.python)
            if self._backends.backend == UNSAFE:
                return {}
            init_pid = sandbox.init_pid if self._backends.backend == LANDLOCK else 1
            test = SelfTest(
                self._spawner, self._backends.launcher.interpreter, self._uid_for_slot(0), init_pid
            )
            return test.run(sandbox)
        finally:
            sandbox.close()

    def open(
        self,
        slot: int,
        disk: int,
        mounts: Sequence[Mount] = (),
        user: str = "",
        *,
        network: bool = False,
        snapshot_fd: int | None = None,
        preload_module: str = "",
        confidential: bool = False,
        image: ImageRoot | None = None,
    ) -> Sandbox:
        self.isolation()
        python = toolchain_python.find_source(mounts)
        launcher = self.namespace_launcher if python else None
        if launcher and python not in launcher.toolchain_code:
            launcher.toolchain_code[python] = toolchain_python.compile_guest_code(
                python, lambda mount: self._open(slot, toolchain_python.DISK_BYTES, [mount], "")
            )
        sandbox = self._open(
            slot,
            disk,
            mounts,
            user,
            network=network,
            snapshot_fd=snapshot_fd,
            preload_module=preload_module,
            confidential=confidential,
            image=image,
        )
        if snapshot_fd is not None:
            try:
                sandbox.load_snapshot(snapshot_fd)
            except BaseException:
                sandbox.close()
                raise
        return sandbox

    def _open(
        self,
        slot: int,
        disk: int,
        mounts: Sequence[Mount],
        owner: str,
        *,
        network: bool = False,
        snapshot_fd: int | None = None,
        preload_module: str = "",
        confidential: bool = False,
        image: ImageRoot | None = None,
    ) -> LinuxSandbox:
        mounts = (*self._settings.mounts, *mounts)
        key = pool_key(
            slot,
            disk,
            mounts,
            network=network,
            preload_module=preload_module,
            confidential=confidential,
            image=image,
        )
        if disk > MAX_IN_MEMORY_DISK_BYTES and self._scratch:
            # Clearing the owner keeps the sandbox from being reused, because a wipe cannot fully
            # reset directories on a disk.
            owner = ""
        running = self._pool.acquire(key, owner, snapshot_fd)
        return_to_pool = partial(self._pool.release, running, key, owner)
        return LinuxSandbox(
            running,
            return_to_pool,
            self._settings,
            self._clock,
            self._cpu_allocator,
            has_cgroup=self._has_cgroup,
            temp_dir=self._temp_dir,
        )

    @property
    def _has_cgroup(self) -> bool:
        return self._accounting.counts_all_memory

    def _start_sandbox(self, key: PoolKey) -> RunningSandbox:
        launcher = self._backends.launcher
        start: Callable[..., StartedSandbox] = launcher.start
        has_router = (
            key.network and bool(self._settings.allowed_hosts) and not self._settings.network
        )
        if key.image is not None:
            if self.namespace_launcher is None:
                raise SandboxError(_IMAGES_NEED_BWRAP)
            start = partial(self.namespace_launcher.start, image=key.image)
        if has_router:
            start = partial(start, has_router=True)
        if key.disk > MAX_IN_MEMORY_DISK_BYTES and self._scratch:
            start = partial(self._start_on_disk, self._scratch, start)
        uid = self._choose_uid(key)
        started = start(
            uid,
            key.disk,
            key.mounts,
            network=key.network and not has_router,
            preload_module=key.preload_module,
            confidential=key.confidential,
        )
        name = f"{key.slot}-{next(_SANDBOX_IDS)}"
        running = RunningSandbox(
            started, name, self._accounting, self._copy_ups, confidential=key.confidential
        )
        if has_router:
            assert isinstance(launcher, BwrapLauncher)  # noqa: S101 - the self-test rejects the others
            running.start_router(launcher, uid, self._settings.allowed_hosts, self._clock)
        return running

    def _start_on_disk(
        self,
        scratch: ScratchSpace,
        start: Callable[..., StartedSandbox],
        uid: int,
        disk: int,
        mounts: Sequence[Mount],
        **options: object,
    ) -> StartedSandbox:
        """Call a launcher's ``start`` with a new volume or directory, which is deleted with the sandbox."""
        with contextlib.ExitStack() as on_failure:
            meter: DiskMeter
            if scratch.has_volumes:
                meter = volume = VolumeMeter(scratch, uid, disk)
                on_failure.callback(volume.close)
                with self._spawner.stage_mount(volume.mount_fd) as staged:
                    host_dir = f"{staged}/{FILES_DIR_NAME}"
                    started = start(uid, disk, mounts, host_dir=host_dir, is_volume=True, **options)
            else:
                staged = self._spawner.stage_path(str(scratch.path))
                directory = scratch.create_directory(uid)
                on_failure.callback(directory.delete)
                host_dir = str(staged / directory.path.relative_to(scratch.path))
                started = start(uid, disk, mounts, host_dir=host_dir, **options)
                meter = ScratchMeter(directory, disk, started.pid, self._clock)
            on_failure.pop_all()
        return msgspec.structs.replace(started, disk_meter=meter)

    def _uid_for_slot(self, slot: int) -> int:
        return self._first_uid + slot if self.switches_uid else os.geteuid()

    def _choose_uid(self, key: PoolKey) -> int:
        """Return the host uid of a new sandbox. Raises SandboxError."""
        slot_uid = self._uid_for_slot(key.slot)
        if not self.switches_uid:
            return slot_uid
        uid = slot_uid
        if self.backend in (LANDLOCK, UNSAFE):
            # No mount can give another uid a way into the executor's private directories. The sandbox
            # then has the executor's uid, without capabilities, as under an ordinary user.
            sources = (Path(mount.source).resolve() for mount in key.mounts)
            if any(path.exists() and not is_world_readable(str(path)) for path in sources):
                uid = os.geteuid()
        elif key.image is not None and not can_mount():
            # No id-mapped mount can give the layers to the slot's uid, so the sandbox gets their owner's.
            uid = Path(key.image.directory, key.image.layers[0]).stat().st_uid
            if uid == 0:
                raise SandboxError(
                    "The files of this task's image belong to root. Install it again."
                )
        has_firewall = self._settings.network and not self._settings.network_unguarded
        if uid != slot_uid and key.network and has_firewall:
            raise SandboxError(
                "This task cannot have its slot's uid, by which the firewall knows it. That needs user "
                "namespaces, and root with the capability SYS_ADMIN."
            )
        return uid

    def close(self) -> None:
        with self._lock:
            self._pool.close()
            self._copy_ups.close()
            self._spawner.close()
            self._backends.launcher.close()
            self._accounting.close()


class LinuxSandbox:
    """One task's handle on a running sandbox. ``close`` offers it to the pool through ``return_to_pool``."""

    def __init__(
        self,
        running: RunningSandbox,
        return_to_pool: Callable[[], bool],
        settings: SandboxSettings,
        clock: Clock,
        cpu_allocator: CpuAllocator,
        *,
        has_cgroup: bool,
        temp_dir: Path | None = None,
    ) -> None:
        self._temp_dir = temp_dir
        self._running = running
        self._started = running.started
        self._return_to_pool = return_to_pool
        self._settings = settings
        self._clock = clock
        self._cpu_allocator = cpu_allocator
        self._has_cgroup = has_cgroup
        self._lock = threading.Lock()
        self._killed = False
        self._released = False
        """True once this handle no longer owns the running sandbox, so a late ``kill`` cannot hit the next
        task.
        """
        self._closed = False

    @property
    def init_pid(self) -> int:
        """The init's pid on the host."""
        return self._started.pid

    # -- files in ------------------------------------------------------------------------

    def write(self, path: str, chunks: Iterable[bytes], mode: int = 0o644) -> None:
        response = self._send_file((b"write", _encode_path(path), b"%d" % mode), chunks)
        self._raise_for_response(response, f"The path {path!r}")

    def unpack(
        self, archive: Iterable[bytes], into: str = "", program: ProgramFiles | None = None
    ) -> None:
        limits = (
            self._settings.max_archive_bytes,
            self._settings.max_archive_entries,
            MAX_ARCHIVE_DEPTH,
        )
        request = [b"unpack", _encode_path(into), *(b"%d" % limit for limit in limits)]
        if program:
            request += map(str.encode, (program.file, *program.suffixes))
        with self._buffer_archive(archive) as fd, self._init_request():
            self._started.connection.send(*request, fds=[fd])
            response = self._started.connection.recv()
            response.close()
        if response.verb == b"full" or self._wipe_if_over_disk_limit(response):
            raise Invalid("The unpacked zip file is larger than the disk limit.", field="data")
        if response.verb == b"bad":
            raise Invalid(
                f"The archive cannot be unpacked: {_response_text(response)}.", field="data"
            )
        if response.verb == b"lacks" and program:
            raise Invalid(
                f"The zip file has no {program.file or '*' + program.suffixes[0]}, but: "
                f"{_response_text(response)}. Rename your file, or use your own commands.",
                field="source.zip",
            )
        self._raise_for_response(response, "The archive")

    @contextlib.contextmanager
    def _buffer_archive(self, archive: Iterable[bytes]) -> Iterator[int]:
        """Copy the archive to a temporary file, and yield its descriptor: reading a zip requires seeking."""
        remaining_bytes = self._settings.max_archive_bytes
        with tempfile.TemporaryFile(buffering=0, dir=self._temp_dir) as file:
            for chunk in archive:
                remaining_bytes -= len(chunk)
                if remaining_bytes < 0:
                    raise Invalid(
                        "The archive is larger than the setting sandbox.max_archive_bytes allows.",
                        field="data",
                    )
                write_all(file.fileno(), chunk)
            yield file.fileno()

    def load_snapshot(self, snapshot_fd: int) -> None:
        """Restore a saved work directory unless its files are still there, and keep them for the next
        test case.
        """
        if self._running.reused_files is None:
            self.restore(snapshot_fd)
            self._running.retain_files(snapshot_fd)

    def restore(self, snapshot_fd: int) -> None:
        with self._init_request():
            self._started.connection.send(b"restore", fds=[snapshot_fd])
            response = self._started.connection.recv()
            response.close()
        self._raise_for_response(response, "The snapshot of the work directory")

    def _send_file(self, request: Sequence[bytes], chunks: Iterable[bytes]) -> SandboxFrame:
        with self._init_request():
            self._started.connection.send(*request, more=True)
            try:
                for chunk in chunks:
                    for offset in range(0, len(chunk), frames.MAX_CHUNK_BYTES):
                        self._started.connection.send(
                            b"data", chunk[offset : offset + frames.MAX_CHUNK_BYTES], more=True
                        )
            finally:
                # Finish the exchange even if ``chunks`` raises, so that the connection stays in sync.
                self._started.connection.send(b"end")
                response = self._started.connection.recv()
            response.close()
            return response

    def _raise_for_response(self, response: SandboxFrame, subject: str) -> None:
        if response.verb == b"bad":
            raise Invalid(f"{subject} cannot be used: it {_response_text(response)}.", field="path")
        if response.verb == b"full" or self._wipe_if_over_disk_limit(response):
            raise Invalid(f"{subject} does not fit within the disk limit.", field="limits.disk")
        if response.verb != b"ok":
            raise SandboxError(
                f"{subject} cannot be written in the sandbox: {_response_text(response)}."
            )

    def _wipe_if_over_disk_limit(self, response: SandboxFrame) -> bool:
        """Return whether a successful write exceeded the disk limit.

        If so, wipe the sandbox, and kill it if that fails.
        """
        if response.verb != b"ok" or not self._started.disk_meter.is_over_limit(
            self._started.root_fds
        ):
            return False
        # Each wipe resumes where the previous one timed out.
        if not any(self._running.wipe() for _ in range(_MAX_WIPE_ATTEMPTS)):
            self.kill()
        return True

    # -- running -------------------------------------------------------------------------

    def run(
        self, command: Command, stdout: OutputSink, stderr: OutputSink, stop: threading.Event
    ) -> CommandResult:
        refusals = self._running.refusals
        if refusals is None:
            return self._run(command, stdout, stderr, stop)
        writer = RefusalWriter(refusals, stderr)
        if command.on_running is not None:
            on_running = partial(writer.watch_laps, command.on_running)
            command = msgspec.structs.replace(command, on_running=on_running)
        result = self._run(command, stdout, writer.write, stop)
        writer.finish_task()
        return result

    def _run(
        self, command: Command, stdout: OutputSink, stderr: OutputSink, stop: threading.Event
    ) -> CommandResult:
        argv_and_env = _encode_argv_and_env(command)
        self._begin_use()
        memory_limits = command.limits
        if self._started.disk_meter.is_on_data_disk:  # the files then need only some page cache
            memory_limits = msgspec.structs.replace(memory_limits, disk=MAX_IN_MEMORY_DISK_BYTES)
        budget = command.memory_budget
        if budget and budget.offered < memory_limits.memory:  # a meter is exact only near its limit
            memory_limits = msgspec.structs.replace(memory_limits, memory=budget.offered)
        meter = self._running.account.create_meter(memory_limits)
        started_at = self._clock.monotonic()
        cpus = self._cpu_allocator.acquire(
            self.init_pid, command.processors, self._running.last_cpus
        )
        self._running.last_cpus = cpus
        run = CommandRun(
            self._started,
            meter,
            self._clock,
            command,
            argv_and_env,
            cpus=cpus,
            has_cgroup=self._has_cgroup,
            reuses_files=self._running.reused_files is not None,
        )
        try:
            result = run(stdout, stderr, stop)
        except InitExited as error:
            killed = self._killed
            self._kill_and_wait()
            total = meter.finish()
            if not killed and not total.out_of_memory:
                raise SandboxError(
                    "The sandbox init exited while the command was running."
                ) from error
            return CommandResult(
                signal=signal.SIGKILL,
                wall_time=self._clock.monotonic() - started_at,
                cpu_time=total.cpu or 0.0,
                peak_memory=total.peak_memory,
                limit=None if killed else "memory",  # the OOM killer picked the init
                killed=killed,
            )
        except BaseException:
            self._kill_and_wait()
            meter.finish()
            raise
        finally:
            self._cpu_allocator.release(cpus)
        self._running.usage_after_wipe = run.disk_usage if run.wiped else None
        # Report an image file that did not fit when overlayfs copied it for writing, unless the program
        # was killed, which also interrupts such a copy.
        if self._running.poll_copy_up_failure() and not (result.limit or result.killed):
            free_bytes = command.limits.disk - run.disk_usage[0].used_bytes
            # The limit on a file's size is reported only if the program failed.
            file_limit = "file" if result.exit_code != 0 else None
            limit = file_limit if command.limits.file < free_bytes else "disk"
            result = msgspec.structs.replace(result, limit=limit)
        if self._running.has_modified_image:
            return msgspec.structs.replace(result, modified_image=True)
        return result

    # -- files out -----------------------------------------------------------------------

    def collect(
        self, globs: Sequence[str], max_files: int, max_bytes: int
    ) -> Iterator[OutputFile | str]:
        files = self._list_matching_files(globs)
        paths = {path for path, _ in files}
        for path, size in files:
            name = _escape_undecodable(path)
            fits = max_files > 0 and size <= max_bytes and (name == path or name not in paths)
            paths.add(name)
            fd = self._open_regular_file(path, size) if size >= 0 and fits else None
            if fd is None:
                yield name
                continue
            max_files -= 1
            max_bytes -= size
            try:
                yield OutputFile(path=name, size=size, chunks=_read_chunks(fd, size))
            finally:
                os.close(fd)

    def _list_matching_files(self, globs: Sequence[str]) -> list[tuple[str, int]]:
        entries: list[tuple[str, int, int]] = []
        matches = compile_globs(globs)
        remaining_bytes = min(MAX_LISTING_BYTES, _MAX_GLOB_COST // (sum(map(len, globs)) + 1))
        with self._init_request():
            self._started.connection.send(
                b"list", b"%d" % _MAX_LISTED_FILES, b"%d" % remaining_bytes
            )
            for _ in range(_MAX_LISTED_FILES + 1):
                frame = self._started.connection.recv()
                frame.close()
                if frame.verb == b"end":
                    break
                entries.append(_parse_file_entry(frame))
                remaining_bytes -= len(frame.fields[0])
                if remaining_bytes < 0:
                    raise ConnectionBroken("the file list is too long")
        matching = []
        for path, size, mode in entries:
            self._begin_use()  # matching can be slow; stop early if the task was canceled
            if matches(path) and not stat.S_ISDIR(mode):
                matching.append((path, size))
        return sorted(matching)

    def _open_regular_file(self, path: str, size: int) -> int | None:
        """Return a descriptor of the file, or None unless it is still a regular file of that size."""
        with self._init_request():
            self._started.connection.send(b"open", path.encode(errors="surrogateescape"))
            frame = self._started.connection.recv()
        # The init is not trusted, so check the descriptor on the host too.
        file_stat = os.fstat(frame.fds[0]) if frame.verb == b"ok" and len(frame.fds) == 1 else None
        if file_stat is None or not stat.S_ISREG(file_stat.st_mode) or file_stat.st_size != size:
            frame.close()
            return None
        fd = frame.fds.pop()
        frame.close()
        return fd

    def save(self, max_files: int, max_bytes: int) -> Iterator[bytes]:
        with self._init_request():
            self._started.connection.send(b"save", b"%d" % max_files, b"%d" % max_bytes)
            chunks = self._receive_snapshot(max_bytes + max_files * MAX_ENTRY_OVERHEAD_BYTES)
            try:
                for chunk in chunks:  # noqa: UP028 - yield from would close it early
                    yield chunk
            finally:
                for _ in chunks:  # discard the rest, or it would be read as the next response
                    pass

    def _receive_snapshot(self, remaining_bytes: int) -> Iterator[bytes]:
        while True:
            frame = self._started.connection.recv()
            frame.close()
            if frame.verb != b"data":
                break
            chunk = b"".join(frame.fields)
            remaining_bytes -= len(chunk)
            if remaining_bytes < 0:
                raise ConnectionBroken("more bytes than were asked for")
            yield chunk
        if frame.verb == b"bad":
            raise Invalid(
                f"The work directory cannot be copied: it {_response_text(frame)}.", field="source"
            )
        if frame.verb != b"end":
            raise SandboxError(f"The work directory cannot be copied: {_response_text(frame)}.")

    # -- teardown ------------------------------------------------------------------------

    def kill(self) -> None:
        with self._lock:
            if not self._released:
                self._killed = True
                self._running.kill()

    def close(self) -> None:
        if self._closed:
            return
        with self._lock:
            self._released = not self._killed
        if self._released and self._return_to_pool():
            self._closed = True
            return
        self._running.kill_and_wait()
        self._running.evict_confidential_pages()
        with self._lock:
            self._released = True
            self._closed = True
            self._running.close()

    def _kill_and_wait(self) -> None:
        self.kill()
        self._running.kill_and_wait()

    @contextlib.contextmanager
    def _init_request(self) -> Iterator[None]:
        """Wrap an exchange with the init. A protocol error kills the sandbox and raises SandboxError."""
        self._begin_use()
        self._started.connection.set_timeout(_RESPONSE_TIMEOUT_SECONDS)
        try:
            yield
        except (ConnectionBroken, ValueError) as error:
            self.kill()
            raise SandboxError(f"The sandbox init is not responding: {error}.") from error

    def _begin_use(self) -> None:
        """Raise SandboxError if the sandbox is closed. Otherwise mark it as needing another wipe."""
        if self._killed or self._closed:
            raise SandboxError("The sandbox has been closed.")
        self._running.usage_after_wipe = None


def choose_accounting(kind: str, clock: Clock) -> Accounting:
    """Return the requested accounting method, or the best one for ``auto``. Raises SandboxError."""
    if kind == "poll":
        return ProcAccounting("sandbox.cgroup is set to poll")
    reasons = []
    for name, open_cgroups in (("v2", cgroup.open_v2), ("v1", cgroup.open_v1)):
        if kind not in ("auto", name):
            continue
        try:
            return open_cgroups(clock)
        except CgroupUnavailable as error:
            reasons.append(str(error))
    if kind != "auto":
        reason = reasons[0] if reasons else "it must be auto, v2, v1 or poll"
        raise SandboxError(f"sandbox.cgroup is {kind!r}, but {reason}.")
    return ProcAccounting("; ".join(reasons))


def _encode_argv_and_env(command: Command) -> list[bytes]:
    """Return the arguments followed by the ``NAME=value`` pairs. Raises Invalid."""
    argv = command.argv
    env = command.env
    joined = os.fsencode("\0".join((*argv, *map("=".join, env.items()))))
    words = joined.split(b"\0")
    if not argv or not argv[0] or len(words) > len(argv) + len(env):
        raise Invalid("A command needs a program and must not contain NUL bytes.", field="command")
    # The kernel also counts one pointer per string.
    if len(joined) + 8 * len(words) > _MAX_COMMAND_BYTES:
        raise Invalid("Arguments and environment are too long; use stdin.", field="command")
    if "" in env or "=" in "".join(env):
        raise Invalid(
            "The name of an environment variable must not be empty or contain '='.", field="env"
        )
    return words


def _encode_path(path: str) -> bytes:
    try:
        return path.encode()
    except UnicodeEncodeError as error:
        raise Invalid(f"The path {path!r} is not valid Unicode.", field="path") from error


def _escape_undecodable(path: str) -> str:
    """Write each byte of a listed path that is not UTF-8 as %XX, so that the path can be stored."""
    return re.sub("[\udc80-\udcff]", lambda match: f"%{ord(match[0]) & 0xFF:02X}", path)


def _response_text(response: SandboxFrame) -> str:
    """Return the init's message, truncated because untrusted code may have influenced it."""
    return b" ".join(response.fields)[:1000].decode("utf-8", "replace")


def _parse_file_entry(frame: SandboxFrame) -> tuple[str, int, int]:
    """Return (path, size, mode) from a ``file`` frame. Raises ConnectionBroken if it is malformed."""
    if (
        frame.verb != b"file"
        or len(frame.fields) != 3
        or len(frame.fields[0]) > _MAX_LISTED_PATH_BYTES
    ):
        raise ConnectionBroken("malformed file list")
    return (
        frame.fields[0].decode(errors="surrogateescape"),
        int(frame.fields[1]),
        int(frame.fields[2]),
    )


def _read_chunks(fd: int, size: int) -> Iterator[bytes]:
    offset = 0
    while offset < size:
        chunk = os.pread(fd, min(1 << 20, size - offset), offset)
        if not chunk:
            return
        offset += len(chunk)
        yield chunk
