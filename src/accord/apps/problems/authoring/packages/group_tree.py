"""Reads the directory ``data`` of a Kattis package into the API's tree of groups.

Each group is named by its path under
``data``, and the root is named ``data``. The format has two versions, ``legacy`` and ``2025-09``;
problemtools is its reference implementation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.apps.problems.authoring.packages.input_validators import Input
from accord.apps.problems.authoring.packages.model import ExampleOutput, Interval
from accord.apps.problems.authoring.packages.settings import PackageSettings
from accord.client.files.case_directories import find_cases, list_directory, name_beside
from accord.client.files.programs import list_files

ROOT_GROUP = "data"
_CONFIG_FILES = ("test_group.yaml", "testdata.yaml")
_JUDGED_DIRECTORIES = ("sample", "secret")
_UNJUDGED_PREFIXES = ("invalid_", "valid_", "bad", "fuzz", "testing_tool")
"""Directories of ``data`` that test the validators: those of the format, and those of BAPCtools."""
_MAX_DIRECTORIES = 10_000
"""The most directories that are read. Links can make a small package expand to any number."""
_LEGACY_GRADING_KEYS = (
    "on_reject",
    "grading",
    "grader_flags",
    "accept_score",
    "reject_score",
    "range",
)
_LEGACY_KEYS = (
    *_LEGACY_GRADING_KEYS,
    "output_validator_flags",
    "output_validator_args",
    "input_validator_flags",
    "input_validator_args",
)
_INHERITED_KEYS = (
    "args",
    "output_validator_args",
    "output_validator_flags",
    "full_feedback",
    "input_validator_args",
    "input_validator_flags",
    "input_visualizer_args",
    "output_visualizer_args",
)
_CASE_KEYS = (*_INHERITED_KEYS, "hint", "description")
_SCORING_KEYS = ("max_score", "score_aggregation", "require_pass")
_DRAFT_SCORING_KEYS = dict(
    zip(("score", "aggregation", "require_pass"), _SCORING_KEYS, strict=True)
)
"""The keys under ``scoring`` in drafts of 2025-09, with their final names."""
_GRADER_FLAGS: Mapping[str, Mapping[str, Any]] = {
    **{mode: {"aggregation": mode} for mode in ("sum", "avg", "min", "max")},
    **{mode: {"verdict": mode} for mode in ("worst_error", "first_error", "always_accept")},
    "no_errors": {"verdict": "worst_error"},
    "ignore_sample": {"ignore_sample": True},
    "accept_if_any_accepted": {"accept_if_any_accepted": True},
}


def uses_legacy_grading(data_dir: Path) -> bool:
    """Return whether any ``testdata.yaml`` has grading keys of the legacy format.

    Packages in a draft of 2025-09 may have them too, because problemtools expects them there.
    """
    files = (PackageSettings.load(path) for path in data_dir.rglob("testdata.yaml"))
    return any(key in settings for settings in files for key in _LEGACY_GRADING_KEYS)


class GroupTree:
    """The groups of one package. Call ``read_legacy`` or ``read_current`` once. Both raise ValueError.

    Args:
        scoring: whether the problem's type is ``scoring``. Otherwise it gives one point.
        has_validator: whether it has a custom output validator, which may not need answer files.
        awards_points: whether that validator may write ``score.txt``.
        show_samples: False if the samples' files mean nothing to submitters.
    """

    def __init__(
        self,
        data_dir: Path,
        *,
        scoring: bool,
        has_validator: bool,
        awards_points: bool,
        show_samples: bool,
    ) -> None:
        self._data_dir = data_dir
        self._scoring = scoring
        self._has_validator = has_validator
        self._awards_points = awards_points and scoring
        self._show_samples = show_samples
        self._directory_count = 0
        self.groups: list[dict[str, Any]] = []
        """The API's groups, each before its subgroups."""
        self.test_paths: dict[str, str] = {}
        """The path under ``data`` of each test case, by its name."""
        self.score_ranges: dict[str, Interval] = {}
        self.notes: list[str] = []
        self._case_settings: dict[Path, PackageSettings] = {}
        """The settings of each test case, by the input file."""

    # -- the legacy format ---------------------------------------------------------------

    def read_legacy(self, overrides: Mapping[str, Any]) -> None:
        """Read the groups of the legacy format, where a group inherits each key that it does not
        set.

        ``overrides`` come from ``problem.yaml``, and apply to every group.
        """
        self._check_top_level()
        self._read_legacy_group(self._data_dir, "", {}, overrides)
        if not self._scoring:
            self.groups[0]["points"] = 1

    def _read_legacy_group(
        self,
        directory: Path,
        parent: str,
        inherited: Mapping[str, Any],
        overrides: Mapping[str, Any],
    ) -> None:
        own = self._load_config(directory)
        own.reject_unknown(_LEGACY_KEYS)
        settings = PackageSettings({**inherited, **own.values, **overrides}, own.location)

        name = self._name(directory)
        group = self._add_group(name, parent, **self._legacy_rules(settings, name))
        case_rules = {
            "reject_points": settings.number("reject_score"),
            "unbounded": self._awards_points,
        }
        group |= case_rules

        position = len(self.groups)
        for part in self._parts(directory):
            if isinstance(part, Path):
                self._read_legacy_group(part, name, settings.values, overrides)
                continue
            case = self._load_case(part, settings)
            case["points"] = settings.number("accept_score", 1)
            if len(self.groups) == position:
                group["cases"].append(case)
            else:
                # A group's own test cases are judged before its subgroups. This one comes after a
                # subgroup, so it gets a group of its own to keep the order.
                self._add_group(
                    self.test_paths[case["name"]] + ".in", name, cases=[case], **case_rules
                )

        if not group["cases"] and len(self.groups) == position:
            self.groups.pop()

    def _legacy_rules(self, settings: PackageSettings, name: str) -> dict[str, Any]:
        on_reject = settings.choice("on_reject", ("break", "continue"), "break")
        rules: dict[str, Any] = {"stop_at_failure": on_reject == "break", "verdict": "worst_error"}
        if settings.choice("grading", ("default", "custom"), "default") == "custom":
            rules["aggregator_args"] = list(settings.words("grader_flags"))
        else:
            for flag in settings.words("grader_flags", _GRADER_FLAGS):
                rules |= _GRADER_FLAGS[flag]
        if self._scoring and "range" in settings:
            _, high = self.score_ranges[name] = settings.interval("range")
            rules |= {} if high is None else {"max_points": max(high, 0.0)}
        return rules

    # -- 2025-09 -------------------------------------------------------------------------

    def read_current(self, *, draft: bool) -> None:
        """Read the groups of version 2025-09. In a ``draft`` of that version, groups without a
        score share their parent's remaining points.
        """
        self._check_top_level()
        root = self._load_current(self._data_dir, None)
        self._reject_scoring_keys(root, "belongs in secret or one of its groups")
        self._add_group(ROOT_GROUP, "", **self._root_rules())
        sample = self._load_current(self._data_dir / "sample", root)
        self._reject_scoring_keys(sample, "is not allowed for the samples")
        if cases := self._collect_cases(self._data_dir / "sample", sample):
            self._add_group("sample", ROOT_GROUP, cases=cases, points=0)
        secret = self._load_current(self._data_dir / "secret", root)
        max_score = self._max_score(secret, 100.0)
        self._read_current_group(
            self._data_dir / "secret", ROOT_GROUP, secret, max_score, draft=draft
        )

    def _root_rules(self) -> dict[str, Any]:
        if self._scoring:  # only the group "secret" decides the verdict and the score
            return {"ignore_sample": True}
        return {"points": 1, "stop_at_failure": True}

    def _read_current_group(
        self,
        directory: Path,
        parent: str,
        settings: PackageSettings,
        max_score: float | None,
        *,
        draft: bool,
    ) -> None:
        """Read ``secret`` or one of its groups. ``max_score`` is None if it is unbounded."""
        name = self._name(directory)
        default = "sum" if parent == ROOT_GROUP and self._scoring else "pass-fail"
        mode = settings.choice("score_aggregation", ("pass-fail", "sum", "min"), default)
        group = self._add_group(name, parent, stop_at_failure=mode != "sum")
        group["require_pass"] = self._requirements(settings, name)

        parts = self._parts(directory)
        subdirectories = [part for part in parts if isinstance(part, Path)]
        is_configured = any((path / f).is_file() for path in subdirectories for f in _CONFIG_FILES)
        if not (is_configured or (draft and self._scoring)):
            subdirectories = []
            group["cases"] = self._collect_cases(directory, settings)
        else:
            cases = (part for part in parts if not isinstance(part, Path))
            group["cases"] = [self._load_case(case, settings) for case in cases]
        if not (group["cases"] or subdirectories):
            raise ValueError(f"{directory} has no tests. Name them 1.in and 1.ans, and so on.")

        children = {path: self._load_current(path, settings) for path in subdirectories}
        part_score = self._score_group(group, settings, mode, max_score, children, draft=draft)
        for path, child in children.items():
            child_score = self._max_score(child, part_score)
            self._read_current_group(path, name, child, child_score, draft=draft)

    def _score_group(
        self,
        group: dict[str, Any],
        settings: PackageSettings,
        mode: str,
        max_score: float | None,
        children: Mapping[Path, PackageSettings],
        *,
        draft: bool,
    ) -> float | None:
        """Set the points of a group and its test cases.

        Return the default maximum score of its subgroups, or None if there is no maximum.
        """
        if not self._scoring:
            return None

        if max_score is None:
            if mode == "pass-fail" or not self._awards_points:
                raise settings.error(
                    "max_score",
                    "must be a number, unless score_aggregation is sum or min and the output validator "
                    "writes score.txt",
                )
            group |= {"aggregation": mode, "unbounded": True}
            group |= {} if draft else self._validator_score("required")
            return None

        self.score_ranges[group["name"]] = (0.0, max_score)
        if mode == "pass-fail":
            group["points"] = max_score
            group |= {} if draft else self._validator_score("forbidden")
            return max_score

        stated = [
            self._max_score(child, None) for child in children.values() if "max_score" in child
        ]
        for child in children.values():
            if child.text("max_score", "" if draft else "unbounded") == "unbounded":
                raise child.error(
                    "max_score", f"must be a number, because {group['name']} is bounded"
                )

        total = sum(filter(None, stated))
        part_score = max_score
        if mode == "sum":
            if total > max_score + 1e-9:
                message = (
                    f"is {max_score:g}, but its groups add up to {total:g}. Change one of them"
                )
                raise settings.error("max_score", message)
            other_parts = len(group["cases"]) + len(children) - len(stated)
            part_score = (max_score - total) / max(1, other_parts)

        for case in group["cases"]:
            case["points"] = part_score
        group["aggregation"] = mode
        return part_score

    def _max_score(self, settings: PackageSettings, default: float | None) -> float | None:
        if "max_score" not in settings:
            return default
        return None if settings.text("max_score") == "unbounded" else settings.number("max_score")

    def _requirements(self, settings: PackageSettings, name: str) -> list[str]:
        earlier = [
            group["name"] for group in self.groups if not f"{name}/".startswith(f"{group['name']}/")
        ]
        required = [word.rstrip("/") for word in settings.words("require_pass")]
        for word in required:
            if word == ROOT_GROUP or word not in ("sample", *earlier):
                message = f"must name sample or an earlier group, such as secret/group1, not {word}"
                raise settings.error("require_pass", message)
        return [word for word in required if word in earlier]

    def _load_current(self, directory: Path, parent: PackageSettings | None) -> PackageSettings:
        own = self._load_config(directory)
        scoring = own.section("scoring")
        scoring.reject_unknown(_DRAFT_SCORING_KEYS)
        if "static_validation_score" in own:
            raise own.error("static_validation_score", "is not supported by Accord. Remove it")
        own.reject_unknown((*_INHERITED_KEYS, *_SCORING_KEYS, "scoring"))
        values = {
            k: v for k, v in (parent.values if parent else {}).items() if k in _INHERITED_KEYS
        }
        values |= {_DRAFT_SCORING_KEYS[key]: value for key, value in scoring.values.items()}
        settings = PackageSettings(values | own.values, own.location)
        if not self._scoring:
            self._reject_scoring_keys(settings, "needs type: scoring in problem.yaml")
        return settings

    def _reject_scoring_keys(self, settings: PackageSettings, message: str) -> None:
        for key in _SCORING_KEYS:
            if key in settings:
                raise settings.error(key, message)

    def _collect_cases(self, directory: Path, settings: PackageSettings) -> list[dict[str, Any]]:
        """Return the test cases in and below a directory whose subdirectories are not groups."""
        cases = []
        for part in self._parts(directory):
            if isinstance(part, Path):
                inner = self._load_current(part, settings)
                self._reject_scoring_keys(
                    inner, f"has no effect, because {directory} has no groups"
                )
                cases += self._collect_cases(part, inner)
            else:
                cases.append(self._load_case(part, settings))
        return cases

    def example_outputs(self) -> Iterator[ExampleOutput]:
        """Yield the outputs in ``valid_output`` and ``invalid_output``."""
        for name, is_valid in (("valid_output", True), ("invalid_output", False)):
            directory = self._data_dir / name
            if directory.is_dir():
                for case in self._collect_cases(directory, self._load_current(directory, None)):
                    if (output := case["stdin"].with_suffix(".out")).is_file():
                        yield ExampleOutput(case=case, output=output, is_valid=is_valid)

    def valid_inputs(self) -> list[Input]:
        """Return the test cases that are judged."""
        cases = (case for group in self.groups for case in group["cases"])
        return [(case, self._case_settings[case["stdin"]]) for case in cases]

    def invalid_inputs(self) -> list[Input]:
        """Return the inputs in ``invalid_input``, which some input validator must reject."""
        directory = self._data_dir / "invalid_input"
        inputs = list[Input]()
        for path in sorted(directory.rglob("*.in")):
            own = PackageSettings.load(path.with_suffix(".yaml"))
            parents = (p for p in reversed(path.parents) if p.is_relative_to(self._data_dir))
            configs = (*map(self._load_config, parents), own)
            settings = PackageSettings(
                {k: v for c in configs for k, v in c.values.items()}, own.location
            )
            name = path.relative_to(self._data_dir).with_suffix("").as_posix()
            inputs.append(({"name": name, "stdin": path}, settings))
        return inputs

    # -- both ----------------------------------------------------------------------------

    def _check_top_level(self) -> None:
        for path in list_directory(self._data_dir):
            is_known = path.name in _JUDGED_DIRECTORIES or path.name.startswith(_UNJUDGED_PREFIXES)
            if not is_known and (path.suffix == ".in" or any(path.rglob("*.in"))):
                raise ValueError(f"{path} would not be judged. Move it into sample or secret.")
        if not any(_find_inputs(self._data_dir / "secret")):
            raise ValueError(
                f"{self._data_dir / 'secret'} has no tests. Name them 1.in and 1.ans, and so on. If they "
                "are generated, run the generator first."
            )

    def _name(self, directory: Path) -> str:
        relative = directory.relative_to(self._data_dir)
        return relative.as_posix() if relative.parts else ROOT_GROUP

    def _add_group(self, name: str, parent: str, **fields: Any) -> dict[str, Any]:
        is_sample = self._show_samples and name.partition("/")[0] == "sample"
        if not self._scoring:
            fields |= self._validator_score("forbidden")
        self.groups.append(
            {"name": name, "parent": parent, "sample": is_sample, "cases": [], **fields}
        )
        return self.groups[-1]

    def _validator_score(self, rule: str) -> dict[str, str]:
        return {"validator_score": rule} if self._has_validator else {}

    def _load_config(self, directory: Path) -> PackageSettings:
        paths = [directory / name for name in _CONFIG_FILES if (directory / name).is_file()]
        if len(paths) > 1:
            raise ValueError(f"{directory} has both {' and '.join(_CONFIG_FILES)}. Keep one.")
        return PackageSettings.load(paths[0]) if paths else PackageSettings({}, str(directory))

    def _parts(self, directory: Path) -> Sequence[Path | dict[str, Any]]:
        """Return a directory's test cases and subdirectories, in the format's lexicographic order."""
        self._directory_count += 1
        if self._directory_count > _MAX_DIRECTORIES:
            raise ValueError(f"{self._data_dir} has more than {_MAX_DIRECTORIES} directories.")
        parts: dict[str, Path | dict[str, Any]] = {
            path.name: path
            for path in list_directory(directory)
            if path.is_dir() and path.suffix != ".files"
            if directory != self._data_dir or path.name in _JUDGED_DIRECTORIES
        }
        for case in find_cases(directory, allow_missing_expected=self._has_validator):
            parts[f"{case['name']}.ans"] = case  # problemtools sorts by this name
        return [parts[name] for name in sorted(parts)]

    def _load_case(self, case: Mapping[str, Any], group: PackageSettings) -> dict[str, Any]:
        """Return a test case with its own settings and those of its group."""
        stdin: Path = case["stdin"]
        own = PackageSettings.load(name_beside(stdin, ".yaml"))
        own.reject_unknown(_CASE_KEYS)
        settings = PackageSettings(
            group.values | own.values, own.location if own.values else group.location
        )
        self._case_settings[stdin] = settings

        path = name_beside(stdin, "").relative_to(self._data_dir).as_posix()
        name = path.removeprefix("secret/")
        name = path if name in self.test_paths else name
        self.test_paths[name] = path

        if settings.values.get("full_feedback") and path.startswith("secret/") and not self.notes:
            self.notes.append("full_feedback has no effect: hidden test cases are never shown.")
        files = name_beside(stdin, ".files")
        fields = {
            "checker_args": list(_validator_args(settings)),
            "args": list(settings.words("args")),
            "files": list_files(files) if files.is_dir() else {},
        }
        return {**case, "name": name, **{key: value for key, value in fields.items() if value}}


def _validator_args(settings: PackageSettings) -> tuple[str, ...]:
    key = (
        "output_validator_args" if "output_validator_args" in settings else "output_validator_flags"
    )
    if not isinstance(settings.values.get(key), Mapping):
        return settings.words(key)
    named = settings.section(key)
    named.reject_unknown(("name", "flags"))
    return named.words("flags")


def _find_inputs(directory: Path) -> Iterator[Path]:
    """Yield the input files in and below a directory. Unlike ``rglob``, it follows links."""
    for path in list_directory(directory):
        if path.is_dir():
            yield from _find_inputs(path)
        elif path.name.lower().endswith((".in", ".in.txt")):
            yield path
