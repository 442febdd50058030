"""Groups small blobs, so that one remote call and one flush of the disk serve many of them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from accord.core.model.errors import TooLarge
from accord.core.model.result import Content
from accord.core.model.units import format_size

MAX_GROUP_BYTES = 1 << 20
MAX_GROUP_BLOBS = 256
MAX_SMALL_BLOB_BYTES = MAX_GROUP_BYTES // 2
"""A larger blob travels alone, in chunks."""
MAX_LOOKUP_BLOBS = 1000
"""The most blobs that one call looks up."""


def check_group_size(count: int, size: int) -> None:
    """Raise TooLarge unless ``count`` blobs of ``size`` bytes in total fit into one call."""
    if count > MAX_GROUP_BLOBS or size > MAX_GROUP_BYTES:
        raise TooLarge(
            f"At most {MAX_GROUP_BLOBS} blobs of {format_size(MAX_GROUP_BYTES)} in total travel together. "
            "Send fewer, and large ones alone."
        )


def is_small(blob: Content) -> bool:
    return blob.size <= MAX_SMALL_BLOB_BYTES


def group_small_blobs(blobs: Iterable[Content]) -> Iterator[list[Content]]:
    """Yield the small ones among these blobs in their order, in groups that fit into a call.

    >>> from accord.core.model.ids import Digest
    >>> blobs = [Content(digest=Digest(""), size=kib << 10) for kib in (500, 900, 500, 100)]
    >>> [[blob.size >> 10 for blob in group] for group in group_small_blobs(blobs)]
    [[500, 500], [100]]
    """
    group: list[Content] = []
    group_bytes = 0
    for blob in filter(is_small, blobs):
        if len(group) == MAX_GROUP_BLOBS or group_bytes + blob.size > MAX_GROUP_BYTES:
            yield group
            group = []
            group_bytes = 0
        group.append(blob)
        group_bytes += blob.size
    if group:
        yield group
