"""The Linux sandbox provider: ``open`` gives a task a sandbox, and ``run`` runs a command in it.

Start reading here. This module selects a backend and tests it. starter.py starts sandboxes with that
backend's launcher: launch/bwrap.py uses bubblewrap, and launch/landlock.py Landlock alone. pool.py keeps
them between tasks. A task uses its sandbox through handle.py, and command/ supervises one command. The
code that runs inside the sandbox is in guest/.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path

import msgspec

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.core.model.limits import MAX_IN_MEMORY_DISK_BYTES
from accord.core.scheduling.executor import Isolation
from accord.ports.clock import Clock
from accord.ports.sandbox import (
    ImageRoot,
    Mount,
    Preload,
    Sandbox,
)
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.accounting.copy_up import CopyUpMonitor
from accord.sandbox.accounting.procfs import CpuAllocator
from accord.sandbox.accounting.selection import choose_accounting
from accord.sandbox.container.provider import ContainerHost
from accord.sandbox.handle import LinuxSandbox
from accord.sandbox.launch import toolchain_python
from accord.sandbox.launch.backends import (
    BWRAP_ROOT,
    BWRAP_USERNS,
    LANDLOCK,
    UNSAFE,
    BackendSelector,
)
from accord.sandbox.launch.bwrap import Spawner
from accord.sandbox.launch.mounts import BwrapFeatures
from accord.sandbox.pool import PoolKey, RunningSandbox, SandboxPool, pool_key
from accord.sandbox.scratch import (
    ScratchSpace,
    is_usable_disk,
)
from accord.sandbox.selftest import (
    NoHold,
    SelfTest,
    check_test_image,
    create_test_image,
    identify_host,
)
from accord.sandbox.starter import IMAGES_NEED_BWRAP, SandboxStarter
from accord.sandbox.uids import can_switch_uids
from accord.system import user_cache

_SELF_TEST_DISK_BYTES = 16 << 20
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
        self._starter = SandboxStarter(
            settings,
            clock,
            first_uid=first_uid,
            backends=self._backends,
            spawner=self._spawner,
            accounting=self._accounting,
            copy_ups=self._copy_ups,
        )

        self._pool = SandboxPool(self._start_sandbox, clock)
        self._cpu_allocator = CpuAllocator()
        self._lock = threading.Lock()
        self._isolation: Isolation | None = None

    def export_setup(self) -> VerifiedSetup:
        """Return what another process needs to create the same sandboxes with ``from_setup``.

        Raises SandboxError if the self-test fails.
        """
        isolation = self.isolation()
        return VerifiedSetup(
            settings=msgspec.structs.replace(self._settings, backend=self.backend),
            first_uid=self._first_uid,
            temp_dir=self._temp_dir,
            scratch_dir=self._scratch.path if self._scratch else None,
            features=self._backends.launcher.features,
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
        if setup.features:
            provider._backends.launcher.adopt_features(setup.features)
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
        if not (
            self._temp_dir
            and self._backends.launcher.has_user_namespaces
            and self._temp_dir.is_dir()
        ):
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

    def get_container_host(self) -> ContainerHost:
        launcher = self._backends.launcher
        if not launcher.has_user_namespaces:
            raise SandboxError(
                "It cannot create user namespaces. Run accord doctor on it for a fix."
            )
        return ContainerHost(
            spawner=self._spawner,
            accounting=self._accounting,
            interpreter=launcher.interpreter,
            interpreter_mounts=launcher.interpreter_mounts,
            switches_uid=launcher.switches_uid,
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
        if self._settings.allowed_hosts and not launcher.has_namespaces:
            raise SandboxError("sandbox.allowed_hosts needs sandboxes with a network namespace.")
        notes = [self._accounting.fallback_reason] if self._accounting.fallback_reason else []
        try:
            checks = self._run_self_test()
        except SandboxError as error:
            caveat = launcher.disable_failed_feature(error)
            if caveat is None:
                raise
            notes.append(caveat)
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
        key = pool_key(0, _SELF_TEST_DISK_BYTES, (), network=False)
        with contextlib.closing(self._start_sandbox(key)) as running:
            try:
                launcher.attach_router(running.started, self._starter.choose_uid(key)).close()
            except SandboxError as error:
                return error.message
        return ""

    def _attack_image(self, directory: str) -> dict[str, str]:
        launcher = self._backends.launcher
        if not launcher.has_user_namespaces:
            raise SandboxError(IMAGES_NEED_BWRAP)
        with create_test_image(directory, self._starter.uid_for_slot(0)) as (image, mounts):
            return self._attack_sandbox((*mounts, *launcher.interpreter_mounts), image)

    def _reuse_or_run(self, name: str, test: Callable[[], dict[str, str]]) -> dict[str, str]:
        identity = self._backends.launcher.identify() if self._reuse_self_test else None
        if identity is None:
            return test()
        sandbox = (
            identity,
            self._settings,
            self._accounting.level,
            self._starter.uid_for_slot(0),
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
            init_pid = 1 if self._backends.launcher.has_namespaces else sandbox.init_pid
            test = SelfTest(
                self._spawner,
                self._backends.launcher.interpreter,
                self._starter.uid_for_slot(0),
                init_pid,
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
        preload: Preload = Preload(),
        confidential: bool = False,
        image: ImageRoot | None = None,
    ) -> Sandbox:
        self.isolation()
        self._backends.launcher.prepare_toolchain(
            mounts, lambda mount: self._open(slot, toolchain_python.DISK_BYTES, [mount], "")
        )

        sandbox = self._open(
            slot,
            disk,
            mounts,
            user,
            network=network,
            snapshot_fd=snapshot_fd,
            preload=preload,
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
        preload: Preload = Preload(),
        confidential: bool = False,
        image: ImageRoot | None = None,
    ) -> LinuxSandbox:
        mounts = (*self._settings.mounts, *mounts)
        if disk > MAX_IN_MEMORY_DISK_BYTES and self._scratch:
            # Clearing the owner keeps the sandbox from being reused, because a wipe cannot fully
            # reset directories on a disk.
            owner = ""

        key = pool_key(
            slot,
            disk,
            mounts,
            network=network,
            # A cache does not pay off in a sandbox that is used once.
            preload=Preload(
                imported=preload.imported,
                cached=preload.cached if owner else (),
                has_fixed_hashes=preload.has_fixed_hashes,
            ),
            confidential=confidential,
            image=image,
        )

        spare_key = key
        if preload.is_optional:
            spare_key = key.without_cache()
            key = self._pool.choose_ready_key(key, owner)
        running = self._pool.acquire(key, owner, snapshot_fd, spare_key)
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
        scratch = self._scratch if key.disk > MAX_IN_MEMORY_DISK_BYTES else None
        return self._starter.start(key, scratch)

    def stop_spares(self) -> None:
        """Start no more sandboxes in advance, because no other task follows."""
        self._pool.keeps_spares = False

    def close(self) -> None:
        with self._lock:
            self._pool.close()
            self._copy_ups.close()
            self._spawner.close()
            self._backends.launcher.close()
            self._accounting.close()
