"""The time that each run of a task took, and for what, as bars.

Places and widths are percent, as attributes of SVG: the site's policy allows no inline style.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from accord.core.model.replica import Outcome, Phase, Replica, ReplicaState
from accord.core.model.result import Result
from accord.core.model.task import Task

_NARROWEST = 0.6
"""Percent of a bar that is to be seen."""
_NAMES = {
    "wait": "waited",
    "fetch": "got its files",
    "compile": "compiled",
    "run": "ran",
    "check": "checked and reported",
    "lost": "lost",
}
_NOW = {
    None: ("fetch", "gets its files"),
    Phase.FETCHING: ("fetch", "gets its files"),
    Phase.COMPILING: ("compile", "compiles"),
    Phase.RUNNING: ("run", "runs"),
    Phase.JUDGING: ("check", "is being checked"),
}


class Bar(msgspec.Struct, frozen=True, kw_only=True):
    """What a run did for some time."""

    kind: str
    text: str
    """In words, without the time."""
    seconds: float
    start: float
    width: float


class Line(msgspec.Struct, frozen=True, kw_only=True):
    """One run."""

    replica: Replica
    bars: Sequence[Bar]
    live: bool


class _Span(msgspec.Struct, frozen=True):
    kind: str
    begin: float
    end: float
    text: str = ""


def timeline(task: Task, phases: Mapping[int, Phase], now: float) -> list[Line]:
    """Return the runs of a task, from when it was added until now or its end."""
    found = {r.number: list(_spans(task, r, phases.get(r.number), now)) for r in task.replicas}
    end = max([span.end for spans in found.values() for span in spans], default=task.add_time)
    scale = 100 / max(end - task.add_time, 0.001)
    return [
        Line(
            replica=replica,
            bars=[_bar(span, task.add_time, scale) for span in spans],
            live=replica.state is not ReplicaState.OVER,
        )
        for replica, spans in zip(task.replicas, found.values(), strict=True)
        if spans
    ]


def _bar(span: _Span, begin: float, scale: float) -> Bar:
    width = max(_NARROWEST, (span.end - span.begin) * scale)
    start = min(max(0.0, (span.begin - begin) * scale), 100 - _NARROWEST)
    return Bar(
        kind=span.kind,
        text=span.text or _NAMES[span.kind],
        seconds=span.end - span.begin,
        start=round(start, 2),
        width=round(min(width, 100 - start), 2),
    )


def _spans(task: Task, replica: Replica, phase: Phase | None, now: float) -> Iterator[_Span]:
    """Yield what a run did, one after the other. The times within it are the executor's."""
    since = max(replica.since, task.add_time)
    if replica.sent_time is None:
        if replica.outcome is None:
            yield _Span("wait", since, max(since, now), "waits")
        return
    sent = replica.sent_time
    yield _Span("wait", min(since, sent), sent)
    end = replica.received_time or replica.over_time
    if end is None:
        yield _Span(_NOW[phase][0], sent, max(sent, now), _NOW[phase][1])
    elif replica.result is None:
        killed = replica.outcome is Outcome.ABORTED
        yield _Span("run" if killed else "lost", sent, end)
    else:
        yield from _steps(replica.result, sent, max(sent, end))


def _steps(result: Result, sent: float, end: float) -> Iterator[_Span]:
    compiled, ran = result.compile, result.execute
    times = {
        "fetch": result.fetch_time,
        "compile": compiled.wall_time if compiled and not compiled.cached else 0.0,
        "run": ran.wall_time if ran else 0.0,
    }
    at = sent
    for kind, time in times.items():
        if time:
            until = min(at + time, end)
            yield _Span(kind, at, until)
            at = until
    yield _Span("check", at, end)
