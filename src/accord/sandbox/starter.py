"""Starts a new sandbox for the pool: chooses its uid, its storage and its network, and calls the launcher."""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import msgspec

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.ports.clock import Clock
from accord.ports.sandbox import (
    Mount,
)
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.accounting.copy_up import CopyUpMonitor
from accord.sandbox.accounting.disk import DiskMeter
from accord.sandbox.launch.backends import (
    BackendSelector,
)
from accord.sandbox.launch.bwrap import Spawner, StartedSandbox, is_world_readable
from accord.sandbox.pool import PoolKey, RunningSandbox
from accord.sandbox.scratch import (
    FILES_DIR_NAME,
    ScratchMeter,
    ScratchSpace,
    VolumeMeter,
)
from accord.sandbox.uids import can_mount

IMAGES_NEED_BWRAP = "Images need sandboxes with user namespaces (sandbox.backend bwrap)."
_SANDBOX_IDS = itertools.count()
"""A counter that is shared by all providers in this process, so that cgroup names are unique."""


class SandboxStarter:
    """Starts sandboxes with the current backend. The slots' uids begin at ``first_uid``."""

    def __init__(
        self,
        settings: SandboxSettings,
        clock: Clock,
        *,
        first_uid: int,
        backends: BackendSelector,
        spawner: Spawner,
        accounting: Accounting,
        copy_ups: CopyUpMonitor,
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._first_uid = first_uid
        self._backends = backends
        self._spawner = spawner
        self._accounting = accounting
        self._copy_ups = copy_ups

    def start(self, key: PoolKey, scratch: ScratchSpace | None) -> RunningSandbox:
        """Start a sandbox, with its working directory in ``scratch`` if given. Raises SandboxError."""
        launcher = self._backends.launcher
        start: Callable[..., StartedSandbox] = launcher.start
        has_router = (
            key.network and bool(self._settings.allowed_hosts) and not self._settings.network
        )

        if key.image is not None:
            if not launcher.has_user_namespaces:
                raise SandboxError(IMAGES_NEED_BWRAP)
            start = partial(start, image=key.image)
        if has_router:
            start = partial(start, has_router=True)
        if scratch:
            start = partial(self._start_on_disk, scratch, start)

        uid = self.choose_uid(key)
        started = start(
            uid,
            key.disk,
            key.mounts,
            network=key.network and not has_router,
            preload=key.preload,
            confidential=key.confidential,
        )

        name = f"{key.slot}-{next(_SANDBOX_IDS)}"
        running = RunningSandbox(
            started, name, self._accounting, self._copy_ups, confidential=key.confidential
        )
        if has_router:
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

    def uid_for_slot(self, slot: int) -> int:
        return self._first_uid + slot if self._backends.launcher.switches_uid else os.geteuid()

    def choose_uid(self, key: PoolKey) -> int:
        """Return the host uid of a new sandbox. Raises SandboxError."""
        slot_uid = self.uid_for_slot(key.slot)
        if not self._backends.launcher.switches_uid:
            return slot_uid

        uid = slot_uid
        if not self._backends.launcher.has_namespaces:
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
