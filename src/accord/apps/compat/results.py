"""The result that compatible APIs report. The judicator uses it too, so it must not import Flask."""

from __future__ import annotations

import signal

from accord.core.lifecycle.status import Reason, reason_of, result_of
from accord.core.model.result import Result, StepResult, Verdict, inline_content
from accord.core.model.retries import KILLS_EXECUTORS_MESSAGE
from accord.core.model.task import Task

_KILLED_RESULT = Result(
    verdict=Verdict.RUNTIME_ERROR,
    execute=StepResult(
        signal=signal.SIGKILL.value,
        stderr=inline_content(f"Accord: {KILLS_EXECUTORS_MESSAGE}\n".encode()),
    ),
)


def reported_result(task: Task) -> Result | None:
    """Return the task's result, or None if it has none.

    A program that kills its executors is reported as killed, because clients retry a server's error.
    """
    return _KILLED_RESULT if reason_of(task) is Reason.KILLS_EXECUTORS else result_of(task)


def append_advice(message: str | None, advice: str) -> str | None:
    """Return the original service's message with the advice, if there is any, on a line of its own."""
    return f"{message or ''}\n{advice}".lstrip() if advice else message
