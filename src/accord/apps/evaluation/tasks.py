"""Turns a benchmark problem and a program into a task whose tests call the program's functions.

A *reference* is the data set's own solution. *Isolated* tests run in another sandbox than the program,
and their *interface* lists the attributes and operators that they may use on the program's objects.
"""

from __future__ import annotations

import base64
import builtins
import importlib.resources
import io
import json
import re
from collections.abc import Callable, Mapping
from typing import IO, Any, NamedTuple

import msgspec

from accord.apps.evaluation import helpers
from accord.apps.evaluation.datasets import (
    BigCodeBenchProblem,
    EvalPlusProblem,
    HumanEvalProblem,
    LeetCodeProblem,
    MbppProblem,
    Problem,
    assemble_test,
    entry_name,
    problem_name,
    reference_program,
)
from accord.apps.evaluation.outcomes import CALL_TIMEOUT_ERROR, PROBLEM_LABEL, SAMPLE_LABEL
from accord.core.grading.function_tests import HELPERS_PATH
from accord.core.model.result import TestIsolation

DEFAULT_TIMEOUT_SECONDS = {
    HumanEvalProblem: 3.0,
    LeetCodeProblem: 3.0,
    MbppProblem: 20.0,
    EvalPlusProblem: 60.0,
    BigCodeBenchProblem: 240.0,
}
"""The default timeout of each data set, taken from its own harness.

MBPP has none, and one of its solutions can take 10 s.
"""
_MAX_INLINE_BYTES = 8 << 10
"""The largest content that is sent inside a task. Larger ones are uploaded once for all samples."""

_CALL_TIMER = f"""\
import signal
class {CALL_TIMEOUT_ERROR}(Exception): ...
def stop(*_): raise {CALL_TIMEOUT_ERROR}
def start_call_timer(seconds):
    signal.signal(signal.SIGPROF, stop)
    signal.setitimer(signal.ITIMER_PROF, seconds)
"""
"""The source of a module that limits the CPU time of one call.

A program that disables the timer is still subject to the task's limit.
"""
_EVALPLUS_TEST = """\
candidate = {entry_point}
import call_timer, evalplus_suite
suite, start_timer = evalplus_suite.load(), call_timer.start_call_timer
for arguments, expected, seconds in suite.calls({field!r}):
    start_timer(seconds)
    actual = candidate(*evalplus_suite.copy(arguments))
    if not suite.accepts(arguments, actual, expected):
        assert actual == expected
        assert suite.accepts(arguments, actual, expected)
"""
"""The template of an EvalPlus test.

For a wrong result it asserts equality first, because the message of that assertion shows both
values.
"""
_EVALPLUS_MEMORY_BYTES = 4 << 30
"""EvalPlus's own memory limit, which is used only for tests that are not isolated.

Only problems whose results are too large to send between sandboxes need that much. Reserving it for
every sample would let fewer samples run at a time.
"""
_BIGCODEBENCH_MEMORY_BYTES = 2 << 30
"""The default memory limit for BigCodeBench, whose problems import pandas, scikit-learn and the like."""


class ProgramToJudge(NamedTuple):
    """A program to judge, and how its tests run."""

    problem: Problem
    program: str
    sample: str
    """The name that distinguishes this program from the problem's others."""
    isolation: TestIsolation | None = None
    """How the tests run, or None for a reference's first run.

    If isolated tests have no recorded interface, they may use only the methods that the entry point
    names.
    """
    is_reference: bool = False
    """Whether this run is to find out if the tests can be isolated."""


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
        self._timeout = timeout
        self._memory = memory
        self._environment = environment
        self._tests: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {}

    def build(self, job: ProgramToJudge) -> dict[str, Any]:
        """Return the task that judges a program."""
        problem, program, sample, isolation, is_reference = job
        name = problem_name(problem.task_id)
        limits = self._limits(problem, isolated=isolation is None or isolation.isolated)
        if name not in self._tests:
            self._tests[name] = self._build_tests(problem)
        contents, tester = self._tests[name]
        files = {"call_timer.py": _CALL_TIMER} if isinstance(problem, EvalPlusProblem) else {}
        mode: dict[str, Any] = {}
        options: dict[str, Any] = {"reference": True} if is_reference else {}
        if isolation and not isolation.isolated:
            mode = {"unisolated": isolation.reason}
        elif isolation and isolation.used_interface is None:
            # Only the method in an entry point such as Solution().add is known to be needed.
            mode = {"interface": re.findall(r"\.([^\W\d]\w*)", getattr(problem, "entry_point", ""))}
        elif isolation:
            mode = {"interface": isolation.used_interface, "write_back": isolation.write_back}
            options = {"entry_points": isolation.entry_points}
        return {
            "name": f"{name}, sample {sample}",
            "labels": {PROBLEM_LABEL: name, SAMPLE_LABEL: sample},
            "language": "python",
            "source": {"files": {"main.py": self._content(program), **files}},
            "limits": limits,
            "cases": [{"name": case, "test": test, **mode} for case, test in contents.items()],
            "stop_at_failure": True,
            "interactor": {**tester, **options, "limits": limits},
            **({"environment": self._environment} if self._environment else {}),
        }

    def _limits(self, problem: Problem, *, isolated: bool) -> dict[str, float]:
        seconds = self._timeout or DEFAULT_TIMEOUT_SECONDS[type(problem)]
        limits = {"wall": seconds}
        memory = self._memory
        if isinstance(problem, EvalPlusProblem):  # the canonical solution runs between the calls
            limits = {"wall": 2 * seconds, "cpu": seconds if isolated else 2 * seconds}
            memory = memory or (None if isolated else _EVALPLUS_MEMORY_BYTES)
        elif isinstance(problem, BigCodeBenchProblem):
            memory = memory or _BIGCODEBENCH_MEMORY_BYTES
        return limits | ({"memory": memory} if memory else {})

    def _build_tests(self, problem: Problem) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the tests by the name of their case, and the task's ``interactor`` field, which
        describes how they run.
        """
        tester: dict[str, Any] = {"protocol": "python"}
        if isinstance(problem, EvalPlusProblem):
            suite = importlib.resources.files(__package__).joinpath("evalplus_suite.py")
            files = {
                "problem.json": json.dumps(msgspec.structs.asdict(problem)),
                "evalplus_suite.py": suite.read_text(encoding="utf-8"),
            }
            tests = {
                case: _EVALPLUS_TEST.format(entry_point=problem.entry_point, field=f"{case}_input")
                for case in ("base", "plus")
            }
            tester |= {
                "modules": ["main", "call_timer"],
                "entry_points": [entry_name(problem), "start_call_timer"],
            }
        else:
            tests = {"": assemble_test(problem)}
            tester["entry_points"], helper_code = _split_names(problem, tests[""])
            files = {HELPERS_PATH: helper_code} if helper_code else {}
        if files:
            tester["source"] = {
                "files": {path: self._content(text) for path, text in files.items()}
            }
        return {case: self._content(test) for case, test in tests.items()}, tester

    def _content(self, text: str) -> str | Mapping[str, str]:
        """Return text as the value of a task's file: inline, as base64, or as an uploaded blob.

        A lone surrogate is passed through, so that the program fails with a syntax error.
        """
        data = text.encode("utf-8", "surrogatepass")
        if len(data) > _MAX_INLINE_BYTES:
            return self._upload(io.BytesIO(data))
        return text if text.isascii() else {"base64": base64.b64encode(data).decode()}


def _split_names(problem: HumanEvalProblem | MbppProblem, test: str) -> tuple[list[str], str]:
    """Return the names that a test takes from the sample, and code that defines its other names.

    MBPP names no entry point, so all of its reference's definitions that the test names are under test.
    """
    wanted = helpers.list_undefined_names(test)
    reference = reference_program(problem)
    if isinstance(problem, MbppProblem):
        tree = helpers.parse(reference or "")
        entry_points = helpers.list_definitions(tree) & wanted
    else:
        tree = helpers.parse(reference or _with_body(problem.prompt))
        entry_points = {entry_name(problem)}
    wanted -= vars(builtins).keys() - helpers.list_bound_names(tree)
    return sorted(entry_points), helpers.extract_helpers(tree, wanted, entry_points)


def _with_body(prompt: str) -> str:
    """Complete a prompt that ends with a function's signature instead of its docstring."""
    return f"{prompt.rstrip()} ..." if prompt.rstrip().endswith(":") else prompt
