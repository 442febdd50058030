"""In-memory batches and their counters, with an index of the batches that are due."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from accord.core.lifecycle.batch import (
    Batch,
    BatchCounters,
    BatchQuery,
    batch_expires_at,
    due_thresholds,
)
from accord.core.lifecycle.status import TaskIndex
from accord.core.lifecycle.status_keys import status_key_of, status_of_key
from accord.core.model.errors import Conflict
from accord.core.model.ids import BatchId, UserName
from accord.ports.store import Writes
from accord.stores.common import idle_since

Delta = tuple[BatchId, str]


class CounterChanges:
    """What one commit changes in the counters of batches."""

    def __init__(self) -> None:
        self.deltas: Counter[Delta] = Counter()
        self.ended: Counter[BatchId] = Counter()

    def count(self, before: TaskIndex | None, after: TaskIndex | None) -> None:
        """Record that a task's index entry changed from ``before`` to ``after``."""
        old, new = _counter_key(before), _counter_key(after)
        if old == new:
            return
        if old is not None:
            self.deltas[old] -= 1
        if new is not None:
            self.deltas[new] += 1
        if (
            new is not None
            and status_of_key(new[1]).done
            and not (before is not None and before.status.done)
        ):
            self.ended[new[0]] += 1


def _counter_key(index: TaskIndex | None) -> Delta | None:
    """Return the batch and status under which a task is counted, if any."""
    return (
        None
        if index is None or index.batch is None
        else (index.batch, status_key_of(index.summary))
    )


class Batches:
    """The batch table. The caller must hold the store's lock."""

    def __init__(self) -> None:
        self._by_id: dict[BatchId, Batch] = {}
        self._counters: dict[BatchId, BatchCounters] = {}
        self._keys: dict[tuple[UserName, str], BatchId] = {}
        self._due: set[BatchId] = set()

    def check(self, writes: Writes) -> None:
        """Raise Conflict if a new batch exists, or a changed one has the wrong version."""
        ids = [batch.id for batch in writes.added_batches]
        keys = [(batch.user, batch.key) for batch in writes.added_batches if batch.key is not None]
        if len({*ids, *keys}) < len(ids) + len(keys):
            raise Conflict
        for batch in writes.added_batches:
            if batch.id in self._by_id or (batch.user, batch.key) in self._keys:
                raise Conflict
        for batch in writes.updated_batches:
            stored = self._by_id.get(batch.id)
            if stored is None or stored.version + 1 != batch.version:
                raise Conflict

    def add(self, batch: Batch, counts: dict[str, int]) -> None:
        """Store a new batch with its task counts."""
        self._counters[batch.id] = BatchCounters(counts=counts)
        if batch.key is not None:
            self._keys[batch.user, batch.key] = batch.id
        self.replace(batch)

    def replace(self, batch: Batch) -> None:
        self._by_id[batch.id] = batch
        self._update_due(batch.id)

    def by_key(self, user: UserName, key: str) -> Batch | None:
        return self._by_id[self._keys[user, key]] if (user, key) in self._keys else None

    def apply_changes(self, changes: CounterChanges, now: float) -> list[BatchId]:
        """Apply a commit's counter changes. Return the affected batches that are now due."""
        touched: dict[BatchId, dict[str, int]] = {}
        for (batch, status), number in changes.deltas.items():
            if batch in self._by_id:
                touched.setdefault(batch, {})[status] = number
        for batch, deltas in touched.items():
            ended = changes.ended[batch]
            self._counters[batch] = self._counters[batch].with_deltas(deltas, ended, now)
            self._update_due(batch)
        return [batch for batch in touched if batch in self._due]

    def _update_due(self, batch_id: BatchId) -> None:
        marks, counters = due_thresholds(self._by_id[batch_id]), self._counters[batch_id]
        if counters.open <= marks.open or counters.pending <= marks.pending:
            self._due.add(batch_id)
        else:
            self._due.discard(batch_id)

    def get(self, ids: Iterable[BatchId]) -> dict[BatchId, tuple[Batch, BatchCounters]]:
        """Those that exist."""
        return {i: (self._by_id[i], self._counters[i]) for i in ids if i in self._by_id}

    def due(self, after: BatchId | None) -> list[BatchId]:
        """Those that are due, by id."""
        return sorted(i for i in self._due if after is None or i > after)

    def stale(self, before: float) -> list[Batch]:
        """Return open batches unchanged since ``before``, least recently changed first."""
        times = [(idle_since(batch), batch.id) for batch in self._by_id.values()]
        stale = sorted((since, id_) for since, id_ in times if since is not None and since < before)
        return [self._by_id[id_] for _, id_ in stale]

    def expired(self, now: float) -> list[Batch]:
        """Return the batches whose TTL has expired, earliest first."""
        times = [(batch_expires_at(batch), batch.id) for batch in self._by_id.values()]
        expired = sorted((time, id_) for time, id_ in times if time is not None and time <= now)
        return [self._by_id[id_] for _, id_ in expired]

    def search(self, query: BatchQuery) -> Iterator[BatchId]:
        """Those that match, newest first."""
        for id_ in sorted(self._by_id, reverse=True):
            if (query.cursor is None or id_ < query.cursor) and _matches(self._by_id[id_], query):
                yield id_

    def remove(self, batch_id: BatchId) -> bool:
        """Remove a batch that has no tasks. Return whether it existed."""
        batch = self._by_id.pop(batch_id, None)
        if batch is None:
            return False
        del self._counters[batch_id]
        self._due.discard(batch_id)
        if batch.key is not None:
            del self._keys[batch.user, batch.key]
        return True

    def all(self) -> list[Batch]:
        return list(self._by_id.values())


def _matches(batch: Batch, query: BatchQuery) -> bool:
    return (
        query.user in (None, batch.user)
        and all(batch.labels.get(k) == v for k, v in query.labels.items())
        and query.live in (None, batch.done is None)
        and (query.since is None or batch.created >= query.since)
        and (query.until is None or batch.created < query.until)
        and (
            query.search.casefold() in batch.name.casefold()
            or batch.id.startswith(query.search.upper())
        )
    )
