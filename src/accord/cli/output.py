"""Output of the commands: tables and facts for people, JSON for programs."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from accord.client import Batch, Task

_STYLES = {
    "success": "green",
    "ok": "green",
    "online": "green",
    "held": "green",
    "cancelled": "dim",
    "pending": "yellow",
    "compiling": "yellow",
    "running": "yellow",
    "retrying": "yellow",
    "cancelling": "yellow",
    "draining": "yellow",
}


_GAP = 2
"""Characters between the columns of a table."""
_NARROWEST = 10
"""Characters that a column keeps on a narrow terminal."""


def print_json(document: Any) -> None:
    print(json.dumps(document, indent=2, ensure_ascii=False))


def print_json_lines(documents: Iterable[Mapping[str, Any]]) -> None:
    for document in documents:
        print(json.dumps(document, ensure_ascii=False), flush=True)


def print_found(
    document: Any,
    columns: Sequence[str],
    rows: Iterable[Sequence[object]],
    *,
    json: bool,
    yielding: str = "",
) -> None:
    """Print a JSON document, or the same as a table for a person."""
    if json:
        print_json(document)
    else:
        print_table(columns, rows, yielding)


def print_facts(facts: Iterable[tuple[str, object]]) -> None:
    """Print names with their values, one per line. Those without a value are left out."""
    shown = [(name, printable(str(value))) for name, value in facts if value not in (None, "")]
    width = max(_NARROWEST, *(len(name) for name, _ in shown))
    for name, text in shown:
        print(f"{name:{width}} {text}")


def print_status(thing: Batch | Task, *, json: bool) -> None:
    if json:
        print_json_lines([thing.raw])
    else:
        print(f"{thing.id} {thing.status}")


def print_table(
    columns: Sequence[str],
    rows: Iterable[Sequence[object]],
    yielding: str = "",
    overflow: Literal["ellipsis", "fold"] = "ellipsis",
) -> None:
    """Print a table. Its cells are text, never markup.

    On a narrow terminal the column ``yielding``, or else the last one, is made narrower. The others stay
    whole, since nobody can copy an id that is cut. A file or a pipe gets everything.
    """
    from rich import box
    from rich.cells import cell_len
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    cells = [[printable(str(cell)) for cell in row] for row in rows]
    widths = [max(map(cell_len, column)) for column in zip(columns, *cells, strict=True)]
    if sys.stdout.isatty():
        elastic = columns.index(yielding) if yielding else -1
        others = sum(widths) - widths[elastic] + _GAP * (len(widths) - 1)
        left = max(_NARROWEST, Console(file=sys.stdout).width - others)
        widths[elastic] = min(widths[elastic], left)
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, show_edge=False, padding=(0, 1, 0, 0))
    for column, width in zip(columns, widths, strict=True):
        table.add_column(column, width=width, no_wrap=overflow == "ellipsis", overflow=overflow)
    for row in cells:
        table.add_row(*(Text(cell, style=_style(cell)) for cell in row))
    whole = sum(widths) + _GAP * len(widths)
    Console(file=sys.stdout, width=whole, soft_wrap=True).print(table)


def _style(cell: str) -> str:
    if cell in _STYLES:
        return _STYLES[cell]
    return "red" if cell.endswith(("_failed", "_error", "_limit", "failed", "lost")) else ""


def printable(text: str) -> str:
    """Return the text without what would steer a terminal. A program's output may hold anything.

    >>> printable("a" + chr(27) + "[31mb") == "a" + chr(92) + "x1b[31mb"
    True
    """
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
