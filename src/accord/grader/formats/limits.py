"""Reads a problem's own limits. A unit comes from the field's name or the layout, never from the size."""

from __future__ import annotations

import sys

from accord.grader.errors import DataError, MissingField
from accord.grader.formats.encodings import convert
from accord.grader.formats.fields import LIMIT_UNITS, Row, is_blank


def read_limit(row: Row, name: str, *, may_ignore: bool) -> float | None:
    """Return ``time_limit`` in seconds or ``memory_limit`` in bytes, if the row has it. Raises DataError."""
    units = LIMIT_UNITS[name]
    for role, unit in units.items():
        if (value := row.get(role)) is not None:
            return unit * _read_number(value, role)

    value = row.fields.get(name)
    if name == "time_limit" and isinstance(value, dict) and value.keys() <= {"seconds", "nanos"}:
        seconds, nanos = (_read_number(value.get(part) or 0, name) for part in ("seconds", "nanos"))
        return seconds + nanos / 1e9
    if is_blank(value) or may_ignore or not units.keys().isdisjoint(row.paths):
        return None

    option = "wall" if name == "time_limit" else "memory"
    raise MissingField(
        f"Its {name} has no known unit. If it is a number, give it the role {' or '.join(units)}, with "
        f'--field ROLE={name}, or in Python with fields={{ROLE: "{name}"}}. Or replace it for all rows, '
        f'with --{option} or limits={{"{option}": …}}.'
    )


def _read_number(value: object, name: str) -> float:
    if not 0 <= (number := convert(value, float, name)) <= sys.maxsize:
        raise DataError(f"Its {name} is {number:g}, which cannot be a limit. Correct or remove it.")
    return number
