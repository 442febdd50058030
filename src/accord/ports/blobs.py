"""Blobs: immutable bytes, addressed by their SHA-256, and the users who may name each.

To know a digest gives no right to the bytes: only a user who uploaded them, or was given them in a
result, may name them in a task.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Protocol

from accord.core.model.ids import Digest, UserName

RENEWED = 60.0
"""Seconds for which a blob counts as just put."""


class Blobs(Protocol):
    """A store of bytes by digest. Every method may be called from any thread."""

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        """Store the bytes; returns their digest and size. Never holds them all in memory.

        Durable on return. ``user`` may name them from then on. Storing what is there already renews
        its grace. Where the iterator raises, nothing is left behind; neither where the digest is not
        the ``expected`` one, which raises Invalid.
        """

    def allow(self, digest: Digest, user: UserName) -> int | None:
        """Let a user name the blob from now on, and renew its grace. Returns its size in bytes, None
        where there is no such blob.
        """

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        """Return the size in bytes of a blob that this user may name, and renew its grace where it was
        put more than ``RENEWED`` seconds ago. None where there is none, or the user may not name it.
        """

    def users(self, digest: Digest) -> list[UserName]:
        """Return who may name the blob, ascending."""

    def stored(self) -> dict[UserName, int]:
        """Return the bytes of the blobs that each user may name, at least ``core.model.user.LEAST_FILE`` for
        each. Looks at all blobs.
        """

    def release(self, digests: Mapping[Digest, float], user: UserName, put: float) -> None:
        """Let these blobs count as last put at the time ``put``: those that no other user may name, and that
        nobody put after the time that stands by each.
        """

    def read(self, digest: Digest, start: int = 0, size: int | None = None) -> Iterator[bytes]:
        """The bytes from ``start``, at most ``size`` of them, in chunks of at most 1 MiB.

        Raises NotFound at the call (not at the first chunk) where there is no such blob.
        """

    def size(self, digest: Digest) -> int | None:
        """Return its size in bytes, None where there is no such blob."""

    def digests(self) -> Iterator[Digest]:
        """Every blob that is there, once, ascending. One that is put or removed meanwhile may be among
        them or not.
        """

    def sweep(self, marked: Iterable[Digest], now: float, grace: float) -> int:
        """Remove blobs that are not marked and were last put more than ``grace`` seconds ago.

        Returns how many went. ``marked`` is read wholly before anything is removed. A put that
        is under way, or that ends during the sweep, is never removed.
        """
