"""Parse and format sizes and durations for options, settings, the web pages and error messages."""

from __future__ import annotations

import re
from itertools import pairwise

_SIZE_UNITS = ("bytes", "KiB", "MiB", "GiB", "TiB")
_TIME_UNITS = ((86400, "d"), (3600, "h"), (60, "min"), (1, "s"))
_BYTES_PER_PREFIX = {"": 1, "K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
_SECONDS_PER_UNIT = {"ms": 0.001, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}
_NUMBER_PATTERN = r"([0-9]{1,18}(?:\.[0-9]+)?|\.[0-9]+) ?"


def parse_size(text: str, unit: str = "") -> float:
    """Return a size in ``unit`` (K, M, G, T, or bytes if empty).

    A number without a suffix is read in that unit.

    Units are powers of 1,024, as in Docker. A size in bytes is an integer. Raises ValueError, which
    lists the accepted forms.

    >>> parse_size("256M"), parse_size("1.5 GiB"), parse_size("4096"), parse_size("256mb", "G")
    (268435456, 1610612736, 4096, 0.25)
    """
    match = re.fullmatch(_NUMBER_PATTERN + r"(?:([KMGT])i?B?|(B))?", text, re.IGNORECASE | re.ASCII)
    prefix = ""
    if match and not match[3]:  # a bare B means bytes, whatever the unit
        prefix = (match[2] or unit).upper()
    if not match or (not prefix and "." in match[1]):
        raise ValueError(
            f"{text!r} is not a size. Write a number of {unit + 'iB' if unit else 'bytes'}, or a number "
            "with K, M, G or T, such as 256M or 1.5G."
        )

    number = float(match[1]) if "." in match[1] else int(match[1])
    size = round(number * _BYTES_PER_PREFIX[prefix])
    return size / _BYTES_PER_PREFIX[unit] if unit else size


def parse_duration(text: str, unit: str = "s") -> float:
    """Return a duration in ``unit`` (s, min or d). A number without a suffix is read in that unit.

    Raises ValueError, which lists the accepted forms.

    >>> [parse_duration(text) for text in ("1.5", "500ms", "2m", "90d")], parse_duration("12h", "d")
    ([1.5, 0.5, 120.0, 7776000.0], 0.5)
    """
    match = re.fullmatch(_NUMBER_PATTERN + r"(ms|s|m|min|h|d|)", text)
    if not match:
        bare = {"s": "seconds", "min": "minutes", "d": "days"}[unit]
        raise ValueError(
            f"{text!r} is not a time. Write a number of {bare}, or a number with ms, s, m, h or d, such "
            "as 90s or 1.5h."
        )
    if match[2] in ("", unit):
        return float(match[1])
    return float(match[1]) * _SECONDS_PER_UNIT[match[2]] / _SECONDS_PER_UNIT[unit]


def format_size(size: float | None) -> str:
    """Format a number of bytes; None gives an empty string.

    >>> format_size(512), format_size(536870912), format_size(2952790), format_size(None)
    ('512 bytes', '512 MiB', '2.8 MiB', '')
    """
    if size is None:
        return ""
    unit = 0
    while size >= 1024 and unit < len(_SIZE_UNITS) - 1:
        size /= 1024
        unit += 1
    return f"{round(size, 1):.5g} {_SIZE_UNITS[unit]}"


def format_exact_size(size: int) -> str:
    """Format a number of bytes so that ``parse_size`` returns it unchanged.

    >>> format_exact_size(1 << 30), format_exact_size(1536 << 20), format_exact_size(1000)
    ('1G', '1536M', '1000')
    """
    prefixes = reversed(_BYTES_PER_PREFIX.items())
    prefix, length = next((p for p in prefixes if size and size % p[1] == 0), ("", 1))
    return f"{size // length}{prefix}"


def format_seconds(seconds: float | None) -> str:
    """Format a measured time, such as CPU time; None gives an empty string.

    >>> format_seconds(0.01234), format_seconds(2.5), format_seconds(90.0), format_seconds(None)
    ('12 ms', '2.5 s', '90 s', '')
    """
    if seconds is None:
        return ""
    return f"{seconds * 1000:.0f} ms" if seconds < 1 else f"{round(seconds, 2):g} s"


def format_duration(seconds: float | None) -> str:
    """Format a waiting time in its two largest units, as at least a second; None gives an empty string.

    >>> [format_duration(seconds) for seconds in (0.4, 42.2, 150, 7200, 200_000)]
    ['1 s', '42 s', '2 min 30 s', '2 h', '2 d 7 h']
    """
    if seconds is None:
        return ""
    total = max(1, round(seconds))
    for (length, unit), (finer_length, finer_unit) in pairwise(_TIME_UNITS):
        if total >= length:
            remainder = total % length // finer_length
            return f"{total // length} {unit}" + (f" {remainder} {finer_unit}" if remainder else "")
    return f"{total} s"


def format_rough_duration(seconds: float) -> str:
    """Format a duration as one short number and unit, for use in a sentence.

    >>> [format_rough_duration(s) for s in (-1.0, 0.004, 2.25, 59.0, 90.0, 5400.0, 200000.0)]
    ['0 ms', '4 ms', '2.2 s', '59 s', '1.5 min', '1.5 h', '2.3 days']
    """
    if seconds < 1:
        return format_seconds(max(0.0, seconds))
    length, unit = next(pair for pair in _TIME_UNITS if seconds >= pair[0])
    return f"{format_short(seconds / length)} {'days' if unit == 'd' else unit}"


def format_short(number: float) -> str:
    """Format a number with one decimal if it is below ten, and otherwise with none."""
    return f"{number:.1f}".removesuffix(".0") if number < 10 else f"{number:.0f}"


def format_age(then: float, now: float) -> str:
    """Format the time since ``then``. Both are seconds since the epoch.

    >>> format_age(100.0, 103.2), format_age(0.0, 7300.0)
    ('3 s ago', '2 h ago')
    """
    age = max(0.0, now - then)
    length, unit = next((pair for pair in _TIME_UNITS if age >= 2 * pair[0]), _TIME_UNITS[-1])
    return f"{age / length:.0f} {unit} ago"


def pluralize(count: int, noun: str) -> str:
    """Format a count with its noun.

    >>> pluralize(1, "task"), pluralize(2000, "task")
    ('1 task', '2,000 tasks')
    """
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
