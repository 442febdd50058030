"""Finds the files of a package that its reader has not used, so that none is dropped silently."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from accord.apps.problems.authoring.packages.model import ProblemPackage
from accord.apps.problems.authoring.packages.settings import find_overrides
from accord.client.files.case_directories import list_directory, name_beside

_DEFINED_PATTERNS = (
    # Accord's own, and the statement of every format
    r"unit_tests|checker|interactor|(problem|statement)(\.[\w-]+)?\.(md|tex|pdf)",
    r"(problem_)?statement|attachments|include|submissions|graders|generators",
    r"(input|input_format|output|answer|static)_validators?(\.\w+)?",
    # left by operating systems and tools
    r"(.*/)?(__MACOSX|__pycache__|Thumbs\.db|desktop\.ini)",
)
_KATTIS_PATTERNS = (
    r"problem\.yaml|domjudge-problem\.ini|solution",
    r"(input|output)_visualizer|visualizers|problem_slide",
    r"data/(invalid_|valid_|bad|fuzz|testing_tool)[^/]*",
    r"data/(.*/)?(testdata|test_group)\.yaml",
    r"data/.*\.(desc|hint|interaction|statement|download|png|jpe?g|svg|pdf)",
)
_POLYGON_PATTERNS = (
    r"problem\.xml|files|solutions|scripts|statements|statement-sections|documents|stresses|materials",
    r"tags|(check|doall|wipe)\.\w+|\w*tests/\d+(\.a)?",
)
_TEST_PATTERN = re.compile(
    r".*\.(in|inp|ans|out|input|output|expected)(\.txt|\.gz)?"
    r"|(in|out|input|output|answer)[-_.]?\d+(\.\w+)?|.*\d[-_.]?(in|out|input|output|answer)\.txt",
    re.IGNORECASE,
)
_PLAIN_TEST_PATTERN = re.compile(
    r"(.*/)?(secret|samples?|tests?|inputs?|outputs?)/[^.]*\d[^.]*(\.(txt|dat|a))?", re.IGNORECASE
)
"""A numbered data file in a directory for tests. The other formats define what they read."""
_MISSPELLED_PATTERN = re.compile(
    r"(checker|interactor)(\.(py|cpp|cc|c|java|sh))(\.txt)?|(problem|statement)\.(md|tex)(\.txt)?",
    re.IGNORECASE,
)
_SETTINGS_PATTERN = re.compile(
    r".*\.ya?ml(\.\w+)?|accord(\.txt)?|(accord|problem|domjudge-problem)\.(toml|json|ini|cfg|conf)(\.txt)?",
    re.IGNORECASE,
)
_HIDING_ADVICE = "To keep it there unused, begin its name or its directory's with a dot."
_MAX_LISTED_FILES = 10


def check_unused_files(package: ProblemPackage, root: Path, copies: Sequence[Path]) -> list[str]:
    """Return a note with the unused files, if any. Raises ValueError if one could be a test or settings.

    ``copies`` are the directories from which the reader may have taken the files instead of ``root``.
    """
    used = {
        root / path.relative_to(directory)
        for path in _find_paths(package)
        for directory in (root, *copies)
        if path.is_relative_to(directory)
    }
    case_files = {
        name_beside(path, suffix) for path in used if path.name for suffix in (".yaml", ".files")
    }
    format_patterns = _list_format_patterns(root)
    defined = re.compile("|".join(_DEFINED_PATTERNS + format_patterns))
    unused = [*_walk(root, {*used, *case_files, find_overrides(root)}, defined)]

    # The output of a program or of LaTeX lies beside its source.
    stems = {name_beside(path, "") for path in (*used, *root.glob("*.tex")) if path.name}
    for path in sorted(unused, key=lambda each: each.suffix != ".in"):  # its input names a test
        is_leftover = path.suffix == ".out" and (path.stem == "a" or name_beside(path, "") in stems)
        name = path.relative_to(root).as_posix()
        is_test = _TEST_PATTERN.fullmatch(path.name) or (
            not format_patterns and _PLAIN_TEST_PATTERN.fullmatch(name)
        )
        if is_test and not is_leftover:
            raise ValueError(
                f"{path} looks like a test, but would not be judged. Name it like 1.in or 1.ans, in the "
                f"directory sample if students may see it, or else with the hidden tests. {_HIDING_ADVICE}"
            )
        if _SETTINGS_PATTERN.fullmatch(path.name):
            raise ValueError(
                f"{path} looks like settings, but would not be read. Accord's are in accord.yaml, and "
                f"those of a Kattis package in problem.yaml. {_HIDING_ADVICE}"
            )
        if not format_patterns and _MISSPELLED_PATTERN.fullmatch(name):
            raise ValueError(
                f"{path} would not be used. Write its name in lower case and without .txt, and keep only "
                f"one such file. {_HIDING_ADVICE}"
            )

    names = [path.relative_to(root).as_posix() for path in unused[:_MAX_LISTED_FILES]]
    if len(unused) > len(names):
        names.append(f"and {len(unused) - len(names)} more")
    return [f"These files are not used: {', '.join(names)}."] if names else []


def _find_paths(package: ProblemPackage) -> Iterator[Path]:
    pending: list[object] = [package]
    while pending:
        value = pending.pop()
        if isinstance(value, Path):
            yield value
        elif isinstance(value, Mapping):
            pending += value.values()
        elif isinstance(value, list | tuple):
            pending += value
        elif dataclasses.is_dataclass(value):
            pending += (getattr(value, field.name) for field in dataclasses.fields(value))


def _list_format_patterns(root: Path) -> tuple[str, ...]:
    """Return the patterns of the files that a package's format defines. A plain directory has none."""
    is_kattis = (root / "problem.yaml").is_file() or (root / "domjudge-problem.ini").is_file()
    is_polygon = (root / "problem.xml").is_file()
    return (_KATTIS_PATTERNS if is_kattis else ()) + (_POLYGON_PATTERNS if is_polygon else ())


def _walk(root: Path, used: set[Path], defined: re.Pattern[str]) -> Iterator[Path]:
    """Yield the files that are neither hidden, nor used, nor defined by a format."""
    pending = list_directory(root)[::-1]
    while pending:
        path = pending.pop()
        if path in used or defined.fullmatch(path.relative_to(root).as_posix()):
            continue
        if not path.is_dir():
            yield path
        elif not path.is_symlink():  # links can multiply a tree
            pending += list_directory(path)[::-1]
