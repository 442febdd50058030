"""Encode tasks as MongoDB documents, and insert, update and delete them.

The encoded task is one field; the others exist for queries. An update rewrites the whole document,
preserving unknown fields that another version of Accord wrote.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec
from pymongo import ReplaceOne
from pymongo.client_session import ClientSession

from accord.core.lifecycle.status import index_of, search_text_of
from accord.core.lifecycle.status_keys import status_key_of
from accord.core.model.errors import Conflict, TooLarge
from accord.core.model.ids import TaskId
from accord.core.model.serialization import (
    Decoder,
    encode,
    preserve_unknown_fields,
    schema_fingerprint,
)
from accord.core.model.task import NEVER, Task, referenced_blobs
from accord.core.model.units import format_size
from accord.ports.store import Writes
from accord.stores.mongodb.blob_index import Releases
from accord.stores.mongodb.counters import CounterChanges
from accord.stores.mongodb.database import (
    UNLIMITED_BATCH_SIZE,
    Database,
    Document,
    DocumentCollection,
    bulk_write,
    insert_documents,
)

_read_task = Decoder(Task)

MAX_TASK_BYTES = 15 << 20
"""The maximum size of a task's document, including results. MongoDB's document limit is 16 MiB."""
MIN_TASKS_FOR_REINSERT = 6
"""From this many tasks on, a commit deletes and reinserts them instead of replacing them. That costs one
more round trip but half as much per task: for a replace in a transaction, MongoDB 6 reads its catalog
twice per index.
"""
TASK_SHAPE = f"{schema_fingerprint(Task)}-4"
"""A fingerprint of this version's task fields. A document with another one may have unknown fields,
which an update must preserve.

Increment the suffix when the query fields change.
"""

_STATE_FIELDS = ("version", "shape", "user", "status", "batch", "size", "blobs", "add_time")
"""The projection of ``_read_states``: a task's metadata without its encoded body."""


def prepare_task(task: Task) -> Document:
    """Return the fields of a task's document, with None for those that it lacks. Raises TooLarge."""
    index = index_of(task)
    document = encode(task)
    if len(document) > MAX_TASK_BYTES:
        raise TooLarge(
            f"The task would take more than {format_size(MAX_TASK_BYTES)} in the store. "
            "Send large content as files."
        )

    has_deadline = index.transition_time < NEVER
    has_run = index.batch is not None and index.status.done and index.summary.wall_time is not None
    return {
        "_id": task.id,
        "user": task.user,
        "name": search_text_of(index.summary),
        "add_time": task.add_time,
        "labels": [encode_label(*item) for item in task.labels.items()] or None,
        "key": None if task.key is None else scoped_key(task.user, task.key),
        "version": task.version,
        "shape": TASK_SHAPE,
        "status": status_key_of(index.summary),
        "batch": index.batch,
        "in_batch": index.batch is not None or None,
        "ready": index.ready,
        "priority": None if index.ready is None else index.priority,
        "is_ready": index.ready is not None or None,
        "due": index.transition_time if has_deadline else None,
        "has_deadline": has_deadline or None,
        "assimilate": index.assimilate or None,
        "wall_time": index.summary.wall_time if has_run else None,
        "has_run": has_run or None,
        "held_by": list(index.held_by) or None,
        "blobs": sorted(referenced_blobs(task)) or None,
        "dead_letter_group": index.summary.dead_letter_group,
        "is_dead": index.summary.dead_letter_group is not None or None,
        "problem": index.summary.submitted_to,
        "is_submission": index.summary.problem is not None or None,
        "problem_version": index.summary.problem_version,
        "points": index.points,
        "purge_key": index.purge_key,
        "retry_of": task.retry_of if index.summary.problem else None,
        "summary": encode(index.summary),
        "size": len(document) + index.charge_offset,
        "document": document,
    }


def decode_task(document: Document) -> Task:
    return _read_task(document["document"])


def scoped_key(user: str, key: str) -> str:
    """Prefix an idempotency key with its user. User names have no spaces, so the result is unique."""
    return f"{user} {key}"


def encode_label(key: str, value: str) -> str:
    return msgspec.json.encode((key, value)).decode()


def to_document(fields: Document) -> Document:
    return {name: value for name, value in fields.items() if value is not None}


def store_tasks(
    tasks: DocumentCollection,
    stored: Mapping[TaskId, Document],
    updated: Mapping[TaskId, Document],
    added: Sequence[Document],
    changes: CounterChanges,
    releases: Releases,
    session: ClientSession,
) -> None:
    """Replace the ``stored`` tasks that are ``updated``, delete the others, and insert the ``added`` ones.

    Their effects are noted in ``changes`` and ``releases``. Raises Conflict.
    """
    for task_id, state in stored.items():
        changes.subtract_task(state)
        releases.add(state, state["add_time"], updated.get(task_id, {}).get("blobs"))
    for fields in added:
        changes.add_task(fields, None)
    for task_id, fields in updated.items():
        changes.add_task(fields, stored[task_id]["status"])

    to_delete = [task_id for task_id in stored if task_id not in updated]
    to_insert = [to_document(fields) for fields in added]
    replacements = [to_document(fields) for fields in updated.values()]
    if len(replacements) < MIN_TASKS_FOR_REINSERT:
        bulk_write(tasks, [ReplaceOne({"_id": d["_id"]}, d) for d in replacements], session)
    else:
        to_delete += updated
        to_insert += replacements
    if to_delete:
        tasks.delete_many({"_id": {"$in": to_delete}}, session=session)
    insert_documents(tasks, to_insert, session)


class TaskWrites:
    """The part of a commit that concerns tasks. They are encoded once, although a transaction may be
    repeated.
    """

    def __init__(self, database: Database, writes: Writes) -> None:
        self._tasks = database["tasks"]
        self._added = [prepare_task(task) for task in writes.added]
        self._updated = {task.id: prepare_task(task) for task in writes.updated}
        self._purged = writes.purged
        self.deleted: list[TaskId] = []
        """The purged tasks that existed. ``write`` sets this."""

    def write(self, changes: CounterChanges, releases: Releases, session: ClientSession) -> None:
        """Write the tasks, and note their effects in ``changes`` and ``releases``. Raises Conflict."""
        stored = self._read_states([*self._updated, *self._purged], session)
        for task_id, fields in self._updated.items():
            if task_id not in stored or fields["version"] != stored[task_id]["version"] + 1:
                raise Conflict
        updated = self._carry_unknown_fields(stored, session)
        self.deleted = [task_id for task_id in self._purged if task_id in stored]
        store_tasks(self._tasks, stored, updated, self._added, changes, releases, session)

    def _read_states(self, ids: list[TaskId], session: ClientSession) -> dict[TaskId, Document]:
        if not ids:
            return {}
        cursor = self._tasks.find(
            {"_id": {"$in": ids}}, _STATE_FIELDS, session=session, batch_size=UNLIMITED_BATCH_SIZE
        )
        return {document["_id"]: document for document in cursor}

    def _carry_unknown_fields(
        self, states: Mapping[TaskId, Document], session: ClientSession
    ) -> dict[TaskId, Document]:
        """Return the updated tasks, with the unknown fields that another version of Accord wrote."""
        updated = dict(self._updated)
        foreign = [task_id for task_id in updated if states[task_id].get("shape") != TASK_SHAPE]
        for stored in (
            self._tasks.find({"_id": {"$in": foreign}}, session=session) if foreign else ()
        ):
            fields = updated[stored["_id"]]
            unknown_fields = {name: value for name, value in stored.items() if name not in fields}
            merged, is_mixed = preserve_unknown_fields(
                fields["document"], stored["document"], _read_task
            )
            shape = "" if is_mixed or unknown_fields else TASK_SHAPE
            updated[stored["_id"]] = fields | {"document": merged, "shape": shape} | unknown_fields
        return updated
