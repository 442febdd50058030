"""Store a dependency's output files once, as a list that all its dependents share.

Otherwise 1,000 dependents of a task with 1,000 files would have a million entries in their documents. A list
is a key-value pair that references the files' blobs, so it outlives the dependency. It is read when a
dependent is sent to an executor, and deleted when no task needs it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from accord.core.model.dependencies import (
    MAX_DEPENDENCY_FILES_BYTES,
    TOO_MANY_FILES,
    count_entry_bytes,
    file_list_holder,
    spec_with_dependency_files,
)
from accord.core.model.errors import Corrupt
from accord.core.model.ids import Digest, UserName
from accord.core.model.result import Content
from accord.core.model.serialization import Decoder, encode
from accord.core.model.task import MAX_INLINE_STREAM_BYTES, DependencyOutcome, SharedFiles, Task
from accord.judicator.records.contents import inline_bytes, offload_contents
from accord.judicator.records.versioned import update_value
from accord.ports.blobs import BlobStore
from accord.ports.store import KeyValue, KeyValueStore, Store, ValueReferences

FILE_LIST_KEY_PREFIX = "dependency-files/"
MAX_COPIED_BYTES = 1 << 10
"""A dependency's file entries are copied into its dependents only up to this size."""
RENEW_INTERVAL_SECONDS = 30.0
UNUSED_LIST_TTL_SECONDS = 300.0
"""A list is kept this long after it was handed out, so that the dependent has time to be stored."""
LISTS_PER_PASS = 50
_LOST_LIST_PATH = "lost-dependency-files"


class _FileList(msgspec.Struct, frozen=True, kw_only=True):
    user: UserName
    used_at: float
    files: Mapping[str, Content]


_decode_list = Decoder(_FileList)


def share_files(
    outcome: DependencyOutcome, user: UserName, store: Store, blobs: BlobStore
) -> DependencyOutcome:
    """Return an outcome that is small enough to be copied into many tasks. Raises Unavailable."""
    if count_entry_bytes(outcome.files) <= MAX_COPIED_BYTES:
        return outcome
    key = hashlib.sha256(encode((user, sorted(outcome.files.items())))).hexdigest()

    def renew(stored: bytes | None) -> tuple[bytes | None, int]:
        old = _decode_list(stored) if stored else None
        files = old.files if old else _offload_large_contents(outcome.files, blobs)
        size = count_entry_bytes(files)
        now = store.now()
        if size > MAX_DEPENDENCY_FILES_BYTES or (
            old and now < old.used_at + RENEW_INTERVAL_SECONDS
        ):
            return stored, size
        return encode(_FileList(user=user, used_at=now, files=files)), size

    size = update_value(store, FILE_LIST_KEY_PREFIX + key, renew, subject="list of files")
    if size > MAX_DEPENDENCY_FILES_BYTES:
        return replace(outcome, files={}, failed=TOO_MANY_FILES)
    return replace(outcome, files={}, shared_files=SharedFiles(key=key, entry_bytes=size))


def _offload_large_contents(
    files: Mapping[str, Content], blobs: BlobStore
) -> Mapping[str, Content]:
    if inline_bytes(tuple(files.values())) <= MAX_INLINE_STREAM_BYTES:
        return files
    offloaded = offload_contents(files.values(), blobs)
    return {path: offloaded.get(content.digest, content) for path, content in files.items()}


def attach_dependency_files(task: Task, store: KeyValueStore) -> Task:
    """Return the task as it runs: with its dependencies' files in its spec. Raises Unavailable."""
    if not task.spec.after:
        return task
    outcomes = tuple(
        replace(outcome, files=_read_files(outcome.shared_files, store))
        if outcome.shared_files
        else outcome
        for outcome in task.dependency_outcomes
    )
    spec = spec_with_dependency_files(replace(task, dependency_outcomes=outcomes))
    return replace(task, spec=spec, dependency_outcomes=())


def _read_files(shared: SharedFiles, store: KeyValueStore) -> Mapping[str, Content]:
    """Return a list's files. If it is lost, return a file that has no blob: the task must not run without
    its files, so it fails as it would for any other lost input.
    """
    lost = {_LOST_LIST_PATH: Content(digest=Digest(shared.key), size=shared.entry_bytes)}
    try:
        stored = store.get_value(FILE_LIST_KEY_PREFIX + shared.key)
        return _decode_list(stored).files if stored else lost
    except Corrupt:
        return lost


def read_file_list_references(pair: KeyValue) -> ValueReferences:
    """Return the blobs that a stored list needs. Raises Corrupt."""
    file_list = _decode_list(pair.value)
    digests = [file.digest for file in file_list.files.values() if file.inline is None]
    return ValueReferences(file_list.user, digests, f"dependent tasks of {file_list.user}")


class DeleteUnusedFileLists:
    """Deletes the lists whose dependents have all been deleted, or have lost their files with age."""

    name = "delete_file_lists"
    interval_seconds = 5.0

    def __init__(self, store: Store) -> None:
        self._store = store
        self._cursor = ""

    def run(self, now: float) -> int:
        """Check one page of lists, and return the number deleted."""
        page = self._store.scan_prefix(FILE_LIST_KEY_PREFIX, self._cursor, LISTS_PER_PASS)
        self._cursor = page[-1].name if page else ""
        # A list that is handed out meanwhile is renewed, so the compare-and-swap spares it.
        return sum(
            self._store.compare_and_swap(pair.name, None, pair.value)
            for pair in page
            if self._is_unused(pair, now)
        )

    def _is_unused(self, pair: KeyValue, now: float) -> bool:
        holder = file_list_holder(pair.name.removeprefix(FILE_LIST_KEY_PREFIX))
        return (
            not self._store.tasks_held_by(holder, 1)
            and now > _decode_list(pair.value).used_at + UNUSED_LIST_TTL_SECONDS
        )
