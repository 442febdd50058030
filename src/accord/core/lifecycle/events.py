"""The events that change a task. ``state_machine.decide`` applies them."""

from __future__ import annotations

import msgspec

from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.replica import (
    Judgement,
)
from accord.core.model.result import Failure, Result
from accord.core.model.task import End


class Claimed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor is to be given the ready replica of that number (rules S1-S3)."""

    number: int
    executor: ExecutorName
    registration: RegistrationId
    owner: str = ""
    os: str = ""
    cpu: str = ""
    """The platform as the executor states it, for tasks that must run on one kind of platform."""
    trusted: bool = False
    """True if a result of its own may stand alone, where the task's redundancy is adaptive."""


class Reported(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor delivers the end of a replica (rules R1-R3). A repeat changes nothing."""

    number: int
    executor: ExecutorName
    registration: RegistrationId
    end: Result | Failure
    cores: int = 1
    """The number of the executor's cores. It bounds the times that are believed (``sanitize``)."""


class Killed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor says that the replica's box was killed, on request or at its own stop, and is empty."""

    number: int
    executor: ExecutorName
    registration: RegistrationId
    started: bool = False


class HandedBack(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor returns a replica of which no program has begun (drain, refused slot)."""

    number: int
    executor: ExecutorName
    registration: RegistrationId


class Lost(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A registration of an executor is gone (lease over, or a new registration knows nothing of it).

    Applies to every replica in progress of that registration; ``registration`` None means any registration.
    ``numbers`` limits it to these replicas; None means all, and the judging run that it has.
    ``judging`` says that this run is lost too where there are numbers. ``not_started`` tells, where
    known, which had not begun to run; a replica whose start is unknown counts as started.
    """

    executor: ExecutorName
    registration: RegistrationId | None = None
    numbers: tuple[int, ...] | None = None
    detached: bool = False
    not_started: tuple[int, ...] = ()
    judging: bool = False


class CancelRequested(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A user wants the task to end (rule F2). ``alive`` are the executors' live registrations."""

    alive: frozenset[tuple[ExecutorName, RegistrationId]] = frozenset()


class Unsendable(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """No known executor has been able to take it for Policy.unsendable_after (rule T6)."""

    judging: bool = False
    """True if that is said of its judging run, not of its replicas."""


class JudgingClaimed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor is to be given the task's judging run."""

    executor: ExecutorName
    registration: RegistrationId
    owner: str = ""


class Judged(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor delivers the end of a judging run: its answer, or why there is none."""

    number: int
    executor: ExecutorName
    registration: RegistrationId
    end: Judgement | Failure


class JudgingReturned(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A judging run was killed on request, or handed back before it began: its box is empty."""

    number: int
    executor: ExecutorName
    registration: RegistrationId


class Replaced(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Another task takes its place in its batch."""

    by: TaskId


class Replayed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Another task tries what it did not come to; it is a dead letter no more."""

    by: TaskId


class Disputed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An audit found that others give another result than the one that was agreed on."""

    by: TaskId


class Awaited(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Another task waits for its end."""


class DependencyEnded(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A task or batch for which it waits has ended."""

    end: End


class EndTold(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """All that waited for its end were told of it."""


class Assimilated(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The assimilation handler has returned (rule A1)."""


class Tick(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Nothing happened but time (rules T1-T17)."""


Event = (
    Claimed
    | Reported
    | Killed
    | HandedBack
    | Lost
    | CancelRequested
    | Unsendable
    | JudgingClaimed
    | Judged
    | JudgingReturned
    | Replaced
    | Replayed
    | Disputed
    | Awaited
    | DependencyEnded
    | EndTold
    | Assimilated
    | Tick
)
