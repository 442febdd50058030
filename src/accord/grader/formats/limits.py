"""Reads a problem's own limits. A unit comes from the field's name or the layout, if it is in doubt."""

from __future__ import annotations

import sys

from accord.core.model.limits import MIB
from accord.grader.errors import DataError, MissingField
from accord.grader.formats.encodings import convert
from accord.grader.formats.fields import LIMIT_UNITS, is_blank
from accord.grader.formats.sources import ProblemSource

_INTERPRETER_BYTES = 32 * MIB
"""This is added to a problem's own memory limit, as in CodeContests' harness."""
_MAX_MEMORY_BYTES = 4096 * MIB
_MAX_BARE_SECONDS = 60
"""No contest allows so few milliseconds. A larger ``time_limit`` could have either unit."""


def read_limit(source: ProblemSource, name: str) -> float | None:
    """Return ``time_limit`` in seconds or ``memory_limit`` in bytes, if the row has it. Raises DataError."""
    row = source.row
    units = LIMIT_UNITS[name]
    for role, unit in units.items():
        if (value := row.get(role)) is not None:
            return unit * _read_number(value, role)

    value = row.fields.get(name)
    if name == "time_limit" and isinstance(value, dict) and value.keys() <= {"seconds", "nanos"}:
        whole, nanos = (_read_number(value.get(part) or 0, name) for part in ("seconds", "nanos"))
        return whole + nanos / 1e9

    # TACO quotes its limits from the statement, and PrimeIntellect has kept them. Neither harness reads them.
    is_from_taco = source.name == "input_output" or "verification_info" in row.fields
    option = "wall" if name == "time_limit" else "memory"
    is_settled = getattr(source.options.task, option) or not units.keys().isdisjoint(row.paths)
    if is_settled or (is_from_taco and isinstance(value, str)):
        return None

    is_seconds = name == "time_limit" and _is_bare_seconds(value)
    seconds = _read_number(value, name) if is_seconds else None

    for field, value in row.fields.items():
        if is_seconds and field == name:
            continue
        is_limit = str(field).lower().startswith((name, name.replace("_", "")))
        is_flag = isinstance(value, bool)  # such as time_limit_exceeded
        if is_limit and not is_flag and not is_blank(value):
            raise MissingField(
                f"Its {field} has no known unit. If it is a number, give it the role {' or '.join(units)}, "
                f'with --field ROLE={field}, or in Python with fields={{ROLE: "{field}"}}. Or replace it '
                f'for all rows, with --{option} or limits={{"{option}": …}}.'
            )
    return seconds


def add_interpreter_memory(limit_bytes: float | None) -> int | None:
    """Return the bytes that a program gets for a problem's own memory limit, if it has one."""
    return int(min(limit_bytes + _INTERPRETER_BYTES, _MAX_MEMORY_BYTES)) if limit_bytes else None


def _is_bare_seconds(value: object) -> bool:
    if isinstance(value, bool) or not isinstance(value, int | float):
        return False
    return value <= _MAX_BARE_SECONDS


def _read_number(value: object, name: str) -> float:
    if not 0 <= (number := convert(value, float, name)) <= sys.maxsize:
        raise DataError(f"Its {name} is {number:g}, which cannot be a limit. Correct or remove it.")
    return number
