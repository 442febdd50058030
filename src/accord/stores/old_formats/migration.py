"""Rewrites a store's documents in the present format, once, before a judicator serves it.

The progress is stored, so a migration that was killed resumes. It repeats at most its last second of work.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from accord.core.lifecycle.batch import Batch
from accord.core.model.errors import Corrupt
from accord.core.model.ids import BatchId
from accord.core.model.serialization import FORMAT_VERSION
from accord.core.model.task import NewTask, Task
from accord.core.model.user import User
from accord.ports.blobs import COLLECTOR_PREFIX, BlobStore
from accord.ports.clock import Clock
from accord.stores.old_formats import v0_1, v0_2, v0_3, v0_4, v0_7
from accord.stores.old_formats.courses import COURSE_PREFIX, VERSION_PREFIX
from accord.stores.old_formats.tasks import read_batch, read_task
from accord.stores.old_formats.values import (
    Document,
    delete_value,
    report_damage,
    rewrite_documents,
)
from accord.stores.rewriting import (
    MigrationProgress,
    Replacement,
    RewritableStore,
    StoredDocument,
    is_migrated,
)
from accord.system import logs

SAVE_INTERVAL_SECONDS = 1.0
TAKEOVER_SECONDS = 5.0
"""A judicator that finds another one migrating waits until the progress has stood still for this long."""
_POLL_INTERVAL_SECONDS = 0.2

_log = logs.get_logger("store")

type _Step = Callable[[str], Iterator[str]]
"""Converts the records after a cursor, and yields a new cursor whenever the earlier ones are stored."""


def migrate_documents(store: RewritableStore, blobs: BlobStore, clock: Clock) -> None:
    """Return once all documents have the present format. Several judicators may call this at once.

    Raises Corrupt if a newer Accord wrote the store, and the errors of the store and the blobs.
    """
    steps = _Converter(store, blobs).list_steps()
    while not is_migrated(store):
        if not _run_steps(store, steps, clock):
            _wait_for_other_judicator(store, clock)


def migrate_restored_documents(
    store: RewritableStore, blobs: BlobStore, clock: Clock, backup_format: int
) -> None:
    """Migrate a new store into which a backup has just been restored."""
    store.replace_migration(MigrationProgress(backup_format), store.read_migration())
    migrate_documents(store, blobs, clock)


def _run_steps(store: RewritableStore, steps: dict[str, _Step], clock: Clock) -> bool:
    """Run the remaining steps. Return False as soon as another judicator has stored its progress."""
    saved = store.read_migration()
    if saved.format > FORMAT_VERSION:
        raise Corrupt("A newer Accord wrote the store's documents. Upgrade this one.")

    saved_at = clock.monotonic()
    for progress in _advance(steps, saved):
        is_due = clock.monotonic() >= saved_at + SAVE_INTERVAL_SECONDS
        if is_due or progress.step != saved.step:
            if not store.replace_migration(progress, saved):
                return False
            saved = progress
            saved_at = clock.monotonic()
    return True


def _advance(steps: dict[str, _Step], start: MigrationProgress) -> Iterator[MigrationProgress]:
    """Do the work from ``start`` on, and yield the progress."""
    names = list(steps)
    cursor = ""
    # The progress of an earlier release's migration does not count, because its steps did less.
    if start.format == FORMAT_VERSION:
        names = names[names.index(start.step) :] if start.step else []
        cursor = start.cursor

    for name in names:
        _log.info("Migrating the stored data", extra={"action": "migrating", "step": name})
        yield MigrationProgress(FORMAT_VERSION, name, cursor)
        yield from (MigrationProgress(FORMAT_VERSION, name, key) for key in steps[name](cursor))
        cursor = ""
    yield MigrationProgress(FORMAT_VERSION)


def _wait_for_other_judicator(store: RewritableStore, clock: Clock) -> None:
    seen = store.read_migration()
    seen_at = clock.monotonic()
    while seen.step and clock.monotonic() < seen_at + TAKEOVER_SECONDS:
        clock.sleep(_POLL_INTERVAL_SECONDS)
        if (progress := store.read_migration()) != seen:
            seen = progress
            seen_at = clock.monotonic()


class _Converter:
    """Applies the conversions of all releases to one store."""

    def __init__(self, store: RewritableStore, blobs: BlobStore) -> None:
        self._store = store
        self._blobs = blobs
        self._packs = v0_2.ProblemPacks(blobs)
        self._is_evaluation = functools.lru_cache(1000)(self._read_is_evaluation)

    def list_steps(self) -> dict[str, _Step]:
        """Return the steps in order. The first two need marks of old documents that later ones remove."""
        store = self._store
        convert_workspace = partial(v0_2.convert_workspace, self._blobs)

        def rewrite(prefix: str, convert: Callable[[Document], None]) -> _Step:
            return lambda after: rewrite_documents(store, prefix, after, convert)

        return {
            "assignments": self._create_assignments,
            "submissions": partial(v0_1.move_submissions, store, read_task),
            "courses": rewrite(COURSE_PREFIX, v0_1.finish_course),
            "rosters": rewrite(v0_7.ROSTER_PREFIX, v0_7.remove_tokens),
            "problems": rewrite(VERSION_PREFIX, self._convert_version),
            "grades": partial(v0_2.convert_deliveries, store),
            "workspaces": rewrite("workspace/", convert_workspace),
            "snapshots": rewrite("snapshot/", convert_workspace),
            "tokens": self._index_tokens,
            "batches": self._rewrite_batches,
            "tasks": self._rewrite_tasks,
            "references": self._discard_references,
        }

    def _create_assignments(self, _after: str) -> Iterator[str]:
        v0_1.create_assignments(self._store)
        yield ""

    def _convert_version(self, version: Document) -> None:
        v0_3.convert_version(version)
        v0_2.convert_version(self._store, self._packs, version)
        v0_1.convert_version(self._store, version)

    def _index_tokens(self, _after: str) -> Iterator[str]:
        """Store again the tokens that cannot be found by their user."""
        try:
            tokens = self._store.tokens()
        except Corrupt as error:
            report_damage("tokens", error)
            return

        indexed = {token.id for token in self._store.tokens_of({token.user for token in tokens})}
        for token in tokens:
            if token.id not in indexed:
                self._store.put_token(token, User(name=token.user, created=token.created))
                yield token.id

    def _rewrite_batches(self, after: str) -> Iterator[str]:
        while page := self._store.scan_batch_documents(after):
            self._store.rewrite_batches(_convert_page(page, self._convert_batch))
            after = page[-1].id
            yield after

    def _rewrite_tasks(self, after: str) -> Iterator[str]:
        """Rewrite every task, because its index is derived by the rules of the version that wrote it."""
        while page := self._store.scan_task_documents(after):
            self._store.rewrite_tasks(_convert_page(page, self._convert_task))
            after = page[-1].id
            yield after

    def _convert_batch(self, document: bytes) -> Batch:
        batch = read_batch(document)
        template = batch.template and self._convert_request(batch.template)
        reduce = batch.reduce and self._convert_request(batch.reduce)
        return replace(batch, template=template, reduce=reduce)

    def _convert_task(self, document: bytes) -> Task:
        task = v0_2.mark_deleted_source(read_task(document), self._blobs)
        task = self._convert_request(task)
        return v0_4.add_code_label(task, self._is_evaluation)

    def _convert_request[T: (Task, NewTask)](self, task: T) -> T:
        if task.spec.problem:
            return replace(task, spec=v0_2.convert_submission(task.spec, self._packs))
        if task.explicit is None:
            return replace(task, explicit=v0_3.guess_explicit_fields(task.spec))
        return task

    def _read_is_evaluation(self, batch_id: BatchId) -> bool:
        found = self._store.batches([batch_id]).values()
        return any(batch.labels.get("app") == "eval" for batch, _ in found)

    def _discard_references(self, _after: str) -> Iterator[str]:
        """Make the collector index the blobs of all key-value pairs again, before it deletes any."""
        for pair in self._store.scan_prefix(COLLECTOR_PREFIX + "indexed/"):
            delete_value(self._store, pair.name)
            yield pair.name


def _convert_page[T](
    page: Sequence[StoredDocument], convert: Callable[[bytes], T]
) -> list[Replacement[T]]:
    replacements = []
    for name, document in page:
        try:
            replacements.append(Replacement(convert(document), document))
        except Corrupt as error:
            report_damage(name, error)
    return replacements
