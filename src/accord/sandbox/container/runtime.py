"""What the containers of one executor share: seccomp filters, cgroups, and each user's zygote.

A zygote is a process that holds a range of uids. It forks to start a container, or to work on files
that those uids own.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from accord.core.model.errors import AccordError, SandboxError
from accord.ports.clock import Clock
from accord.sandbox.accounting.container_cgroup import ContainerCgroup, open_container_cgroups
from accord.sandbox.accounting.procfs import CpuBalancer
from accord.sandbox.container.id_ranges import IdRange, reserve_user_range
from accord.sandbox.container.provider import ContainerHost
from accord.sandbox.container.zygote import Zygote
from accord.sandbox.cpu_throttle import CpuThrottle
from accord.sandbox.launch import code_bundle, seccomp
from accord.sandbox.launch.bwrap import host_architecture
from accord.sandbox.volume import can_create_volumes

_MAX_IDLE_USERS = 4
"""This many users without a container keep their zygotes, which saves their next container 0.1 s."""
_GROUP_NUMBERS = itertools.count()
"""All runtimes of a process share this counter, so that the names of their cgroups are unique."""


class UserGroup(msgspec.Struct, kw_only=True):
    """What the containers of one Accord user share."""

    zygote: Zygote
    cgroup: ContainerCgroup | None
    jobs_cgroup: ContainerCgroup | None
    """A child of ``cgroup`` for the work on the user's files, which then uses their share of the CPU."""
    images_cgroup: ContainerCgroup | None
    """The user's CPU share for unpacking and checking images.

    It is outside ``cgroup``, because other users may wait for the same layer, and the user's busy
    containers must not delay them.
    """
    cleanup: contextlib.ExitStack
    save_permits: threading.Semaphore
    """The limit on the user's concurrent file jobs, such as measuring or saving a container.

    A checkpoint keeps its permit until its archive is uploaded.
    """
    early_save_permits: threading.Semaphore
    """The same for checkpoints that nobody waits for. They must not hold up a job that somebody does."""
    network_throttle: CpuThrottle
    """The limit on the executor's CPU time for the connections and DNS queries of the user's containers."""
    cpu_balancer: CpuBalancer = msgspec.field(default_factory=CpuBalancer)
    """Without a cgroup, this balancer lowers the priority of the user's processes."""
    pause_lock: threading.Lock = msgspec.field(default_factory=threading.Lock)
    """Threads that discard output pause under this lock, which bounds that work."""
    container_count: int = 0


class Runtime:
    """Provides what a ``Container`` needs, and works on the files of images. Thread-safe.

    ``ids`` owns the images. The containers' files are kept in ``directory``, which is emptied first.
    """

    def __init__(
        self,
        host: ContainerHost,
        ids: IdRange,
        directory: Path,
        clock: Clock,
    ) -> None:
        self.host = host
        self.accounting = host.accounting
        self.ids = ids
        self.directory = directory.resolve()
        self._clock = clock
        self._cgroups = open_container_cgroups(host.accounting, clock)
        self._capped_cgroup: ContainerCgroup | None = None
        self._own_zygote = Zygote(host, ids, os.geteuid())
        self._lock = threading.Lock()
        self._groups: dict[tuple[str, str, bool], UserGroup] = {}
        self.delete(self.directory)
        directory.mkdir(exist_ok=True)
        # The containers' uids must pass through. Other users cannot enter the parent directory.
        directory.chmod(0o711)

    @functools.cached_property
    def has_volumes(self) -> bool:
        """Whether each container gets a file system of its own. Raises OSError if that is not known yet."""
        return can_create_volumes(self.directory)

    @property
    def is_single_user(self) -> bool:
        """True if root is the only user of the containers."""
        return self.ids.count == 1

    @contextlib.contextmanager
    def open_filter(self, **options: bool) -> Iterator[int]:
        """Yield a descriptor from which a ``seccomp.build_container_filter`` can be read once."""
        fd = code_bundle.create_memfd(
            seccomp.build_container_filter(
                host_architecture(), is_single_user=self.is_single_user, **options
            )
        )
        try:
            yield fd
        finally:
            os.close(fd)

    def stage_directory(self) -> str:
        """Return the path at which the users' zygotes can reach ``directory``."""
        return self.host.spawner.stage_path(str(self.directory))

    @contextlib.contextmanager
    def join_group(self, user: str) -> Iterator[UserGroup]:
        """Count a container as the user's during the block. Raises AccordError or OSError."""
        # A zygote reaches the directory through the helper process that spawned it. If that helper
        # is replaced, the path changes, and the user needs a new zygote.
        key = user, self.stage_directory(), self._capped_cgroup is None
        with self._lock:
            group = self._groups.pop(key, None) or self._create_group()
            self._groups[key] = group
            group.container_count += 1
            self._weigh_capped_cgroup()
        try:
            yield group
        finally:
            with self._lock:
                group.container_count -= 1
                self._weigh_capped_cgroup()
                idle = [key for key, other in self._groups.items() if not other.container_count]
                for key in idle[:-_MAX_IDLE_USERS]:
                    self._groups.pop(key).cleanup.close()

    def _create_group(self) -> UserGroup:
        with contextlib.ExitStack() as stack:
            ids = reserve_user_range(self.ids, stack)

            cgroup = self._create_user_cgroup()
            if cgroup is not None:
                stack.callback(cgroup.remove)
            jobs_cgroup = cgroup.create_child("jobs") if cgroup else None
            if jobs_cgroup is not None:
                stack.callback(jobs_cgroup.remove)

            images_cgroup = None
            if self._cgroups is not None:
                name = f"images{next(_GROUP_NUMBERS)}"
                images_cgroup = ContainerCgroup.create(self._cgroups, name)
                stack.callback(images_cgroup.remove)

            zygote = Zygote(
                self.host, ids, ids.first_uid if self.host.switches_uid else os.geteuid()
            )
            stack.callback(zygote.close)
            return UserGroup(
                zygote=zygote,
                cgroup=cgroup,
                jobs_cgroup=jobs_cgroup,
                images_cgroup=images_cgroup,
                cleanup=stack.pop_all(),
                save_permits=threading.Semaphore(2),
                early_save_permits=threading.Semaphore(2),
                network_throttle=CpuThrottle(self._clock),
            )

    def _create_user_cgroup(self) -> ContainerCgroup | None:
        name = f"user{next(_GROUP_NUMBERS)}"
        if self._capped_cgroup is not None:
            cgroup = self._capped_cgroup.create_child(name)
            cgroup.enable_children()
            return cgroup
        return ContainerCgroup.create_parent(self._cgroups, name) if self._cgroups else None

    def cap_memory(self, max_bytes: int) -> None:
        """Limit the memory of all later containers together. Raises SandboxError or OSError.

        At that limit, the kernel kills one of their processes, and never another program of the machine.
        """
        if self._cgroups is None:
            raise SandboxError("It has no cgroups, which workspaces.memory_overcommit needs.")
        with self._lock:
            cgroup = ContainerCgroup.create_parent(self._cgroups, f"all{next(_GROUP_NUMBERS)}")
            cgroup.limit_memory(max_bytes)
            self._capped_cgroup = cgroup

    def _weigh_capped_cgroup(self) -> None:
        """Keep each user's share of the CPU at that of one task, although they share a parent."""
        if self._capped_cgroup is not None:
            active = [group for group in self._groups.values() if group.container_count]
            self._capped_cgroup.set_cpu_weight(len(active))

    def close(self) -> None:
        with self._lock:
            while self._groups:
                self._groups.popitem()[1].cleanup.close()
            if self._capped_cgroup is not None:
                self._capped_cgroup.remove()
        self._own_zygote.close()

    # -- files with several owners -----------------------------------------------------------

    def run_image_job(
        self, user: str, job: str, stop: threading.Event | None = None, **arguments: object
    ) -> Any:
        """Run a job of ``guest.container.zygote`` as the owner of the images, in a user's cgroup."""
        with self.join_group(user) as group, self.open_filter() as filter_fd:
            return self._own_zygote.run(job, [filter_fd], group.images_cgroup, stop, **arguments)

    def delete(self, path: Path) -> None:
        with contextlib.suppress(OSError):  # it is missing, or not empty
            path.rmdir()
        with contextlib.suppress(AccordError, OSError):  # the executor's next start tries again
            if not path.exists():
                return
            if self.host.switches_uid:
                subprocess.run(["rm", "-rf", "--", path], check=False)
            else:
                self._own_zygote.run("delete", path=str(path))
