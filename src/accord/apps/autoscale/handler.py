"""The stored state of the pools, and the remote calls that read and pin it."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from accord.apps.autoscale.planner import PoolRecord, Pools, forecast
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.core.model.serialization import Reader, encode
from accord.core.scheduling.matching import RequirementClass
from accord.ports.store import Store

KEPT = "scaling"
ATTEMPTS = 20
_read = Reader(Pools)


class PoolRecords:
    """One document, changed by compare-and-set. ``names`` are the configured pools; others are kept."""

    def __init__(self, store: Store, names: Sequence[str]) -> None:
        self._store = store
        self._names = names

    def pools(self) -> Pools:
        found = self._read()[0] if self._names else {}
        return Pools(all=tuple(found[name] for name in self._names if name in found))

    def forecast(
        self, classes: Collection[RequirementClass], weakest: str
    ) -> dict[RequirementClass, str]:
        """See ``Forecast``. ``weakest`` is the cluster's lowest isolation level."""
        return forecast(self.pools().all, classes, weakest)

    def _read(self) -> tuple[dict[str, PoolRecord], bytes | None]:
        stored = self._store.kept(KEPT)
        return {one.pool.name: one for one in _read(stored).all} if stored else {}, stored

    def put(self, known: PoolRecord, expected: PoolRecord | None) -> bool:
        """Store what is known of a pool if what is stored equals ``expected``. Return whether it did."""
        found, stored = self._read()
        if found.get(known.pool.name) != expected:
            return False
        found[known.pool.name] = known
        return self._store.exchange(KEPT, encode(Pools(all=tuple(found.values()))), stored)

    def fix_pool(self, name: str, number: int) -> PoolRecord:
        for _ in range(ATTEMPTS):
            pools = self.pools()
            known = pools.get(name)
            if known is None:
                there = ", ".join(one.pool.name for one in pools.all) or "none"
                raise NotFound(f"There is no pool {name!r}. There are: {there}.", pool=name)
            if not -1 <= number <= known.pool.maximum:
                raise Invalid(
                    f"number must lie between 0 and the pool's maximum, {known.pool.maximum}.",
                    field="number",
                )
            fixed = msgspec.structs.replace(known, fixed=None if number < 0 else number)
            if fixed == known or self.put(fixed, known):
                return fixed
        raise Unavailable("Too many requests change this pool now. Try again in a moment.")
