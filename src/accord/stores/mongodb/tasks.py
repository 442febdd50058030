"""Encode tasks as MongoDB documents, and insert, update and delete them.

The encoded task is one field; the others exist for queries. An update rewrites the whole document,
preserving unknown fields that another version of Accord wrote.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import TypeVar

import msgspec
from pymongo import ReplaceOne
from pymongo.client_session import ClientSession

from accord.core.lifecycle.status import TaskIndex, index_of
from accord.core.model.errors import TooLarge
from accord.core.model.ids import TaskId
from accord.core.model.serialization import (
    Decoder,
    encode,
    preserve_unknown_fields,
    schema_fingerprint,
)
from accord.core.model.task import NEVER, Task, referenced_blobs
from accord.ports.store import ChangeNotice
from accord.stores.common import task_notices
from accord.stores.mongodb.commits import CommitEffects, TransactionRunner
from accord.stores.mongodb.database import (
    UNLIMITED_BATCH_SIZE,
    Database,
    Document,
    DuplicateKey,
    bulk_write,
    insert_documents,
)

T = TypeVar("T")

_read_task = Decoder(Task)

MAX_NEW_TASK_BYTES = 1 << 20
"""The maximum size of a new task's document. Larger content belongs in blobs."""
MAX_TASK_BYTES = 15 << 20
"""The maximum size of a task's document, including results. MongoDB's document limit is 16 MiB."""
MIN_TASKS_FOR_REINSERT = 6
"""From this many tasks on, a commit deletes and reinserts them instead of replacing them. That costs one
more round trip but half as much per task: for a replace in a transaction, MongoDB 6 reads its catalog
twice per index.
"""
TASK_SHAPE = f"{schema_fingerprint(Task)}-3"
"""A fingerprint of this version's task fields. A document with another one may have unknown fields,
which an update must preserve.

Increment the suffix when the query fields change.
"""

_STATE_FIELDS = ("version", "shape", "user", "status", "batch", "size")
"""The projection of ``_read_states``: a task's metadata without its encoded body."""


class PreparedTask(msgspec.Struct, frozen=True):
    """A task that is ready to be written, encoded in the caller's thread."""

    task: Task
    index_fields: TaskIndex
    fields: Document
    """The document's fields. None values are omitted when it is written."""


def prepare_task(task: Task, max_bytes: int = MAX_TASK_BYTES) -> PreparedTask:
    index = index_of(task)
    document = encode(task)
    if len(document) > max_bytes:
        raise TooLarge(
            f"The task would take {len(document):,} bytes in the store; the limit is {max_bytes:,}. "
            "Send large content as files."
        )
    has_deadline = index.transition_time < NEVER
    has_run = index.batch is not None and index.status.done and index.summary.wall_time is not None
    return PreparedTask(
        task,
        index,
        {
            "_id": task.id,
            "user": task.user,
            "name": task.name.casefold(),
            "add_time": task.add_time,
            "labels": [encode_label(*item) for item in task.labels.items()] or None,
            "key": None if task.key is None else scoped_key(task.user, task.key),
            "version": task.version,
            "shape": TASK_SHAPE,
            "status": index.status.value,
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
            "retry_of": task.retry_of if index.summary.problem else None,
            "summary": encode(index.summary),
            "size": len(document),
            "document": document,
        },
    )


def decode_task(document: Document) -> Task:
    return _read_task(document["document"])


def scoped_key(user: str, key: str) -> str:
    """Prefix an idempotency key with its user. User names have no spaces, so the result is unique."""
    return f"{user} {key}"


def encode_label(key: str, value: str) -> str:
    return msgspec.json.encode((key, value)).decode()


def to_document(row: PreparedTask) -> Document:
    return {name: value for name, value in row.fields.items() if value is not None}


WriteRequest = tuple[Sequence[PreparedTask], float]
"""One caller's tasks and the time of the call."""


class TaskWriter:
    """Writes tasks. ``add`` and ``apply`` each serve several callers in one commit (see ``GroupCommit``)."""

    def __init__(self, database: Database, commits: TransactionRunner, max_task_bytes: int) -> None:
        self._tasks = database["tasks"]
        self._commits = commits
        self._max_task_bytes = max_task_bytes

    def prepare_tasks(self, tasks: Sequence[Task]) -> list[PreparedTask]:
        return [prepare_task(task, self._max_task_bytes) for task in tasks]

    def add(self, calls: Sequence[WriteRequest], *, alone: bool) -> list[list[Task]]:
        """Insert several callers' tasks. Return, for each task, the one now stored under its ID or key."""
        now = max(now for _, now in calls)
        work = partial(self.add_in_transaction, calls)
        return retry_on_duplicate(
            lambda check_duplicates: self._commits.commit(
                now, partial(work, check_duplicates), fail_fast=not alone
            )
        )

    def add_in_transaction(
        self,
        calls: Sequence[WriteRequest],
        check_duplicates: bool,  # noqa: FBT001  # passed positionally by a callback
        effects: CommitEffects,
        session: ClientSession,
    ) -> list[list[Task]]:
        """Insert several callers' tasks inside an existing transaction.

        Raises DuplicateKey for a conflict that it did not check for.
        """
        existing = (
            self._find_conflicting([row for rows, _ in calls for row in rows], session)
            if check_duplicates
            else {}
        )
        results, new_rows = _deduplicate(calls, existing)
        for row in new_rows:
            _record_effects(row, None, effects)
        insert_documents(self._tasks, [to_document(row) for row in new_rows], session)
        return results

    def _find_conflicting(
        self, rows: Sequence[PreparedTask], session: ClientSession
    ) -> dict[str, Task]:
        """Return the stored tasks with these rows' IDs or idempotency keys, indexed by both."""
        keys = [scoped_key(row.task.user, row.task.key) for row in rows if row.task.key is not None]
        conditions = [{"_id": {"$in": [row.task.id for row in rows]}}, {"key": {"$in": keys}}]
        existing: dict[str, Task] = {}
        for condition in conditions:
            for document in self._tasks.find(condition, session=session):
                task = existing[document["_id"]] = decode_task(document)
                if "key" in document:
                    existing[document["key"]] = task
        return existing

    def apply(self, calls: Sequence[WriteRequest], *, alone: bool) -> list[list[bool]]:
        """Update each task whose version is the stored version plus one, and return which were updated."""
        ids = {row.task.id for rows, _ in calls for row in rows}

        def work(effects: CommitEffects, session: ClientSession) -> list[list[bool]]:
            stored = self._read_states(ids, session)
            foreign_shape = {
                task_id for task_id, state in stored.items() if state.get("shape") != TASK_SHAPE
            }
            winners: dict[TaskId, PreparedTask] = {}
            applied = [
                [_stage_update(row, stored, winners, effects) for row in rows] for rows, _ in calls
            ]
            self._carry_unknown_fields(winners, foreign_shape.intersection(winners), session)
            documents = [to_document(row) for row in winners.values()]
            if len(documents) < MIN_TASKS_FOR_REINSERT:
                bulk_write(
                    self._tasks, [ReplaceOne({"_id": d["_id"]}, d) for d in documents], session
                )
            else:
                self._delete(winners, session)
                insert_documents(self._tasks, documents, session)
            return applied

        return self._commits.commit(max(now for _, now in calls), work, fail_fast=not alone)

    def _read_states(self, ids: Iterable[TaskId], session: ClientSession) -> dict[TaskId, Document]:
        query = {"_id": {"$in": list(ids)}}
        cursor = self._tasks.find(
            query, _STATE_FIELDS, session=session, batch_size=UNLIMITED_BATCH_SIZE
        )
        return {document["_id"]: document for document in cursor}

    def _delete(self, ids: Collection[TaskId], session: ClientSession) -> None:
        self._tasks.delete_many({"_id": {"$in": list(ids)}}, session=session)

    def _carry_unknown_fields(
        self,
        winners: dict[TaskId, PreparedTask],
        foreign_shape: Collection[TaskId],
        session: ClientSession,
    ) -> None:
        """Copy unknown fields into ``winners`` from documents that another version of Accord wrote."""
        if not foreign_shape:
            return
        for stored in self._tasks.find({"_id": {"$in": list(foreign_shape)}}, session=session):
            row = winners[stored["_id"]]
            unknown_fields = {
                name: value for name, value in stored.items() if name not in row.fields
            }
            merged, is_mixed = preserve_unknown_fields(
                row.fields["document"], stored["document"], _read_task
            )
            shape = "" if is_mixed or unknown_fields else TASK_SHAPE
            fields = row.fields | {"document": merged, "shape": shape} | unknown_fields
            winners[stored["_id"]] = msgspec.structs.replace(row, fields=fields)

    def purge(self, ids: Sequence[TaskId], now: float) -> list[TaskId]:
        """Delete tasks and return the IDs of those that existed."""

        def work(effects: CommitEffects, session: ClientSession) -> list[TaskId]:
            stored = self._read_states(ids, session)
            for task_id, state in stored.items():
                effects.subtract_task(state)
                effects.notices.append(ChangeNotice(task=task_id))
            self._delete(stored, session)
            return list(stored)

        return self._commits.commit(now, work)


def retry_on_duplicate(add: Callable[[bool], T]) -> T:
    """Call ``add`` without a duplicate check first, and with one after it raises DuplicateKey."""
    check_duplicates = False
    while True:
        try:
            return add(check_duplicates)
        except DuplicateKey:
            check_duplicates = True


def _deduplicate(
    calls: Sequence[WriteRequest], existing: dict[str, Task]
) -> tuple[list[list[Task]], list[PreparedTask]]:
    """Return each caller's result, and the rows that must be inserted."""
    by_id_or_key = dict(existing)
    new_rows: list[PreparedTask] = []

    def resolve(row: PreparedTask) -> Task:
        task = row.task
        key = None if task.key is None else scoped_key(task.user, task.key)
        duplicate = by_id_or_key.get(task.id) or (None if key is None else by_id_or_key.get(key))
        if duplicate is not None:
            return duplicate
        by_id_or_key[task.id] = task
        if key is not None:
            by_id_or_key[key] = task
        new_rows.append(row)
        return task

    return [[resolve(row) for row in rows] for rows, _ in calls], new_rows


def _record_effects(row: PreparedTask, previous_status: str | None, effects: CommitEffects) -> None:
    """Record a stored task's counter deltas and notices. ``previous_status`` is None for a new task."""
    status = row.fields["status"]
    batch = row.fields["batch"]
    effects.deltas.increment(row.task.user, status, batch)
    effects.stored_bytes[row.task.user] += row.fields["size"]
    effects.deltas.count_completion(status, batch, previous_status)
    effects.notices.extend(task_notices(row.task, row.index_fields))


def _stage_update(
    row: PreparedTask,
    stored: dict[TaskId, Document],
    winners: dict[TaskId, PreparedTask],
    effects: CommitEffects,
) -> bool:
    state = stored.get(row.task.id)
    if state is None or row.task.version != state["version"] + 1:
        return False
    effects.subtract_task(state)
    _record_effects(row, state["status"], effects)
    winners[row.task.id] = row
    stored[row.task.id] = row.fields
    return True
