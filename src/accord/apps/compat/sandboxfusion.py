"""The SandboxFusion-compatible API: ``POST /run_code``, and ScaleBox's ``POST /common_evaluate_batch``.

Training jobs give a reward of 0 for any response that is not a result. So a request waits for its result,
and ``gateway.proxy`` holds it while the server is unavailable.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Mapping
from typing import Any

from flask import Blueprint, Response, request
from pydantic import BaseModel, Field

from accord.apps.compat.common import (
    build_limits,
    explain_missing_result,
    read_output,
    read_output_text,
    shell_exit_code,
    submit_compat_task,
    wait_for_result,
)
from accord.core.grading.cases import spec_index_of
from accord.core.lifecycle.status import result_of
from accord.core.model.errors import Invalid
from accord.core.model.languages import get_preset
from accord.core.model.result import CaseResult, Result, StepResult, Verdict
from accord.core.model.spec import MAX_CASES
from accord.core.model.task import Task
from accord.gateway.api.cases import case_results
from accord.gateway.api.responses import plain_json_response
from accord.gateway.proxy import client_timeout

_LANGUAGES = [
    "bash",
    "cpp",
    "csharp",
    "go",
    "java",
    "lua",
    "nodejs",
    "perl",
    "php",
    "python",
    "R",
    "ruby",
    "rust",
    "sql",
    "typescript",
]
"""The supported languages, by their SandboxFusion names."""
_CODE_BLOCK_PATTERN = re.compile(r"```([^\n`]*)\n(.*?)(?:```|\Z)", re.DOTALL)

_FUNCTION_CALL_DRIVER = """\
import contextlib, json, runpy, sys
names = {}
exec("from typing import *; from collections import *; from functools import *; from itertools import *;"
     "from heapq import *; from bisect import *; from math import *; import collections, functools, heapq,"
     "itertools, bisect, math, random, re, string, sys; del pow", names)
arguments = json.load(sys.stdin)
with contextlib.redirect_stdout(sys.stderr):
    solution = runpy.run_path("solution.py", names)
    call = solution[NAME] if NAME in solution else getattr(solution["Solution"](), NAME)
    result = call(*arguments)
print(json.dumps(result, default=list))
"""
"""Calls a function of ``solution.py`` with the arguments of a case, and prints what it returns as JSON."""
_ASSERT_PRELUDE = """\
with __import__("contextlib").suppress(SystemExit):
    exec(compile(open("solution.py", "rb").read(), "solution.py", "exec"))
"""
"""Runs ``solution.py`` before the assertions, which still run if it calls ``exit()``."""

_MAX_REPEATED_OUTPUT_CHARS = 1 << 20
"""The compiler's output is repeated for each skipped test case; this limits the total."""

blueprint = Blueprint("sandboxfusion", __name__)


class RunCodeRequest(BaseModel):
    """A request to run one program."""

    code: str
    language: str
    stdin: str | None = None
    compile_timeout: float = Field(default=10, gt=0)
    run_timeout: float = Field(default=10, gt=0)
    memory: float | None = Field(default=None, alias="memory_limit_MB")
    files: dict[str, str | None] = {}
    fetch_files: list[str] = Field(default=[], max_length=100)


@blueprint.post("/run_code")
def run_code() -> Response:
    """Run a program and respond with its output."""
    body = RunCodeRequest.model_validate(request.get_json(force=True))
    language = get_preset(_check_language(body.language))
    files = {path: {"base64": data} for path, data in body.files.items() if data is not None}
    document = {
        "language": language.name,
        "source": {"files": {**files, language.file: body.code}} if files else body.code,
        "stdin": body.stdin,
        "limits": build_limits(body.run_timeout, (body.memory or 0) * (1 << 20)),
        "outputs": [path.removeprefix("./") for path in body.fetch_files],
        **_compile_fields(body.language, body.compile_timeout),
    }
    task = wait_for_result(
        submit_compat_task("sandboxfusion", document), client_timeout(request.get_data())
    )
    return plain_json_response(_run_code_response(task, body.fetch_files))


def _check_language(name: str) -> str:
    if name not in _LANGUAGES:
        supported = ", ".join(_LANGUAGES)
        raise Invalid(
            f"Accord does not run {name[:50]!r} here. There are: {supported}.", field="language"
        )
    return name


def _compile_fields(language: str, timeout: float) -> dict[str, Any]:
    return {"compile": {"limits": build_limits(timeout)}} if get_preset(language).compile else {}


def _run_code_response(task: Task, fetch_files: list[str]) -> dict[str, Any]:
    result = result_of(task)
    if result is None:
        return {"status": "SandboxError", "message": explain_missing_result(task), "files": {}}
    outputs = {path: result.output_files.get(path.removeprefix("./")) for path in fetch_files}
    return {
        **_execution_info(result),
        "executor_pod_name": None,
        "files": {
            path: base64.b64encode(read_output(c)).decode() for path, c in outputs.items() if c
        },
    }


def _execution_info(result: Result) -> dict[str, Any]:
    passed = result.verdict is Verdict.OK
    compile_verdict = result.verdict if result.execute is None else Verdict.OK
    return {
        "status": "Success" if passed else "Failed",
        "message": "" if passed else result.verdict.replace("_", " "),
        "compile_result": result.compile and _step_result(result.compile, compile_verdict),
        "run_result": result.execute and _step_result(result.execute, result.verdict),
    }


def _step_result(step: StepResult, verdict: Verdict) -> dict[str, Any]:
    timed_out = verdict is Verdict.TIME_LIMIT
    # A program that exceeded a limit may still have exited with 0.
    code = None if timed_out else shell_exit_code(step) or int(verdict is not Verdict.OK)
    return {
        "status": "TimeLimitExceeded" if timed_out else "Finished",
        "execution_time": step.wall_time,
        "cpu_time": step.cpu_time,
        "return_code": code,
        "stdout": read_output_text(step.stdout),
        "stderr": read_output_text(step.stderr),
    }


# -- all tests of a problem in one request ---------------------------------------------------


class ProvidedTestCases(BaseModel):
    """A problem's test cases, of type stdin_stdout, function_call or assert."""

    type: str
    input: list[Any] = Field(default=[], max_length=MAX_CASES)
    output: list[Any] = []
    fn_name: str | None = None
    test: str = ""
    entry_point: str = ""


class ProvidedData(BaseModel):
    """The problem."""

    test_cases: ProvidedTestCases


class EvaluateConfig(BaseModel):
    """How to judge."""

    language: str
    compile_timeout: float = Field(default=10, gt=0)
    run_timeout: float = Field(default=10, gt=0)
    provided_data: ProvidedData
    extra: dict[str, Any] = {}


class EvaluateRequest(BaseModel):
    """A request to judge a model's completion."""

    completion: str
    config: EvaluateConfig


@blueprint.post("/common_evaluate_batch")
def evaluate() -> Response:
    """Judge a program against the test cases in the request."""
    body = EvaluateRequest.model_validate(request.get_json(force=True))
    config, tests = body.config, body.config.provided_data.test_cases
    if "special_judge_program" in config.extra:
        raise Invalid(
            "special_judge_program does not work here. Store it as a problem with a checker.",
            field="config.extra.special_judge_program",
        )
    code = _extract_code(body.completion, _check_language(config.language))
    document = {
        "language": config.language,
        "limits": build_limits(config.run_timeout),
        "stop_at_failure": not config.extra.get("run_all_cases", True),
        **_compile_fields(config.language, config.compile_timeout),
        **_test_fields(tests, code, config.language),
    }
    task = wait_for_result(
        submit_compat_task("sandboxfusion", document), client_timeout(request.get_data())
    )
    return plain_json_response(
        {"id": 0, "extracted_code": code, **_evaluation_response(task, document["cases"])}
    )


def _extract_code(completion: str, language: str) -> str:
    """Return a completion's last code block in this language, else its last block, else all of it."""
    language_preset = get_preset(language)
    blocks: list[tuple[str, str]] = _CODE_BLOCK_PATTERN.findall(completion) or [("", completion)]
    matching = [
        block
        for block in blocks
        if block[0].strip().lower() in (language_preset.name, *language_preset.aliases)
    ]
    return (matching or blocks)[-1][1]


def _join_lines(value: object) -> str:
    """Return an input or output as text. Some data sets have it as a list of lines."""
    return "\n".join(map(str, value)) if isinstance(value, list) else str(value)


def _test_fields(tests: ProvidedTestCases, code: str, language: str) -> Mapping[str, Any]:
    """Return the task's source and test cases."""
    if len(tests.input) != len(tests.output):
        raise Invalid("Give as many outputs as inputs.", field="output")
    pairs = zip(tests.input, tests.output, strict=True)
    if tests.type == "stdin_stdout":
        return {
            "source": code,
            "cases": [
                {"stdin": _join_lines(stdin), "expected": _join_lines(expected)}
                for stdin, expected in pairs
            ],
        }
    if language != "python":
        raise Invalid(f"Tests of the type {tests.type[:50]!r} work only for python.", field="type")
    if tests.type == "function_call":
        call = _FUNCTION_CALL_DRIVER.replace("NAME", repr(tests.fn_name))
        return {
            "source": {"files": {"main.py": call, "solution.py": code}},
            "cases": [{"stdin": json.dumps(a), "expected": json.dumps(b)} for a, b in pairs],
            "expected": {"type": "json"},
        }
    if tests.type == "assert":
        if not tests.test:
            raise Invalid("Give the code with the assertions as test.", field="test")
        check = f"\ncheck({tests.entry_point})" if tests.entry_point else ""
        files = {"main.py": f"{_ASSERT_PRELUDE}{tests.test}{check}\n", "solution.py": code}
        return {"source": {"files": files}, "cases": [{}]}
    supported = "stdin_stdout, function_call and assert"
    raise Invalid(f"type must be one of {supported}.", field="config.provided_data.test_cases.type")


def _evaluation_response(task: Task, cases: list[Any]) -> dict[str, Any]:
    result = result_of(task)
    if result is None:
        return {"accepted": False, "tests": [], "message": explain_missing_result(task)}
    results = case_results(result)
    by_index = {spec_index_of(results, number): case for number, case in enumerate(results)}
    skipped_count = len(cases) - len(by_index)
    skipped_result = _skipped_test_result(result, skipped_count) if skipped_count else {}
    tests = [
        _test_result(by_index[n]) if n in by_index else skipped_result for n in range(len(cases))
    ]
    return {"accepted": all(test["passed"] for test in tests), "tests": tests}


def _skipped_test_result(result: Result, skipped_count: int) -> dict[str, Any]:
    """Return the result for each test case skipped after a compile error or an earlier failure."""
    info = {**_execution_info(result), "run_result": None}
    if compiled := info["compile_result"]:
        max_chars = _MAX_REPEATED_OUTPUT_CHARS // skipped_count
        compiled |= {name: compiled[name][:max_chars] for name in ("stdout", "stderr")}
    return {"passed": False, "exec_info": info}


def _test_result(case: CaseResult) -> dict[str, Any]:
    passed = case.verdict is Verdict.OK
    timed_out = case.verdict is Verdict.TIME_LIMIT
    run_result = {
        "status": "TimeLimitExceeded" if timed_out else "Finished",
        "execution_time": case.wall_time,
        "return_code": case.exit_code,
        "stdout": None,
        "stderr": case.feedback.message if case.feedback else "",
    }
    info = {"status": "Success" if passed else "Failed", "message": "", "run_result": run_result}
    return {"passed": passed, "exec_info": info}
