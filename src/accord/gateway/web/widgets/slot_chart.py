"""The home page chart: one row per slot, with the last minute's runs as bars."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise

import msgspec

from accord.core.model.ids import ExecutorName, TaskId
from accord.core.scheduling.activity import (
    ACTIVITY_WINDOW_SECONDS,
    Activity,
    RunAggregate,
    RunCategory,
    RunInterval,
)
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import accepts_work
from accord.gateway.http.overview import ClusterOverview

_DRAW_ORDER = (
    RunCategory.SUCCESS,
    RunCategory.JUDGED,
    RunCategory.CANCELLED,
    RunCategory.FAILED,
    RunCategory.FAULT,
    RunCategory.RUNNING,
)
"""The order in which runs are drawn. Later entries are drawn on top."""
_COLUMN_HEIGHT_FRACTION = 0.85
"""The fraction of an executor's rows that a full column fills. A full column leaves a gap, to
separate the machines.
"""
_MIN_BAR_PERCENT = 0.15


class RunBar(msgspec.Struct, frozen=True, kw_only=True):
    """A run in the chart. ``start`` and ``width`` are in percent; rows count from the top."""

    run: RunInterval
    can_open: bool
    """True if the user may open the task."""
    row: int
    start: float
    width: float


class ExecutorLane(msgspec.Struct, frozen=True, kw_only=True):
    """The rows of one executor."""

    name: ExecutorName
    state: str
    row: int
    slots: int
    busy: int
    """Slot utilization over the last minute, in percent."""


class Connector(msgspec.Struct, frozen=True, kw_only=True):
    """A line between two runs of one task."""

    x: float
    """Where the line leaves the earlier bar: at its end, or at the later bar's start if they overlap."""
    row: int
    to: RunBar


class SlotChart(msgspec.Struct, frozen=True, kw_only=True):
    """A row for each slot, a bar for each run of the last minute."""

    machines: Sequence[ExecutorLane]
    bars: Sequence[RunBar]
    connectors: Sequence[Connector]
    columns: Mapping[RunCategory, str]
    """Aggregated runs, as one SVG path per outcome."""
    rows: int
    slots: int
    """Total slots of the executors that accept work."""
    running: int
    ended: int


def build_slot_chart(overview: ClusterOverview, user: str, *, admin: bool) -> SlotChart:
    """Build the chart for a user. Only administrators can open other users' tasks."""
    activity = overview.activity
    machines = _layout_lanes(activity, overview.executors)
    bars = [
        _make_bar(run, machines[run.executor].row, activity.now, can_open=admin or run.user == user)
        for run in activity.runs
        if run.executor in machines
    ]

    counts = Counter[RunCategory]()
    for run in _runs_and_sums(activity):
        counts[run.outcome] += run.count

    return SlotChart(
        machines=list(machines.values()),
        bars=sorted(bars, key=lambda bar: _DRAW_ORDER.index(bar.run.outcome)),
        connectors=list(_connectors(bars)),
        columns=_column_paths(activity, machines),
        rows=sum(entry.slots for entry in machines.values()),
        slots=sum(entry.info.slots for entry in overview.executors if accepts_work(entry)),
        running=counts.pop(RunCategory.RUNNING, 0),
        ended=counts.total(),
    )


def utilization_by_executor(
    activity: Activity, executors: Sequence[Executor]
) -> dict[ExecutorName, int]:
    """Return each executor's slot utilization over the last minute, in percent."""
    seconds: defaultdict[ExecutorName, float] = defaultdict(float)
    for run in _runs_and_sums(activity):
        outside_window = max(0.0, activity.now - ACTIVITY_WINDOW_SECONDS - run.begin)
        seconds[run.executor] += max(0.0, run.seconds - outside_window)
    return {
        executor.name: min(
            100,
            round(
                100 * seconds[executor.name] / ACTIVITY_WINDOW_SECONDS / max(1, executor.info.slots)
            ),
        )
        for executor in executors
    }


def _runs_and_sums(activity: Activity) -> Sequence[RunInterval | RunAggregate]:
    return [*activity.runs, *activity.aggregates]


def _layout_lanes(
    activity: Activity, executors: Sequence[Executor]
) -> dict[ExecutorName, ExecutorLane]:
    """Assign rows to the executors that accept work or ran something."""
    used_slots = {entry.executor: 1 for entry in activity.aggregates}
    for run in activity.runs:
        used_slots[run.executor] = max(used_slots.get(run.executor, 0), run.slot + 1)
    utilization = utilization_by_executor(activity, executors)
    lanes = {}
    row = 0
    for entry in sorted(executors, key=lambda entry: entry.name):
        if entry.name in used_slots or accepts_work(entry):
            slots = max(entry.info.slots, used_slots.get(entry.name, 0))
            lanes[entry.name] = ExecutorLane(
                name=entry.name,
                state=entry.state,
                row=row,
                slots=slots,
                busy=utilization[entry.name],
            )
            row += slots
    return lanes


def _column_paths(
    activity: Activity, machines: Mapping[ExecutorName, ExecutorLane]
) -> dict[RunCategory, str]:
    """Draw aggregated runs as stacked columns whose height is the number of busy slots."""
    paths: defaultdict[RunCategory, list[str]] = defaultdict(list)
    stacked: defaultdict[tuple[ExecutorName, float], float] = defaultdict(float)
    for run_sum in sorted(
        activity.aggregates, key=lambda run_sum: -_DRAW_ORDER.index(run_sum.outcome)
    ):
        machine = machines.get(run_sum.executor)
        length = run_sum.end - run_sum.begin
        if machine is None or length <= 0:
            continue

        free_slots = machine.slots - stacked[run_sum.executor, run_sum.begin]
        height = min(free_slots, max(run_sum.seconds / length, machine.slots / 20))
        stacked[run_sum.executor, run_sum.begin] += height

        left = 100 * (1 - (activity.now - run_sum.begin) / ACTIVITY_WINDOW_SECONDS)
        width = 94 * length / ACTIVITY_WINDOW_SECONDS
        bottom = (
            machine.row
            + machine.slots * (1 - _COLUMN_HEIGHT_FRACTION)
            + free_slots * _COLUMN_HEIGHT_FRACTION
        )
        paths[run_sum.outcome].append(
            f"M{left:.2f} {bottom:.2f}h{width:.2f}v{-height * _COLUMN_HEIGHT_FRACTION:.2f}h{-width:.2f}z"
        )

    return {kind: "".join(parts) for kind, parts in paths.items()}


def _make_bar(run: RunInterval, row: int, now: float, *, can_open: bool) -> RunBar:
    begin = max(0.0, 100 * (1 - (now - run.begin) / ACTIVITY_WINDOW_SECONDS))
    end = min(100.0, 100 * (1 - (now - run.end) / ACTIVITY_WINDOW_SECONDS))
    return RunBar(
        run=run,
        can_open=can_open,
        row=row + run.slot,
        start=round(begin, 2),
        width=round(max(_MIN_BAR_PERCENT, end - begin), 2),
    )


def _connectors(bars: Iterable[RunBar]) -> Iterable[Connector]:
    """Yield lines that connect the runs of each task, in start order."""
    bars_by_task: defaultdict[TaskId, list[RunBar]] = defaultdict(list)
    for bar in bars:
        if bar.run.count == 1:
            bars_by_task[bar.run.task].append(bar)
    for task_bars in bars_by_task.values():
        ordered = sorted(task_bars, key=lambda bar: bar.run.begin)
        for earlier, later in pairwise(ordered):
            x = round(min(earlier.start + earlier.width, later.start), 2)
            yield Connector(x=x, row=earlier.row, to=later)
