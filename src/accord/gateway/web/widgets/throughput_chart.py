"""A bar chart of the tasks that a batch finished in its last ten minutes.

Positions are in percent of the plot area. They become SVG attributes, because the Content Security Policy
forbids inline styles.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import msgspec

from accord.core.lifecycle.batch import (
    MAX_THROUGHPUT_BUCKETS,
    THROUGHPUT_BUCKET_SECONDS,
    BatchCounters,
)

_MIN_BUCKETS = 6
"""The minimum number of bars, which keeps a short batch from being drawn as one wide block."""
_MIN_BAR_PERCENT = 1.0
"""The minimum height of a bar, which keeps a small count visible."""
_MAX_AXIS_STEPS = 4
_TIME_STEPS_SECONDS = (20, 30, 60, 120, 180)


class ThroughputChart(msgspec.Struct, frozen=True, kw_only=True):
    """The bars and the axes."""

    bars: Sequence[tuple[int, float]]
    """For each ten seconds, oldest first: the number of tasks, and the height."""
    count_ticks: Sequence[tuple[int, float]]
    """The ticks of the vertical axis. Each is a number of tasks, and its distance from the top."""
    time_ticks: Sequence[tuple[int, float]]
    """The ticks of the time axis. Each has the seconds before the end of the last bar, and the
    distance from the left.
    """


def build_throughput_chart(
    counters: BatchCounters, now: float, *, live: bool
) -> ThroughputChart | None:
    """Return a chart that ends now if ``live``, or else at the last finish. None if nothing has finished."""
    if not counters.ended:
        return None
    last = int(now // THROUGHPUT_BUCKET_SECONDS) if live else max(counters.ended)
    first = max(min(counters.ended), last - MAX_THROUGHPUT_BUCKETS + 2)
    buckets = range(min(first, last - _MIN_BUCKETS + 1), last + 1)
    counts = [counters.ended.get(bucket, 0) for bucket in buckets]
    ticks = _round_ticks(max(counts))
    top = ticks[-1]
    span = int(len(counts) * THROUGHPUT_BUCKET_SECONDS)
    step = next(seconds for seconds in _TIME_STEPS_SECONDS if span // seconds < _MAX_AXIS_STEPS)
    return ThroughputChart(
        bars=[(n, n and max(_MIN_BAR_PERCENT, round(100 * n / top, 1))) for n in counts],
        count_ticks=[(n, round(100 - 100 * n / top, 1)) for n in ticks],
        time_ticks=[(s, round(100 - 100 * s / span, 1)) for s in range(0, span + 1, step)],
    )


def _round_ticks(peak: int) -> range:
    """Return a few round numbers from zero to at least ``peak``.

    >>> [list(_round_ticks(peak)) for peak in (0, 7, 1234)]
    [[0, 1], [0, 2, 4, 6, 8], [0, 500, 1000, 1500]]
    """
    steps = (digit * 10**power for power in itertools.count() for digit in (1, 2, 5))
    step = next(step for step in steps if step * _MAX_AXIS_STEPS >= peak)
    return range(0, max(peak, 1) + step, step)
