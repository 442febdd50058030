"""The stored state of the pools, and the remote calls that read and pin it."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

import msgspec

from accord.apps.autoscale.interface import PoolCalls
from accord.apps.autoscale.planner import PoolRecord, Pools, forecast
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.serialization import Reader, encode
from accord.core.scheduling.matching import RequirementClass
from accord.judicator.state.versioned import update_value
from accord.ports.store import KeyValueStore

KEPT = "scaling"
_read = Reader(Pools)


def _decode(stored: bytes | None) -> dict[str, PoolRecord]:
    return {record.pool.name: record for record in _read(stored).all} if stored else {}


def _encode(records: Mapping[str, PoolRecord]) -> bytes:
    return encode(Pools(all=tuple(records.values())))


class PoolRecords(PoolCalls):
    """One document, changed by compare-and-set. ``names`` are the configured pools; others are kept."""

    def __init__(self, store: KeyValueStore, names: Sequence[str]) -> None:
        self._store = store
        self._names = names

    def pools(self) -> Pools:
        found = _decode(self._store.kept(KEPT)) if self._names else {}
        return Pools(all=tuple(found[name] for name in self._names if name in found))

    def forecast(
        self, classes: Collection[RequirementClass], weakest: str
    ) -> dict[RequirementClass, str]:
        """See ``Forecast``. ``weakest`` is the cluster's lowest isolation level."""
        return forecast(self.pools().all, classes, weakest)

    def put(self, known: PoolRecord, expected: PoolRecord | None) -> bool:
        """Store what is known of a pool if what is stored equals ``expected``. Return whether it did."""
        stored = self._store.kept(KEPT)
        found = _decode(stored)
        if found.get(known.pool.name) != expected:
            return False
        found[known.pool.name] = known
        return self._store.exchange(KEPT, _encode(found), stored)

    def fix_pool(self, name: str, number: int) -> PoolRecord:
        def pin(stored: bytes | None) -> tuple[bytes, PoolRecord]:
            records = _decode(stored)
            configured = [one for one in self._names if one in records]
            if name not in configured:
                there = ", ".join(configured) or "none"
                raise NotFound(f"There is no pool {name!r}. There are: {there}.", pool=name)
            known = records[name]
            if not -1 <= number <= known.pool.maximum:
                raise Invalid(
                    f"number must lie between 0 and the pool's maximum, {known.pool.maximum}.",
                    field="number",
                )
            records[name] = msgspec.structs.replace(known, fixed=None if number < 0 else number)
            return _encode(records), records[name]

        return update_value(self._store, KEPT, pin, subject="pool")
