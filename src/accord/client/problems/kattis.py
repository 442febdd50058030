"""Folders with problems, read as the documents that the API takes.

A folder with ``1.in``, ``1.ans`` and so on, or with these in ``tests``, is a problem already. All else may
be absent: the folders ``sample`` and ``secret``, and whatever else the problem packages of ICPC and Kattis
have, in the forms ``legacy`` and ``2023-07``. What Accord cannot judge as the package says is refused. What
is only left out is told in ``Package.notes``.

A file ``accord.yaml`` has what those packages have no word for. Its names are those of the API.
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

from accord.client.case_folders import Groups, load_yaml, number, words

_TESTS = ("data", "tests")
"""Folders that may hold the tests. Else they lie in the folder of the problem itself."""
_CODE = {".cpp": "cpp", ".cc": "cpp", ".cxx": "cpp", ".c": "c", ".py": "python", ".java": "java"}
"""The languages of checkers, by suffix."""
_CHECKERS = ("output_validator", "output_validators", "checker")
"""Folders or files, without the suffix."""
_OWN_CODES = re.compile(rb"OK_EXIT_CODE\s+42")
"""In a testlib that speaks the protocol of the packages."""
_CONSTANT = re.compile(rb"(?:\{\{|\\constant\{)([a-zA-Z_]\w*)\}\}?")
_WITH_CONSTANTS = ("statement", "problem_statement", "include", "submissions", *_CHECKERS)
"""Folders in whose files constants are filled in, besides the settings of the tests."""
_MIB = 1 << 20
_ALL = frozenset({"AC", "WA", "TLE", "RTE"})
ENDS: Mapping[str, tuple[frozenset[str], frozenset[str]]] = {
    "accepted": (frozenset({"AC"}), frozenset({"AC"})),
    "partially_accepted": (_ALL, _ALL - {"AC"}),
    "rejected": (_ALL, _ALL - {"AC"}),
    "wrong_answer": (frozenset({"AC", "WA"}), frozenset({"WA"})),
    "time_limit_exceeded": (frozenset({"AC", "WA", "TLE"}), frozenset({"TLE"})),
    "run_time_error": (_ALL, frozenset({"RTE"})),
    "brute_force": (frozenset({"AC", "TLE", "RTE"}), frozenset({"TLE", "RTE"})),
}
"""The folders of ``submissions``, each with the verdicts that tests may have, and those of which one must be
there.
"""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Program:
    """A program that comes with a problem, to try its tests."""

    path: Path
    """A file, or a folder."""
    end: str
    """The end that it must have: the name of its folder, as in ``ENDS``."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Package:
    """A problem as its folder has it."""

    problem: Mapping[str, Any]
    """The document that the API takes. A content may be a file, as ``Path``."""
    programs: Sequence[Program] = ()
    notes: Sequence[str] = ()
    """Sentences about what has no effect here."""
    time_factor: float = 0.0
    """The time limit is so many times what the slowest accepted program takes. 0: the limit is written."""
    time_step: float = 1.0
    """And a multiple of so many seconds."""

    def time_limit(self, slowest: float) -> float:
        """Return the time limit, from what the slowest accepted program takes; both in seconds."""
        return max(1, math.ceil(slowest * self.time_factor / self.time_step)) * self.time_step


def read_package(folder: str | Path) -> Package:
    """Return the problem of a folder. Raises ValueError, naming the file and what to change: so does an
    input without an answer, unless a checker decides.
    """
    root = Path(folder)
    if not root.is_dir():
        raise ValueError(f"{root} is not a folder. Name the folder of the problem.")
    meta, own = load_yaml(root / "problem.yaml"), load_yaml(root / "accord.yaml")
    if meta.get("constants"):
        root = _filled(root.resolve(), meta["constants"])
    legacy = str(meta.get("problem_format_version", "legacy")).startswith("legacy")
    types = _types(meta)
    tests = Groups(
        next((there for name in _TESTS if (there := root / name).is_dir()), root),
        legacy=legacy,
        scoring="scoring" in types,
        packaged=bool(meta),
        unanswered=_checker(root, *_CHECKERS, "interactor") is not None,
    )
    shown = not types & {"interactive", "multi-pass"}
    samples = {"name": "sample", "sample": shown, "points": 0, "cases": tests.samples}
    title, statement = _statement(root, meta)
    limits = _limits(root, meta) | (own.get("limits") or {})
    found: dict[str, Any] = {
        "title": title,
        "statement": statement,
        "languages": _languages(meta),
        "groups": [samples, *tests.hidden] if tests.samples else tests.hidden,
        "stop_at_failure": bool(meta) and "scoring" not in types,
        "files": _included(root),
        **_judged(root, meta, _arguments(root, meta, tests)),
        **own,
        "limits": limits,
        **{name: _moment(own[name]) for name in ("opens", "closes") if name in own},
    }
    rule = meta.get("limits") or {}
    new = (rule.get("time_multipliers") or {}).get("ac_to_time_limit", 2)
    return Package(
        problem={name: value for name, value in found.items() if value},
        programs=tuple(_programs(root)),
        notes=tuple(_left_out(root)),
        time_factor=0
        if "cpu" in limits
        else float(rule.get("time_multiplier", 5) if legacy else new),
        time_step=float(rule.get("time_resolution", 1)),
    )


def _filled(root: Path, constants: Mapping[str, Any]) -> Path:
    """Return a copy of a package with its constants filled in, which is deleted when this program ends. Tests
    are only links.
    """
    values = {name.encode(): str(value).encode() for name, value in constants.items()}

    def copy(source: str, target: str) -> None:
        path = Path(source)
        if path.relative_to(root).parts[0] in _WITH_CONSTANTS or path.suffix == ".yaml":
            filled = _CONSTANT.sub(lambda found: values.get(found[1], found[0]), path.read_bytes())
            Path(target).write_bytes(filled)
        else:
            Path(target).symlink_to(path)

    folder = Path(tempfile.mkdtemp(prefix="accord-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return Path(shutil.copytree(root, folder / root.name, copy_function=copy))


def _left_out(root: Path) -> Iterator[str]:
    for name, instead in (
        ("attachments", "Link to these files in the statement."),
        ("submissions/submissions.yaml", "The names of the folders say how programs must end."),
    ):
        if (root / name).exists():
            yield f"{name} has no effect. {instead}"


def _types(meta: Mapping[str, Any]) -> set[str]:
    """Return the words that say how a problem is judged. Raises ValueError for what we do not do."""
    given = meta.get("type") or "pass-fail"
    types = {*([given] if isinstance(given, str) else given), *words(meta.get("validation"))}
    if "submit-answer" in types:
        raise ValueError("problem.yaml: Accord does not support submit-answer.")
    return types


def _languages(meta: Mapping[str, Any]) -> list[str]:
    """Return the languages that are allowed, by our names; none: all."""
    found = [name for name in words(meta.get("languages")) if name != "all"]
    return ["python" if name == "python3" else name for name in found]


# -- how outputs are judged ------------------------------------------------------------------


def _arguments(root: Path, meta: Mapping[str, Any], tests: Groups) -> tuple[str, ...]:
    """Return the arguments of the checker for all tests; none where tests have their own. Raises ValueError
    where tests without a checker have other rules than others.
    """
    usual = words(meta.get("validator_flags"))
    cases = [case for group in (*tests.hidden, {"cases": tests.samples}) for case in group["cases"]]
    if len(tests.arguments) > 1:
        if _checker(root, *_CHECKERS, "interactor") is None:
            one, other = list(tests.arguments.values())[:2]
            raise ValueError(
                f"The outputs are compared by other rules in {other} than in {one}. Accord supports this "
                "only with an own output validator."
            )
        for case in cases:
            case["judge_args"] = case["judge_args"] or list(usual)
        return ()
    for case in cases:
        case.pop("judge_args", None)  # a test may be in several groups
    return next(iter(tests.arguments), ()) or usual


def _checker(root: Path, *names: str) -> Path | None:
    """Return the first program of one of these names: a file, or a folder."""
    found = (root / f"{name}{suffix}" for name in names for suffix in ("", *_CODE))
    path = next((one for one in found if one.exists()), None)
    if path is None or path.name != "output_validators":
        return path
    inner = [one for one in path.iterdir() if not one.name.startswith(".")]
    if len(inner) != 1:
        raise ValueError(f"{path}: Accord needs one validator, not {len(inner)}.")
    return inner[0]


def _judged(root: Path, meta: Mapping[str, Any], arguments: Sequence[str]) -> dict[str, Any]:
    """Return the fields that say how an output is judged."""
    types = _types(meta)
    checker, interactor = _checker(root, *_CHECKERS), _checker(root, "interactor")
    if types & {"interactive", "multi-pass", "custom"} and not (checker or interactor):
        raise ValueError(f"{root} has no validator. Put it into output_validators/.")
    if "interactive" in types:
        checker, interactor = None, checker or interactor
    rule = meta.get("limits") or {}
    more = {"passes": rule.get("validation_passes", 2)} if "multi-pass" in types else {}
    found: dict[str, Any] = {}
    if interactor:
        found["interactor"] = judge_in(interactor, arguments, packaged=bool(meta)) | more
    if checker and "default" not in types:
        program = judge_in(checker, arguments, packaged=bool(meta)) | more
        found["expected"] = {"type": "program", **program}
    return found if found or not meta else {"expected": _compared(arguments)}


def _compared(flags: Sequence[str]) -> dict[str, Any]:
    """Return the rule that the packages' own validator follows with these flags.

    >>> _compared(["float_tolerance", "1e-6"])
    {'type': 'numbers', 'abs': 1e-06, 'rel': 1e-06, 'ignore_case': True}
    """
    found: dict[str, Any] = {}
    rest = list(flags)
    fields = {
        "float_tolerance": ("abs", "rel"),
        "float_absolute_tolerance": ("abs",),
        "float_relative_tolerance": ("rel",),
    }
    while rest:
        flag = rest.pop(0)
        if flag in fields and rest:
            found |= dict.fromkeys(fields[flag], number(rest.pop(0), flag))
        elif flag in ("case_sensitive", "space_change_sensitive"):
            found[flag] = True
        else:
            raise ValueError(f"The validator has no flag {flag}. Correct validator_flags.")
    case, spaces = (found.pop(f"{name}_sensitive", False) for name in ("case", "space_change"))
    if spaces and found:
        raise ValueError("Accord does not support space_change_sensitive with a tolerance.")
    kind = "exact" if spaces else "numbers" if found else "tokens"
    return {"type": kind, **found, **({} if case else {"ignore_case": True})}


def judge_in(
    path: Path, arguments: Sequence[str] = (), *, packaged: bool = False
) -> dict[str, Any]:
    """Return a checker as the API takes programs, with the protocol by which it is called."""
    files = _files(path) if path.is_dir() else {path.name: path}
    code = {name: one for name, one in files.items() if one.suffix in _CODE}
    found: dict[str, Any] = {"source": {"files": files}}
    if packaged:
        found["protocol"] = "kattis"
    if any(b'"testlib.h"' in one.read_bytes() for one in code.values()):
        testlib = files.setdefault("testlib.h", path.with_name("testlib.h"))
        if not testlib.is_file():
            raise ValueError(f"{path} needs testlib.h. Put it into the same folder.")
        if not _OWN_CODES.search(testlib.read_bytes()):
            found["protocol"] = "testlib"
    execute: dict[str, Any] = {"args": list(arguments)} if arguments else {}
    languages = {_CODE[one.suffix] for one in code.values()}
    if "run" in files or "build" in files:
        execute["command"] = 'chmod +x run && exec ./run "$@"'
        if "build" in files:
            found["compile"] = {"command": "chmod +x build && ./build"}
    elif len(languages) != 1:
        raise ValueError(f"{path}: the language is unknown. Use C, C++, Python or Java.")
    else:
        found["language"] = languages.pop()
    if found.get("language") == "python":
        entry = "__main__.py" if "__main__.py" in files else min(code)
        execute["command"] = ["python3", entry]
    return {**found, "execute": execute} if execute else found


def _files(folder: Path) -> dict[str, Path]:
    """Return all files of a folder by their relative path."""
    found = {path.relative_to(folder).as_posix(): path for path in sorted(folder.rglob("*"))}
    return {name: path for name, path in found.items() if path.is_file()}


# -- limits, text and programs ---------------------------------------------------------------


def timed(seconds: float) -> dict[str, float]:
    """Return the limits of a program that may compute for so long. It may wait longer: others do too."""
    return {"cpu": seconds, "wall": 3 * seconds + 10}


def _limits(root: Path, meta: Mapping[str, Any]) -> dict[str, float]:
    """Return the limits of a test, as far as they are written."""
    given = meta.get("limits") or {}
    found = {n: float(given[n]) * _MIB for n in ("memory", "output") if given.get(n)}
    written = [root / name for name in (".timelimit", "domjudge-problem.ini")]
    texts = [path.read_text("utf-8") for path in written if path.is_file()]
    beside = [match[1] for text in texts if (match := re.search(r"([\d.]+)\W*$", text))]
    seconds = given.get("time_limit") or next(iter(beside), None)
    return found if seconds is None else {**found, **timed(float(seconds))}


def _statement(root: Path, meta: Mapping[str, Any]) -> tuple[str, str]:
    """Return the title and the text, in English where there are several."""
    found = {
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
    language = "en" if "en" in found else min(found, default="en")
    names = meta.get("name") or ""
    title = names.get(language, "") if isinstance(names, Mapping) else str(names)
    text = found[language].read_text(encoding="utf-8") if found else ""
    if found and found[language].suffix == ".tex":
        from accord.client.problems.latex import markdown

        own = re.search(r"%% *plainproblemname: *(.+)|\\problemname\{(.+)\}", text)
        title = title or (markdown(own[1] or own[2]).strip() if own else "")
        text = markdown(text)
    elif heading := re.match(r"\s*# +(.+)\n", text):
        title, text = title or heading[1].strip(), text[heading.end() :]
    for path in sorted(root.glob("data/sample/*.interaction")):
        text += f"\n```\n{path.read_text(encoding='utf-8').rstrip()}\n```\n"
    return title, text.strip() + "\n" if text else ""


def _included(root: Path) -> dict[str, Path]:
    """Return the files that lie beside each submission, of all languages together."""
    found: dict[str, Path] = {}
    for folder in sorted((root / "include").glob("*/")):
        for name, path in _files(folder).items():
            if name in found and found[name].read_bytes() != path.read_bytes():
                raise ValueError(f"{path}: Accord needs one {name} for all languages.")
            found[name] = path
    return found


def _programs(root: Path) -> Iterator[Program]:
    for folder in sorted((root / "submissions").glob("*/")):
        for path in sorted(folder.iterdir()):
            if not path.name.startswith((".", "README")):
                yield Program(path=path, end=folder.name)


def _moment(value: Any) -> float:
    """Return a time in seconds since the epoch. Without a zone it is that of this machine."""
    if isinstance(value, int | float):
        return value
    try:
        return datetime.datetime.fromisoformat(str(value)).timestamp()
    except ValueError as error:
        raise ValueError(f"accord.yaml: {value} is not a time such as 2026-12-24 18:00.") from error
