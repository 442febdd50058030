"""What a database offers to the migration of its documents (``old_formats``), beyond ``Store``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

import msgspec

from accord.core.lifecycle.batch import Batch
from accord.core.model.ids import TaskId
from accord.core.model.serialization import FORMAT_VERSION
from accord.core.model.task import Task
from accord.ports.store import Store


class MigrationProgress(msgspec.Struct, frozen=True):
    """How far a store's documents have been migrated."""

    format: int
    """The ``FORMAT_VERSION`` that they have, or are being migrated to."""
    step: str = ""
    """The name of the step that is running. Empty if none is."""
    cursor: str = ""
    """The key of the last record that the step has finished."""


class StoredDocument(NamedTuple):
    """A task or batch as it is stored, in any format."""

    id: str
    document: bytes


class Replacement[T](NamedTuple):
    """A task or batch, and the document that it replaces. That is None for a task that is new."""

    value: T
    expected: bytes | None


class RewritableStore(Store, Protocol):
    """A store whose tasks and batches can be rewritten without the fence, while no judicator serves it."""

    def read_migration(self) -> MigrationProgress:
        """Return the progress. A new store has the present format."""

    def replace_migration(self, progress: MigrationProgress, expected: MigrationProgress) -> bool:
        """Store the progress if the stored one equals ``expected``, and return whether it did."""

    def scan_task_documents(self, after: str) -> list[StoredDocument]:
        """Return the next page of tasks, by ID. Only an empty page marks the end."""

    def scan_batch_documents(self, after: str) -> list[StoredDocument]:
        """Return the next page of batches, by ID. Only an empty page marks the end."""

    def read_task_documents(self, ids: Sequence[TaskId]) -> list[StoredDocument]:
        """Return those of the tasks that exist, in any order."""

    def rewrite_tasks(self, replacements: Sequence[Replacement[Task]]) -> None:
        """Store the tasks in one transaction, and derive their indexes and counters again.

        A task is skipped unless its stored document is the expected one. Unlike in a commit, the spec and
        the labels may change.
        """

    def rewrite_batches(self, replacements: Sequence[Replacement[Batch]]) -> None:
        """Like ``rewrite_tasks``. Each batch that is stored gets its next version."""


def is_migrated(store: RewritableStore) -> bool:
    """Return whether all of the store's documents have the present format."""
    return store.read_migration() == MigrationProgress(FORMAT_VERSION)
