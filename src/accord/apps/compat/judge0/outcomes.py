"""A task's outcome in Judge0's terms. The judicator uses it too, so it must not import Flask."""

from __future__ import annotations

import base64
import statistics
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from accord.apps.compat.results import append_advice, reported_result
from accord.core.lifecycle.sandbox_advice import advise_on_task
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.result import (
    CaseResult,
    Content,
    Result,
    StepResult,
    Verdict,
    inline_content,
)
from accord.core.model.task import Task

CALLBACK_ASSIMILATOR = "judge0"
KIB = 1024
STATUS_DESCRIPTIONS = (
    "In Queue",
    "Processing",
    "Accepted",
    "Wrong Answer",
    "Time Limit Exceeded",
    "Compilation Error",
    "Runtime Error (SIGSEGV)",
    "Runtime Error (SIGXFSZ)",
    "Runtime Error (SIGFPE)",
    "Runtime Error (SIGABRT)",
    "Runtime Error (NZEC)",
    "Runtime Error (Other)",
    "Internal Error",
    "Exec Format Error",
)
"""The descriptions of Judge0's statuses, in the order of their IDs, which start at 1."""
_STATUS_ID_BY_SIGNAL = {11: 7, 25: 8, 8: 9, 6: 10}
_STATUS_ID_BY_VERDICT = {
    Verdict.OK: 3,
    Verdict.WRONG_ANSWER: 4,
    Verdict.FORMAT_ERROR: 4,
    Verdict.TIME_LIMIT: 5,
    Verdict.OUTPUT_LIMIT: 8,
    Verdict.MEMORY_LIMIT: 12,
    Verdict.DISK_LIMIT: 12,
}
DEFAULT_FIELDS = (
    "stdout",
    "time",
    "memory",
    "stderr",
    "token",
    "compile_output",
    "message",
    "status",
)
_TEXT_FIELDS = ("source_code", "stdin", "expected_output", "stdout", "stderr", "compile_output")
_Span = tuple[Content, int, int]
"""A byte range of stored data, such as an output. It is read only if its field is requested."""


def status_object(status_id: int) -> dict[str, Any]:
    """Return a status as Judge0 describes it."""
    return {"id": status_id, "description": STATUS_DESCRIPTIONS[status_id - 1]}


def select_fields(
    values: Mapping[str, Any],
    fields: Sequence[str],
    read: Callable[[Content, int, int], bytes],
    *,
    in_base64: bool,
) -> dict[str, Any]:
    """Return some of a submission's fields. Raises UnicodeDecodeError for binary data without base64."""
    rendered = {name: values.get(name) for name in fields}
    for name in rendered.keys() & {*_TEXT_FIELDS, "additional_files", "message"}:
        value = rendered[name] or ()
        data = value.encode() if name == "message" and value else b"".join(read(*s) for s in value)
        is_encoded = in_base64 or name == "additional_files"
        rendered[name] = (base64.b64encode(data) if is_encoded else data).decode() or None
    return rendered


def to_spans(*contents: Content | None) -> list[_Span]:
    """Return the value of a text field that consists of these contents."""
    return [(content, 0, content.size) for content in contents if content]


def describe_outcome(task: Task, explain_missing_result: Callable[[], str]) -> dict[str, Any]:
    """Return the fields of a submission that say how it has ended, for ``select_fields``."""
    result = reported_result(task)
    status = status_of(task)
    if result:
        status_id = _status_id(result)
    elif status.done:
        status_id = 13  # Internal Error
    elif status is Status.PENDING:
        status_id = 1  # In Queue
    else:
        status_id = 2  # Processing
    fields: dict[str, Any] = {
        "token": task.id,
        "status_id": status_id,
        "status": status_object(status_id),
        "message": explain_missing_result() if status.done and not result else None,
        **(_compile_fields(result.compile) if result and result.compile else {}),
        **(_run_fields(result, result.execute) if result and result.execute else {}),
    }
    return fields | {"message": append_advice(fields["message"], advise_on_task(task))}


def _compile_fields(step: StepResult) -> dict[str, Any]:
    if step.limit in ("wall", "cpu"):
        return {"compile_output": to_spans(inline_content(b"Compilation time limit exceeded."))}
    return {"compile_output": to_spans(step.stdout, step.stderr)}


def _run_fields(result: Result, step: StepResult) -> dict[str, Any]:
    """Return the submission's fields that describe its run.

    Of several runs, Judge0 reports the last one's output, and the mean time and memory.
    """
    runs: tuple[CaseResult | StepResult, ...] = result.cases or (step,)
    last = result.cases[-1] if result.cases else None
    return {
        "stdout": [(step.stdout, *last.stdout)] if last else to_spans(step.stdout),
        "stderr": [(step.stderr, *last.stderr)] if last else to_spans(step.stderr),
        "message": _message(result.verdict, step),
        "exit_code": step.exit_code or 0,
        "exit_signal": step.signal,
        "time": f"{statistics.fmean(run.cpu_time for run in runs):.3f}",
        "wall_time": f"{runs[-1].wall_time:.3f}",
        "memory": int(statistics.fmean(run.peak_memory for run in runs)) // KIB,
    }


def _status_id(result: Result) -> int:
    if result.execute is None:
        return 6
    if result.verdict in _STATUS_ID_BY_VERDICT:
        return _STATUS_ID_BY_VERDICT[result.verdict]
    signal = result.execute.signal
    return 11 if signal is None else _STATUS_ID_BY_SIGNAL.get(signal, 12)


def _message(verdict: Verdict, step: StepResult) -> str | None:
    """Return what isolate, Judge0's sandbox, would say."""
    if verdict is Verdict.TIME_LIMIT:
        return "Time limit exceeded (wall clock)" if step.limit == "wall" else "Time limit exceeded"
    if verdict is Verdict.RUNTIME_ERROR:
        if step.signal:
            return f"Caught fatal signal {step.signal}"
        return f"Exited with error status {step.exit_code}"
    is_limit = verdict in (Verdict.MEMORY_LIMIT, Verdict.OUTPUT_LIMIT, Verdict.DISK_LIMIT)
    return f"{verdict.replace('_', ' ').capitalize()} exceeded" if is_limit else None
