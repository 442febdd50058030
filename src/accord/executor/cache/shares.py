"""Divides what an executor's cached layers take, such as inodes, among the users who hold them."""

from __future__ import annotations

import abc
import threading
from collections import Counter
from collections.abc import Callable, Mapping

from accord.core.model.errors import NoSpace, TooLarge
from accord.core.scheduling.user_share import DEFAULT_USER_SHARE, count_available


class LayerShares(abc.ABC):
    """Counts the layers that cannot be evicted, because they are in use or being fetched. Thread-safe.

    A layer counts toward the share of each user who holds it, but only once toward what is left for others.

    Args:
        get_capacity: returns how much all layers may take now.
        max_capacity: how much they could take if the disk had nothing else.
    """

    def __init__(self, get_capacity: Callable[[], int], max_capacity: int) -> None:
        self._get_capacity = get_capacity
        self._max_capacity = max_capacity
        self._lock = threading.Lock()
        self._claim_counts: Counter[tuple[str, str, int]] = Counter()
        """The number of claims for each user, layer key and amount."""
        self._total = 0
        self._reserved: dict[str, int] = {}

    @abc.abstractmethod
    def describe_too_large(self, needed: int, offered: int) -> str:
        """Return the message for an environment that exceeds a user's share all by itself."""

    @abc.abstractmethod
    def describe_used_up(self) -> str:
        """Return the message for an environment that does not fit beside those that are held."""

    def list_reserved(self) -> dict[str, int]:
        """Return the amount that each user holds."""
        with self._lock:
            return dict(self._reserved)

    def count_available(self, user: str, user_share: float) -> int:
        """Return how much more a user may hold, or a negative number if they hold too much."""
        capacity = self._get_capacity()
        with self._lock:
            return self._count_available(user, user_share, capacity)

    def _count_available(self, user: str, user_share: float, capacity: int) -> int:
        own = self._reserved.get(user, 0)
        left_by_others = capacity - (self._total - own)
        return count_available(left_by_others, user_share, {user: own}, user)

    def replace(
        self, user: str, user_share: float, old: Mapping[str, int], new: Mapping[str, int]
    ) -> None:
        """Replace the amounts of one claim, by layer key.

        Raises NoSpace, or TooLarge if waiting cannot help. Nothing has changed then.
        """
        capacity = self._get_capacity() if new else 0
        with self._lock:
            before = self._reserved.get(user, 0)
            self._replace(user, old, new)
            has_grown = self._reserved.get(user, 0) > before
            if not has_grown or self._count_available(user, user_share, capacity) >= 0:
                return
            self._replace(user, new, old)

        needed = sum(new.values())
        offered = count_available(capacity, user_share, {}, user)
        if needed <= offered:
            raise NoSpace(self.describe_used_up())
        if needed <= count_available(self._max_capacity, user_share, {}, user):
            raise NoSpace(self.describe_too_large(needed, offered))
        raise TooLarge(self.describe_too_large(needed, offered))

    def _replace(self, user: str, old: Mapping[str, int], new: Mapping[str, int]) -> None:
        self._claim_counts.update((user, *item) for item in new.items())
        self._claim_counts -= Counter((user, *item) for item in old.items())

        # Claims may differ in their estimates of a layer that is being fetched. The largest counts.
        by_layer: dict[str, int] = {}
        by_user: dict[str, dict[str, int]] = {}
        for holder, key, amount in self._claim_counts:
            for amounts in (by_layer, by_user.setdefault(holder, {})):
                amounts[key] = max(amount, amounts.get(key, 0))
        self._total = sum(by_layer.values())
        self._reserved = {holder: sum(amounts.values()) for holder, amounts in by_user.items()}


class InodeShares(LayerShares):
    """The users' shares of the inodes of a ``CacheDisk``."""

    def describe_too_large(self, needed: int, offered: int) -> str:
        return (
            f"The environment has at least {needed:,} files, but an executor's disk offers a user "
            f"{offered:,} inodes. Remove files from it, or ask an administrator for a disk with more inodes."
        )

    def describe_used_up(self) -> str:
        return (
            "The environment does not fit into your share of the inodes on the executor's disk, beside "
            "those that are in use. End some of your workspaces or tasks, or try again later."
        )


class Claim:
    """The layers of one environment, as a part of its user's share. Thread-safe.

    The user may hold the fraction ``user_share`` of what other users leave.
    """

    def __init__(
        self, shares: LayerShares, user: str, user_share: float = DEFAULT_USER_SHARE
    ) -> None:
        self._shares = shares
        self._user = user
        self._user_share = user_share
        self._lock = threading.Lock()
        self._amounts: dict[str, int] = {}

    def charge(self, amounts: Mapping[str, int]) -> None:
        """Set the amounts of some layers, by cache key. Raises like ``LayerShares.replace``."""
        with self._lock:
            self._set({**self._amounts, **amounts})

    def count_available(self) -> int:
        """Return how much more can be charged."""
        return self._shares.count_available(self._user, self._user_share)

    def release(self) -> None:
        with self._lock:
            self._set({})

    def _set(self, amounts: dict[str, int]) -> None:
        if amounts != self._amounts:
            self._shares.replace(self._user, self._user_share, self._amounts, amounts)
            self._amounts = amounts
