"""Moves unit tests out of a problem's included code, the files that are added to each submission.

A *driver* among those files runs the tests and prints their results. Beside the submission, such tests
can be read and faked. So a Python driver is moved, with its tests, into a separate sandbox. A driver in
another language stays, if the teacher accepts that.
"""

from __future__ import annotations

import dataclasses
import re
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.apps.problems.authoring.packages.model import ProblemPackage
from accord.apps.problems.authoring.packages.unit_tests import find_modules
from accord.client.files.programs import has_unit_tests, is_source_file

_RUNNER_FILE = "accord_run_driver.py"
_PYTEST_PATTERN = re.compile(rb"\bpytest\b")
_CHILD_PROCESS_PATTERN = re.compile(rb"\bsubprocess\b|\bos\.(?:system|popen|exec|spawn)")
"""Matches code that starts another process. Only the driver's own process can import the submission
from the other sandbox.
"""
_SHELL_PATTERN = re.compile(r"[|&;<>$`*\n]")
_PYTHON_PATTERN = re.compile(r"python3?")
_TEST_ONLY_SUFFIXES = (".zip", ".whl", ".ini", ".cfg", ".toml")
_CHECKING_FIELDS = ("expected", "check", "interactor")
_MAX_CASE_BYTES = 1 << 20

_ISOLATED_NOTE = (
    "{driver} and its tests run apart from the submission, which can neither read nor fake them. If they "
    "need to run together, add unit_tests: {{isolate: false}} to accord.yaml."
)
_FEEDBACK_NOTE = (
    "Students see the names and messages of the tests in sample. To show them those of the first hidden "
    "test that fails too, add show: differences to accord.yaml."
)


def isolate_included_tests(package: ProblemPackage) -> ProblemPackage:
    """Return the package with its included Python tests isolated, or else with ``exposed_tests``."""
    exposed = ""
    for language, code in package.problem.get("include", {}).items():
        if not any(map(_is_test, code["files"].values())):
            continue
        if language == "python" and (isolated := _isolate(package, code)):
            return isolated
        advice = " Move them into a directory unit_tests." if language == "python" else ""
        exposed = f"The tests in include/{language} cannot be isolated.{advice}"
    return dataclasses.replace(package, exposed_tests=exposed)


def _is_test(file: Path) -> bool:
    return is_source_file(file.name) and has_unit_tests(file.read_bytes())


def _isolate(package: ProblemPackage, code: Mapping[str, Any]) -> ProblemPackage | None:
    """Return the package with its tests moved to their own sandbox, or None if the driver could
    behave differently in another sandbox than the submission.
    """
    problem = package.problem
    files = code["files"]
    argv = _find_driver_argv(problem, code)
    reference = next((e for e in package.programs if e.name.startswith("accepted/")), None)
    modules = find_modules(reference, files)
    cases = [case for group in problem["groups"] for case in group.get("cases", ())]
    if (
        not (argv and modules)
        or any(name in problem for name in _CHECKING_FIELDS)
        or problem.get("languages", list(problem["include"])) != ["python"]
        or _CHILD_PROCESS_PATTERN.search(files[argv[0]].read_bytes())
        or not all(_is_small(case.get(key)) for case in cases for key in ("stdin", "expected"))
    ):
        return None

    test_names = {name for name, path in files.items() if name == argv[0] or _is_test(path)}
    public_files = {
        name: path
        for name, path in files.items()
        if name not in test_names and path.suffix not in _TEST_ONLY_SUFFIXES
    }

    runner = Path(__file__).with_name(_RUNNER_FILE).read_text(encoding="utf-8")
    isolated = {
        **{name: value for name, value in problem.items() if name != "commands"},
        "languages": ["python"],
        "include": {"python": {"files": public_files}} if public_files else {},
        "interactor": {
            "protocol": "python",
            "modules": list(modules),
            "source": {"files": {**problem.get("files", {}), **files, _RUNNER_FILE: runner}},
        },
        "groups": [_convert_group(group, argv) for group in problem["groups"]],
    }

    notes = [_ISOLATED_NOTE.format(driver=argv[0])]
    if "show" not in problem:
        notes.append(_FEEDBACK_NOTE)
    return dataclasses.replace(
        package,
        problem=isolated,
        notes=[*package.notes, *notes],
        uses_pytest=any(_PYTEST_PATTERN.search(files[name].read_bytes()) for name in test_names),
    )


def _find_driver_argv(problem: Mapping[str, Any], code: Mapping[str, Any]) -> Sequence[str]:
    """Return the driver's file and arguments, or () if the command does more than start one with Python."""
    commands = problem.get("commands")
    command = commands.get("python") if isinstance(commands, Mapping) else None
    if command is None:
        return [code["main"]] if code.get("main") in code["files"] else ()
    if isinstance(command, str) and not _SHELL_PATTERN.search(command):
        command = shlex.split(command)
    words = list(map(str, command)) if isinstance(command, list) else []
    while len(words) > 1 and words[1] in ("-u", "-B"):
        del words[1]
    is_python = len(words) > 1 and _PYTHON_PATTERN.fullmatch(words[0])
    return words[1:] if is_python and words[1] in code["files"] else ()


def _is_small(file: object) -> bool:
    return isinstance(file, Path) and file.stat().st_size <= _MAX_CASE_BYTES


def _convert_group(group: Mapping[str, Any], argv: Sequence[str]) -> dict[str, Any]:
    cases = [_to_function_test(case, argv) for case in group.get("cases", ())]
    if not group.get("sample"):
        return {**group, "cases": cases}
    # Results list samples by name only if their group has no scoring rules. So each case gets 0
    # points, instead of the group.
    return {"name": "sample", "sample": True, "cases": [case | {"points": 0} for case in cases]}


def _to_function_test(case: Mapping[str, Any], argv: Sequence[str]) -> dict[str, Any]:
    stdin, expected = (case[key].read_bytes() for key in ("stdin", "expected"))
    call = f"run_driver({case['name']!r}, {list(argv)!r}, {stdin!r}, {expected!r})"
    test = f"from {_RUNNER_FILE.removesuffix('.py')} import run_driver\n{call}\n"
    return {k: v for k, v in case.items() if k not in ("stdin", "expected")} | {"test": test}
