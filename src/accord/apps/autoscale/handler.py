"""The stored state of the executor pools, and the remote calls that read it or fix a pool's size."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

import msgspec

from accord.apps.autoscale.interface import PoolCalls
from accord.apps.autoscale.planner import PoolRecord, Pools, forecast
from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.serialization import Decoder, encode
from accord.core.scheduling.matching import RequirementClass
from accord.judicator.records.pools import read_assignments
from accord.judicator.records.versioned import update_value
from accord.ports.store import KeyValueStore

STORE_KEY = "scaling"
_read_pools = Decoder(Pools)


def _decode(stored: bytes | None) -> dict[str, PoolRecord]:
    return {record.pool.name: record for record in _read_pools(stored).items} if stored else {}


def _encode(records: Mapping[str, PoolRecord]) -> bytes:
    return encode(Pools(items=tuple(records.values())))


class PoolHandler(PoolCalls):
    """Keeps all pools in one document, updated by compare-and-swap.

    ``names`` are the configured pools. Records of other pools are preserved but not listed.
    """

    def __init__(self, store: KeyValueStore, names: Sequence[str]) -> None:
        self._store = store
        self._names = names

    def list_pools(self) -> Pools:
        records = _decode(self._store.get_value(STORE_KEY)) if self._names else {}
        return Pools(items=tuple(records[name] for name in self._names if name in records))

    def forecast(
        self,
        classes: Collection[RequirementClass],
        pools: Sequence[PoolSettings],
        min_isolation: str,
    ) -> dict[RequirementClass, str]:
        """For each set of task requirements, describe which pool would start an executor for it."""
        # A new pool has no record until the autoscaling job has run once.
        stored = self.list_pools()
        records = [stored.get(pool.name) or PoolRecord(pool=pool) for pool in pools]
        if not records:
            return {}
        return forecast(records, classes, min_isolation, read_assignments(self._store))

    def replace_if_unchanged(self, record: PoolRecord, expected: PoolRecord | None) -> bool:
        """Store ``record`` if the pool's stored record equals ``expected``. Return whether it was stored."""
        stored = self._store.get_value(STORE_KEY)
        records = _decode(stored)
        if records.get(record.pool.name) != expected:
            return False
        records[record.pool.name] = record
        return self._store.compare_and_swap(STORE_KEY, _encode(records), stored)

    def pin_pool_size(self, name: str, size: int) -> PoolRecord:
        def pin(stored: bytes | None) -> tuple[bytes, PoolRecord]:
            records = _decode(stored)
            configured = [pool_name for pool_name in self._names if pool_name in records]
            if name not in configured:
                choices = ", ".join(configured) or "none"
                raise NotFound(f"There is no pool {name!r}. There are: {choices}.", pool=name)
            record = records[name]
            if not -1 <= size <= record.pool.maximum:
                raise Invalid(
                    f"number must lie between 0 and the pool's maximum, {record.pool.maximum}.",
                    field="number",
                )
            records[name] = msgspec.structs.replace(record, pinned_size=None if size < 0 else size)
            return _encode(records), records[name]

        return update_value(self._store, STORE_KEY, pin, subject="pool")
