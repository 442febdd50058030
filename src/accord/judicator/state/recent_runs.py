"""The runs of the last minute, as this judicator saw them. Short ones are told together, so that a thousand a
second make a few bars on a page.
"""

from __future__ import annotations

import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from operator import attrgetter

import msgspec

from accord.core.model.ids import ExecutorName
from accord.core.model.replica import Outcome, Replica, ReplicaState
from accord.core.model.result import Verdict
from accord.core.model.task import Task
from accord.core.scheduling.activity import WINDOW, Activity, Ended, Run, summed
from accord.core.scheduling.executor import Executor
from accord.judicator.state.executor_sessions import Key
from accord.ports.store import TaskStore

replace = msgspec.structs.replace
_END = attrgetter("end")

SHORT = 0.5
"""Seconds. Shorter runs that follow each other in a slot are told together."""
_LONGEST = 3.0
"""Seconds of a bar of short runs. All of them count until its end has left the minute."""
_BARS = 1200
"""Bars that are told. If there are more, only the latest faults are, beside sums."""
_FAULTS = 200
_CHECKED = 5.0
"""Seconds after which the store is asked whether a run goes on."""
_MOST = 240
"""Bars of one slot that are kept."""


class _Slot:
    """The runs of a slot, by how they ended. Short ones that ended alike are one bar."""

    def __init__(self, number: int) -> None:
        self.end = 0.0
        self._number = number
        self._runs: dict[Ended, deque[Run]] = {}

    def add(self, run: Run) -> None:
        runs = self._runs.setdefault(run.kind, deque(maxlen=_MOST))
        last = runs[-1] if runs else None
        together = last is not None and run.end - run.begin < SHORT
        if (
            last
            and together
            and run.begin - last.end < SHORT
            and last.end - last.begin < min(_LONGEST, SHORT * last.number)
        ):
            runs[-1] = replace(
                last, end=run.end, number=last.number + 1, seconds=last.seconds + run.seconds
            )
        else:
            runs.append(replace(run, slot=self._number))
        self.end = run.end
        while runs[0].end < run.end - WINDOW:
            runs.popleft()

    def all(self) -> list[Run]:
        return [run for runs in self._runs.values() for run in runs]


class RecentRuns:
    """Learns of each change of a task, and passes it on to ``then``."""

    def __init__(
        self,
        executors: Callable[[ExecutorName], Executor | None],
        then: Callable[[Task, Task, float], None],
    ) -> None:
        self._executors = executors
        self._then = then
        self._lock = threading.Lock()
        self._checked = 0.0
        self._open: dict[Key, Run] = {}
        self._slots: dict[ExecutorName, list[_Slot]] = {}

    def learn(self, before: Task, after: Task, now: float) -> None:
        if after.replicas is not before.replicas:
            for was, replica in zip(before.replicas, after.replicas, strict=False):
                if _goes_on(was) != _goes_on(replica) and replica.executor is not None:
                    self._note(after, replica, now)
        self._then(before, after, now)

    def _note(self, task: Task, replica: Replica, now: float) -> None:
        running = _goes_on(replica)
        seconds = 0.0 if running else _seconds(replica, now)
        run = Run(
            executor=replica.executor or ExecutorName(""),
            begin=now - seconds,
            seconds=seconds,
            end=now,
            kind=_kind(replica),
            task=task.id,
            user=task.user,
        )
        key = (task.id, replica.number)
        with self._lock:
            if running:
                self._open[key] = run
            else:
                self._open.pop(key, None)
                self._add(run)

    def check(self, store: TaskStore, now: float) -> None:
        """Forget runs whose ends another judicator saw. The store is asked only every few seconds."""
        with self._lock:
            if now - self._checked < _CHECKED:
                return
            self._checked = now
            old = [key for key, run in self._open.items() if now - run.begin > _CHECKED][:_BARS]
        tasks = store.get(list({id_ for id_, _ in old})).values() if old else ()
        going = {(t.id, r.number) for t in tasks for r in t.replicas if _goes_on(r)}
        with self._lock:
            for key in set(old) - going:
                self._open.pop(key, None)

    def _add(self, run: Run) -> None:
        """Put a run that ended into the slot that became free last before it began."""
        slots = self._slots.setdefault(run.executor, [])
        free = max([slot for slot in slots if slot.end <= run.begin], key=_END, default=None)
        if free is None and len(slots) < self._number(run.executor):
            free = _Slot(len(slots))
            slots.append(free)
        # Without a free one, the clocks of two machines differ a little.
        (free or min(slots, key=_END)).add(run)

    def _number(self, name: ExecutorName) -> int:
        executor = self._executors(name)
        return executor.info.slots if executor else 1

    def read(self, now: float) -> Activity:
        """Return the runs of the last minute, and those that go on."""
        with self._lock:
            ended = [run for slots in self._slots.values() for slot in slots for run in slot.all()]
            going = list(self._open.values())
        recent = [run for run in ended if run.end > now - WINDOW]
        if len(recent) < len(ended) // 2:
            self._forget(now)
        if len(recent) <= _BARS:
            return Activity(now=now, runs=(*recent, *self._going(going, recent, now)))
        faults = sorted((run for run in recent if run.kind is Ended.FAULT), key=_END)
        others = [run for run in recent if run.kind is not Ended.FAULT] + faults[:-_FAULTS]
        runs = (*faults[-_FAULTS:], *self._going(going, [], now))
        return Activity(now=now, runs=runs, sums=summed(others, now))

    def _going(self, runs: list[Run], ended: list[Run], now: float) -> Iterator[Run]:
        """Yield the runs that go on, the oldest in the slot that is free for longest. They are as many as
        there are slots, since others wait at their executor.
        """
        ends: defaultdict[ExecutorName, dict[int, float]] = defaultdict(dict)
        for run in sorted(ended, key=_END):
            ends[run.executor][run.slot] = run.end
        held: defaultdict[ExecutorName, list[Run]] = defaultdict(list)
        for run in runs:
            held[run.executor].append(run)
        for name, own in held.items():
            slots = range(min(self._number(name), len(own) + len(ends[name])))
            free = sorted((ends[name].get(slot, 0.0), slot) for slot in slots)
            for run, (_, slot) in zip(own, free, strict=False):
                yield replace(run, slot=slot, end=now, seconds=now - run.begin)

    def _forget(self, now: float) -> None:
        with self._lock:
            self._slots = {
                name: slots
                for name, slots in self._slots.items()
                if any(slot.end > now - WINDOW for slot in slots)
            }


_KINDS: Mapping[Outcome | None, Ended] = {
    None: Ended.RUNNING,
    Outcome.ABORTED: Ended.CANCELLED,
    Outcome.DIDNT_NEED: Ended.CANCELLED,
}


def _goes_on(replica: Replica) -> bool:
    return replica.state is ReplicaState.IN_PROGRESS


def _kind(replica: Replica) -> Ended:
    if replica.result is not None:
        return Ended.SUCCESS if replica.result.verdict is Verdict.OK else Ended.FAILED
    return _KINDS.get(replica.outcome, Ended.FAULT)


def _seconds(replica: Replica, now: float) -> float:
    """Return how long it ran. One that waited at its executor was sent long before."""
    result = replica.result
    if result is None:
        return now - (replica.sent_time or now)
    steps = (step for step in (result.compile, result.execute) if step and not step.cached)
    return result.fetch_time + sum(step.wall_time for step in steps)
