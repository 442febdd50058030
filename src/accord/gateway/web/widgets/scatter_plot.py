"""Tasks as dots: when each ran, and for how long."""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec

from accord.core.lifecycle.status import Summary

_FEWEST = 5
"""Tasks that make a picture."""
_SHORTEST = 0.01
"""Seconds at the bottom. Each ten times as long is one step up."""


class Dot(msgspec.Struct, frozen=True, kw_only=True):
    """A task. Its place is in percent, from the left and from the top."""

    task: Summary
    left: float
    top: float


class Plot(msgspec.Struct, frozen=True, kw_only=True):
    """The dots with their axes."""

    dots: Sequence[Dot]
    lines: Sequence[tuple[float, float]]
    """Seconds, each with its place from the top."""
    first: float
    last: float


def plot(tasks: Sequence[Summary]) -> Plot | None:
    """Return the tasks that ran, by their beginnings and their wall times; None if there are too few."""
    ran = [
        (t, t.start_time, t.wall_time) for t in tasks if t.start_time and t.wall_time is not None
    ]
    if len(ran) < _FEWEST:
        return None
    first, *_, last = sorted(start for _, start, _ in ran)
    steps = 1 + int(max(_steps(seconds) for _, _, seconds in ran))
    dots = [
        Dot(
            task=task,
            left=round(5 + 93 * (start - first) / (last - first or 1), 2),
            top=_top(_steps(seconds) / steps),
        )
        for task, start, seconds in ran
    ]
    lines = [(_SHORTEST * 10**step, _top(step / steps)) for step in range(steps + 1)]
    return Plot(dots=dots, lines=lines, first=first, last=last)


def _steps(seconds: float) -> float:
    """Return the steps above the bottom; at most eight.

    >>> _steps(0.001), _steps(1.0)
    (0.0, 2.0)
    """
    return min(8.0, math.log10(max(_SHORTEST, seconds) / _SHORTEST))


def _top(part: float) -> float:
    return round(93 - 80 * part, 1)
