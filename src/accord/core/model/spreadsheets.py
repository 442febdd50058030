"""CSV in which a spreadsheet finds no formula. Its cells are untrusted: names, and what programs print."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable

_NUMBER = r"[+-](?:(?:\d++(?:[.,]\d*+)?|[.,]\d++)(?:[eE][+-]?\d++)?|inf)?"
"""A signed number, or only a sign."""
_FORMULA_START_PATTERN = re.compile(
    rf"""^(?=[ "]*+(?!{_NUMBER}\s*+\Z)[=@+-])"""
    rf"""|(?<=[;\t\r\n])(?=[ "]*+(?!{_NUMBER} *+(?:[;\t\r\n]|\Z))[=@+-])"""
)
"""Matches where a spreadsheet would begin a formula.

A formula can also begin after a semicolon or a line break: in many locales a spreadsheet splits at
semicolons, and so ignores the quoting of a comma-separated file.
"""


def escape_formulas(cell: str) -> str:
    """Return a cell with ``'`` before each formula. A negative number is none.

    >>> [escape_formulas(cell) for cell in ("=A1", "a;@b", "-1.5", "-1+1")]
    ["'=A1", "a;'@b", '-1.5', "'-1+1"]
    """
    return _FORMULA_START_PATTERN.sub("'", cell)


def format_csv(rows: Iterable[Iterable[object]]) -> str:
    r"""Return rows as CSV, with formulas escaped. None is an empty cell.

    >>> format_csv([["=1+1", -2, None]])
    "'=1+1,-2,\n"
    """
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(
        ["" if cell is None else escape_formulas(str(cell)) for cell in row] for row in rows
    )
    return text.getvalue()
