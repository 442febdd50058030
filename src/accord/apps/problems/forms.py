"""Read the fields that the pages of problems and courses have in common."""

from __future__ import annotations

import math

from flask import request

from accord.core.model.errors import Invalid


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
