"""A side-by-side diff of an output against the expected output or that of another run of the task.

Lines are compared by position, as in grading, so this takes linear time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import islice, zip_longest
from typing import Any

import msgspec

from accord.core.grading import diff

_CONTEXT_LINES = 3
"""The number of lines that are shown before the first difference."""
_MAX_ROWS = 25
_MAX_LINE_CHARS = 400
_TOKEN_BASED_TYPES = ("tokens", "numbers", "kattis")

LineParts = tuple[str, str, str]
"""A line split into common prefix, differing middle and common suffix."""


class DiffRow(msgspec.Struct, frozen=True, kw_only=True):
    """One line of both sides. A side is None if it has no such line."""

    number: int
    left: LineParts | None
    right: LineParts | None
    differs: bool


class SideBySideDiff(msgspec.Struct, frozen=True, kw_only=True):
    """The lines around the first difference."""

    rows: tuple[DiffRow, ...]
    left_title: str
    right_title: str
    skipped_lines: int
    """The number of lines omitted before the first row."""
    has_more: bool
    stdin: str = ""
    """The test case's input, if the task has test cases."""


def compare(
    expected: str,
    actual: str,
    type_: str = "exact",
    options: Mapping[str, Any] | None = None,
    titles: tuple[str, str] = ("Expected", "Actual"),
) -> SideBySideDiff | None:
    r"""Diff two strings with a comparison type of ``core.grading.diff``. Return None if no line differs.

    >>> compare("1\n2\n", "1\n3\n", "lines").rows[1]
    DiffRow(number=2, left=('', '2', ''), right=('', '3', ''), differs=True)
    >>> compare("1 2\n3", "1\n2 3", "tokens")
    """
    right = _reflow_to_match(expected, actual) if type_ in _TOKEN_BASED_TYPES else actual
    lines_match = _line_matcher(type_, options or {})
    pairs = enumerate(
        zip_longest(_split_lines(expected, type_), _split_lines(right, type_)), start=1
    )

    scanned = []
    first_diff = None
    for number, (left_line, right_line) in pairs:
        scanned.append((number, left_line, right_line, not lines_match(left_line, right_line)))
        if first_diff is None and scanned[-1][3]:
            first_diff = len(scanned) - 1
        # The rest is not shown.
        if first_diff is not None and len(scanned) > first_diff + _MAX_ROWS:
            break
    if first_diff is None:
        return None

    begin = max(0, first_diff - _CONTEXT_LINES)
    rows = tuple(_make_row(*row) for row in scanned[begin : begin + _MAX_ROWS])
    has_more = begin + len(rows) < len(scanned)
    return SideBySideDiff(
        rows=rows,
        left_title=titles[0],
        right_title=titles[1],
        skipped_lines=begin,
        has_more=has_more,
    )


def _split_lines(text: str, type_: str) -> list[str]:
    content = text if type_ == "exact" else text.rstrip()
    return content.split("\n") if content else []


def _reflow_to_match(expected: str, actual: str) -> str:
    """Rewrap the actual tokens into the expected output's lines, because only the tokens are compared."""
    tokens = iter(actual.split())
    lines = [" ".join(islice(tokens, len(line.split()))) for line in expected.rstrip().split("\n")]
    return "\n".join([*lines, *_leftover_line(tokens)])


def _leftover_line(tokens: Iterator[str]) -> list[str]:
    rest = " ".join(tokens)
    return [rest] if rest else []


def _line_matcher(
    type_: str, options: Mapping[str, Any]
) -> Callable[[str | None, str | None], bool]:
    def same(left: str | None, right: str | None) -> bool:
        if (
            left is None
            or right is None
            or left == right
            or type_ not in {"lines", *_TOKEN_BASED_TYPES}
        ):
            return left == right
        return diff.first_difference(type_, options, left.encode(), right.encode()) is None

    return same


def _make_row(number: int, left: str | None, right: str | None, differs: bool) -> DiffRow:  # noqa: FBT001  # a row field
    if not differs or left is None or right is None:
        unsplit = [None if text is None else _unsplit_line(text, differs) for text in (left, right)]
        return DiffRow(number=number, left=unsplit[0], right=unsplit[1], differs=differs)
    prefix_length = _common_prefix_length(left, right)
    suffix_length = _common_prefix_length(left[prefix_length:][::-1], right[prefix_length:][::-1])
    parts = [_split_line(text, prefix_length, len(text) - suffix_length) for text in (left, right)]
    return DiffRow(number=number, left=parts[0], right=parts[1], differs=True)


def _common_prefix_length(left: str, right: str) -> int:
    """Return the length of the common prefix.

    >>> _common_prefix_length("abc", "abd"), _common_prefix_length("a", "ab")
    (2, 1)
    """
    mismatches = (index for index, (a, b) in enumerate(zip(left, right, strict=False)) if a != b)
    return next(mismatches, min(len(left), len(right)))


def _unsplit_line(text: str, differs: bool) -> LineParts:  # noqa: FBT001  # data, not a flag
    truncated = text[:_MAX_LINE_CHARS]
    return ("", truncated, "") if differs else (truncated, "", "")


def _split_line(text: str, begin: int, end: int) -> LineParts:
    """Split a line at the difference, truncating long parts."""
    start = max(0, begin - _MAX_LINE_CHARS // 2)
    prefix = ("…" if start else "") + text[start:begin]
    return (
        prefix,
        text[begin : min(end, begin + _MAX_LINE_CHARS)],
        text[end : end + _MAX_LINE_CHARS // 2],
    )
