"""How many runs ended in the last day, for the activity chart. All judicators add to one stored value."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterable, Mapping

from accord.core.model.reruns import find_survived_loss
from accord.core.model.serialization import Decoder, encode
from accord.core.model.task import Task
from accord.core.scheduling.activity import (
    Reruns,
    RunCategory,
    RunCount,
    RunHistory,
    compact_counts,
    merge_last_reruns,
)
from accord.judicator.records.versioned import update_value
from accord.ports.store import KeyValueStore

_STORE_KEY = "run_history"
_decode_history = Decoder(RunHistory)


class RunCounter:
    """Counts ended runs in memory. As a periodic job it stores them, so a crash loses a minute of counts."""

    name = "run_history"
    interval_seconds = 60.0

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._unsaved = Counter[tuple[int, RunCategory]]()
        self._unsaved_reruns = set[float]()
        """The times of the losses after which tasks ran again."""

    def count(self, outcome: RunCategory, now: float) -> None:
        """Count a run that has just ended."""
        with self._lock:
            self._unsaved[int(now // 60) * 60, outcome] += 1

    def observe_change(self, before: Task, after: Task, _now: float) -> None:
        """Note the loss of a machine after which a task ran again, once the task is done."""
        has_ended = before.done_time is None and after.done_time is not None
        if has_ended and (lost_at := find_survived_loss(after)) is not None:
            with self._lock:
                self._unsaved_reruns.add(lost_at)

    def unsaved_history(self, now: float) -> RunHistory:
        """Return this judicator's counts that are not in the store yet."""
        with self._lock:
            return _to_history(self._unsaved, self._unsaved_reruns, now)

    def stored_history(self) -> RunHistory:
        """Return the counts that all judicators have stored."""
        return _decode_stored(self._store.get_value(_STORE_KEY))

    def run(self, now: float) -> int:
        """Add the unsaved counts to the stored ones. Returns 0, to wait for the next interval."""
        with self._lock:
            saving = self._unsaved.copy()
            saving_reruns = self._unsaved_reruns.copy()
        if not saving and not saving_reruns:
            return 0
        new = _to_history(saving, saving_reruns, now)

        def add(stored: bytes | None) -> tuple[bytes, None]:
            old = _decode_stored(stored)
            history = RunHistory(
                counts=compact_counts((*old.counts, *new.counts), now),
                last_reruns=merge_last_reruns((old.last_reruns, new.last_reruns), now),
            )
            return encode(history), None

        update_value(self._store, _STORE_KEY, add, subject="history")
        with self._lock:
            self._unsaved -= saving
            self._unsaved_reruns -= saving_reruns
        return 0


def _to_history(
    runs: Mapping[tuple[int, RunCategory], int], reruns: Iterable[float], now: float
) -> RunHistory:
    counts = tuple(
        RunCount(begin=begin, outcome=outcome, count=count)
        for (begin, outcome), count in runs.items()
    )
    events = (Reruns(lost_at=lost_at) for lost_at in reruns)
    return RunHistory(counts=counts, last_reruns=merge_last_reruns(events, now))


def _decode_stored(stored: bytes | None) -> RunHistory:
    return _decode_history(stored) if stored else RunHistory()
