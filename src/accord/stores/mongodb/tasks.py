"""A task as a document of MongoDB, and how tasks are written.

The task is one value in it; the fields beside it are for queries. A change writes the whole document. What
another version of Accord wrote and is unknown here is carried over.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

import msgspec
from pymongo import ReplaceOne
from pymongo.client_session import ClientSession

from accord.core.lifecycle.status import Index, index_of
from accord.core.model.errors import TooLarge
from accord.core.model.ids import TaskId
from accord.core.model.serialization import Reader, carry, encode, shape_of
from accord.core.model.task import NEVER, Task, blobs
from accord.ports.store import Notice
from accord.stores.common import notices_of
from accord.stores.mongodb.commits import CommitEntry, Commits
from accord.stores.mongodb.database import WHOLE, Database, Document, Taken, insert, write

T = TypeVar("T")

_read_task = Reader(Task)

LARGEST = 1 << 20
"""Bytes of a new task; what is large in it belongs among the blobs."""
HEAVIEST = 15 << 20
"""Bytes of a task with its results. MongoDB takes documents of 16 MiB."""
MANY = 6
"""From so many tasks on, a commit deletes them and inserts them anew. That costs one more round trip, and
half as much for each task: for a replacement in a transaction, MongoDB 6 reads its catalogue twice for each
index."""
SHAPE = f"{shape_of(Task)}-3"
"""The fields that a task has here; the number rises with those beside it."""

_STATE = ("version", "shape", "user", "status", "batch", "size")


class Row(NamedTuple):
    """A task that is to be written, worked out by the caller's thread."""

    task: Task
    derived: Index
    fields: Document
    """The document; None: there is no such field."""


def row_of(task: Task, most: int = HEAVIEST) -> Row:
    index = index_of(task)
    document = encode(task)
    if len(document) > most:
        raise TooLarge(
            f"The task would take {len(document):,} bytes in the store; at most {most:,} can be "
            "kept of one. Send large content as files."
        )
    is_timed = index.transition_time < NEVER
    has_run = index.batch is not None and index.status.done and index.summary.wall_time is not None
    return Row(
        task,
        index,
        {
            "_id": task.id,
            "user": task.user,
            "name": task.name.casefold(),
            "add_time": task.add_time,
            "labels": [label(*item) for item in task.labels.items()] or None,
            "key": None if task.key is None else key_of(task.user, task.key),
            "version": task.version,
            "shape": SHAPE,
            "status": index.status.value,
            "batch": index.batch,
            "is_counted": index.batch is not None or None,
            "ready": index.ready,
            "priority": None if index.ready is None else index.priority,
            "is_ready": index.ready is not None or None,
            "due": index.transition_time if is_timed else None,
            "is_timed": is_timed or None,
            "assimilate": index.assimilate or None,
            "wall": index.summary.wall_time if has_run else None,
            "has_run": has_run or None,
            "held": list(index.held_by) or None,
            "blobs": sorted(blobs(task)) or None,
            "dead": index.summary.dead,
            "is_dead": index.summary.dead is not None or None,
            "problem": index.summary.problem,
            "is_submission": index.summary.problem is not None or None,
            "problem_version": index.summary.problem_version,
            "points": index.summary.score,
            "retry_of": task.retry_of if index.summary.problem else None,
            "summary": encode(index.summary),
            "size": len(document),
            "document": document,
        },
    )


def task_of(document: Document) -> Task:
    return _read_task(document["document"])


def key_of(user: str, key: str) -> str:
    """Return an idempotency key as it is unique among all users, whose names have no blanks."""
    return f"{user} {key}"


def label(key: str, value: str) -> str:
    return msgspec.json.encode((key, value)).decode()


def document_of(row: Row) -> Document:
    return {name: value for name, value in row.fields.items() if value is not None}


Call = tuple[Sequence[Row], float]
"""The rows of one caller, and the time."""


class TaskCollection:
    """Writes tasks. ``add`` and ``apply`` are one commit for several callers (``database.GroupCommit``)."""

    def __init__(self, database: Database, commits: Commits, largest: int) -> None:
        self._tasks = database["tasks"]
        self._commits = commits
        self._largest = largest

    def rows_of(self, tasks: Sequence[Task]) -> list[Row]:
        return [row_of(task, self._largest) for task in tasks]

    def add(self, calls: Sequence[Call], *, alone: bool) -> list[list[Task]]:
        """Store the rows of several callers. Return for each what is stored now under its id or key."""
        now, work = max(now for _, now in calls), partial(self.add_new, calls)
        return looking(
            lambda looks: self._commits.commit(now, partial(work, looks), hurried=not alone)
        )

    def add_new(
        self,
        calls: Sequence[Call],
        looks: bool,  # noqa: FBT001  # as ``looking`` gives it
        entry: CommitEntry,
        session: ClientSession,
    ) -> list[list[Task]]:
        """Do as ``add``, in a transaction. Raises Taken for an id or a key that it has not looked for."""
        there = self._holders([row for rows, _ in calls for row in rows], session) if looks else {}
        answers, fresh = _distributed(calls, there)
        for row in fresh:
            _enter(row, None, entry)
        insert(self._tasks, [document_of(row) for row in fresh], session)
        return answers

    def _holders(self, rows: Sequence[Row], session: ClientSession) -> dict[str, Task]:
        """Return the tasks that are stored under the ids and keys of these rows, by both."""
        keys = [key_of(row.task.user, row.task.key) for row in rows if row.task.key is not None]
        among = [{"_id": {"$in": [row.task.id for row in rows]}}, {"key": {"$in": keys}}]
        found: dict[str, Task] = {}
        for condition in among:
            for document in self._tasks.find(condition, session=session):
                task = found[document["_id"]] = task_of(document)
                if "key" in document:
                    found[document["key"]] = task
        return found

    def apply(self, calls: Sequence[Call], *, alone: bool) -> list[list[bool]]:
        """Update each row whose version is one more than what is stored; whether it was so."""
        ids = {row.task.id for rows, _ in calls for row in rows}

        def work(entry: CommitEntry, session: ClientSession) -> list[list[bool]]:
            stored = self._states(ids, session)
            strange = {id_ for id_, state in stored.items() if state.get("shape") != SHAPE}
            winners: dict[TaskId, Row] = {}
            won = [[_wins(row, stored, winners, entry) for row in rows] for rows, _ in calls]
            self._carry(winners, strange.intersection(winners), session)
            documents = [document_of(row) for row in winners.values()]
            if len(documents) < MANY:
                write(self._tasks, [ReplaceOne({"_id": d["_id"]}, d) for d in documents], session)
            else:
                self._delete(winners, session)
                insert(self._tasks, documents, session)
            return won

        return self._commits.commit(max(now for _, now in calls), work, hurried=not alone)

    def _states(self, ids: Iterable[TaskId], session: ClientSession) -> dict[TaskId, Document]:
        wanted = {"_id": {"$in": list(ids)}}
        found = self._tasks.find(wanted, _STATE, session=session, batch_size=WHOLE)
        return {document["_id"]: document for document in found}

    def _delete(self, ids: Collection[TaskId], session: ClientSession) -> None:
        self._tasks.delete_many({"_id": {"$in": list(ids)}}, session=session)

    def _carry(
        self, winners: dict[TaskId, Row], strange: Collection[TaskId], session: ClientSession
    ) -> None:
        """Add what is unknown here of documents that another version of Accord wrote."""
        if not strange:
            return
        for stored in self._tasks.find({"_id": {"$in": list(strange)}}, session=session):
            row = winners[stored["_id"]]
            beside = {name: value for name, value in stored.items() if name not in row.fields}
            whole, is_mixed = carry(row.fields["document"], stored["document"], _read_task)
            shape = "" if is_mixed or beside else SHAPE
            fields = row.fields | {"document": whole, "shape": shape} | beside
            winners[stored["_id"]] = row._replace(fields=fields)

    def purge(self, ids: Sequence[TaskId], now: float) -> list[TaskId]:
        """Remove tasks; those that there were."""

        def work(entry: CommitEntry, session: ClientSession) -> list[TaskId]:
            stored = self._states(ids, session)
            for id_, state in stored.items():
                entry.leave(state)
                entry.notices.append(Notice(task=id_))
            self._delete(stored, session)
            return list(stored)

        return self._commits.commit(now, work)


def looking(add: Callable[[bool], T]) -> T:
    """Return what ``add`` returns. It is told to look for taken ids and keys only after it met one."""
    looks = False
    while True:
        try:
            return add(looks)
        except Taken:
            looks = True


def _distributed(
    calls: Sequence[Call], there: dict[str, Task]
) -> tuple[list[list[Task]], list[Row]]:
    """Return the answer to each caller, and the rows to insert for it."""
    known = dict(there)
    fresh: list[Row] = []

    def answer(row: Row) -> Task:
        task = row.task
        key = None if task.key is None else key_of(task.user, task.key)
        holder = known.get(task.id) or (None if key is None else known.get(key))
        if holder is not None:
            return holder
        known[task.id] = task
        if key is not None:
            known[key] = task
        fresh.append(row)
        return task

    return [[answer(row) for row in rows] for rows, _ in calls], fresh


def _enter(row: Row, former: str | None, entry: CommitEntry) -> None:
    """A row is stored; ``former`` is the status that the task had, None where it is new."""
    status, batch = row.fields["status"], row.fields["batch"]
    entry.fold.enter(row.task.user, status, batch)
    entry.stored[row.task.user] += row.fields["size"]
    entry.fold.end(status, batch, former)
    entry.notices.extend(notices_of(row.task, row.derived))


def _wins(
    row: Row, stored: dict[TaskId, Document], winners: dict[TaskId, Row], entry: CommitEntry
) -> bool:
    there = stored.get(row.task.id)
    if there is None or row.task.version != there["version"] + 1:
        return False
    entry.leave(there)
    _enter(row, there["status"], entry)
    winners[row.task.id], stored[row.task.id] = row, row.fields
    return True
