"""The task page's timeline: a row for each replica, with one bar per phase.

Positions and widths are percentages in SVG attributes, because the Content Security Policy forbids inline
styles.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from accord.core.model.replica import Outcome, Phase, Replica, ReplicaState
from accord.core.model.result import Result
from accord.core.model.task import Task

_MIN_BAR_PERCENT = 0.6
"""The minimum width of a bar, which keeps short phases visible."""
_LABEL_BY_KIND = {
    "wait": "pending",
    "fetch": "fetching",
    "compile": "compiling",
    "run": "running",
    "check": "checking",
    "lost": "lost",
}
_KIND_BY_PHASE = {
    None: "fetch",
    Phase.FETCHING: "fetch",
    Phase.COMPILING: "compile",
    Phase.RUNNING: "run",
    Phase.CHECKING: "check",
    Phase.UPLOADING: "run",
}


class PhaseBar(msgspec.Struct, frozen=True, kw_only=True):
    """One phase of a replica."""

    kind: str
    """A key of ``_LABEL_BY_KIND``, which also selects the bar's CSS class."""
    label: str
    seconds: float
    start: float
    width: float
    """The bar's position and width are percentages of the timeline's width."""


class TimelineRow(msgspec.Struct, frozen=True, kw_only=True):
    """The bars of one replica."""

    replica: Replica
    bars: Sequence[PhaseBar]
    live: bool


class _Span(msgspec.Struct, frozen=True):
    kind: str
    begin: float
    end: float


def build_timeline(task: Task, phases: Mapping[int, Phase], now: float) -> list[TimelineRow]:
    """Return a row for each replica, from the task's submission until it finished or until now."""
    spans_by_replica = {
        r.number: list(_replica_spans(task, r, phases.get(r.number), now)) for r in task.replicas
    }
    end = max(
        [span.end for spans in spans_by_replica.values() for span in spans], default=task.add_time
    )
    scale = 100 / max(end - task.add_time, 0.001)
    return [
        TimelineRow(
            replica=replica,
            bars=[_make_bar(span, task.add_time, scale) for span in spans],
            live=replica.state is not ReplicaState.OVER,
        )
        for replica, spans in zip(task.replicas, spans_by_replica.values(), strict=True)
        if spans
    ]


def _make_bar(span: _Span, origin: float, scale: float) -> PhaseBar:
    width = max(_MIN_BAR_PERCENT, (span.end - span.begin) * scale)
    start = min(max(0.0, (span.begin - origin) * scale), 100 - _MIN_BAR_PERCENT)
    return PhaseBar(
        kind=span.kind,
        label=_LABEL_BY_KIND[span.kind],
        seconds=span.end - span.begin,
        start=round(start, 2),
        width=round(min(width, 100 - start), 2),
    )


def _replica_spans(
    task: Task, replica: Replica, phase: Phase | None, now: float
) -> Iterator[_Span]:
    """Yield a replica's phases in order. Step durations are as reported by the executor."""
    since = max(replica.ready_time, task.add_time)
    if replica.sent_time is None:
        if replica.outcome is None:
            yield _Span("wait", since, max(since, now))
        return
    sent = replica.sent_time
    yield _Span("wait", min(since, sent), sent)
    end = replica.received_time or replica.over_time
    if end is None:
        yield _Span(_KIND_BY_PHASE[phase], sent, max(sent, now))
    elif replica.result is None:
        killed = replica.outcome is Outcome.ABORTED
        yield _Span("run" if killed else "lost", sent, end)
    else:
        yield from _step_spans(replica.result, sent, max(sent, end))


def _step_spans(result: Result, sent: float, end: float) -> Iterator[_Span]:
    compile_step = result.compile
    execute_step = result.execute
    durations = {
        "fetch": result.fetch_time,
        "compile": compile_step.wall_time if compile_step and not compile_step.cached else 0.0,
        "run": execute_step.wall_time if execute_step else 0.0,
    }
    cursor = sent
    for kind, duration in durations.items():
        if duration:
            until = min(cursor + duration, end)
            yield _Span(kind, cursor, until)
            cursor = until
    yield _Span("check", cursor, end)
