"""Read the fields that the forms and requests of problems and courses have in common."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from flask import request

from accord.core.model.errors import Invalid
from accord.gateway.http.parsing import parse_timestamp

TIME_FORMAT = "ISO 8601 (UTC unless it has a zone), or seconds since the epoch."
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


def parse_times(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields with each time in seconds since the epoch. Raises Invalid."""
    return {
        name: parse_timestamp(value, name)
        if name in _TIME_FIELDS and isinstance(value, str)
        else value
        for name, value in fields.items()
    }
