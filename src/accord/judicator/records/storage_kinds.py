"""Divides each user's storage into kinds, such as workspaces, so that advice names what holds the space.

Quotas charge a blob to a user, and not to what references it. So this reads all key-value pairs that
reference blobs, and only when somebody asks. What none of them references belongs to tasks.
"""

from __future__ import annotations

import itertools
import math
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType

import msgspec

from accord.core.model.ids import Digest, UserName
from accord.core.model.user import StoragePart, StorageStep, UserStorage, find_payer
from accord.judicator.records.blob_ledger import RECORDS_PER_WRITE
from accord.judicator.records.versioned import scan_all
from accord.ports.clock import Clock
from accord.ports.store import ReferenceReaders, Store

_MIN_SCAN_PAUSE_SECONDS = 1.0
_SCAN_BACKOFF_FACTOR = 20.0
"""The pause before the next scan, as a multiple of a scan's duration."""
_RELEASE_SECONDS = 60.0
"""How long a blob may still be charged after its last reference was deleted."""
_MIN_ADVISED_SHARE = 0.1
"""Nobody is advised to delete a kind that has less than this share of their storage."""

_TASKS = "tasks and batches"
_TASK_STEPS = (
    StorageStep("To list the batches", "accord batch list"),
    StorageStep("To delete a task or batch", "accord delete ID"),
    StorageStep("To delete all that are done, with any evaluations", "accord delete --done"),
)
_UPLOADS = "unfinished uploads"
_RECENT = "changes of the last minute"

_Charge = tuple[UserName, Digest]


class StorageKind(msgspec.Struct, frozen=True, kw_only=True):
    """A kind of thing, other than tasks, that counts toward its owner's quota."""

    name: str
    """In the plural, such as ``workspaces``."""
    count_bytes: Callable[[], Mapping[UserName, int]]
    """Returns the bytes of each user, without blobs."""
    prefix: str | None = None
    """The key of the ``ReferenceReaders`` entry that finds its blobs, if it has any."""
    steps: tuple[StorageStep, ...] = ()
    """How its owner frees the space."""


class StorageKinds:
    """Measures the kinds. A blob that several of them share counts for the first. Thread-safe."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        kinds: Sequence[StorageKind] = (),
        readers: ReferenceReaders = MappingProxyType({}),
    ) -> None:
        self._store = store
        self._clock = clock
        self._kinds = kinds
        self._readers = readers
        self._steps = {_TASKS: _TASK_STEPS} | {kind.name: kind.steps for kind in kinds}

        self._lock = threading.Lock()
        self._next_scan_at = -math.inf
        self._sizes: dict[UserName, Counter[str]] = {}
        self._referenced: set[_Charge] = set()
        self._released_at: dict[_Charge, float] = {}
        """When a scan first missed each of the blobs that an earlier one had found."""

    def count_bytes(self) -> Counter[UserName]:
        """Return the bytes of all kinds by user, without blobs."""
        return sum((Counter(kind.count_bytes()) for kind in self._kinds), Counter())

    def divide(self, usage: UserStorage) -> tuple[StoragePart, ...]:
        """Return the parts of a user's storage, the largest first. They add up to ``usage.used``."""
        sizes = Counter({_TASKS: usage.tasks, _UPLOADS: usage.uploads})
        unexplained = usage.files
        for name, size in self._read_sizes().get(usage.user, {}).items():
            sizes[name] += min(size, unexplained)
            unexplained -= min(size, unexplained)

        # These files are newer than the scan. Calling them tasks could make a user delete the wrong thing.
        sizes[_RECENT] += unexplained

        parts = []
        for name, size in (+sizes).most_common():
            is_worth_deleting = size >= _MIN_ADVISED_SHARE * usage.used
            steps = self._steps.get(name, ()) if is_worth_deleting else ()
            parts.append(StoragePart(kind=name, size=size, steps=steps))
        return tuple(parts)

    def _read_sizes(self) -> Mapping[UserName, Counter[str]]:
        with self._lock:
            started_at = self._clock.monotonic()
            if started_at >= self._next_scan_at:
                self._sizes = self._scan(started_at)
                ended_at = self._clock.monotonic()
                pause = _SCAN_BACKOFF_FACTOR * (ended_at - started_at)
                self._next_scan_at = ended_at + max(pause, _MIN_SCAN_PAUSE_SECONDS)
            return self._sizes

    def _scan(self, now: float) -> dict[UserName, Counter[str]]:
        """Return each user's ``UserStorage.files`` by kind."""
        # This is read first, so that a blob which is stored during the scan is not left over for tasks.
        task_bytes = Counter(self._store.file_bytes_by_user())

        sizes: dict[UserName, Counter[str]] = defaultdict(Counter)
        for kind in self._kinds:
            for user, size in kind.count_bytes().items():
                sizes[user][kind.name] += size

        kind_by_charge = self._find_references()
        self._note_releases({*kind_by_charge}, now)
        kind_by_charge = dict.fromkeys(self._released_at, _RECENT) | kind_by_charge
        for page in itertools.batched(kind_by_charge.items(), RECORDS_PER_WRITE):
            records = self._store.blob_records({digest for (_, digest), _ in page})
            for (user, digest), name in page:
                size = records[digest].charges.get(user, 0) if digest in records else 0
                sizes[user][name] += size
                task_bytes[user] -= size

        for user, size in task_bytes.items():
            sizes[user][_TASKS] = max(0, size)
        return dict(sizes)

    def _find_references(self) -> dict[_Charge, str]:
        kind_by_charge: dict[_Charge, str] = {}
        for kind in self._kinds:
            if kind.prefix is None:
                continue
            for references in map(self._readers[kind.prefix], scan_all(self._store, kind.prefix)):
                for digest in references.digests:
                    kind_by_charge.setdefault((find_payer(references.user), digest), kind.name)
        return kind_by_charge

    def _note_releases(self, referenced: set[_Charge], now: float) -> None:
        """Remember the blobs of what was just deleted. Until they are freed, they look like a task's."""
        released_at = dict.fromkeys(self._referenced - referenced, now) | self._released_at
        self._released_at = {
            charge: time for charge, time in released_at.items() if now < time + _RELEASE_SECONDS
        }
        self._referenced = referenced
