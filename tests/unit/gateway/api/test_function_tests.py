"""Submitting function tests."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.grading.case_pack import unpack_inline_cases
from accord.core.grading.function_tests import has_function_tests
from accord.core.model.result import inline_content
from tests.support.site import open_site

TASK: dict[str, Any] = {"language": "python", "source": "def f(): ...", "cases": [{"test": "f()"}]}


def test_case_with_a_test_needs_nothing_else(site):
    task = site.submit(**TASK)
    spec = unpack_inline_cases(site.judicator.get(task["id"]).task.spec)
    assert has_function_tests(spec)
    assert spec.cases[0].test == inline_content(b"f()")


def test_server_can_isolate_tests_unless_a_task_says_otherwise(tmp_path):
    with open_site(tmp_path, isolate_tests=True) as site:
        for requested, expected in ((None, True), (False, False)):
            task = site.submit(**TASK, interactor={"protocol": "python", "isolated": requested})
            tester = site.judicator.get(task["id"]).task.spec.interactor
            assert tester is not None
            assert tester.isolated is expected


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"language": "bash"}, "language"),
        ({"execute": {"command": "python3 main.py"}}, "execute.command"),
        ({"stdin": "1"}, "stdin"),
        ({"expected": "1"}, "expected"),
        ({"cases": [{"test": "f()", "expected": "1"}]}, "cases.0.expected"),
        ({"cases": [{"test": "f()"}, {}]}, "cases"),
        ({"cases": [{"test": "f()"}] * 101 + [{"stdin": "1"}]}, "cases.101.stdin"),
        ({"interactor": {"language": "python", "source": "pass"}}, "interactor"),
        ({"interactor": {"protocol": "python", "passes": 2}}, "interactor.passes"),
        ({"interactor": {"protocol": "python", "modules": ["a.py"]}}, "interactor.modules"),
        ({"cases": [{"test": "f()", "write_back": True}]}, "cases.0"),
        ({"cases": [{"test": "f()", "interface": ["a.b"]}]}, "cases.0.interface"),
        (
            {"interactor": {"protocol": "python", "isolated": False, "require_isolation": True}},
            "interactor.isolated",
        ),
    ],
)
def test_what_function_tests_would_ignore_is_rejected(site, changes, field):
    response = site.post("/api/v1/tasks", json=TASK | changes)
    assert (response.status_code, response.json["field"]) == (422, field)
