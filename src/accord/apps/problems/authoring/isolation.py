"""Decides which of a problem's Python tests can be isolated.

This module runs the tests isolated against the package's accepted example submissions. That also
shows which of the program's names a test uses (``entry_points``), which attributes and operators of
its objects (``interface``), and whether the test must see changes to arguments (``write_back``).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from accord.apps.problems.authoring.trials import TrialRun
from accord.client import Invalid
from accord.core.grading.function_tests import PYTHON_PROTOCOL
from accord.core.model.result import TestIsolation, combine_isolations
from accord.core.model.units import pluralize

_MODE_FIELDS = ("unisolated", "interface", "write_back")
_MAX_NAMED_TESTS = 5

Document = dict[str, Any]


def has_function_tests(problem: Mapping[str, Any]) -> bool:
    interactor = problem.get("interactor")
    return isinstance(interactor, Mapping) and interactor.get("protocol") == PYTHON_PROTOCOL


def refuse_unisolated(reason: str) -> Invalid:
    """Return the error for tests that cannot be isolated, and that the teacher has not accepted."""
    return Invalid(
        f"{reason} A submission can read a test that is not isolated, and forge its points. Change the "
        "test, or accept that: add unit_tests: {isolate: where_possible} to accord.yaml, or upload "
        'the package with "Accept tests that cannot be isolated".'
    )


def decide_isolation(
    problem: Document,
    run_accepted: Callable[[Document], Mapping[str, TrialRun]],
    *,
    accepts_unisolated: bool,
) -> None:
    """Record in each test case of ``problem`` whether and how it is isolated.

    An isolated case gets ``interface`` and ``write_back``. Any other gets ``unisolated``, which
    holds the reason. Values that the teacher has set are kept.

    ``run_accepted`` runs the accepted examples on a problem, and returns their runs by name. Without such
    examples nothing changes. Raises Invalid if a test cannot be isolated, unless the teacher accepts that.
    """
    tester = problem["interactor"]
    cases = [case for group in problem["groups"] for case in group.get("cases", ())]
    if tester.get("isolated") is False:
        return

    # All test cases run, even after a failure, because each may use further entry points.
    trial_cases = [{k: v for k, v in case.items() if k not in _MODE_FIELDS} for case in cases]
    trial = {name: value for name, value in problem.items() if name != "aggregator"}
    trial["interactor"] = {**tester, "reference": True}
    trial["groups"] = [{"cases": trial_cases, "stop_at_failure": False}]
    runs = [_read_isolations(name, run, len(cases)) for name, run in run_accepted(trial).items()]

    is_requested = tester.get("isolated") or tester.get("require_isolation")
    is_decided = all(case.keys() & {"interface", "unisolated"} for case in cases)
    if not (runs or is_requested or is_decided or accepts_unisolated):
        raise refuse_unisolated("To isolate the tests, put a solution into submissions/accepted.")

    obstacles = []
    entry_points = set(tester.get("entry_points", ()))
    for index, case in enumerate(cases):
        isolation = combine_isolations(run[index] for run in runs)
        # Entry points are also recorded for an unisolated test whose code is in the test case
        # itself. They distinguish the program's names from names that are imported by default.
        if isolation and (isolation.isolated or "test" in case):
            entry_points.update(isolation.entry_points)

        if isolation is None or case.get("unisolated"):
            continue
        if isolation.isolated:
            case.setdefault("interface", isolation.used_interface)
            case.setdefault("write_back", isolation.write_back)
        elif tester.get("require_isolation") or case.keys() & _MODE_FIELDS:
            raise Invalid(
                f"The test {case.get('name') or index + 1} cannot be isolated. {isolation.reason} "
                "Change it, or write isolate: where_possible in accord.yaml."
            )
        else:
            case["unisolated"] = isolation.reason
            name = case.get("name") or index + 1
            obstacles.append(f"The test {name} cannot be isolated. {isolation.reason}")

    if obstacles and not accepts_unisolated:
        others = len(obstacles[_MAX_NAMED_TESTS:])
        ending = f" The same holds for {pluralize(others, 'other test')}." if others else ""
        raise refuse_unisolated(" ".join(obstacles[:_MAX_NAMED_TESTS]) + ending)
    tester["entry_points"] = sorted(entry_points)


def _read_isolations(name: str, run: TrialRun, case_count: int) -> list[TestIsolation]:
    """Return whether and how each test could be isolated in a run. Raises Invalid if the run does not say."""
    reported = [case.test_isolation for _, case in run.cases if case.test_isolation]
    if len(reported) != case_count:
        raise Invalid(f"The tests could not be run on {name}: {run.summary}")
    isolations = msgspec.convert(reported, list[TestIsolation])
    if any(isolation.isolated and isolation.used_interface is None for isolation in isolations):
        raise Invalid("An executor is too old to isolate these tests. Upgrade all executors.")
    return isolations
