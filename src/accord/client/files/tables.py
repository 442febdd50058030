"""Reads a table as people and spreadsheets save it: with commas, semicolons or tabs, and perhaps a title.

Spaces around cells are dropped, and so are rows without any content.
"""

from __future__ import annotations

import contextlib
import csv
import itertools
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from accord.client.files.text import BadText

_DELIMITERS = ",;\t"
_DELIMITER_LINE_PATTERN = re.compile(r'"?sep=([^"\n])"?[,;\t ]*\n', re.IGNORECASE)
"""Excel's way to name the delimiter, in the first line."""
_MAX_LINES_TO_HEADER = 20


class Row(NamedTuple):
    """A row, and the number of the line on which it starts."""

    line: int
    cells: list[str]


class Table(NamedTuple):
    """A table. Its rows have no more cells than its header, if it has one. Reading them raises BadText."""

    header: Row | None
    rows: Iterator[Row]


def read_table(
    lines: Iterable[str], name: str, is_header: Callable[[Sequence[str]], bool]
) -> Table:
    r"""Find a table's header, which is the first row that ``is_header`` accepts. Raises BadText.

    Rows above it are a title if they are narrower than it, or if an empty row follows them.

    >>> table = read_table(["Autumn term\n", "a; b\n", ";\n", '1; "2; 3"'], "f", lambda cells: "a" in cells)
    >>> table.header, list(table.rows)
    (Row(line=2, cells=['a', 'b']), [Row(line=4, cells=['1', '2; 3'])])
    """
    rest = iter(lines)
    head = list(itertools.islice(rest, _MAX_LINES_TO_HEADER))
    delimiters = _DELIMITERS
    if head and (named := _DELIMITER_LINE_PATTERN.fullmatch(head[0])):
        delimiters = named[1]
        head[0] = "\n"

    previews = {delimiter: _preview(head, delimiter) for delimiter in delimiters}
    headers = {
        delimiter: header
        for delimiter, rows in previews.items()
        if (header := _find_header(rows, is_header))
        and (delimiter == delimiters[0] or delimiter in head[header.line - 1])
    }
    if not headers:
        delimiter = max(previews, key=lambda each: _count_first_cells(previews[each]))
        return Table(None, _parse(itertools.chain(head, rest), name, delimiter, 1))

    delimiter = min(headers, key=lambda each: (headers[each].line, -len(headers[each].cells)))
    header = headers[delimiter]
    rows = _parse(itertools.chain(head[header.line - 1 :], rest), name, delimiter, header.line)
    next(rows)
    return Table(header, _limit_width(rows, name, len(header.cells)))


def _preview(lines: Sequence[str], delimiter: str) -> list[Row]:
    """Return the rows, including empty ones, without empty cells at their ends."""
    rows = []
    with contextlib.suppress(BadText):  # the rows so far are enough, and parsing reports it
        for row in _split(lines, "", delimiter, 1, is_strict=False):
            while row.cells and not row.cells[-1]:
                row.cells.pop()
            rows.append(row)
    return rows


def _count_first_cells(rows: Sequence[Row]) -> int:
    return next((len(row.cells) for row in rows if row.cells), 0)


def _find_header(rows: Sequence[Row], is_header: Callable[[Sequence[str]], bool]) -> Row | None:
    title_width = 0
    for index, row in enumerate(rows):
        is_set_off = index > 0 and not rows[index - 1].cells
        if row.cells and (len(row.cells) > title_width or is_set_off) and is_header(row.cells):
            # A title of one word can look like the header of a single column.
            following = next((each.cells for each in rows[index + 1 :] if each.cells), [])
            if not (len(row.cells) == 1 < len(following) and is_header(following)):
                return row
        title_width = max(title_width, sum(map(bool, row.cells)))
    return None


def _parse(lines: Iterable[str], name: str, delimiter: str, first_line: int) -> Iterator[Row]:
    rows = _split(lines, name, delimiter, first_line, is_strict=True)
    return (row for row in rows if any(row.cells))


def _split(
    lines: Iterable[str], name: str, delimiter: str, first_line: int, *, is_strict: bool
) -> Iterator[Row]:
    # The csv module allows spaces before an opening quote, but not after a closing one.
    late_spaces = re.compile(rf'(?<!")" +(?={re.escape(delimiter)}|$)')
    tidy = (late_spaces.sub('"', line) if '" ' in line else line for line in lines)
    reader = csv.reader(tidy, delimiter=delimiter, skipinitialspace=True, strict=is_strict)

    line = first_line
    try:
        for cells in reader:
            yield Row(line, [cell.strip() for cell in cells])
            line = first_line + reader.line_num
    except csv.Error as error:
        raise BadText(
            name,
            line,
            f"a quote is not closed at the end of its cell, or a cell is too long ({error}). Within "
            "quotes, write a quote twice.",
        ) from error


def _limit_width(rows: Iterable[Row], name: str, width: int) -> Iterator[Row]:
    for row in rows:
        if len(row.cells) > width:
            if any(row.cells[width:]):
                raise BadText(
                    name,
                    row.line,
                    f"it has {len(row.cells)} cells, but the header has {width}. Put a cell that "
                    "contains a comma or a semicolon in quotes.",
                )
            del row.cells[width:]
        yield row
