"""Everything that is derived from a task document: status, failure reason, summary and index entry.

The status is never stored on its own; the store keeps ``index_of`` next to the document. Dead letters are
grouped by cause, so a thousand tasks with the same fault are listed as one line.

Rule numbers such as T11 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

import enum
import hashlib
import re
from collections.abc import Mapping

import msgspec

from accord.core.grading.cases import points_per_case
from accord.core.grading.redaction import (
    compute_charge_offset,
    is_redacted,
    redact_measurements,
    redact_without_cases,
    withholds_measurements,
)
from accord.core.model.dependencies import dependency_holders
from accord.core.model.errors import InvalidTransition
from accord.core.model.failures import FailureKind, classify_replica, describe_failure
from accord.core.model.ids import (
    BatchId,
    ExecutorName,
    ProblemName,
    TaskId,
    UserName,
    id_prefix_at,
    index_and_attempt,
)
from accord.core.model.parameters import format_value
from accord.core.model.replica import ComparisonState, Outcome, Phase, Replica, ReplicaState, Stage
from accord.core.model.reruns import (
    find_survived_loss,
    list_loss_holders,
    loss_holder,
    rerun_holder,
)
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.retries import FAILED_OUTCOMES
from accord.core.model.task import DependencyOutcome, ErrorMask, Scalar, Task
from accord.core.model.user import AUDIT_USER
from accord.core.model.volunteers import confirmed_part
from accord.core.scheduling.matching import next_sendable_class, queue_key


class Status(enum.StrEnum):
    """The user-visible status. The last seven are final."""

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
        return self not in OPEN_STATUSES


OPEN_STATUSES = frozenset(
    {
        Status.PENDING,
        Status.COMPILING,
        Status.RUNNING,
        Status.VALIDATING,
        Status.RETRYING,
        Status.CANCELLING,
    }
)


STEP_FAILURE_STATUSES = (Status.COMPILE_FAILED, Status.RUN_FAILED)
"""These say only which step failed, so people are shown the verdict instead."""
FAILING_VERDICTS = tuple(verdict for verdict in Verdict if verdict is not Verdict.OK)
DISPLAY_STATUSES: tuple[str, ...] = (
    *(status for status in Status if not status.done),
    Status.SUCCESS,
    *FAILING_VERDICTS,
    Status.FAILED,
    Status.CANCELLED,
)


def display_status_of(status: str, verdict: str | None) -> str:
    """Return the name by which pages and messages call a task's state.

    >>> display_status_of("run_failed", "time_limit"), display_status_of("pending", None)
    ('time_limit', 'pending')
    """
    return verdict if verdict and status in STEP_FAILURE_STATUSES else status


class Reason(enum.StrEnum):
    """Why a task with the status ``failed`` has no result."""

    TOO_MANY_ERRORS = "too_many_errors"
    TOO_MANY_LOST = "too_many_lost"
    KILLS_EXECUTORS = "kills_executors"
    TOO_MANY_REPLICAS = "too_many_replicas"
    NO_CONSENSUS = "no_consensus"
    UNSENDABLE = "unsendable"
    DEADLINE = "deadline"
    BAD_INPUT = "bad_input"
    DEPENDENCY_FAILED = "dependency_failed"


# -- lists -------------------------------------------------------------------------------


MAX_EXACT_TOTAL = 10_000
"""The number of matching tasks at which a search stops counting, and reports only that there are more."""


class TaskQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Filters for listing tasks. All must match; None matches anything."""

    user: UserName | None = None
    batch: BatchId | None = None
    """Selects the tasks of this batch. Tasks replaced by a retry are excluded."""
    problem: ProblemName | None = None
    """Selects the submissions to this problem or assignment."""
    status: tuple[str, ...] = ()
    """Selects the tasks that have one of these statuses or verdicts."""
    labels: Mapping[str, str] = {}
    since: float | None = None
    """Selects tasks added at or after this time, in seconds since the epoch."""
    until: float | None = None
    """Selects tasks added before this time, in seconds since the epoch."""
    dead_letter_group: str | None = None
    """The name of a dead letter group."""
    ran_again: bool = False
    """True selects only the tasks that ran again after a machine was lost."""
    lost_with: str | None = None
    """Selects the tasks that an executor had when it was lost. The value is from ``name_loss``."""
    search: str = ""
    """A substring of ``search_text_of`` or a prefix of the ID, case-insensitive."""
    limit: int = 50
    cursor: str | None = None
    """The ID after which the page begins, as returned with the previous page."""
    oldest_first: bool = False
    slowest_first: bool = False
    """Sort by wall time, descending. Only for a single batch, and a single page without a cursor."""

    @property
    def holders(self) -> list[ExecutorName]:
        """The markers that a task must have in ``TaskIndex.held_by``, the most selective first."""
        holders = [loss_holder(self.lost_with)] if self.lost_with else []
        if self.ran_again:
            holders.append(rerun_holder(self.batch))
        return holders


class TaskSummary(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A task as shown in lists. It stays small however large the task is."""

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
    """The task's parameters in its batch. Long strings are truncated. The task itself has the full
    values.
    """
    dead_letter_group: str | None = None
    """For a dead letter, the name of its group."""
    failure_message: str = ""
    """For a dead letter, the cause of the failure."""
    problem: ProblemName | None = None
    problem_version: int | None = None
    score: float | None = None
    """The points earned on the test cases. None until there is a verdict."""
    assignment: str | None = None
    edited: tuple[str, ...] = ()
    """As in ``Task``."""

    @property
    def display_status(self) -> str:
        return display_status_of(self.status, self.verdict)

    @property
    def submitted_to(self) -> ProblemName | None:
        """The assignment that the task was submitted to, or the problem if there is no assignment.

        Stores index a submission by it.
        """
        return ProblemName(self.assignment) if self.assignment else self.problem


class TaskPage(msgspec.Struct, frozen=True, kw_only=True):
    """One page of task summaries."""

    items: tuple[TaskSummary, ...]
    total: int
    """The number of matching tasks, counted up to 10,000."""
    total_is_lower_bound: bool = False
    """True if counting stopped at 10,000 or ran out of time, so that more tasks may match."""
    next: str | None = None
    """The cursor of the next page, or None on the last page.

    A search that runs out of time returns a short or empty page, and the cursor at which to continue.
    """

    @property
    def remaining(self) -> int:
        """How many tasks match beyond this first page. At least 1 if the search has not ended."""
        return max(self.total - len(self.items), int(self.next is not None))


# -- status and summary ------------------------------------------------------------------


MAX_SUMMARY_PARAMETER_CHARS = 1024
"""The maximum total length of the string parameters in a task's summary."""
_REASONS_BY_PRECEDENCE: tuple[tuple[int, Reason], ...] = (
    (ErrorMask.BAD_INPUT, Reason.BAD_INPUT),
    (ErrorMask.KILLS_EXECUTORS, Reason.KILLS_EXECUTORS),
    (ErrorMask.COULDNT_SEND, Reason.UNSENDABLE),
    (ErrorMask.TOO_MANY_LOST, Reason.TOO_MANY_LOST),
    (ErrorMask.TOO_MANY_ERRORS, Reason.TOO_MANY_ERRORS),
    (ErrorMask.TOO_MANY_SUCCESSES, Reason.NO_CONSENSUS),
    (ErrorMask.TOO_MANY_REPLICAS, Reason.TOO_MANY_REPLICAS),
    (ErrorMask.NO_CANONICAL, Reason.NO_CONSENSUS),
    (ErrorMask.DEADLINE, Reason.DEADLINE),
    (ErrorMask.DEPENDENCY, Reason.DEPENDENCY_FAILED),
)
"""The failure reason for each bit of the error mask. If several apply, the first is reported.
Fixable causes come before exhausted limits.
"""

_STATUS_BY_VERDICT = {
    Verdict.OK: Status.SUCCESS,
    Verdict.COMPILE_ERROR: Status.COMPILE_FAILED,
    Verdict.WRONG_ANSWER: Status.WRONG_ANSWER,
    Verdict.FORMAT_ERROR: Status.FORMAT_ERROR,
}

_STATUS_BY_PHASE = {
    Phase.FETCHING: Status.RUNNING,
    Phase.COMPILING: Status.COMPILING,
    Phase.RUNNING: Status.RUNNING,
    Phase.CHECKING: Status.VALIDATING,
    Phase.UPLOADING: Status.RUNNING,
}

_CANCELLED = int(ErrorMask.CANCELLED)
_IN_PROGRESS = ReplicaState.IN_PROGRESS


def status_of(task: Task, phases: Mapping[int, Phase] | None = None) -> Status:
    """Return the task's status. ``phases`` maps replica numbers to their current phase, if known."""
    if task.canonical is not None:
        return _status_of_canonical(_canonical_replica(task))
    if task.error_mask & _CANCELLED:
        return Status.CANCELLING if _may_be_running(task) else Status.CANCELLED
    if task.error_mask:
        return Status.FAILED
    return _open_status(task, phases or {})


def is_done(task: Task) -> bool:
    """Return whether the status is final. A cancelled task is done once its sandboxes are empty."""
    if task.canonical is not None:
        return True
    if task.error_mask & _CANCELLED:
        return not _may_be_running(task)
    return task.error_mask != 0


def reason_of(task: Task) -> Reason | None:
    """Return why the task failed, or None if its status is not ``failed``."""
    mask = task.error_mask
    if not mask or mask & _CANCELLED or task.canonical is not None:
        return None
    return next((reason for bit, reason in _REASONS_BY_PRECEDENCE if mask & bit), None)


def result_of(task: Task) -> Result | None:
    """Return the result of the canonical replica, or None if there is none yet.

    If the task may run on volunteers' machines, files and messages are left out unless a machine of
    another owner reported the same ones.
    """
    if task.canonical is None:
        return None
    return confirmed_part(task, _canonical_replica(task)).result


def dependency_outcome_of(task: Task) -> DependencyOutcome:
    """Return what dependent tasks are told about a finished task."""
    task = redact_without_cases(task)
    status = status_of(task)
    result = result_of(task)
    name = display_status_of(status, result.verdict if result else None)
    failed = "" if status is Status.SUCCESS else name.replace("_", " ")
    return DependencyOutcome(id=task.id, failed=failed, files=result.output_files if result else {})


def displayed_replica(task: Task) -> Replica | None:
    """Return the replica to show to users, or None.

    This is the canonical one, or else the latest that is in progress, has a result or failed, in
    that order. Output from a volunteer's machine is left out unless a machine of another owner
    reported the same.
    """
    replica = _most_relevant_replica(task)
    return confirmed_part(task, replica) if replica and task.spec.public else replica


def _most_relevant_replica(task: Task) -> Replica | None:
    if task.canonical is not None:
        return _canonical_replica(task)
    with_result = None
    faulty = None
    for replica in reversed(task.replicas):
        if replica.state is _IN_PROGRESS:
            return replica
        with_result = with_result or (replica if replica.result else None)
        faulty = faulty or (replica if replica.outcome in FAILED_OUTCOMES else None)
    return with_result or faulty


def displayed_step(result: Result) -> StepResult | None:
    """Return the step whose measurements are shown: the execute step, or the compile step if nothing ran."""
    return result.execute or result.compile


def measured_step(task: Task, result: Result | None) -> StepResult | None:
    """Return ``displayed_step``, or None if there is no result or its measurements were redacted."""
    if result is None or (result.execute and is_redacted(task) and withholds_measurements(task)):
        return None
    return displayed_step(result)


def summary_of(task: Task, phases: Mapping[int, Phase] | None = None) -> TaskSummary:
    """Return the summary that the task's submitter may see. Stores filter, sort and count by it."""
    if task.canonical is not None and withholds_measurements(task):
        task = redact_without_cases(task)
    return summarize_for_staff(task, phases)


def summarize_for_staff(task: Task, phases: Mapping[int, Phase] | None = None) -> TaskSummary:
    """Return a summary with the task's verdict and measurements, even if its submitter gets neither."""
    replica = displayed_replica(task)
    result = replica.result if replica and task.canonical is not None else None
    step = measured_step(task, result)

    problem = task.spec.problem
    if problem and step and result and result.execute:
        step = redact_measurements(step)
    # A trial run on the visible test cases must not be indexed as a submission.
    if problem and problem.is_test_run:
        problem = None

    return TaskSummary(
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
        executor=replica.executor if replica else None,
        batch=task.batch,
        parameters=task.parameters and _truncate_parameters(task.parameters),
        problem=ProblemName(problem.name) if problem else None,
        problem_version=problem.version if problem else None,
        score=_score(task, result) if result and result.score_visibility == "visible" else None,
        assignment=(problem.assignment or None) if problem else None,
        edited=task.edited,
    )


def search_text_of(task: TaskSummary) -> str:
    """Return each name by which a list may show a task, on a line of its own, for a search."""
    names = [task.name]
    if task.parameters:
        names.append(", ".join(f"{k}={format_value(v)}" for k, v in task.parameters.items()))
    if task.batch:
        names.append(f"#{index_and_attempt(task.id)[0]}")
    if task.problem:
        names.append(f"Submission to {task.problem}")
    return "\n".join(names).casefold()


def _score(task: Task, result: Result) -> float | None:
    if task.spec.case_pack:
        return result.points
    return sum(points_per_case(task.spec, result)) if task.spec.cases else None


def _truncate_parameters(parameters: Mapping[str, Scalar]) -> Mapping[str, Scalar]:
    """Truncate long strings, so that a page of summaries fits into one RPC frame."""
    strings = [value for value in parameters.values() if isinstance(value, str)]
    if sum(map(len, strings)) <= MAX_SUMMARY_PARAMETER_CHARS:
        return parameters
    max_chars = MAX_SUMMARY_PARAMETER_CHARS // len(strings)
    return {
        name: f"{value[: max_chars - 1]}…"
        if isinstance(value, str) and len(value) > max_chars
        else value
        for name, value in parameters.items()
    }


def _may_be_running(task: Task) -> bool:
    """Return whether a replica or the comparison run may still be in a sandbox."""
    comparing = task.comparison is not None and task.comparison.state is ComparisonState.IN_PROGRESS
    return comparing or any(r.state is ReplicaState.IN_PROGRESS for r in task.replicas)


def _canonical_replica(task: Task) -> Replica:
    for replica in task.replicas:
        if replica.number == task.canonical:
            return replica
    raise InvalidTransition("The canonical replica is missing.", number=task.canonical)


def _status_of_canonical(canonical: Replica) -> Status:
    result = canonical.result
    if result is None:
        raise InvalidTransition("The canonical replica has no result.", number=canonical.number)
    return status_of_result(result)


def status_of_result(result: Result) -> Status:
    """Return the status of a task whose accepted result this is."""
    status = _STATUS_BY_VERDICT.get(result.verdict)
    if status is not None:
        return status
    in_compile_step = result.compile is not None and result.execute is None
    return Status.COMPILE_FAILED if in_compile_step else Status.RUN_FAILED


GRADED = "graded"
UNGRADED = "ungraded"


def status_of_submission(status: str, score: float | None) -> str:
    """Return a submission's status, from the status and score of its task as the viewer sees them.

    Without a score, a success is only ``graded``, because hidden tests may have failed. A failed run
    without one is ``ungraded``: the autograder gave no result.
    """
    if score is not None:
        return status
    return {Status.SUCCESS.value: GRADED, Status.RUN_FAILED.value: UNGRADED}.get(status, status)


def _open_status(task: Task, phases: Mapping[int, Phase]) -> Status:
    running = [r for r in task.replicas if r.state is _IN_PROGRESS]
    if running and not phases:
        return Status.RUNNING
    if running:
        return _STATUS_BY_PHASE[
            max((phases.get(r.number, Phase.FETCHING) for r in running), key=_PHASE_RANK)
        ]
    if task.need_validate:
        return Status.VALIDATING
    faulty = any(r.outcome in FAILED_OUTCOMES for r in task.replicas)
    return Status.RETRYING if faulty else Status.PENDING


_PHASE_RANK = (
    Phase.FETCHING,
    Phase.COMPILING,
    Phase.RUNNING,
    Phase.UPLOADING,
    Phase.CHECKING,
).index


# -- dead letters ------------------------------------------------------------------------


MAX_CAUSE_CHARS = 300
_VARIABLE_PARTS_PATTERN = re.compile(r"0x[0-9a-f]+|\d+|'[^']*'|\"[^\"]*\"")
"""Matches what differs between messages for the same fault: numbers, addresses and quoted strings."""


class DeadLetterGroup(msgspec.Struct, frozen=True, kw_only=True):
    """Dead letters with the same cause."""

    name: str
    """The group's stable name, in the form ``class:code:fingerprint``."""
    count: int
    latest: TaskSummary


class DeadLetterGroups(msgspec.Struct, frozen=True, kw_only=True):
    """All dead letter groups, largest first."""

    groups: tuple[DeadLetterGroup, ...] = ()


def dead_letter_key(task: Task) -> tuple[str, str] | None:
    """Return a dead letter's group name and cause, or None if the task is not a dead letter."""
    task = redact_without_cases(task)
    if not is_done(task) or task.replayed_by or task.retried_by or task.user == AUDIT_USER:
        return None
    reason = reason_of(task)
    replica = displayed_replica(task)
    failure = classify_replica(task.spec, replica) if replica else None
    if reason is None and (failure is None or not _was_retried(task)):
        return None
    if failure is None or replica is None:
        return f"failed:{reason}:{_short_hash(str(reason))}", str(reason).replace("_", " ")
    cause = failure_message(failure, replica)
    group_name = (
        f"{failure.failure_class}:{failure.code}:"
        f"{_short_hash(_failure_signature(failure, replica, cause))}"
    )
    return group_name, cause[:MAX_CAUSE_CHARS]


def _was_retried(task: Task) -> bool:
    return task.canonical is not None and any(r.outcome is Outcome.RETRIED for r in task.replicas)


def failure_message(failure: FailureKind, replica: Replica) -> str:
    """Return why a replica failed, such as the message of an exception."""
    if replica.result:
        return describe_failure(failure, replica.result)
    return replica.message or failure.description


def _failure_signature(failure: FailureKind, replica: Replica, cause: str) -> str:
    """Return what identifies a fault: the exception type and innermost user frame, or the message's
    constant part.
    """
    step = replica.result.execute if replica.result else None
    if step is not None and step.exception is not None:
        frames = step.exception.frames
        user_frame = next((f for f in reversed(frames) if "/lib/python" not in f.file), None)
        location = (
            f"{user_frame.file.rpartition('/')[2]}:{user_frame.function}:{user_frame.line}"
            if user_frame
            else ""
        )
        return f"{step.exception.type} {location}"
    return f"{failure.code} {_VARIABLE_PARTS_PATTERN.sub('#', cause)}"


def _short_hash(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "replace")).hexdigest()[:8]


def summary_with_dead_letter(task: Task) -> TaskSummary:
    """Return the task's summary, including its dead letter group and cause if it has them."""
    summary = summary_of(task)
    first_try = task.canonical is not None and len(task.replicas) == 1
    dead_letter = None if first_try or summary.status in OPEN_STATUSES else dead_letter_key(task)
    return (
        msgspec.structs.replace(
            summary, dead_letter_group=dead_letter[0], failure_message=dead_letter[1]
        )
        if dead_letter
        else summary
    )


# -- the store's index -------------------------------------------------------------------


MAX_ABS_PRIORITY = 1000


class TaskIndex(msgspec.Struct, frozen=True, kw_only=True):
    """The fields by which the store looks up a task. Derived from the document on every write."""

    ready: str | None
    """The queue key of the comparison run or replica that can be sent now, or None."""
    priority: int
    """The task's priority plus the boost that its next replica gets if it is a retry (rule T11),
    clamped to ``MAX_ABS_PRIORITY``.
    """
    held_by: tuple[ExecutorName, ...]
    """The executors with a replica or comparison run in progress.

    This also holds markers such as ``after:ID``, so that the same index finds the tasks that depend
    on a task, and those that ran again after a machine was lost.
    """
    transition_time: float
    assimilate: bool
    status: Status
    batch: BatchId | None
    """The batch that the task counts toward. None once a retry has replaced it."""
    summary: TaskSummary
    points: float | None
    """The score. It is 0 for a submission that has no verdict, but counts toward its user's limit
    of attempts.
    """
    purge_key: str | None
    """The task's place in the order in which old tasks are deleted, or None if it must stay for now.

    It has three parts, separated by spaces: ``TaskSummary.submitted_to`` or nothing, ``id_prefix_at`` of
    the time when the task ended, and its ID. So the submissions to one assignment can be skipped together.
    """
    charge_offset: int
    """The bytes that the user is charged beyond the document's size. It may be negative."""


def _purge_key(task: Task, summary: TaskSummary) -> str | None:
    is_needed = task.batch or task.has_dependents or task.assimilate_state is not Stage.DONE
    if is_needed or task.done_time is None:
        return None
    return f"{summary.submitted_to or ''} {id_prefix_at(task.done_time)} {task.id}"


def _uses_attempt_without_verdict(task: Task) -> bool:
    """Return whether the task was cancelled after a hidden test case started, or its results disagree.

    Either way, the program may have seen hidden test cases.
    """
    if not task.error_mask or task.done_time is None:
        return False
    if task.error_mask & _CANCELLED:
        return any(r.started for r in task.replicas)
    return sum(r.result is not None for r in task.replicas) > 1


def _indexed_points(task: Task, summary: TaskSummary) -> float | None:
    if not summary.problem:
        return summary.score
    if _uses_attempt_without_verdict(task):
        return 0.0
    result = result_of(task)  # the summary omits a score that is hidden from students
    return result.points if result else None


def ready_queue_of(task: Task) -> str | None:
    """Return the queue key of the comparison run or replica that can be sent now, or None."""
    needs = next_sendable_class(task)
    if not needs:
        return None
    return queue_key(needs, task.user, _boosted_priority(task), in_batches=task.batch is not None)


def _boosted_priority(task: Task) -> int:
    boost = max([r.priority for r in task.replicas if r.sendable], default=0)
    return max(-MAX_ABS_PRIORITY, min(MAX_ABS_PRIORITY, task.priority + boost))


def index_of(task: Task) -> TaskIndex:
    held_by = {r.executor for r in task.replicas if r.state is _IN_PROGRESS and r.executor}
    if (
        task.comparison
        and task.comparison.state is ComparisonState.IN_PROGRESS
        and task.comparison.executor
    ):
        held_by.add(task.comparison.executor)

    summary = summary_with_dead_letter(task)
    held_by |= dependency_holders(task, done=summary.status.done)

    held_by |= list_loss_holders(task)
    batch = None if task.retried_by else task.batch
    if len(task.replicas) > 1 and find_survived_loss(task) is not None:
        held_by |= {rerun_holder(None), rerun_holder(batch)}

    return TaskIndex(
        ready=ready_queue_of(task),
        priority=_boosted_priority(task),
        held_by=tuple(sorted(held_by)),
        transition_time=task.transition_time,
        assimilate=task.assimilate_state is Stage.READY,
        status=summary.status,
        batch=batch,
        summary=summary,
        points=_indexed_points(task, summary),
        purge_key=_purge_key(task, summary),
        charge_offset=compute_charge_offset(task),
    )
