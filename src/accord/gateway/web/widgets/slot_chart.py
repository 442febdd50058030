"""The chart of the first page: a row for each slot, and its runs of the last minute as bars."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise

import msgspec

from accord.core.model.ids import ExecutorName, TaskId
from accord.core.scheduling.activity import WINDOW, Activity, Ended, Run, RunSum
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import takes_work
from accord.gateway.http.overview import Glance

_ORDER = (Ended.SUCCESS, Ended.CANCELLED, Ended.FAILED, Ended.FAULT, Ended.RUNNING)
"""What is drawn later covers what is drawn before."""
_FILLED = 0.85
"""The part of the rows of a machine that a full column takes, so that machines stay apart."""
_NARROWEST = 0.15
"""Percent of the chart that a bar has at least."""


class Bar(msgspec.Struct, frozen=True, kw_only=True):
    """Runs in the chart. Places and widths are percent of it, rows count from its top."""

    run: Run
    mine: bool
    """True if the reader may open the task."""
    row: int
    start: float
    width: float


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """An executor in the chart."""

    name: ExecutorName
    state: str
    row: int
    slots: int
    busy: int
    """Percent of its time in the last minute."""


class Join(msgspec.Struct, frozen=True, kw_only=True):
    """A line between two runs of one task."""

    place: float
    """Where it leaves the earlier one: at its end, or where the later one begins beside it."""
    row: int
    to: Bar


class Chart(msgspec.Struct, frozen=True, kw_only=True):
    """A row for each slot, a bar for each run of the last minute."""

    machines: Sequence[Machine]
    bars: Sequence[Bar]
    joins: Sequence[Join]
    columns: Mapping[Ended, str]
    """Sums of runs, as an SVG path for each way to end."""
    rows: int
    slots: int
    """Of the executors that take work."""
    running: int
    ended: int
    faults: int


def chart(seen: Glance, user: str, *, admin: bool) -> Chart:
    """Return the chart for a reader: only administrators can open the tasks of others."""
    activity = seen.activity
    machines = _machines(activity, seen.executors)
    bars = [
        _bar(run, machines[run.executor].row, activity.now, mine=admin or run.user == user)
        for run in activity.runs
        if run.executor in machines
    ]
    numbers = Counter[Ended]()
    for run in _all(activity):
        numbers[run.kind] += run.number
    return Chart(
        machines=list(machines.values()),
        bars=sorted(bars, key=lambda bar: _ORDER.index(bar.run.kind)),
        joins=list(_joins(bars)),
        columns=_columns(activity, machines),
        rows=sum(one.slots for one in machines.values()),
        slots=sum(one.info.slots for one in seen.executors if takes_work(one)),
        running=numbers.pop(Ended.RUNNING, 0),
        ended=numbers.total(),
        faults=numbers[Ended.FAULT],
    )


def busy(activity: Activity, executors: Sequence[Executor]) -> dict[ExecutorName, int]:
    """Return the percent of the last minute in which the slots of each executor were busy."""
    seconds: defaultdict[ExecutorName, float] = defaultdict(float)
    for run in _all(activity):
        before = max(0.0, activity.now - WINDOW - run.begin)
        seconds[run.executor] += max(0.0, run.seconds - before)
    return {
        one.name: min(100, round(100 * seconds[one.name] / WINDOW / max(1, one.info.slots)))
        for one in executors
    }


def _all(activity: Activity) -> Sequence[Run | RunSum]:
    return [*activity.runs, *activity.sums]


def _machines(activity: Activity, executors: Sequence[Executor]) -> dict[ExecutorName, Machine]:
    """Return the executors that take work or ran something, one below the other."""
    used = {one.executor: 1 for one in activity.sums}
    for run in activity.runs:
        used[run.executor] = max(used.get(run.executor, 0), run.slot + 1)
    percent, found, row = busy(activity, executors), {}, 0
    for one in sorted(executors, key=lambda one: one.name):
        if one.name in used or takes_work(one):
            slots = max(one.info.slots, used.get(one.name, 0))
            found[one.name] = Machine(
                name=one.name, state=one.state, row=row, slots=slots, busy=percent[one.name]
            )
            row += slots
    return found


def _columns(activity: Activity, machines: Mapping[ExecutorName, Machine]) -> dict[Ended, str]:
    """Return the sums as columns that stand on each other, as high as the slots that they kept busy."""
    paths: defaultdict[Ended, list[str]] = defaultdict(list)
    below: defaultdict[tuple[ExecutorName, float], float] = defaultdict(float)
    for one in sorted(activity.sums, key=lambda one: -_ORDER.index(one.kind)):
        machine, length = machines.get(one.executor), one.end - one.begin
        if machine is None or length <= 0:
            continue
        room = machine.slots - below[one.executor, one.begin]
        high = min(room, max(one.seconds / length, machine.slots / 20))
        below[one.executor, one.begin] += high
        left, wide = 100 * (1 - (activity.now - one.begin) / WINDOW), 94 * length / WINDOW
        bottom = machine.row + machine.slots * (1 - _FILLED) + room * _FILLED
        paths[one.kind].append(
            f"M{left:.2f} {bottom:.2f}h{wide:.2f}v{-high * _FILLED:.2f}h{-wide:.2f}z"
        )
    return {kind: "".join(parts) for kind, parts in paths.items()}


def _bar(run: Run, row: int, now: float, *, mine: bool) -> Bar:
    begin = max(0.0, 100 * (1 - (now - run.begin) / WINDOW))
    end = min(100.0, 100 * (1 - (now - run.end) / WINDOW))
    return Bar(
        run=run,
        mine=mine,
        row=row + run.slot,
        start=round(begin, 2),
        width=round(max(_NARROWEST, end - begin), 2),
    )


def _joins(bars: Iterable[Bar]) -> Iterable[Join]:
    """Yield lines between the runs of each task, in the order in which they began."""
    of_task: defaultdict[TaskId, list[Bar]] = defaultdict(list)
    for bar in bars:
        if bar.run.number == 1:
            of_task[bar.run.task].append(bar)
    for several in of_task.values():
        ordered = sorted(several, key=lambda bar: bar.run.begin)
        for one, other in pairwise(ordered):
            place = round(min(one.start + one.width, other.start), 2)
            yield Join(place=place, row=one.row, to=other)
