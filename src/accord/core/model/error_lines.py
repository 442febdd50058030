"""Find the line of a program's error output that says why it failed, to group failures by it."""

from __future__ import annotations

import re
from collections.abc import Sequence

_VARIABLE_PARTS_PATTERN = re.compile(r"0x[0-9a-f]+|-?\d[\d.e+-]*|'[^']*'|\"[^\"]*\"")
_TRAILER_PATTERN = re.compile(
    r"\s|}$|Node\.js v|note: run with|Execution halted|stack traceback:|goroutine \d|main\.\S*\("
)
"""Matches what runtimes print after an error message: stack frames, their version, and advice."""


def find_last_message(lines: Sequence[str]) -> str:
    """Return the last line that is not part of a stack trace, or else the last line.

    >>> find_last_message(["loading", "RangeError: n", "    at f (main.js:1:7)", "Node.js v18.19.0"])
    'RangeError: n'
    """
    messages = [line for line in lines if not _TRAILER_PATTERN.match(line)] or lines
    return messages[-1] if messages else ""


def find_compile_error(lines: Sequence[str]) -> str:
    """Return a compiler's first error, or else its last message."""
    return next((line for line in lines if "error" in line.lower()), find_last_message(lines))


def mask_variable_parts(message: str) -> str:
    """Return what messages with the same cause have in common: all but numbers and quoted strings."""
    return _VARIABLE_PARTS_PATTERN.sub("#", message)
