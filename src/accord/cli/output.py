"""Command output: tables and name-value lists for people, JSON for scripts."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:  # accord --help imports this module, and must stay fast
    from accord.client import Batch, Task

_STATUS_STYLES = {
    "success": "green",
    "ok": "green",
    "online": "green",
    "blocked": "green",
    "cancelled": "dim",
    "pending": "blue",
    "compiling": "blue",
    "running": "blue",
    "retrying": "blue",
    "cancelling": "blue",
    "draining": "yellow",
    **dict.fromkeys(("compile_error", "runtime_error", "wrong_answer", "format_error"), "yellow"),
    **dict.fromkeys(("time_limit", "memory_limit", "output_limit", "disk_limit"), "yellow"),
    # Red is for Accord's own failures.
    **dict.fromkeys(("failed", "lost"), "red"),
    **dict.fromkeys(("could not run", "could not be compared", "no response"), "red"),
}


_COLUMN_GAP_CHARS = 2
_MIN_COLUMN_CHARS = 10


def format_json(document: Any, indent: int | None = None) -> str:
    r"""Return readable JSON without control characters.

    >>> print(format_json("é\x9b\x1b"))
    "é\u009b\u001b"
    """
    text = json.dumps(document, indent=indent, ensure_ascii=False)
    return re.sub(r"[\x7f-\x9f]", lambda match: f"\\u{ord(match[0]):04x}", text)


def print_json(document: Any) -> None:
    print(format_json(document, indent=2))


def print_json_lines(documents: Iterable[Mapping[str, Any]]) -> None:
    for document in documents:
        print(format_json(document), flush=True)


def print_json_or_table(
    document: Any,
    columns: Sequence[str],
    rows: Iterable[Sequence[object]],
    *,
    json: bool,
    shrink_column: str = "",
) -> None:
    """Print ``document`` if ``json`` is set, otherwise a table of ``rows``."""
    if json:
        print_json(document)
    else:
        print_table(columns, rows, shrink_column)


def print_fields(fields: Iterable[tuple[str, object]]) -> None:
    """Print name-value pairs, one per line, skipping empty values."""
    non_empty = [
        (name, escape_unprintable(str(value))) for name, value in fields if value not in (None, "")
    ]
    width = max(_MIN_COLUMN_CHARS, *(len(name) for name, _ in non_empty))
    for name, text in non_empty:
        print(f"{name:{width}} {text}")


def print_status(task_or_batch: Batch | Task, *, json: bool) -> None:
    if json:
        print_json_lines([task_or_batch.raw])
    elif hasattr(task_or_batch, "display_status"):
        print(f"{task_or_batch.id} {task_or_batch.display_status}")
    else:
        print(f"{task_or_batch.id} {task_or_batch.status}")


def print_table(
    columns: Sequence[str],
    rows: Iterable[Sequence[object]],
    shrink_column: str = "",
    overflow: Literal["ellipsis", "fold"] = "ellipsis",
) -> None:
    """Print a table. Cells are plain text, never markup.

    On a narrow terminal only ``shrink_column`` (default: the last column) is narrowed, because a truncated
    id cannot be copied. Output to a file or pipe is never truncated.
    """
    from rich import box
    from rich.cells import cell_len
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    cells = [[escape_unprintable(str(cell)) for cell in row] for row in rows]
    widths = [max(map(cell_len, column)) for column in zip(columns, *cells, strict=True)]
    if sys.stdout.isatty():
        shrink_index = columns.index(shrink_column) if shrink_column else -1
        fixed_width = sum(widths) - widths[shrink_index] + _COLUMN_GAP_CHARS * (len(widths) - 1)
        remaining_width = max(_MIN_COLUMN_CHARS, Console(file=sys.stdout).width - fixed_width)
        widths[shrink_index] = min(widths[shrink_index], remaining_width)
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, show_edge=False, padding=(0, 1, 0, 0))
    for column, width in zip(columns, widths, strict=True):
        table.add_column(column, width=width, no_wrap=overflow == "ellipsis", overflow=overflow)
    for row in cells:
        table.add_row(*(Text(cell, style=_STATUS_STYLES.get(cell, "")) for cell in row))
    total_width = sum(widths) + _COLUMN_GAP_CHARS * len(widths)
    Console(file=sys.stdout, width=total_width, soft_wrap=True).print(table)


def escape_unprintable(text: str) -> str:
    """Escape control characters, so that untrusted output cannot send commands to the terminal.

    >>> escape_unprintable("a" + chr(27) + "[31mb") == "a" + chr(92) + "x1b[31mb"
    True
    """
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
