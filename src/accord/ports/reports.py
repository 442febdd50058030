"""The calls that an executor makes to a judicator to get work and deliver results, and their messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import msgspec

from accord.core.model.ids import Digest, ExecutorName, RegistrationId, TaskId
from accord.core.model.replica import Phase
from accord.core.model.result import Failure, Result
from accord.core.model.task import Task
from accord.core.scheduling.executor import ExecutorInfo
from accord.ports.calls import (
    ALL_NODES,
    EXECUTORS,
    HIDDEN,
    KERNEL_SERVICE,
    VISIBLE,
    always,
    never,
    remote,
    rpc,
)
from accord.ports.store import Chunk

LIVE_OUTPUT_STREAMS = ("compile_stdout", "compile_stderr", "stdout", "stderr")
MAX_FINISHED_PER_REPORT = 256
"""A judicator reads no more of a report's ``finished``, and leaves the rest unacknowledged."""
MAX_UPLOAD_LEAD_BYTES = 4 << 20
"""How far a chunk of an executor's upload may end beyond the first missing byte."""
LIVE_INPUT_REPLICA = -1
"""The replica number under which the store keeps a task's live input. Only the runs that compare
replicas' results have negative numbers, and a task with live input has no such run.
"""


class FinishedReplica(msgspec.Struct, frozen=True, kw_only=True):
    """A finished replica, as its executor reports it. Resent until acknowledged."""

    task: TaskId
    number: int
    """The replica's number within the task."""
    registration: RegistrationId
    """The registration under which the replica was assigned."""
    end: Result | Failure | None = None
    """The replica's result or failure. None if it was handed back unstarted, or killed (on request
    or at shutdown) and its sandbox is empty.
    """
    killed: bool = False
    started: bool = True
    """Whether a program ran. For a submission that was killed, this is true only if it had reached
    a hidden test case.
    """


class HeldReplica(msgspec.Struct, frozen=True, kw_only=True):
    """A replica that an executor holds: queued, running or finished and waiting to be reported."""

    task: TaskId
    number: int
    """The replica's number within the task."""
    registration: RegistrationId
    phase: Phase | None = None


class TransferWait(msgspec.Struct, frozen=True, kw_only=True):
    """How long a replica has waited for downloads and uploads, according to its executor."""

    task: TaskId
    number: int
    """The replica's number within the task."""
    seconds: float
    """The total since the replica arrived."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """An executor's message to a judicator: what has changed, and how much work it accepts."""

    executor: ExecutorName
    registration: RegistrationId
    sequence: int
    """A counter that increases with every report of a registration."""
    last_response: int = 0
    """The number of the last response that the executor has applied. It applies only the response to
    its latest report.
    """
    hello: ExecutorInfo | None = None
    """The executor's description of itself. It is sent with the first report of a registration, and
    again after NotRegistered.
    """
    finished: tuple[FinishedReplica, ...] = ()
    progress: tuple[HeldReplica, ...] = ()
    """The replicas whose phase has changed."""
    output: tuple[Chunk, ...] = ()
    held_replicas: tuple[HeldReplica, ...] | None = None
    """All replicas that the executor holds. Sent on connecting, on request, and on a slow timer."""
    transfer_waits: tuple[TransferWait, ...] = ()
    """Sent every few seconds. It extends deadlines only as far as the judicators have seen bytes move."""
    vacant: int = 0
    """How many more replicas the executor accepts: those that it can start now, plus those that it
    wants to queue.
    """
    memory: int | None = None
    """The bytes of memory available to new replicas. None means an amount proportional to ``vacant``."""
    reserved_disk: int = 0
    """The bytes of ``ExecutorInfo.disk`` that the held replicas have reserved."""
    wait: float = 0.0
    """The seconds for which the judicator may delay its response while it has no news."""
    draining: bool = False
    load: int = 0
    """The machine's runnable threads per CPU, rounded up. Under a higher load, the
    executor gets more time to report its results.
    """
    disk_full: bool = False
    """True if the executor's disk is too full to start tasks."""
    has_workspaces: bool = False
    """True if workspaces run on the executor. An exam would end them."""
    is_forwarded: bool = False
    """Set by a follower, so that the leader does not take its connection for the executor's."""


class AssignedReplica(msgspec.Struct, frozen=True, kw_only=True):
    """A replica to run. The spec carries blobs by digest; fetch them with read_blob."""

    task: Task
    number: int
    """The replica's number within the task."""
    registration: RegistrationId
    may_repeat: bool = False
    """True if the task has a retry left for a run that fails after a signal, a pause or a clock
    change.

    The executor then reports such a run as ``interrupted``. Otherwise it reports the verdict.
    """


class ReportResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The judicator's response to a report."""

    sequence: int
    """Echoes the report's sequence number."""
    number: int = 0
    """The value for the next report's ``last_response``."""
    acknowledged: tuple[tuple[TaskId, int], ...] = ()
    """Acknowledges replicas in ``finished``: they are stored or no longer needed, so do not resend them."""
    output_stored: bool = True
    assign: tuple[AssignedReplica, ...] = ()
    cancel: tuple[tuple[TaskId, int], ...] = ()
    """Replicas to kill (or forget) and to report as killed."""
    followed: tuple[TaskId, ...] = ()
    """Tasks whose progress and live output should be sent without delay from now on."""
    needs_held_replicas: bool = False
    """True if the executor gets no work until it has sent ``held_replicas``."""
    held_seconds: float = 0.0
    """Seconds for which the judicator held the report because it had no news."""


class ConnectionListener(Protocol):
    """Receives events about executors' connections from the RPC server, in the judicator's process.

    An executor whose connections have all closed is declared lost sooner than the usual timeout for
    reports. A connection is identified by its first report. If it switches to another registration, it
    counts as closed and reopened. Neither method raises or blocks.
    """

    def connection_opened(self, executor: ExecutorName, registration: RegistrationId) -> None:
        """Record that a connection carried its first report for this registration."""

    def connection_closed(self, executor: ExecutorName, registration: RegistrationId) -> None:
        """Record that an opened connection has closed, for any reason."""


@remote(KERNEL_SERVICE)
class BlobCalls(Protocol):
    """Calls that upload and download blobs."""

    @rpc(callers=ALL_NODES, retry=always, visibility=VISIBLE)
    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        """Write at most 1 MiB at ``offset`` of an upload, which the caller names with a random string.

        Bytes may be resent, and replace what is stored if they differ. An upload expires after an hour
        without writes. The part of its name before the last slash is its owner, whose share of the space
        is limited. An executor sends several chunks at once, so after the first one its uploads may have
        gaps, within ``MAX_UPLOAD_LEAD_BYTES``.

        Raises Invalid for any other gap, TooLarge above that share, or Unavailable if other uploads must
        finish first.
        """

    @rpc(callers=ALL_NODES, retry=never, visibility=VISIBLE)
    def commit_blob(self, upload: str, user: str = "", expected: str = "") -> tuple[Digest, int]:
        """Durably turn an upload into a blob, and return its digest and size. Idempotent.

        Grants ``user`` access, if given. Raises NotFound for an unknown upload. If ``expected`` is given
        and is not the digest, discards the bytes and raises Invalid.
        """

    @rpc(callers=ALL_NODES, retry=always, visibility=VISIBLE)
    def put_blobs(self, blobs: Sequence[bytes], user: str = "") -> None:
        """Durably store at most 256 blobs of 1 MiB in total, and grant ``user`` access, if given.

        Raises TooLarge for more. Raises StorageFull unless all fit into the user's quota and the disk.
        """

    @rpc(callers=ALL_NODES, retry=always, visibility=VISIBLE)
    def read_blobs(self, digests: Sequence[Digest]) -> list[bytes]:
        """Return the bytes of at most 256 blobs of 1 MiB in total. Raises TooLarge for more, or NotFound."""

    @rpc(callers=ALL_NODES, retry=always, visibility=VISIBLE)
    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        """Return at most ``size`` bytes (capped at 1 MiB) of a blob; empty at its end. Raises NotFound."""

    @rpc(callers=ALL_NODES, retry=always, visibility=VISIBLE)
    def blob_size(self, digest: Digest) -> int | None:
        """Return the size in bytes, or None if the blob does not exist."""


class LiveInput(msgspec.Struct, frozen=True, kw_only=True):
    """A chunk of the input that a user sends to a running program."""

    data: bytes = b""
    """The new input, which is empty if there is none."""
    ended: bool = False
    """True at the end of the input."""


@remote(KERNEL_SERVICE)
class InputReadCalls(Protocol):
    """The call by which an executor reads a program's live input."""

    @rpc(callers=EXECUTORS, retry=always, visibility=HIDDEN, needs_leader=always)
    def read_input(self, task_id: TaskId, offset: int, wait: float) -> LiveInput:
        """Long-poll for a task's live input from ``offset``.

        The chunk is empty if there is none within ``wait`` seconds (at most 60). The input ends when the
        task does, if not earlier. Raises NotFound.
        """


@remote(KERNEL_SERVICE)
class ReportCalls(Protocol):
    """The call by which an executor delivers results and takes work."""

    @rpc(
        callers=EXECUTORS, retry=always, visibility=HIDDEN, needs_leader=always, is_multiplexed=True
    )
    def report(self, report: Report) -> ReportResponse:
        """Store the results and progress in an executor's report, and return the replicas to run and
        to kill.

        Raises NotRegistered if ``hello`` must be sent, NameTaken if another instance with this name is
        alive, or Superseded if a later report has arrived.
        """


class ExecutorCalls(BlobCalls, InputReadCalls, ReportCalls, Protocol):
    """All calls that an executor needs to run tasks."""
