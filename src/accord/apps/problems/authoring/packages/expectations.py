"""The example submissions of a Kattis package or a plain directory, and the results that they must
get.

A plain directory is a problem that consists of test files, without ``problem.yaml``. "The format"
is the Kattis package format, and problemtools is its reference implementation.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from accord.apps.problems.authoring.packages.model import (
    VERDICT_CODES,
    ExampleSubmission,
    Expectation,
)
from accord.apps.problems.authoring.packages.programs import accord_language
from accord.apps.problems.authoring.packages.settings import PackageSettings
from accord.client.files.case_directories import list_directory
from accord.client.files.programs import list_files

_FAILURES = ("WA", "TLE", "RTE")
_DEFAULT_RULES: Mapping[str, Mapping[str, Any]] = {
    "accepted": {"permitted": ["AC"]},
    "rejected": {"required": list(_FAILURES)},
    "wrong_answer": {"permitted": ["AC", "WA"], "required": ["WA"]},
    "time_limit_exceeded": {"permitted": ["AC", "TLE"], "required": ["TLE"]},
    "run_time_error": {"permitted": ["AC", "RTE"], "required": ["RTE"]},
    "brute_force": {"permitted": ["AC", "RTE", "TLE"], "required": ["RTE", "TLE"]},
}
"""The results that example submissions must get, by directory. They are from "Default directories"
in version 2025-09 of the format.
"""
_LEGACY_RULES: Mapping[str, Mapping[str, Any]] = {
    "accepted": {"overall": ("AC",), "full_score": True, "time_bound": "lower"},
    "partially_accepted": {"overall": ("AC",), "full_score": False},
    "rejected": {"overall": _FAILURES},
    "wrong_answer": {"overall": ("WA",)},
    "time_limit_exceeded": {"overall": ("TLE",), "time_bound": "upper"},
    "run_time_error": {"overall": ("RTE",)},
    "brute_force": {"overall": ("TLE", "RTE")},
}
"""The results that example submissions must get in the legacy format. As in problemtools, they
apply to the verdict of the whole submission.
"""
_PLAIN_RULES: Mapping[str, Mapping[str, Any]] = {
    **_LEGACY_RULES,
    "partially_accepted": {"required": _FAILURES},
    "wrong_answer": {"permitted": ("AC", "WA"), "required": ("WA",)},
    "time_limit_exceeded": {"permitted": ("AC", "WA", "TLE"), "required": ("TLE",)},
    "run_time_error": {"required": ("RTE",)},
}
"""The results that example submissions must get in a plain directory.

Such a problem runs all test cases even after a failure, so these rules look at the verdict of every
test case, not only at the first failure.
"""
_RULE_KEYS = ("permitted", "required", "score", "message", "use_for_time_limit")
_SUBMISSION_KEYS = ("language", "entrypoint", "authors", "model_solution")
_DOMJUDGE_RESULTS_PATTERN = re.compile(rb"@EXPECTED_RESULTS@: *([A-Za-z_, -]+)")
_DOMJUDGE_CODES = {
    "CORRECT": "AC",
    "ACCEPTED": "AC",
    "WRONG-ANSWER": "WA",
    "NO-OUTPUT": "WA",
    "TIMELIMIT": "TLE",
    "TIME-LIMIT-EXCEEDED": "TLE",
    "RUN-ERROR": "RTE",
    "RUN-TIME-ERROR": "RTE",
    "OUTPUT-LIMIT": "RTE",
}
_PYTHON2_PATTERN = re.compile(rb"#![^\n]*python2")
_MAX_BRACE_EXPANSIONS = 10_000


def find_examples(root: Path, *, packaged: bool) -> list[ExampleSubmission]:
    """Return the example submissions, with the expectations of the legacy format or a plain directory."""
    examples = []
    for name, path in _list_submissions(root):
        category = name.partition("/")[0]
        rules = (_LEGACY_RULES if packaged else _PLAIN_RULES).get(category)
        expectations = [Expectation(label=category.replace("_", " "), **rules)] if rules else []
        if len(codes := _domjudge_results(path)) > 1 or (codes and not rules):
            expectations = [Expectation(label=" or ".join(codes), overall=codes)]
        language = special_language(path) if packaged else None
        examples.append(
            ExampleSubmission(name=name, path=path, language=language, expectations=expectations)
        )
    return examples


def find_configured_examples(
    root: Path, test_paths: Mapping[str, str], group_names: Sequence[str], notes: list[str]
) -> list[ExampleSubmission]:
    """Return the example submissions with the expectations of ``submissions.yaml``. Raises ValueError.

    ``test_paths`` maps each test case's name to its path under ``data``. Warnings are added to ``notes``.
    """
    file = PackageSettings.load(root / "submissions/submissions.yaml")
    sections = {
        name: PackageSettings(rules, file.location) for name, rules in _DEFAULT_RULES.items()
    }
    for pattern in file.values:
        section = file.section(pattern)
        sections[pattern] = PackageSettings(
            {**_DEFAULT_RULES.get(pattern, {}), **section.values}, section.location
        )

    submissions = dict(_list_submissions(root))
    matching: dict[str, list[PackageSettings]] = {name: [] for name in submissions}
    expectations: dict[str, list[Expectation]] = {name: [] for name in submissions}
    for pattern, section in sections.items():
        label = (
            pattern.replace("_", " ") if pattern in _DEFAULT_RULES and pattern not in file else ""
        )
        rules = list(_read_rules(section, label, test_paths, group_names))
        names = [name for name in submissions if matches_glob(pattern, name)]
        if not names and pattern in file:
            notes.append(f"{pattern} in submissions.yaml matches no submission.")
        for name in names:
            matching[name].append(section)
            expectations[name] += rules

    def setting(name: str, key: str) -> str:
        return next((s.text(key) for s in reversed(matching[name]) if key in s), "")

    return [
        ExampleSubmission(
            name=name,
            path=path,
            language=accord_language(setting(name, "language")) or special_language(path),
            entrypoint=setting(name, "entrypoint"),
            expectations=expectations[name],
        )
        for name, path in submissions.items()
    ]


def _read_rules(
    section: PackageSettings, label: str, test_paths: Mapping[str, str], group_names: Sequence[str]
) -> Iterator[Expectation]:
    """Yield the expectation for all test cases, then those for the patterns of test cases."""
    if any(key in section for key in _RULE_KEYS):
        yield _read_rule(section, label)
    for key, value in section.values.items():
        if key in (*_RULE_KEYS, *_SUBMISSION_KEYS):
            continue
        if not isinstance(value, Mapping):
            PackageSettings({key: value}, section.location).reject_unknown(
                _RULE_KEYS + _SUBMISSION_KEYS
            )
        scoped = section.section(key)
        scoped.reject_unknown(_RULE_KEYS)
        scope = [name for name, path in test_paths.items() if matches_glob(key, path)]
        groups = [name for name in group_names if matches_glob(key, name, parents=False)]
        if not scope or ("score" in scoped and not groups):
            subject = "group" if scope else "test case"
            raise section.error(
                key, f"matches no {subject}. Use a path under data, such as secret/easy"
            )
        yield _read_rule(scoped, "", key, scope=scope, groups=groups)


def _read_rule(
    section: PackageSettings, label: str, pattern: str = "", **scope: Any
) -> Expectation:
    permitted = section.words("permitted", VERDICT_CODES) or VERDICT_CODES
    required = section.words("required", VERDICT_CODES) or VERDICT_CODES
    usage = section.choice("use_for_time_limit", ("True", "False", "lower", "upper"), "True")
    if usage == "lower":
        permitted = tuple(code for code in permitted if code != "TLE")
    elif usage == "upper":
        required = tuple(code for code in required if code == "TLE")
    if not set(permitted) & set(required):
        raise section.error("required", "must have a verdict that is permitted")

    if "TLE" not in permitted:
        bound = "lower"
    elif required == ("TLE",):
        bound = "upper"
    else:
        bound = ""

    phrases = [
        f"only {'/'.join(permitted)}" if len(permitted) < len(VERDICT_CODES) else "",
        f"some {'/'.join(required)}" if len(required) < len(VERDICT_CODES) else "",
        f"score {' to '.join(section.words('score'))}" if "score" in section else "",
    ]
    label = label or ", ".join(filter(None, phrases))

    return Expectation(
        label=f"{label} in {pattern}" if label and pattern else label,
        permitted=permitted,
        required=required,
        score=section.interval("score"),
        message=section.text("message"),
        time_bound="" if usage == "False" else bound,
        **scope,
    )


def matches_glob(pattern: str, path: str, *, parents: bool = True) -> bool:
    """Return whether a pattern of ``submissions.yaml`` matches a path or one of its parent directories.

    >>> matches_glob("secret/*-{easy,hard}", "secret/1-easy/a"), matches_glob("*.py", "accepted/a.py")
    (True, False)
    """
    parts = path.split("/")
    for expansion in _expand_braces(pattern):
        # Only * is a wildcard.
        globs = re.sub(r"[\[?]", r"[\g<0>]", expansion).rstrip("/").split("/")
        fits = len(globs) <= len(parts) if parents else len(globs) == len(parts)
        if fits and all(map(fnmatchcase, parts, globs)):
            return True
    return False


def _expand_braces(pattern: str) -> list[str]:
    pending = [pattern]
    expanded = list[str]()
    for _ in range(_MAX_BRACE_EXPANSIONS):
        if not pending:
            return expanded
        text = pending.pop()
        if match := re.search(r"\{([^{}]*)\}", text):
            options = (option.strip() for option in match[1].split(","))
            pending += (text[: match.start()] + option + text[match.end() :] for option in options)
        else:
            expanded.append(text)
    raise ValueError(f"The pattern {pattern} has too many alternatives. Use * instead.")


def _list_submissions(root: Path) -> Iterator[tuple[str, Path]]:
    for directory in filter(Path.is_dir, list_directory(root / "submissions")):
        for path in list_directory(directory):
            if not path.name.startswith(("README", "__pycache__", "-")) and list_files(path):
                yield f"{directory.name}/{path.name}", path


def special_language(path: Path) -> str | None:
    """Return a program's language where the package format differs from Accord's suffix rules.

    Returns None if the suffix rules apply, and "" for R and SQL, which the format does not have.
    """
    if path.suffix.lower() in (".r", ".sql"):
        return ""
    for file in list_files(path).values():
        if file.suffix == ".pl":
            return "prolog"
        if file.suffix == ".py2" or (
            file.suffix == ".py" and _PYTHON2_PATTERN.match(file.read_bytes())
        ):
            return "python2"
        if file.suffix == ".py3":
            return "python"
    return None


def _domjudge_results(path: Path) -> tuple[str, ...]:
    """Return the verdicts that a DOMjudge comment in the source allows."""
    match = _DOMJUDGE_RESULTS_PATTERN.search(path.read_bytes()) if path.is_file() else None
    words = match[1].decode().upper().replace("_", "-").replace(",", " ").split() if match else ()
    return tuple(dict.fromkeys(_DOMJUDGE_CODES[word] for word in words if word in _DOMJUDGE_CODES))
