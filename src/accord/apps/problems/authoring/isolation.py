"""Finds the function tests that need the program's process, by running the accepted examples both ways."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from accord.apps.problems.authoring.trials import TrialRun
from accord.client import Invalid
from accord.client.model import Case
from accord.core.grading.function_tests import PYTHON_PROTOCOL
from accord.core.model.result import MAX_REASON_CHARS

Document = dict[str, Any]


def has_function_tests(problem: Mapping[str, Any]) -> bool:
    interactor = problem.get("interactor")
    return isinstance(interactor, Mapping) and interactor.get("protocol") == PYTHON_PROTOCOL


def mark_unisolated_cases(
    problem: Document, run_accepted: Callable[[], Mapping[str, TrialRun]]
) -> None:
    """Set ``unisolated`` in the problem's test cases that an accepted example passes only without isolation.

    The others get the ``capabilities`` that those examples use, unless they have some.
    ``run_accepted`` verifies the problem as it is then, and returns those examples' runs by name. Raises
    Invalid if the problem requires isolation, and a test case cannot have it.
    """
    cases = [case for group in problem["groups"] for case in group.get("cases", ())]
    is_required = problem["interactor"].pop("require_isolation", False)
    tried: set[int] = set()
    while True:
        runs = run_accepted()
        changed = False
        failed = {result.number for _, result in _list_results(runs) if result.verdict != "ok"}
        for name, result in _list_results(runs):
            case = cases[result.number - 1]
            isolation = result.test_isolation or {}
            if not isolation.get("isolated", True):
                case.setdefault("unisolated", isolation["reason"])
            elif result.verdict != "ok" and result.number not in tried:
                message = result.feedback.message if result.feedback else result.verdict
                case["unisolated"] = f"With isolation, {name} fails: {message}"[:MAX_REASON_CHARS]
                changed = True
        for number in failed & tried:  # the example is wrong either way
            cases[number - 1].pop("unisolated", None)
        tried |= failed
        if not changed:
            break
    used = defaultdict[int, set[str]](set)
    for _, result in _list_results(runs):
        if result.verdict == "ok" and (isolation := result.test_isolation or {}).get("isolated"):
            used[result.number].update(isolation["capabilities"])
    for number, capabilities in used.items():
        cases[number - 1].setdefault("capabilities", sorted(capabilities))
    if is_required and (case := next((c for c in cases if c.get("unisolated")), None)):
        raise Invalid(
            f"The test {case.get('name', '')} cannot be isolated. {case['unisolated']} "
            "Change it, or remove isolate: true from accord.yaml."
        )
    if is_required:
        problem["interactor"]["require_isolation"] = True


def _list_results(runs: Mapping[str, TrialRun]) -> Iterator[tuple[str, Case]]:
    return ((name, result) for name, run in runs.items() for _, result in run.cases)
