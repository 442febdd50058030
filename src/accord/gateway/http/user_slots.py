"""Per-user limits on concurrent requests that hold across all processes of a gateway.

A process holds a request slot with a POSIX record lock on one byte of a shared file. The kernel releases
the locks of a process that dies, so a crash leaks no slot. Nothing is written to the file.
"""

from __future__ import annotations

import fcntl
import functools
import hashlib
import os
import threading
from contextlib import ExitStack
from pathlib import Path

from accord.core.model.ids import UserName

_USER_HASH_BYTES = 5
_SLOT_BITS = 22
"""The low bits of a lock's file offset, which number one user's slots. With the hash of the user's
name, an offset has 62 bits.
"""


class UserSlots:
    """A fixed number of slots for each user. Thread-safe.

    Args:
        per_user: the number of slots.
        lock_file: shared by the processes. None if there is only one.
    """

    def __init__(self, per_user: int, lock_file: Path | None) -> None:
        self.per_user = min(per_user, 1 << _SLOT_BITS)
        self._fd = None if lock_file is None else os.open(lock_file, os.O_RDWR | os.O_CREAT, 0o600)
        self._lock = threading.Lock()
        self._held: set[int] = set()
        """The offsets that this process holds, because its own record locks do not exclude each other."""

    def try_acquire(self, user: UserName) -> ExitStack | None:
        """Take a slot, or return None if the user has none left. Closing the stack releases it."""
        user_hash = hashlib.blake2b(user.encode(), digest_size=_USER_HASH_BYTES).digest()
        first = int.from_bytes(user_hash) << _SLOT_BITS
        with self._lock:
            for offset in range(first, first + self.per_user):
                if offset not in self._held and self._try_lock(offset):
                    self._held.add(offset)
                    slot = ExitStack()
                    slot.callback(self._release, offset)
                    return slot
        return None

    def _try_lock(self, offset: int) -> bool:
        if self._fd is None:
            return True
        try:
            fcntl.lockf(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, offset)
        except (BlockingIOError, PermissionError):  # POSIX allows either for a lock that is taken
            return False
        return True

    def _release(self, offset: int) -> None:
        with self._lock:
            if self._fd is not None:
                fcntl.lockf(self._fd, fcntl.LOCK_UN, 1, offset)
            self._held.remove(offset)


@functools.cache
def _open_shared(per_user: int, lock_file: Path) -> UserSlots:
    """Return this process's only ``UserSlots`` for a file.

    Two objects would not exclude each other, because POSIX record locks belong to the whole
    process.
    """
    return UserSlots(per_user, lock_file)


def open_user_slots(name: str, per_user: int, shared_dir: Path | None) -> UserSlots:
    """Return the slots of this name, shared with all processes that pass the same directory."""
    if shared_dir is None:
        return UserSlots(per_user, None)
    return _open_shared(per_user, shared_dir / f"{name}.slots")
