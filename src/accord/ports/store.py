"""The store: one Protocol for each subject, and ``Store``, which composes them.

Take the narrowest one that will do. Every method may be called from any thread, and may raise Unavailable
or Corrupt. A write is durable when it returns, unless its docstring says "best effort".
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple, Protocol

import msgspec

from accord.core.lifecycle.batch import Batch, BatchQuery, Counters
from accord.core.lifecycle.status import Group, Page, Query, Status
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
from accord.core.model.user import Space, Token, User
from accord.core.scheduling.executor import Credit, Executor
from accord.core.scheduling.reputation import Reliability


class Running(msgspec.Struct, frozen=True, kw_only=True):
    """The last known progress of a running replica."""

    task: TaskId
    number: int
    registration: RegistrationId
    phase: Phase
    since: float = 0.0


class Chunk(msgspec.Struct, frozen=True, kw_only=True):
    """A piece of live output. ``stream`` is stdout, stderr, compile_stdout or compile_stderr."""

    task: TaskId
    number: int
    stream: str
    offset: int
    data: bytes


class Notice(msgspec.Struct, frozen=True, kw_only=True):
    """A task or a batch was written. With neither, some notices were dropped: look at everything
    again.
    """

    task: TaskId | None = None
    batch: BatchId | None = None
    """A batch that was written, became due, or whose finishing task was written."""
    ready: str | None = None
    """The queue in which it waits, if a replica can be sent."""
    held_by: tuple[ExecutorName, ...] = ()
    """Who holds it: executors with a replica of it which they should perhaps stop, and others."""


class RecordKind(StrEnum):
    """The kind of a record; its document is the struct of that name, as ``serialization`` spells it."""

    TASK = "task"
    BATCH = "batch"
    EXECUTOR = "executor"
    RELIABILITY = "reliability"
    CREDIT = "credit"
    USER = "user"
    TOKEN = "token"  # noqa: S105  # a kind, no secret
    KEPT = "kept"


class KeptValue(msgspec.Struct, frozen=True, kw_only=True):
    """A value that is kept for good (``KeyValueStore``)."""

    name: str
    value: bytes


class Record(NamedTuple):
    """One thing that a store keeps."""

    kind: RecordKind
    document: bytes


class Attempt(NamedTuple):
    """A task that was submitted to a problem, as scores need it."""

    task: TaskId
    problem: ProblemName
    user: UserName
    version: int
    """The version of the problem that judges it."""
    status: str
    points: float | None
    """None where there is no verdict."""
    retry_of: TaskId | None


class ScoresQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Whose scores, and in what."""

    problems: tuple[ProblemName, ...]
    user: UserName | None = None
    """None: everybody's."""
    versions: bool = False
    """Add the scores by each version alone."""


class Feed(Protocol):
    """A subscription to the writes of all judicators."""

    def next(self, timeout: float) -> Sequence[Notice]:
        """Return the notices since the last call, in order; empty after ``timeout`` seconds."""

    def close(self) -> None:
        """End the subscription; may be called twice. A waiting ``next`` returns at once."""


class TaskStore(Protocol):
    """Tasks by id. Every change is a compare-and-swap on the task's version.

    Beside each task a store keeps the result of ``core.lifecycle.status.index_of`` and derives nothing
    itself, so that policy lives in the core alone. What a submitter decided (user, key, name, labels,
    add_time) never changes, so it may be indexed once, when the task is added.
    """

    def add(self, tasks: Sequence[Task]) -> list[Task]:
        """Store new tasks, all or none; returns them in order.

        Where a task's (user, key) is taken, also by an earlier one of the same call, the one
        that holds it is returned in its place and nothing is stored for it. Likewise where the
        id itself is stored already (a repeated call).
        """

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        """Return the tasks of those ids that exist."""

    def apply(self, changed: Sequence[Task]) -> list[bool]:
        """Replace each task whose stored version equals its ``version``; the stored version
        becomes one more. Each stands for itself; False where it lost. Group-committed across
        callers: what arrives while one commit is under way goes into the next.
        """

    def purge(self, ids: Sequence[TaskId]) -> int:
        """Remove tasks with their progress and output; returns how many there were."""


class SearchStore(Protocol):
    """Lists and totals of tasks, read from indexes and counters rather than from whole documents."""

    def search(self, query: Query) -> Page:
        """Return a page of summaries, newest first unless asked otherwise; keyset by id."""

    def attempts(self, query: ScoresQuery) -> list[Attempt]:
        """Return the tasks that were submitted to problems, in any order. Reads nothing else of them."""

    def attempt_marks(self, problems: Sequence[ProblemName]) -> dict[ProblemName, object]:
        """Return for each problem that has attempts a value that is another one when they are others. Costs
        a small part of reading them.
        """

    def dead(self, user: UserName | None, limit: int) -> list[Group]:
        """Return the groups of dead letters (``Summary.dead``), of one user or of all, the largest first."""

    def counts(self, user: UserName | None = None) -> dict[Status, int]:
        """Return the number of tasks by status (compiling counts as running). Statuses without any are left
        out.
        """


class QueueStore(Protocol):
    """Tasks that need work from the scheduler, the transitioner or the assimilator. Read-only."""

    def queues(self) -> dict[str, TaskId]:
        """Return the queues (``Index.ready``) in which a task has a replica ready to be sent,
        each with its first: of the highest priority, then the oldest. The cost grows with their number
        alone.
        """

    def claimable(
        self, keys: Collection[str], limit: int, skip: Sequence[TaskId] = ()
    ) -> list[Task]:
        """Tasks of these queues with a replica ready to be sent: highest priority first, then
        oldest. A claim is an ``apply`` of what the core decided on one of these. The cost does
        not grow with the number of waiting tasks.
        """

    def queued(self, queue: str, before: TaskId | None = None, most: int | None = None) -> int:
        """Return the number of ready tasks in a queue, or of those older than ``before``. They are counted
        one by one, up to ``most``.
        """

    def due(self, now: float, limit: int) -> list[Task]:
        """Tasks whose transition_time is at or before ``now``, earliest first."""

    def next_due(self) -> float | None:
        """Return the earliest transition_time of all, None where no task waits for a time."""

    def to_assimilate(self, limit: int, after: TaskId | None = None) -> list[Task]:
        """Tasks whose assimilate_state is READY, by id, those after ``after``."""

    def held_by(self, holder: ExecutorName, limit: int = 0) -> list[Task]:
        """Tasks that are held so (``Index.held_by``): those of which a replica is in progress on
        an executor of that name, or which wait for what ``core.model.dependencies.holder`` names. At most
        ``limit`` of them; 0: all.
        """


class BatchStore(Protocol):
    """Batches and their counters.

    The counters change in the same commits as the batch's tasks (``add_to_batch``, ``apply``, ``purge``),
    by ``Index.batch`` and ``Index.status``. Reading them costs the same however many tasks there are.
    """

    def put_batch(self, batch: Batch) -> Batch:
        """Store a new batch; where its (user, key) or its id is taken, the one that holds it is
        returned instead and nothing is stored.
        """

    def add_to_batch(self, batch: Batch, tasks: Sequence[Task]) -> bool:
        """In one commit: replace the batch as ``apply_batches`` does, and store these new tasks.
        False, and nothing is stored, where the batch's version lost. A task whose id is stored
        already is left as it is.
        """

    def apply_batches(self, changed: Sequence[Batch]) -> list[bool]:
        """Replace each batch whose stored version equals its ``version``; the stored version
        becomes one more. Each stands for itself; False where it lost.
        """

    def batches(self, ids: Sequence[BatchId]) -> dict[BatchId, tuple[Batch, Counters]]:
        """Return the batches of those ids that exist, with their counters as of one moment."""

    def search_batches(self, query: BatchQuery) -> list[tuple[Batch, Counters]]:
        """At most ``query.limit`` batches, newest first; keyset by id."""

    def due_batches(self, limit: int, after: BatchId | None = None) -> list[tuple[Batch, Counters]]:
        """Batches that are due by ``core.lifecycle.batch.marks_of``, be they done or not, by id, those after
        ``after``.
        """

    def stale_batches(self, before: float, limit: int) -> list[Batch]:
        """Batches that are neither closed nor meant to stay open, unchanged since ``before``."""

    def batch_tasks(
        self,
        batch: BatchId,
        statuses: Sequence[Status] = (),
        after: TaskId | None = None,
        limit: int = 100,
    ) -> list[Task]:
        """Tasks that count in the batch, in these statuses (none: in any), by id, those after
        ``after``.
        """

    def recount(self, batch: BatchId) -> bool:
        """Count the batch's tasks anew, as of one moment, and correct its counters; whether they
        were wrong.
        """

    def purge_batch(self, id_: BatchId) -> bool:
        """Remove a batch that no task counts in; whether it was there. Where tasks count in it,
        nothing happens.
        """


class OutputStore(Protocol):
    """Progress and live output of replicas. Writing them never changes a task's version."""

    def put_running(self, running: Sequence[Running]) -> None:
        """Note what replicas are at. Best effort: may be lost in a crash."""

    def running(self, task: TaskId) -> dict[int, Running]:
        """Return the last known progress of a task's replicas, by number."""

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        """Keep live output. A chunk at or below what is kept of its stream adds only what is
        new; one that would leave a gap is refused silently (the sender repeats from its
        acknowledged offset).
        """

    def output(self, task: TaskId, number: int, stream: str, offset: int, size: int) -> bytes:
        """At most ``size`` bytes of live output from ``offset``; empty where there is none yet."""

    def output_sizes(self, task: TaskId, number: int) -> dict[str, int]:
        """Return the kept bytes of each stream."""

    def drop_output(self, task: TaskId, number: int | None = None) -> None:
        """Forget progress and live output of a task, or of one replica. Best effort: a crash may
        bring it back.
        """


class ExecutorStore(Protocol):
    """Executors, their reliability, and the credit granted for their work."""

    def executors(self) -> list[Executor]:
        """Return all that are known, by name."""

    def put_executor(self, executor: Executor, expected: Executor | None) -> bool:
        """Store it if what is stored equals ``expected`` but for ``last_report`` (None: if there
        is none of the name).
        """

    def forget_executor(self, name: ExecutorName) -> bool:
        """Remove it, and what is known of its reliability; whether it was there."""

    def touch(self, seen: Mapping[ExecutorName, float]) -> None:
        """Raise ``last_report`` of these; never lowers it. Unknown names are passed over."""

    def reliability(self) -> list[Reliability]:
        """Return what is known of executors, by name and class of tasks."""

    def put_reliability(
        self, records: Sequence[tuple[Reliability, Reliability | None]]
    ) -> list[bool]:
        """Store each record if what is stored of its executor and class equals the second of the
        pair (None: if there is nothing). Each stands for itself; False where it lost. One commit.
        """

    def add_credit(self, earned: Credit) -> None:
        """Add to what users and owners were granted. One commit."""

    def credit(self) -> Credit:
        """Return the total credit of users and owners."""


class AccountStore(Protocol):
    """Users and their tokens. A token's secret is stored only as a hash."""

    def put_token(self, token: Token, user: User) -> None:
        """Store a token, new or changed, and its user where new."""

    def put_user(self, user: User) -> None:
        """Store a user, new or changed."""

    def users(self) -> list[User]:
        """Return all users that are stored, by name: whoever has or had a token, or was put."""

    def tokens(self) -> list[Token]:
        """Return all tokens, oldest first."""

    def token_by_hash(self, hash_: str) -> Token | None:
        """Return the token with that hash."""

    def token_by_id(self, id_: TokenId) -> Token | None:
        """Return the token of that id."""


class KeyValueStore(Protocol):
    """Opaque values by name, for state that has no table of its own. Each call is atomic."""

    def keep(self, name: str, value: bytes) -> bytes:
        """Keep a value for good, unless there is one of that name; returns what is kept, which is
        the same for all who ask. Values are secret: no log or error tells them.
        """

    def kept(self, name: str) -> bytes | None:
        """Return the value of that name, None where there is none."""

    def exchange(self, name: str, value: bytes | None, expected: bytes | None) -> bool:
        """Keep a value in place of the one that is ``expected`` (None: of none); False where
        it is another by now. None as the value removes it. For those that change, which ``keep`` is not for.
        """

    def kept_below(self, prefix: str, after: str = "", limit: int = 1000) -> list[KeptValue]:
        """Return kept values whose names begin with ``prefix``, by name: at most ``limit`` of those whose
        names come after ``after``.
        """


class Store(
    TaskStore,
    SearchStore,
    QueueStore,
    BatchStore,
    OutputStore,
    ExecutorStore,
    AccountStore,
    KeyValueStore,
    Protocol,
):
    """All subjects, and what spans them: time, the change feed, disk usage and backups."""

    def now(self) -> float:
        """Return the store's time, in seconds since the epoch; never runs backwards."""

    def stored(self) -> dict[UserName, int]:
        """Return the bytes of the documents of tasks and batches, by user. The cost grows with the number
        of users alone.
        """

    def space(self) -> Space:
        """Return the disk to which documents are written."""

    def feed(self) -> Feed:
        """Return a new subscription; it tells of every write that is durable after this call."""

    def blob_digests(self) -> Iterator[Digest]:
        """Every digest that some task or batch refers to as a blob (the mark of mark and sweep).
        One that is added before the iteration ends is among them or younger than it.
        """

    def dump(self) -> Iterator[Record]:
        """All that is kept, as of the moment of the first record, in the order of ``RecordKind``; what other
        calls write meanwhile is not in it. Progress and live output are left out, and counters, which
        follow from the tasks. Holds few records in memory, however many there are. Raises Unavailable
        where that moment is forgotten before the end.
        """

    def close(self) -> None:
        """Finish what was accepted and release files; may be called twice."""
