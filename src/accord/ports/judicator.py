"""The calls of a judicator, grouped by who makes them. Those of executors are in ``ports.reports``.

``accord.judicator.service.Judicator`` implements them in the judicator's own process, and
``accord.rpc.client.RemoteJudicator`` everywhere else, over Thrift. The same conformance
suite runs on both, so the wire cannot change a meaning. All methods raise from the tree of
``core.errors``; ``Unavailable`` is raised by the remote one alone.

A new call needs a method here, one of the same name in a part of the service, and a line in
``rpc/accord.thrift``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

import msgspec

from accord.apps.autoscale.planner import PoolRecord, Pools
from accord.apps.problems.course_model import Course, CourseChange, Courses, Enrolment
from accord.apps.problems.model import (
    ProblemEntry,
    ProblemPage,
    ProblemQuery,
    Rejudged,
    Scores,
    Version,
)
from accord.apps.problems.scoreboard import Verdicts
from accord.core.lifecycle.batch import Batch, BatchPage, BatchQuery, BatchView, NewBatch
from accord.core.lifecycle.status import Groups, Page, Query, Status
from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, TokenId, UserName
from accord.core.model.replica import Phase
from accord.core.model.spec import Environment, Environments
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Accounts, Storage, Token, User
from accord.core.scheduling.activity import Activity, Backlog
from accord.core.scheduling.executor import Credit, Executor
from accord.ports.nodes import Nodes
from accord.ports.registry import Member
from accord.ports.reports import BlobCalls, ExecutorCalls
from accord.ports.store import Chunk, ScoresQuery


class Pong(msgspec.Struct, frozen=True, kw_only=True):
    """A sign of life."""

    name: str
    version: str
    now: float
    """The store's time."""
    leader: bool
    address: str = ""
    """``host:port`` by which others reach it; empty where it does not say."""
    term: int | None = None
    """The number of the term that it leads, where it does."""
    offset: float = 0.0
    """Seconds by which its machine's clock is ahead of the store's time."""
    trouble: str = ""
    """The reason why it could not be asked, in words; the rest is then what others know of it."""
    stalled: tuple[ExecutorName, ...] = ()
    """Executors that are idle while work that they could do waits; at most 20 are named."""
    disk_free: int | None = None
    """Bytes that are free on the disk that holds its data, and in a cluster those of MongoDB and etcd; None:
    unknown."""
    disk_size: int | None = None
    """Bytes of that disk."""


class Server(msgspec.Struct, frozen=True, kw_only=True):
    """A server below the judicators: a member of etcd, or of MongoDB's replica set."""

    kind: str
    """``etcd`` or ``mongodb``."""
    name: str
    """Its node's; empty where that is not known."""
    address: str
    state: str
    """As its makers call it: ``leader``, ``primary``, ``secondary``, ``unreachable`` and so on."""
    works: bool
    """True if it answers and takes part."""
    votes: bool
    """True if it counts for the majority."""
    leads: bool
    version: str = ""
    lag: float | None = None
    """Its distance behind the one that leads: of MongoDB in seconds, of etcd in entries of its log; None:
    unknown.
    """


class Figures(msgspec.Struct, frozen=True, kw_only=True):
    """The whole in numbers, for whoever watches it."""

    tasks: Mapping[str, int] = {}
    """By status."""
    waiting: Mapping[str, int] = {}
    """Tasks that can be sent, by what they need (``core.metrics.gathered``)."""
    executors: Mapping[str, int] = {}
    """By state."""
    slots: int = 0
    """Of the executors that are online."""
    stalled: int = 0
    """Executors that are idle while work that they could do waits."""


class TaskView(msgspec.Struct, frozen=True, kw_only=True):
    """A task as it is read: the document, and what its replicas in progress are at."""

    task: Task
    status: Status
    phases: dict[int, Phase] = {}


class News(msgspec.Struct, frozen=True, kw_only=True):
    """The news of a task since a cursor."""

    view: TaskView | None = None
    """The task, where it or its progress changed."""
    chunks: tuple[Chunk, ...] = ()
    """Output of the latest replica since the cursor, in order within each stream."""
    cursor: str = ""
    done: bool = False
    """Nothing more will come after this."""


class Results(msgspec.Struct, frozen=True, kw_only=True):
    """A piece of a batch's results."""

    lines: tuple[bytes, ...] = ()
    """One JSON object for each task, by its place; docs/reference/batches.md has its fields."""
    next: str | None = None
    """The cursor of the next piece, None on the last."""


class NodeCalls(Nodes, Protocol):
    """Calls that every node may make."""

    def ping(self) -> Pong:
        """Return whether it works, store included."""

    def registered(self) -> list[Member]:
        """Return the judicators that are registered, as of a second or two ago. Cheap: every node that has
        no etcd asks it again and again.
        """

    def authenticate(self, hash_: str) -> Token | None:
        """Return the live token with that SHA-256 (hexadecimal), or None."""


class TaskCalls(Protocol):
    """Calls by which users work with tasks."""

    def add(self, new: Sequence[NewTask]) -> list[Task]:
        """Add at most 100 tasks, all or none; durable on return.

        The same key of the same user with the same content answers with the task that is there;
        with other content KeyReused. Invalid with the field for what is not right; NotFound for a
        blob that was never put.
        """

    def cancel(self, id_: TaskId) -> TaskView:
        """Ask for its end; returns what it is now: cancelling, or cancelled where no box runs.

        A repeat is answered alike. NotFound; AlreadyDone where it ended otherwise.
        """

    def retry(self, id_: TaskId) -> Task:
        """Return a new task of the same content, with retry_of set. NotFound; NotDone."""

    def purge(self, id_: TaskId) -> None:
        """Remove a done task for good. NotFound; NotDone."""

    def get(self, id_: TaskId, wait: float = 0.0) -> TaskView:
        """Return the task; with ``wait``, as soon as it is done or after that many seconds (at most 60).

        NotFound.
        """

    def follow(self, id_: TaskId, cursor: str, wait: float) -> News:
        """Return what happened since the cursor ("" for all), at once if there is anything, else as soon as
        there is, or an empty News after ``wait`` seconds (at most 60). NotFound.
        """

    def write_input(self, id_: TaskId, offset: int, data: bytes, close: bool) -> int:  # noqa: FBT001  # a fact on the wire
        """Send input to a program that was submitted with ``live_input``, then end it if asked to. Returns
        how many bytes were sent to it in all. An attempt after a failure gets them from the beginning.

        ``offset`` is the place of the first byte: what is there already is not added again, so a repeat
        adds nothing twice. -1 stands for the end. NotFound; Invalid for another task, or a gap; AlreadyDone
        where the task or its input has ended; TooLarge beyond 1 MiB in all; StorageFull.
        """

    def explain(self, id_: TaskId) -> str:
        """In a sentence or two: why it is in its state, and what happens next. NotFound."""

    def certificate(self, id_: TaskId) -> bytes:
        """Return a certificate of the task's result as a file, freshly issued; ``core.certificate`` has its
        form. NotFound; NotDone; NoResult where it ended without one that was agreed on; TooLarge beyond 1
        MiB.
        """

    def public_key(self) -> bytes:
        """Return the raw Ed25519 public key by which the cluster signs, 32 bytes. It stays the same."""

    def search(self, query: Query) -> Page:
        """Return a page of tasks. Invalid for a bad cursor or limit (1 to 1000)."""

    def dead(self, user: str) -> Groups:
        """At most 200 groups of dead letters (``core.view``), the largest first: of a user, or of all
        where that is empty. A task leaves them when one with its id as ``retry_of`` is added.
        """

    def counts(self) -> dict[Status, int]:
        """Return the number of tasks by status."""

    def storage(self, user: str) -> Storage:
        """Return what a user has stored, as of a few seconds ago; where that is empty, what the 1,000 users
        have who store most.
        """


class BatchCalls(Protocol):
    """Calls by which users work with batches."""

    def create_batch(self, new: NewBatch) -> Batch:
        """Create a batch; durable on return. One of a template is complete with this: its tasks
        are made from now on. To any other, tasks are added by ``extend_batch``, which closes it.

        The same key of the same user with the same fingerprint answers with the batch that is
        there, with another KeyReused. Invalid with the field.
        """

    def extend_batch(self, id_: BatchId, at: int, tasks: Sequence[NewTask], close: bool) -> Batch:  # noqa: FBT001  # a fact on the wire
        """Add at most 100 tasks to a batch, all or none, then close it if asked to; durable.

        ``at`` is the place of the first: what is there already is not added again, so a repeat
        adds nothing twice; KeyReused where it differs from what is there, Invalid where it would
        leave a gap. -1 stands for the end, whatever it is. Closing twice is no error.
        NotFound; AlreadyDone where tasks are given and it is closed or cancelled.
        """

    def batch(self, id_: BatchId, wait: float = 0.0) -> BatchView:
        """Return the batch; with ``wait``, as soon as it is done or after that many seconds (at most 60).

        NotFound.
        """

    def batches(self, query: BatchQuery) -> BatchPage:
        """Return a page of batches, newest first. Invalid for a bad cursor or limit (1 to 1000)."""

    def cancel_batch(self, id_: BatchId) -> BatchView:
        """Ask for the end of a batch and of all of its tasks; no more are made or added.

        A repeat is answered alike. NotFound; AlreadyDone where it ended otherwise.
        """

    def retry_batch(self, id_: BatchId) -> BatchView:
        """Submit again what ended otherwise than with success, each in its place in the batch; of
        a cancelled batch, go on with it. A done batch is running again, and its finishing task
        runs anew at its end. NotFound.
        """

    def replace_tasks(self, id_: BatchId, tasks: Sequence[NewTask]) -> BatchView:
        """Add at most 100 tasks in the places of done ones, which they name in ``retry_of``; durable.

        The batch is running again, as with ``retry_batch``. What was replaced already stays as it is, so a
        repeat replaces nothing twice. NotFound; NotDone; Invalid.
        """

    def purge_batch(self, id_: BatchId) -> None:
        """Remove a done batch with all of its tasks for good. NotFound; NotDone."""

    def results(self, id_: BatchId, cursor: str, limit: int) -> Results:
        """Return a piece of the results of a batch: at most ``limit`` (and 100) tasks in whatever state they
        are, from the cursor on ("" for the first). NotFound; Invalid.
        """


class EnvironmentCalls(Protocol):
    """Calls by which users keep environments. Each user has own ones."""

    def put_environment(self, user: UserName, new: Environment) -> None:
        """Keep an environment, in place of the one that has its name. Invalid; NotFound without its blob."""

    def environments(self, user: UserName) -> Environments:
        """Return the environments of a user, at most 1,000."""

    def delete_environment(self, user: UserName, name: str) -> None:
        """Delete an environment. Tasks that have it keep its archive. NotFound."""


class CourseCalls(Protocol):
    """Calls by which teachers look after their courses. A gateway decides who may change one."""

    def courses(self, user: str) -> Courses:
        """Return the courses that this user is in or teaches, by name; "": all."""

    def change_course(self, name: str, user: str, change: CourseChange) -> Course:
        """Change a course, or make one of this user. Invalid for a name that nobody can have, and beyond
        1000 courses or 6 MiB in all, or a quarter of that for one owner.
        """

    def delete_course(self, name: str) -> None:
        """Remove a course. Tokens that a course gave work only for people of some course. NotFound."""

    def enrol(self, name: str, user: str, people: Sequence[UserName], again: bool) -> Enrolment:  # noqa: FBT001  # a fact on the wire
        """Add people to a course, which may be new, and give those a token who are new to the platform.

        ``again``: give the others a new one too, in place of their old ones. Invalid where somebody else than
        this course gave them a token.
        """


class ProblemCalls(Protocol):
    """Calls by which users work with problems. A gateway decides who may change one."""

    def put_problem(self, new: Version) -> Version:
        """Store a problem, or the next version of one, which is used from now on; durable. Returns it with
        its number. NameTaken where another owner has or had the name; NotFound for a blob that the owner
        may not name; StorageFull.
        """

    def problem(self, name: str, version: int, user: str) -> Version:
        """Return a version of a problem (0: the one that is used), if this user may see it ("": anybody).

        NotFound.
        """

    def problems(self, query: ProblemQuery) -> ProblemPage:
        """Return a page of problems, by name. Invalid for a bad limit (1 to 1000)."""

    def use_problem(self, name: str, version: int) -> ProblemEntry:
        """Have another version of a problem used: for submissions from now on, and for scores. NotFound."""

    def delete_problem(self, name: str) -> None:
        """Remove a problem. What was submitted to it stays. NotFound."""

    def scores(self, query: ScoresQuery) -> Scores:
        """Return what counts of the submissions to problems, by user. Reads no results."""

    def verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        """Return the verdict of each test of at most 100 submissions. Those without a result, or with more
        than 100 tests, are left out.
        """

    def rejudge(self, name: str, user: str, batch: str, after: str) -> Rejudged:
        """Judge submissions of a user ("": of all) anew by the version of a problem that is used: at most
        1000 that it has not judged. ``batch`` and ``after`` are what the call before gave, "" at first.
        NotFound.
        """


class ClusterCalls(Protocol):
    """Calls by which administrators look after the cluster."""

    def figures(self) -> Figures:
        """Return the whole in numbers, as of a few seconds ago."""

    def activity(self, everywhere: bool) -> Activity:  # noqa: FBT001  # a fact on the wire
        """Return what ran in the last minute: as this judicator saw it, or as all that answer did."""

    def backlog(self) -> Backlog:
        """Return the tasks that wait for an executor, by user and reason; of at most 200 queues, first those
        that are stuck.
        """

    def accounts(self, text: str, limit: int) -> Accounts:
        """Return the first users whose names have this text, in any case."""

    def set_quotas(self, user: User) -> None:
        """Set the weight and the storage of a user, who may be new. Invalid."""

    def revoke_token(self, id_: TokenId) -> None:
        """End a token. A repeat changes nothing. NotFound."""

    def executors(self) -> list[Executor]:
        """Return all executors that are known, with how they stand with each class of tasks. Who was drained
        and then stopped is left out until it comes back.
        """

    def credit(self) -> Credit:
        """Return the credit of users and owners, as of a few seconds ago."""

    def steer(self, name: ExecutorName, verb: str) -> Executor:
        """``drain``, ``quarantine`` or ``release`` an executor, or ``forget`` a lost one. What is
        released may have work of every class again, whatever it failed at.

        NotFound; Invalid for another verb, or where it cannot be done in its state.
        """

    def pools(self) -> Pools:
        """Return the pools of executors, with the latest decisions about each; none where none are
        configured.
        """

    def fix_pool(self, name: str, number: int) -> PoolRecord:
        """Keep a pool at so many executors, whatever is to be done; -1: let it follow the work again.

        NotFound; Invalid for a number beyond the pool's maximum.
        """

    def judicators(self) -> list[Pong]:
        """Return all judicators that are registered, with what each says of itself."""

    def servers(self) -> list[Server]:
        """Return the members of etcd and MongoDB, those that are down too; none where there is no cluster."""


class GatewayCalls(
    NodeCalls,
    TaskCalls,
    BatchCalls,
    ProblemCalls,
    CourseCalls,
    EnvironmentCalls,
    BlobCalls,
    ClusterCalls,
    Protocol,
):
    """All that a gateway may ask. Two calls are for uploads of its users alone."""

    def upload_size(self, upload: str) -> int:
        """Return how many bytes of an unfinished upload are there; 0 where there is none."""

    def allow_blob(self, digest: Digest, user: str) -> int | None:
        """Let a user name a blob in tasks. Returns its size in bytes, None where there is none."""


class Judicator(GatewayCalls, ExecutorCalls, Protocol):
    """All calls. These are for the judicators' own machines alone."""

    def put_token(self, token: Token) -> None:
        """Store a token, new or changed."""

    def tokens(self) -> list[Token]:
        """Return all tokens."""
