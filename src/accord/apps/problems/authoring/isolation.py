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

_MODE_FIELDS = ("unisolated", "interface", "write_back")

Document = dict[str, Any]


def has_function_tests(problem: Mapping[str, Any]) -> bool:
    interactor = problem.get("interactor")
    return isinstance(interactor, Mapping) and interactor.get("protocol") == PYTHON_PROTOCOL


def decide_isolation(
    problem: Document, run_accepted: Callable[[Document], Mapping[str, TrialRun]]
) -> None:
    """Record in each test case of ``problem`` whether and how it is isolated.

    An isolated case gets ``interface`` and ``write_back``. Any other gets ``unisolated``, which
    holds the reason. Values that the teacher has set are kept.

    ``run_accepted`` runs the accepted examples on a problem, and returns their runs by name. Without such
    examples nothing changes. Raises Invalid if the problem requires isolation and a test cannot have it.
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
                "Change it, or remove isolate: true from accord.yaml."
            )
        else:
            case["unisolated"] = isolation.reason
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
