"""Finds the Python tests that a program passes by returning nothing but empty answers.

NumPy compares element by element, so an empty list is ``allclose`` to any number, and an empty array
equals ``pytest.approx`` of any number. Isolation cannot help there, because both are ordinary data.
"""

from __future__ import annotations

import keyword
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from accord.apps.problems.authoring.trials import TrialRun

_EMPTY_ANSWERS = {"an empty list": "[]", "an empty NumPy array": "__import__('numpy').array([])"}
_MAX_NAMED_TESTS = 10

Document = dict[str, Any]


def describe_weak_tests(
    problem: Document, run_program: Callable[[Document, Mapping[str, str]], TrialRun]
) -> Iterator[str]:
    """Yield a warning for each kind of empty answer that passes tests of a problem with function tests.

    ``run_program`` takes a problem and the files of a Python program.
    """
    tester = problem["interactor"]
    if not tester.get("entry_points"):
        return

    cases = [case for group in problem["groups"] for case in group.get("cases", ())]
    methods = {name for case in cases for name in case.get("interface") or ()}
    trial = {name: value for name, value in problem.items() if name != "aggregator"}
    trial["groups"] = [{"cases": cases, "stop_at_failure": False}]

    named: set[int] = set()
    for description, answer in _EMPTY_ANSWERS.items():
        source = _write_program(tester["entry_points"], methods, answer)
        modules = {"main", *tester.get("modules", ())}
        run = run_program(trial, {f"{module}.py": source for module in modules})

        passed = {
            case.number: name or str(case.number)
            for name, case in run.cases
            if case.verdict == "ok" and case.number not in named
        }
        named |= passed.keys()

        if names := list(passed.values()):
            more = len(names) - _MAX_NAMED_TESTS
            listed = ", ".join(names[:_MAX_NAMED_TESTS]) + (f" and {more} more" if more > 0 else "")
            yield (
                f"A program that always returns {description} passes {listed}. "
                "Unless that is the right answer, also assert the result's type or shape"
            )


def _write_program(entry_points: Iterable[str], methods: Iterable[str], answer: str) -> str:
    """Return a program whose functions and methods return ``answer``. A capitalized name is a class."""

    def define(name: str, result: str = answer) -> str:
        return f"def {name}(*args, **keywords): return {result}\n"

    public = sorted(
        name
        for name in methods
        if name.isidentifier() and not keyword.iskeyword(name) and not name.startswith("__")
    )
    body = "".join(f"    {line}" for line in (define("__init__", "None"), *map(define, public)))
    return "".join(
        f"class {name}:\n{body}" if name[0].isupper() else define(name) for name in entry_points
    )
