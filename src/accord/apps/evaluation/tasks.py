"""Turns a problem and a program into a task with function tests."""

from __future__ import annotations

import base64
import builtins
import importlib.resources
import io
import json
import re
from collections.abc import Callable, Mapping
from typing import IO, Any

import msgspec

from accord.apps.evaluation.datasets import (
    EvalPlusProblem,
    HumanEvalProblem,
    MbppProblem,
    Problem,
    assemble_test,
    problem_name,
    reference_program,
)
from accord.apps.evaluation.outcomes import CALL_TIMEOUT_ERROR, PROBLEM_LABEL, SAMPLE_LABEL

DEFAULT_TIMEOUT_SECONDS = {HumanEvalProblem: 3.0, MbppProblem: 10.0, EvalPlusProblem: 60.0}
"""Those of human-eval and EvalPlus. MBPP has no harness, and some of its own solutions need several."""
_MAX_INLINE_BYTES = 8 << 10
"""Longer contents are uploaded once, instead of with each sample."""
_DEFINITION_PATTERN = re.compile(r"^(?:def |class )(\w+)|^(\w+) *=", re.MULTILINE)

_CALL_TIMER = f"""\
import signal
class {CALL_TIMEOUT_ERROR}(Exception): ...
def stop(*_): raise {CALL_TIMEOUT_ERROR}
def start(seconds):
    signal.signal(signal.SIGPROF, stop)
    signal.setitimer(signal.ITIMER_PROF, seconds)
"""
"""Limits the CPU time of one call. A program that disables it still has the task's limit."""
_EVALPLUS_TEST = """\
candidate = {entry_point}
import call_timer, evalplus_suite
suite, start_timer = evalplus_suite.load(), call_timer.start
for arguments, expected, seconds in suite.calls({field!r}):
    start_timer(seconds)
    actual = candidate(*evalplus_suite.copy(arguments))
    if not suite.accepts(arguments, actual, expected):
        assert actual == expected
        assert suite.accepts(arguments, actual, expected)
"""
"""The first assertion is for its message."""
_IN_PROCESS_RUNNER = """
def run_tests_in_process(case):
    exec({tests!r}[case], globals())
    return True
"""
_EVALPLUS_MEMORY_BYTES = 4 << 30
"""EvalPlus's limit. Only results that are too large to send need it, and it would leave slots idle."""


class TaskBuilder:
    """Builds the tasks of one evaluation.

    Args:
        upload: stores a file on the server, and returns the reference to it.
        timeout: seconds for a sample's tests; None for the format's default.
        memory: a sample's limit in bytes; None for the server's default.
        environment: the name of an environment, or None.
    """

    def __init__(
        self,
        upload: Callable[[IO[bytes]], Mapping[str, str]],
        *,
        timeout: float | None = None,
        memory: int | None = None,
        environment: str | None = None,
    ) -> None:
        self._upload = upload
        self._timeout, self._memory, self._environment = timeout, memory, environment
        self._tests: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {}

    def build(
        self, problem: Problem, program: str, sample: str, *, isolated: bool = True
    ) -> dict[str, Any]:
        """Return the task that judges a program. ``sample`` tells it from the problem's other programs.

        Without ``isolated``, the tests run in the program's process.
        """
        name, limits = problem_name(problem.task_id), self._limits(problem, isolated=isolated)
        if name not in self._tests:
            self._tests[name] = self._build_tests(problem)
        contents, tester_files = self._tests[name]
        tester: dict[str, Any] = {"protocol": "python", "limits": limits}
        files: dict[str, Any] = {}
        if isinstance(problem, MbppProblem):  # in one process, the program could use them too
            program = "\n".join([program, *problem.test_imports])
        elif isinstance(problem, EvalPlusProblem):
            files["call_timer.py"] = _CALL_TIMER
            tester |= {"source": {"files": tester_files}, "modules": ["main", "call_timer"]}
        if not isolated:
            program += _IN_PROCESS_RUNNER.format(tests=_tests_by_case(problem))
            contents = {case: f"assert run_tests_in_process({case!r})" for case in contents}
            files, tester = files | tester_files, {"protocol": "python"}
        return {
            "name": f"{name}, sample {sample}",
            "labels": {PROBLEM_LABEL: name, SAMPLE_LABEL: sample},
            "language": "python",
            "source": {"files": {"main.py": self._content(program), **files}},
            "limits": limits,
            "cases": [{"name": case, "test": test} for case, test in contents.items()],
            "stop_at_failure": True,
            "interactor": tester,
            **({"environment": self._environment} if self._environment else {}),
        }

    def _limits(self, problem: Problem, *, isolated: bool) -> dict[str, float]:
        seconds = self._timeout or DEFAULT_TIMEOUT_SECONDS[type(problem)]
        limits, memory = {"wall": seconds}, self._memory
        if isinstance(problem, EvalPlusProblem):  # the canonical solution runs between the calls
            limits = {"wall": 2 * seconds, "cpu": seconds if isolated else 2 * seconds}
            memory = memory or (None if isolated else _EVALPLUS_MEMORY_BYTES)
        return limits | ({"memory": memory} if memory else {})

    def _build_tests(self, problem: Problem) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the isolated tests by the name of their case, and the files that they need."""
        imports, files = _import_lines(problem), {}
        if isinstance(problem, EvalPlusProblem):
            suite = importlib.resources.files(__package__).joinpath("evalplus_suite.py")
            files = {
                "problem.json": self._content(json.dumps(msgspec.structs.asdict(problem))),
                "evalplus_suite.py": self._content(suite.read_text(encoding="utf-8")),
            }
        tests = _tests_by_case(problem)
        return {case: self._content(imports + test) for case, test in tests.items()}, files

    def _content(self, text: str) -> str | Mapping[str, str]:
        """Return text for a content field. A lone surrogate becomes the program's syntax error."""
        data = text.encode("utf-8", "surrogatepass")
        if len(data) > _MAX_INLINE_BYTES:
            return self._upload(io.BytesIO(data))
        return text if text.isascii() else {"base64": base64.b64encode(data).decode()}


def _tests_by_case(problem: Problem) -> dict[str, str]:
    """Return the tests as they would follow the program in one file, by the name of their case."""
    if not isinstance(problem, EvalPlusProblem):
        return {"": assemble_test(problem)}
    return {
        case: _EVALPLUS_TEST.format(entry_point=problem.entry_point, field=f"{case}_input")
        for case in ("base", "plus")
    }


def _import_lines(problem: Problem) -> str:
    """Return the code that gives a test the program's function, and its own copy of the prompt's helpers."""
    if isinstance(problem, EvalPlusProblem):
        return f"from main import {problem.entry_point}\n"
    used = set(re.findall(r"\w+", assemble_test(problem)))
    reference = reference_program(problem)
    if isinstance(problem, MbppProblem):
        shadowing = sorted(_defined_names(reference or "") & used & vars(builtins).keys())
        return f"from main import {', '.join(shadowing)}\n" if shadowing else "__import__('main')\n"
    has_helpers = (_defined_names(problem.prompt) - {problem.entry_point}) & used
    helpers = f"{reference or _with_body(problem.prompt)}\n" if has_helpers else ""
    return f"{helpers}from main import {problem.entry_point}\n"


def _with_body(prompt: str) -> str:
    """Complete a prompt that ends with a function's signature instead of its docstring."""
    return f"{prompt.rstrip()} ..." if prompt.rstrip().endswith(":") else prompt


def _defined_names(code: str) -> set[str]:
    return {function or variable for function, variable in _DEFINITION_PATTERN.findall(code)}
