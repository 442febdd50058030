"""Which uids and gids a container has, if its executor has fewer than 65,536 to give.

Images use the lowest ids and the highest, such as 65534 for nobody. The missing ones are therefore taken from
the middle. The kernel refuses them with EINVAL, so no owner is ever replaced by another.
"""

from __future__ import annotations

from accord.sandbox.guest.unpack_layer import ID_COUNT

_HIGH_IDS = range(57_000, ID_COUNT)
"""These include E2B's default user, the ids that Debian reserves, and the user of micromamba's images."""
MIN_ID_COUNT = 2000 + len(_HIGH_IDS)
"""The smallest useful range. Its low ids cover the system's accounts, and the first 1,000 of useradd."""


def list_id_blocks(count: int) -> list[range]:
    """Return the ids of a container that has ``count`` of them: 1, or at least ``MIN_ID_COUNT``.

    >>> list_id_blocks(55_532)
    [range(0, 46996), range(57000, 65536)]
    """
    if count in (1, ID_COUNT):
        return [range(count)]
    return [range(count - len(_HIGH_IDS)), _HIGH_IDS]


def describe_ids(count: int) -> str:
    """Return a container's ids in words, such as ``0 to 46995 and 57000 to 65535``."""
    return " and ".join(f"{block[0]} to {block[-1]}" for block in list_id_blocks(count))
