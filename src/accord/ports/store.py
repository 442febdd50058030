"""The interface of the database, which SQLite and MongoDB implement: one Protocol for each subject,
and ``Store``, which composes them.

Take the narrowest Protocol that has the methods you need. Every method may be called from any
thread, and may raise Unavailable or Corrupt. A write is durable when it returns, unless its
docstring says "best effort".

Tasks, batches and the records of executors change only through ``FencedStore.commit``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple, Protocol

import msgspec

from accord.core.lifecycle.batch import Batch, BatchCounters, BatchQuery
from accord.core.lifecycle.blobs import BlobRecord, BlobRelease
from accord.core.lifecycle.status import DeadLetterGroup, Status, TaskPage, TaskQuery
from accord.core.model.ids import (
    BatchId,
    Digest,
    ExecutorName,
    ProblemName,
    RegistrationId,
    TaskId,
    TokenId,
    UserName,
)
from accord.core.model.replica import Phase
from accord.core.model.task import Task
from accord.core.model.user import DiskSpace, Token, User
from accord.core.scheduling.executor import Credit, Executor
from accord.core.scheduling.reputation import Reliability


class ReplicaProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The last known progress of a running replica."""

    task: TaskId
    number: int
    """The replica's number within the task."""
    registration: RegistrationId
    phase: Phase
    since: float = 0.0


class Chunk(msgspec.Struct, frozen=True, kw_only=True):
    """A chunk of live output. ``stream`` is stdout, stderr, compile_stdout or compile_stderr."""

    task: TaskId
    number: int
    """The replica's number within the task."""
    stream: str
    offset: int
    data: bytes


class Fence(msgspec.Struct, frozen=True, kw_only=True):
    """The stored document that names the only judicator that may commit."""

    term: int = 0
    """Raised by one for each new leader, and by a restore."""
    token: str = ""
    """A random string that the holder presents with each commit."""
    holder: str = ""
    """The leader's name. Empty if there has been none, or it has handed over."""
    address: str = ""
    commits: int = 0
    """Incremented by every commit, so that a follower can tell whether the leader is alive."""


class Writes(msgspec.Struct, frozen=True, kw_only=True):
    """The changes of one commit. A task or batch appears at most once."""

    added: Sequence[Task] = ()
    """New tasks. Their ids and (user, key) pairs must not be stored yet."""
    updated: Sequence[Task] = ()
    """Changed tasks, each with the stored version plus one. A task's spec must not change."""
    purged: Sequence[TaskId] = ()
    """Tasks to delete, with their progress and output. Unknown ids are ignored."""
    added_batches: Sequence[Batch] = ()
    """New batches. Their ids and (user, key) pairs must not be stored yet."""
    updated_batches: Sequence[Batch] = ()
    """Changed batches, each with the stored version plus one."""
    purged_batches: Sequence[BatchId] = ()
    """Batches to delete. One that still has tasks is kept."""
    corrections: Mapping[BatchId, Mapping[str, int]] = {}
    """Amounts to add to the counters of batches; see ``BatchStore.find_drift``."""
    forgotten_executors: Sequence[ExecutorName] = ()
    """Executors to delete with their reliability records, before the next two fields apply."""
    executors: Sequence[Executor] = ()
    """Executors to create or replace. A stored ``last_report`` never decreases."""
    reliability: Sequence[Reliability] = ()
    """Reliability records to create or replace, keyed by executor and task class."""
    credit: Credit = Credit()
    """Credit to add to that of users and owners."""


class RecordKind(StrEnum):
    """The kind of a backup record. Its document is the serialized struct of that name."""

    TASK = "task"
    BATCH = "batch"
    EXECUTOR = "executor"
    RELIABILITY = "reliability"
    CREDIT = "credit"
    USER = "user"
    TOKEN = "token"  # a record kind, not a secret
    KEY_VALUE = "key_value"


class KeyValue(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of the ``KeyValueStore``."""

    name: str
    value: bytes


class Record(NamedTuple):
    """One stored document in a backup."""

    kind: RecordKind
    document: bytes


class TaskScore(NamedTuple):
    """The indexed score of a task that runs the stored test cases of a problem."""

    task: TaskId
    problem: ProblemName
    user: UserName
    version: int
    """The version of the problem that the submission is graded against."""
    status: str
    points: float | None
    """The task's score, or None if there is no verdict. It is 0 if the task ended without a
    verdict, but still counts toward its user's limit of attempts.
    """
    retry_of: TaskId | None
    add_time: float
    """When the submission was added, in seconds since the epoch. This cannot be derived from the
    id, because the ids of a batch's tasks hold the time of the batch.
    """


class FencedStore(Protocol):
    """The fence, and the writes that it guards."""

    def read_fence(self) -> Fence:
        """Return the fence. That of a new database has term 0 and no holder."""

    def replace_fence(self, fence: Fence, expected: Fence) -> bool:
        """Store ``fence`` if the stored one equals ``expected``, and return whether it did.

        On success, every commit with an earlier token is either readable or will never be.
        """

    def commit(self, token: str, writes: Writes) -> list[BatchId]:
        """Store all of ``writes`` in one transaction, which also increments ``Fence.commits``.

        Returns the batches whose counters changed and that are now due (``due_batches``).

        Raises:
            Fenced: The fence has another token. Nothing is stored.
            Conflict: A version is wrong, or an id or key exists. Nothing is stored.
            Unavailable: The writes may or may not be stored. After the next successful commit, reads
                show which.
        """


class TaskStore(Protocol):
    """Tasks by id and by idempotency key.

    With each task a store saves the fields to search by, which ``core.lifecycle.status.index_of``
    computes. The store derives nothing itself, so that all policy stays in the core. The
    submitter's fields (user, key, name, labels, add_time) are immutable, and may be indexed once,
    when the task is added.
    """

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        """Return the tasks with these ids, omitting those that do not exist."""

    def tasks_by_key(self, keys: Collection[tuple[UserName, str]]) -> list[Task]:
        """Return the tasks with these pairs of user and idempotency key, in any order."""


class SearchStore(Protocol):
    """Lists and totals of tasks, read from indexes and counters rather than from whole documents."""

    def search(self, query: TaskQuery) -> TaskPage:
        """Return a page of summaries, newest first by default. Uses keyset pagination by id.

        It ends within about four seconds, if necessary with a short page (``TaskPage.next``). Raises Invalid
        if that is not enough for ``slowest_first``.
        """

    def task_scores(
        self, problems: Sequence[ProblemName], user: UserName | None = None
    ) -> list[TaskScore]:
        """Return the scores of the tasks whose ``submitted_to`` is among ``problems``, in any order.

        ``user`` selects the tasks of one user. No whole task is read.
        """

    def task_score_fingerprints(self, problems: Sequence[ProblemName]) -> dict[ProblemName, object]:
        """Return, for each problem with tasks, a value that changes when one is added, ends or is deleted.

        This is much cheaper than reading its ``task_scores``.
        """

    def dead_letters(self, user: UserName | None, limit: int) -> list[DeadLetterGroup]:
        """Return the failed tasks that will not be retried, grouped by cause, for one user or for all.

        The largest group comes first.
        """

    def counts(self, user: UserName | None = None) -> dict[Status, int]:
        """Return the number of tasks by status, omitting zeros. Compiling counts as running."""


class QueueStore(Protocol):
    """Read-only queries for tasks that need action: sending, a timer, or delivery to their result handler."""

    def queues(self) -> dict[str, TaskId]:
        """Return each queue (``TaskIndex.ready``) that has a replica ready to be sent, with its oldest task.

        The cost depends only on the number of queues.
        """

    def queued_ids(self, queue: str, after: TaskId | None, limit: int) -> list[TaskId]:
        """Return at most ``limit`` ready tasks of a queue, oldest first, starting after ``after``.

        The cost does not depend on the number of pending tasks.
        """

    def count_queued(
        self, queue: str, before: TaskId | None = None, limit: int | None = None
    ) -> int:
        """Count the ready tasks in a queue, or only those older than ``before``.

        The cost is linear, so counting stops at ``limit``.
        """

    def due_tasks(self, now: float, limit: int) -> list[Task]:
        """Return tasks whose transition_time is at or before ``now``, earliest first."""

    def next_due_time(self) -> float | None:
        """Return the earliest transition_time, or None if no task has one."""

    def users_to_assimilate(self) -> list[UserName]:
        """Return the users with ``tasks_to_assimilate``, sorted. The cost depends only on their number."""

    def tasks_to_assimilate(
        self, user: UserName, limit: int, after: TaskId | None = None
    ) -> list[Task]:
        """Return a user's finished tasks that are ready for their result handler, sorted by id, starting
        after ``after``.
        """

    def purge_keys(self, after: str, before: str, limit: int) -> list[str]:
        """Return the first ``limit`` values of ``TaskIndex.purge_key`` between ``after`` and ``before``.

        The cost does not depend on the number of other tasks.
        """

    def count_held_by(self, holder: ExecutorName) -> int:
        """Return how many tasks list ``holder`` in ``TaskIndex.held_by``, without reading other tasks."""

    def tasks_held_by(self, holder: ExecutorName, limit: int = 0) -> list[Task]:
        """Return at most ``limit`` tasks (0 for all) that list ``holder`` in ``TaskIndex.held_by``.

        The holder is an executor with a replica in progress, or a marker: ``after:ID`` for the
        tasks that wait for that task or batch, ``after:`` for done tasks that have yet to notify
        their dependents, or ``files:KEY`` for the tasks that need a shared list of files.
        """


class BatchStore(Protocol):
    """Batches and their counters.

    The counters change in the same commits as the batch's tasks, by ``TaskIndex.batch`` and
    ``status_key_of``. Reading them costs the same however many tasks there are.
    """

    def batch_by_key(self, user: UserName, key: str) -> Batch | None:
        """Return the user's batch with this idempotency key."""

    def batches(self, ids: Sequence[BatchId]) -> dict[BatchId, tuple[Batch, BatchCounters]]:
        """Return the existing batches with these ids, with a consistent snapshot of their counters."""

    def search_batches(self, query: BatchQuery) -> list[tuple[Batch, BatchCounters]]:
        """Return at most ``query.limit`` batches, newest first. Uses keyset pagination by id."""

    def due_batches(
        self, limit: int, after: BatchId | None = None
    ) -> list[tuple[Batch, BatchCounters]]:
        """Return the batches that need work, such as generating more tasks or sending a final
        notification.

        These are the batches whose count of open or pending tasks is at or below their
        ``core.lifecycle.batch.due_thresholds``.

        They are sorted by id, starting after ``after``.
        """

    def stale_batches(self, before: float, limit: int) -> list[Batch]:
        """Return batches that are neither closed nor meant to stay open, and unchanged since ``before``.

        Callers pass the current time minus the default timeout,
        ``SUBMISSION_IDLE_TIMEOUT_SECONDS``. A batch with its own ``idle_timeout`` is included if
        that timeout has expired at the current time.
        """

    def expired_batches(self, now: float, limit: int) -> list[Batch]:
        """Return at most ``limit`` batches whose ``batch_expires_at`` is ``now`` or earlier.

        The earliest comes first. The cost does not depend on the number of other batches.
        """

    def batch_tasks(
        self,
        batch: BatchId,
        statuses: Sequence[Status] = (),
        after: TaskId | None = None,
        limit: int = 100,
    ) -> list[Task]:
        """Return the batch's current tasks in these statuses (empty for all), by id, after ``after``."""

    def find_drift(self, batch: BatchId) -> dict[str, int]:
        """Count the batch's tasks in one snapshot, and return what its counters lack, omitting zeros."""


class OutputStore(Protocol):
    """Progress and live output of replicas. Writing them never changes a task's version."""

    def put_progress(self, progress: Sequence[ReplicaProgress]) -> None:
        """Record the phases of replicas. Best effort: may be lost in a crash."""

    def get_progress(self, task: TaskId) -> dict[int, ReplicaProgress]:
        """Return the last known progress of a task's replicas, by number."""

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        """Append live output, skipping bytes that are already stored.

        A chunk that would leave a gap is silently ignored; the sender resends from its acknowledged
        offset.
        """

    def output(self, task: TaskId, number: int, stream: str, offset: int, size: int) -> bytes:
        """Return at most ``size`` bytes of live output from ``offset``; empty if there is none yet."""

    def output_sizes(self, task: TaskId, number: int) -> dict[str, int]:
        """Return the stored size of each stream, in bytes."""

    def drop_output(self, task: TaskId, number: int | None = None) -> None:
        """Delete the progress and live output of a task or one replica. Best effort: a crash may undo it."""


class ExecutorStore(Protocol):
    """Executors, their reliability, and the credit granted for their work."""

    def executors(self) -> list[Executor]:
        """Return all known executors, sorted by name."""

    def touch(self, last_reports: Mapping[ExecutorName, float]) -> None:
        """Advance ``last_report`` of these executors; it never decreases. Unknown names are ignored."""

    def reliability(self) -> list[Reliability]:
        """Return all reliability records, sorted by executor and task class (usually a language)."""

    def credit(self) -> Credit:
        """Return the total credit of users and owners."""


class AccountStore(Protocol):
    """Users and their tokens. A token's secret is stored only as a hash."""

    def put_token(self, token: Token, user: User) -> None:
        """Create or update a token, and create its user if necessary."""

    def put_user(self, user: User) -> None:
        """Create or update a user."""

    def users(self) -> list[User]:
        """Return, sorted by name, all users that ever had a token or were stored with ``put_user``."""

    def tokens(self) -> list[Token]:
        """Return all tokens, oldest first."""

    def tokens_of(self, users: Collection[UserName]) -> list[Token]:
        """Return these users' tokens, in any order. The cost does not grow with the number of other users."""

    def find_users(self, names: Collection[UserName]) -> list[User]:
        """Return those of the users that exist, in any order, without reading the others."""

    def token_by_hash(self, token_hash: str) -> Token | None:
        """Return the token with that hash."""

    def token_by_id(self, token_id: TokenId) -> Token | None:
        """Return the token of that id."""


class KeyValueStore(Protocol):
    """Opaque values by name, for state that has no table of its own. Each call is atomic."""

    def put_if_absent(self, name: str, value: bytes) -> bytes:
        """Store a value unless the name exists. Return the stored value, which is the same for all
        callers.

        Values are secret: they never appear in logs or errors.
        """

    def get_value(self, name: str) -> bytes | None:
        """Return the value with this name, or None."""

    def compare_and_swap(self, name: str, value: bytes | None, expected: bytes | None) -> bool:
        """Replace the value if it equals ``expected``, and return whether it did.

        None stands for no value: as ``expected`` it creates the entry, as ``value`` it deletes it.
        """

    def scan_prefix(self, prefix: str, after: str = "", limit: int = 1000) -> list[KeyValue]:
        """Return at most ``limit`` entries whose names start with ``prefix``, sorted, after ``after``.

        A page also ends with the entry that brings its values to 4 MiB. Only an empty page marks the end.
        """


class ValueReferences(NamedTuple):
    """The blobs that a key-value pair needs."""

    user: UserName
    """The owner of the pair."""
    digests: Collection[Digest]
    description: str = ""
    """What the pair is, for administrators, such as "problem sum"."""
    registry_image: str = ""
    """The reference by digest of an image that it needs, if that is in a registry and not in the store."""


ReferenceReaders = Mapping[str, Callable[[KeyValue], ValueReferences]]
"""For each prefix of key-value pairs that need blobs, the function that reads one. It may raise Corrupt."""


class BlobIndex(Protocol):
    """What references each blob, and the records by which blobs are charged and collected.

    References and releases change in the same transaction as their task, batch or key-value pair. None of
    this is in a ``dump``.
    """

    def index_values(self, readers: ReferenceReaders) -> None:
        """From now on, index the references of the pairs with these prefixes that this object writes.

        Call it before any such write. Does no I/O.
        """

    def find_referrers(self, digests: Collection[Digest]) -> dict[Digest, set[UserName]]:
        """Return, for each of the blobs that is referenced, the owners of the objects that reference it.

        A reference that exists during the whole call is never missed. The cost depends on the number of
        owners, and not on that of references.
        """

    def blob_releases(self, limit: int) -> list[BlobRelease]:
        """Return at most ``limit`` releases. There is one for each write that has dropped references."""

    def delete_blob_releases(self, ids: Sequence[str]) -> None:
        """Delete these releases. Unknown IDs are ignored."""

    def blob_records(self, digests: Collection[Digest]) -> dict[Digest, BlobRecord]:
        """Return the records of those blobs that have one."""

    def due_blob_records(
        self, now: float, limit: int, after: BlobRecord | None = None
    ) -> list[BlobRecord]:
        """Return records whose ``check_at`` is at most ``now``, by that time and digest, after ``after``."""

    def replace_blob_records(
        self, records: Mapping[Digest, BlobRecord | None], expected: Mapping[Digest, BlobRecord]
    ) -> set[Digest]:
        """Store each record if the stored one is as ``expected``, and return the digests of the others.

        None deletes a record, and a digest that ``expected`` lacks must have none. A record that equals
        the expected one is skipped without a check.
        """

    def file_bytes_by_user(self) -> dict[UserName, int]:
        """Return the sums of all ``BlobRecord.charges``. The cost depends only on the number of users."""


class Store(
    FencedStore,
    TaskStore,
    SearchStore,
    QueueStore,
    BatchStore,
    OutputStore,
    ExecutorStore,
    AccountStore,
    KeyValueStore,
    BlobIndex,
    Protocol,
):
    """The complete store: all the narrower Protocols, plus time, disk usage and backups."""

    def now(self) -> float:
        """Return the store's time, in seconds since the epoch; never runs backwards."""

    def usage_by_user(self) -> dict[UserName, int]:
        """Return the bytes of task and batch documents by user, plus each ``TaskIndex.charge_offset``.

        The cost depends only on the number of users.
        """

    def disk_space(self) -> DiskSpace:
        """Return the size and free space of the disk that holds the documents."""

    def known_damage(self) -> str:
        """Describe damage to the database's files that a read has encountered, or return "".

        Does no I/O.
        """

    def dump(self) -> Iterator[Record]:
        """Stream a snapshot of all records, in the order of ``RecordKind``, in bounded memory.

        The snapshot is taken at the first record. It omits progress, live output, and counters, which can
        be derived from the tasks. Raises Unavailable if the snapshot expires before the end. If the
        database is damaged, yields what it can and then raises Corrupt.
        """

    def close(self) -> None:
        """Finish accepted writes and release files. Idempotent."""


class ExpiringMap(Protocol):
    """A key-value map whose entries expire at a Unix time. Every method may raise Unavailable."""

    def get(self, key: str) -> bytes | None:
        """Return the value, or None if it is absent or expired."""

    def list(self, prefix: str) -> Mapping[str, bytes]:
        """Return all entries whose keys start with ``prefix``."""

    def put(self, key: str, value: bytes, expires_at: float) -> None:
        """Set a value unconditionally."""

    def compare_and_swap(
        self, key: str, value: bytes | None, expected: bytes | None, expires_at: float = 0.0
    ) -> bool:
        """Set the value if the current one is ``expected`` (None: absent), and return whether it was set.

        A ``value`` of None deletes the entry.
        """
