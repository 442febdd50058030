"""Loads test cases from a directory: inputs and expected outputs."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from accord.client.links import check_link

_EXPECTED_OUTPUT_SUFFIXES = (".ans", ".out", ".a")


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
    for path in (case["stdin"].with_suffix(s) for case in cases for s in (".yaml", ".files")):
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
    files = {path.name: path for path in list_directory(directory) if path.is_file()}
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


def list_directory(directory: Path) -> list[Path]:
    """Return the entries of a directory by name, without hidden ones. Empty if it does not exist."""
    entries = directory.iterdir() if directory.is_dir() else ()
    return sorted((path for path in entries if path.name[0] != "."), key=lambda path: path.name)


def natural_sort_key(name: str) -> list[tuple[int, int, str]]:
    """Return a sort key that orders 2 before 10."""
    parts = re.findall(r"\d+|\D+", name)
    return [(0, int(part), "") if part.isdecimal() else (1, 0, part) for part in parts]
