"""Loads test cases from a directory: inputs, expected outputs and scoring groups."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from accord.client.links import check_link, is_hidden

_EXPECTED_OUTPUT_SUFFIXES = (".ans", ".out", ".a")


def load_cases(
    directory: str | Path, *, allow_missing_expected: bool = False
) -> list[dict[str, Any]]:
    """Load a directory's test cases for the ``cases`` field.

    Each ``NAME.in`` is an input, and ``NAME.ans`` (or ``.out``, ``.a``) is its expected output. Raises
    ValueError if there are no test cases, a link leaves the directory, or an expected output is missing.
    With ``allow_missing_expected``, such a test case passes if the program exits without an error.
    """
    cases = _find_cases(Path(directory), allow_missing_expected=allow_missing_expected)
    if not cases:
        raise ValueError(f"{directory} has no tests. Name them 1.in and 1.ans, and so on.")
    for path in (path for case in cases for field, path in case.items() if field != "name"):
        check_link(path, Path(directory))
    return [
        {k: _read_test_file(v) if k != "name" else v for k, v in case.items()} for case in cases
    ]


def _read_test_file(path: Path) -> bytes:
    """Read a file, converting CRLF if it is UTF-8 text. The server converts other encodings."""
    data = path.read_bytes()
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return data
    return data if "\0" in text else data.replace(b"\r\n", b"\n")


def _find_cases(directory: Path, *, allow_missing_expected: bool) -> list[dict[str, Any]]:
    """Return the test cases directly in a directory, with paths in place of contents."""
    files = {path.name: path for path in directory.iterdir() if path.is_file()}
    names = sorted((name[:-3] for name in files if name.endswith(".in")), key=natural_sort_key)
    cases = []
    for name in names:
        expected_files = [
            files[name + suffix] for suffix in _EXPECTED_OUTPUT_SUFFIXES if name + suffix in files
        ]
        if not expected_files and not allow_missing_expected:
            raise ValueError(f"{files[name + '.in']} has no answer. Add {name}.ans.")
        expected_field = {"expected": expected_files[0]} if expected_files else {}
        cases.append({"name": name, "stdin": files[name + ".in"], **expected_field})
    orphans = sorted(name for name in files if name.endswith(".ans") and name[:-4] not in names)
    if orphans:
        raise ValueError(f"{files[orphans[0]]} has no input. Add {orphans[0][:-4]}.in.")
    return cases


def natural_sort_key(name: str) -> list[tuple[int, int, str]]:
    """Return a sort key that orders 2 before 10."""
    parts = re.findall(r"\d+|\D+", name)
    return [(0, int(part), "") if part.isdecimal() else (1, 0, part) for part in parts]


def load_yaml(path: Path) -> dict[str, Any]:
    """Safely load a YAML mapping; a missing file gives an empty one. Raises ValueError if it is invalid."""
    import yaml

    if not path.is_file():
        return {}
    try:
        document = yaml.safe_load(path.read_text(encoding="utf-8"))
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise ValueError(f"{path} is not valid YAML. Line {line}: {error.problem}.") from error
    except (yaml.YAMLError, UnicodeDecodeError) as error:
        raise ValueError(f"{path} is not valid YAML: {error}.") from error
    if document is None or isinstance(document, dict):
        return document or {}
    raise ValueError(f"{path} must be a YAML mapping, such as name: Two sums.")


def parse_words(value: Any) -> tuple[str, ...]:
    """Parse a whitespace-separated string, or a list, into a tuple of strings.

    >>> parse_words("custom interactive"), parse_words(["a b", 1]), parse_words(None)
    (('custom', 'interactive'), ('a b', '1'), ())
    """
    return tuple(map(str, value) if isinstance(value, list) else str(value or "").split())


def parse_number(value: Any, location: object) -> float:
    """Parse a number from a problem package. Raises ValueError, naming ``location``."""
    try:
        return float(value)
    except (TypeError, ValueError) as error:
        raise ValueError(
            f"{location}: {value} is not a number that Accord supports here."
        ) from error


class CaseGroups:
    """A problem's test cases, in scoring groups. Samples carry no points.

    In a plain directory, each test case is scored separately. In a package, a program earns one point for
    passing all test cases or, with ``scoring``, the points that each directory's settings define.
    """

    def __init__(
        self,
        data_dir: Path,
        *,
        legacy: bool,
        scoring: bool,
        packaged: bool,
        allow_missing_expected: bool,
    ) -> None:
        self._data_dir = data_dir
        self._legacy = legacy
        self._scoring = scoring
        self._allow_missing_expected = allow_missing_expected
        self.checker_args: dict[tuple[str, ...], Path] = {}
        """Each distinct list of checker arguments (``checker_args``), with the first directory that uses
        it.
        """
        settings = self._load_settings(data_dir, {})
        hidden_dir = data_dir / "secret" if (data_dir / "secret").is_dir() else data_dir
        if scoring:
            self.hidden = self._scoring_groups(hidden_dir, settings, 100.0, "sum")
        else:
            points = {"points": 1} if packaged else {}
            self.hidden = [{**points, "cases": self._collect_cases(hidden_dir, settings)}]
        self.hidden = [group for group in self.hidden if group["cases"]]
        if not self.hidden:
            raise ValueError(f"{hidden_dir} has no tests. Name them 1.in and 1.ans, and so on.")
        sample_dir = data_dir / "sample"
        self.samples = self._collect_cases(sample_dir, settings) if sample_dir.is_dir() else []

    def _load_settings(self, directory: Path, inherited: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a directory's settings, merged with those inherited from its parent."""
        own_settings = load_yaml(directory / "testdata.yaml") or load_yaml(
            directory / "test_group.yaml"
        )
        flags = {*parse_words(own_settings.get("grader_flags"))}
        lenient_flags = (
            flags & {"always_accept", "accept_if_any_accepted"} if not self._scoring else ()
        )
        if own_settings.get("grading", "default") != "default" or lenient_flags:
            raise ValueError(
                f"{directory}: Accord supports only the default grader, and a pass-fail problem needs "
                "all tests. Use the type scoring, with the grader_flags sum, avg or min."
            )
        if self._legacy:
            return own_settings or inherited
        return {key: value for key, value in inherited.items() if key != "scoring"} | own_settings

    def _subdirectories(self, directory: Path) -> list[Path]:
        if directory == self._data_dir:  # its subdirectories need not hold test cases
            return []
        children = (
            path for path in directory.iterdir() if path.is_dir() and path.suffix != ".files"
        )
        return sorted(children, key=lambda path: natural_sort_key(path.name))

    def _collect_cases(self, directory: Path, inherited: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Return the test cases of a directory and, recursively, its subdirectories."""
        settings = self._load_settings(directory, inherited)
        nested_cases = [
            case
            for path in self._subdirectories(directory)
            for case in self._collect_cases(path, settings)
        ]
        return self._direct_cases(directory, settings) + nested_cases

    def _direct_cases(self, directory: Path, settings: Mapping[str, Any]) -> list[dict[str, Any]]:
        cases = _find_cases(directory, allow_missing_expected=self._allow_missing_expected)
        prefix = directory.relative_to(self._data_dir).as_posix().removeprefix("secret").strip("/.")
        for case in cases:
            path = directory / case["name"]
            case_settings = {**settings, **load_yaml(path.with_name(f"{path.name}.yaml"))}
            if case_settings.get("args") or path.with_name(f"{path.name}.files").is_dir():
                raise ValueError(f"{path}: Accord supports only tests by standard input.")
            flags = case_settings.get("output_validator_args") or case_settings.get(
                "output_validator_flags"
            )
            flags = flags.get("flags") if isinstance(flags, Mapping) else flags
            self.checker_args.setdefault(parse_words(flags), directory)
            case["checker_args"] = list(parse_words(flags))
            case["name"] = f"{prefix}/{case['name']}" if prefix else case["name"]
        return cases

    def _scoring_groups(
        self,
        directory: Path,
        inherited: Mapping[str, Any],
        max_points: float,
        mode: str,
        weight: float = 1.0,
    ) -> list[dict[str, Any]]:
        """Return a directory's scoring groups: one all-or-nothing group, or separately scored parts.

        ``weight`` scales the points if an enclosing legacy group averages its parts.
        """
        settings = self._load_settings(directory, inherited)
        scoring = settings.get("scoring") or {}
        if self._legacy:
            modes = {"sum", "avg", "min", "max"} & set(parse_words(settings.get("grader_flags")))
            mode = modes.pop() if modes else "sum"
            max_points = weight * parse_number(settings.get("accept_score", 1), directory)
        else:
            mode = scoring.get("aggregation", mode)
            max_points = parse_number(scoring.get("score", max_points), directory)
        if mode == "max":
            raise ValueError(
                f"{directory}: Accord supports sum, avg and min of the points, but not max."
            )
        if parse_number(settings.get("reject_score", 0), directory):
            raise ValueError(
                f"{directory}: Accord gives no points for a failed test. Remove reject_score."
            )
        name = directory.relative_to(self._data_dir).as_posix()
        required = [*map(Path, parse_words(scoring.get("require_pass")))]
        if any(path.is_absolute() or is_hidden(path) for path in required):
            raise ValueError(f"{directory}: require_pass must name groups in {self._data_dir}.")
        prerequisites = [self._data_dir / path for path in required]
        if mode not in ("sum", "avg"):  # prerequisites become part of the group
            cases = [case for path in prerequisites for case in self._collect_cases(path, settings)]
            return [
                {
                    "name": name,
                    "points": max_points,
                    "cases": cases + self._collect_cases(directory, inherited),
                }
            ]
        if prerequisites:
            raise ValueError(
                f"{directory}: Accord supports require_pass only with pass-fail or min."
            )
        direct_cases, subdirectories = (
            self._direct_cases(directory, settings),
            self._subdirectories(directory),
        )
        averaging_factor = (
            1 / max(1, len(direct_cases) + len(subdirectories)) if mode == "avg" else 1.0
        )
        points_each = (
            max_points * averaging_factor
            if self._legacy
            else self._default_points(max_points, len(direct_cases), subdirectories)
        )
        groups = [
            group
            for path in subdirectories
            for group in self._scoring_groups(
                path, settings, points_each, "pass-fail", weight * averaging_factor
            )
        ]
        return [
            {"name": name, "cases": [{**case, "points": points_each} for case in direct_cases]},
            *groups,
        ]

    def _default_points(
        self, max_points: float, case_count: int, subdirectories: Iterable[Path]
    ) -> float:
        """Split the remaining points evenly among the parts that have no explicit score."""
        rules = [
            (path, self._load_settings(path, {}).get("scoring") or {}) for path in subdirectories
        ]
        explicit_points = [
            parse_number(rule["score"], path) for path, rule in rules if "score" in rule
        ]
        return max(0.0, max_points - sum(explicit_points)) / max(
            1, case_count + len(rules) - len(explicit_points)
        )
