"""A replica: one run of a task on one executor. Lives inside its task's document."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Mapping

import msgspec

from accord.core.model.ids import Digest, ExecutorName, RegistrationId


class Content(msgspec.Struct, frozen=True, kw_only=True):
    """Some bytes: here in the document, or in the blob store under their digest."""

    digest: Digest
    size: int
    inline: bytes | None = None


def content(data: bytes) -> Content:
    digest = Digest(hashlib.sha256(data).hexdigest())
    return Content(digest=digest, size=len(data), inline=data)


EMPTY = content(b"")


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


class Verdict(enum.StrEnum):
    """The judgement of what a program did. Limits of the compile step carry the limit's verdict too."""

    OK = "ok"
    COMPILE_ERROR = "compile_error"
    RUNTIME_ERROR = "runtime_error"
    WRONG_ANSWER = "wrong_answer"
    FORMAT_ERROR = "format_error"
    TIME_LIMIT = "time_limit"
    MEMORY_LIMIT = "memory_limit"
    OUTPUT_LIMIT = "output_limit"
    DISK_LIMIT = "disk_limit"


class ErrorClass(enum.StrEnum):
    """The reason why the infrastructure failed a replica."""

    NETWORK_FAIL = "network_fail"
    INTERNAL_FAIL = "internal_fail"
    RESOURCE_FAIL = "resource_fail"
    LOST = "lost"
    JUDGE_FAIL = "judge_fail"
    """The program that judges a problem broke on the output. If it does so again, the output is wrong."""
    BAD_INPUT = "bad_input"
    """The task's own archive or files cannot be used; another attempt would fail alike."""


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


class StackFrame(msgspec.Struct, frozen=True, kw_only=True):
    """A call that was under way when an exception was raised."""

    file: str
    line: int
    function: str
    locals: Mapping[str, str] = {}
    """The values of its variables, in few characters each."""


class Raised(msgspec.Struct, frozen=True, kw_only=True):
    """An exception that a Python program did not catch, as the program itself has it."""

    type: str
    """The name of its class, with the module's."""
    message: str = ""
    kinds: tuple[str, ...] = ()
    """The names of its class and of those above, the most special first."""
    frames: tuple[StackFrame, ...] = ()
    """From the outermost to where it was raised; of many the first and last."""


class StepResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one step. Exactly one of exit_code and signal is set once it has run."""

    exit_code: int | None = None
    signal: int | None = None
    wall_time: float = 0.0
    cpu_time: float = 0.0
    """Seconds, of the whole process tree."""
    peak_memory: int = 0
    """Bytes, of the whole process tree where a cgroup measures it, else of sampled RSS."""
    processes: int = 0
    """The most processes seen at once; 0 where nothing counts them."""
    written: int = 0
    """Bytes that its processes wrote, wherever to; 0 where nothing counts them."""
    limit: str | None = None
    """The name of the limit that was hit, a field of Limits."""
    stdout: Content = EMPTY
    stderr: Content = EMPTY
    stdout_truncated: bool = False
    stderr_truncated: bool = False
    cached: bool = False
    """The executor had run the same compile step before. What stands here is of that run."""
    raised: Raised | None = None
    """The exception that ended it, where it is a Python program that tells."""


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """The first thing that a check found wrong in an output."""

    check: str
    """The type of the check."""
    message: str
    """One whole sentence for people, with the place and what was expected."""
    where: str = ""
    """A line, a word, a path in JSON; empty where it is of the whole."""
    expected: str | None = None
    """The right value at that place, if it can be said; cut short."""
    found: str | None = None
    """The value at that place."""


class CaseResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one case, in the order of the spec's."""

    verdict: Verdict
    exit_code: int | None = None
    signal: int | None = None
    limit: str | None = None
    wall_time: float = 0.0
    cpu_time: float = 0.0
    peak_memory: int = 0
    stdout: tuple[int, int] = (0, 0)
    """The beginning and the end of its output in that of the execute step."""
    stderr: tuple[int, int] = (0, 0)
    finding: Finding | None = None
    share: float = 1.0
    """The part of its points that a right output gets, from 0 to 1, as a checker program has it."""
    place: int | None = None
    """Its place among the spec's, from 0. None: the same as in this list."""


class ManyCases(msgspec.Struct, frozen=True, kw_only=True):
    """The results of so many cases that a task's document does not hold them."""

    ran: int
    """The number of those that were run."""
    right: int
    """The number of those with the verdict ok."""
    verdicts: Digest
    """The SHA-256 of all verdicts: where two results agree, it is the same."""
    file: Content
    """All results in their order, as a msgpack list of ``CaseResult``."""


class Result(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=True):
    """An executor's report of a replica that the box ran to a verdict."""

    verdict: Verdict
    compile: StepResult | None = None
    execute: StepResult | None = None
    kept: Mapping[str, Content] = {}
    """Kept output files by path, always relative, never with ``..``."""
    kept_dropped: tuple[str, ...] = ()
    """Paths that matched ``outputs`` but were over the caps or not regular files."""
    finding: Finding | None = None
    """The reason for the verdict wrong_answer or format_error; of several cases, of the first that failed."""
    cases: tuple[CaseResult, ...] = ()
    """Those that were run. The execute step has their outputs and times together."""
    many: ManyCases | None = None
    """All cases, where there are too many for ``cases``. Then that has only some, the failed ones first."""
    points: float | None = None
    """The points that were made, where the tests lie apart (``Spec.tests``)."""
    fetch_time: float = 0.0
    """Seconds that went by on the executor before the first program: for the box and its files."""

    def contents(self) -> list[Content]:
        found: list[Content] = []
        for step in (self.compile, self.execute):
            if step:
                found += step.stdout, step.stderr
        found += self.kept.values()
        return [*found, self.many.file] if self.many else found


class Failure(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor's report of a replica that it could not run."""

    error_class: ErrorClass
    message: str
    """For a person: what failed and what to do about it."""
    started: bool = False
    """True if a program of the task had begun to run."""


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
