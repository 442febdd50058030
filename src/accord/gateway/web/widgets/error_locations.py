"""Finds the places in a program's source that compiler messages and tracebacks refer to.

The messages are untrusted. The patterns have no nested or adjacent unbounded repetitions, so a search takes
linear time.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Literal

import msgspec

Severity = Literal["error", "warning", "note"]

_MAX_LOCATIONS = 200
"""The most source references that are found in one stream. A deep recursion names the same line
thousands of times.
"""
_MAX_MESSAGE_CHARS = 200
_IN_WORKING_DIRECTORY = r"(?:(?<![\w./-])(?:\./)?|(?<=/box/))"
"""Matches only paths in the working directory, so that a library's own main.py is not mistaken for
the program's.
"""
_POSITION = (
    r"(?:"
    r":"  # gcc, javac, kotlinc, rustc, Go, Node, Ruby, Lua
    r'|", line '  # Python
    r"|\("  # tsc, mcs, PHP's stack traces
    r"|(?::| on)? line "  # Bash, PHP, Perl
    r")(?P<line>[1-9]\d{0,6})(?:[:,](?P<column>\d{1,5}))?"
)
_SQLITE_POSITION = r"(?<=error )near line (?P<line>[1-9]\d{0,6})"
_WARNING_PATTERN = re.compile(r"(?:PHP )?\w{0,30}[wW]arning\b")
_NOTE_PATTERN = re.compile(r"note\b|help\b|(?:recursively )?required |in .{0,12}expansion ")
_ERROR_PREFIX_PATTERN = re.compile(r"^(?:fatal )?error(?:\[\w{1,8}\]| \w{1,8})?: ")
_EXCEPTION_PATTERN = re.compile(
    r'^(?:Exception in thread "[^"\n]{0,100}" |[\w ]{0,20}: {1,2}Uncaught )?'  # Java, PHP
    r"((?:[\w.$]{0,100}(?:Error|Exception)|panic)(?:: .{0,200}|$))",
    re.MULTILINE,
)
_RUST_ARROW = "-->"


class Location(msgspec.Struct, frozen=True, kw_only=True):
    """A reference to a line of the program."""

    file: str
    line: int
    column: int
    """The column, counted from 1; 0 if the message has none."""
    severity: Severity
    message: str
    """What the tool says about that line. Empty for a frame of a traceback."""
    span: tuple[int, int]
    """The offsets of the reference in the searched text."""


def find_locations(text: str, files: Iterable[str], *, failed: bool) -> list[Location]:
    """Return the references to ``files`` in ``text``. They are errors only if the step ``failed``.

    >>> text = "main.c:2:10: error: 'x' undeclared"
    >>> [(at.line, at.column, at.message) for at in find_locations(text, ["main.c"], failed=True)]
    [(2, 10, "'x' undeclared")]
    """
    return list(islice(_scan(text, sorted(files), failed=failed), _MAX_LOCATIONS))


def _scan(text: str, files: list[str], *, failed: bool) -> Iterator[Location]:
    if not files or not text:
        return

    names = "|".join(map(re.escape, files))
    is_sql = files == ["main.sql"]
    pattern = _SQLITE_POSITION if is_sql else f"{_IN_WORKING_DIRECTORY}(?P<file>{names}){_POSITION}"

    for match in re.finditer(pattern, text):
        message = _message_at(text, match)
        severity: Severity = "error" if failed else "note"
        if _WARNING_PATTERN.match(message):
            severity = "warning"
        elif _NOTE_PATTERN.match(message):
            severity = "note"

        closes_parenthesis = "(" in match[0] and text.startswith(")", match.end())
        yield Location(
            file=files[0] if is_sql else match["file"],
            line=int(match["line"]),
            column=int(match.groupdict().get("column") or 0),
            severity=severity,
            message=_ERROR_PREFIX_PATTERN.sub("", message),
            span=(match.start(), match.end() + closes_parenthesis),
        )


def _message_at(text: str, match: re.Match[str]) -> str:
    """Return the text that belongs to a reference. Most tools put it after, but some before."""
    *earlier_lines, before = text[max(0, match.start() - 500) : match.start()].split("\n")
    after = text[match.end() : match.end() + _MAX_MESSAGE_CHARS].partition("\n")[0].lstrip(")")
    if before.strip() == _RUST_ARROW and earlier_lines:
        message = earlier_lines[-1]
    elif after.startswith(": "):
        message = after[2:]
    elif after.startswith(":in "):  # Ruby: "FILE:N:in 'METHOD': MESSAGE"
        message = after.partition("': ")[2]
    elif " line " in match[0] and '"' not in match[0]:  # Perl and PHP: "MESSAGE at FILE line N"
        message = before.rpartition(" in " if " on " in match[0] else " at ")[0]
    else:
        message = ""
    return message.strip()[:_MAX_MESSAGE_CHARS]


def find_exception(stderr: str) -> str:
    r"""Return the first line that names an uncaught exception, or an empty string.

    >>> find_exception("foo()\n^\n\nReferenceError: foo is not defined\n    at main.js:2:1")
    'ReferenceError: foo is not defined'
    >>> find_exception('Exception in thread "main" java.lang.ArithmeticException: / by zero')
    'java.lang.ArithmeticException: / by zero'
    >>> find_exception("Fatal error: Uncaught Error: no foo() in /box/main.php:2")
    'Error: no foo()'
    """
    match = _EXCEPTION_PATTERN.search(stderr)
    return match[1].partition(" in /")[0] if match else ""


def split_at_locations(
    text: str, locations: Iterable[Location]
) -> Iterator[tuple[str, Location | None]]:
    """Yield all of ``text`` in pieces, each with the location that it names, if any."""
    end = 0
    for location in locations:
        yield text[end : location.span[0]], None
        yield text[slice(*location.span)], location
        end = location.span[1]
    yield text[end:], None
