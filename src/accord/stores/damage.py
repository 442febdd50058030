"""Find what is damaged or missing in a store, and which tasks and other objects need it. Backups
and ``accord admin verify-store`` use this.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Literal

import msgspec

from accord.core.lifecycle.batch import Batch, batch_blobs
from accord.core.model.errors import Corrupt, NotFound
from accord.core.model.ids import Digest
from accord.core.model.result import is_damaged
from accord.core.model.serialization import Decoder
from accord.core.model.task import Task, input_contents, referenced_blobs
from accord.ports.blobs import BlobStore
from accord.ports.store import KeyValue, Record, RecordKind, ReferenceReaders, Store

_read_task = Decoder(Task)
_read_batch = Decoder(Batch)
_read_key_value = Decoder(KeyValue)


class LostFile(msgspec.Struct, frozen=True, kw_only=True):
    """A blob whose content is not available."""

    sha256: str
    state: Literal["damaged", "missing", "deleted"]
    """Why the blob is unavailable. ``deleted`` means that whatever needed it was purged during the
    scan, which is not damage.
    """
    used_by: tuple[str, ...] = ()
    """The objects that need the blob, such as "task ID" or "problem NAME". Tasks come last, since
    there may be thousands.
    """


class Damage(msgspec.Struct, frozen=True, kw_only=True):
    """The damaged or missing parts of a store or a backup."""

    files: tuple[LostFile, ...] = ()
    records: tuple[str, ...] = ()
    """One sentence for each defect of the database."""

    @property
    def is_found(self) -> bool:
        return bool(self.records) or any(file.state != "deleted" for file in self.files)


class StoreScan:
    """One pass over a running store: consume ``records``, pass each blob to ``check_blob``, then ``finish``.

    It holds about 200 bytes of memory for each blob.
    """

    def __init__(self, store: Store, readers: ReferenceReaders) -> None:
        self._store = store
        self._readers = readers
        self._unseen: dict[Digest, str] = {}
        """The needed blobs that have not been checked yet, each with one of the objects that need it."""
        self._damaged: set[Digest] = set()
        self._defects: dict[str, None] = {}
        self.registry_images: set[str] = set()
        """The images that the records read so far need from registries."""

    def records(self) -> Iterator[Record]:
        """Yield the records of one snapshot, except those that cannot be read."""
        for record, user, digests in self._read_store():
            self._unseen.update(dict.fromkeys(digests, user))
            if record is not None:
                yield record

    def _read_store(self) -> Iterator[tuple[Record | None, str, Iterable[Digest]]]:
        try:
            for record in self._store.dump():
                try:
                    yield record, *self._find_references(record)
                except Corrupt as error:
                    self._defects[f"A {record.kind.value} cannot be read: {error.message}"] = None
        except Corrupt as error:
            self._defects[error.message] = None

    def _find_references(self, record: Record) -> tuple[str, Iterable[Digest]]:
        if record.kind is RecordKind.BATCH:
            batch = _read_batch(record.document)
            return f"batch {batch.id}", batch_blobs(batch)
        if record.kind is RecordKind.KEY_VALUE:
            pair = _read_key_value(record.document)
            for prefix, read in self._readers.items():
                if pair.name.startswith(prefix):
                    references = read(pair)
                    if references.registry_image:
                        self.registry_images.add(references.registry_image)
                    return references.description, references.digests
        if record.kind is not RecordKind.TASK:
            return "", ()
        task = _read_task(record.document)
        outputs = [c for r in task.replicas if r.result for c in r.result.contents()]
        if any(map(is_damaged, (*input_contents(task), *outputs))):
            self._defects[f"An input or output inside task {task.id} is damaged."] = None
        return f"task {task.id}", referenced_blobs(task)

    def check_blob(self, digest: Digest, read: Callable[[Digest], object]) -> None:
        """Call ``read``, which raises Corrupt or NotFound unless it has seen all of the blob intact."""
        with suppress(NotFound):  # the blob stays in ``_unseen``
            try:
                read(digest)
            except Corrupt:
                self._damaged.add(digest)
            self._unseen.pop(digest, None)

    def finish(self) -> Damage:
        """Return the damage. If blobs are lost, this reads all records again to name the objects that
        need them.
        """
        users: dict[Digest, list[str]] = {digest: [] for digest in (*self._damaged, *self._unseen)}
        for _, user, digests in self._read_store() if users else ():
            for digest in users.keys() & digests:
                users[digest].append(user)
        files = (self._describe(digest, users[digest]) for digest in sorted(users))
        return Damage(files=tuple(files), records=tuple(self._defects))

    def _describe(self, digest: Digest, users: list[str]) -> LostFile:
        users = sorted(users, key=lambda user: user.startswith("task "))
        if digest in self._damaged:
            return LostFile(sha256=digest, state="damaged", used_by=tuple(users))
        if users:
            return LostFile(sha256=digest, state="missing", used_by=tuple(users))
        return LostFile(sha256=digest, state="deleted", used_by=(self._unseen[digest],))


def find_damage(
    store: Store, blobs: BlobStore, readers: ReferenceReaders
) -> tuple[int, int, Damage]:
    """Read everything. Return the number of records, the number of blobs, and the damage."""
    scan = StoreScan(store, readers)
    blob_count = 0
    record_count = sum(1 for _ in scan.records())
    for digest in blobs.digests():
        scan.check_blob(digest, blobs.verify)
        blob_count += 1
    return record_count, blob_count, scan.finish()
