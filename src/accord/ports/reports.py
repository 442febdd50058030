"""The reports of executors and their answers: all that an executor needs of a judicator."""

from __future__ import annotations

from collections.abc import Callable, Generator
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
    KERNEL,
    VISIBLE,
    always,
    never,
    remote,
    rpc,
)
from accord.ports.store import Chunk

STREAMS = ("compile_stdout", "compile_stderr", "stdout", "stderr")
"""The streams of live output."""
LIVE_INPUT_REPLICA = -1
"""The replica number under which the store keeps a task's live input. Only comparison runs have negative
numbers, and a task with live input has no such run."""


class Finished(msgspec.Struct, frozen=True, kw_only=True):
    """The end of a replica, as its executor reports it. Repeated until acknowledged."""

    task: TaskId
    number: int
    registration: RegistrationId
    """The registration of its assignment."""
    end: Result | Failure | None = None
    """None: it was killed, on request or since the executor stops, and its box is empty; or (not
    started) handed back.
    """
    killed: bool = False
    started: bool = True


class Held(msgspec.Struct, frozen=True, kw_only=True):
    """A replica that an executor knows of: waiting, running or spooled."""

    task: TaskId
    number: int
    registration: RegistrationId
    phase: Phase | None = None


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """One call of an executor. A push has wait 0 and no vacancy; a poll names all it holds."""

    executor: ExecutorName
    registration: RegistrationId
    sequence: int
    """Rises with every call on the same connection kind of a registration."""
    poll: bool
    hello: ExecutorInfo | None = None
    """Sent first in a registration, and again where NotRegistered was answered."""
    complete: tuple[Finished, ...] = ()
    progress: tuple[Held, ...] = ()
    """On a push: phases that changed."""
    output: tuple[Chunk, ...] = ()
    holds: tuple[Held, ...] = ()
    """On a poll: everything that the executor knows of, whole each time."""
    vacant: int = 0
    """The number of replicas that there is room for: free slots, and what may wait for one."""
    memory: int | None = None
    """Bytes that new replicas may take together; None: their slots' share."""
    wait: float = 0.0
    draining: bool = False


class Assignment(msgspec.Struct, frozen=True, kw_only=True):
    """A replica to run. The spec carries blobs by digest; fetch them with read_blob."""

    task: Task
    number: int
    registration: RegistrationId


class Orders(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to a report."""

    sequence: int
    """Echo of the report's."""
    stored: tuple[tuple[TaskId, int], ...] = ()
    """The replicas of ``complete`` that need not be repeated: stored, or never wanted again."""
    output_stored: bool = True
    assign: tuple[Assignment, ...] = ()
    cancel: tuple[tuple[TaskId, int], ...] = ()
    """Replicas to kill (or forget) and to report as killed."""
    held: float = 0.0
    """Seconds for which the poll was held because there was nothing to tell."""


class Parking(msgspec.Struct, eq=False):
    """The place of a connection at which its poll can wait without a thread."""

    wake: Callable[[], None] | None
    """The judicator calls it to be asked again. It does not block. None: nobody would ask."""
    rest: Generator[float, None, Orders] | None = None
    """What the judicator has still to do for the poll that waits here."""
    unread: float = 0.0
    """Seconds for which the server left the poll unread. They count as held."""

    def clear(self) -> None:
        """Give up the poll that waits here, if one does."""
        if self.rest is not None:
            self.rest.close()
            self.rest = None


class ServedPoll(Report, frozen=True, kw_only=True):
    """A poll as a server hands it on. ``report`` may raise Parked instead of waiting."""

    parking: Parking


class Parked(Exception):
    """The poll has no answer yet. The server repeats the call after ``Parking.wake``, or so many seconds."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds


class Connections(Protocol):
    """Calls by which a judicator's server tells it of executors' connections.

    An executor whose every connection broke is lost sooner than by its lease. These
    calls stay within the judicator's process. A connection is known
    by its first report (``kind`` is ``poll`` or ``push``, as ``Report.poll`` says); one that
    turns to another registration is closed and opened again. Neither method raises or blocks.
    """

    def connection_opened(
        self, executor: ExecutorName, registration: RegistrationId, kind: str
    ) -> None:
        """A connection brought its first report of that registration."""

    def connection_closed(
        self, executor: ExecutorName, registration: RegistrationId, kind: str
    ) -> None:
        """A connection that was opened has ended, for whatever reason."""


@remote(KERNEL)
class BlobCalls(Protocol):
    """Calls that send contents to the judicators' blobs and read them."""

    @rpc(callers=ALL_NODES, retry=always, visibility=VISIBLE)
    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        """Append at most 1 MiB to an upload that the caller named (a random string).

        What is there already from ``offset`` on may be sent again; where it differs, it is replaced.
        Invalid where there would be a gap. An upload that nothing was added to for an hour is
        forgotten. What is before the last slash of its name is its owner, who has a share of the space:
        TooLarge, or Unavailable where others must end first.
        """

    @rpc(callers=ALL_NODES, retry=never, visibility=VISIBLE)
    def commit_blob(self, upload: str, user: str = "", expected: str = "") -> tuple[Digest, int]:
        """Make the upload a blob that this user (if any) may name; durable on return. Repeats are
        answered alike.

        NotFound where there is no such upload. Invalid where its bytes have another digest than the
        ``expected`` one, if that is given: nothing of them is kept.
        """

    @rpc(callers=ALL_NODES, retry=always, visibility=VISIBLE)
    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        """At most ``size`` (and 1 MiB) bytes of a blob; empty at its end. NotFound."""

    @rpc(callers=ALL_NODES, retry=always, visibility=VISIBLE)
    def blob_size(self, digest: Digest, user: str = "") -> int | None:
        """Return its size in bytes; None where there is none, or where a user is given who may not name
        it. It is kept for ``blob_grace`` from now on where the user may.
        """


class LiveInput(msgspec.Struct, frozen=True, kw_only=True):
    """A piece of what a user sends to a running program."""

    data: bytes = b""
    """Empty: there is nothing new."""
    ended: bool = False
    """Nothing more will come."""


@remote(KERNEL)
class InputReadCalls(Protocol):
    """The call by which an executor reads a program's live input."""

    @rpc(callers=EXECUTORS, retry=always, visibility=HIDDEN)
    def read_input(self, id_: TaskId, offset: int, wait: float) -> LiveInput:
        """Return a piece of the live input of a task, from ``offset`` on: at once if there is any, else as
        soon as there is, or an empty one after ``wait`` seconds (at most 60). It ends with the task at the
        latest. NotFound.
        """


@remote(KERNEL)
class ReportCalls(Protocol):
    """The call by which an executor delivers results and takes work."""

    @rpc(callers=EXECUTORS, retry=always, visibility=HIDDEN)
    def report(self, report: Report) -> Orders:
        """Return an executor's push or poll; see docs/explanation/report-loop.md.

        NotRegistered: say hello. NameTaken: another instance is alive. Superseded: a later
        call came (the connection that gets this is stale).
        """


class ExecutorCalls(BlobCalls, InputReadCalls, ReportCalls, Protocol):
    """All that an executor's work needs."""
