"""The notation of the parameter values of a batch, such as ``n=1..100``, on the command line and on the
website.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from decimal import ROUND_FLOOR, Decimal
from typing import Any

from accord.core.model.errors import Invalid
from accord.core.model.parameters import MAX_PARAMETERS, Axis, ListAxis, RangeAxis, format_value

_NUMBER_PATTERN = r"-?\d{1,40}(?:\.\d{1,40})?"
_RANGE_PATTERN = re.compile(
    rf"({_NUMBER_PATTERN}) *\.\. *({_NUMBER_PATTERN})(?: *\.\. *({_NUMBER_PATTERN}))?"
)
_RANGE_START_PATTERN = re.compile(rf"{_NUMBER_PATTERN} *\.\.")
_PLAIN_VALUE_PATTERN = re.compile(r"(?!\s)[^,\r\n]+(?<!\s)")
_DASH_RANGE_PATTERN = re.compile(r"(\d+)-(\d+)")
_ZERO_PADDED_PATTERN = re.compile(r"(?:^|[ -])0\d")
_MAX_ZERO_PADDED_VALUES = 10_000
"""The maximum length of a zero-padded range, which is sent as an explicit list."""

_MAX_LISTED_VALUES = 100_000

Number = int | float


def parse_parameters(definitions: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Parse ``NAME=VALUES`` definitions. Raises Invalid if one is malformed or repeated.

    >>> parse_parameters(["n = 1..1000", "c=a, b"])
    {'n': {'range': [1, 1001]}, 'c': {'list': ['a', 'b']}}
    """
    if len(definitions) > MAX_PARAMETERS:
        raise Invalid(f"At most {MAX_PARAMETERS} parameters are allowed.")
    axes: dict[str, dict[str, Any]] = {}
    for text in definitions:
        name, separator, values = map(str.strip, text.partition("="))
        if not name or not separator or not values:
            raise Invalid(f"{text!r}: write a parameter as n=1..1000, n=0..1..0.1 or c=a,b,c.")
        if name in axes:
            raise Invalid(f"The parameter {name} is given twice. Rename one.")
        axes[name] = _parse_axis(text, values)
    return axes


def format_parameter(axis: Axis) -> str:
    """Return the definition that gives these values, or an empty string if there is none.

    >>> format_parameter(RangeAxis(name="x", start=0, stop=10, step=3))
    'x=0..9..3'
    >>> format_parameter(ListAxis(name="c", values=("a", 2)))
    'c=a,2'
    >>> format_parameter(ListAxis(name="c", values=("a,b",)))
    ''
    """
    if isinstance(axis, RangeAxis) and axis.size:
        (first,) = axis.values_at(0)
        (last,) = axis.values_at(axis.size - 1)
        step = "" if abs(axis.step) == 1 else f"..{abs(axis.step)}"
        return f"{axis.name}={first}..{last}{step}"
    if isinstance(axis, ListAxis):
        texts = [format_value(value) for value in axis.values]
        if all(_PLAIN_VALUE_PATTERN.fullmatch(text) and ".." not in text for text in texts):
            return f"{axis.name}={','.join(texts)}"
    return ""


def _parse_axis(text: str, values: str) -> dict[str, Any]:
    """Parse a range, or a list of values and ranges.

    >>> _parse_axis("", "1..3, 10, a b")
    {'list': [1, 2, 3, 10, 'a b']}
    >>> _parse_axis("n=1,2,", "1,2,")
    Traceback (most recent call last):
    accord.core.model.errors.Invalid: 'n=1,2,' has an empty value. Remove a comma, or use a table.
    """
    if match := _RANGE_PATTERN.fullmatch(values):
        return _parse_range(text, match[1], match[2], match[3])
    if match := _DASH_RANGE_PATTERN.fullmatch(values):
        raise Invalid(f"{text!r} is a single string. For a range write {match[1]}..{match[2]}.")

    listed: list[str | Number] = []
    for item in map(str.strip, values.split(",")):
        if match := _RANGE_PATTERN.fullmatch(item):
            listed += _list_range(text, _parse_range(text, match[1], match[2], match[3]))
        elif _RANGE_START_PATTERN.match(item) or (item == values and _looks_like_range(item)):
            raise Invalid(f"{text!r} is not a range. Write it like 1..1000, 10..1 or 0..1..0.1.")
        elif not item:
            raise Invalid(f"{text!r} has an empty value. Remove a comma, or use a table.")
        else:
            listed.append(_parse_value(item))

        if len(listed) > _MAX_LISTED_VALUES:
            raise Invalid(f"{text!r}: a list has at most {_MAX_LISTED_VALUES} values. Use a table.")
    return {"list": listed}


def _looks_like_range(value: str) -> bool:
    return ".." in value[1:] and "/" not in value


def _list_range(text: str, axis: dict[str, Any]) -> list[str | Number]:
    """Return the values of a parsed range."""
    if "list" in axis:
        return list(axis["list"])
    start, stop, step = (*axis["range"], 1)[:3]
    values = RangeAxis(name="", start=start, stop=stop, step=step)
    if values.size > _MAX_LISTED_VALUES:
        raise Invalid(f"{text!r}: a range in a list has at most {_MAX_LISTED_VALUES} values.")
    return [values.values_at(position)[0] for position in range(values.size)]


def _parse_range(text: str, first: str, last: str, step: str | None) -> dict[str, Any]:
    """Parse a range as bash does: inclusive, ascending or descending, optionally zero-padded."""
    begin = Decimal(first)
    end = Decimal(last)
    stride = abs(Decimal(step or "1"))
    if not stride:
        raise Invalid(f"{text!r}: the step must not be 0. Write it like 0..1..0.1.")
    if end < begin:
        stride = -stride
    count = int(((end - begin) / stride).to_integral_value(ROUND_FLOOR)) + 1
    if _ZERO_PADDED_PATTERN.search(f"{first} {last}") and "." not in f"{first}{last}{step}":
        return {"list": _zero_padded_values(text, first, last, stride, count)}
    stop = begin + count * stride
    numbers = [begin, stop] if stride == 1 else [begin, stop, stride]
    return {"range": [_to_number(number) for number in numbers]}


def _zero_padded_values(text: str, first: str, last: str, stride: Decimal, count: int) -> list[str]:
    if count > _MAX_ZERO_PADDED_VALUES:
        raise Invalid(
            f"{text!r}: at most {_MAX_ZERO_PADDED_VALUES} zero-padded numbers are allowed. "
            "Omit the zeros and pad in the command instead, such as with printf %05d {n}."
        )
    width = max(len(first), len(last))
    return [f"{int(first) + number * int(stride):0{width}d}" for number in range(count)]


def _to_number(value: Decimal) -> Number:
    return int(value) if value.as_tuple().exponent == 0 else float(value)


def _parse_value(text: str) -> str | Number:
    """Convert a string to a number if the conversion round-trips. Otherwise return it unchanged.

    >>> _parse_value("7"), _parse_value("0.5"), _parse_value("007"), _parse_value("1.50"), _parse_value("a")
    (7, 0.5, '007', '1.50', 'a')
    """
    for number_type in (int, float):
        try:
            number = number_type(text)
        except ValueError:
            continue
        if str(number) == text and text not in {"inf", "-inf", "nan"}:
            return number
    return text
