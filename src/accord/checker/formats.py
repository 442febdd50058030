"""Output format checks: JSON, regex, CSV, sequence, URL, size and encoding.

Each takes its options and the output's bytes, and returns the first violation or None. It raises
ValueError if the options are invalid.
"""

from __future__ import annotations

import codecs
import csv
import io
import json
import math
import re
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from accord.checker.schema import find_schema_violation
from accord.core.grading import compare
from accord.core.grading.diff import excerpt, make_feedback

if TYPE_CHECKING:  # Python 3.8 cannot evaluate these
    from accord.core.grading.diff import Difference

    FormatChecker = Callable[[Mapping[str, Any], bytes], Difference | None]

_MAX_CSV_FIELD_CHARS = 1 << 30
_BOM = "\ufeff"
"""Spreadsheets write this byte order mark at the start of a UTF-8 CSV file."""


class _FormatViolation(Exception):
    """The output does not have the required format."""

    def __init__(
        self,
        message: str,
        location: str = "",
        *,
        expected: str | None = None,
        actual: str | None = None,
        quoted: bool = True,
    ) -> None:
        super().__init__(message)
        self.difference: Difference = make_feedback(
            message, location, expected=expected, actual=actual, quoted=quoted
        )


def _catch_violation(check: FormatChecker) -> FormatChecker:
    def wrapper(options: Mapping[str, Any], output: bytes) -> Difference | None:
        try:
            return check(options, output)
        except _FormatViolation as error:
            return error.difference

    return wrapper


def _decode(output: bytes, encoding: str = "utf-8") -> str:
    try:
        return output.decode(encoding)
    except UnicodeDecodeError as error:
        line = output.count(b"\n", 0, error.start) + 1
        raise _FormatViolation(
            f"Line {line} is not {encoding} text ({error.reason})",
            f"line {line}",
            actual=repr(output[error.start : error.end][:20])[2:-1],
        ) from error


def _compile_pattern(options: Mapping[str, Any]) -> re.Pattern[str]:
    try:
        return re.compile(options["pattern"])
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"The pattern is not a valid regular expression: {error}.") from error


def _numbered_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the lines, numbered from 1, without line endings."""
    for number, line in enumerate(io.StringIO(text, newline="\n"), start=1):
        yield number, line.rstrip("\r\n")


# -- formats -----------------------------------------------------------------------------


def _check_json(options: Mapping[str, Any], output: bytes) -> Difference | None:
    """Check that the output is one JSON value and matches the schema, if there is one."""
    text = _decode(output)
    value = compare.parse_json(output)
    if value is compare.NOT_JSON:
        raise _json_syntax_violation(text)
    if "schema" not in options:
        return None
    try:
        document = json.loads(text, parse_float=_parse_finite_float)
    except ValueError:
        raise _FormatViolation("The JSON has numbers that are too large for a schema") from None
    return find_schema_violation(options["schema"], document)


def _parse_finite_float(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise ValueError(text)
    return number


def _json_syntax_violation(text: str) -> _FormatViolation:
    try:
        json.loads(text)
    except json.JSONDecodeError as error:
        context_text = text[max(0, error.pos - 20) : error.pos + 20]
        location = f"line {error.lineno}, column {error.colno}"
        message = f"The output is not JSON. {error.msg} at {location}"
        return _FormatViolation(message, location, actual=excerpt(context_text.encode()))
    except (ValueError, RecursionError):
        return _FormatViolation("The JSON is nested too deeply, or has numbers that are too long")
    return _FormatViolation("The output has NaN or Infinity, which are not JSON")


def _check_regex(options: Mapping[str, Any], output: bytes) -> None:
    """Check that a pattern matches the whole output, or each of its lines."""
    pattern = _compile_pattern(options)
    text = _decode(output)
    if options.get("per", "line") == "whole":
        if not pattern.fullmatch(text) and not pattern.fullmatch(text.rstrip("\r\n")):
            raise _FormatViolation("The output does not match the pattern", actual=excerpt(output))
        return
    for number, line in _numbered_lines(text):
        if not pattern.fullmatch(line):
            raise _FormatViolation(
                f"Line {number} does not match the pattern",
                f"line {number}",
                actual=excerpt(line.encode()),
            )
    if not text:
        raise _FormatViolation("The output is empty")


def _check_csv(options: Mapping[str, Any], output: bytes) -> None:
    """Check a table: its first row names the columns, and the other rows have as many fields."""
    columns = options["columns"]
    csv.field_size_limit(_MAX_CSV_FIELD_CHARS)
    text = _decode(output)
    without_bom = text[1:] if text.startswith(_BOM) else text
    reader = csv.reader(
        io.StringIO(without_bom, newline=""), delimiter=options.get("separator", ","), strict=True
    )

    try:
        header = next(reader, [])
        if header != columns:
            message = "Line 1 must have the names of the columns"
            raise _FormatViolation(
                message, "line 1", expected=_format_row(columns), actual=_format_row(header)
            )

        for row in reader:
            if row and len(row) != len(columns):
                fields = "1 field" if len(row) == 1 else f"{len(row)} fields"
                message = f"Line {reader.line_num} has {fields}, not {len(columns)}"
                raise _FormatViolation(message, f"line {reader.line_num}", actual=_format_row(row))
    except csv.Error as error:
        raise _FormatViolation(
            f"The output is not a CSV table: {error}", f"line {reader.line_num}"
        ) from error


def _format_row(fields: list[str]) -> str:
    return excerpt(", ".join(fields[:100]).encode())


def _check_sequence(options: Mapping[str, Any], output: bytes) -> None:
    """Check that the numbers matched by a pattern count up from ``start`` without gaps."""
    pattern = _compile_pattern(options)
    text = _decode(output)
    if pattern.groups < 1:
        raise ValueError("The pattern needs a group for the number, such as page(\\d+).")

    expected = options.get("start", 1)
    end = options.get("end")
    line_number = 1
    previous_start = 0
    for match in pattern.finditer(text):
        line_number += text.count("\n", previous_start, match.start())
        previous_start = match.start()
        location = f"line {line_number}"
        number = _parse_number(match.group(1), location)
        if number != expected or (end is not None and number > end):
            expected_text = None if end is not None and expected > end else str(expected)
            message = _describe_sequence_error(number, expected, options.get("start", 1), end)
            raise _FormatViolation(message, location, expected=expected_text, actual=str(number))
        expected += 1

    if expected == options.get("start", 1):
        raise _FormatViolation(
            "The output has no number that the pattern finds", expected=str(expected)
        )
    if end is not None and expected <= end:
        raise _FormatViolation(
            f"{expected} is missing. The last number is {expected - 1}", expected=str(expected)
        )


def _parse_number(text: str | None, location: str) -> int:
    try:
        return int(text or "")
    except ValueError as error:
        raise _FormatViolation(
            f"{location.capitalize()} has a match that is not a number",
            location,
            actual=excerpt((text or "").encode()),
        ) from error


def _describe_sequence_error(number: int, expected: int, start: int, end: int | None) -> str:
    if end is not None and number > end:
        return f"{number} is too large. The last number must be {end}"
    if number > expected:
        return f"{expected} is missing"
    if number < start:
        return f"{number} is too small. The first number must be {start}"
    return f"{number} appears again"


def _check_urls(options: Mapping[str, Any], output: bytes) -> None:
    """Check that each line is an HTTP or HTTPS URL that matches the pattern, if there is one."""
    pattern = _compile_pattern(options) if "pattern" in options else None
    count = 0
    for number, line in _numbered_lines(_decode(output)):
        if not line.strip():
            continue
        count += 1
        problem = _url_problem(line.strip())
        if not problem and pattern and not pattern.fullmatch(line.strip()):
            problem = "does not match the pattern"
        if problem:
            raise _FormatViolation(
                f"Line {number} {problem}", f"line {number}", actual=excerpt(line.encode())
            )
    if not count:
        raise _FormatViolation("The output has no URL")


def _url_problem(text: str) -> str:
    """Return why the text is not a URL, or an empty string if it is one."""
    try:
        parts = urlsplit(text)
        parts.port  # noqa: B018  # raises ValueError for an invalid port
    except ValueError as error:
        return f"is not a URL ({error})"
    if (
        parts.scheme not in ("http", "https")
        or not parts.hostname
        or re.search(r"[\s\x00-\x1f\x7f]", text)
    ):
        return "is not a URL that begins with http:// or https://"
    return ""


def _check_size(options: Mapping[str, Any], output: bytes) -> None:
    """Check that the output's size in bytes is within the given minimum and maximum."""
    min_bytes = options.get("min", 0)
    max_bytes = options.get("max")
    size = f"{len(output)} bytes"
    if len(output) < min_bytes:
        expected = f"at least {min_bytes} bytes"
        raise _FormatViolation(
            "The output is too short", expected=expected, actual=size, quoted=False
        )
    if max_bytes is not None and len(output) > max_bytes:
        expected = f"at most {max_bytes} bytes"
        raise _FormatViolation(
            "The output is too long", expected=expected, actual=size, quoted=False
        )


def _check_encoding(options: Mapping[str, Any], output: bytes) -> None:
    """Check that the output is valid text in the given encoding."""
    name = options.get("name", "utf-8")
    try:
        codec = codecs.lookup(name)
    except LookupError as error:
        raise ValueError(f"Unknown encoding {name!r}.") from error
    if not getattr(codec, "_is_text_encoding", True):
        raise ValueError(f"{name!r} is not a text encoding.")
    _decode(output, name)


FORMAT_CHECKERS: Mapping[str, FormatChecker] = {
    "json": _catch_violation(_check_json),
    "regex": _catch_violation(_check_regex),
    "csv": _catch_violation(_check_csv),
    "sequence": _catch_violation(_check_sequence),
    "url": _catch_violation(_check_urls),
    "size": _catch_violation(_check_size),
    "encoding": _catch_violation(_check_encoding),
}
"""The function that runs each format check, by check type."""
