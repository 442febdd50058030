"""Describes a task's result in plain language: a headline, and sentences with further details."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from accord.core.grading.cases import count_cases, deciding_case_index, format_points, spec_index_of
from accord.core.grading.diff import excerpt
from accord.core.lifecycle.explain import result_notes, sandbox_note
from accord.core.lifecycle.status import (
    Reason,
    Status,
    TaskSummary,
    display_status_of,
    displayed_step,
    result_of,
    status_of_submission,
)
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.task import Task
from accord.core.model.units import format_seconds, format_size, pluralize
from accord.gateway.api.responses import SummaryOut, TaskOut
from accord.gateway.web.filters import humanize, signal_name, status_color
from accord.gateway.web.widgets.error_locations import Location, find_exception

_SUBMITTER_REASONS = (Reason.BAD_INPUT, Reason.DEPENDENCY_FAILED, Reason.DEADLINE)
"""The reasons for a missing result that are not failures of Accord."""
_LABEL_BY_REASON = {
    Reason.TOO_MANY_ERRORS: "could not be run",
    Reason.TOO_MANY_LOST: "lost too often",
    Reason.KILLS_EXECUTORS: "kills its executors",
    Reason.TOO_MANY_REPLICAS: "tried too often",
    Reason.NO_CONSENSUS: "results disagree",
    Reason.UNSENDABLE: "nowhere to run",
    Reason.DEADLINE: "missed its deadline",
    Reason.BAD_INPUT: "unusable input",
    Reason.DEPENDENCY_FAILED: "a dependency failed",
}
_LIMIT_FORMATTERS: Mapping[str, Callable[[float], str]] = {
    "wall": format_seconds,
    "cpu": lambda seconds: f"{format_seconds(seconds)} of CPU time",
    "memory": format_size,
    "output": format_size,
    "file": lambda size: f"{format_size(size)} per file",
    "disk": format_size,
    "processes": "{} processes and threads".format,
    "open_files": "{} open files".format,
}
_CAUSE_BY_SIGNAL = {
    4: "ran an illegal instruction",
    6: "aborted, for example after a failed assertion or an uncaught exception",
    7: "accessed invalid memory",
    8: "made an arithmetic error, such as a division by zero",
    11: "accessed invalid memory, or its recursion went too deep",
    13: "wrote to a closed pipe",
}
_CAUSE_BY_EXIT_CODE = {126: "a command is not executable", 127: "a command was not found"}


class VerdictText(msgspec.Struct, frozen=True):
    """What a page says about a task's status."""

    headline: str
    detail: str


def displayed_status(task: TaskSummary | SummaryOut | TaskOut) -> str:
    """Return a task's display status, or that of the submission which it judges."""
    status = status_of_submission(task.status, task.score) if task.problem else task.status
    return display_status_of(status, task.verdict)


def task_color(task: TaskSummary | SummaryOut | TaskOut) -> str:
    return "warning" if task.reason in _SUBMITTER_REASONS else status_color(displayed_status(task))


def label_status(task: TaskSummary | SummaryOut | TaskOut) -> str:
    """Return the few words that stand for a task's status, verdict and reason in a list."""
    if task.reason:
        return f"failed: {_LABEL_BY_REASON[Reason(task.reason)]}"
    return humanize(displayed_status(task))


def describe_status(status: Status, explanation: str) -> VerdictText:
    """Describe a task without a result, given the explanation that the API has for it."""
    if status is Status.CANCELLED:
        return VerdictText("Cancelled", "It was stopped before it had a result.")
    headline = humanize(status).capitalize()
    detail = explanation.removeprefix(f"{status.capitalize()}: ")
    return VerdictText(headline, detail[:1].upper() + detail[1:])


def describe_result(task: Task, shown: TaskOut, errors: Sequence[Location]) -> VerdictText | None:
    """Describe a task's result, or return None if it has none. ``errors`` are those of its last step.

    ``task`` must already be redacted for the reader.
    """
    result = result_of(task)
    if result is None or shown.verdict is None or not shown.done:
        return None
    if result.score_visibility != "visible":
        headline = label_status(shown).capitalize()
        return VerdictText(headline, "It has tests that students do not see at once.")
    headline = "Success" if result.verdict is Verdict.OK else humanize(result.verdict).capitalize()
    if shown.autograder and result.points is None:
        return VerdictText("Ungraded", f"{headline}. It has no score.")
    step = displayed_step(result) or StepResult()
    if result.execute and (shown.case_count or shown.problem):
        sentences = _describe_cases(shown, result)
    else:
        sentences = [_describe_step(task, result, errors, shown.stderr or "")]
    if result.verdict is not Verdict.OK:
        sentences.append(sandbox_note(task, result, step))
    detail = " ".join(filter(None, (text.strip() for text in (*sentences, result_notes(task)))))
    return VerdictText(headline, detail)


def _describe_cases(shown: TaskOut, result: Result) -> list[str]:
    score = f"{format_points(shown.score or 0)} of {format_points(shown.max_score or 0)} points"
    passed = count_cases(result)[1]
    if shown.test_run:
        total = pluralize(count_cases(result)[0], "visible test")
        summary = f"It passed {passed} of {total}. A test run is not a submission."
    elif shown.problem:  # a problem's test cases may be hidden, so they cannot be counted
        summary = f"It got {score}."
    else:
        is_weighted = (shown.score, shown.max_score) != (passed, shown.case_count)
        summary = f"It passed {passed} of {pluralize(shown.case_count, 'test case')}"
        summary += f" and got {score}." if is_weighted else "."
    index = deciding_case_index(result.cases, result.verdict)
    if result.verdict is Verdict.OK or index is None:
        return [summary, _feedback_sentence(result)]
    number = spec_index_of(result.cases, index) + 1
    is_in_table = result.cases[index].feedback is not None
    return [summary, f"See test case {number}.", "" if is_in_table else _feedback_sentence(result)]


def _feedback_sentence(result: Result) -> str:
    return f"{result.feedback.message.rstrip('.')}." if result.feedback else ""


def _describe_step(task: Task, result: Result, errors: Sequence[Location], stderr: str) -> str:
    step = displayed_step(result) or StepResult()
    if result.verdict is Verdict.OK:
        checked = " Its output is correct." if task.spec.expected else ""
        return f"It ran for {format_seconds(step.wall_time)}.{checked}"
    if result.feedback:
        return _feedback_sentence(result)
    spec = task.spec.execute if result.execute or not task.spec.compile else task.spec.compile
    subject = "The program" if spec is task.spec.execute else "The compiler"
    if step.limit is not None and step.limit in _LIMIT_FORMATTERS:
        limit = _LIMIT_FORMATTERS[step.limit](getattr(spec.limits, step.limit))
        return f"{subject} was stopped at its limit of {limit}."
    return _describe_error(task, step, errors, stderr) or _describe_exit(step, subject)


def _describe_error(task: Task, step: StepResult, errors: Sequence[Location], stderr: str) -> str:
    """Return the exception or the first error with its line, or an empty string."""
    if step.exception:  # Python lists the innermost frame last, the others first
        text = excerpt(f"{step.exception.type}: {step.exception.message}".rstrip(": "))
        return _at_line(task, errors[-1], text) if errors else text
    if text := find_exception(stderr):
        return _at_line(task, errors[0], text) if errors else text
    first = next((error for error in errors if error.message), None)
    return _at_line(task, first, first.message) if first else ""


def _at_line(task: Task, location: Location, message: str) -> str:
    has_several_files = task.spec.source and len(task.spec.source.files) > 1
    place = f"Line {location.line}{f' of {location.file}' if has_several_files else ''}"
    return f"{place}: {message}"


def _describe_exit(step: StepResult, subject: str) -> str:
    if step.signal is not None:
        cause = _CAUSE_BY_SIGNAL.get(step.signal, "was killed")
        return f"{subject} {cause}: {signal_name(step.signal)}."
    if not step.exit_code:
        return ""
    meaning = _CAUSE_BY_EXIT_CODE.get(step.exit_code)
    return f"{subject} returned exit code {step.exit_code}{f': {meaning}' if meaning else ''}."
