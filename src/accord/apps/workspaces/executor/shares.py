"""Divides an executor's memory, descriptors, images and cores among the users of workspaces."""

from __future__ import annotations

import contextlib
import os
import threading
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence

from accord.apps.workspaces.model import count_available
from accord.apps.workspaces.protocol import NoRoom
from accord.core.model.errors import TooLarge
from accord.core.model.units import format_size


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


class ImageShares:
    """Divides the image cache like a ``SharedPool``. Thread-safe.

    It counts the layers that cannot be evicted, because they are in use or being pulled. A layer counts
    once for each user who needs it.
    """

    def __init__(
        self, get_capacity: Callable[[], int], max_capacity: int, user_share: float
    ) -> None:
        self._get_capacity = get_capacity
        self._max_capacity = max_capacity
        self._user_share = user_share
        self._lock = threading.Lock()
        self._claims: dict[str, dict[Hashable, Mapping[str, int]]] = {}
        """The sizes of layers, by user, holder and layer."""
        self._reserved: dict[str, int] = {}

    def list_reserved(self) -> dict[str, int]:
        with self._lock:
            return dict(self._reserved)

    def count_available(self, user: str) -> int:
        return count_available(self._get_capacity(), self._user_share, self.list_reserved(), user)

    def charge(self, user: str, holder: Hashable, sizes: Mapping[str, int]) -> None:
        """Set the bytes of some of a holder's layers. Raises NoRoom, or TooLarge if waiting cannot help."""
        with self._lock:
            claims = self._claims.get(user, {})
            old = claims.get(holder, {})
            if sizes.items() <= old.items():
                return
            claims = {**claims, holder: {**old, **sizes}}
            total = _add_up(claims.values())
            if (growth := total - self._reserved.get(user, 0)) > 0:
                self._check_growth(user, growth, sum(claims[holder].values()))
            self._claims[user] = claims
            self._reserved[user] = total

    def _check_growth(self, user: str, growth: int, image_bytes: int) -> None:
        capacity = self._get_capacity()
        if image_bytes > (max_bytes := count_available(capacity, self._user_share, {}, user)):
            may_fit_later = image_bytes <= count_available(
                self._max_capacity, self._user_share, {}, user
            )
            raise (NoRoom if may_fit_later else TooLarge)(
                f"Pulling the image takes at least {format_size(image_bytes)}, but an executor offers a user "
                f"{format_size(max_bytes)} for images. Ask an administrator for more disk space, or to raise "
                "executor.environment_bytes or workspaces.user_share."
            )
        if growth > count_available(capacity, self._user_share, self._reserved, user):
            raise NoRoom(
                "Your workspaces use your share of the executor's space for images "
                "(executor.environment_bytes). End or pause some of them first."
            )

    def release(self, user: str, holder: Hashable) -> None:
        with self._lock:
            claims = self._claims.pop(user, {})
            claims.pop(holder, None)
            self._reserved.pop(user, None)
            if claims:
                self._claims[user] = claims
                self._reserved[user] = _add_up(claims.values())


def _add_up(claims: Iterable[Mapping[str, int]]) -> int:
    largest: dict[str, int] = {}
    for sizes in claims:
        for layer, size in sizes.items():
            largest[layer] = max(size, largest.get(layer, 0))
    return sum(largest.values())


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
