"""Jinja filters that format statuses, sizes and durations."""

from __future__ import annotations

import shlex
import signal
from collections.abc import Callable, Mapping
from typing import Any

from markupsafe import Markup

from accord.core.grading.cases import format_points as points
from accord.core.lifecycle.status import FAILING_VERDICTS
from accord.core.model.ids import index_and_attempt
from accord.core.model.parameters import format_value
from accord.core.model.replica import OUTCOME_LABELS, VALIDITY_LABELS
from accord.core.model.reruns import describe_reruns
from accord.core.model.units import (
    format_age,
    format_duration,
    format_seconds,
    format_size,
    pluralize,
)
from accord.system.clock import format_timestamp

_COLOR_BY_STATUS: dict[str, str] = {
    "success": "success",
    **dict.fromkeys(FAILING_VERDICTS, "warning"),
    "failed": "danger",
    "cancelled": "secondary",
    "graded": "secondary",
    "ungraded": "warning",
    "pending": "pending",
    "retrying": "warning",
    "online": "success",
    "draining": "warning",
    "quarantined": "warning",
    "lost": "danger",
    "done": "success",
}
"""Red (``danger``) is for Accord's own failures, and never for what a program did."""

_SANDBOX_BY_ISOLATION_LEVEL = {
    "none": "none",
    "landlock": "Landlock",
    "bwrap+poll": "bubblewrap, without cgroups",
    "bwrap+cgv1": "bubblewrap, with cgroup v1",
    "bwrap+cgv2": "bubblewrap, with cgroup v2",
}

_PLACEHOLDER = "\N{EN DASH}"
"""The text that is shown for a missing value."""


def _with_placeholder(formatter: Callable[[float | None], str]) -> Callable[[float | None], str]:
    return lambda value: formatter(value) or _PLACEHOLDER


def humanize(name: str) -> str:
    """Replace underscores with spaces.

    >>> humanize("time_limit")
    'time limit'
    """
    return name.replace("_", " ")


def status_color(status: str) -> str:
    """Return the CSS color name for a status. Pages always show the status as text too."""
    return _COLOR_BY_STATUS.get(status, "primary")


def format_rate(per_second: float) -> str:
    """Format a throughput given in tasks per second.

    >>> format_rate(12.345), format_rate(0.05), format_rate(0)
    ('12.3 tasks/s', '3 tasks/min', '0 tasks/s')
    """
    per_minute = 0 < per_second < 0.1
    number = per_second * 60 if per_minute else per_second
    digits = f"{number:,.0f}" if number >= 100 else f"{number:.3g}"
    return f"{digits} tasks/{'min' if per_minute else 's'}"


def time_element(timestamp: str | float | None, *, zone: bool = False) -> str:
    """Render an ISO 8601 string or Unix time as a ``<time>`` element in UTC. JavaScript localizes it.

    With ``zone``, the localized text always has the date and the time zone, as a deadline needs.

    >>> time_element("2023-11-14T22:13:20.250000Z")
    Markup('<time datetime="2023-11-14T22:13:20Z">2023-11-14 22:13:20 UTC</time>')
    """
    if isinstance(timestamp, int | float):
        timestamp = format_timestamp(timestamp)
    if not timestamp:
        return _PLACEHOLDER
    day = timestamp[:10]
    time = timestamp[11:19]
    element = Markup('<time datetime="{0}T{1}Z"{2}>{0} {1} UTC</time>')
    return element.format(day, time, " data-zone" if zone else "")


def signal_name(number: int) -> str:
    """Format a signal number with its name.

    >>> signal_name(9), signal_name(200)
    ('SIGKILL (9)', 'signal 200')
    """
    try:
        return f"{signal.Signals(number).name} ({number})"
    except ValueError:
        return f"signal {number}"


def describe_agreement(replica: Any) -> str:
    """Describe whether a replica's result agrees with the others.

    >>> from types import SimpleNamespace
    >>> describe_agreement(SimpleNamespace(outcome="success", validity="no_check"))
    'not checked'
    >>> describe_agreement(SimpleNamespace(outcome=None, validity="init")) == _PLACEHOLDER
    True
    """
    if replica.outcome == "validate_error":
        return "unreadable"
    return VALIDITY_LABELS[replica.validity] if replica.outcome == "success" else _PLACEHOLDER


def describe_comparator(comparator: Mapping[str, Any]) -> str:
    """Describe how replicas' results are compared.

    >>> describe_comparator({"type": "lines"})
    'lines of output'
    >>> describe_comparator({"type": "numbers", "abs": 0.0, "rel": 1e-09})
    'words of output, numbers within 1e-09 of the larger number'
    """
    kind = comparator["type"]
    if kind == "numbers":
        return f"words of output, numbers {_describe_tolerance(comparator)}"
    if kind == "files":
        return f"output files {', '.join(comparator['paths'])}, byte for byte"
    return _COMPARATOR_DESCRIPTIONS[kind]


_COMPARATOR_DESCRIPTIONS = {
    "default": "stdout and output files, byte for byte",
    "exact": "output, byte for byte",
    "lines": "lines of output",
    "tokens": "words of output",
    "json": "output as a JSON value",
    "program": "by your own program",
}


def _describe_tolerance(comparator: Mapping[str, Any]) -> str:
    tolerances = [f"{comparator['abs']:g}"] if comparator["abs"] else []
    tolerances += [f"{comparator['rel']:g} of the larger number"] if comparator["rel"] else []
    return f"within {' or '.join(tolerances)}" if tolerances else "by value"


def describe_quorum(task: Any) -> str:
    """Describe how many results must agree.

    >>> from types import SimpleNamespace
    >>> describe_quorum(SimpleNamespace(quorum=3)), describe_quorum(SimpleNamespace(quorum=1))
    ('2 of 3 must agree', 'one result is enough')
    """
    return (
        f"{task.quorum // 2 + 1} of {task.quorum} must agree"
        if task.quorum > 1
        else "one result is enough"
    )


def percent_of(used: float | None, limit: float) -> int:
    """Return ``used`` as a percentage of ``limit``, from 0 to 100.

    >>> percent_of(5, 10), percent_of(None, 10), percent_of(11, 10)
    (50, 0, 100)
    """
    if not used or limit <= 0:
        return 0
    return min(100, round(100 * used / limit))


FILTERS: Mapping[str, Callable[..., Any]] = {
    "humanize": humanize,
    "pluralize": pluralize,
    "shell_words": shlex.join,
    "status_color": status_color,
    "size": _with_placeholder(format_size),
    "seconds": _with_placeholder(format_seconds),
    "ago": format_age,
    "duration": _with_placeholder(format_duration),
    "rate": format_rate,
    "time_element": time_element,
    "percent_of": percent_of,
    "agreement": describe_agreement,
    "describe_outcome": OUTCOME_LABELS.get,
    "describe_reruns": describe_reruns,
    "describe_sandbox": lambda level: _SANDBOX_BY_ISOLATION_LEVEL.get(level, level),
    "describe_comparator": describe_comparator,
    "quorum": describe_quorum,
    "format_parameter": format_value,
    "points": points,
    "batch_index": lambda task_id: index_and_attempt(task_id)[0],
}
"""The Jinja filters, keyed by the name used in templates."""
