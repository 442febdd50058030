"""The API of SandboxFusion, ``POST /run_code``, and that of its successor ScaleBox,
``POST /common_evaluate_batch``.

Programs that train models use them, and make a reward of 0 of anything but a result. So a request waits for
its result; ``gateway.proxy`` keeps it while the platform cannot answer.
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
    ended,
    exit_code,
    limits_of,
    submitted,
    text,
    whole,
    why_no_result,
)
from accord.core.grading.cases import place_of
from accord.core.lifecycle.status import result_of
from accord.core.model.errors import Invalid
from accord.core.model.languages import preset
from accord.core.model.result import CaseResult, Result, StepResult, Verdict
from accord.core.model.spec import MOST_CASES
from accord.core.model.task import Task
from accord.gateway.api.cases import case_results
from accord.gateway.api.responses import json_answer
from accord.gateway.proxy import patience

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
"""The languages of SandboxFusion that Accord has, by its names."""
_BLOCK = re.compile(r"```([^\n`]*)\n(.*?)(?:```|\Z)", re.DOTALL)

_CALL = """\
import contextlib, json, runpy, sys
names = {}
exec("from typing import *; from collections import *; from functools import *; from itertools import *;"
     "from heapq import *; from bisect import *; from math import *; import collections, functools, heapq,"
     "itertools, bisect, math, random, re, string, sys; del pow", names)
arguments = json.load(sys.stdin)
with contextlib.redirect_stdout(sys.stderr):
    made = runpy.run_path("solution.py", names)
    call = made[NAME] if NAME in made else getattr(made["Solution"](), NAME)
    found = call(*arguments)
print(json.dumps(found, default=list))
"""
"""Calls a function of ``solution.py`` with the arguments of a case, and prints what it returns as JSON."""
_LOAD = """\
with __import__("contextlib").suppress(SystemExit):
    exec(compile(open("solution.py", "rb").read(), "solution.py", "exec"))
"""
"""Runs ``solution.py`` so that assertions follow, also if it ends with ``exit()``."""

_REPEATED = 1 << 20
"""Characters of what a compiler says, in all tests together."""

door = Blueprint("sandboxfusion", __name__)


class RunCode(BaseModel):
    """A request to run one program."""

    code: str
    language: str
    stdin: str | None = None
    compile_timeout: float = Field(default=10, gt=0)
    run_timeout: float = Field(default=10, gt=0)
    memory: float | None = Field(default=None, alias="memory_limit_MB")
    files: dict[str, str | None] = {}
    fetch_files: list[str] = Field(default=[], max_length=100)


@door.post("/run_code")
def run_code() -> Response:
    """Run a program, and answer with what it printed."""
    asked = RunCode.model_validate(request.get_json(force=True))
    chosen = preset(_language(asked.language))
    files = {path: {"base64": data} for path, data in asked.files.items() if data is not None}
    document = {
        "language": chosen.name,
        "source": {"files": {**files, chosen.file: asked.code}} if files else asked.code,
        "stdin": asked.stdin,
        "limits": limits_of(asked.run_timeout, (asked.memory or 0) * (1 << 20)),
        "outputs": [path.removeprefix("./") for path in asked.fetch_files],
        **_compile(asked.language, asked.compile_timeout),
    }
    task = ended(submitted("sandboxfusion", document), patience(request.get_data()))
    return json_answer(_ran(task, asked.fetch_files))


def _language(name: str) -> str:
    if name not in _LANGUAGES:
        known = ", ".join(_LANGUAGES)
        raise Invalid(
            f"Accord does not run {name[:50]!r} here. There are: {known}.", field="language"
        )
    return name


def _compile(language: str, timeout: float) -> dict[str, Any]:
    return {"compile": {"limits": limits_of(timeout)}} if preset(language).compile else {}


def _ran(task: Task, fetch: list[str]) -> dict[str, Any]:
    result = result_of(task)
    if result is None:
        return {"status": "SandboxError", "message": why_no_result(task), "files": {}}
    kept = {path: result.kept.get(path.removeprefix("./")) for path in fetch}
    return {
        **_steps(result),
        "executor_pod_name": None,
        "files": {path: base64.b64encode(whole(c)).decode() for path, c in kept.items() if c},
    }


def _steps(result: Result) -> dict[str, Any]:
    right = result.verdict is Verdict.OK
    last = result.verdict if result.execute is None else Verdict.OK
    return {
        "status": "Success" if right else "Failed",
        "message": "" if right else result.verdict.replace("_", " "),
        "compile_result": result.compile and _step(result.compile, last),
        "run_result": result.execute and _step(result.execute, result.verdict),
    }


def _step(step: StepResult, verdict: Verdict) -> dict[str, Any]:
    late = verdict is Verdict.TIME_LIMIT
    # a program that a limit has ended may have left with 0
    code = None if late else exit_code(step) or int(verdict is not Verdict.OK)
    return {
        "status": "TimeLimitExceeded" if late else "Finished",
        "execution_time": step.wall_time,
        "cpu_time": step.cpu_time,
        "return_code": code,
        "stdout": text(step.stdout),
        "stderr": text(step.stderr),
    }


# -- all tests of a problem in one request ---------------------------------------------------


class TestCases(BaseModel):
    """The tests of a problem, in one of three forms."""

    type: str
    input: list[Any] = Field(default=[], max_length=MOST_CASES)
    output: list[Any] = []
    fn_name: str | None = None
    test: str = ""
    entry_point: str = ""


class Provided(BaseModel):
    """The problem."""

    test_cases: TestCases


class Config(BaseModel):
    """How to judge."""

    language: str
    compile_timeout: float = Field(default=10, gt=0)
    run_timeout: float = Field(default=10, gt=0)
    provided_data: Provided
    extra: dict[str, Any] = {}


class Evaluate(BaseModel):
    """A request to judge the answer of a model."""

    completion: str
    config: Config


@door.post("/common_evaluate_batch")
def evaluate() -> Response:
    """Judge a program by all tests that come with it."""
    asked = Evaluate.model_validate(request.get_json(force=True))
    config, tests = asked.config, asked.config.provided_data.test_cases
    if "special_judge_program" in config.extra:
        raise Invalid(
            "special_judge_program does not work here. Put the problem on the platform, with a checker.",
            field="config.extra.special_judge_program",
        )
    code = _code(asked.completion, _language(config.language))
    document = {
        "language": config.language,
        "limits": limits_of(config.run_timeout),
        "stop_at_failure": not config.extra.get("run_all_cases", True),
        **_compile(config.language, config.compile_timeout),
        **_judged(tests, code, config.language),
    }
    task = ended(submitted("sandboxfusion", document), patience(request.get_data()))
    return json_answer({"id": 0, "extracted_code": code, **_verdicts(task, document["cases"])})


def _code(completion: str, language: str) -> str:
    """Return the program in the answer of a model: its last block in this language, else its last block."""
    chosen = preset(language)
    blocks: list[tuple[str, str]] = _BLOCK.findall(completion) or [("", completion)]
    own = [one for one in blocks if one[0].strip().lower() in (chosen.name, *chosen.aliases)]
    return (own or blocks)[-1][1]


def _lines(given: object) -> str:
    """Return an input or output as text. Some data sets have it as a list of lines."""
    return "\n".join(map(str, given)) if isinstance(given, list) else str(given)


def _judged(tests: TestCases, code: str, language: str) -> Mapping[str, Any]:
    """Return source and cases of a task."""
    if len(tests.input) != len(tests.output):
        raise Invalid("Give as many outputs as inputs.", field="output")
    pairs = zip(tests.input, tests.output, strict=True)
    if tests.type == "stdin_stdout":
        return {
            "source": code,
            "cases": [{"stdin": _lines(given), "expected": _lines(made)} for given, made in pairs],
        }
    if language != "python":
        raise Invalid(f"Tests of the type {tests.type[:50]!r} work only for python.", field="type")
    if tests.type == "function_call":
        call = _CALL.replace("NAME", repr(tests.fn_name))
        return {
            "source": {"files": {"main.py": call, "solution.py": code}},
            "cases": [{"stdin": json.dumps(a), "expected": json.dumps(b)} for a, b in pairs],
            "expected": {"type": "json"},
        }
    if tests.type == "assert":
        if not tests.test:
            raise Invalid("Give the code with the assertions as test.", field="test")
        check = f"\ncheck({tests.entry_point})" if tests.entry_point else ""
        files = {"main.py": f"{_LOAD}{tests.test}{check}\n", "solution.py": code}
        return {"source": {"files": files}, "cases": [{}]}
    known = "stdin_stdout, function_call and assert"
    raise Invalid(f"type must be one of {known}.", field="config.provided_data.test_cases.type")


def _verdicts(task: Task, cases: list[Any]) -> dict[str, Any]:
    result = result_of(task)
    if result is None:
        return {"accepted": False, "tests": [], "message": why_no_result(task)}
    ran = case_results(result)
    found = {place_of(ran, number): case for number, case in enumerate(ran)}
    left = len(cases) - len(found)
    without = _without_run(result, left) if left else {}
    tests = [_test(found[n]) if n in found else without for n in range(len(cases))]
    return {"accepted": all(one["passed"] for one in tests), "tests": tests}


def _without_run(result: Result, number: int) -> dict[str, Any]:
    """Return what is said of each of so many tests that did not run: the program did not compile, or an
    earlier one failed.
    """
    info = {**_steps(result), "run_result": None}
    if compiled := info["compile_result"]:
        most = _REPEATED // number
        compiled |= {name: compiled[name][:most] for name in ("stdout", "stderr")}
    return {"passed": False, "exec_info": info}


def _test(case: CaseResult) -> dict[str, Any]:
    right = case.verdict is Verdict.OK
    late = case.verdict is Verdict.TIME_LIMIT
    ran = {
        "status": "TimeLimitExceeded" if late else "Finished",
        "execution_time": case.wall_time,
        "return_code": case.exit_code,
        "stdout": None,
        "stderr": case.finding.message if case.finding else "",
    }
    info = {"status": "Success" if right else "Failed", "message": "", "run_result": ran}
    return {"passed": right, "exec_info": info}
