"""Loads test cases from a directory: inputs and expected outputs."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from accord.client.files.links import check_link

_EXPECTED_OUTPUT_SUFFIXES = (".ans", ".out", ".a")
_TEST_FILE_PATTERN = re.compile(r"(.+?)(\.(?:in|ans|out|a))(?:\.txt)?", re.IGNORECASE | re.DOTALL)
"""Notepad adds .txt to a name, and Windows hides that."""


def load_cases(
    directory: str | Path, *, allow_missing_expected: bool = False
) -> list[dict[str, str | bytes]]:
    """Load a directory's test cases for the ``cases`` field.

    Each ``NAME.in`` is an input, and ``NAME.ans`` (or ``.out``, ``.a``) is its expected output. Raises
    ValueError if there are no test cases, a link leaves the directory, an expected output is missing, or
    a test case has a ``NAME.yaml`` or ``NAME.files``.
    With ``allow_missing_expected``, such a test case passes if the program exits without an error.
    """
    cases = find_cases(Path(directory), allow_missing_expected=allow_missing_expected)
    if not cases:
        raise ValueError(f"{directory} has no tests. Name them 1.in and 1.ans, and so on.")
    for path in (name_beside(case["stdin"], s) for case in cases for s in (".yaml", ".files")):
        if path.exists():
            raise ValueError(
                f"{path} would be ignored, because only a problem's directory can have it. Use accord "
                "problem push, or give the test cases as JSON, with their args and files."
            )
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


def find_cases(directory: Path, *, allow_missing_expected: bool) -> list[dict[str, Any]]:
    """Return the test cases directly in a directory, with paths in place of contents."""
    files: dict[str, Path] = {}
    for path in filter(Path.is_file, list_directory(directory)):
        if match := _TEST_FILE_PATTERN.fullmatch(path.name):
            other = files.setdefault(match[1] + match[2].lower(), path)
            if other != path:
                raise ValueError(
                    f"{other} and {path.name} are the same file of a test. Remove one."
                )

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

    for name, path in files.items():
        if name.endswith(".ans") and f"{name[:-4]}.in" not in files:
            raise ValueError(f"{path} has no input. Add {name[:-4]}.in.")
    return cases


def name_beside(test_file: Path, suffix: str) -> Path:
    """Return the path of another file of the same test case.

    >>> name_beside(Path("1.IN.txt"), ".yaml").name
    '1.yaml'
    """
    match = _TEST_FILE_PATTERN.fullmatch(test_file.name)
    return test_file.with_name((match[1] if match else test_file.stem) + suffix)


def list_directory(directory: Path) -> list[Path]:
    """Return the entries of a directory by name, without hidden ones. Empty if it does not exist."""
    entries = directory.iterdir() if directory.is_dir() else ()
    return sorted((path for path in entries if path.name[0] != "."), key=lambda path: path.name)


def natural_sort_key(name: str) -> list[tuple[int, int, str]]:
    """Return a sort key that orders 2 before 10."""
    parts = re.findall(r"\d+|\D+", name)
    return [(0, int(part), "") if part.isdecimal() else (1, 0, part) for part in parts]
