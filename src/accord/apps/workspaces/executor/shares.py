"""Divides an executor's memory, descriptors, images and cores among the users of workspaces."""

from __future__ import annotations

import contextlib
import os
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from accord.apps.workspaces.protocol import NoRoom
from accord.core.model.units import format_size
from accord.core.scheduling.user_share import count_available
from accord.executor.cache.shares import LayerShares

_DESCRIPTORS_PER_PROCESS = 4
_DESCRIPTORS_PER_CONNECTION = 2
_RESERVED_PROCESSES = 3
"""A command and a file transfer, beside the idle command of a container."""
_RESERVED_CONNECTIONS = 1
_EXECUTOR_DESCRIPTORS = 512
"""For the executor's own connections, and for the pulls, starts and checkpoints in progress."""
_DESCRIPTORS_PER_SLOT = 32
_MAX_WITHHELD_SHARE = 0.25
ADMITTED_DESCRIPTOR_SHARE = 31 / 32
"""No workspace is placed beyond this, because a large step keeps its executors full. The rest is for further
processes and connections: pip opens a second one.
"""


def count_workspace_descriptors(limit: int, slots: int) -> int:
    """Return how many of an executor's file descriptors its workspaces may reserve.

    >>> count_workspace_descriptors(20_000, 2), count_workspace_descriptors(1000, 2)
    (19424, 750)
    """
    withheld = _EXECUTOR_DESCRIPTORS + slots * _DESCRIPTORS_PER_SLOT
    return limit - min(withheld, int(_MAX_WITHHELD_SHARE * limit))


class SharedPool:
    """A resource of which each user can hold ``user_share`` of what the others leave. Thread-safe.

    ``subject`` names it in errors. ``on_change`` receives the total that is reserved.
    """

    def __init__(
        self,
        subject: str,
        capacity: int,
        user_share: float,
        on_change: Callable[[int], None] = lambda _total: None,
    ) -> None:
        self.capacity = capacity
        self._subject = subject
        self._user_share = user_share
        self._on_change = on_change
        self._lock = threading.Lock()
        self._reserved: Counter[str] = Counter()

    def list_reserved(self) -> dict[str, int]:
        """Return the amount that each user holds."""
        with self._lock:
            return dict(self._reserved)

    @contextlib.contextmanager
    def reserve(self, user: str, amount: int) -> Iterator[None]:
        """Hold an amount during the block. Raises NoRoom if that would exceed the user's share."""
        with self._lock:
            if amount > max(
                0, count_available(self.capacity, self._user_share, self._reserved, user)
            ):
                raise NoRoom(
                    f"Your workspaces use your share of the executor's {self._subject}. "
                    "End some commands or workspaces first."
                )
            self._reserved[user] += amount
            self._on_change(self._reserved.total())
        try:
            yield
        finally:
            with self._lock:
                self._reserved -= Counter({user: amount})
                self._on_change(self._reserved.total())


class WorkspaceDescriptors:
    """The file descriptors of a workspace, for which ``DESCRIPTORS_PER_WORKSPACE`` are reserved in ``pool``.

    The container takes 17 of them. Its first processes and its first connection use the rest, so they never
    lack room. Further ones come out of the user's share, and raise NoRoom if that is used up. Thread-safe.
    """

    def __init__(self, pool: SharedPool, user: str) -> None:
        self._pool = pool
        self._user = user
        self._free_processes = threading.Semaphore(_RESERVED_PROCESSES)
        self._free_connections = threading.Semaphore(_RESERVED_CONNECTIONS)

    def reserve_process(self) -> contextlib.AbstractContextManager[None]:
        return self._reserve(self._free_processes, _DESCRIPTORS_PER_PROCESS)

    def reserve_connection(self) -> contextlib.AbstractContextManager[None]:
        return self._reserve(self._free_connections, _DESCRIPTORS_PER_CONNECTION)

    @contextlib.contextmanager
    def _reserve(self, free: threading.Semaphore, amount: int) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            if free.acquire(blocking=False):
                stack.callback(free.release)
            else:
                stack.enter_context(self._pool.reserve(self._user, amount))
            yield


class ImageShares(LayerShares):
    """The users' shares of the bytes of the image cache."""

    def describe_too_large(self, needed: int, offered: int) -> str:
        return (
            f"Pulling the image takes at least {format_size(needed)}, but an executor offers a user "
            f"{format_size(offered)} for images. Ask an administrator for more disk space, or to raise "
            "executor.environment_bytes or workspaces.user_share."
        )

    def describe_used_up(self) -> str:
        return (
            "Your workspaces use your share of the executor's space for images "
            "(executor.environment_bytes). End or pause some of them first."
        )


class CorePool:
    """Chooses the cores that the fewest workspaces have, for executors that must pin them. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._workspace_counts: Counter[int] = Counter()

    @contextlib.contextmanager
    def reserve(self, count: int) -> Iterator[Sequence[int]]:
        with self._lock:
            cores = sorted(os.sched_getaffinity(0), key=self._workspace_counts.__getitem__)[:count]
            self._workspace_counts.update(cores)
        try:
            yield cores
        finally:
            with self._lock:
                self._workspace_counts.subtract(cores)
