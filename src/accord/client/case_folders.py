"""The tests of a folder: inputs with their answers, in groups as they count."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

_ANSWERS = (".ans", ".out", ".a")


def cases_in(folder: str | Path, *, unanswered: bool = False) -> list[dict[str, Any]]:
    """Return the cases of a folder, for the field ``cases``: each ``NAME.in`` is an input, and ``NAME.ans``
    (or ``.out``, ``.a``) what is expected for it. Raises ValueError where there are none, and where one has
    no answer, unless that is allowed: a program passes it if it ends without an error.
    """
    found = _cases(Path(folder), unanswered=unanswered)
    if not found:
        raise ValueError(f"{folder} has no tests. Name them 1.in and 1.ans, and so on.")
    return [{k: v.read_bytes() if k != "name" else v for k, v in one.items()} for one in found]


def _cases(folder: Path, *, unanswered: bool) -> list[dict[str, Any]]:
    """Return the tests of one folder, with files as their contents."""
    files = {path.name: path for path in folder.iterdir() if path.is_file()}
    names = sorted((name[:-3] for name in files if name.endswith(".in")), key=natural)
    found = []
    for name in names:
        answers = [files[name + suffix] for suffix in _ANSWERS if name + suffix in files]
        if not answers and not unanswered:
            raise ValueError(f"{files[name + '.in']} has no answer. Add {name}.ans.")
        answer = {"expected": answers[0]} if answers else {}
        found.append({"name": name, "stdin": files[name + ".in"], **answer})
    alone = sorted(name for name in files if name.endswith(".ans") and name[:-4] not in names)
    if alone:
        raise ValueError(f"{files[alone[0]]} has no input. Add {alone[0][:-4]}.in.")
    return found


def natural(name: str) -> list[tuple[int, int, str]]:
    """Return a key by which 2 comes before 10."""
    parts = re.findall(r"\d+|\D+", name)
    return [(0, int(part), "") if part.isdecimal() else (1, 0, part) for part in parts]


def load_yaml(path: Path) -> dict[str, Any]:
    """Return a file as a mapping, empty where there is none. No tag makes an object of it. Raises
    ValueError.
    """
    import yaml

    if not path.is_file():
        return {}
    try:
        found = yaml.safe_load(path.read_text(encoding="utf-8"))
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise ValueError(f"{path} is not valid YAML. Line {line}: {error.problem}.") from error
    except (yaml.YAMLError, UnicodeDecodeError) as error:
        raise ValueError(f"{path} is not valid YAML: {error}.") from error
    if found is None or isinstance(found, dict):
        return found or {}
    raise ValueError(f"{path} must hold names with values, such as name: Two sums.")


def words(value: Any) -> tuple[str, ...]:
    """Return words that are written as a text or as a list.

    >>> words("custom interactive"), words(["a b", 1]), words(None)
    (('custom', 'interactive'), ('a b', '1'), ())
    """
    return tuple(map(str, value) if isinstance(value, list) else str(value or "").split())


def number(value: Any, place: object) -> float:
    """Return a number that a package has at some place. Raises ValueError."""
    try:
        return float(value)
    except (TypeError, ValueError) as error:
        raise ValueError(f"{place}: {value} is not a number that Accord supports here.") from error


class Groups:
    """The tests of a problem, in groups. Samples have no points.

    In a folder that has nothing but tests, each counts by itself. In a package, a program gets one point if
    it passes all, or what the settings of each folder say (``scoring``).
    """

    def __init__(
        self, data: Path, *, legacy: bool, scoring: bool, packaged: bool, unanswered: bool
    ) -> None:
        self._data = data
        self._legacy = legacy
        self._scoring = scoring
        self._unanswered = unanswered
        self.arguments: dict[tuple[str, ...], Path] = {}
        """The arguments for the checker, each with a folder. Tests have them as ``judge_args``."""
        settings = self._settings(data, {})
        hidden = data / "secret" if (data / "secret").is_dir() else data
        if scoring:
            self.hidden = self._scored(hidden, settings, 100.0, "sum")
        else:
            points = {"points": 1} if packaged else {}
            self.hidden = [{**points, "cases": self._below(hidden, settings)}]
        self.hidden = [group for group in self.hidden if group["cases"]]
        if not self.hidden:
            raise ValueError(f"{hidden} has no tests. Name them 1.in and 1.ans, and so on.")
        sample = data / "sample"
        self.samples = self._below(sample, settings) if sample.is_dir() else []

    def _settings(self, folder: Path, above: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return what the file of a folder says, with what it takes over from above."""
        own = load_yaml(folder / "testdata.yaml") or load_yaml(folder / "test_group.yaml")
        flags = {*words(own.get("grader_flags"))}
        accepting = flags & {"always_accept", "accept_if_any_accepted"} if not self._scoring else ()
        if own.get("grading", "default") != "default" or accepting:
            raise ValueError(
                f"{folder}: Accord has no other graders than the default one, and a pass-fail problem needs "
                "all tests. Use the type scoring, with the grader_flags sum, avg or min."
            )
        if self._legacy:
            return own or above
        return {key: value for key, value in above.items() if key != "scoring"} | own

    def _folders(self, folder: Path) -> list[Path]:
        if folder == self._data:  # other things lie beside the tests
            return []
        inner = (path for path in folder.iterdir() if path.is_dir() and path.suffix != ".files")
        return sorted(inner, key=lambda path: natural(path.name))

    def _below(self, folder: Path, above: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Return the tests of a folder and of those in it."""
        settings = self._settings(folder, above)
        inner = [case for path in self._folders(folder) for case in self._below(path, settings)]
        return self._own(folder, settings) + inner

    def _own(self, folder: Path, settings: Mapping[str, Any]) -> list[dict[str, Any]]:
        found = _cases(folder, unanswered=self._unanswered)
        within = folder.relative_to(self._data).as_posix().removeprefix("secret").strip("/.")
        for case in found:
            path = folder / case["name"]
            wanted = {**settings, **load_yaml(path.with_name(f"{path.name}.yaml"))}
            if wanted.get("args") or path.with_name(f"{path.name}.files").is_dir():
                raise ValueError(f"{path}: Accord supports only tests by standard input.")
            flags = wanted.get("output_validator_args") or wanted.get("output_validator_flags")
            flags = flags.get("flags") if isinstance(flags, Mapping) else flags
            self.arguments.setdefault(words(flags), folder)
            case["judge_args"] = list(words(flags))
            case["name"] = f"{within}/{case['name']}" if within else case["name"]
        return found

    def _scored(
        self, folder: Path, above: Mapping[str, Any], most: float, mode: str, part: float = 1.0
    ) -> list[dict[str, Any]]:
        """Return the groups of a folder: it counts as a whole, or each part by itself. ``part`` of its points
        count, where the old form takes the mean.
        """
        settings = self._settings(folder, above)
        rule = settings.get("scoring") or {}
        if self._legacy:
            modes = {"sum", "avg", "min", "max"} & set(words(settings.get("grader_flags")))
            mode = modes.pop() if modes else "sum"
            most = part * number(settings.get("accept_score", 1), folder)
        else:
            mode = rule.get("aggregation", mode)
            most = number(rule.get("score", most), folder)
        if mode == "max":
            raise ValueError(
                f"{folder}: Accord supports sum, avg and min of the points, but not max."
            )
        if number(settings.get("reject_score", 0), folder):
            raise ValueError(
                f"{folder}: Accord gives no points for a failed test. Remove reject_score."
            )
        name = folder.relative_to(self._data).as_posix()
        needed = [self._data / path for path in words(rule.get("require_pass"))]
        if mode not in ("sum", "avg"):  # what must pass before is judged as a part of it
            cases = [case for path in needed for case in self._below(path, settings)]
            return [{"name": name, "points": most, "cases": cases + self._below(folder, above)}]
        if needed:
            raise ValueError(f"{folder}: Accord supports require_pass only with pass-fail or min.")
        own, inner = self._own(folder, settings), self._folders(folder)
        mean = 1 / max(1, len(own) + len(inner)) if mode == "avg" else 1.0
        share = most * mean if self._legacy else self._share(most, len(own), inner)
        groups = [
            one
            for path in inner
            for one in self._scored(path, settings, share, "pass-fail", part * mean)
        ]
        return [{"name": name, "cases": [{**case, "points": share} for case in own]}, *groups]

    def _share(self, most: float, tests: int, inner: Iterable[Path]) -> float:
        """Return the points of each part that does not say how many it has."""
        rules = [(path, self._settings(path, {}).get("scoring") or {}) for path in inner]
        said = [number(rule["score"], path) for path, rule in rules if "score" in rule]
        return max(0.0, most - sum(said)) / max(1, tests + len(rules) - len(said))
