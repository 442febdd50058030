"""The blob store of a simulation, which checks every deletion against its own list of references."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable

from accord.core.model.ids import Digest, UserName
from accord.core.model.user import MIN_CHARGED_FILE_BYTES
from tests.support.memory.blobs import MemoryBlobs
from tests.support.simulation.world import World

GRACE_SECONDS = 10.0
DELETION_DELAY_SECONDS = 5.0
"""These stand for a day and for five minutes."""
CLOCK_SKEW_SECONDS = 0.2


class CheckedBlobs(MemoryBlobs):
    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.in_backups: list[set[Digest]] = []
        """For each backup that is running, the blobs that it has to copy."""
        self._world = world
        self._references: dict[str, tuple[UserName, set[Digest]]] = {}
        self._needed_at: dict[Digest, float] = {}
        """When each blob was last uploaded, looked up or referenced."""
        self._grace_starts: dict[Digest, dict[UserName, float]] = {}
        """The uploads and lookups that no reference has used up."""
        self._used_at: dict[tuple[Digest, UserName], float] = {}

    def set_references(self, holder: str, user: UserName, digests: Iterable[Digest]) -> None:
        """Record the blobs that a stored task, batch or environment needs from now on."""
        world = self._world
        old, new = self._references.pop(holder, (user, set()))[1], set(digests)
        if new:
            self._references[holder] = user, new
        for digest in old ^ new:
            self._needed_at[digest] = self._used_at[digest, user] = world.time
        # A hang can be longer than the shortened delay, which no request may outlast.
        if not world.has_hung_since(world.time - DELETION_DELAY_SECONDS):
            for digest in sorted(new - old):
                world.check(self.size(digest), f"{holder} was stored without its blob {digest}")

    def record_lookup(self, digest: Digest, user: UserName | None = None) -> None:
        """Record that a user, or an executor, was told that a blob is stored."""
        self._needed_at[digest] = self._world.time
        if user:
            self._grace_starts.setdefault(digest, {})[user] = self._world.time

    def remove(self, digests: Collection[Digest], written_before: float) -> set[Digest]:
        removed = super().remove(digests, written_before)
        for digest in sorted(removed):
            reason = self._find_reason_to_keep(digest)
            self._world.check(not reason, f"the blob {digest} was deleted, although {reason}")
        return removed

    def _find_reason_to_keep(self, digest: Digest) -> str:
        now = self._world.time
        for holder, (_, digests) in self._references.items():
            if digest in digests:
                return f"{holder} references it"
        if any(digest in backup for backup in self.in_backups):
            return "a running backup needs it"
        if (age := now - self._needed_at.get(digest, -math.inf)) < DELETION_DELAY_SECONDS:
            return f"it was needed {age:.3f} s ago"
        for user, start in self._grace_starts.get(digest, {}).items():
            used_at = self._used_at.get((digest, user), -math.inf)
            # A judicator with a fault may have lost its note of the lookup.
            is_recorded = not self._world.is_recovering_at(start)
            if is_recorded and used_at + CLOCK_SKEW_SECONDS < start > now - GRACE_SECONDS:
                return f"the grace period of {user} is running"
        return ""

    def list_referenced(self) -> set[Digest]:
        return {digest for _, digests in self._references.values() for digest in digests}

    def sum_charges(self) -> Counter[UserName]:
        """Return the bytes that each user must be charged once all grace periods have ended."""
        pairs = {(user, d) for user, digests in self._references.values() for d in digests}
        charges: Counter[UserName] = Counter()
        for user, digest in pairs:
            charges[user] += max(self.size(digest) or 0, MIN_CHARGED_FILE_BYTES)
        return charges
