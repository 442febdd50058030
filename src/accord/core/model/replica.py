"""A replica: one run of a task on one executor. Lives inside its task's document."""

from __future__ import annotations

import enum

import msgspec

from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.result import ErrorClass, Result, Verdict


class ReplicaState(enum.StrEnum):
    """unsent → in_progress → over. One that was lost may go back while a cancellation waits for its box."""

    UNSENT = "unsent"
    IN_PROGRESS = "in_progress"
    OVER = "over"


class Outcome(enum.StrEnum):
    """The end of a replica as a run. Not to be confused with the verdict."""

    SUCCESS = "success"
    """The box ran the program to a verdict, whichever."""
    CLIENT_ERROR = "client_error"
    """The executor could not run it: an infrastructure fault."""
    NO_REPLY = "no_reply"
    """Its deadline passed, or its executor was lost."""
    COULDNT_SEND = "couldnt_send"
    DIDNT_NEED = "didnt_need"
    VALIDATE_ERROR = "validate_error"
    ABORTED = "aborted"
    """Killed on the task's cancellation; its box was seen empty."""
    DETACHED = "detached"
    """Its executor came back in another registration and knew nothing of it."""
    RETRIED = "retried"
    """The box ran the program to a verdict, for which the task has another attempt (``failures``)."""


class Validity(enum.StrEnum):
    """The opinion of validation on a successful replica's result."""

    INIT = "init"
    VALID = "valid"
    INVALID = "invalid"
    INCONCLUSIVE = "inconclusive"
    NO_CHECK = "no_check"
    TOO_LATE = "too_late"


class Stage(enum.StrEnum):
    """The progress of assimilation, or of the deletion of files."""

    INIT = "init"
    READY = "ready"
    DONE = "done"


class Phase(enum.StrEnum):
    """The progress of a running replica. Kept beside the task, never in it."""

    FETCHING = "fetching"
    COMPILING = "compiling"
    RUNNING = "running"
    JUDGING = "judging"


class Replica(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One run of a task on one executor."""

    number: int
    """From 0, rising; never used twice in a task."""
    state: ReplicaState = ReplicaState.UNSENT
    not_before: float = 0.0
    """While unsent: the back-off's end; 0 when it may be sent at once."""
    since: float = 0.0
    """Since when it has been waiting to be sent: since it was made, or its back-off was over."""
    priority: int = 0
    """Added to the task's: retries may be put first, and on reliable executors (T11)."""
    memory: int = 0
    """Bytes that its execute step may use, where that is more than the task's limit."""
    returns: int = 0
    """The number of replicas in a row that were handed back before this one replaced them."""
    returned_by: ExecutorName | None = None
    """The executor that handed back the last of them."""
    executor: ExecutorName | None = None
    owner: str = ""
    """The owner of the executor; empty if it has none."""
    registration: RegistrationId | None = None
    sent_time: float | None = None
    report_deadline: float | None = None
    received_time: float | None = None
    """The time at which its end was delivered, by whatever message; never set by a mere loss."""
    over_time: float | None = None
    """The time at which its state became over."""
    outcome: Outcome | None = None
    """Set exactly when the state is over."""
    error_class: ErrorClass | None = None
    message: str = ""
    """The reason for the outcome, if it needs one."""
    started: bool = False
    """True if its box is known to have begun running the program."""
    killed_at: float | None = None
    """The time at which its box was reported empty after a kill."""
    validity: Validity = Validity.INIT
    file_delete_state: Stage = Stage.INIT
    """The progress of deleting its output files (T14, D1)."""
    credit: float = 0.0
    result: Result | None = None

    @property
    def sendable(self) -> bool:
        """True if it may be sent at once, no back-off holding it."""
        return self.state is ReplicaState.UNSENT and not self.not_before

    @property
    def verdict(self) -> Verdict | None:
        return self.result.verdict if self.result else None


# -- judging runs ------------------------------------------------------------------------


class JudgingState(enum.StrEnum):
    """unsent → in_progress → over, and back to unsent where a run is lost or fails."""

    UNSENT = "unsent"
    IN_PROGRESS = "in_progress"
    OVER = "over"


class Judgement(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The answer of a judging run: the candidates in groups of equal results. One that is absent is alone."""

    groups: tuple[tuple[int, ...], ...] = ()
    unreadable: tuple[int, ...] = ()


class Judging(msgspec.Struct, frozen=True, kw_only=True):
    """A judging run of a task. There is one at a time; the next takes its place."""

    number: int = 0
    """Rises with each sending, so that no answer is taken for another's."""
    candidates: tuple[int, ...] = ()
    """The numbers of the replicas whose results are to be told apart, the canonical one first."""
    state: JudgingState = JudgingState.UNSENT
    since: float = 0.0
    """The time at which it was asked for."""
    attempts: int = 0
    """The number of runs for this task that were lost or failed."""
    not_before: float = 0.0
    """While unsent: the back-off's end; 0 when it may be sent at once."""
    executor: ExecutorName | None = None
    registration: RegistrationId | None = None
    sent_time: float | None = None
    deadline: float | None = None
    answer: Judgement | None = None
    """Set exactly when it is over and was answered."""
    message: str = ""
    """The reason why the last run gave no answer."""
    failed_on: tuple[ExecutorName, ...] = ()
    """Executors on which runs for this task failed, or that handed them back: others are tried first."""
    failed_at: float = 0.0
    """The time of the last of them."""

    @property
    def pending(self) -> bool:
        """True if an answer is still to be had."""
        return self.state is not JudgingState.OVER

    @property
    def sendable(self) -> bool:
        """True if it may be sent at once, no back-off holding it."""
        return self.state is JudgingState.UNSENT and not self.not_before


def run_number(run: Judging) -> int:
    """Return the number of its sending among the runs of its task: -1, -2, …"""
    return -run.number


def is_judging(number: int) -> bool:
    return number < 0
