"""Reads a package of Codeforces Polygon, which ``problem.xml`` describes."""

from __future__ import annotations

import graphlib
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any
from xml.etree import ElementTree as ET

from accord.apps.problems.authoring.packages.model import (
    ExampleSubmission,
    Expectation,
    ProblemPackage,
    Timing,
)
from accord.apps.problems.authoring.packages.programs import describe_included_code
from accord.apps.problems.authoring.packages.settings import PackageSettings
from accord.apps.problems.authoring.packages.statements import read_statement
from accord.client.files.links import is_hidden
from accord.client.files.programs import load_program

_RULES_BY_TAG: Mapping[str, Mapping[str, Any]] = {
    "main": {"permitted": ("AC",), "time_bound": "lower"},
    "accepted": {"permitted": ("AC",), "time_bound": "lower"},
    "rejected": {"required": ("WA", "TLE", "RTE")},
    "wrong-answer": {"permitted": ("AC", "WA"), "required": ("WA",)},
    "presentation-error": {"permitted": ("AC", "WA"), "required": ("WA",)},
    "time-limit-exceeded": {"permitted": ("AC", "TLE"), "required": ("TLE",)},
    "time-limit-exceeded-or-accepted": {"permitted": ("AC", "TLE")},
    "time-limit-exceeded-or-memory-limit-exceeded": {"required": ("TLE", "RTE")},
    "memory-limit-exceeded": {"permitted": ("AC", "RTE"), "required": ("RTE",)},
}
"""The results that a Polygon solution must get, by its tag. Solutions with other tags, such as
do-not-run, are left out.
"""
_LANGUAGE_BY_TYPE_PATTERN = {
    r"cpp": "cpp",
    r"c\.": "c",
    r"java\d": "java",
    r"python\.?(?:2|pypy2)": "python2",
    r"python": "python",
}
_PATH_PATTERN = re.compile(r"[^%]*%\d{0,2}d[^%]*")
_ROOT_GROUP = "tests"


def read_polygon(root: Path) -> ProblemPackage:
    """Load a full package. Raises ValueError, naming the file and the fix."""
    document = _load_xml(root / "problem.xml")
    judging = document.find("judging")
    testsets = document.findall("judging/testset")
    testset = next((e for e in testsets if e.get("name") == "tests"), next(iter(testsets), None))
    if judging is None or testset is None:
        raise ValueError(
            f"{root / 'problem.xml'} has no testset. Download the package from Polygon."
        )

    options = _settings(root, judging)
    for key, default in (("run-count", "1"), ("treat-points-from-checker-as-percent", "false")):
        if options.text(key, default) != default:
            raise options.error(key, f"must be {default}: Accord supports nothing else")

    limits = PackageSettings({child.tag: child.text for child in testset}, options.location)
    examples = list(_find_solutions(root, document))
    names = {name.get("language"): name.get("value") for name in document.findall("names/name")}
    statement = read_statement(
        root, {"name": names.get("english") or next(iter(names.values()), "")}
    )

    checking = _checking_fields(root, document, options)
    cases = list(_load_cases(root, testset, options, needs_answers="interactor" not in checking))
    problem = {
        **statement.fields,
        "groups": _build_groups(root, testset, cases, show_samples="interactor" not in checking),
        "limits": {
            "cpu": limits.number("time-limit", 1000, minimum=10) / 1000,
            "memory": int(limits.number("memory-limit", 256 << 20)),
            "output": 64 << 20,  # Polygon has no limit of its own
        },
        "include": _load_included_code(root, document, examples),
        **checking,
    }

    notes = [f"The testset {e.get('name')} has no effect." for e in testsets if e is not testset]
    notes += statement.notes
    timing = Timing(multiplier=1, safety_margin=1)
    return ProblemPackage(
        problem=problem, programs=examples, notes=notes, timing=timing, judge_all_cases=True
    )


def _load_xml(path: Path) -> ET.Element:
    class NoEntities(ET.TreeBuilder):
        def doctype(self, *_: object) -> None:
            raise ValueError(f"{path} must not have a DOCTYPE. Remove it.")

    try:
        # Without a DOCTYPE there are no entities, which are what makes XML unsafe.
        return ET.fromstring(path.read_bytes(), ET.XMLParser(target=NoEntities()))  # noqa: S314
    except ET.ParseError as error:
        raise ValueError(f"{path} is not valid XML: {error}.") from error


def _settings(root: Path, element: ET.Element) -> PackageSettings:
    values = {key: value for key, value in element.attrib.items() if value}
    return PackageSettings(values, f"{root / 'problem.xml'}, {element.tag}")


def _file(root: Path, name: str | None, advice: str = "Download the package again.") -> Path:
    """Return a file that ``problem.xml`` names. Raises ValueError if it is missing or outside."""
    relative = PurePosixPath((name or "").replace("\\", "/"))
    if relative.is_absolute() or ":" in str(relative) or is_hidden(Path(relative)):
        raise ValueError(f"{root / 'problem.xml'} names {name}, which is not part of the package.")
    if not (path := root / relative).is_file():
        raise ValueError(f"{path} is missing. {advice}")
    return path


def _language(source_type: str) -> str | None:
    matches = (name for p, name in _LANGUAGE_BY_TYPE_PATTERN.items() if re.match(p, source_type))
    return next(matches, None)


def _find_solutions(root: Path, document: ET.Element) -> Iterator[ExampleSubmission]:
    for solution in document.findall("assets/solutions/solution"):
        tag = solution.get("tag", "")
        source = solution.find("source")
        if source is not None and tag in _RULES_BY_TAG:
            path = _file(root, source.get("path"))
            yield ExampleSubmission(
                name=path.relative_to(root).as_posix(),
                path=path,
                language=_language(source.get("type", "")),
                expectations=[Expectation(label=tag.replace("-", " "), **_RULES_BY_TAG[tag])],
            )


def _checking_fields(root: Path, document: ET.Element, options: PackageSettings) -> dict[str, Any]:
    headers = [
        _file(root, resource.get("path"))
        for resource in document.findall("files/resources/file")
        if resource.get("path", "").endswith((".h", ".hpp"))
    ]

    def load(role: str) -> dict[str, Any] | None:
        if (source := document.find(f"assets/{role}/source")) is None:
            return None
        path = _file(root, source.get("path"))
        beside = [header for header in [path.with_name("testlib.h")] if header.is_file()]
        files = {file.name: file for file in (*beside, *headers, path)}
        if b"testlib.h" in path.read_bytes() and "testlib.h" not in files:
            raise ValueError(f"{path} needs testlib.h. Put it in the same directory.")
        return load_program(path, files) | {"protocol": "testlib"}

    checker = load("checker")
    interactor = load("interactor")
    expected = {"type": "program", **checker} if checker else {"type": "tokens"}
    if options.text("output-file", "stdout") != "stdout" and not interactor:
        expected["file"] = options.text("output-file")
    return {"expected": expected} | ({"interactor": interactor} if interactor else {})


def _load_included_code(
    root: Path, document: ET.Element, examples: Sequence[ExampleSubmission]
) -> dict[str, Any]:
    """Return the resources that are compiled with solutions, in the form of a problem's ``include``."""
    by_language: dict[str, dict[str, Path]] = {}
    for resource in document.findall("files/resources/file"):
        if resource.find("assets/asset[@name='solution']") is not None:
            path = _file(root, resource.get("path"))
            for source_type in resource.get("for-types", "").split(";"):
                language = source_type.partition(".")[0].rstrip("*0123456789")
                if language in ("c", "cpp", "java", "python"):
                    by_language.setdefault(language, {})[path.name] = path
    return {
        name: describe_included_code(name, files, examples) for name, files in by_language.items()
    }


def _load_cases(
    root: Path, testset: ET.Element, options: PackageSettings, *, needs_answers: bool
) -> Iterator[tuple[PackageSettings, dict[str, Any]]]:
    """Yield each test's attributes and its test case."""
    patterns = [testset.findtext(f"{kind}-path-pattern", "") for kind in ("input", "answer")]
    if not all(map(_PATH_PATTERN.fullmatch, patterns)):
        raise options.error("testset", "needs path patterns such as tests/%02d and tests/%02d.a")
    advice = "Download the full package (Linux), which has the generated tests, or run doall.sh."
    for number, test in enumerate(testset.findall("tests/test"), start=1):
        attributes = _settings(root, test)
        stdin = _file(root, patterns[0] % number, advice)
        case: dict[str, Any] = {"name": str(number), "stdin": stdin}
        if needs_answers or (root / (patterns[1] % number)).exists():
            case["expected"] = _file(root, patterns[1] % number, advice)
        if options.text("input-file", "stdin") != "stdin":
            case["files"] = {options.text("input-file"): stdin}
        yield attributes, case


def _build_groups(
    root: Path,
    testset: ET.Element,
    tests: Sequence[tuple[PackageSettings, dict[str, Any]]],
    *,
    show_samples: bool,
) -> list[dict[str, Any]]:
    """Return the tree of groups.

    A sample may appear both in the group "sample" and in its scoring group, but runs only once.
    """
    if not tests:
        raise ValueError(f"{root / 'problem.xml'} has no tests. Add some in Polygon.")

    declared = {group.get("name", ""): group for group in testset.findall("groups/group")}
    is_scoring = any(test.number("points") for test, _ in tests) or any(
        _settings(root, group).number("points") for group in declared.values()
    )

    cases_by_group: dict[str, list[dict[str, Any]]] = {}
    for test, case in tests:
        if is_scoring:
            case["points"] = test.number("points")
            cases_by_group.setdefault(test.text("group"), []).append(case)
        elif not (show_samples and test.text("sample") == "true"):
            cases_by_group.setdefault("", []).append(case)

    samples = [case for test, case in tests if show_samples and test.text("sample") == "true"]
    groups: list[dict[str, Any]] = [
        {"name": _ROOT_GROUP} | ({} if is_scoring else {"points": 1, "stop_at_failure": True})
    ]
    if samples:
        groups.append(
            {"name": "sample", "parent": _ROOT_GROUP, "sample": True, "points": 0, "cases": samples}
        )

    dependencies = {
        name: [
            required
            for element in declared.get(name, ET.Element("group")).findall(
                "dependencies/dependency"
            )
            if (required := element.get("group", "")) in cases_by_group
        ]
        for name in cases_by_group
    }

    for name in _dependencies_first(root, dependencies):
        cases = cases_by_group[name]
        rules = _settings(root, declared.get(name, ET.Element("group")))
        group = {
            "name": f"group {name}" if name else "secret",
            "parent": _ROOT_GROUP,
            "cases": cases,
            "require_pass": [f"group {required}" for required in dependencies[name]],
            "stop_at_failure": not is_scoring,
        }
        if (
            rules.choice("points-policy", ("each-test", "complete-group"), "each-test")
            != "each-test"
        ):
            points = rules.number("points", sum(case.get("points", 0) for case in cases))
            group |= {"points": points, "stop_at_failure": True}
        groups.append(group)
    return groups


def _dependencies_first(root: Path, dependencies: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the groups in their given order, except that each follows those that it depends on."""
    try:
        graphlib.TopologicalSorter(dependencies).prepare()
    except graphlib.CycleError as error:
        raise ValueError(
            f"{root / 'problem.xml'}: groups depend on each other in a circle."
        ) from error
    ordered: dict[str, None] = {}
    while len(ordered) < len(dependencies):
        ready = (
            n
            for n, needs in dependencies.items()
            if n not in ordered and ordered.keys() >= {*needs}
        )
        ordered[next(ready)] = None
    return list(ordered)
