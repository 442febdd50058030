"""SandboxFusion's ``RunCodeResponse``, which ScaleBox also returns for each test."""

from __future__ import annotations

from typing import Any

from accord.apps.compat.runner import MISSING_TOOL_EXIT_CODE, Runner
from accord.core.model.result import CaseResult, StepResult, Verdict

_LIMIT_VERDICTS = (Verdict.MEMORY_LIMIT, Verdict.OUTPUT_LIMIT, Verdict.DISK_LIMIT)
_CHECK_VERDICTS = (Verdict.OK, Verdict.WRONG_ANSWER, Verdict.FORMAT_ERROR)
"""The verdicts of a program that exited normally, whether or not its output was correct."""

Json = dict[str, Any]


def command_result(
    step: StepResult | CaseResult, verdict: Verdict, stdout: str, stderr: str
) -> Json:
    """Return a ``CommandRunResult``. As in Python's subprocess, a signal gives a negative code."""
    timed_out = verdict is Verdict.TIME_LIMIT
    code = -step.signal if step.signal else step.exit_code
    return {
        "status": "TimeLimitExceeded" if timed_out else "Finished",
        "execution_time": step.wall_time,
        # A program that exceeded a limit may still have exited with 0.
        "return_code": None if timed_out else code or int(verdict not in _CHECK_VERDICTS),
        "stdout": stdout,
        "stderr": stderr,
    }


def run_response(runner: Runner, verdict: Verdict, compiled: Json | None, ran: Json | None) -> Json:
    """Return the response for the results of the compile step and the run."""
    if compiled and compiled["return_code"] == MISSING_TOOL_EXIT_CODE:
        return error_response(compiled["stderr"])
    if runner.hides_compile:
        ran = ran or compiled
        compiled = None
    return {
        "status": "Success" if verdict in _CHECK_VERDICTS else "Failed",
        "message": verdict.replace("_", " ") if verdict in _LIMIT_VERDICTS else "",
        "compile_result": compiled,
        "run_result": ran,
        "executor_pod_name": None,
        "files": {},
    }


def error_response(message: str) -> Json:
    """Return the response for a program that could not be judged."""
    absent = dict.fromkeys(("compile_result", "run_result", "executor_pod_name"))
    return {"status": "SandboxError", "message": message, **absent, "files": {}}
