"""Forms of outputs: JSON, patterns, tables, sequences, addresses, size, encoding.

Each is a function of its options and the output's bytes. It returns the first thing that is amiss, None where
nothing is, and raises ValueError where the options themselves make no sense.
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

from accord.checker.schema import violation
from accord.core.grading import compare
from accord.core.grading.diff import finding, shown

if TYPE_CHECKING:  # Python 3.8 cannot evaluate these
    from accord.core.grading.diff import Difference

    Form = Callable[[Mapping[str, Any], bytes], Difference | None]

_LONGEST_FIELD = 1 << 30
_BOM = "\ufeff"
"""The mark that spreadsheets write before a table in UTF-8."""


class _Amiss(Exception):
    """The output does not have the form. Takes what ``finding`` takes."""

    def __init__(
        self,
        message: str,
        where: str = "",
        *,
        expected: str | None = None,
        found: str | None = None,
        quoted: bool = True,
    ) -> None:
        super().__init__(message)
        self.difference: Difference = finding(
            message, where, expected=expected, found=found, quoted=quoted
        )


def _form(check: Form) -> Form:
    def found(options: Mapping[str, Any], output: bytes) -> Difference | None:
        try:
            return check(options, output)
        except _Amiss as error:
            return error.difference

    return found


def _text(output: bytes, encoding: str = "utf-8") -> str:
    try:
        return output.decode(encoding)
    except UnicodeDecodeError as error:
        line = output.count(b"\n", 0, error.start) + 1
        raise _Amiss(
            f"Line {line} is not {encoding} text ({error.reason})",
            f"line {line}",
            found=repr(output[error.start : error.end][:20])[2:-1],
        ) from error


def _pattern(options: Mapping[str, Any]) -> re.Pattern[str]:
    try:
        return re.compile(options["pattern"])
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"The pattern is not a valid regular expression: {error}.") from error


def _lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the lines, numbered from 1, without their ends."""
    for number, line in enumerate(io.StringIO(text, newline="\n"), start=1):
        yield number, line.rstrip("\r\n")


# -- the forms ---------------------------------------------------------------------------


def _json(options: Mapping[str, Any], output: bytes) -> Difference | None:
    """One JSON value, and by its schema."""
    text = _text(output)
    value = compare.parsed(output)
    if value is compare.NOT_JSON:
        raise _not_json(text)
    if "schema" not in options:
        return None
    try:
        plain = json.loads(text, parse_float=_finite)
    except ValueError:
        raise _Amiss("The JSON has numbers that are too large for a schema") from None
    return violation(options["schema"], plain)


def _finite(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise ValueError(text)
    return number


def _not_json(text: str) -> _Amiss:
    try:
        json.loads(text)
    except json.JSONDecodeError as error:
        near = text[max(0, error.pos - 20) : error.pos + 20]
        where = f"line {error.lineno}, column {error.colno}"
        message = f"The output is not JSON. {error.msg} at {where}"
        return _Amiss(message, where, found=shown(near.encode()))
    except (ValueError, RecursionError):
        return _Amiss("The JSON is nested too deeply, or has numbers that are too long")
    return _Amiss("The output has NaN or Infinity, which are not JSON")


def _regex(options: Mapping[str, Any], output: bytes) -> None:
    """Check that a pattern matches the whole output, or each of its lines."""
    pattern, text = _pattern(options), _text(output)
    if options.get("per", "line") == "whole":
        if not pattern.fullmatch(text) and not pattern.fullmatch(text.rstrip("\r\n")):
            raise _Amiss("The output does not match the pattern", found=shown(output))
        return
    for number, line in _lines(text):
        if not pattern.fullmatch(line):
            raise _Amiss(
                f"Line {number} does not match the pattern",
                f"line {number}",
                found=shown(line.encode()),
            )
    if not text:
        raise _Amiss("The output is empty")


def _csv(options: Mapping[str, Any], output: bytes) -> None:
    """Check a table: its first row names the columns, and the other rows have as many fields."""
    columns = options["columns"]
    csv.field_size_limit(_LONGEST_FIELD)
    text = _text(output)
    plain = text[1:] if text.startswith(_BOM) else text
    reader = csv.reader(
        io.StringIO(plain, newline=""), delimiter=options.get("separator", ","), strict=True
    )
    try:
        head = next(reader, [])
        if head != columns:
            message = "Line 1 must have the names of the columns"
            raise _Amiss(message, "line 1", expected=_row(columns), found=_row(head))
        for row in reader:
            if row and len(row) != len(columns):
                fields = "1 field" if len(row) == 1 else f"{len(row)} fields"
                message = f"Line {reader.line_num} has {fields}, not {len(columns)}"
                raise _Amiss(message, f"line {reader.line_num}", found=_row(row))
    except csv.Error as error:
        raise _Amiss(
            f"The output is not a CSV table: {error}", f"line {reader.line_num}"
        ) from error


def _row(fields: list[str]) -> str:
    return shown(", ".join(fields[:100]).encode())


def _sequence(options: Mapping[str, Any], output: bytes) -> None:
    """Numbers that a pattern finds: from a start on, each one more than that before, none missing."""
    pattern, text = _pattern(options), _text(output)
    if pattern.groups < 1:
        raise ValueError("The pattern needs a group for the number, such as page(\\d+).")
    expected, end = options.get("start", 1), options.get("end")
    for match in pattern.finditer(text):
        where = f"line {text.count(chr(10), 0, match.start()) + 1}"
        number = _number(match.group(1), where)
        if number != expected or (end is not None and number > end):
            wanted = None if end is not None and expected > end else str(expected)
            message = _out_of_order(number, expected, options.get("start", 1), end)
            raise _Amiss(message, where, expected=wanted, found=str(number))
        expected += 1
    if expected == options.get("start", 1):
        raise _Amiss("The output has no number that the pattern finds", expected=str(expected))
    if end is not None and expected <= end:
        raise _Amiss(
            f"{expected} is missing. The last number is {expected - 1}", expected=str(expected)
        )


def _number(text: str | None, where: str) -> int:
    try:
        return int(text or "")
    except ValueError as error:
        raise _Amiss(
            f"{where.capitalize()} has a match that is not a number",
            where,
            found=shown((text or "").encode()),
        ) from error


def _out_of_order(number: int, expected: int, start: int, end: int | None) -> str:
    if end is not None and number > end:
        return f"{number} is too much. The last number must be {end}"
    if number > expected:
        return f"{expected} is missing"
    if number < start:
        return f"{number} is too small. The first number must be {start}"
    return f"{number} appears again"


def _url(options: Mapping[str, Any], output: bytes) -> None:
    """Check that each line is a URL of http or https that the pattern matches."""
    pattern = _pattern(options) if "pattern" in options else None
    count = 0
    for number, line in _lines(_text(output)):
        if not line.strip():
            continue
        count += 1
        amiss = _no_url(line.strip())
        if not amiss and pattern and not pattern.fullmatch(line.strip()):
            amiss = "does not match the pattern"
        if amiss:
            raise _Amiss(f"Line {number} {amiss}", f"line {number}", found=shown(line.encode()))
    if not count:
        raise _Amiss("The output has no URL")


def _no_url(text: str) -> str:
    """Return why that is not a URL; empty where it is one."""
    try:
        parts = urlsplit(text)
        parts.port  # noqa: B018  # raises where it is none
    except ValueError as error:
        return f"is not a URL ({error})"
    if (
        parts.scheme not in ("http", "https")
        or not parts.hostname
        or re.search(r"[\s\x00-\x1f\x7f]", text)
    ):
        return "is not a URL that begins with http:// or https://"
    return ""


def _size(options: Mapping[str, Any], output: bytes) -> None:
    """So many bytes, at least and at most."""
    least, most = options.get("min", 0), options.get("max")
    size = f"{len(output)} bytes"
    if len(output) < least:
        wanted = f"at least {least} bytes"
        raise _Amiss("The output is too short", expected=wanted, found=size, quoted=False)
    if most is not None and len(output) > most:
        wanted = f"at most {most} bytes"
        raise _Amiss("The output is too long", expected=wanted, found=size, quoted=False)


def _encoding(options: Mapping[str, Any], output: bytes) -> None:
    """Text in an encoding."""
    name = options.get("name", "utf-8")
    try:
        known = codecs.lookup(name)
    except LookupError as error:
        raise ValueError(f"There is no encoding {name!r}.") from error
    if not getattr(known, "_is_text_encoding", True):
        raise ValueError(f"{name!r} is not an encoding of text.")
    _text(output, name)


FORMS: Mapping[str, Form] = {
    "json": _form(_json),
    "regex": _form(_regex),
    "csv": _form(_csv),
    "sequence": _form(_sequence),
    "url": _form(_url),
    "size": _form(_size),
    "encoding": _form(_encoding),
}
"""The forms that a check can ask for."""
