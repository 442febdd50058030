"""Two texts side by side, with what differs marked: an output beside the expected one, or beside another.

Lines are compared in their order, as the judge does it, so this takes time in proportion to the texts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import islice, zip_longest
from typing import Any

import msgspec

from accord.core.grading import diff

_BEFORE = 3
"""Lines that are shown before the first that differs."""
_SHOWN = 25
"""Lines that are shown."""
_LONGEST = 400
"""Characters of a line that are shown."""
_BY_WORDS = ("tokens", "numbers")

Part = tuple[str, str, str]
"""A line: what is the same at its beginning, what differs, and what is the same at its end."""


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """A line of both texts. None: this text has no such line."""

    number: int
    left: Part | None
    right: Part | None
    differs: bool


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """The lines around the first difference."""

    rows: tuple[Row, ...]
    left: str
    """The heading of the first text."""
    right: str
    before: int
    """Lines that are left out before these."""
    more: bool
    """True if more lines follow."""
    stdin: str = ""
    """The input of this run, where there are several."""


def compare(
    expected: str,
    found: str,
    type_: str = "exact",
    options: Mapping[str, Any] | None = None,
    titles: tuple[str, str] = ("Expected", "Found"),
) -> Comparison | None:
    r"""Return both texts side by side, compared by a type of ``core.grading.diff``; None where no line
    differs.

    >>> compare("1\n2\n", "1\n3\n", "lines").rows[1]
    Row(number=2, left=('', '2', ''), right=('', '3', ''), differs=True)
    >>> compare("1 2\n3", "1\n2 3", "tokens")
    """
    right = _arranged(expected, found) if type_ in _BY_WORDS else found
    same = _rule(type_, options or {})
    pairs = enumerate(zip_longest(_lines(expected, type_), _lines(right, type_)), start=1)
    told, first = [], None
    for number, (one, other) in pairs:
        told.append((number, one, other, not same(one, other)))
        if first is None and told[-1][3]:
            first = len(told) - 1
        if first is not None and len(told) > first + _SHOWN:  # the others are not shown
            break
    if first is None:
        return None
    begin = max(0, first - _BEFORE)
    rows = tuple(_row(*row) for row in told[begin : begin + _SHOWN])
    more = begin + len(rows) < len(told)
    return Comparison(rows=rows, left=titles[0], right=titles[1], before=begin, more=more)


def _lines(text: str, type_: str) -> list[str]:
    whole = text if type_ == "exact" else text.rstrip()
    return whole.split("\n") if whole else []


def _arranged(expected: str, found: str) -> str:
    """Return the words of an output in the lines that the expected one has: only the words count."""
    words = iter(found.split())
    lines = [" ".join(islice(words, len(line.split()))) for line in expected.rstrip().split("\n")]
    return "\n".join([*lines, *_rest(words)])


def _rest(words: Iterator[str]) -> list[str]:
    rest = " ".join(words)
    return [rest] if rest else []


def _rule(type_: str, options: Mapping[str, Any]) -> Callable[[str | None, str | None], bool]:
    def same(one: str | None, other: str | None) -> bool:
        if one is None or other is None or one == other or type_ not in {"lines", *_BY_WORDS}:
            return one == other
        return diff.difference(type_, options, one.encode(), other.encode()) is None

    return same


def _row(number: int, left: str | None, right: str | None, differs: bool) -> Row:  # noqa: FBT001  # a row's own
    if not differs or left is None or right is None:
        whole = [None if text is None else _whole(text, differs) for text in (left, right)]
        return Row(number=number, left=whole[0], right=whole[1], differs=differs)
    begin = _alike(left, right)
    end = _alike(left[begin:][::-1], right[begin:][::-1])
    parts = [_part(text, begin, len(text) - end) for text in (left, right)]
    return Row(number=number, left=parts[0], right=parts[1], differs=True)


def _alike(one: str, other: str) -> int:
    """Return the number of characters with which both begin.

    >>> _alike("abc", "abd"), _alike("a", "ab")
    (2, 1)
    """
    differ = (at for at, (a, b) in enumerate(zip(one, other, strict=False)) if a != b)
    return next(differ, min(len(one), len(other)))


def _whole(text: str, differs: bool) -> Part:  # noqa: FBT001  # as above
    shown = text[:_LONGEST]
    return ("", shown, "") if differs else (shown, "", "")


def _part(text: str, begin: int, end: int) -> Part:
    """Return the parts of a line; of a long one those around the difference."""
    start = max(0, begin - _LONGEST // 2)
    before = ("…" if start else "") + text[start:begin]
    return before, text[begin : min(end, begin + _LONGEST)], text[end : end + _LONGEST // 2]
