"""A scatter plot of tasks: start time against wall time."""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec

from accord.core.lifecycle.status import TaskSummary

_MIN_POINTS = 5
_MIN_AXIS_SECONDS = 0.01
"""The bottom of the logarithmic y axis."""


class Dot(msgspec.Struct, frozen=True, kw_only=True):
    """One task. Its position is in percent from the left and from the top."""

    task: TaskSummary
    left: float
    top: float


class ScatterPlot(msgspec.Struct, frozen=True, kw_only=True):
    """The points and axes of the plot."""

    dots: Sequence[Dot]
    gridlines: Sequence[tuple[float, float]]
    """Pairs of seconds and percent from the top."""
    first_start: float
    last_start: float


def build_scatter_plot(tasks: Sequence[TaskSummary]) -> ScatterPlot | None:
    """Plot the tasks that have run. Return None if there are too few."""
    runs = [
        (t, t.start_time, t.wall_time) for t in tasks if t.start_time and t.wall_time is not None
    ]
    if len(runs) < _MIN_POINTS:
        return None

    first, *_, last = sorted(start for _, start, _ in runs)
    decades = 1 + int(max(_decades_above_min(seconds) for _, _, seconds in runs))
    dots = [
        Dot(
            task=task,
            left=round(5 + 93 * (start - first) / (last - first or 1), 2),
            top=_y_percent(_decades_above_min(seconds) / decades),
        )
        for task, start, seconds in runs
    ]

    gridlines = [
        (_MIN_AXIS_SECONDS * 10**decade, _y_percent(decade / decades))
        for decade in range(decades + 1)
    ]
    return ScatterPlot(dots=dots, gridlines=gridlines, first_start=first, last_start=last)


def _decades_above_min(seconds: float) -> float:
    """Return the powers of ten above the bottom of the axis, at most eight.

    >>> _decades_above_min(0.001), _decades_above_min(1.0)
    (0.0, 2.0)
    """
    return min(8.0, math.log10(max(_MIN_AXIS_SECONDS, seconds) / _MIN_AXIS_SECONDS))


def _y_percent(fraction: float) -> float:
    return round(93 - 80 * fraction, 1)
