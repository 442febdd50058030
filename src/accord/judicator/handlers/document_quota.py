"""Limits the key-value documents of one kind that a user may have, in number and in bytes.

The storage quota is sized for files. Documents need a far smaller limit, because scans decode them all.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from cachetools import LRUCache

from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName
from accord.core.model.units import format_size
from accord.judicator.context import JudicatorContext
from accord.judicator.records.versioned import scan_all

_MAX_CACHED_USERS = 10_000


class DocumentQuota:
    """The per-user limit on one kind of document. Thread-safe.

    ``subject`` names the documents in error messages, as in "snapshots". ``get_limits`` returns the number
    and the bytes that a user may have. ``advice`` says what to do at the limit.

    Each judicator process counts its own writes, and recounts the stored documents only when its count
    reaches a limit. So with N judicators, a user can store up to N times the limit.
    """

    def __init__(
        self,
        context: JudicatorContext,
        subject: str,
        get_limits: Callable[[UserName], tuple[int, int]],
        advice: str = "Delete some first.",
    ) -> None:
        self._context = context
        self._subject = subject
        self._get_limits = get_limits
        self._advice = advice
        self._lock = threading.Lock()
        self._usage: LRUCache[str, tuple[int, int]] = LRUCache(_MAX_CACHED_USERS)
        """The number and the bytes of the documents, by prefix. Deletions are not subtracted."""

    def charge(self, user: UserName, prefix: str, old: bytes | None, new: bytes) -> None:
        """Account for a write under the user's key ``prefix``, also in their storage quota.

        ``old`` is None for a new document. Raises Invalid or StorageFull.
        """
        added_count = 1 if old is None else 0
        added_bytes = len(new) - len(old or b"")
        if added_bytes <= 0:
            return

        max_count, max_bytes = self._get_limits(user)

        def try_add() -> bool:
            with self._lock:
                count, size = self._usage.get(prefix, (max_count, max_bytes))
                if count + added_count > max_count or size + added_bytes > max_bytes:
                    return False
                self._usage[prefix] = count + added_count, size + added_bytes
                return True

        if not try_add():
            sizes = [len(entry.value) for entry in scan_all(self._context.store, prefix)]
            with self._lock:
                self._usage[prefix] = len(sizes), sum(sizes)
            if not try_add():
                raise Invalid(
                    f"You can have {max_count} {self._subject}, with "
                    f"{format_size(max_bytes)} of variables and logs. {self._advice}"
                )
        # Only new documents are charged. Updates must succeed even if the storage is full, because
        # an update may record that very error.
        if old is None:
            self._context.storage.charge(user, added_bytes)
