"""The remote calls that the judicator serves, mainly to gateways, grouped by handler.

The calls of executors are in ``ports.reports``, and apps declare their own.

``@rpc`` declares which nodes may make a call, whether it may be retried, and whether students may
see its result. One conformance suite runs in the judicator's process and over Thrift, so the wire
cannot change a meaning. All methods raise errors from ``core.model.errors``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

import msgspec

from accord.core.lifecycle.batch import Batch, BatchPage, BatchQuery, BatchView, NewBatch
from accord.core.lifecycle.expiry import TaskExpiry
from accord.core.lifecycle.status import DeadLetterGroups, Status, TaskPage, TaskQuery
from accord.core.model.health import HealthProblem
from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, TokenId, UserName
from accord.core.model.installations import Installation, Installations
from accord.core.model.replica import Phase
from accord.core.model.spec import Environment, Environments
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Accounts, Storage, Token, User
from accord.core.scheduling.activity import Activity, Backlog
from accord.core.scheduling.executor import Credit, Drains, Executor
from accord.core.scheduling.pools import PoolAssignments, PoolChange
from accord.ports.calls import (
    ALL_NODES,
    GATEWAYS,
    HIDDEN,
    JUDICATORS,
    KERNEL_SERVICE,
    REDACTED,
    TRUSTED_NODES,
    VISIBLE,
    Channel,
    RemoteCall,
    always,
    if_waiting,
    never,
    remote,
    rpc,
)
from accord.ports.nodes import NodeCalls
from accord.ports.registry import RegisteredJudicator
from accord.ports.reports import ConnectionListener, ExecutorCalls
from accord.ports.store import Chunk

ADMINISTRATORS = ""
"""Stands for all administrators among the names of users."""
MAX_FORM_ANSWER_BYTES = 1 << 20


class JudicatorStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of one judicator."""

    name: str
    version: str
    now: float
    """The store's time, in seconds since the epoch."""
    leader: bool
    address: str = ""
    """The judicator's advertised ``host:port``; empty if it has none."""
    term: int | None = None
    """The sequence number of the judicator's period as leader, or None if it is not the leader."""
    clock_offset: float = 0.0
    """Seconds by which the clock of the judicator's machine is ahead of the store's time."""
    error: str = ""
    """Why the judicator could not be queried. The other fields then hold what other judicators know
    about it.
    """
    disk_free: int | None = None
    """Free bytes on the judicator's data disk, which in a cluster also holds MongoDB and etcd. None
    if unknown.
    """
    disk_size: int | None = None
    """The size of the judicator's data disk in bytes."""
    warning: str = ""
    """A fault that needs an administrator although users are still served, or an empty string."""
    private_warnings: Mapping[str, str] = {}
    """Further warnings, by the user who may read them. Administrators read the one for ``ADMINISTRATORS``."""
    data_dir: str = ""
    """The judicator's data directory, for the commands that administrators run on its machine."""


class ServerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of an etcd or MongoDB member."""

    kind: str
    """The kind of server: ``etcd`` or ``mongodb``."""
    name: str
    """The name of the member's node; empty if unknown."""
    address: str
    state: str
    """The member's state, in etcd's or MongoDB's own terms: ``leader``, ``primary``, ``secondary``,
    ``unreachable`` and so on.
    """
    healthy: bool
    """True if the member responds and participates in the cluster."""
    voting: bool
    """True if the member counts toward the majority."""
    leader: bool
    version: str = ""
    lag: float | None = None
    """How far the member is behind the leader: seconds for MongoDB, log entries for etcd. None if
    unknown.
    """


class ClusterStats(msgspec.Struct, frozen=True, kw_only=True):
    """Cluster-wide counts for monitoring."""

    tasks: Mapping[str, int] = {}
    """The number of tasks by status."""
    pending: Mapping[str, int] = {}
    """The number of tasks ready to be sent, by their requirements."""
    executors: Mapping[str, int] = {}
    """The number of executors by state."""
    slots: int = 0
    """The number of tasks that the online executors can run at once."""


class TaskView(msgspec.Struct, frozen=True, kw_only=True):
    """A task with its status and, by replica number, the phase of each replica in progress."""

    task: Task
    status: Status
    phases: dict[int, Phase] = {}
    unschedulable: str = ""
    """Why no known executor or autoscaled pool can run the task, or empty."""


class TaskUpdates(msgspec.Struct, frozen=True, kw_only=True):
    """The changes to a task since a cursor."""

    view: TaskView | None = None
    """The task's current state, if the task or its progress changed."""
    chunks: tuple[Chunk, ...] = ()
    """Output of the latest replica since the cursor, in order within each stream."""
    cursor: str = ""
    done: bool = False
    """True if no further updates will follow."""


class ResultsPage(msgspec.Struct, frozen=True, kw_only=True):
    """One page of a batch's results."""

    lines: tuple[bytes, ...] = ()
    """One JSON object per task, ordered by index. docs/reference/batches.md lists the fields."""
    next: str | None = None
    """The cursor of the next page; None on the last page."""


# Retry policies. An idempotency key or an explicit position lets the judicator detect a duplicate.


def _all_have_keys(tasks: Sequence[NewTask]) -> bool:
    return all(task.key for task in tasks)


def _task_has_key(task: NewTask, _wait: float) -> bool:
    return bool(task.key)


def _has_key(batch: NewBatch) -> bool:
    return batch.key is not None


def _has_start_index(
    _id: BatchId, start_index: int, tasks: Sequence[NewTask], _close: object
) -> bool:
    return start_index >= 0 or not tasks


def _has_offset(_id: TaskId, offset: int, _data: bytes, _close: object) -> bool:
    return offset >= 0


@remote(KERNEL_SERVICE)
class TaskCalls(Protocol):
    """Calls that add, change, list and explain tasks."""

    @rpc(callers=GATEWAYS, retry=_all_have_keys, visibility=VISIBLE, needs_leader=always)
    def add(self, new_tasks: Sequence[NewTask]) -> list[Task]:
        """Add at most 100 tasks atomically and durably.

        If the user already has a task with the same idempotency key and content, that task is returned.
        Raises KeyReused if the content differs, Invalid for a bad field, NotFound for an unknown blob.
        """

    @rpc(
        callers=GATEWAYS,
        retry=_task_has_key,
        visibility=REDACTED,
        needs_leader=always,
        is_multiplexed=True,
    )
    def submit(self, new_task: NewTask, wait: float) -> TaskView:
        """Add one task as ``add`` does, then wait for it as ``get`` does.

        The wait may end early, for example when the leader changes.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED, needs_leader=always)
    def cancel(self, task_id: TaskId, actor: str = "") -> TaskView:
        """Request cancellation. The returned task is cancelling, or cancelled if no sandbox runs it.

        Idempotent. Raises NotFound, or AlreadyDone if the task ended in another way.

        ``actor``, here and in other calls, is the requesting user; by default the task's or batch's own.
        Every call that adds or changes a submission raises Forbidden if its problem's rules forbid that.
        """

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE, needs_leader=always)
    def retry_task(self, task_id: TaskId, actor: str = "") -> Task:
        """Add and return a copy of a done task, with ``retry_of`` set. Raises NotFound or NotDone."""

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE, needs_leader=always)
    def purge(self, task_id: TaskId, actor: str = "") -> None:
        """Permanently delete a done task. Raises NotFound or NotDone."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def explain(self, task_id: TaskId) -> str:
        """Explain briefly why the task is in its state and what happens next. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def search(self, query: TaskQuery) -> TaskPage:
        """Return a page of tasks. Raises Invalid for a bad cursor, or a limit outside 1 to 1000."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def dead_letters(self, user: str) -> DeadLetterGroups:
        """Return a user's dead letters in at most 200 groups.

        The largest group is first. A task stops being a dead letter once a new task names it in
        ``retry_of``.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def all_dead_letters(self) -> DeadLetterGroups:
        """Return the dead letters of all users in at most 200 groups, the largest first."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def counts(self) -> dict[Status, int]:
        """Return the number of tasks by status."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def backlog(self) -> Backlog:
        """Return the tasks pending for an executor, by user and reason: at most 200 queues, stuck ones
        first.
        """


@remote(KERNEL_SERVICE)
class TaskReadCalls(Protocol):
    """Calls that read one task, or wait for it."""

    @rpc(
        callers=GATEWAYS,
        retry=always,
        visibility=REDACTED,
        needs_leader=if_waiting,
        is_multiplexed=True,
    )
    def get(self, task_id: TaskId, wait: float = 0.0) -> TaskView:
        """Return the task, after waiting up to ``wait`` seconds (at most 60) until it is done or
        unschedulable. Raises NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED, needs_leader=always)
    def follow(self, task_id: TaskId, cursor: str, wait: float) -> TaskUpdates:
        """Long-poll for updates after ``cursor`` ("" for the beginning).

        The result is empty if there are none within ``wait`` seconds (at most 60). Raises NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def expiry(self, task_id: TaskId) -> TaskExpiry:
        """Return when the server will delete the task or its outputs. Raises NotFound."""


@remote(KERNEL_SERVICE)
class InputWriteCalls(Protocol):
    """The call by which a user sends live input to a program."""

    @rpc(callers=GATEWAYS, retry=_has_offset, visibility=VISIBLE, needs_leader=always)
    def write_input(self, task_id: TaskId, offset: int, data: bytes, close: bool) -> int:  # noqa: FBT001  # RPC arguments are positional
        """Send input to a task submitted with ``live_input``, and return the total bytes sent so far.

        ``offset`` is the position of the first byte, or -1 to append. Bytes that are already stored are
        skipped, so a call with an offset is idempotent. ``close`` ends the input. A retried run reads the
        input from the beginning.

        Raises NotFound; Invalid for a task without live input, or for a gap; AlreadyDone if the task or
        its input has ended; TooLarge above 1 MiB in total; or StorageFull.
        """


@remote(KERNEL_SERVICE)
class BatchCalls(Protocol):
    """Calls that create, change and read batches."""

    @rpc(callers=GATEWAYS, retry=_has_key, visibility=VISIBLE, needs_leader=always)
    def create_batch(self, new_batch: NewBatch) -> Batch:
        """Create a batch durably.

        A batch with a template generates its own tasks. Any other batch is filled and closed with
        ``extend_batch``. If the user already has a batch with the same idempotency key and fingerprint,
        that batch is returned. Raises KeyReused if the fingerprint differs, or Invalid for a bad field.
        """

    @rpc(callers=GATEWAYS, retry=_has_start_index, visibility=VISIBLE, needs_leader=always)
    def extend_batch(
        self,
        batch_id: BatchId,
        start_index: int,
        tasks: Sequence[NewTask],
        close: bool,  # noqa: FBT001  # RPC arguments are positional
    ) -> Batch:
        """Add at most 100 tasks to a batch atomically and durably, then close it if ``close`` is set.

        ``start_index`` is the index of the first task, or -1 to append. Tasks that are already stored are
        skipped, so a call with an index is idempotent, as is closing.

        Raises NotFound; KeyReused if a task differs from the stored one; Invalid for a gap; or AlreadyDone
        if tasks are added to a closed or cancelled batch.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE, needs_leader=if_waiting)
    def batch(self, batch_id: BatchId, wait: float = 0.0) -> BatchView:
        """Return the batch, after waiting up to ``wait`` seconds (at most 60) until it is done or
        unschedulable. Raises NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def batches(self, query: BatchQuery) -> BatchPage:
        """Return a page of batches, newest first. Raises Invalid for a bad cursor or limit (1 to 1000)."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE, needs_leader=always)
    def cancel_batch(self, batch_id: BatchId, actor: str = "") -> BatchView:
        """Request cancellation of a batch and all its tasks. No more tasks are generated or added.

        Idempotent. Raises NotFound, or AlreadyDone if the batch ended in another way.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE, needs_leader=always)
    def retry_batch(self, batch_id: BatchId) -> BatchView:
        """Resubmit each task that did not succeed at its index, and resume the batch if it was cancelled.

        A done batch is running again, and its reduce task, which combines the results, runs again at
        the end. Raises NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE, needs_leader=always)
    def replace_tasks(self, batch_id: BatchId, tasks: Sequence[NewTask]) -> BatchView:
        """Durably add at most 100 tasks, each replacing the done task that it names in ``retry_of``.

        A batch that was done returns to running. Idempotent: tasks that were already replaced are
        skipped. Raises NotFound, NotDone or Invalid.
        """

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE, needs_leader=always)
    def purge_batch(self, batch_id: BatchId, actor: str = "") -> None:
        """Permanently delete a done batch and all its tasks. Raises NotFound or NotDone."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def results(self, batch_id: BatchId, cursor: str, limit: int) -> ResultsPage:
        """Return a page of a batch's results, starting at ``cursor`` ("" for the first page).

        It has at most ``limit`` tasks (capped at 100), in any state. Raises NotFound or Invalid.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED, needs_leader=if_waiting)
    def finished_results(
        self, batch_id: BatchId, indexes: Sequence[int], wait: float = 0.0
    ) -> ResultsPage:
        """Return a page with the results of those of these tasks whose first attempt is done.

        Wait up to ``wait`` seconds (at most 60) until there is one. An index may be that of a task that is
        yet to be added. Raises NotFound, and Invalid for a bad index or more than 1,000.
        """


@remote(KERNEL_SERVICE)
class EnvironmentCalls(Protocol):
    """Calls that manage each user's environments, and the toolchains that all users share."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def put_environment(self, user: UserName, environment: Environment) -> None:
        """Create or replace an environment. Raises Invalid, StorageFull, or NotFound for a missing blob."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def environments(self, user: UserName) -> Environments:
        """Return the first page of a user's environments."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def find_environments(self, user: UserName, name: str, cursor: str) -> Environments:
        """Return a user's environment ``name`` if it exists, or without a name the page after ``cursor``."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_environment(self, user: UserName, name: str) -> None:
        """Delete an environment. Existing tasks keep its archive. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def put_toolchain(self, user: UserName, installation: Installation) -> None:
        """Install a toolchain for all users. Raises Invalid, or NotFound if ``user`` lacks its blobs."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_toolchains(self) -> Installations:
        """Return the installed toolchains."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def delete_toolchain(self, reference: str) -> None:
        """Remove toolchains by name or as ``LANGUAGE@DIGEST``. Existing tasks keep them. Raises NotFound."""


@remote(KERNEL_SERVICE)
class UploadCalls(Protocol):
    """Calls that a gateway needs for its users' uploads, in addition to ``BlobCalls``."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def upload_size(self, upload: str) -> int:
        """Return the bytes received so far for an unfinished upload; 0 if it is unknown."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def blob_size_for(self, digest: Digest, user: str) -> int | None:
        """Return the size in bytes, or None if the blob does not exist or the user has no access.

        If the user has access, the blob is protected from deletion for another grace period (the
        setting ``blob_grace``).
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def find_blobs(self, digests: Sequence[Digest], user: str, keep: bool) -> dict[Digest, int]:  # noqa: FBT001  # RPC arguments are positional
        """Look up each blob as ``blob_size_for`` does, and return the sizes of those that the user has.

        With ``keep``, the expiry of the user's tasks does not end these grace periods.
        Raises TooLarge for more than 1,000 digests.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def allow_blob(self, digest: Digest, user: str) -> int | None:
        """Grant a user access to a blob. Return its size in bytes, or None if it does not exist."""


@remote(KERNEL_SERVICE)
class StorageCalls(Protocol):
    """The call that reports storage use."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def storage(self, user: str) -> Storage:
        """Return a user's storage use, with its parts near the quota. It may be a few seconds old."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def all_storage(self) -> Storage:
        """Return the storage use of the 1,000 users who store the most, with its parts."""


@remote(KERNEL_SERVICE)
class EvictionCalls(Protocol):
    """The calls that let a user's answered requests make room for new ones."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def release_uploads(self, user: str, digests: Sequence[str]) -> None:
        """End the user's grace periods for these blobs. References and other users still keep them.

        Blobs to which the user has no access are ignored. Raises Invalid for more than 1,000 digests.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def mark_evictable(self, user: str, ids: Sequence[str]) -> list[str]:
        """Allow these tasks and batches to be deleted early, oldest first, once the user nears the quota.

        Returns the IDs that were marked: those of the user that have a TTL, except submissions to
        problems. An ID may also be the digest of an upload, whose grace period then ends with the
        eviction, or after an hour. Raises Invalid for more than 1,000 IDs.
        """


@remote(KERNEL_SERVICE)
class HoldCalls(Protocol):
    """The call by which gateways report requests that are retried without end."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def report_held_request(self, user: str, cause: str) -> None:
        """Note that a request has failed again. If such reports go on, they become a health problem."""


@remote(KERNEL_SERVICE)
class FormCalls(Protocol):
    """The call by which gateways share their answers to the website's forms."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def swap_form_answer(self, user: str, form: str, expected: bytes, answer: bytes) -> bytes:
        """Store ``answer`` for a user's form if it has the value ``expected``. Return its value afterwards.

        ``form`` is a SHA-256 hash, and an empty value stands for none. Only a user's latest forms
        are kept. Raises Invalid above ``MAX_FORM_ANSWER_BYTES``.
        """


@remote(KERNEL_SERVICE)
class AccountCalls(Protocol):
    """Calls about users and their tokens."""

    @rpc(callers=TRUSTED_NODES, retry=always, visibility=VISIBLE)
    def authenticate(self, token_hash: str) -> Token | None:
        """Return the valid token for the SHA-256 (hexadecimal) of a secret, or None. The secret is
        the token's own, or that of a login session that was started with it.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def start_login(self, token_hash: str, login_hash: str) -> bool:
        """Register a login's secret as an alternative to a token's own secret.

        Return False if there is no such valid token.

        Both arguments are SHA-256 hashes. A token has at most 32 logins; a further one ends the oldest.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def end_login(self, login_hash: str) -> None:
        """End a login. Its token stays valid. Idempotent."""

    @rpc(callers=JUDICATORS, retry=always, visibility=HIDDEN)
    def put_token(self, token: Token) -> None:
        """Create or update a token."""

    @rpc(callers=JUDICATORS, retry=always, visibility=HIDDEN)
    def tokens(self) -> list[Token]:
        """Return all tokens."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def accounts(self, substring: str, limit: int) -> Accounts:
        """Return the first ``limit`` users whose names contain ``substring``, ignoring case."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def set_quotas(self, user: User) -> None:
        """Set a user's fair-share weight and storage quota, creating the user if necessary. Raises
        Invalid.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def revoke_token(self, token_id: TokenId) -> None:
        """Revoke a token. Idempotent. Raises NotFound."""


@remote(KERNEL_SERVICE)
class ExecutorAdminCalls(Protocol):
    """Calls by which administrators inspect and control executors."""

    @rpc(callers=GATEWAYS, retry=always, visibility=REDACTED)
    def executors(self) -> list[Executor]:
        """Return all known executors, with their reputation for each task class (usually a language).

        An executor that was shut down as planned is omitted until it returns.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def drains(self) -> Drains:
        """Return what each draining executor still runs."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def credit(self) -> Credit:
        """Return the credit that users have consumed and executors' owners have earned, as of a few
        seconds ago.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN, needs_leader=always)
    def drain_executor(self, name: ExecutorName) -> Executor:
        """Stop sending new tasks to an executor until it restarts or is released.

        Raises NotFound, or Invalid if it is lost or quarantined.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN, needs_leader=always)
    def quarantine_executor(self, name: ExecutorName) -> Executor:
        """Stop sending tasks to an executor until it is released, even if it restarts. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN, needs_leader=always)
    def release_executor(self, name: ExecutorName) -> Executor:
        """End an executor's drain or quarantine, so that it gets tasks again regardless of past
        failures.

        Raises NotFound, or Invalid if it is lost and was neither drained nor quarantined by an
        administrator.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN, needs_leader=always)
    def forget_executor(self, name: ExecutorName) -> Executor:
        """Delete a lost executor and its reputation. Raises NotFound, or Invalid if it is not lost."""


@remote(KERNEL_SERVICE)
class PoolAssignmentCalls(Protocol):
    """Calls by which administrators assign users and courses to pools."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def pool_assignments(self) -> PoolAssignments:
        """Return the pool of each assigned user and course."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN, needs_leader=always)
    def change_pool_assignment(self, change: PoolChange) -> PoolAssignments:
        """Change an assignment durably, and return all of them. Idempotent.

        Every replica that is sent after the call follows the new assignments. Raises NotFound for an
        unknown pool, user or course, unless the change is forced. Raises Invalid for a bad name, or if
        the assignment to end is to another pool. A pool that loses its last assignment stays closed.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN, needs_leader=always)
    def open_pool(self, pool: str) -> PoolAssignments:
        """Let a pool without assignments take shared work, and return all assignments. Idempotent.

        Raises NotFound for an unknown pool, and Invalid for a bad name or if the pool has assignments.
        """


@remote(KERNEL_SERVICE)
class ShareCalls(Protocol):
    """The call by which a judicator charges work that is not a task to a fair share."""

    @rpc(
        callers=JUDICATORS, retry=never, visibility=HIDDEN, needs_leader=always, is_multiplexed=True
    )
    def charge_usage(self, user: UserName, slot_seconds: float) -> None:
        """Add to a user's usage. The unit is one slot for one second."""


class TransferProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The bytes of one blob that a judicator has recently sent to an executor, or received from it."""

    executor: ExecutorName
    name: str
    """The digest of a download, or the name of an upload."""
    size: int
    """The number of bytes, including repeated ones."""
    end_offset: int
    """The offset that follows the furthest byte."""


@remote(KERNEL_SERVICE)
class TransferCalls(Protocol):
    """The call by which a judicator tells the leader about the transfers that it serves."""

    @rpc(
        callers=JUDICATORS, retry=never, visibility=HIDDEN, needs_leader=always, is_multiplexed=True
    )
    def record_transfers(self, transfers: Sequence[TransferProgress]) -> None:
        """Let this progress extend the deadlines of the replicas that wait for their executor's link."""


@remote(KERNEL_SERVICE)
class StatisticsCalls(Protocol):
    """The call that counts tasks and executors."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def cluster_stats(self) -> ClusterStats:
        """Return cluster-wide counts, which may be a few seconds old."""


@remote(KERNEL_SERVICE)
class ClusterCalls(Protocol):
    """Calls that report the status of the judicators, etcd and MongoDB."""

    @rpc(callers=TRUSTED_NODES, retry=always, visibility=VISIBLE)
    def ping(self) -> JudicatorStatus:
        """Check that this judicator and its store work, and return its status."""

    @rpc(callers=ALL_NODES, retry=always, visibility=HIDDEN)
    def registered_judicators(self) -> list[RegisteredJudicator]:
        """Return the registered judicators, as of a second or two ago.

        Must be cheap: every node without access to etcd polls it.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def judicators(self) -> list[JudicatorStatus]:
        """Query every judicator for its status. Those that are down are listed with an ``error``."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def problems(self) -> list[HealthProblem]:
        """Return the health problems that keep the cluster from serving users, if any.

        Like ``judicators`` and ``servers``, it responds within about two seconds, even during an outage.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def servers(self) -> list[ServerStatus]:
        """Return the etcd and MongoDB members, including those that are down. Empty without a cluster."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def activity(self, cluster_wide: bool) -> Activity:  # noqa: FBT001  # RPC arguments are positional
        """Return the last minute's activity on this judicator, or on all that respond if ``cluster_wide``.

        Only with ``cluster_wide`` does ``history`` include the stored counts of the last day.
        """


class Judicator(
    TaskCalls,
    TaskReadCalls,
    InputWriteCalls,
    BatchCalls,
    EnvironmentCalls,
    UploadCalls,
    StorageCalls,
    EvictionCalls,
    HoldCalls,
    FormCalls,
    AccountCalls,
    ExecutorAdminCalls,
    PoolAssignmentCalls,
    ShareCalls,
    TransferCalls,
    StatisticsCalls,
    ClusterCalls,
    NodeCalls,
    ExecutorCalls,
    Protocol,
):
    """All calls that belong to no app, as a client sees them."""

    @property
    def channel(self) -> Channel:
        """The channel that carries the calls. An app passes it to its own stub."""


class JudicatorEndpoint(msgspec.Struct, frozen=True):
    """What an RPC server needs in order to serve a judicator."""

    channel: Channel
    calls: Sequence[RemoteCall]
    """The calls that have a handler: those of the judicator itself and of the apps."""
    connections: ConnectionListener
