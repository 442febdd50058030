"""What a slot's thread and its worker send each other, over three private socket pairs.

- ``work``: the thread sends a ``Work``. The worker sends ``Progress``, ``SharedCallRequest`` and so on
  until it is done.
- ``interrupts``: any thread sends an ``Interrupt``. It has its own connection, so that it never waits.
- ``loans``: the threads of other slots borrow and return test cases, one request at a time.

Both ends are the executor's own code, so messages are pickled. Large values are msgpack, which is faster,
and which the executor passes on without decoding if it can.
"""

from __future__ import annotations

from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple

from accord.config import Settings
from accord.core.model.replica import Phase
from accord.executor.run.context import CaseChunk, StopReason
from accord.executor.toolchains import Toolchains
from accord.ports.sandbox import MemoryBudget


class WorkerSockets(NamedTuple):
    """One side's ends of the socket pairs."""

    work: Connection
    interrupts: Connection
    loans: Connection

    def close(self) -> None:
        for connection in self:
            connection.close()


class WorkerSetup(NamedTuple):
    """What all workers of an executor have in common."""

    settings: Settings
    data: Path
    """The executor's own directory."""
    toolchains: Toolchains
    slots: int


class Work(NamedTuple):
    """A replica to run, or only a chunk of its test cases."""

    sequence: int
    """The number of this work item among those sent to the worker."""
    assignment: bytes
    cpu_count: int
    progress_delay: float
    """Seconds for which phases and output are held back, so that a short run sends only its result."""
    has_idle_slots: bool
    """If True, test cases are offered to other slots at once."""
    chunk: CaseChunk | None = None
    memory_budget: MemoryBudget | None = None


class StopIdlePrograms(NamedTuple):
    """Asks the worker to kill the warm worker or the resident tester that it keeps alive between work items.

    The response is a ``SharedCallReply`` with False if the sandbox could not be cleaned up.
    """


class Interrupt(NamedTuple):
    """Stops a work item for ``reason``, or else only its test cases from ``case_cutoff`` on."""

    sequence: int
    reason: StopReason | None
    case_cutoff: int


class Progress(NamedTuple):
    """The changes to a run's phase and output since the previous ``Progress`` message."""

    phase: Phase | None
    streams: dict[str, tuple[bytes, int]]
    """For each stream name, the new bytes and the stream's total size. Only the start of a long stream
    is sent this way; the rest is read from its file.
    """
    offers_cases: bool


class CaseCutoff(NamedTuple):
    """Lent test cases from this index on are no longer needed."""

    case_index: int


class SharedCallRequest(NamedTuple):
    """A worker's request to the executor, such as for a blob.

    It names a method of ``SharedCalls``. The response is a ``SharedCallReply``.
    """

    method: str
    args: tuple[Any, ...]


class SharedCallReply(NamedTuple):
    """The value or the error of a ``SharedCallRequest``."""

    value: Any = None
    error: Exception | None = None
    cause: OSError | None = None
    """The ``__cause__`` of the error. Pickling drops it, but it decides how a failure is classified."""


class WorkDone(NamedTuple):
    """The last message of a work item."""

    outcome: bytes
    """The encoded result.

    It is a ``SpoolEntry`` for a replica, or a ``ChunkReport`` for a chunk of test cases.
    """
    reusable: bool
    """False if a sandbox could not be cleaned up."""
    used_items: tuple[str, ...]
    """The cache items that the worker read."""
    has_idle_program: bool = False
    """True if a warm worker or a resident tester is still alive."""


class Borrow(NamedTuple):
    """Asks for a chunk of test cases, sized for sharing among this many slots.

    The response is a ``Loan``.
    """

    sequence: int
    slots: int


class GiveBack(NamedTuple):
    """Ends a loan with an encoded ``ChunkReport``. The response is a ``Loan`` without a chunk."""

    sequence: int
    chunk: CaseChunk
    report: bytes


class Loan(NamedTuple):
    """The chunk that was lent, if any, and whether more test cases are pending."""

    chunk: CaseChunk | None = None
    has_more: bool = False
