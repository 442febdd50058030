"""The remote calls of the kernel, grouped by handler. Those of executors are in ``ports.reports``.

``ports.calls`` explains the declarations. One conformance suite runs in the judicator's process and over
Thrift, so the wire cannot change a meaning. All methods raise errors from ``core.model.errors``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec

from accord.core.lifecycle.batch import Batch, BatchPage, BatchQuery, BatchView, NewBatch
from accord.core.lifecycle.status import Groups, Page, Query, Status
from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, TokenId, UserName
from accord.core.model.replica import Phase
from accord.core.model.spec import Environment, Environments
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Accounts, Storage, Token, User
from accord.core.scheduling.activity import Activity, Backlog
from accord.core.scheduling.executor import Credit, Executor
from accord.ports.calls import (
    ALL_NODES,
    GATEWAYS,
    HIDDEN,
    JUDICATORS,
    KERNEL,
    REDACTED,
    TRUSTED_NODES,
    VISIBLE,
    Channel,
    RemoteCall,
    always,
    never,
    remote,
    rpc,
)
from accord.ports.nodes import Nodes
from accord.ports.registry import Member
from accord.ports.reports import Connections, ExecutorCalls
from accord.ports.store import Chunk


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
    """Tasks that can be sent, by what they need (``metrics.catalog.gathered``)."""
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


# Retry policies. A key or a position lets the judicator recognize what it already has.


def _all_have_keys(new: Sequence[NewTask]) -> bool:
    return all(task.key for task in new)


def _has_key(new: NewBatch) -> bool:
    return new.key is not None


def _names_position(_id: BatchId, at: int, tasks: Sequence[NewTask], _close: object) -> bool:
    return at >= 0 or not tasks


def _names_offset(_id: TaskId, offset: int, _data: bytes, _close: object) -> bool:
    return offset >= 0


@remote(KERNEL)
class TaskCalls(Protocol):
    """Calls that add, change, list and explain tasks."""

    @rpc(callers=GATEWAYS, retry=_all_have_keys, visibility=VISIBLE)
    def add(self, new: Sequence[NewTask]) -> list[Task]:
        """Add at most 100 tasks, all or none; durable on return.

        The same key of the same user with the same content answers with the task that is there;
        with other content KeyReused. Invalid with the field for what is not right; NotFound for a
        blob that was never put.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def cancel(self, id_: TaskId) -> TaskView:
        """Ask for its end; returns what it is now: cancelling, or cancelled where no box runs.

        A repeat is answered alike. NotFound; AlreadyDone where it ended otherwise.
        """

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)
    def retry_task(self, id_: TaskId) -> Task:
        """Return a new task of the same content, with retry_of set. NotFound; NotDone."""

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)
    def purge(self, id_: TaskId) -> None:
        """Remove a done task for good. NotFound; NotDone."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def explain(self, id_: TaskId) -> str:
        """In a sentence or two: why it is in its state, and what happens next. NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def search(self, query: Query) -> Page:
        """Return a page of tasks. Invalid for a bad cursor or limit (1 to 1000)."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def dead(self, user: str) -> Groups:
        """At most 200 groups of dead letters, the largest first: of a user, or of all
        where that is empty. A task leaves them when one with its id as ``retry_of`` is added.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def counts(self) -> dict[Status, int]:
        """Return the number of tasks by status."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def backlog(self) -> Backlog:
        """Return the tasks that wait for an executor, by user and reason; of at most 200 queues, first those
        that are stuck.
        """


@remote(KERNEL)
class TaskReadCalls(Protocol):
    """Calls that read one task, or wait for it."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def get(self, id_: TaskId, wait: float = 0.0) -> TaskView:
        """Return the task; with ``wait``, as soon as it is done or after that many seconds (at most 60).

        NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def follow(self, id_: TaskId, cursor: str, wait: float) -> News:
        """Return what happened since the cursor ("" for all), at once if there is anything, else as soon as
        there is, or an empty News after ``wait`` seconds (at most 60). NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def certificate(self, id_: TaskId) -> bytes:
        """Return a certificate of the task's result as a file, freshly issued; ``core.certificate`` has its
        form. NotFound; NotDone; NoResult where it ended without one that was agreed on; TooLarge beyond 1
        MiB.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def public_key(self) -> bytes:
        """The raw Ed25519 public key, 32 bytes."""


@remote(KERNEL)
class InputWriteCalls(Protocol):
    """The call by which a user sends live input to a program."""

    @rpc(callers=GATEWAYS, retry=_names_offset, visibility=VISIBLE)
    def write_input(self, id_: TaskId, offset: int, data: bytes, close: bool) -> int:  # noqa: FBT001  # a fact on the wire
        """Send input to a program that was submitted with ``live_input``, then end it if asked to. Returns
        how many bytes were sent to it in all. An attempt after a failure gets them from the beginning.

        ``offset`` is the place of the first byte: what is there already is not added again, so a repeat
        adds nothing twice. -1 stands for the end. NotFound; Invalid for another task, or a gap; AlreadyDone
        where the task or its input has ended; TooLarge beyond 1 MiB in all; StorageFull.
        """


@remote(KERNEL)
class BatchCalls(Protocol):
    """Calls by which users work with batches."""

    @rpc(callers=GATEWAYS, retry=_has_key, visibility=VISIBLE)
    def create_batch(self, new: NewBatch) -> Batch:
        """Create a batch; durable on return. One of a template is complete with this: its tasks
        are made from now on. To any other, tasks are added by ``extend_batch``, which closes it.

        The same key of the same user with the same fingerprint answers with the batch that is
        there, with another KeyReused. Invalid with the field.
        """

    @rpc(callers=GATEWAYS, retry=_names_position, visibility=VISIBLE)
    def extend_batch(self, id_: BatchId, at: int, tasks: Sequence[NewTask], close: bool) -> Batch:  # noqa: FBT001  # a fact on the wire
        """Add at most 100 tasks to a batch, all or none, then close it if asked to; durable.

        ``at`` is the place of the first: what is there already is not added again, so a repeat
        adds nothing twice; KeyReused where it differs from what is there, Invalid where it would
        leave a gap. -1 stands for the end, whatever it is. Closing twice is no error.
        NotFound; AlreadyDone where tasks are given and it is closed or cancelled.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def batch(self, id_: BatchId, wait: float = 0.0) -> BatchView:
        """Return the batch; with ``wait``, as soon as it is done or after that many seconds (at most 60).

        NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def batches(self, query: BatchQuery) -> BatchPage:
        """Return a page of batches, newest first. Invalid for a bad cursor or limit (1 to 1000)."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def cancel_batch(self, id_: BatchId) -> BatchView:
        """Ask for the end of a batch and of all of its tasks; no more are made or added.

        A repeat is answered alike. NotFound; AlreadyDone where it ended otherwise.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def retry_batch(self, id_: BatchId) -> BatchView:
        """Submit again what ended otherwise than with success, each in its place in the batch; of
        a cancelled batch, go on with it. A done batch is running again, and its finishing task
        runs anew at its end. NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def replace_tasks(self, id_: BatchId, tasks: Sequence[NewTask]) -> BatchView:
        """Add at most 100 tasks in the places of done ones, which they name in ``retry_of``; durable.

        The batch is running again, as with ``retry_batch``. What was replaced already stays as it is, so a
        repeat replaces nothing twice. NotFound; NotDone; Invalid.
        """

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)
    def purge_batch(self, id_: BatchId) -> None:
        """Remove a done batch with all of its tasks for good. NotFound; NotDone."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def results(self, id_: BatchId, cursor: str, limit: int) -> Results:
        """Return a piece of the results of a batch: at most ``limit`` (and 100) tasks in whatever state they
        are, from the cursor on ("" for the first). NotFound; Invalid.
        """


@remote(KERNEL)
class EnvironmentCalls(Protocol):
    """Calls by which users keep environments. Each user has own ones."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def put_environment(self, user: UserName, new: Environment) -> None:
        """Keep an environment, in place of the one that has its name. Invalid; NotFound without its blob."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def environments(self, user: UserName) -> Environments:
        """Return the environments of a user, at most 1,000."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_environment(self, user: UserName, name: str) -> None:
        """Delete an environment. Tasks that have it keep its archive. NotFound."""


@remote(KERNEL)
class UploadCalls(Protocol):
    """Calls that a gateway needs for its users' uploads, in addition to ``BlobCalls``."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def upload_size(self, upload: str) -> int:
        """Return how many bytes of an unfinished upload are there; 0 where there is none."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def allow_blob(self, digest: Digest, user: str) -> int | None:
        """Let a user name a blob in tasks. Returns its size in bytes, None where there is none."""


@remote(KERNEL)
class StorageCalls(Protocol):
    """The call that reports storage use."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def storage(self, user: str) -> Storage:
        """Return what a user has stored, as of a few seconds ago; where that is empty, what the 1,000 users
        have who store most.
        """


@remote(KERNEL)
class AccountCalls(Protocol):
    """Calls about users and their tokens."""

    @rpc(callers=TRUSTED_NODES, retry=always, visibility=VISIBLE)
    def authenticate(self, hash_: str) -> Token | None:
        """Return the live token with that SHA-256 (hexadecimal), or None."""

    @rpc(callers=JUDICATORS, retry=always, visibility=HIDDEN)
    def put_token(self, token: Token) -> None:
        """Store a token, new or changed."""

    @rpc(callers=JUDICATORS, retry=always, visibility=HIDDEN)
    def tokens(self) -> list[Token]:
        """Return all tokens."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def accounts(self, text: str, limit: int) -> Accounts:
        """Return the first users whose names have this text, in any case."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def set_quotas(self, user: User) -> None:
        """Set the weight and the storage of a user, who may be new. Invalid."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def revoke_token(self, id_: TokenId) -> None:
        """End a token. A repeat changes nothing. NotFound."""


@remote(KERNEL)
class ExecutorAdminCalls(Protocol):
    """Calls by which administrators inspect and control executors."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def executors(self) -> list[Executor]:
        """Return all executors that are known, with how they stand with each class of tasks. Who was drained
        and then stopped is left out until it comes back.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def credit(self) -> Credit:
        """Return the credit of users and owners, as of a few seconds ago."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def steer(self, name: ExecutorName, verb: str) -> Executor:
        """``drain``, ``quarantine`` or ``release`` an executor, or ``forget`` a lost one. What is
        released may have work of every class again, whatever it failed at.

        NotFound; Invalid for another verb, or where it cannot be done in its state.
        """


@remote(KERNEL)
class StatisticsCalls(Protocol):
    """The call that counts tasks and executors."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def figures(self) -> Figures:
        """Return the whole in numbers, as of a few seconds ago."""


@remote(KERNEL)
class ClusterCalls(Protocol):
    """Calls that report the status of the judicators and the servers below them."""

    @rpc(callers=TRUSTED_NODES, retry=always, visibility=VISIBLE)
    def ping(self) -> Pong:
        """Return whether it works, store included."""

    @rpc(callers=ALL_NODES, retry=always, visibility=HIDDEN)
    def registered(self) -> list[Member]:
        """Return the judicators that are registered, as of a second or two ago. Cheap: every node that has
        no etcd asks it again and again.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def judicators(self) -> list[Pong]:
        """Return all judicators that are registered, with what each says of itself."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def servers(self) -> list[Server]:
        """Return the members of etcd and MongoDB, those that are down too; none where there is no cluster."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def activity(self, everywhere: bool) -> Activity:  # noqa: FBT001  # a fact on the wire
        """Return what ran in the last minute: as this judicator saw it, or as all that answer did."""


class Judicator(
    TaskCalls,
    TaskReadCalls,
    InputWriteCalls,
    BatchCalls,
    EnvironmentCalls,
    UploadCalls,
    StorageCalls,
    AccountCalls,
    ExecutorAdminCalls,
    StatisticsCalls,
    ClusterCalls,
    Nodes,
    ExecutorCalls,
    Protocol,
):
    """All calls of the kernel, as a client sees them."""

    @property
    def channel(self) -> Channel:
        """The channel that carries the calls. An app passes it to its own stub."""


class Served(NamedTuple):
    """What a server needs of a judicator."""

    channel: Channel
    calls: Sequence[RemoteCall]
    """The calls that have a handler: those of the kernel and of the apps."""
    connections: Connections
