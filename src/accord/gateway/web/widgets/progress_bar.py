"""A batch's progress bar.

Sizes are SVG attributes, because the Content Security Policy forbids inline styles. Each segment lists the
statuses that it counts, for the script that updates the bar.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate
from typing import Any

import msgspec

from accord.core.lifecycle.status import FAILING_VERDICTS, OPEN_STATUSES, Status
from accord.gateway.api.responses import BatchOut
from accord.gateway.extension import is_scoring
from accord.gateway.web.filters import status_color

BAR_WIDTH = 1000
"""The width of the progress bar, in SVG user units."""
_MIN_SEGMENT_WIDTH = 3
"""The minimum width of a segment, which keeps small segments visible."""

_PENDING_STATUSES = frozenset({Status.PENDING, Status.RETRYING})
DONE_STATUSES = tuple(s for s in Status if s.done)
FAILED_STATUSES = frozenset({*FAILING_VERDICTS, Status.FAILED})
"""Final display statuses that need attention."""
FAILED_STATUS_FILTER = ",".join(sorted(FAILED_STATUSES))
"""The failed statuses as a query parameter of the task list."""
_STATUSES_BY_SEGMENT: Mapping[str, frozenset[str]] = {
    "success": frozenset({Status.SUCCESS}),
    "unsuccessful": frozenset(FAILING_VERDICTS),
    "failed": frozenset({Status.FAILED}),
    "cancelled": frozenset({Status.CANCELLED}),
    "running": OPEN_STATUSES - _PENDING_STATUSES,
}
"""The statuses that each segment counts, in drawing order. The unfilled rest of the bar represents
pending tasks.
"""


class Segment(msgspec.Struct, frozen=True, kw_only=True):
    """A segment of the progress bar."""

    kind: str
    number: int
    """The number of tasks."""
    statuses: tuple[str, ...]
    start: int
    width: int


def progress_segments(batch: BatchOut) -> list[Segment]:
    """Return the segments of a batch's progress bar. Every non-empty segment is wide enough to see."""
    counts = [_count_tasks(batch, statuses) for statuses in _STATUSES_BY_SEGMENT.values()]
    widths = _segment_widths(counts, batch.total)
    return [
        Segment(
            kind=kind,
            number=count,
            statuses=tuple(sorted(statuses)),
            start=start,
            width=width,
        )
        for (kind, statuses), count, width, start in zip(
            _STATUSES_BY_SEGMENT.items(),
            counts,
            widths,
            accumulate(widths, initial=0),
            strict=False,
        )
    ]


def _count_tasks(batch: BatchOut, statuses: frozenset[str]) -> int:
    return sum(batch.display_counts.get(status, 0) for status in statuses)


def _segment_widths(counts: Sequence[int], total: int) -> list[int]:
    """Return segment widths. The widest segment shrinks to give non-empty ones the minimum width.

    >>> _segment_widths([5, 0, 1], 10), _segment_widths([999_999, 1], 1_000_000)
    ([500, 0, 100], [997, 3])
    """
    widths = [max(_MIN_SEGMENT_WIDTH, round(BAR_WIDTH * n / total)) if n else 0 for n in counts]
    widths[widths.index(max(widths))] -= max(0, sum(widths) - BAR_WIDTH)
    return widths


def segment_kind(status: str) -> str:
    """Return the segment that counts a status, or an empty string if it is pending.

    >>> segment_kind("wrong_answer"), segment_kind("pending")
    ('unsuccessful', '')
    """
    return next((kind for kind, statuses in _STATUSES_BY_SEGMENT.items() if status in statuses), "")


def drop_internal_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the labels that a user has chosen. Those of a task that scores a program are all Accord's."""
    if is_scoring(labels):
        return {}
    return {key: value for key, value in labels.items() if not key.startswith("accord.")}


def batch_color(batch: BatchOut) -> str:
    """Return the color for a batch's status. A finished one is red only if tasks have no result."""
    statuses = {*batch.counts, batch.reduce_status or Status.SUCCESS}
    if batch.done and Status.FAILED in statuses:
        return "danger"
    has_unsuccessful = bool(statuses - {Status.SUCCESS, Status.CANCELLED})
    if batch.done and has_unsuccessful and not is_scoring(batch.labels):
        return "warning"
    return status_color(batch.status)


def count_done(batch: BatchOut) -> int:
    """Return the number of finished tasks, whatever their status."""
    return sum(count for status, count in batch.counts.items() if Status(status).done)


def describe_progress(batch: BatchOut) -> str:
    """Describe the progress bar for screen readers."""
    parts = [f"{count_done(batch):,} of {batch.total:,} tasks done"]
    parts += [
        f"{segment.number:,} {segment.kind}"
        for segment in progress_segments(batch)
        if segment.number and segment.kind != "success"
    ]
    return ", ".join(parts)


PROGRESS_FILTERS: Mapping[str, Callable[..., Any]] = {
    "is_scoring": is_scoring,
    "drop_internal_labels": drop_internal_labels,
    "batch_color": batch_color,
    "segments": progress_segments,
    "count_done": count_done,
    "describe_progress": describe_progress,
    "segment_kind": segment_kind,
}
"""The Jinja filters, keyed by the name used in templates."""
