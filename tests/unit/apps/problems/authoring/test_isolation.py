"""A push refuses tests that a submission could fake, unless the teacher accepts them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from accord.apps.problems.authoring.isolation import decide_isolation
from accord.apps.problems.authoring.services import push_package
from accord.client import Client, Invalid
from tests.unit.apps.problems.authoring.test_packages import read

ISOLATIONS = [
    {"isolated": True, "used_interface": []},
    {"isolated": False, "reason": "It patches."},
]
JUNIT = {"submissions/accepted/A.java": "", "unit_tests/ATest.java": "", "unit_tests/a.jar": ""}


def decide(*, accepts: bool, has_solution: bool = True):
    cases = [{"name": "plain"}, {"name": "patching"}]
    problem = {"interactor": {"protocol": "python"}, "groups": [{"cases": cases}]}
    run: Any = SimpleNamespace(cases=[("", SimpleNamespace(test_isolation=i)) for i in ISOLATIONS])
    decide_isolation(
        problem, lambda _: {"a": run} if has_solution else {}, accepts_unisolated=accepts
    )
    return cases


def test_a_test_that_cannot_be_isolated_is_refused_by_name():
    with pytest.raises(Invalid, match=r"patching cannot be isolated\. It patches.*where_possible"):
        decide(accepts=False)
    with pytest.raises(Invalid, match="put a solution into submissions/accepted"):
        decide(accepts=False, has_solution=False)


def test_accepting_it_still_isolates_the_others():
    plain, patching = decide(accepts=True)
    assert ("interface" in plain, patching["unisolated"]) == (True, "It patches.")


def test_junit_is_refused_before_anything_runs(tmp_path):
    with Client("http://localhost:1") as client, pytest.raises(Invalid, match="Only pytest"):
        push_package(client, "a", read(tmp_path, JUNIT))


@pytest.mark.parametrize("value", ["where_possible", "false"])
def test_the_package_can_accept_such_tests(tmp_path, value):
    package = read(tmp_path, JUNIT | {"accord.yaml": f"unit_tests: {{isolate: {value}}}"})
    assert package.accepts_unisolated


def test_another_value_is_refused(tmp_path):
    with pytest.raises(ValueError, match="must be true, false or where_possible"):
        read(tmp_path, JUNIT | {"accord.yaml": "unit_tests: {isolate: maybe}"})
