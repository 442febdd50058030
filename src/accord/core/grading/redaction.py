"""Redact a submission to a problem, so that it does not reveal hidden test cases.

A program could leak its input by printing it, raising it, or using a byte of it as its exit code. Every
view of a task therefore goes through ``redact_hidden_cases``. Only the problem's author and administrators
see the original.

The submitter's view is built from the fields that may be shown, so a new field is withheld until it is
listed here. A test fails for a field that is classified neither as shown nor as withheld.

A small side channel remains: each test case's verdict, time and memory still depend on its input.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

from accord.core.grading.cases import deciding_case_index, spec_index_of
from accord.core.grading.checker_protocols import CHECKER_FAILED_CHECK
from accord.core.grading.function_tests import UNSUPPORTED_CHECK
from accord.core.model.ids import UserName
from accord.core.model.limits import MIB
from accord.core.model.replica import ComparisonRun, Replica
from accord.core.model.result import (
    EMPTY_CONTENT,
    CaseResult,
    Feedback,
    Result,
    SpilledCases,
    StepResult,
    TestIsolation,
    encode_cases,
)
from accord.core.model.spec import CaseAccess
from accord.core.model.task import NewTask, Task

SHOW_DIFFERENCES = "differences"
SHOW_TESTS = "tests"
SHOW_SCORE = "score"
"""The ``SHOW_`` values say how much of a result submitters see. They are ordered from most to least."""
_PUBLIC_REASON = "The test runs in the program's process. The problem's teachers can see why."
_UNSUPPORTED_FEEDBACK = Feedback(
    check=UNSUPPORTED_CHECK,
    message="A hidden test cannot judge this program. Return plain data, such as lists and numbers, and "
    "leave the arguments unchanged, or ask your teacher.",
)

SHOWN_FIELDS: Mapping[type[msgspec.Struct], tuple[str, ...]] = {
    Task: (
        "id",
        "user",
        "add_time",
        "name",
        "batch",
        "parameters",
        "reduces",
        "retried_by",
        "replayed_by",
        "labels",
        "priority",
        "key",
        "retry_of",
        "explicit",
        "courses",
        "audited_user",
        "pool",
        "version",
        "start_time",
        "done_time",
        "error_mask",
        "canonical",
        "need_validate",
        "assimilate_state",
        "file_delete_state",
        "transition_time",
        "cancel_requested_at",
        "target_replicas",
        "quorum",
        "hr_class",
        "excluded_executors",
        "disputed_by",
        "compared_by",
        "dependency_outcomes",
        "has_dependents",
    ),
    Replica: (
        "number",
        "state",
        "not_before",
        "ready_time",
        "priority",
        "memory",
        "handbacks",
        "handed_back_by",
        "executor",
        "owner",
        "volunteer",
        "registration",
        "sent_time",
        "report_deadline",
        "transfer_delay",
        "received_time",
        "over_time",
        "outcome",
        "error_class",
        "started",
        "alone",
        "executor_died",
        "killed_at",
        "validity",
        "file_delete_state",
    ),
    ComparisonRun: (
        "number",
        "candidates",
        "state",
        "ready_time",
        "attempts",
        "not_before",
        "executor",
        "registration",
        "sent_time",
        "deadline",
        "transfer_delay",
        "result",
        "failed_on",
        "failed_at",
    ),
    # The compile step ends before any test case is run.
    Result: ("verdict", "compile", "score_visibility", "fetch_time", "toolchain", "isolation"),
    StepResult: ("limit", "stdout_truncated", "stderr_truncated", "cached"),
    CaseResult: ("verdict", "limit", "index", "runs"),
    SpilledCases: ("ran", "passed", "verdicts"),
    TestIsolation: ("isolated",),
}
"""The fields that a submitter sees as they are, even if they describe hidden test cases."""

S = TypeVar("S", bound=msgspec.Struct)
replace = msgspec.structs.replace


def _show(value: S, **redacted: Any) -> S:
    """Return a struct with the shown fields of ``value``, and ``redacted``. The others have defaults."""
    shown = {name: getattr(value, name) for name in SHOWN_FIELDS[type(value)]}
    return type(value)(**shown, **redacted)


def is_problem_author(user: UserName, task: Task | NewTask) -> bool:
    """Return whether this user created the problem that the task was submitted to."""
    return task.spec.problem is not None and task.spec.problem.access.owner == user


def redact_hidden_cases(task: Task) -> Task:
    """Return the task as its submitter may see it. A task without hidden test cases is returned unchanged."""
    problem = task.spec.problem
    case_pack = task.spec.case_pack
    if problem is None or case_pack is None or case_pack.content == EMPTY_CONTENT:
        return task
    spec = replace(
        task.spec,
        case_pack=replace(case_pack, content=EMPTY_CONTENT),
        problem=replace(problem, autograder_metadata=problem.autograder_metadata and EMPTY_CONTENT),
    )
    return _show(
        task,
        spec=spec,
        replicas=tuple(_redact_replica(replica, problem.access) for replica in task.replicas),
        comparison=task.comparison and _show(task.comparison),
    )


def redact_without_cases(task: Task) -> Task:
    """Return the task as its submitter may see it, for callers that do not show individual test cases.

    The results of hidden test cases are dropped, and are not decoded unless the problem has samples.
    """
    if task.spec.problem is None or task.spec.problem.access.samples:
        return redact_hidden_cases(task)
    replicas = tuple(
        replace(replica, result=replace(replica.result, encoded_cases=None))
        if replica.result
        else replica
        for replica in task.replicas
    )
    return redact_hidden_cases(replace(task, replicas=replicas))


def redact_measurements(step: StepResult) -> StepResult:
    """Return the step that ran hidden test cases with nothing but its rounded times and memory."""
    return _redact_step(step, (), decided_by_sample=False)


def _redact_replica(replica: Replica, access: CaseAccess) -> Replica:
    """Redact the result and drop the replica's message, because a checker's error may quote what it read."""
    result = replica.result and _redact_result(replica.result, access)
    return _show(replica, credit=_round_time(replica.credit), result=result)


def _redact_result(result: Result, access: CaseAccess) -> Result:
    cases = [
        replace(
            case, index=spec_index_of(result.cases, n), feedback=_public_feedback(case.feedback)
        )
        for n, case in enumerate(result.cases)
    ]
    samples = tuple(case for case in cases if (case.index or 0) < access.samples)
    deciding = deciding_case_index(cases, result.verdict)
    decided_by_sample = deciding is not None and cases[deciding] in samples
    show_feedback = decided_by_sample or access.show == SHOW_DIFFERENCES
    hidden = [
        _redact_case(case) for case in cases if case not in samples and access.show != SHOW_SCORE
    ]
    return _show(
        result,
        execute=result.execute
        and _redact_step(result.execute, samples, decided_by_sample=decided_by_sample),
        points=result.points if result.score_visibility == "visible" else None,
        feedback=_public_feedback(result.feedback)
        if show_feedback
        else _hidden_feedback(result.test_isolation),
        test_isolation=_redact_isolation(result.test_isolation),
        encoded_cases=encode_cases((*samples, *hidden)),
        spilled_cases=_show(result.spilled_cases, file=EMPTY_CONTENT)
        if result.spilled_cases and access.show != SHOW_SCORE
        else None,
    )


def _public_feedback(feedback: Feedback | None) -> Feedback | None:
    """Return the feedback, unless it describes a failure of the checker."""
    return None if feedback is None or feedback.check == CHECKER_FAILED_CHECK else feedback


def _redact_step(
    step: StepResult, samples: tuple[CaseResult, ...], *, decided_by_sample: bool
) -> StepResult:
    """Redact the step that ran the test cases.

    Output is kept only if all of it came from the samples, which run first. The exit code, signal and
    exception are kept only if a sample decided the verdict.
    """
    stdout_end = max((case.stdout[1] for case in samples), default=0)
    stderr_end = max((case.stderr[1] for case in samples), default=0)
    return _show(
        step,
        exit_code=step.exit_code if decided_by_sample else None,
        signal=step.signal if decided_by_sample else None,
        exception=step.exception if decided_by_sample else None,
        wall_time=_round_time(step.wall_time),
        cpu_time=_round_time(step.cpu_time),
        peak_memory=_round_up_to_mib(step.peak_memory),
        stdout=step.stdout if step.stdout.size <= stdout_end else EMPTY_CONTENT,
        stderr=step.stderr if step.stderr.size <= stderr_end else EMPTY_CONTENT,
    )


def _redact_case(case: CaseResult) -> CaseResult:
    return _show(
        case,
        wall_time=_round_time(case.wall_time),
        cpu_time=_round_time(case.cpu_time),
        peak_memory=_round_up_to_mib(case.peak_memory),
        feedback=_hidden_feedback(case.test_isolation),
        test_isolation=_redact_isolation(case.test_isolation),
    )


def _redact_isolation(isolation: TestIsolation | None) -> TestIsolation | None:
    """Redact the report on a test that calls the program's functions.

    Keep only whether the test ran in its own sandbox, and whether any test case needed something
    that this isolation does not support.

    The reason may quote the test, and an exact count could encode a hidden input.
    """
    if isolation is None:
        return None
    return _show(
        isolation,
        reason="" if isolation.isolated else _PUBLIC_REASON,
        unsupported=min(isolation.unsupported, 1),
    )


def _hidden_feedback(isolation: TestIsolation | None) -> Feedback | None:
    """Return fixed feedback if a hidden test needed something that test isolation does not support.

    The real feedback is withheld, because the program can influence its text.
    """
    return _UNSUPPORTED_FEEDBACK if isolation and isolation.unsupported else None


def _round_time(seconds: float) -> float:
    """Round a time to 10 ms, because a program could encode data in a precise time."""
    return round(seconds, 2)


def _round_up_to_mib(size: int) -> int:
    """Round a size up to whole MiB, because a program could encode data in a precise memory peak."""
    return (size + MIB - 1) // MIB * MIB


def has_hidden_cases(task: Task) -> bool:
    """Return whether the task's test cases belong to a problem."""
    return task.spec.problem is not None
