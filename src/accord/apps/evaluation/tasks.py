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
from main import {entry_point} as candidate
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
_IN_PROCESS_RUNNER = (
    "\ndef run_tests_in_process():\n    exec({test!r}, globals())\n    return True\n"
)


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
        self._test_fields: dict[str, dict[str, Any]] = {}

    def build(
        self, problem: Problem, program: str, sample: str, *, isolated: bool = True
    ) -> dict[str, Any]:
        """Return the task that judges a program. ``sample`` tells it from the problem's other programs.

        Without ``isolated``, the tests run in the program's process; not for EvalPlus problems.
        """
        name = problem_name(problem.task_id)
        limits: dict[str, float] = {"wall": self._timeout or DEFAULT_TIMEOUT_SECONDS[type(problem)]}
        limits |= {"memory": self._memory} if self._memory else {}
        if isinstance(problem, MbppProblem):  # in one process, the program could use them too
            program = "\n".join([program, *problem.test_imports])
        if isolated or isinstance(problem, EvalPlusProblem):
            if name not in self._test_fields:
                self._test_fields[name] = self._build_test_fields(problem, limits)
            fields = self._test_fields[name]
        else:
            program += _IN_PROCESS_RUNNER.format(test=assemble_test(problem))
            fields = {"cases": [{"test": "assert run_tests_in_process()"}]}
        helpers = {"call_timer.py": _CALL_TIMER} if isinstance(problem, EvalPlusProblem) else {}
        return {
            "name": f"{name}, sample {sample}",
            "labels": {PROBLEM_LABEL: name, SAMPLE_LABEL: sample},
            "language": "python",
            "source": {"files": {"main.py": self._content(program), **helpers}},
            "limits": limits,
            **({"environment": self._environment} if self._environment else {}),
            **fields,
        }

    def _build_test_fields(self, problem: Problem, limits: dict[str, float]) -> dict[str, Any]:
        tester: dict[str, Any] = {"protocol": "python", "limits": limits}
        if not isinstance(problem, EvalPlusProblem):
            test = _import_lines(problem) + assemble_test(problem)
            return {"cases": [{"test": self._content(test)}], "interactor": tester}
        suite = importlib.resources.files(__package__).joinpath("evalplus_suite.py")
        files = {
            "problem.json": self._content(json.dumps(msgspec.structs.asdict(problem))),
            "evalplus_suite.py": self._content(suite.read_text(encoding="utf-8")),
        }
        tests = {
            name: _EVALPLUS_TEST.format(entry_point=problem.entry_point, field=f"{name}_input")
            for name in ("base", "plus")
        }
        return {
            "cases": [{"name": name, "test": test} for name, test in tests.items()],
            "stop_at_failure": True,
            "interactor": tester | {"source": {"files": files}, "modules": ["main", "call_timer"]},
        }

    def _content(self, text: str) -> str | Mapping[str, str]:
        """Return text for a content field. A lone surrogate becomes the program's syntax error."""
        data = text.encode("utf-8", "surrogatepass")
        if len(data) > _MAX_INLINE_BYTES:
            return self._upload(io.BytesIO(data))
        return text if text.isascii() else {"base64": base64.b64encode(data).decode()}


def _import_lines(problem: HumanEvalProblem | MbppProblem) -> str:
    """Return the code that gives a test the program's function, and its own copy of the prompt's helpers."""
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
