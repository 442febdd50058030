"""Reads a package in the ICPC/Kattis format: ``legacy``, ``2025-09`` and its drafts, and DOMjudge's dialect.

A package that Accord cannot judge as specified is rejected.
"""

from __future__ import annotations

import difflib
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.apps.problems.authoring.packages.expectations import (
    find_configured_examples,
    find_examples,
)
from accord.apps.problems.authoring.packages.group_tree import GroupTree, uses_legacy_grading
from accord.apps.problems.authoring.packages.input_validators import read_input_validators
from accord.apps.problems.authoring.packages.model import ExampleOutput, ProblemPackage, Timing
from accord.apps.problems.authoring.packages.programs import (
    accord_language,
    find_program,
    load_included_code,
)
from accord.apps.problems.authoring.packages.settings import PackageSettings, suggest
from accord.apps.problems.authoring.packages.statements import read_statement
from accord.client.files.programs import load_checker, load_program
from accord.client.files.text import read_text

_LEGACY_VERSIONS = ("legacy", "legacy-icpc")
_DRAFT_VERSIONS = ("2023-07", "2023-07-draft", "2025-09-draft", "draft")
_VERSION = "2025-09"
_JUDGING_KEYS = (
    "problem_format_version",
    "type",
    "limits",
    "validation",
    "validator_flags",
    "grading",
    "scoring",
    "languages",
    "constants",
    "allow_file_writing",
)
_DESCRIPTIVE_KEYS = (
    "name",
    "uuid",
    "version",
    "author",
    "credits",
    "source",
    "source_url",
    "license",
    "rights_owner",
    "keywords",
    "embargo_until",
)
_JUDGING_WORD_PATTERN = re.compile(
    "limit|time|memory|scor|point|grad(?:er|ing)|valid|check|interact|tolerance|reject|range|librar|pass"
)
"""Matches unknown keys of ``problem.yaml`` that were probably meant to affect the results.

Such a key is an error, while other unknown keys only cause a warning.
"""
_LIMIT_KEYS = (
    "time_limit",
    "time_resolution",
    "time_multipliers",
    "time_multiplier",
    "time_safety_margin",
    "memory",
    "output",
    "code",
    "compilation_time",
    "compilation_memory",
    "validation_time",
    "validation_memory",
    "validation_output",
    "validation_passes",
)
_COMPILATION_GUARANTEES = {"compilation_time": 60, "compilation_memory": 2048}
"""Accord's limits for compiling, in seconds and MiB."""
_DEFAULT_MEMORY_MIB = 1024
"""The memory limit of a package that states none. It is the same as in problemtools, with which
most packages were tested.
"""
_DEFAULT_VALIDATION_SECONDS = 60
_TYPES = ("pass-fail", "scoring", "interactive", "multi-pass", "submit-answer")
_VALIDATION_WORDS = ("default", "custom", "score", "interactive", "multi-pass")
_INI_DESCRIPTIVE_KEYS = (
    "name",
    "short-name",
    "shortname",
    "probid",
    "externalid",
    "color",
    "allow_submit",
    "allow_judge",
)
_VALIDATOR_NAMES = ("output_validator", "output_validators", "checker")
_CONSTANT_PATTERN = re.compile(rb"\{\{([a-zA-Z_][\w.]*)\}\}|\\constant\{([a-zA-Z_][\w.]*)\}")
_TEMPLATED_DIRECTORIES = (
    "statement",
    "problem_statement",
    "include",
    "submissions",
    *_VALIDATOR_NAMES,
)
"""Constants are substituted in these directories, and in the YAML files of the test data."""
_MIB = 1 << 20


def read_kattis(root: Path, scratch: Path) -> ProblemPackage:
    """Load a package. Raises ValueError, naming the file and the fix.

    A package with constants is copied to ``scratch``.
    """
    meta = PackageSettings.load(root / "problem.yaml")
    ini = _load_ini(root / "domjudge-problem.ini")

    for key in meta.values.keys() & _LIMIT_KEYS:
        raise meta.error(key, "belongs under limits. Indent it there")
    notes = [
        *_check_keys(meta, _JUDGING_KEYS, _DESCRIPTIVE_KEYS),
        *_check_keys(ini, ("timelimit", "points"), _INI_DESCRIPTIVE_KEYS),
    ]
    if meta.values.get("allow_file_writing") is False:
        notes.append(
            "allow_file_writing has no effect: programs may write to their working directory."
        )

    if "constants" in meta:
        root = _substitute_constants(root.resolve(), meta.section("constants"), scratch)
    version = meta.choice(
        "problem_format_version", (_VERSION, *_LEGACY_VERSIONS, *_DRAFT_VERSIONS), "legacy"
    )

    types = _problem_types(meta, root)
    checking = _checking_fields(root, meta, types)
    tree = _read_groups(root, meta, version, types, checking)

    # A draft package without submissions.yaml gets the legacy rules for example submissions, as it
    # does in problemtools, the format's reference implementation.
    is_configured = version == _VERSION or (root / "submissions/submissions.yaml").is_file()
    group_names = [group["name"] for group in tree.groups]
    examples = (
        find_configured_examples(root, tree.test_paths, group_names, notes)
        if is_configured
        else find_examples(root, packaged=True)
    )

    statement = read_statement(root, {"name": ini.text("name"), **meta.values})
    limits = meta.section("limits")
    problem = {
        **statement.fields,
        "languages": [accord_language(code) for code in meta.words("languages") if code != "all"],
        "groups": tree.groups,
        "limits": _read_limits(root, limits, ini),
        "max_source_bytes": int(limits.number("code") * 1024),
        "aggregator": _load_aggregator(root, tree.groups),
        **load_included_code(root, examples, notes),
        **checking,
    }
    if "points" in ini and "scoring" not in types:
        tree.groups[0]["points"] = ini.number("points")

    is_batch = not types & {"interactive", "multi-pass"}
    validators = read_input_validators(root, tree.valid_inputs(), tree.invalid_inputs(), notes)
    return ProblemPackage(
        problem=problem,
        input_validators=validators,
        programs=examples,
        outputs=[*_sample_outputs(problem), *tree.example_outputs()] if is_batch else (),
        notes=[*notes, *tree.notes, *statement.notes],
        timing=_read_timing(limits, version),
        score_ranges=tree.score_ranges,
        # Legacy groups must still stop at a failure: running the remaining test cases would change
        # their scores.
        judge_all_cases=is_configured and not _has_legacy_groups(root, version),
    )


def _check_keys(
    settings: PackageSettings, judging_keys: Sequence[str], descriptive_keys: Sequence[str]
) -> Iterator[str]:
    """Yield a warning for each harmless unknown key. Raises ValueError for any that may affect a result."""
    for key in settings.values:
        if key in (*judging_keys, *descriptive_keys):
            continue
        if difflib.get_close_matches(key, judging_keys, 1, 0.7) or _JUDGING_WORD_PATTERN.search(
            key
        ):
            raise settings.error(key, f"is not a key of this format. {suggest(key, judging_keys)}")
        yield f"{key} in {Path(settings.location).name} has no effect."


def _load_ini(path: Path) -> PackageSettings:
    """Load ``domjudge-problem.ini``: lines of ``key = value``, whose values may be quoted."""
    values = {}
    text = read_text(path) if path.is_file() else ""
    for line in map(str.strip, text.splitlines()):
        if line and line[0] not in ";#[":
            key, _, value = (part.strip() for part in line.partition("="))
            if key in values:
                raise ValueError(f"{path}: {key} is given twice. Remove one.")
            quoted = re.match(r"""(["'])(.*)\1""", value)
            values[key] = (quoted[2] if quoted else value.partition(";")[0].strip()) or None
    settings = PackageSettings(values, str(path))
    for key in settings.values:
        if key.startswith("special_"):
            raise settings.error(key, "names a program on a DOMjudge server. Use output_validators")
    return settings


def _substitute_constants(root: Path, constants: PackageSettings, scratch: Path) -> Path:
    """Return a copy of a package with its constants substituted. Other files, such as tests, are linked."""
    values: dict[str, str] = {}
    for name, constant in constants.values.items():
        variants = constants.section(name) if isinstance(constant, Mapping) else None
        variants = variants or PackageSettings({"value": constant}, constants.location)
        values |= {f"{name}.{variant}": variants.text(variant) for variant in variants.values}
        values[name] = variants.text("value")

    def substitute(match: re.Match[bytes]) -> bytes:
        name = (match[1] or match[2]).decode()
        return values[name].encode() if name in values else match[0]

    def copy(source: str, target: str) -> None:
        path = Path(source)
        top = path.relative_to(root).parts[0]
        if top in _TEMPLATED_DIRECTORIES or (top == "data" and path.suffix == ".yaml"):
            Path(target).write_bytes(_CONSTANT_PATTERN.sub(substitute, path.read_bytes()))
        else:
            Path(target).symlink_to(path)

    def skip_hidden(directory: str, names: list[str]) -> list[str]:
        is_top = Path(directory) == root
        return [name for name in names if is_top and name[0] == "." and (root / name).is_dir()]

    target = scratch / "with-constants" / root.name
    return Path(shutil.copytree(root, target, ignore=skip_hidden, copy_function=copy))


def _problem_types(meta: PackageSettings, root: Path) -> set[str]:
    """Return the words of ``type`` and ``validation``. Raises ValueError for what is not supported."""
    types = {*meta.words("type", _TYPES), *meta.words("validation", _VALIDATION_WORDS)}
    if "submit-answer" in types:
        raise ValueError(f"{meta.location}: Accord does not support submit-answer.")
    if {"pass-fail", "scoring"} <= types:
        raise meta.error("type", "cannot be both pass-fail and scoring")
    if "score" in types and "scoring" not in types:
        raise meta.error("validation", "has score, which needs type: scoring")
    if (root / "static_validator").exists():
        raise ValueError(f"{root / 'static_validator'}: Accord does not support static validators.")
    return types


# -- how outputs are judged ------------------------------------------------------------------


def _checking_fields(root: Path, meta: PackageSettings, types: set[str]) -> dict[str, Any]:
    """Return the problem's fields that say how a submission is judged.

    ``expected`` describes the check of its output, and ``interactor`` the program that talks to it.
    """
    args = list(meta.words("validator_flags"))
    checker = find_program(root, *_VALIDATOR_NAMES)
    interactor = find_program(root, "interactor")
    is_custom = bool(types & {"interactive", "multi-pass", "custom"})
    if is_custom and not (checker or interactor):
        raise ValueError(f"{root} has no validator. Put it into output_validators/.")
    if "default" in types or not (checker or interactor):
        return {"expected": {"type": "kattis", "args": args}}

    is_legacy = meta.text("problem_format_version", "legacy") in _LEGACY_VERSIONS
    if (
        is_legacy
        and not is_custom
        and checker
        and checker.is_relative_to(root / "output_validators")
    ):
        raise meta.error(
            "validation", "is missing. Set it to custom to use the validator, or to default"
        )

    if "interactive" in types:
        interactor = checker or interactor
        checker = None
    limits = meta.section("limits")

    def load(path: Path) -> dict[str, Any]:
        program = load_checker(path, packaged=True)
        step_limits = {
            "cpu": limits.number("validation_time", _DEFAULT_VALIDATION_SECONDS, minimum=1),
            "memory": int(
                limits.number("validation_memory", _DEFAULT_MEMORY_MIB, minimum=1) * _MIB
            ),
            "output": int(limits.number("validation_output", 8, minimum=1) * _MIB),
        }
        program["execute"] = {**program.get("execute", {}), "args": args, "limits": step_limits}
        passes = int(limits.number("validation_passes", 2, minimum=1))
        return program | ({"passes": passes} if "multi-pass" in types else {})

    fields = {"interactor": load(interactor)} if interactor else {}
    return fields | ({"expected": {"type": "program", **load(checker)}} if checker else {})


def _has_legacy_groups(root: Path, version: str) -> bool:
    return version in _LEGACY_VERSIONS or (
        version != _VERSION and uses_legacy_grading(root / "data")
    )


def _read_groups(
    root: Path, meta: PackageSettings, version: str, types: set[str], checking: Mapping[str, Any]
) -> GroupTree:
    validator = checking.get("interactor") or checking["expected"]
    files = validator.get("source", {}).get("files", {}).values()
    # DOMjudge reads score.txt even if problem.yaml does not announce it.
    awards_points = "score" in types or any(b"score" in file.read_bytes() for file in files)
    tree = GroupTree(
        root / "data",
        scoring="scoring" in types,
        has_validator="source" in validator,
        awards_points=awards_points,
        show_samples=not types & {"interactive", "multi-pass"},
    )
    overrides = _grading_overrides(meta)
    if _has_legacy_groups(root, version):
        tree.read_legacy(overrides)
    elif overrides:
        raise meta.error("grading", "belongs to the legacy format. Use test_group.yaml")
    else:
        tree.read_current(draft=version != _VERSION)
    return tree


def _grading_overrides(meta: PackageSettings) -> dict[str, Any]:
    """Return the deprecated keys of ``problem.yaml`` that apply to every group."""
    overrides: dict[str, Any] = {}
    for section in (meta.section("grading"), meta.section("scoring")):
        group_keys = ("accept_score", "reject_score", "range")
        section.reject_unknown(("objective", "show_test_data_groups", "on_reject", *group_keys))
        if section.choice("objective", ("max", "min"), "max") == "min":
            raise section.error(
                "objective", "must be max: in Accord, the highest score is the best"
            )
        overrides |= {key: section.values[key] for key in group_keys if key in section}
        mode = section.choice("on_reject", ("first_error", "worst_error", "grade"), "worst_error")
        if mode != "worst_error":
            overrides["on_reject"] = "break" if mode == "first_error" else "continue"
    return overrides


def _load_aggregator(root: Path, groups: Sequence[Mapping[str, Any]]) -> dict[str, Any] | None:
    if not any("aggregator_args" in group for group in groups):
        return None
    if (aggregator := find_program(root, "graders", "grader")) is None:
        raise ValueError(
            f"{root} uses grading: custom, but has no program for it. Put it into graders/."
        )
    return load_program(aggregator)


def _sample_outputs(problem: Mapping[str, Any]) -> Iterator[ExampleOutput]:
    """Yield the sample outputs that submitters see, which the checker must accept.

    Other answer files are only data for the checker, and need not be valid outputs.
    """
    samples = (case for group in problem["groups"] if group["sample"] for case in group["cases"])
    for case in samples:
        stdin = case["stdin"]
        is_custom = problem["expected"]["type"] == "program"
        if (output := stdin.with_suffix(".out")).is_file():
            yield ExampleOutput(case=case, output=output)
        elif is_custom and "expected" in case and not stdin.with_suffix(".ans.statement").exists():
            yield ExampleOutput(case=case, output=case["expected"])


# -- limits ----------------------------------------------------------------------------------


def _read_limits(root: Path, limits: PackageSettings, ini: PackageSettings) -> dict[str, float]:
    """Return the limits per test case, in seconds and bytes.

    The key ``cpu`` is missing if the package states no time limit.
    """
    limits.reject_unknown(_LIMIT_KEYS)
    for key, guarantee in _COMPILATION_GUARANTEES.items():
        if limits.number(key) > guarantee:
            raise limits.error(key, f"is more than the {guarantee} that Accord provides. Lower it")
    values: dict[str, float] = {
        "memory": int(limits.number("memory", _DEFAULT_MEMORY_MIB, minimum=1) * _MIB)
    }
    if "output" in limits:
        values["output"] = int(limits.number("output", minimum=1) * _MIB)
    path = root / ".timelimit"
    text = read_text(path).strip() if path.is_file() else None
    for source, key in (
        (limits, "time_limit"),
        (PackageSettings({"the time limit": text}, str(path)), "the time limit"),
        (ini, "timelimit"),
    ):
        if key in source:
            values.setdefault("cpu", source.number(key, minimum=0.01))
    return values


def _read_timing(limits: PackageSettings, version: str) -> Timing:
    multipliers = limits.section("time_multipliers")
    multipliers.reject_unknown(("ac_to_time_limit", "time_limit_to_tle"))
    multiplier, margin = (5.0, 2.0) if version in _LEGACY_VERSIONS else (2.0, 1.5)
    multiplier = limits.number("time_multiplier", multiplier, minimum=1)
    margin = limits.number("time_safety_margin", margin, minimum=1)
    return Timing(
        multiplier=multipliers.number("ac_to_time_limit", multiplier, minimum=1),
        safety_margin=multipliers.number("time_limit_to_tle", margin, minimum=1),
        resolution=limits.number("time_resolution", 1, minimum=0.01),
        strict_multiplier="time_limit" in limits and version not in _LEGACY_VERSIONS,
        strict_margin=version == _VERSION,
    )
