"""Reads the problems and samples for ``accord eval``. A *sample* is a program that a model wrote.

The formats are those of HumanEval, MBPP, EvalPlus, BigCodeBench and LeetCodeDataset.
"""

from __future__ import annotations

import gzip
import json
import keyword
import re
import warnings
import zlib
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, TypeVar

import msgspec

from accord.cli.errors import EXIT_USAGE, CliError

_GZIP_MAGIC = b"\x1f\x8b"
_MBPP_PREFIX = "Mbpp/"
"""The prefix that EvalPlus puts before the numbers of MBPP problems."""

TaskId = int | Annotated[str, msgspec.Meta(pattern=r"\A[^\x00-\x1f\x7f-\x9f\u2028\u2029]{1,100}\Z")]
T = TypeVar("T")


class HumanEvalProblem(msgspec.Struct, frozen=True, kw_only=True):
    """A problem in HumanEval's format.

    A sample continues ``prompt``. ``test`` defines unittest classes, or ``check(function)``.
    """

    task_id: TaskId
    prompt: str
    entry_point: str
    test: str
    canonical_solution: str | None = None


class LeetCodeProblem(HumanEvalProblem, frozen=True, kw_only=True):
    """A problem in LeetCodeDataset's format.

    ``prompt`` has imports and helpers. A sample is appended to it. ``completion`` is the reference
    solution.
    """

    completion: str


class BigCodeBenchProblem(HumanEvalProblem, frozen=True, kw_only=True):
    """A problem in BigCodeBench's format.

    ``test`` defines the unittest class ``TestCases``. Releases name the two prompts differently.
    """

    prompt: str = ""
    code_prompt: str = ""
    """The prompt without its docstring."""


class MbppProblem(msgspec.Struct, frozen=True, kw_only=True):
    """A problem in MBPP's format. A sample is a whole program. The tests are assertions."""

    task_id: TaskId
    test_list: Annotated[list[str], msgspec.Meta(min_length=1)]
    test_setup_code: str = ""
    test_imports: list[str] = []
    test: str = ""
    """In EvalPlus's export, a larger test that replaces ``test_list``."""
    code: str | None = None


class EvalPlusProblem(msgspec.Struct, frozen=True, kw_only=True):
    """A problem in EvalPlus's format.

    A sample must return what ``canonical_solution`` returns, for each list of arguments.
    """

    task_id: TaskId
    prompt: str
    entry_point: str
    canonical_solution: str
    base_input: list[list[Any]]
    plus_input: list[list[Any]] | Annotated[dict[str, Any], msgspec.Meta(max_length=0)]
    atol: float


Problem = HumanEvalProblem | MbppProblem | EvalPlusProblem
_FORMAT_BY_FIELD: dict[str, type[Problem]] = {
    "base_input": EvalPlusProblem,
    "test_list": MbppProblem,
    "libs": BigCodeBenchProblem,
    "complete_prompt": BigCodeBenchProblem,
    "completion": LeetCodeProblem,
    "test": HumanEvalProblem,
}
_BIGCODEBENCH_ALIASES = {"complete_prompt": "prompt", "prompt_wo_doc": "code_prompt"}
_BIGCODEBENCH_GLOBALS = "import os, sys\nfrom os import environ\n"
"""The imports that BigCodeBench's harness provides to the program."""
_CHECK_PATTERN = re.compile(r"^(?:def check\b|check *=)", re.MULTILINE)
_TEST_CLASS_PATTERN = re.compile(r"^class (\w+)\([^)]*Test[^)]*\)", re.MULTILINE)
_MAIN_GUARD_PATTERN = re.compile(r"""^if __name__ == ['"]__main__['"]""", re.MULTILINE)
_UNITTEST_RUNNER = """
import unittest as _unittest
_result = _unittest.TestResult()
for _case in [{classes}]:
    _unittest.defaultTestLoader.loadTestsFromTestCase(_case).run(_result)
for _test, _trace in _result.errors + _result.failures:
    _last = _trace.rpartition("Traceback (most recent call last):")[2]
    _lines = [_line for _line in _last.splitlines() if _line[:1].strip()]
    raise SystemExit(f"{{_test.id().rpartition('.')[2]}}: {{(_lines or ['failed'])[0]}}")
"""


class _SampleLine(msgspec.Struct, frozen=True, kw_only=True):
    task_id: TaskId
    completion: str | None = None
    solution: str | None = None


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """One program that a model wrote."""

    problem: Problem
    number: int
    """The sample's position among the samples of its problem, from 1."""
    program: str
    document: Mapping[str, Any]
    """The sample's line of the samples file."""


def problem_name(task_id: TaskId) -> str:
    """Return the name under which a problem is shown and looked up.

    >>> problem_name(7), problem_name("7"), problem_name("Mbpp/7"), problem_name("HumanEval/7")
    ('Mbpp/7', 'Mbpp/7', 'Mbpp/7', 'HumanEval/7')
    """
    return f"{_MBPP_PREFIX}{task_id}" if str(task_id).isdecimal() else str(task_id)


def read_problems(path: Path) -> dict[str, Problem]:
    """Return the problems by name, in the file's order. Raises CliError, naming the line, or OSError."""
    problems: dict[str, Problem] = {}
    for place, document in _read_documents(path):
        kind = next((kind for field, kind in _FORMAT_BY_FIELD.items() if field in document), None)
        if kind is None or (kind is LeetCodeProblem and "test" not in document):
            is_sample = "completion" in document or "solution" in document
            hint = " It looks like a sample: give the problems first." if is_sample else ""
            raise _error(place, f"a problem needs test, test_list or base_input.{hint}")
        if kind is BigCodeBenchProblem:
            document |= {
                new: document[old] for old, new in _BIGCODEBENCH_ALIASES.items() if old in document
            }
        problem: Problem = _convert(document, kind, place)
        name = problem_name(problem.task_id)
        if name in problems:
            raise _error(
                place, f"an earlier line has the task_id {problem.task_id} too. Remove one."
            )
        if problems and kind is not type(next(iter(problems.values()))):
            raise _error(
                place, "its format is not that of the first line. Use one data set at a time."
            )
        _check_code(problem, place)
        problems[name] = problem
    return problems


def read_samples(path: Path, problems: Mapping[str, Problem]) -> list[Sample]:
    """Return the samples in the file's order. Raises CliError, naming the line, or OSError."""
    samples: list[Sample] = []
    counts: Counter[str] = Counter()
    for place, document in _read_documents(path):
        line = _convert(document, _SampleLine, place)
        name = problem_name(line.task_id)
        if (problem := problems.get(name)) is None:
            raise _error(place, f"there is no problem {line.task_id}. Check the problems file.")
        if line.solution is not None:
            program = _complete_solution(problem, line.solution)
        elif line.completion is not None:
            program = _complete_solution(problem, _continue_prompt(problem, line.completion))
        else:
            raise _error(place, "a sample needs a completion or a solution.")
        counts[name] += 1
        samples.append(
            Sample(problem=problem, number=counts[name], program=program, document=document)
        )
    return samples


def _continue_prompt(problem: Problem, completion: str) -> str:
    has_prompt = not isinstance(problem, MbppProblem | LeetCodeProblem)
    prompt = getattr(problem, "prompt", "") if has_prompt else ""
    return f"{prompt}{completion}"


def _complete_solution(problem: Problem, solution: str) -> str:
    """Return the program with what the data set's harness puts before it."""
    if isinstance(problem, LeetCodeProblem):
        return f"{problem.prompt}\n{solution}"
    # Prepend the prompt's imports and an empty function. BigCodeBench calls this calibration.
    if isinstance(problem, BigCodeBenchProblem):
        stub = f"{problem.code_prompt}\n    pass\n" if problem.code_prompt else ""
        return f"{_BIGCODEBENCH_GLOBALS}{stub}{solution}"
    return solution


def reference_program(problem: Problem) -> str | None:
    """Return the data set's own solution, if it has one."""
    if isinstance(problem, MbppProblem):
        return problem.code
    solution = (
        problem.completion if isinstance(problem, LeetCodeProblem) else problem.canonical_solution
    )
    return (
        None
        if solution is None
        else _complete_solution(problem, _continue_prompt(problem, solution))
    )


def assemble_test(problem: HumanEvalProblem | MbppProblem) -> str:
    """Return the test as the data set's own harness appends it to a program, and runs it."""
    if isinstance(problem, MbppProblem):
        setup = [*problem.test_imports, *filter(None, [problem.test_setup_code])]
        return "\n".join([*setup, problem.test or "\n".join(problem.test_list)])
    # Disable the __main__ block, because no data set's harness runs the test as a script.
    test = _MAIN_GUARD_PATTERN.sub("if False", problem.test)
    classes = _TEST_CLASS_PATTERN.findall(test)
    if isinstance(problem, BigCodeBenchProblem):
        classes = ["TestCases"]
    elif not classes or _CHECK_PATTERN.search(test):
        return f"{test}\ncheck({problem.entry_point})"
    return test + _UNITTEST_RUNNER.format(classes=", ".join(classes))


def entry_name(problem: HumanEvalProblem | EvalPlusProblem) -> str:
    """Return the global name with which the entry point starts: Solution for ``Solution().add``."""
    return re.split(r"[.(]", problem.entry_point)[0].strip()


def _check_code(problem: Problem, place: str) -> None:
    """Raise CliError if the code that judges the samples does not compile."""
    if not isinstance(problem, MbppProblem):
        name = entry_name(problem)
        if not name.isidentifier() or keyword.iskeyword(name):
            raise _error(
                place,
                "entry_point must be the name of a function, or a method such as Solution().add, "
                f"not {problem.entry_point[:50]!r}.",
            )
    is_plus = isinstance(problem, EvalPlusProblem)
    code = (
        reference_program(problem)
        if isinstance(problem, EvalPlusProblem)
        else assemble_test(problem)
    )
    try:
        with warnings.catch_warnings(action="ignore"):  # data sets are full of invalid escapes
            compile(code or "", "<test>", "exec", dont_inherit=True)
    except (SyntaxError, ValueError, RecursionError) as error:
        part = "canonical_solution" if is_plus else "test"
        raise _error(place, f"its {part} is not valid Python: {error}.") from error


def _read_documents(path: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield (place, object) for each line, or for each item if the file is one JSON list."""
    data = path.read_bytes()
    try:
        data = gzip.decompress(data) if data.startswith(_GZIP_MAGIC) else data
    except (OSError, EOFError, zlib.error) as error:
        raise _error(str(path), f"it cannot be decompressed: {error}.") from error
    if data.lstrip().startswith(b"["):  # such as sanitized-mbpp.json
        values = [(f"{path}, item {n}", v) for n, v in enumerate(_parse(data, path, 1), 1)]
    else:
        lines = enumerate(data.split(b"\n"), 1)
        values = [(f"{path}, line {n}", _parse(line, path, n)) for n, line in lines if line.strip()]
    if not values:
        raise _error(str(path), "it is empty.")
    for place, value in values:
        if not isinstance(value, dict):
            raise _error(place, "it must be a JSON object.")
        yield place, value


def _parse(data: bytes, path: Path, first_line: int) -> Any:
    try:
        return json.loads(data.decode("utf-8-sig"))  # unlike msgspec, it reads NaN and Infinity
    except json.JSONDecodeError as error:
        place = f"{path}, line {first_line + error.lineno - 1}"
        raise _error(place, f"it is not JSON: {error.msg}: column {error.colno}.") from error
    except (ValueError, RecursionError) as error:
        raise _error(f"{path}, line {first_line}", f"it cannot be read: {error}.") from error


def _convert(document: dict[str, Any], kind: type[T], place: str) -> T:
    try:
        return msgspec.convert(document, kind)
    except (msgspec.ValidationError, UnicodeEncodeError) as error:
        raise _error(place, f"{str(error).replace('$.', '')}.") from error


def _error(place: str, problem: str) -> CliError:
    return CliError(f"{place}: {problem} Nothing was run.", EXIT_USAGE)
