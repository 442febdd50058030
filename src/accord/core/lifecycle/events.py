"""The events that change a task. ``state_machine.decide`` applies them.

Rule numbers such as S1 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

import msgspec

from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.replica import (
    ComparisonResult,
)
from accord.core.model.result import Failure, Result
from accord.core.model.task import DependencyOutcome


class Claimed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor takes an unsent replica in order to run it (rules S1-S3)."""

    number: int
    executor: ExecutorName
    registration: RegistrationId
    owner: str = ""
    volunteer: bool = False
    os: str = ""
    cpu: str = ""
    """``os`` and ``cpu`` are the platform that the executor reports. A task may require that all its
    replicas run on the same platform.
    """
    trusted: bool = False
    """True if the executor's result may be accepted without replication, if the task allows that."""


class Reported(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor reports a replica's result or failure (rules R1-R3). Idempotent."""

    number: int
    executor: ExecutorName
    registration: RegistrationId
    end: Result | Failure
    cores: int = 1
    """The executor's core count, which limits the CPU times that are plausible (see ``sanitize``)."""


class Delayed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The executor that holds a replica is overloaded, so it gets more time to report the result
    (rule S1).
    """

    number: int
    load: int
    """The number of runnable threads per CPU on the executor's machine."""


class Transferring(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A replica or comparison run waits for transfers that advance, so it gets more time to report
    (rule S1).
    """

    number: int
    seconds: float
    """The total wait since it was sent."""


class Killed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor confirms that a replica's sandbox was killed, on request or at shutdown, and is empty."""

    number: int
    executor: ExecutorName
    registration: RegistrationId
    started: bool = False


class HandedBack(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor returns a replica unstarted, because it is shutting down or has no capacity for it."""

    number: int
    executor: ExecutorName
    registration: RegistrationId


class Lost(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor's registration is gone: it stopped reporting, or it registered again without its
    replicas.

    The event applies to that registration's replicas in progress; ``registration`` None matches any
    registration. ``numbers`` restricts it to those replicas; None means all of them and the
    comparison run. With ``numbers``, set ``comparison`` if the comparison run is lost too.
    ``not_started`` lists the replicas known not to have started; all others count as started.
    ``was_draining`` means that the stop was planned, so that no task is suspected of causing it.
    """

    executor: ExecutorName
    registration: RegistrationId | None = None
    numbers: tuple[int, ...] | None = None
    detached: bool = False
    was_draining: bool = False
    not_started: tuple[int, ...] = ()
    comparison: bool = False


class CancelRequested(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A user cancels the task (rule F2). ``alive`` holds the executors' live registrations."""

    alive: frozenset[tuple[ExecutorName, RegistrationId]] = frozenset()


class Unsendable(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """No known executor has been able to run the task for Policy.unsendable_after seconds (rule T6)."""

    comparison: bool = False
    """True if the event applies to the comparison run instead of the replicas."""


class ComparisonClaimed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor claims the task's comparison run."""

    executor: ExecutorName
    registration: RegistrationId
    owner: str = ""


class ComparisonReported(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor reports a comparison run's result or failure."""

    number: int
    executor: ExecutorName
    registration: RegistrationId
    end: ComparisonResult | Failure


class ComparisonReturned(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A comparison run was killed on request or handed back unstarted. Its sandbox is empty."""

    number: int
    executor: ExecutorName
    registration: RegistrationId


class Replaced(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A retry replaces the task in its batch."""

    by: TaskId


class Replayed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The task was resubmitted as another task and is no longer listed as a dead letter."""

    by: TaskId


class Disputed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Other executors reran the task in an audit, and their result differs from the accepted one."""

    by: TaskId


class DependentAdded(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Another task now depends on this one."""


class DependencyEnded(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A task or batch that this task depends on has ended."""

    end: DependencyOutcome


class DependentsNotified(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """All dependent tasks have been notified of this task's end."""


class Assimilated(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The handler that is notified of the finished task has returned (rule A1)."""


class Tick(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Time has passed, so deadlines, retry delays and file retention are checked (rules T1-T17)."""


Event = (
    Claimed
    | Reported
    | Delayed
    | Transferring
    | Killed
    | HandedBack
    | Lost
    | CancelRequested
    | Unsendable
    | ComparisonClaimed
    | ComparisonReported
    | ComparisonReturned
    | Replaced
    | Replayed
    | Disputed
    | DependentAdded
    | DependencyEnded
    | DependentsNotified
    | Assimilated
    | Tick
)
