"""Redact a submission to a problem, so that it does not reveal hidden test cases.

A program could leak its input by printing it, raising it, or using a byte of it as its exit code. Every
view of a task therefore goes through ``redact_hidden_cases``. Only the problem's author and administrators
see the original.

The submitter's view is built from the fields that may be shown, so a new field is withheld until it is
listed here. With ``show: score``, the step that ran the test cases is rebuilt from the samples alone. A test
fails unless each field is classified for each mode.

docs/threat-model.md lists what still depends on hidden test cases.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from accord.core.grading.autograder import has_autograder
from accord.core.grading.cases import deciding_case_index, spec_index_of
from accord.core.grading.checker_protocols import CHECKER_FAILED_CHECK
from accord.core.grading.exposure import has_confidential_cases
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
    Verdict,
    encode_cases,
)
from accord.core.model.serialization import encode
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
_SCORE_ONLY_FEEDBACK = Feedback(
    check="hidden",
    message="The hidden tests did not accept this program. This problem does not show whether its output "
    "was wrong, it crashed, or it exceeded a limit.",
)
_CHARGED_RESULT_BYTES = 16 << 10
"""What a result of hidden test cases counts toward a storage quota, apart from its output. The
largest take about three times as much.
"""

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
        "edited",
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
        "is_source_deleted",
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
        "executor_lost",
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
    Result: ("compile", "score_visibility", "fetch_time", "toolchain", "isolation"),
    StepResult: ("cached",),
    CaseResult: ("verdict", "limit", "index", "runs"),
    SpilledCases: ("ran", "passed", "verdicts"),
    TestIsolation: ("isolated",),
}
"""The fields that a submitter sees as they are, even if they describe hidden test cases.

With ``show: score``, they get neither a hidden ``CaseResult`` nor ``SpilledCases``.
"""

replace = msgspec.structs.replace


def _show[S: msgspec.Struct](value: S, **redacted: Any) -> S:
    """Return a struct with the shown fields of ``value``, and ``redacted``. The others have defaults."""
    shown = {name: getattr(value, name) for name in SHOWN_FIELDS[type(value)]}
    return type(value)(**shown, **redacted)


def is_problem_author(user: UserName, task: Task | NewTask) -> bool:
    """Return whether this user created the problem that the task was submitted to."""
    return task.spec.problem is not None and task.spec.problem.access.owner == user


def shows_only_score(task: Task) -> bool:
    """Return whether the submitter may not learn how the program failed a hidden test case.

    This is False for an autograder, which decides that itself.
    """
    problem = task.spec.problem
    if problem is None or problem.access.show != SHOW_SCORE:
        return False
    return has_confidential_cases(task) and not has_autograder(task.spec)


def withholds_measurements(task: Task) -> bool:
    """Return whether the submitter may not see the time and memory of the execute step."""
    return shows_only_score(task) or has_autograder(task.spec)


def is_redacted(task: Task) -> bool:
    """Return whether ``redact_hidden_cases`` has produced this task."""
    pack = task.spec.case_pack
    return has_hidden_cases(task) and pack is not None and pack.content == EMPTY_CONTENT


def redact_hidden_cases(task: Task) -> Task:
    """Return the task as its submitter may see it. A task without hidden test cases is returned unchanged."""
    problem = task.spec.problem
    case_pack = task.spec.case_pack
    if problem is None or case_pack is None or is_redacted(task):
        return task
    spec = replace(
        task.spec,
        case_pack=replace(case_pack, content=EMPTY_CONTENT),
        problem=replace(problem, autograder_metadata=problem.autograder_metadata and EMPTY_CONTENT),
    )
    return _show(
        task,
        spec=spec,
        replicas=tuple(_redact_replica(task, replica, problem.access) for replica in task.replicas),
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


def redact_credit(task: Task, credit: float) -> float:
    """Return a replica's credit as it may be shown and added to totals. It is a multiple of the CPU time."""
    if not has_hidden_cases(task):
        return credit
    return 0.0 if withholds_measurements(task) else _round_time(credit)


def compute_charge_offset(task: Task) -> int:
    """Return the bytes to add to the size of a task's document, to get what its user is charged.

    Users see their storage usage, and a program can choose the size of its result, for example
    through a checker's feedback. So results of hidden test cases have a fixed size here. Their
    output counts in full, because executors keep only that of the compiler and the samples.
    """
    if not has_confidential_cases(task):
        return 0
    results = [replica.result for replica in task.replicas if replica.result]
    steps = [step for result in results for step in (result.compile, result.execute) if step]
    contents = [stream for step in steps for stream in (step.stdout, step.stderr)]
    contents += [file for result in results for file in result.output_files.values()]
    output_bytes = sum(len(content.inline or b"") for content in contents)
    return len(results) * _CHARGED_RESULT_BYTES + output_bytes - len(encode(task.replicas))


def _redact_replica(task: Task, replica: Replica, access: CaseAccess) -> Replica:
    """Redact the result and drop the replica's message, because a checker's error may quote what it read."""
    redact = _keep_score if shows_only_score(task) else _keep_verdicts
    result = replica.result and redact(replica.result, access)
    if result and result.execute and has_autograder(task.spec):
        step = replace(result.execute, wall_time=0.0, cpu_time=0.0, peak_memory=0)
        result = replace(result, execute=step)
    return _show(replica, credit=redact_credit(task, replica.credit), result=result)


def _keep_score(result: Result, access: CaseAccess) -> Result:
    """Return the result with its samples, its points and whether it was accepted.

    A rejected program has the verdict of its first failed sample, or else wrong_answer.
    """
    if result.execute is None:  # it did not compile
        return _show_result(result, verdict=result.verdict)

    samples = tuple(case for case in _index_cases(result) if _is_sample(case, access))
    unsupported = _hidden_feedback(result.test_isolation)
    if result.verdict is Verdict.OK:
        deciding = CaseResult(verdict=Verdict.OK, feedback=unsupported)
    else:
        feedback = unsupported or _SCORE_ONLY_FEEDBACK
        hidden_failure = CaseResult(verdict=Verdict.WRONG_ANSWER, feedback=feedback)
        deciding = next((c for c in samples if c.verdict is not Verdict.OK), hidden_failure)

    step = _show(
        result.execute,
        exit_code=deciding.exit_code,
        signal=deciding.signal,
        limit=deciding.limit,
        # ``Result.cases`` clamps the samples' times to these.
        wall_time=sum((case.wall_time for case in samples), 0.0),
        cpu_time=sum((case.cpu_time for case in samples), 0.0),
        **_select_sample_streams(result.execute, samples),
    )
    return _show_result(
        result,
        verdict=deciding.verdict,
        execute=step,
        feedback=deciding.feedback,
        encoded_cases=encode_cases(samples),
    )


def _keep_verdicts(result: Result, access: CaseAccess) -> Result:
    """Return the result with its samples, and the verdicts and rounded measurements of the others."""
    cases = _index_cases(result)
    samples = tuple(case for case in cases if _is_sample(case, access))
    hidden = [_redact_case(case) for case in cases if not _is_sample(case, access)]
    deciding = deciding_case_index(cases, result.verdict)
    decided_by_sample = deciding is not None and _is_sample(cases[deciding], access)
    show_feedback = decided_by_sample or access.show == SHOW_DIFFERENCES
    return _show_result(
        result,
        verdict=result.verdict,
        execute=result.execute
        and _redact_step(result.execute, samples, decided_by_sample=decided_by_sample),
        feedback=_public_feedback(result.feedback)
        if show_feedback
        else _hidden_feedback(result.test_isolation),
        encoded_cases=encode_cases((*samples, *hidden)),
        spilled_cases=result.spilled_cases and _show(result.spilled_cases, file=EMPTY_CONTENT),
    )


def _show_result(result: Result, **redacted: Any) -> Result:
    """Return what every mode shows of a result, and ``redacted``."""
    return _show(
        result,
        points=result.points if result.score_visibility == "visible" else None,
        test_isolation=_redact_isolation(result.test_isolation),
        **redacted,
    )


def _index_cases(result: Result) -> list[CaseResult]:
    """Return the results of the test cases with their indexes, and without failures of the checker."""
    return [
        replace(
            case, index=spec_index_of(result.cases, n), feedback=_public_feedback(case.feedback)
        )
        for n, case in enumerate(result.cases)
    ]


def _is_sample(case: CaseResult, access: CaseAccess) -> bool:
    return (case.index or 0) < access.samples


def _public_feedback(feedback: Feedback | None) -> Feedback | None:
    """Return the feedback, unless it describes a failure of the checker."""
    return None if feedback is None or feedback.check == CHECKER_FAILED_CHECK else feedback


def _redact_step(
    step: StepResult, samples: tuple[CaseResult, ...], *, decided_by_sample: bool
) -> StepResult:
    """Redact the step that ran the test cases.

    The exit code, signal and exception are kept only if a sample decided the verdict.
    """
    return _show(
        step,
        exit_code=step.exit_code if decided_by_sample else None,
        signal=step.signal if decided_by_sample else None,
        exception=step.exception if decided_by_sample else None,
        wall_time=_round_time(step.wall_time),
        cpu_time=_round_time(step.cpu_time),
        peak_memory=_round_up_to_mib(step.peak_memory),
        limit=step.limit,
        **_select_sample_streams(step, samples),
    )


def _select_sample_streams(step: StepResult, samples: tuple[CaseResult, ...]) -> dict[str, Any]:
    """Return a step's fields for stdout and stderr. A stream is kept only if the samples wrote all of it.

    The step's own truncation flags also cover hidden test cases, so a stream counts as truncated
    if a sample wrote to it and reached the output limit.
    """
    fields: dict[str, Any] = {}
    for name in ("stdout", "stderr"):
        stream = getattr(step, name)
        spans = [(case.limit, getattr(case, name)) for case in samples]
        samples_end = max((end for _, (_, end) in spans), default=0)
        fields[name] = stream if stream.size <= samples_end else EMPTY_CONTENT
        fields[f"{name}_truncated"] = any(
            limit == "output" and start < end for limit, (start, end) in spans
        )
    return fields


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
