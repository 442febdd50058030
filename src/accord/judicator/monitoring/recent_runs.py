"""The runs of the last minute that this judicator saw, for the website's activity timeline.

Short runs are merged, so that a thousand runs per second become a few bars on the page.

The timeline has one row per slot. It marks the runs that failed because of the infrastructure.
"""

from __future__ import annotations

import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from operator import attrgetter

import msgspec

from accord.core.grading.redaction import has_hidden_cases
from accord.core.model.ids import ExecutorName
from accord.core.model.replica import Outcome, Replica, ReplicaState
from accord.core.model.result import ErrorClass, Verdict
from accord.core.model.task import Task
from accord.core.scheduling.activity import (
    ACTIVITY_WINDOW_SECONDS,
    Activity,
    RunCategory,
    RunInterval,
    aggregate_runs,
)
from accord.core.scheduling.executor import Executor
from accord.judicator.scheduler.messages import ReplicaKey
from accord.ports.store import TaskStore

replace = msgspec.structs.replace
_end_time = attrgetter("end")

SHORT_RUN_SECONDS = 0.5
"""Consecutive runs in a slot that are shorter than this are merged into one bar."""
_MAX_MERGED_BAR_SECONDS = 3.0
"""The longest bar that short runs are merged into. It is short, because all runs of a bar count
until its end leaves the one-minute window.
"""
_MAX_BARS = 1200
"""Beyond this many bars, only the latest faults are returned individually, and the rest as sums."""
_MAX_FAULT_BARS = 200
_PRUNE_INTERVAL_SECONDS = 5.0
"""How often open runs are checked against the store, and the age from which a run is checked."""
_MAX_BARS_PER_SLOT = 240
_MIN_FAULT_STREAK = 3
_CAUSE_BY_FAULT: Mapping[ErrorClass | None, str] = {
    ErrorClass.TOOLCHAIN_FAIL: "a compiler or interpreter is broken, or being changed",
    ErrorClass.INTERNAL_FAIL: "it cannot run programs",
    ErrorClass.RESOURCE_FAIL: "it lacks memory, processes or file descriptors",
}
"""A fixed description of each kind of fault. The failures' own messages are not used, because they
may quote a user's task.
"""


class _SlotHistory:
    """The runs of one slot, by outcome. Consecutive short runs with the same outcome are merged."""

    def __init__(self, number: int) -> None:
        self.end = 0.0
        self._number = number
        self._runs: dict[RunCategory, deque[RunInterval]] = {}

    def add(self, run: RunInterval) -> None:
        runs = self._runs.setdefault(run.outcome, deque(maxlen=_MAX_BARS_PER_SLOT))
        last = runs[-1] if runs else None
        is_short = last is not None and run.end - run.begin < SHORT_RUN_SECONDS
        if (
            last
            and is_short
            and run.begin - last.end < SHORT_RUN_SECONDS
            and last.end - last.begin < min(_MAX_MERGED_BAR_SECONDS, SHORT_RUN_SECONDS * last.count)
        ):
            runs[-1] = replace(
                last, end=run.end, count=last.count + 1, seconds=last.seconds + run.seconds
            )
        else:
            runs.append(replace(run, slot=self._number))
        self.end = run.end
        while runs[0].end < run.end - ACTIVITY_WINDOW_SECONDS:
            runs.popleft()

    def all_runs(self) -> list[RunInterval]:
        return [run for runs in self._runs.values() for run in runs]


class RecentRunTracker:
    """Records runs from each task change.

    ``on_run_ended`` gets the outcome and the time of each run that ends.
    """

    def __init__(
        self,
        get_executor: Callable[[ExecutorName], Executor | None],
        on_run_ended: Callable[[RunCategory, float], None],
    ) -> None:
        self._get_executor = get_executor
        self._on_run_ended = on_run_ended
        self._lock = threading.Lock()
        self._pruned_at = 0.0
        self._open_runs: dict[ReplicaKey, RunInterval] = {}
        self._slots: dict[ExecutorName, list[_SlotHistory]] = {}
        self._fault_streaks: dict[ExecutorName, tuple[int, float, str]] = {}
        """The number of faults since an executor's last verdict, and the time and cause of the latest."""

    def observe_change(self, before: Task, after: Task, now: float) -> None:
        if after.replicas is not before.replicas:
            # Positions can shift, because a replica that was handed back is dropped from the list.
            were_running = {old.number for old in before.replicas if _is_in_progress(old)}
            for replica in after.replicas:
                if (replica.number in were_running) != _is_in_progress(
                    replica
                ) and replica.executor is not None:
                    self._record_run(after, replica, now)

    def _record_run(self, task: Task, replica: Replica, now: float) -> None:
        is_running = _is_in_progress(replica)
        seconds = 0.0 if is_running else _run_seconds(replica, now)
        run = RunInterval(
            executor=replica.executor or ExecutorName(""),
            begin=now - seconds,
            seconds=seconds,
            end=now,
            outcome=_run_kind(task, replica),
            task=task.id,
            user=task.user,
        )

        key = (task.id, replica.number)
        with self._lock:
            if is_running:
                self._open_runs[key] = run
            else:
                self._open_runs.pop(key, None)
                self._place_in_slot(run)
                self._on_run_ended(run.outcome, now)
                if replica.result is not None:
                    self._fault_streaks.pop(run.executor, None)
                elif cause := _CAUSE_BY_FAULT.get(replica.error_class):
                    count = self._fault_streaks.get(run.executor, (0,))[0]
                    self._fault_streaks[run.executor] = count + 1, now, cause

    def find_failing_executors(self, now: float) -> dict[ExecutorName, str]:
        """Return the executors whose last few runs all failed, the latest within a minute, and why."""
        with self._lock:
            self._fault_streaks = streaks = {
                name: streak
                for name, streak in self._fault_streaks.items()
                if now - streak[1] < ACTIVITY_WINDOW_SECONDS
            }
            return {
                name: cause for name, (n, _, cause) in streaks.items() if n >= _MIN_FAULT_STREAK
            }

    def prune_ended(self, store: TaskStore, now: float) -> None:
        """Drop open runs that ended under another leader. Queries the store at most every few seconds."""
        with self._lock:
            if now - self._pruned_at < _PRUNE_INTERVAL_SECONDS:
                return
            self._pruned_at = now
            old_keys = [
                key
                for key, run in self._open_runs.items()
                if now - run.begin > _PRUNE_INTERVAL_SECONDS
            ][:_MAX_BARS]
        tasks = store.get(list({id_ for id_, _ in old_keys})).values() if old_keys else ()
        running_keys = {(t.id, r.number) for t in tasks for r in t.replicas if _is_in_progress(r)}
        with self._lock:
            for key in set(old_keys) - running_keys:
                self._open_runs.pop(key, None)

    def _place_in_slot(self, run: RunInterval) -> None:
        """Put an ended run into the slot that was freed most recently before it began."""
        slots = self._slots.setdefault(run.executor, [])
        free_slot = max(
            [slot for slot in slots if slot.end <= run.begin], key=_end_time, default=None
        )
        if free_slot is None and len(slots) < self._slot_count(run.executor):
            free_slot = _SlotHistory(len(slots))
            slots.append(free_slot)
        # Slight clock skew between machines can leave no slot free.
        (free_slot or min(slots, key=_end_time)).add(run)

    def _slot_count(self, name: ExecutorName) -> int:
        executor = self._get_executor(name)
        return executor.info.slots if executor else 1

    def activity(self, now: float) -> Activity:
        """Return the runs of the last minute, including those in progress."""
        with self._lock:
            ended = [
                run for slots in self._slots.values() for slot in slots for run in slot.all_runs()
            ]
            running = list(self._open_runs.values())
        recent = [run for run in ended if run.end > now - ACTIVITY_WINDOW_SECONDS]
        if len(recent) < len(ended) // 2:
            self._drop_idle_executors(now)
        if len(recent) <= _MAX_BARS:
            return Activity(now=now, runs=(*recent, *self._place_running(running, recent, now)))
        faults = sorted((run for run in recent if run.outcome is RunCategory.FAULT), key=_end_time)
        others = [run for run in recent if run.outcome is not RunCategory.FAULT] + faults[
            :-_MAX_FAULT_BARS
        ]
        runs = (*faults[-_MAX_FAULT_BARS:], *self._place_running(running, [], now))
        return Activity(now=now, runs=runs, aggregates=aggregate_runs(others, now))

    def _place_running(
        self, runs: list[RunInterval], ended: list[RunInterval], now: float
    ) -> Iterator[RunInterval]:
        """Yield the runs in progress, the oldest in the slot that has been free longest.

        At most one run per slot is yielded; the others are still queued on their executor.
        """
        slot_end_times: defaultdict[ExecutorName, dict[int, float]] = defaultdict(dict)
        for run in sorted(ended, key=_end_time):
            slot_end_times[run.executor][run.slot] = run.end
        runs_by_executor: defaultdict[ExecutorName, list[RunInterval]] = defaultdict(list)
        for run in runs:
            runs_by_executor[run.executor].append(run)
        for name, executor_runs in runs_by_executor.items():
            slots = range(
                min(self._slot_count(name), len(executor_runs) + len(slot_end_times[name]))
            )
            free_slots = sorted((slot_end_times[name].get(slot, 0.0), slot) for slot in slots)
            for run, (_, slot) in zip(executor_runs, free_slots, strict=False):
                yield replace(run, slot=slot, end=now, seconds=now - run.begin)

    def _drop_idle_executors(self, now: float) -> None:
        with self._lock:
            self._slots = {
                name: slots
                for name, slots in self._slots.items()
                if any(slot.end > now - ACTIVITY_WINDOW_SECONDS for slot in slots)
            }


_KIND_BY_OUTCOME: Mapping[Outcome | None, RunCategory] = {
    None: RunCategory.RUNNING,
    Outcome.ABORTED: RunCategory.CANCELLED,
    Outcome.DIDNT_NEED: RunCategory.CANCELLED,
}


def _is_in_progress(replica: Replica) -> bool:
    return replica.state is ReplicaState.IN_PROGRESS


def _run_kind(task: Task, replica: Replica) -> RunCategory:
    if replica.result is not None and has_hidden_cases(task):
        return RunCategory.JUDGED
    if replica.result is not None:
        return RunCategory.SUCCESS if replica.result.verdict is Verdict.OK else RunCategory.FAILED
    if replica.error_class is ErrorClass.BAD_INPUT:
        return RunCategory.JUDGED if has_hidden_cases(task) else RunCategory.FAILED
    return _KIND_BY_OUTCOME.get(replica.outcome, RunCategory.FAULT)


def _run_seconds(replica: Replica, now: float) -> float:
    """Return how many seconds a run took.

    The measured times are preferred to the time since sending, because the run may have waited on
    its executor.
    """
    result = replica.result
    if result is None:
        return now - (replica.sent_time or now)
    steps = (step for step in (result.compile, result.execute) if step and not step.cached)
    return result.fetch_time + sum(step.wall_time for step in steps)
