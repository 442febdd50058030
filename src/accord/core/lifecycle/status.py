"""All that is derived from a task's document: status, reason of a failure, summary, index.

A store keeps ``index_of`` beside the document, and nothing has a status of its own. *Dead letters* are
tasks that failed, or whose program used up its attempts. They are grouped by what they failed by, so that a
thousand tasks that met with one fault are one line.
"""

from __future__ import annotations

import enum
import hashlib
import re
from collections.abc import Mapping

import msgspec

from accord.core.grading.cases import points_of
from accord.core.grading.redaction import disclosed
from accord.core.model.dependencies import holders
from accord.core.model.errors import InvalidTransition
from accord.core.model.failures import FAULTS, FailureKind, cause_text, failure_of
from accord.core.model.ids import BatchId, ExecutorName, ProblemName, TaskId, UserName
from accord.core.model.replica import JudgingState, Outcome, Phase, Replica, ReplicaState, Stage
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.task import End, ErrorMask, Scalar, Task
from accord.core.model.user import AUDITOR
from accord.core.scheduling.matching import next_class, queue_key


class Status(enum.StrEnum):
    """The status that a user sees. The last seven are final."""

    PENDING = "pending"
    COMPILING = "compiling"
    RUNNING = "running"
    VALIDATING = "validating"
    RETRYING = "retrying"
    CANCELLING = "cancelling"
    SUCCESS = "success"
    COMPILE_FAILED = "compile_failed"
    RUN_FAILED = "run_failed"
    WRONG_ANSWER = "wrong_answer"
    FORMAT_ERROR = "format_error"
    FAILED = "failed"
    CANCELLED = "cancelled"

    @property
    def done(self) -> bool:
        return self not in OPEN


OPEN = frozenset(
    {
        Status.PENDING,
        Status.COMPILING,
        Status.RUNNING,
        Status.VALIDATING,
        Status.RETRYING,
        Status.CANCELLING,
    }
)


class Reason(enum.StrEnum):
    """The reason why a task with the status failed has no result."""

    TOO_MANY_ERRORS = "too_many_errors"
    TOO_MANY_LOST = "too_many_lost"
    TOO_MANY_REPLICAS = "too_many_replicas"
    NO_CONSENSUS = "no_consensus"
    UNSENDABLE = "unsendable"
    DEADLINE = "deadline"
    BAD_INPUT = "bad_input"
    DEPENDENCY_FAILED = "dependency_failed"


# -- lists -------------------------------------------------------------------------------


TOTAL_CEILING = 10_000
"""Totals are exact up to here; beyond it a list says "more"."""


class Query(msgspec.Struct, frozen=True, kw_only=True):
    """The conditions of a list of tasks. All hold together; None means any."""

    user: UserName | None = None
    batch: BatchId | None = None
    """The batch in which they count."""
    problem: ProblemName | None = None
    """The problem to which they were submitted."""
    status: tuple[Status, ...] = ()
    labels: Mapping[str, str] = {}
    since: float | None = None
    """add_time at or after, seconds since the epoch."""
    until: float | None = None
    """add_time before."""
    dead: str | None = None
    """The group of dead letters in which they are."""
    text: str = ""
    """A part of the name, or the beginning of the id, in any case."""
    limit: int = 50
    cursor: str | None = None
    """The id after which the page begins, as the page before it gave."""
    oldest_first: bool = False
    slowest_first: bool = False
    """By wall time, longest first. For one batch, and for one page without a cursor."""


class Summary(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A task as a list shows it: small, whatever the task holds."""

    id: TaskId
    user: UserName
    name: str
    labels: Mapping[str, str]
    priority: int
    status: Status
    reason: Reason | None = None
    verdict: Verdict | None = None
    language: str | None = None
    add_time: float
    start_time: float | None = None
    done_time: float | None = None
    wall_time: float | None = None
    cpu_time: float | None = None
    peak_memory: int | None = None
    attempts: int = 0
    executor: ExecutorName | None = None
    batch: BatchId | None = None
    parameters: Mapping[str, Scalar] = {}
    """Long texts are cut short; the task has them whole."""
    dead: str | None = None
    """Of a dead letter: its group."""
    why: str = ""
    """Of a dead letter: what it failed by."""
    problem: ProblemName | None = None
    problem_version: int | None = None
    score: float | None = None
    """The points that its tests or cases made. None until there is a verdict."""


class Page(msgspec.Struct, frozen=True, kw_only=True):
    """One page of a list."""

    items: tuple[Summary, ...]
    total: int
    """The number of all that match, counted no further than TOTAL_CEILING."""
    more_than_total: bool = False
    """True if counting stopped at the ceiling."""
    next: str | None = None
    """The cursor of the next page, None on the last."""


# -- what a task looks like --------------------------------------------------------------


PARAMETERS = 1024
"""Characters of the texts among a task's parameters that a summary shows together."""
_FAILED: tuple[tuple[int, Reason], ...] = (
    (ErrorMask.BAD_INPUT, Reason.BAD_INPUT),
    (ErrorMask.COULDNT_SEND, Reason.UNSENDABLE),
    (ErrorMask.TOO_MANY_LOST, Reason.TOO_MANY_LOST),
    (ErrorMask.TOO_MANY_ERRORS, Reason.TOO_MANY_ERRORS),
    (ErrorMask.TOO_MANY_SUCCESSES, Reason.NO_CONSENSUS),
    (ErrorMask.TOO_MANY_REPLICAS, Reason.TOO_MANY_REPLICAS),
    (ErrorMask.NO_CANONICAL, Reason.NO_CONSENSUS),
    (ErrorMask.DEADLINE, Reason.DEADLINE),
    (ErrorMask.DEPENDENCY, Reason.DEPENDENCY_FAILED),
)
"""If several hold at once, the first is told: what can be repaired before what merely ran out."""

_VERDICTS = {
    Verdict.OK: Status.SUCCESS,
    Verdict.COMPILE_ERROR: Status.COMPILE_FAILED,
    Verdict.WRONG_ANSWER: Status.WRONG_ANSWER,
    Verdict.FORMAT_ERROR: Status.FORMAT_ERROR,
}

_PHASES = {
    Phase.FETCHING: Status.RUNNING,
    Phase.COMPILING: Status.COMPILING,
    Phase.RUNNING: Status.RUNNING,
    Phase.JUDGING: Status.VALIDATING,
}

_CANCELLED = int(ErrorMask.CANCELLED)
_IN_PROGRESS = ReplicaState.IN_PROGRESS


def status_of(task: Task, phases: Mapping[int, Phase] | None = None) -> Status:
    """Return the status; ``phases`` are what the replicas in progress are at, where that is known."""
    if task.canonical is not None:
        return _status_of_result(_canonical(task))
    if task.error_mask & _CANCELLED:
        return Status.CANCELLING if _boxed(task) else Status.CANCELLED
    if task.error_mask:
        return Status.FAILED
    return _open_status(task, phases or {})


def done(task: Task) -> bool:
    if task.canonical is not None:
        return True
    if task.error_mask & _CANCELLED:
        return not _boxed(task)
    return task.error_mask != 0


def reason_of(task: Task) -> Reason | None:
    """Return the reason why the task failed, if its status is failed."""
    mask = task.error_mask
    if not mask or mask & _CANCELLED or task.canonical is not None:
        return None
    return next((reason for bit, reason in _FAILED if mask & bit), None)


def result_of(task: Task) -> Result | None:
    """Return the task's result: the canonical one. What other replicas brought is theirs alone."""
    return _canonical(task).result if task.canonical is not None else None


def end_of(task: Task) -> End:
    """Return the end of a task that is done, for those that wait for it."""
    task = disclosed(task)
    status, result = status_of(task), result_of(task)
    failed = "" if status is Status.SUCCESS else status.replace("_", " ")
    return End(id=task.id, failed=failed, files=result.kept if result else {})


def shown_replica(task: Task) -> Replica | None:
    """Return the replica that a reader is told of: the canonical one, else the latest with news, or None."""
    if task.canonical is not None:
        return _canonical(task)
    with_result = faulty = None
    for replica in reversed(task.replicas):
        if replica.state is _IN_PROGRESS:
            return replica
        with_result = with_result or (replica if replica.result else None)
        faulty = faulty or (replica if replica.outcome in FAULTS else None)
    return with_result or faulty


def shown_step(result: Result) -> StepResult | None:
    """Return the step that a summary measures: the execute step, or the compile step that ended it."""
    return result.execute or result.compile


def summary_of(task: Task, phases: Mapping[int, Phase] | None = None) -> Summary:
    task = disclosed(task)
    shown = shown_replica(task)
    result = shown.result if shown and task.canonical is not None else None
    step = shown_step(result) if result else None
    tests = task.spec.tests if task.spec.tests and task.spec.tests.problem else None
    return Summary(
        id=task.id,
        user=task.user,
        name=task.name,
        labels=task.labels,
        priority=task.priority,
        status=status_of(task, phases),
        reason=reason_of(task),
        verdict=result.verdict if result else None,
        language=task.spec.language,
        add_time=task.add_time,
        start_time=task.start_time,
        done_time=task.done_time,
        wall_time=step.wall_time if step else None,
        cpu_time=step.cpu_time if step else None,
        peak_memory=step.peak_memory if step else None,
        attempts=len([r for r in task.replicas if r.sent_time is not None]),
        executor=shown.executor if shown else None,
        batch=task.batch,
        parameters=task.parameters and _brief(task.parameters),
        problem=ProblemName(tests.problem) if tests else None,
        problem_version=tests.version if tests else None,
        score=_score(task, result) if result else None,
    )


def _score(task: Task, result: Result) -> float | None:
    if task.spec.tests:
        return result.points
    return sum(points_of(task.spec, result)) if task.spec.cases else None


def _brief(parameters: Mapping[str, Scalar]) -> Mapping[str, Scalar]:
    """Return the parameters, long texts cut short, so that a page of a list stays within a frame."""
    texts = [value for value in parameters.values() if isinstance(value, str)]
    if sum(map(len, texts)) <= PARAMETERS:
        return parameters
    most = PARAMETERS // len(texts)
    return {
        name: f"{value[: most - 1]}…" if isinstance(value, str) and len(value) > most else value
        for name, value in parameters.items()
    }


def _boxed(task: Task) -> bool:
    """Return whether something of it may be in a box: a replica, or a judging run."""
    judged = task.judging is not None and task.judging.state is JudgingState.IN_PROGRESS
    return judged or any(r.state is ReplicaState.IN_PROGRESS for r in task.replicas)


def _canonical(task: Task) -> Replica:
    for replica in task.replicas:
        if replica.number == task.canonical:
            return replica
    raise InvalidTransition("The canonical replica is missing.", number=task.canonical)


def _status_of_result(canonical: Replica) -> Status:
    result = canonical.result
    if result is None:
        raise InvalidTransition("The canonical replica has no result.", number=canonical.number)
    status = _VERDICTS.get(result.verdict)
    if status is not None:
        return status
    in_compile_step = result.compile is not None and result.execute is None
    return Status.COMPILE_FAILED if in_compile_step else Status.RUN_FAILED


def _open_status(task: Task, phases: Mapping[int, Phase]) -> Status:
    running = [r for r in task.replicas if r.state is _IN_PROGRESS]
    if running and not phases:
        return Status.RUNNING
    if running:
        return _PHASES[max((phases.get(r.number, Phase.FETCHING) for r in running), key=_ORDER)]
    if task.need_validate:
        return Status.VALIDATING
    faulty = any(r.outcome in FAULTS for r in task.replicas)
    return Status.RETRYING if faulty else Status.PENDING


_ORDER = list(Phase).index


# -- dead letters ------------------------------------------------------------------------


LONGEST = 300
"""Characters of why that a list shows."""
_VARIES = re.compile(r"0x[0-9a-f]+|\d+|'[^']*'|\"[^\"]*\"")
"""The parts that differ between messages of one fault: numbers, addresses, quoted words."""


class Group(msgspec.Struct, frozen=True, kw_only=True):
    """Dead letters that failed alike."""

    name: str
    """``class:code:fingerprint``; stable."""
    number: int
    latest: Summary


class Groups(msgspec.Struct, frozen=True, kw_only=True):
    """The largest first."""

    all: tuple[Group, ...] = ()


def letter_of(task: Task) -> tuple[str, str] | None:
    """Return the group of a dead letter, and why it is one; None for any other task."""
    task = disclosed(task)
    if not done(task) or task.replayed_by or task.retried_by or task.user == AUDITOR:
        return None
    reason, replica = reason_of(task), shown_replica(task)
    known = failure_of(task.spec, replica) if replica else None
    if reason is None and (known is None or not _was_retried(task)):
        return None
    if known is None or replica is None:
        return f"failed:{reason}:{_hashed(str(reason))}", str(reason).replace("_", " ")
    why = error_of(known, replica)
    name = f"{known.fails_as}:{known.code}:{_hashed(_place(known, replica, why))}"
    return name, why[:LONGEST]


def _was_retried(task: Task) -> bool:
    return task.canonical is not None and any(r.outcome is Outcome.RETRIED for r in task.replicas)


def error_of(known: FailureKind, replica: Replica) -> str:
    """Return what a replica failed by, such as the message of an exception."""
    if replica.result:
        return cause_text(known, replica.result)
    return replica.message or known.meaning


def _place(known: FailureKind, replica: Replica, why: str) -> str:
    """Return the place of a failure: the type and innermost call, else the message's fixed part."""
    step = replica.result.execute if replica.result else None
    if step is not None and step.raised is not None:
        frames = step.raised.frames
        own = next((f for f in reversed(frames) if "/lib/python" not in f.file), None)
        at = f"{own.file.rpartition('/')[2]}:{own.function}:{own.line}" if own else ""
        return f"{step.raised.type} {at}"
    return f"{known.code} {_VARIES.sub('#', why)}"


def _hashed(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "replace")).hexdigest()[:8]


def summary_with_letter(task: Task) -> Summary:
    summary = summary_of(task)
    first_try = task.canonical is not None and len(task.replicas) == 1
    letter = None if first_try or summary.status in OPEN else letter_of(task)
    return msgspec.structs.replace(summary, dead=letter[0], why=letter[1]) if letter else summary


# -- what a store finds a task by --------------------------------------------------------


BOUND = 1000


class Index(msgspec.Struct, frozen=True, kw_only=True):
    """Derived from the document at every write."""

    ready: str | None
    """The queue of what can be sent at once, a judging run or a replica; else None."""
    priority: int
    """The task's, and what the replica that can be sent adds to it (T11); within ``BOUND``."""
    held_by: tuple[ExecutorName, ...]
    """Executors with a replica or a judging run in progress, and what ``dependencies.holders`` names."""
    transition_time: float
    assimilate: bool
    status: Status
    batch: BatchId | None
    """The batch in which it counts: none once another task has taken its place there."""
    summary: Summary


def index_of(task: Task) -> Index:
    needs = next_class(task)
    bump = max([r.priority for r in task.replicas if r.sendable], default=0) if needs else 0
    priority = max(-BOUND, min(BOUND, task.priority + bump))
    held = {r.executor for r in task.replicas if r.state is _IN_PROGRESS and r.executor}
    if task.judging and task.judging.state is JudgingState.IN_PROGRESS and task.judging.executor:
        held.add(task.judging.executor)
    summary = summary_with_letter(task)
    held |= holders(task, done=summary.status.done)
    return Index(
        ready=queue_key(needs, task.user, priority) if needs else None,
        priority=priority,
        held_by=tuple(sorted(held)),
        transition_time=task.transition_time,
        assimilate=task.assimilate_state is Stage.READY,
        status=summary.status,
        batch=None if task.retried_by else task.batch,
        summary=summary,
    )
