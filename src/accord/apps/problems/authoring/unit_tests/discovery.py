"""Turn a package's unit tests into test cases, by running them on the reference solution.

Each test that the reference passes becomes a test case, which passes only if that test is reported as
passed. So a submission gains nothing by exiting early, and one that hangs loses only that test.
"""

from __future__ import annotations

import fnmatch
import json
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from accord.apps.problems.authoring.packages.model import UnitTests
from accord.apps.problems.authoring.unit_tests.programs.check_report import (
    JunitTest,
    parse_report,
)
from accord.apps.problems.authoring.verification import Verifier
from accord.client import Invalid
from accord.core.grading.function_tests import HELPERS_PATH
from accord.core.grading.unit_tests import REPORT_FILE
from accord.core.model.scripts import mentions_arguments

_PROGRAMS_DIR = Path(__file__).with_name("programs")
_PYTEST_DRIVER = "accord_pytest.py"
_JUNIT_DRIVER = "AccordJUnit.java"
_JUNIT_COMMAND = "java -XX:+UseSerialGC @class.path.txt AccordJUnit"
_MAX_NAME_CHARS = 128
_MAX_LISTED_NAMES = 5
_MAX_MATCHED_CHARS = 20_000_000
"""The limit on the number of patterns times the total length of all test names.

It bounds the cost of matching, which the gateway bears for an uploaded package.
"""
_PYTEST_ADVICE = (
    "Create an environment with accord env create pytest pytest, and add environment: pytest to "
    "accord.yaml."
)

Document = dict[str, Any]


class _PytestListing(msgspec.Struct, frozen=True):
    """The list of tests that the driver ``accord_pytest.py`` prints for the reference solution."""

    tests: list[tuple[str, str, str]] = []
    """Each test's node id, outcome and message."""
    helpers: str = ""
    """The statements with which the reference solution imports libraries.

    A test may rely on those names through ``from solution import *``.
    """


def add_unit_tests(
    problem: Mapping[str, Any], tests: UnitTests, verifier_for: Callable[[Document], Verifier]
) -> Document:
    """Return the problem with its test cases and the programs that judge them.

    ``problem`` has the tests among the files that it adds to each submission. Raises Invalid if the
    reference solution does not pass them, or a pattern matches none.
    """
    if tests.framework == "pytest":
        return _add_pytest_tests(problem, tests, verifier_for)

    ((language, code),) = problem["include"].items()
    problem = dict(problem)
    if tests.framework == "junit":
        problem["include"] = {
            language: _with_files(code, {_JUNIT_DRIVER: _read_program(_JUNIT_DRIVER)})
        }
        command = f'{_JUNIT_COMMAND} "$@"'
        report = "accord-reports/*.xml"
    else:
        command = tests.command
        report = tests.report

    listing_command = f"(\n{command}\n) >&2; cat {report}"
    stdout, summary = _run_listing(problem, listing_command, tests, verifier_for)

    # A command of the teacher's may run the hidden tests too, so its output is not shown.
    output = "" if tests.framework else " >/dev/null 2>&1"
    return problem | {
        "commands": {
            language: f"rm -f {report}; (\n{command}\n){output}; "
            f"cat {report} >{REPORT_FILE} 2>/dev/null; true"
        },
        "expected": {
            "type": "program",
            "language": "python",
            "source": _read_program("check_report.py"),
            "file": REPORT_FILE,
        },
        "groups": _build_groups(_list_passed(parse_report(stdout), summary, tests), tests),
    }


def _add_pytest_tests(
    problem: Mapping[str, Any], tests: UnitTests, verifier_for: Callable[[Document], Verifier]
) -> Document:
    """Return the problem with a test case for each pytest test.

    A later step decides which of them can run in another sandbox than the submission.
    """
    code = problem["include"]["python"]
    driver = _read_program(_PYTEST_DRIVER)
    listing_files = {
        _PYTEST_DRIVER: driver,
        "accord-modules.json": json.dumps(tests.modules),
    }

    command = f"python3 {_PYTEST_DRIVER}"
    # Copy the reference solution to the module name that the tests import.
    if len(tests.modules) == 1 and tests.reference.endswith(".py"):
        copy = ["cp", "-n", Path(tests.reference).name, f"{tests.modules[0]}.py"]
        command = f"{shlex.join(copy)} 2>/dev/null; {command}"

    included = {**problem, "include": {"python": _with_files(code, listing_files)}}
    stdout, summary = _run_listing(included, command, tests, verifier_for)
    try:
        listing = msgspec.json.decode(stdout, type=_PytestListing)
    except msgspec.DecodeError:  # the summary says why
        listing = _PytestListing()

    reported = [JunitTest("", *test) for test in listing.tests]
    helpers = {HELPERS_PATH: listing.helpers} if listing.helpers else {}
    return {
        **problem,
        "include": {},
        "interactor": {
            "protocol": "python",
            "modules": list(tests.modules),
            "isolated": tests.isolate,
            "require_isolation": bool(tests.isolate),
            "source": {"files": {**code["files"], **helpers, "main.py": driver}},
        },
        "groups": _build_groups(_list_passed(reported, summary, tests), tests),
    }


def _run_listing(
    problem: Document, command: str, tests: UnitTests, verifier_for: Callable[[Document], Verifier]
) -> tuple[bytes, str]:
    """Run a command on the reference solution. Return its stdout, and how it ended in words."""
    sample = {"sample": True, "cases": [{"expected": ""}]}  # only a sample's output is kept
    listing = {"commands": dict.fromkeys(problem["include"], command), "groups": [sample]}
    with verifier_for(problem | listing) as verifier:
        return verifier.run_for_output(tests.reference)


def _read_program(name: str) -> str:
    return (_PROGRAMS_DIR / name).read_text(encoding="utf-8")


def _with_files(code: Mapping[str, Any], files: Mapping[str, str]) -> Document:
    """Return the included code with more files, and without a main file.

    Java's compile step then finds the main class itself, and also sets the class path.
    """
    return {**code, "files": {**code["files"], **files}, "main": ""}


def _list_passed(reported: Sequence[JunitTest], summary: str, tests: UnitTests) -> list[JunitTest]:
    """Return the tests that the reference passed. Those that it skips are left out."""
    if failed := next((test for test in reported if test.outcome == "failed"), None):
        raise Invalid(
            f"{tests.reference} fails the test {failed.name}: {failed.message.rstrip('.')}. "
            "Correct one of them."
        )
    passed = {test.name: test for test in reported if test.outcome == "passed"}
    if not passed:
        advice = _PYTEST_ADVICE if "No module named 'pytest'" in summary else ""
        message = f"The unit tests report no test that {tests.reference} passes. {summary} {advice}"
        raise Invalid(message.strip())
    return list(passed.values())


def _build_groups(reported: Sequence[JunitTest], tests: UnitTests) -> list[Document]:
    names = [test.name for test in reported]
    if (len(tests.visible) + len(tests.points)) * sum(map(len, names)) > _MAX_MATCHED_CHARS:
        raise Invalid("accord.yaml, unit_tests: there are too many patterns. Combine them with *.")
    visible = {name for pattern in tests.visible for name in _select(names, pattern, "visible")}
    points = {
        name: value
        for pattern, value in tests.points.items()
        for name in _select(names, pattern, "points")
    }

    # A command of the teacher's may also run all tests each time.
    selects_test = tests.framework == "junit" or mentions_arguments(tests.command)

    def build_case(test: JunitTest) -> Document:
        case = {"name": test.name[-_MAX_NAME_CHARS:], "points": points.get(test.name, 1.0)}
        arguments = [test.class_name, test.own_name] if selects_test else []
        return case | {"args": arguments, "checker_args": [test.name]}

    visible_cases = [build_case(test) for test in reported if test.name in visible]
    hidden_cases = [build_case(test) for test in reported if test.name not in visible]
    groups: list[Document] = [
        {"name": "visible", "sample": True, "cases": visible_cases},
        {"name": "hidden", "cases": hidden_cases},
    ]
    return [group for group in groups if group["cases"]]


def _select(names: Iterable[str], pattern: str, key: str) -> list[str]:
    """Return the tests that a pattern names in full, or by their file, class or function.

    >>> names = ["test_a.py::test_x[1]", "test_a.py::test_xy", "p.BTest::sum(int)[2]"]
    >>> for pattern in ("test_x", "test_x[1]", "*xy", "BTest", "sum", "test_a.py::test_x"):
    ...     print(_select(names, pattern, "visible"))
    ['test_a.py::test_x[1]']
    ['test_a.py::test_x[1]']
    ['test_a.py::test_xy']
    ['p.BTest::sum(int)[2]']
    ['p.BTest::sum(int)[2]']
    ['test_a.py::test_x[1]']
    """
    names = list(names)
    glob = pattern.replace("[", "[[]")  # brackets hold a test's parameters
    starts = ("", "*::", "*/", "*.")
    ends = ("", "::*", "[[]*", "(*")
    globs = [f"{start}{glob}{end}" for start in starts for end in ends]
    selected = [name for name in names if any(fnmatch.fnmatchcase(name, g) for g in globs)]
    if not selected:
        raise Invalid(
            f"accord.yaml, unit_tests: {key} names {pattern}, which is no test that the reference passes. "
            f"Use names such as {', '.join(names[:_MAX_LISTED_NAMES])}."
        )
    return selected
