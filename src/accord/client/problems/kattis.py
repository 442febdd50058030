"""Reads a problem directory into the document that the API accepts.

The minimum is ``1.in``, ``1.ans`` and so on, at the top level or in ``tests``. Everything else in the
ICPC/Kattis package format (versions ``legacy`` and ``2023-07``) is optional, including ``sample`` and
``secret``. A package that Accord cannot judge as specified is rejected. Ignored features are listed in
``ProblemPackage.notes``.

``accord.yaml`` holds API fields that the package format cannot express.
"""

from __future__ import annotations

import atexit
import dataclasses
import datetime
import math
import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.client.case_directories import CaseGroups, load_yaml, parse_number, parse_words
from accord.client.links import check_package_links

_TEST_DIRECTORIES = ("data", "tests")
"""If none of these exists, the test cases are in the problem's own directory."""
_LANGUAGE_BY_SUFFIX = {
    ".cpp": "cpp",
    ".cc": "cpp",
    ".cxx": "cpp",
    ".c": "c",
    ".py": "python",
    ".java": "java",
}
"""The languages supported for checkers."""
_CHECKER_NAMES = ("output_validator", "output_validators", "checker")
"""Directory names, or file names without the suffix."""
_KATTIS_TESTLIB_PATTERN = re.compile(rb"OK_EXIT_CODE\s+42")
"""Identifies a testlib.h that uses the Kattis exit codes."""
_CONSTANT_PATTERN = re.compile(rb"(?:\{\{|\\constant\{)([a-zA-Z_]\w*)\}\}?")
_TEMPLATED_DIRECTORIES = (
    "statement",
    "problem_statement",
    "include",
    "submissions",
    *_CHECKER_NAMES,
)
"""Constants are substituted in these directories, and in all YAML files."""
_MIB = 1 << 20
_ALL_VERDICTS = frozenset({"AC", "WA", "TLE", "RTE"})
VERDICTS_BY_CATEGORY: Mapping[str, tuple[frozenset[str], frozenset[str]]] = {
    "accepted": (frozenset({"AC"}), frozenset({"AC"})),
    "partially_accepted": (_ALL_VERDICTS, _ALL_VERDICTS - {"AC"}),
    "rejected": (_ALL_VERDICTS, _ALL_VERDICTS - {"AC"}),
    "wrong_answer": (frozenset({"AC", "WA"}), frozenset({"WA"})),
    "time_limit_exceeded": (frozenset({"AC", "WA", "TLE"}), frozenset({"TLE"})),
    "run_time_error": (_ALL_VERDICTS, frozenset({"RTE"})),
    "brute_force": (frozenset({"AC", "TLE", "RTE"}), frozenset({"TLE", "RTE"})),
}
"""For each subdirectory of ``submissions``: the permitted verdicts, and those of which one is required."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class ExampleSubmission:
    """A submission included in a package to validate its test cases."""

    path: Path
    """A file or a directory."""
    category: str
    """The name of its directory, which determines the expected verdicts."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class ProblemPackage:
    """A problem loaded from a directory."""

    problem: Mapping[str, Any]
    """The API document. Content may be given as a ``Path``."""
    programs: Sequence[ExampleSubmission] = ()
    notes: Sequence[str] = ()
    """Warnings about ignored parts of the package."""
    time_multiplier: float = 0.0
    """The time limit as a multiple of the slowest accepted submission. 0 if the limit is explicit."""
    time_resolution: float = 1.0
    """The time limit is rounded up to a multiple of this many seconds."""

    def time_limit(self, slowest: float) -> float:
        """Derive the time limit from the time of the slowest accepted submission, both in seconds."""
        return (
            max(1, math.ceil(slowest * self.time_multiplier / self.time_resolution))
            * self.time_resolution
        )


def read_package(directory: str | Path) -> ProblemPackage:
    """Load a problem directory.

    Raises ValueError, naming the file and the fix. A missing expected output is an error unless the
    problem has a checker. So is a link that leaves the directory.
    """
    root = Path(directory)
    if not root.is_dir():
        raise ValueError(f"{root} is not a directory. Pass the problem's directory.")
    check_package_links(root)
    meta, overrides = load_yaml(root / "problem.yaml"), load_yaml(root / "accord.yaml")
    if meta.get("constants"):
        root = _substitute_constants(root.resolve(), meta["constants"])
    legacy = str(meta.get("problem_format_version", "legacy")).startswith("legacy")
    types = _problem_types(meta)
    tests = CaseGroups(
        next(
            (candidate for name in _TEST_DIRECTORIES if (candidate := root / name).is_dir()), root
        ),
        legacy=legacy,
        scoring="scoring" in types,
        packaged=bool(meta),
        allow_missing_expected=_find_checker(root, *_CHECKER_NAMES, "interactor") is not None,
    )
    samples_visible = not types & {"interactive", "multi-pass"}
    samples = {"name": "sample", "sample": samples_visible, "points": 0, "cases": tests.samples}
    title, statement = _read_statement(root, meta)
    limits = _read_limits(root, meta) | (overrides.get("limits") or {})
    problem: dict[str, Any] = {
        "title": title,
        "statement": statement,
        "languages": _allowed_languages(meta),
        "groups": [samples, *tests.hidden] if tests.samples else tests.hidden,
        "stop_at_failure": bool(meta) and "scoring" not in types,
        "files": _included_files(root),
        **_checking_fields(root, meta, _resolve_checker_args(root, meta, tests)),
        **overrides,
        "limits": limits,
        **{
            name: _parse_timestamp(overrides[name])
            for name in ("opens", "closes")
            if name in overrides
        },
    }
    meta_limits = meta.get("limits") or {}
    ac_multiplier = (meta_limits.get("time_multipliers") or {}).get("ac_to_time_limit", 2)
    return ProblemPackage(
        problem={name: value for name, value in problem.items() if value},
        programs=tuple(_example_submissions(root)),
        notes=tuple(_ignored_feature_notes(root)),
        time_multiplier=0
        if "cpu" in limits
        else float(meta_limits.get("time_multiplier", 5) if legacy else ac_multiplier),
        time_resolution=float(meta_limits.get("time_resolution", 1)),
    )


def _substitute_constants(root: Path, constants: Mapping[str, Any]) -> Path:
    """Return a temporary copy of a package with its constants substituted.

    Other files, such as test cases, are symlinked. The copy is deleted at exit.
    """
    values = {name.encode(): str(value).encode() for name, value in constants.items()}

    def copy(source: str, target: str) -> None:
        path = Path(source)
        if path.relative_to(root).parts[0] in _TEMPLATED_DIRECTORIES or path.suffix == ".yaml":
            filled = _CONSTANT_PATTERN.sub(
                lambda match: values.get(match[1], match[0]), path.read_bytes()
            )
            Path(target).write_bytes(filled)
        else:
            Path(target).symlink_to(path)

    def skip_hidden(directory: str, names: list[str]) -> list[str]:
        is_top = Path(directory) == root
        return [name for name in names if is_top and name[0] == "." and (root / name).is_dir()]

    temp_dir = Path(tempfile.mkdtemp(prefix="accord-"))
    atexit.register(shutil.rmtree, temp_dir, ignore_errors=True)
    return Path(shutil.copytree(root, temp_dir / root.name, ignore=skip_hidden, copy_function=copy))


def _ignored_feature_notes(root: Path) -> Iterator[str]:
    for name, advice in (
        ("attachments", "Link to these files in the statement."),
        ("submissions/submissions.yaml", "The directory names give the expected verdicts."),
    ):
        if (root / name).exists():
            yield f"{name} has no effect. {advice}"


def _problem_types(meta: Mapping[str, Any]) -> set[str]:
    """Return the problem's type and validation keywords. Raises ValueError for an unsupported type."""
    declared = meta.get("type") or "pass-fail"
    types = {
        *([declared] if isinstance(declared, str) else declared),
        *parse_words(meta.get("validation")),
    }
    if "submit-answer" in types:
        raise ValueError("problem.yaml: Accord does not support submit-answer.")
    return types


def _allowed_languages(meta: Mapping[str, Any]) -> list[str]:
    """Return the allowed languages under Accord's names. Empty allows all."""
    names = [name for name in parse_words(meta.get("languages")) if name != "all"]
    return ["python" if name == "python3" else name for name in names]


# -- how outputs are judged ------------------------------------------------------------------


def _resolve_checker_args(
    root: Path, meta: Mapping[str, Any], tests: CaseGroups
) -> tuple[str, ...]:
    """Return the checker arguments shared by all test cases, removing their ``checker_args``.

    If the arguments differ, they stay on the test cases and the result is empty. That needs a custom
    checker: raises ValueError without one.
    """
    default_args = parse_words(meta.get("validator_flags"))
    cases = [case for group in (*tests.hidden, {"cases": tests.samples}) for case in group["cases"]]
    if len(tests.checker_args) > 1:
        if _find_checker(root, *_CHECKER_NAMES, "interactor") is None:
            first_dir, second_dir = list(tests.checker_args.values())[:2]
            raise ValueError(
                f"The comparison rules in {second_dir} differ from those in {first_dir}. Accord "
                "supports this only with a custom output validator."
            )
        for case in cases:
            case["checker_args"] = case["checker_args"] or list(default_args)
        return ()
    for case in cases:
        case.pop("checker_args", None)  # a test may be in several groups
    return next(iter(tests.checker_args), ()) or default_args


def _find_checker(root: Path, *names: str) -> Path | None:
    """Return the first file or directory with one of these names, or None."""
    candidates = (
        root / f"{name}{suffix}" for name in names for suffix in ("", *_LANGUAGE_BY_SUFFIX)
    )
    path = next((entry for entry in candidates if entry.exists()), None)
    if path is None or path.name != "output_validators":
        return path
    validators = [entry for entry in path.iterdir() if not entry.name.startswith(".")]
    if len(validators) != 1:
        raise ValueError(f"{path}: Accord needs one validator, not {len(validators)}.")
    return validators[0]


def _checking_fields(
    root: Path, meta: Mapping[str, Any], arguments: Sequence[str]
) -> dict[str, Any]:
    """Return the problem's ``expected`` and ``interactor`` fields."""
    types = _problem_types(meta)
    checker, interactor = _find_checker(root, *_CHECKER_NAMES), _find_checker(root, "interactor")
    if types & {"interactive", "multi-pass", "custom"} and not (checker or interactor):
        raise ValueError(f"{root} has no validator. Put it into output_validators/.")
    if "interactive" in types:
        checker, interactor = None, checker or interactor
    meta_limits = meta.get("limits") or {}
    multi_pass = (
        {"passes": meta_limits.get("validation_passes", 2)} if "multi-pass" in types else {}
    )
    fields: dict[str, Any] = {}
    if interactor:
        fields["interactor"] = load_checker(interactor, arguments, packaged=bool(meta)) | multi_pass
    if checker and "default" not in types:
        program = load_checker(checker, arguments, packaged=bool(meta)) | multi_pass
        fields["expected"] = {"type": "program", **program}
    return fields if fields or not meta else {"expected": _parse_validator_flags(arguments)}


def _parse_validator_flags(flags: Sequence[str]) -> dict[str, Any]:
    """Return the comparison that matches the default Kattis validator with these flags.

    >>> _parse_validator_flags(["float_tolerance", "1e-6"])
    {'type': 'numbers', 'abs': 1e-06, 'rel': 1e-06, 'ignore_case': True}
    """
    options: dict[str, Any] = {}
    remaining = list(flags)
    fields = {
        "float_tolerance": ("abs", "rel"),
        "float_absolute_tolerance": ("abs",),
        "float_relative_tolerance": ("rel",),
    }
    while remaining:
        flag = remaining.pop(0)
        if flag in fields and remaining:
            options |= dict.fromkeys(fields[flag], parse_number(remaining.pop(0), flag))
        elif flag in ("case_sensitive", "space_change_sensitive"):
            options[flag] = True
        else:
            raise ValueError(f"The validator has no flag {flag}. Correct validator_flags.")
    case, spaces = (options.pop(f"{name}_sensitive", False) for name in ("case", "space_change"))
    if spaces and options:
        raise ValueError("Accord does not support space_change_sensitive with a tolerance.")
    kind = "exact" if spaces else "numbers" if options else "tokens"
    return {"type": kind, **options, **({} if case else {"ignore_case": True})}


def load_checker(
    path: Path, arguments: Sequence[str] = (), *, packaged: bool = False
) -> dict[str, Any]:
    """Load a checker or interactor as an API program, detecting its protocol and language."""
    files = _list_files(path) if path.is_dir() else {path.name: path}
    source_files = {
        name: file for name, file in files.items() if file.suffix in _LANGUAGE_BY_SUFFIX
    }
    program: dict[str, Any] = {"source": {"files": files}}
    if packaged:
        program["protocol"] = "kattis"
    if any(b'"testlib.h"' in file.read_bytes() for file in source_files.values()):
        testlib = files.setdefault("testlib.h", path.with_name("testlib.h"))
        if not testlib.is_file():
            raise ValueError(f"{path} needs testlib.h. Put it in the same directory.")
        if not _KATTIS_TESTLIB_PATTERN.search(testlib.read_bytes()):
            program["protocol"] = "testlib"
    execute: dict[str, Any] = {"args": list(arguments)} if arguments else {}
    languages = {_LANGUAGE_BY_SUFFIX[file.suffix] for file in source_files.values()}
    if "run" in files or "build" in files:
        execute["command"] = 'chmod +x run && exec ./run "$@"'
        if "build" in files:
            program["compile"] = {"command": "chmod +x build && ./build"}
    elif len(languages) != 1:
        raise ValueError(f"{path}: the language is unknown. Use C, C++, Python or Java.")
    else:
        program["language"] = languages.pop()
    if program.get("language") == "python":
        entry = "__main__.py" if "__main__.py" in files else min(source_files)
        execute["command"] = ["python3", entry]
    return {**program, "execute": execute} if execute else program


def _list_files(directory: Path) -> dict[str, Path]:
    """Return all files under a directory, by relative path."""
    entries = {
        path.relative_to(directory).as_posix(): path for path in sorted(directory.rglob("*"))
    }
    return {name: path for name, path in entries.items() if path.is_file()}


# -- limits, text and programs ---------------------------------------------------------------


def _read_limits(root: Path, meta: Mapping[str, Any]) -> dict[str, float]:
    """Return the per-test-case limits that the package states explicitly."""
    declared = meta.get("limits") or {}
    limits = {n: float(declared[n]) * _MIB for n in ("memory", "output") if declared.get(n)}
    limit_files = [root / name for name in (".timelimit", "domjudge-problem.ini")]
    texts = [path.read_text("utf-8") for path in limit_files if path.is_file()]
    file_limits = [match[1] for text in texts if (match := re.search(r"([\d.]+)\W*$", text))]
    seconds = declared.get("time_limit") or next(iter(file_limits), None)
    return limits if seconds is None else {**limits, "cpu": float(seconds)}


def _read_statement(root: Path, meta: Mapping[str, Any]) -> tuple[str, str]:
    """Return the title and the Markdown statement, preferring English."""
    paths_by_language = {
        path.name.partition(".")[2].rpartition(".")[0] or "en": path
        for pattern in (
            "problem.*",
            "statement.*",
            "problem_statement/problem.*",
            "statement/problem.*",
        )
        for path in root.glob(pattern)
        if path.suffix in (".md", ".tex")
    }
    language = "en" if "en" in paths_by_language else min(paths_by_language, default="en")
    names = meta.get("name") or ""
    title = names.get(language, "") if isinstance(names, Mapping) else str(names)
    text = paths_by_language[language].read_text(encoding="utf-8") if paths_by_language else ""
    if paths_by_language and paths_by_language[language].suffix == ".tex":
        from accord.client.problems.latex import latex_to_markdown

        title_match = re.search(r"%% *plainproblemname: *(.+)|\\problemname\{(.+)\}", text)
        title = title or (
            latex_to_markdown(title_match[1] or title_match[2]).strip() if title_match else ""
        )
        text = latex_to_markdown(text)
    elif heading := re.match(r"\s*# +(.+)\n", text):
        title, text = title or heading[1].strip(), text[heading.end() :]
    for path in sorted(root.glob("data/sample/*.interaction")):
        text += f"\n```\n{path.read_text(encoding='utf-8').rstrip()}\n```\n"
    return title, text.strip() + "\n" if text else ""


def _included_files(root: Path) -> dict[str, Path]:
    """Return the files added to every submission, merged across languages."""
    files: dict[str, Path] = {}
    for directory in sorted((root / "include").glob("*/")):
        for name, path in _list_files(directory).items():
            if name in files and files[name].read_bytes() != path.read_bytes():
                raise ValueError(f"{path}: Accord needs one {name} for all languages.")
            files[name] = path
    return files


def _example_submissions(root: Path) -> Iterator[ExampleSubmission]:
    for directory in sorted((root / "submissions").glob("*/")):
        for path in sorted(directory.iterdir()):
            if not path.name.startswith((".", "README")):
                yield ExampleSubmission(path=path, category=directory.name)


def _parse_timestamp(value: Any) -> float:
    """Parse a time into seconds since the epoch. A time without a zone is local."""
    if isinstance(value, int | float):
        return value
    try:
        return datetime.datetime.fromisoformat(str(value)).timestamp()
    except ValueError as error:
        raise ValueError(f"accord.yaml: {value} is not a time such as 2026-12-24 18:00.") from error
