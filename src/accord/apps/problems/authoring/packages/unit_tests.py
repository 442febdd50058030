"""Reads a problem that is graded by the teacher's unit tests, from the directory ``unit_tests``.

The returned problem has no test cases yet. ``accord problem push`` finds them later, by running the
tests on the reference solution in a sandbox.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from accord.apps.problems.authoring.packages.expectations import find_examples
from accord.apps.problems.authoring.packages.model import (
    ExampleSubmission,
    ProblemPackage,
    UnitTests,
)
from accord.apps.problems.authoring.packages.programs import describe_included_code
from accord.apps.problems.authoring.packages.settings import PackageSettings, find_overrides
from accord.apps.problems.authoring.packages.statements import read_statement
from accord.client.files.programs import SUFFIXES_BY_LANGUAGE, list_files

DIRECTORY_NAME = "unit_tests"
"""The directory that holds a package's unit tests, and the key of their settings in ``accord.yaml``."""
_LANGUAGE_BY_FRAMEWORK = {"pytest": "python", "junit": "java"}
_KEYS = ("framework", "command", "report", "visible", "points", "modules", "isolate")
_WHERE_POSSIBLE = "where_possible"
_OTHER_TEST_ENTRIES = (
    "problem.yaml",
    "problem.xml",
    "data",
    "tests",
    "sample",
    "secret",
    "include",
)
_IMPORT_MAIN_PATTERN = re.compile(rb"^\s*(import|from)\s+main\b", re.MULTILINE)
_REPORT_PATTERN = re.compile(r"[\w*.][\w*./-]*")


def read_unit_tests(root: Path) -> ProblemPackage:
    """Load the problem. Raises ValueError, naming the file and the fix."""
    directory = root / DIRECTORY_NAME
    examples = find_examples(root, packaged=False)
    settings = PackageSettings.load(find_overrides(root)).section(DIRECTORY_NAME)
    settings.reject_unknown(_KEYS)

    files = {n: p for n, p in list_files(directory).items() if "__pycache__" not in Path(n).parts}
    if not files:
        raise ValueError(f"{directory} is empty. Put the tests into it.")
    for name in _OTHER_TEST_ENTRIES:
        if (root / name).exists():
            raise ValueError(f"{root / name} has no effect beside {directory}. Move or remove it.")

    reference = next((e for e in examples if e.name.startswith("accepted/")), None)
    if reference is None:
        raise ValueError(
            f"{root / 'submissions' / 'accepted'} needs a reference solution. The tests that it passes "
            "are those that submissions must pass."
        )

    language = _detect_language(reference)
    framework = _choose_framework(settings, language)
    points = settings.section("points")
    tests = UnitTests(
        framework=framework,
        command=settings.text("command"),
        report=settings.text("report", "report.xml"),
        visible=settings.words("visible"),
        points={pattern: points.number(pattern) for pattern in points.values},
        modules=settings.words("modules") or find_modules(reference, files),
        reference=reference.name,
        isolate=read_isolate(settings),
    )

    if tests.isolate and framework != "pytest":
        raise settings.error("isolate", f"can be true only with pytest. Write {_WHERE_POSSIBLE}")
    if not _REPORT_PATTERN.fullmatch(tests.report):
        raise settings.error("report", "must be a relative path, in which * matches any name")
    if framework == "pytest" and "main.py" in files:
        raise ValueError(f"{files['main.py']} has the name of the submission. Rename it.")
    if framework == "junit" and not any(name.endswith(".jar") for name in files):
        raise ValueError(f"Put junit-platform-console-standalone.jar into {directory}.")

    statement = read_statement(root, {})
    problem = {
        **statement.fields,
        "languages": [language],
        "include": {language: describe_included_code(language, files, examples)},
    }
    return ProblemPackage(
        problem=problem,
        programs=examples,
        unit_tests=tests,
        uses_pytest=framework == "pytest",
        exposed_tests="" if framework == "pytest" else "Only pytest's tests can be isolated.",
        notes=statement.notes,
    )


def read_isolate(settings: PackageSettings) -> bool | None:
    """Return the setting ``isolate``, or None if each test is isolated where possible. Raises ValueError."""
    value = settings.values.get("isolate", _WHERE_POSSIBLE)
    if not (isinstance(value, bool) or value == _WHERE_POSSIBLE):
        raise settings.error("isolate", f"must be true, false or {_WHERE_POSSIBLE}, not {value}")
    return value if isinstance(value, bool) else None


def _detect_language(reference: ExampleSubmission) -> str:
    suffixes = {Path(name).suffix for name in list_files(reference.path)}
    for language, known in SUFFIXES_BY_LANGUAGE.items():
        if suffixes.intersection(known):
            return language
    raise ValueError(f"{reference.path}: the language is unknown.")


def _choose_framework(settings: PackageSettings, language: str) -> str:
    """Return the framework's name, or an empty string for the teacher's own command."""
    if "command" in settings:
        for key in {"framework", "modules"}.intersection(settings.values):
            raise settings.error(key, "has no effect beside command. Remove one of them")
        return ""
    default = next((k for k, v in _LANGUAGE_BY_FRAMEWORK.items() if v == language), "")
    if not default and "framework" not in settings:
        raise settings.error("command", f"must say how to run tests in {language}")
    framework = settings.choice("framework", _LANGUAGE_BY_FRAMEWORK, default)
    if _LANGUAGE_BY_FRAMEWORK[framework] != language:
        raise settings.error("framework", f"does not suit the reference solution in {language}")
    if "report" in settings or ("modules" in settings and framework != "pytest"):
        key = "report" if "report" in settings else "modules"
        raise settings.error(key, f"has no effect with {framework}. Remove it")
    return framework


def find_modules(reference: ExampleSubmission | None, tests: Mapping[str, Path]) -> Sequence[str]:
    """Return the reference solution's top-level modules.

    If it has only one, which the tests import as ``main``, return that name.
    """
    names = sorted(set(_list_top_level_modules(list_files(reference.path)))) if reference else []
    sources = (path.read_bytes() for path in tests.values() if path.suffix == ".py")
    imports_main = any(_IMPORT_MAIN_PATTERN.search(source) for source in sources)
    return ["main"] if imports_main and len(names) <= 1 else names


def _list_top_level_modules(files: Mapping[str, Path]) -> Iterator[str]:
    stems = (Path(name).parts[0].removesuffix(".py") for name in files if name.endswith(".py"))
    return (stem for stem in stems if stem.isidentifier())
