"""Format sizes and durations for the CLI, the web pages and error messages."""

from __future__ import annotations

from itertools import pairwise

_SIZE_UNITS = ("bytes", "KiB", "MiB", "GiB", "TiB")
_TIME_UNITS = ((86400, "d"), (3600, "h"), (60, "min"), (1, "s"))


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
