"""A table of two outputs around the difference that their comparison has found.

Its rows are what the comparison counts: lines or words. The outputs are read once, a chunk at a time.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import dropwhile, zip_longest
from typing import Any

import msgspec

from accord.core.grading import diff
from accord.core.model.result import Feedback

_CONTEXT_ROWS = 5
"""The number of rows that are shown before the first difference, and after it."""
_MAX_ITEM_BYTES = 4096
"""No more of a line or word is kept."""
_MAX_LINE_CHARS = 400
_LOCATION_PATTERN = re.compile(r"(line|word) ([1-9]\d{0,15})")

LineParts = tuple[str, str, str]
"""A line split into common prefix, differing middle and common suffix."""


class DiffRow(msgspec.Struct, frozen=True, kw_only=True):
    """One line or word of both sides. A side is None if it has ended."""

    number: int
    left: LineParts | None
    right: LineParts | None
    differs: bool


class SideBySideDiff(msgspec.Struct, frozen=True, kw_only=True):
    """The rows around the first difference."""

    rows: tuple[DiffRow, ...]
    unit: str
    """``line`` or ``word``."""
    titles: Sequence[str]
    is_partial: bool


def find_difference(
    type_: str, options: Mapping[str, Any], expected: bytes, actual: bytes
) -> Feedback | None:
    """Compare two outputs with a type of ``core.grading.diff``, for a result that lacks its feedback."""
    difference = (
        None if type_ == "json" else diff.first_difference(type_, options, expected, actual)
    )
    return Feedback(check=type_, **difference) if difference else None


def build_table(
    expected: Iterable[bytes],
    actual: Iterable[bytes],
    type_: str,
    options: Mapping[str, Any],
    feedback: Feedback,
    titles: Sequence[str] = ("Expected", "Actual"),
) -> SideBySideDiff | None:
    r"""Return the table for two outputs in chunks, or None unless the feedback names a line or a word.

    >>> feedback = Feedback(check="lines", message="", location="line 2")
    >>> build_table([b"1\n2\n"], [b"1 \n3\n"], "lines", {}, feedback).rows[1]
    DiffRow(number=2, left=('', '2', ''), right=('', '3', ''), differs=True)
    """
    location = _LOCATION_PATTERN.fullmatch(feedback.location)
    if location is None:
        return None
    unit = location[1]
    target = int(location[2])

    first = max(1, target - _CONTEXT_ROWS)
    last = target + _CONTEXT_ROWS
    sides = [_select(_split(chunks, unit, type_), first, last + 1) for chunks in (expected, actual)]

    rows = []
    for number, (left, right) in enumerate(zip_longest(*sides), first):
        texts = [_decode(left, type_), _decode(right, type_)]
        if number == target and _MAX_ITEM_BYTES in (len(left or b""), len(right or b"")):
            texts = [feedback.expected, feedback.actual]  # these excerpts have the difference
        differs = number == target or (number > target and _differ(left, right, type_, options))
        rows.append(make_row(number, texts[0], texts[1], differs=differs))

    shown = tuple(row for row in rows if row.number <= last)
    is_partial = first > 1 or len(shown) < len(rows)
    return SideBySideDiff(rows=shown, unit=unit, titles=titles, is_partial=is_partial)


def _split(chunks: Iterable[bytes], unit: str, type_: str) -> Iterator[list[bytes]]:
    """Yield the lines or words that end in each chunk. Only an exact comparison keeps line feeds."""
    if type_ == "lenient":  # it counts from the first line that is not blank
        chunks = _strip_start(iter(chunks))

    rest = b""
    for chunk in filter(None, chunks):
        data = rest + chunk
        if unit == "word":
            items = data.split()
            rest = b"" if data[-1:].isspace() else items.pop()
        else:
            *items, rest = data.split(b"\n")
        rest = rest[:_MAX_ITEM_BYTES]
        yield [item + b"\n" for item in items] if type_ == "exact" else items
    yield [rest] if rest else []


def _strip_start(chunks: Iterator[bytes]) -> Iterator[bytes]:
    yield next(dropwhile(lambda chunk: not chunk.strip(), chunks), b"").lstrip()
    yield from chunks


def _select(blocks: Iterable[list[bytes]], first: int, last: int) -> list[bytes]:
    """Return the items with the numbers ``first`` to ``last``, counted from 1, and read no further."""
    selected: list[bytes] = []
    count = 0
    for block in blocks:
        selected += block[max(0, first - 1 - count) : last - count]
        count += len(block)
        if count >= last:
            break
    return [item[:_MAX_ITEM_BYTES] for item in selected]


def _decode(item: bytes | None, type_: str) -> str | None:
    if item is None:
        return None
    text = item.decode("utf-8", "replace")
    if type_ != "exact":
        return text.rstrip()
    return text.replace("\r", "␍").replace("\n", "↵")


def _differ(
    left: bytes | None, right: bytes | None, type_: str, options: Mapping[str, Any]
) -> bool:
    return diff.first_difference(type_, options, left or b"", right or b"") is not None


def make_row(number: int, left: str | None, right: str | None, *, differs: bool) -> DiffRow:
    """Return a row. If its sides differ, the part in which they do is marked."""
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
