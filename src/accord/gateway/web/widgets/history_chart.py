"""The home page chart for an hour or a day: stacked columns of the runs that ended, by outcome."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence

import msgspec

from accord.core.scheduling.activity import COARSE_COUNT_SECONDS, Activity, RunCategory

_STACK_ORDER = (
    RunCategory.SUCCESS,
    RunCategory.JUDGED,
    RunCategory.CANCELLED,
    RunCategory.FAILED,
    RunCategory.FAULT,
)
"""The order of the outcomes in a column, from the bottom up."""
_MIN_SEGMENT_PERCENT = 1.5
"""The minimum height of a segment. One failure among thousands of runs must still be visible."""


class Period(msgspec.Struct, frozen=True, kw_only=True):
    """A time span that the chart can show."""

    column_seconds: int
    column_count: int
    column_label: str
    axis_labels: Sequence[str]
    """The labels of the time axis, evenly spaced, from left to right."""


PERIODS: Mapping[str, Period] = {
    "hour": Period(
        column_seconds=60,
        column_count=60,
        column_label="minute",
        axis_labels=("1 h ago", "30 min ago", "now"),
    ),
    "day": Period(
        column_seconds=COARSE_COUNT_SECONDS,
        column_count=86400 // COARSE_COUNT_SECONDS,
        column_label="15 minutes",
        axis_labels=("24 h ago", "12 h ago", "now"),
    ),
}


class ColumnSegment(msgspec.Struct, frozen=True, kw_only=True):
    """The runs of one column with one outcome. Positions are in percent, from the top left."""

    outcome: RunCategory
    count: int
    age_seconds: int
    """How long before the newest column this one begins."""
    x: float
    y: float
    height: float


class HistoryChart(msgspec.Struct, frozen=True, kw_only=True):
    """The columns of one period."""

    period: Period
    segments: Sequence[ColumnSegment]
    axis_max: int
    """The number of runs at the top of the vertical axis. It is even, so that the middle has a label."""
    totals: Mapping[RunCategory, int]


def build_history_chart(activity: Activity, period: Period) -> HistoryChart:
    """Build the chart of the period that ends now. Its last column is still filling."""
    width = period.column_seconds
    newest = int(activity.now // period.column_seconds)
    columns = [Counter[RunCategory]() for _ in range(period.column_count)]
    for entry in activity.history:
        if (age := max(0, newest - entry.begin // width)) < len(columns):
            columns[age][entry.outcome] += entry.count

    axis_max = _round_up(max(column.total() for column in columns))
    segments = []
    for age, column in enumerate(columns):
        top = 100.0
        for outcome in filter(column.get, _STACK_ORDER):
            height = max(_MIN_SEGMENT_PERCENT, 100 * column[outcome] / axis_max)
            top = max(0.0, top - height)
            segments.append(
                ColumnSegment(
                    outcome=outcome,
                    count=column[outcome],
                    age_seconds=age * width,
                    x=round(100 * (1 - (age + 1) / len(columns)), 2),
                    y=round(top, 2),
                    height=round(height, 2),
                )
            )

    totals = sum(columns, Counter[RunCategory]())
    return HistoryChart(period=period, segments=segments, axis_max=axis_max, totals=totals)


def _round_up(count: int) -> int:
    """Return the next round, even number.

    >>> [_round_up(count) for count in (0, 3, 10, 11, 590, 8001)]
    [2, 4, 10, 20, 600, 10000]
    """
    magnitude: int = 10 ** int(math.log10(max(1, count - 1)))
    return next(step * magnitude for step in (2, 4, 6, 8, 10) if step * magnitude >= count)
