"""Read the fields that the forms and requests of problems and courses have in common."""

from __future__ import annotations

import datetime
import math
import re
import zoneinfo
from collections.abc import Callable, Mapping
from typing import Any

from flask import request

from accord.apps.problems.model.deadlines import MAX_TIME_SECONDS, to_local
from accord.core.model.errors import Invalid
from accord.gateway.http.parsing import parse_timestamp
from accord.gateway.web.pages.forms import normalize_newlines

TIME_FORMAT = (
    "ISO 8601 (in the course's time zone, unless it has its own), or seconds since the epoch."
)
_TIME_FIELDS = frozenset({"opens", "closes", "extension", "starts", "ends"})


def read_number(field: str) -> float | None:
    """Return a field of the posted form as a number, or None if it is empty. Raises Invalid."""
    text = request.form.get(field, "").strip()
    try:
        number = float(text) if text else None
    except ValueError:
        number = math.nan
    if number is not None and not math.isfinite(number):
        raise Invalid(f"{field} must be a number.", field=field)
    return number


def read_integer(field: str) -> int | None:
    """Return a field of the posted form as an integer, or None if it is empty. Raises Invalid."""
    number = read_number(field)
    if number is not None and not number.is_integer():
        raise Invalid(f"{field} must be a whole number.", field=field)
    return None if number is None else int(number)


def read_text(field: str) -> str:
    """Return a field of the posted form, without surrounding whitespace and with LF line endings."""
    return _normalize(field, request.form.get(field, ""))


def read_checkbox(field: str) -> bool:
    """Return whether a checkbox of the posted form is ticked."""
    return field in request.form


def read_shown(field: str) -> str | None:
    """Return the value that a field had when its form was rendered, or None if the form does not say."""
    shown = request.form.get(f"shown-{field}")
    return None if shown is None else _normalize(field, shown)


def read_changes(**readers: Callable[[str], Any]) -> dict[str, Any]:
    """Return the fields of the posted form that its user has changed, each read by its function.

    The other fields must not be written, because somebody else may have changed them since the form was
    rendered. The macros in ``problem_macros.html`` send each field's original value. Raises Invalid.
    """
    changes = {}
    for field, read in readers.items():
        shown = read_shown(field)
        is_changed = field in request.form if shown is None else read_text(field) != shown
        if is_changed:
            changes[field] = read(field)
    return changes


def _normalize(field: str, text: str) -> str:
    """Undo what browsers do to a value that nobody has edited."""
    text = normalize_newlines(text).strip()
    if field in _TIME_FIELDS:
        return re.sub(r"(T\d\d:\d\d):00$", r"\1", text)
    return text


def parse_times(fields: Mapping[str, Any], zone: str) -> dict[str, Any]:
    """Return the fields with each time in seconds since the epoch. Raises Invalid."""
    return {
        name: parse_time(value, name, zone)
        if name in _TIME_FIELDS and isinstance(value, str)
        else value
        for name, value in fields.items()
    }


def parse_time(text: str, field: str, zone: str) -> float | None:
    """Parse a time into seconds since the epoch, or None if it is empty. Raises Invalid.

    A time without a UTC offset is read in ``zone``. If it occurs twice because daylight saving time
    ends, the first occurrence is used.

    >>> [parse_time(f"1970-01-01 03:00{z}", "", "Europe/Berlin") for z in ("", " UTC", " UTC+02:00")]
    [7200.0, 10800.0, 3600.0]
    """
    text = re.sub(" UTC$", "Z", text.strip()).replace(" UTC", "")
    seconds = parse_timestamp(text, field)
    if seconds is None or re.fullmatch(r"[\d.e+]+", text):
        return seconds

    if ":" not in text:  # a date alone could mean the start or the end of that day
        raise Invalid(f"{field} has no time of day. Write it as 2026-12-24 18:00.", field=field)
    if not 0 <= seconds <= MAX_TIME_SECONDS:
        raise Invalid(f"{field} must lie between the years 1970 and 3000.", field=field)

    try:
        local = datetime.datetime.fromisoformat(text)
    except ValueError:  # an offset in a form that only parse_timestamp accepts
        return seconds
    if local.tzinfo:
        return seconds

    seconds = local.replace(tzinfo=zoneinfo.ZoneInfo(zone)).timestamp()
    if to_local(seconds, zone).replace(tzinfo=None) != local:
        raise Invalid(
            f"{text} does not exist in {zone}, because the clocks go forward. Choose another time.",
            field=field,
        )
    return seconds


def format_local(time: float | None, zone: str) -> str:
    """Return the value of a ``datetime-local`` field."""
    return "" if time is None else f"{to_local(time, zone):%Y-%m-%dT%H:%M:%S}"
