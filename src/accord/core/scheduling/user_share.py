"""The rule by which users divide a resource of an executor, so that none can shut out the others."""

from __future__ import annotations

from collections.abc import Mapping

DEFAULT_USER_SHARE = 0.75


def count_available(
    capacity: int, user_share: float, reserved: Mapping[str, int], user: str
) -> int:
    """Return how much more of a resource, such as memory, a user may reserve.

    A user may hold the fraction ``user_share`` of the capacity that other users have not reserved.

    >>> count_available(100, 0.75, {"ann": 60}, "ann"), count_available(100, 0.75, {"ann": 60}, "bob")
    (15, 30)
    """
    own = reserved.get(user, 0)
    left_by_others = capacity - (sum(reserved.values()) - own)
    return int(min(1.0, user_share) * left_by_others) - own
