"""Replicas, and the comparison runs that compare their results in a sandbox.

Both are stored inside their task's document.

Rule numbers such as T11 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

import enum

import msgspec

from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.result import ErrorClass, Result, Verdict


class ReplicaState(enum.StrEnum):
    """A replica's state, which goes from unsent to in_progress to over.

    If the task is cancelled, a replica that timed out goes back to in_progress until its executor
    confirms the kill.
    """

    UNSENT = "unsent"
    IN_PROGRESS = "in_progress"
    OVER = "over"


class Outcome(enum.StrEnum):
    """How a replica ended from the infrastructure's point of view. This is not the program's verdict."""

    SUCCESS = "success"
    """The program ran to a verdict, good or bad."""
    CLIENT_ERROR = "client_error"
    """The executor could not run the replica: an infrastructure fault."""
    NO_REPLY = "no_reply"
    """The replica's deadline passed, or its executor was lost."""
    COULDNT_SEND = "couldnt_send"
    DIDNT_NEED = "didnt_need"
    VALIDATE_ERROR = "validate_error"
    ABORTED = "aborted"
    """The replica was killed because the task was cancelled; its sandbox was verified empty."""
    DETACHED = "detached"
    """The replica's executor registered again and no longer had it."""
    RETRIED = "retried"
    """The program ran to a verdict for which the task's retry rules request another attempt."""


OUTCOME_LABELS = {
    "success": "success",
    "client_error": "could not run",
    "no_reply": "no response",
    "couldnt_send": "could not be sent",
    "didnt_need": "not needed",
    "validate_error": "could not be compared",
    "aborted": "stopped",
    "detached": "lost in a restart",
    "retried": "retried",
}
"""How the CLI and the website show each ``Outcome``, by its value."""


class Validity(enum.StrEnum):
    """The outcome of comparing a successful replica's result with those of the other replicas."""

    INIT = "init"
    VALID = "valid"
    INVALID = "invalid"
    INCONCLUSIVE = "inconclusive"
    NO_CHECK = "no_check"
    TOO_LATE = "too_late"


VALIDITY_LABELS = {
    "init": "not compared yet",
    "valid": "agrees",
    "invalid": "differs",
    "inconclusive": "inconclusive",
    "no_check": "not checked",
    "too_late": "too late",
}
"""How the CLI and the website show each ``Validity``, by its value."""


class Stage(enum.StrEnum):
    """The progress of passing a finished task to its completion handler (such as a webhook), or of
    deleting files.
    """

    INIT = "init"
    READY = "ready"
    DONE = "done"


class Phase(enum.StrEnum):
    """The progress of a running replica. Stored separately from the task."""

    FETCHING = "fetching"
    COMPILING = "compiling"
    RUNNING = "running"
    CHECKING = "checking"
    UPLOADING = "uploading"


STATUS_NEUTRAL_PHASES = (Phase.FETCHING, Phase.RUNNING, Phase.UPLOADING)
"""The phases that do not change the status derived from the task's document."""


class Replica(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One run of a task on one executor."""

    number: int
    """The replica's number. It increases from 0, and is never reused within a task."""
    state: ReplicaState = ReplicaState.UNSENT
    not_before: float = 0.0
    """When an unsent replica's backoff ends, or 0 if it may be sent now."""
    ready_time: float = 0.0
    """When the replica became ready to be sent: at its creation, or at the end of its backoff."""
    priority: int = 0
    """A boost that is added to the task's priority, so that retries can go first and to reliable
    executors (rule T11).
    """
    memory: int = 0
    """The execute step's memory limit in bytes, if it exceeds the spec's."""
    handbacks: int = 0
    """The number of replicas in a row that were handed back (returned unstarted by their executor)
    before this one replaced them.
    """
    handed_back_by: ExecutorName | None = None
    """The executor that most recently handed back a replica that this one replaces."""
    executor: ExecutorName | None = None
    owner: str = ""
    """The owner of the executor; empty if it has none."""
    volunteer: bool = False
    """True if the executor is a volunteer's untrusted machine. Its reports count only if a machine
    of another owner confirms them.
    """
    registration: RegistrationId | None = None
    sent_time: float | None = None
    report_deadline: float | None = None
    transfer_delay: float = 0.0
    """The seconds for which it has waited for downloads and uploads. They extend ``report_deadline``, unless
    the task has its own ``delay_bound``.
    """
    received_time: float | None = None
    """When the executor reported the replica's end, with any outcome. None if the replica was
    merely lost.
    """
    over_time: float | None = None
    """The time at which the replica's state became over."""
    outcome: Outcome | None = None
    """How the replica ended. It is set exactly when the state is over."""
    error_class: ErrorClass | None = None
    message: str = ""
    """The reason for the outcome, if it needs one."""
    started: bool = False
    """True if the program is known to have started. A killed submission counts as started only if
    it had reached a hidden test case.
    """
    alone: bool = False
    """True if the replica was sent as its executor's only run (rule F5)."""
    executor_lost: bool = False
    """True if the replica's executor vanished or restarted without reporting it, and is not a volunteer's."""
    executor_died: bool = False
    """True if that executor was not draining either, so the task may have killed it (rules F5, F6)."""
    killed_at: float | None = None
    """When the replica's sandbox was reported empty after a kill."""
    validity: Validity = Validity.INIT
    file_delete_state: Stage = Stage.INIT
    """The progress of deleting the replica's output files (rules T14, D1)."""
    credit: float = 0.0
    result: Result | None = None

    @property
    def sendable(self) -> bool:
        """True if the replica is unsent and not in backoff."""
        return self.state is ReplicaState.UNSENT and not self.not_before

    @property
    def verdict(self) -> Verdict | None:
        return self.result.verdict if self.result else None


# -- comparison runs---------------------------------------------------------------------


class ComparisonState(enum.StrEnum):
    """A comparison run's state: unsent → in_progress → over, and back to unsent if a run is lost or
    fails.
    """

    UNSENT = "unsent"
    IN_PROGRESS = "in_progress"
    OVER = "over"


class ComparisonResult(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Groups of replica numbers with equal results. A candidate in no group equals no other."""

    groups: tuple[tuple[int, ...], ...] = ()
    unreadable: tuple[int, ...] = ()


class ComparisonRun(msgspec.Struct, frozen=True, kw_only=True):
    """A task's comparison run. A task has one at a time; a new one replaces it."""

    number: int = 0
    """A counter that increases each time the run is sent, so that a stale result can be recognized."""
    candidates: tuple[int, ...] = ()
    """The numbers of the replicas to compare, starting with the one whose result is accepted, if any."""
    state: ComparisonState = ComparisonState.UNSENT
    ready_time: float = 0.0
    """When the comparison run was requested."""
    attempts: int = 0
    """The number of runs for this task that were lost or failed."""
    not_before: float = 0.0
    """When an unsent run's backoff ends, or 0 if it may be sent now."""
    executor: ExecutorName | None = None
    registration: RegistrationId | None = None
    sent_time: float | None = None
    deadline: float | None = None
    transfer_delay: float = 0.0
    """The seconds by which downloads have extended ``deadline``."""
    result: ComparisonResult | None = None
    """The groups of equal results. This is set only if the run is over and produced a result."""
    message: str = ""
    """Why the last attempt produced no result."""
    failed_on: tuple[ExecutorName, ...] = ()
    """Executors that failed or handed back a comparison run of this task. Others are preferred."""
    failed_at: float = 0.0
    """The time of the last failure or handback."""

    @property
    def pending(self) -> bool:
        """True if the run is not over."""
        return self.state is not ComparisonState.OVER

    @property
    def sendable(self) -> bool:
        """True if the comparison run is unsent and not in backoff."""
        return self.state is ComparisonState.UNSENT and not self.not_before


def comparison_replica_number(run: ComparisonRun) -> int:
    """Return the negative replica number under which the run was last sent: -1, -2, …"""
    return -run.number


def is_comparison_number(number: int) -> bool:
    return number < 0
