"""Reads a plain problem directory: ``1.in``, ``1.ans`` and so on, each worth one point.

``sample``, ``secret``, ``submissions``, ``include``, a checker and an interactor are optional. So are a test
case's ``1.yaml`` and ``1.files``, as in the Kattis format.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import Any

from accord.apps.problems.authoring.packages.expectations import find_examples
from accord.apps.problems.authoring.packages.model import ExampleOutput, ProblemPackage
from accord.apps.problems.authoring.packages.programs import find_program, load_included_code
from accord.apps.problems.authoring.packages.settings import PackageSettings, load_yaml
from accord.apps.problems.authoring.packages.statements import read_statement
from accord.client.files.case_directories import (
    find_cases,
    list_directory,
    name_beside,
    natural_sort_key,
)
from accord.client.files.programs import list_files, load_checker

_TEST_DIRECTORIES = ("data", "tests")
"""The directories that may hold the test cases. If none of these exists, the test cases are in the
problem's own directory.
"""
_SAMPLE_DIRECTORIES = ("sample", "samples")
_PACKAGE_FILES = ("testdata.yaml", "test_group.yaml")
_CASE_KEYS = ("args", "exit_code", "description")
_UNREAD_SUFFIXES = (".run", ".rc", ".args", ".yml")
"""Other test runners keep a test case's command line or exit code in such files."""


def read_plain(root: Path) -> ProblemPackage:
    """Load a directory without ``problem.yaml``. Raises ValueError, naming the file and the fix."""
    data_dir = next((root / name for name in _TEST_DIRECTORIES if (root / name).is_dir()), root)
    checker = find_program(root, "checker", "output_validator", "output_validators")
    interactor = find_program(root, "interactor")

    def collect(directory: Path) -> list[dict[str, Any]]:
        for name in _PACKAGE_FILES:
            if (directory / name).exists():
                raise ValueError(f"{directory / name} needs a problem.yaml in {root}. Add one.")
        found = find_cases(directory, allow_missing_expected=bool(checker or interactor))
        _reject_unread_settings(directory, {case["name"] for case in found})

        prefix = directory.relative_to(data_dir).as_posix().removeprefix("secret").strip("/.")
        cases = [
            case
            | _read_case_settings(case["stdin"])
            | {"name": f"{prefix}/{case['name']}".lstrip("/")}
            for case in found
        ]

        # Do not descend from the top directory, whose subdirectories may hold other things, such as
        # example submissions.
        children = [] if directory == data_dir else filter(Path.is_dir, list_directory(directory))
        for child in sorted(children, key=lambda path: natural_sort_key(path.name)):
            if child.suffix != ".files":
                cases += collect(child)
        return cases

    hidden_dir = data_dir / "secret" if (data_dir / "secret").is_dir() else data_dir
    samples = [case for name in _SAMPLE_DIRECTORIES for case in collect(data_dir / name)]
    hidden = collect(hidden_dir)
    if not hidden:
        raise ValueError(
            f"{hidden_dir} has no tests. Name them 1.in and 1.ans, and so on, or put pytest or JUnit "
            "tests into a directory unit_tests."
        )

    examples = find_examples(root, packaged=False)
    notes = list[str]()
    statement = read_statement(root, {})
    sample_group = {"name": "sample", "sample": True, "points": 0, "cases": samples}
    problem = {
        **statement.fields,
        "groups": [*([sample_group] if samples else []), {"cases": hidden}],
        "expected": checker and {"type": "program", **_load_program(checker)},
        "interactor": interactor and _load_program(interactor),
        **load_included_code(root, examples, notes),
    }

    outputs = [
        ExampleOutput(case=case, output=case["expected"])
        for case in (*samples, *hidden)
        if checker and not interactor and "expected" in case
    ]
    return ProblemPackage(
        problem=problem, programs=examples, outputs=outputs, notes=[*notes, *statement.notes]
    )


def _reject_unread_settings(directory: Path, case_names: Collection[str]) -> None:
    """Raise ValueError for a file that says how a test case runs, but would be ignored."""
    for path in list_directory(directory):
        has_input = path.stem in case_names
        is_of_case = has_input or path.with_suffix(".out").is_file()
        if is_of_case and path.suffix in _UNREAD_SUFFIXES:
            raise ValueError(
                f"{path} would be ignored. Put the test case's args and exit_code into {path.stem}.yaml, "
                f"its standard input into {path.stem}.in and its other files into {path.stem}.files/, "
                "and remove it."
            )
        is_setting = path.suffix == ".files" or (is_of_case and path.suffix == ".yaml")
        if is_setting and not has_input:
            raise ValueError(f"{path} has no input. Add {path.stem}.in, which may be empty.")


def _read_case_settings(stdin: Path) -> dict[str, Any]:
    """Return the fields of a test case that come from its ``.yaml`` and ``.files``."""
    path = name_beside(stdin, ".yaml")
    settings = PackageSettings(load_yaml(path, as_text=True), str(path))
    settings.reject_unknown(_CASE_KEYS)
    if not isinstance(settings.values.get("args", []), list):
        raise settings.error("args", "must be a list, such as [-n, 'two words']")
    exit_code = settings.text("exit_code", "0")
    if not exit_code.isdecimal():
        raise settings.error("exit_code", "must be a number from 0 to 255")

    files = name_beside(stdin, ".files")
    fields = {
        "args": list(settings.words("args")),
        "exit_code": int(exit_code),
        "files": list_files(files) if files.is_dir() else {},
    }
    return {name: value for name, value in fields.items() if value}


def _load_program(path: Path) -> dict[str, Any]:
    is_validator = any(
        name.startswith("output_validator") for name in (path.name, path.parent.name)
    )
    return load_checker(path, packaged=is_validator)
