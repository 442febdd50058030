"""Submitting function tests."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.grading.case_pack import unpack_inline_cases
from accord.core.grading.function_tests import has_function_tests
from accord.core.model.result import inline_content

TASK: dict[str, Any] = {"language": "python", "source": "def f(): ...", "cases": [{"test": "f()"}]}


def test_case_with_a_test_needs_nothing_else(site):
    task = site.submit(**TASK)
    spec = unpack_inline_cases(site.judicator.get(task["id"]).task.spec)
    assert has_function_tests(spec)
    assert spec.cases[0].test == inline_content(b"f()")


def submit_test(site, test: str, **tester: Any) -> Any:
    task = TASK | {"cases": [{"test": test}], "interactor": {"protocol": "python", **tester}}
    return site.post("/api/v1/tasks", json=task)


def read_spec(site, response) -> Any:
    assert response.status_code < 300, response.json
    return unpack_inline_cases(site.judicator.get(response.json["id"]).task.spec)


def test_tests_are_isolated_unless_a_task_says_otherwise(site):
    for requested, expected in ((None, True), (False, False)):
        spec = read_spec(site, submit_test(site, "f()", isolated=requested))
        assert spec.interactor.isolated is expected


@pytest.mark.parametrize(
    ("test", "interface", "write_back"),
    [
        ("assert f(sorted([2, 1], key=lambda x: x)) == [1, 2]", None, None),
        ("assert f(defaultdict(lambda: 0)) == 0", None, None),
        ("from functools import *\nassert f(reduce(lambda a, b: a, [1])) == 1", None, None),
        ("stack = Stack()\nstack.push(1)\nassert stack.pop() == 1", ("pop", "push"), None),
        ("from main import Stack\nassert Stack().is_empty()", ("is_empty",), None),
        ("xs = [2, 1]\nf(xs)\nassert xs == [1, 2]", None, True),
        ("assert f(", None, None),
        pytest.param("assert f" + "()" * 40_000, None, None, id="too deep to read"),
    ],
)
def test_by_default_a_test_gets_what_its_source_needs(site, test, interface, write_back):
    (case,) = read_spec(site, submit_test(site, test)).cases
    assert (case.interface, case.write_back) == (interface, write_back)


@pytest.mark.parametrize(
    ("test", "is_certain"),
    [
        ("assert f(lambda x: x) == 1", True),
        ("def double(x): return 2 * x\nassert f(double) == 2", True),
        ("assert eval(f()) == 2", True),
        ("from unittest.mock import patch\nwith patch('time.time'): assert f()", False),
        ("f()\nassert open('out').read() == 'a'", False),
        ("random.seed(1)\nassert f() == 3", False),
        ("assert square(f(9)) == 9", False),
    ],
)
def test_test_that_cannot_be_isolated_is_refused_unless_the_task_says_so(site, test, is_certain):
    default, on, off = (
        submit_test(site, test, entry_points=["f"], isolated=value) for value in (None, True, False)
    )

    assert (default.status_code, default.json["field"]) == (422, "cases.0.test")
    assert "set interactor.isolated to false" in default.json["detail"]
    assert (on.status_code == 422) is is_certain
    assert read_spec(site, off).interactor.isolated is False


def test_test_that_cannot_be_isolated_is_found_among_many(site):
    cases = [{"test": "f()"}] * 150 + [{"test": "f(lambda: 1)"}]
    response = site.post("/api/v1/tasks", json=TASK | {"cases": cases})
    assert (response.status_code, response.json["field"]) == (422, "cases.150.test")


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
        ({"cases": [{"test": "f()", "write_back": True, "unisolated": "Why"}]}, "cases.0"),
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
