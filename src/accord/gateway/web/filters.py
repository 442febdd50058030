"""Texts of the pages: statuses, sizes, durations."""

from __future__ import annotations

import signal
from collections.abc import Callable, Mapping
from typing import Any

from markupsafe import Markup

from accord.clock import format_timestamp
from accord.core.grading.cases import points_text as points
from accord.core.model.parameters import spelled
from accord.core.model.units import format_age, format_duration, format_seconds, format_size

_COLOURS = {
    "success": "success",
    "compile_failed": "danger",
    "run_failed": "danger",
    "wrong_answer": "danger",
    "format_error": "danger",
    "failed": "danger",
    "cancelled": "secondary",
    "pending": "waiting",
    "retrying": "warning",
    "online": "success",
    "draining": "warning",
    "quarantined": "warning",
    "lost": "danger",
    "done": "success",
}

_NONE = "\N{EN DASH}"
"""Stands where there is nothing to tell."""


def _or_dash(format_: Callable[[float | None], str]) -> Callable[[float | None], str]:
    return lambda value: format_(value) or _NONE


def words(name: str) -> str:
    """Return a code as words.

    >>> words("compile_failed")
    'compile failed'
    """
    return name.replace("_", " ")


def many(number: int, noun: str) -> str:
    """Return a number of things.

    >>> many(1, "task"), many(2000, "task")
    ('1 task', '2,000 tasks')
    """
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def colour(status: str) -> str:
    """Return the name of the colour that goes with a status; the word always stands beside it."""
    return _COLOURS.get(status, "primary")


def rate(per_second: float) -> str:
    """Return a throughput for people.

    >>> rate(12.345), rate(0.05), rate(0)
    ('12.3 tasks/s', '3 tasks/min', '0 tasks/s')
    """
    slow = 0 < per_second < 0.1
    number = per_second * 60 if slow else per_second
    shown = f"{number:,.0f}" if number >= 100 else f"{number:.3g}"
    return f"{shown} tasks/{'min' if slow else 's'}"


def moment(iso: str | float | None) -> str:
    """Return a time for people, UTC; given as text or in seconds since the epoch. A script shows it in the
    reader's zone.

    >>> moment("2023-11-14T22:13:20.250000Z")
    Markup('<time datetime="2023-11-14T22:13:20Z">2023-11-14 22:13:20 UTC</time>')
    """
    if isinstance(iso, int | float):
        iso = format_timestamp(iso)
    if not iso:
        return _NONE
    day, time = iso[:10], iso[11:19]
    return Markup('<time datetime="{0}T{1}Z">{0} {1} UTC</time>').format(day, time)


def signal_name(number: int) -> str:
    """Return a signal for people.

    >>> signal_name(9), signal_name(200)
    ('SIGKILL (9)', 'signal 200')
    """
    try:
        return f"{signal.Signals(number).name} ({number})"
    except ValueError:
        return f"signal {number}"


_VALIDITIES = {
    "init": "not compared yet",
    "valid": "agrees",
    "invalid": "differs",
    "inconclusive": "too few agree",
    "no_check": "not checked",
    "too_late": "too late",
}


def agreement(replica: Any) -> str:
    """Return whether a replica's result agrees with the others.

    >>> from types import SimpleNamespace
    >>> agreement(SimpleNamespace(outcome="success", validity="no_check"))
    'not checked'
    >>> agreement(SimpleNamespace(outcome=None, validity="init")) == _NONE
    True
    """
    if replica.outcome == "validate_error":
        return "unreadable"
    return _VALIDITIES[replica.validity] if replica.outcome == "success" else _NONE


def compared(comparator: Mapping[str, Any]) -> str:
    """Return the rule by which results are compared, for people.

    >>> compared({"type": "lines"})
    'lines of output'
    >>> compared({"type": "numbers", "abs": 0.0, "rel": 1e-09})
    'words of output, numbers within 1e-09 of the larger number'
    """
    kind = comparator["type"]
    if kind == "numbers":
        return f"words of output, numbers {_tolerance(comparator)}"
    if kind == "files":
        return f"kept files {', '.join(comparator['paths'])}, byte for byte"
    return _COMPARED[kind]


_COMPARED = {
    "default": "output and kept files, byte for byte",
    "exact": "output, byte for byte",
    "lines": "lines of output",
    "tokens": "words of output",
    "json": "output as a JSON value",
    "program": "by your own program",
}


def _tolerance(comparator: Mapping[str, Any]) -> str:
    bounds = [f"{comparator['abs']:g}"] if comparator["abs"] else []
    bounds += [f"{comparator['rel']:g} of the larger number"] if comparator["rel"] else []
    return f"within {' or '.join(bounds)}" if bounds else "by value"


def quorum(task: Any) -> str:
    """Return how many results must agree, for people.

    >>> from types import SimpleNamespace
    >>> quorum(SimpleNamespace(quorum=3)), quorum(SimpleNamespace(quorum=1))
    ('2 of 3 must agree', 'one result is enough')
    """
    return (
        f"{task.quorum // 2 + 1} of {task.quorum} must agree"
        if task.quorum > 1
        else "one result is enough"
    )


def share(used: float | None, limit: float) -> int:
    """Return the used part of a limit, in percent from 0 to 100.

    >>> share(5, 10), share(None, 10), share(11, 10)
    (50, 0, 100)
    """
    if not used or limit <= 0:
        return 0
    return min(100, round(100 * used / limit))


FILTERS: Mapping[str, Callable[..., Any]] = {
    "words": words,
    "many": many,
    "colour": colour,
    "size": _or_dash(format_size),
    "seconds": _or_dash(format_seconds),
    "ago": format_age,
    "span": _or_dash(format_duration),
    "rate": rate,
    "moment": moment,
    "signal_name": signal_name,
    "share": share,
    "agreement": agreement,
    "compared": compared,
    "quorum": quorum,
    "spelled": spelled,
    "points": points,
}
"""By the names that the templates use."""
