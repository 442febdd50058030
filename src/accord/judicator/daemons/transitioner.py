"""The sweep over ``transition_time``: deadlines, back-offs, and what a crash left half-way."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from accord import logs
from accord.core.lifecycle.events import Event, Lost, Tick, Unsendable
from accord.core.lifecycle.transitioner import leaves_at
from accord.core.model.errors import AccordError, NotRegistered
from accord.core.model.ids import ExecutorName, TaskId
from accord.core.model.replica import JudgingState, ReplicaState
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor, ExecutorState, Lease, lost
from accord.core.scheduling.matching import Forecast, Queue, satisfies, waits_since
from accord.judicator.context import Shared
from accord.judicator.daemons.periodic import Uptime
from accord.judicator.state.dependencies import Dependencies

PORTION = 500
"""Due tasks per pass, so that the other jobs of the loop get their turn."""
GRACE_PORTION = 10_000
"""While overdue replicas are left alone they stand at the head of what is due."""
SETTLED = 60.0
"""Seconds after which whatever was under way for a lost executor has ended."""
WAITING = 200
"""Tasks per page when looking for unsendable ones."""
ROUNDS = 10
"""Pages per pass, which bounds its cost however long the queue is."""
GAP = 60.0
"""Seconds between two passes that speak for an outage."""

_log = logs.get("duties")


class Transition:
    """Looks at every task whose time has come, and deletes those that were to be kept until now. After an
    outage replicas get one lease more.
    """

    name = "transition"
    every = 0.0

    def __init__(self, shared: Shared, gap: float, dependencies: Dependencies) -> None:
        self._dependencies = dependencies
        self._store = shared.store
        self._changes = shared.changes
        self._storage = shared.storage
        self._uptime = Uptime(gap)
        self._lease = shared.settings.lease
        self._grace_until: float | None = None

    def run(self, now: float) -> int:
        """Look at a batch of due tasks; how many of them changed."""
        due = self._due(now)
        if not due:
            return 0
        gone = [task for task in due if leaves_at(task) <= now]
        if gone:
            self._storage.release(gone)
            self._store.purge([task.id for task in gone])
        stay = {task.id: task for task in due if leaves_at(task) > now}
        news = self._dependencies.news([*stay.values()])
        events: dict[TaskId, Sequence[Event]] = {i: (*news.get(i, ()), Tick()) for i in stay}
        changed = self._changes.many_of([*stay.values()], events)
        others = (
            c.task is not None and c.task.version != stay[i].version for i, c in changed.items()
        )
        return len(gone) + sum(others)

    def _due(self, now: float) -> list[Task]:
        in_grace = self._grace_until is None or now < self._grace_until
        found = self._store.due(now, GRACE_PORTION if in_grace else PORTION)
        self._grace_until = self._uptime.seen(now) + self._lease
        if now >= self._grace_until:
            return found
        return [task for task in found if not _overdue(task, now)][:PORTION]


def _overdue(task: Task, now: float) -> bool:
    return any(
        r.state is ReplicaState.IN_PROGRESS and (r.report_deadline or now) < now
        for r in task.replicas
    )


class Expire:
    """Declares executors lost, then ends what they held. An outage of the judicators is no silence."""

    name = "expire"
    every = 0.0

    def __init__(self, shared: Shared, gap: float) -> None:
        self._store = shared.store
        self._changes = shared.changes
        self._executors = shared.executors
        self._registrations = shared.registrations
        self._polls = shared.polls
        self._lease = Lease(lease=shared.settings.lease, reconnect=shared.settings.reconnect)
        self._uptime = Uptime(gap)
        self._looked: dict[tuple[ExecutorName, float], tuple[float, float]] = {}
        """By name and last report: when it was first and last seen that a lost one holds nothing."""

    def run(self, now: float) -> int:
        """Expire executors; how many were declared lost or still held something."""
        known = self._executors.refresh()
        up_since = self._uptime.seen(now)
        cut_off = frozenset(self._registrations.cut_off())
        silent = now - self._lease.lease
        suspects = [e for e in known if e.last_report <= silent or e.info.name in cut_off]
        gone = [executor for executor in suspects if self._is_lost(executor, up_since, now)]
        declared = [executor for executor in gone if self._declare(executor)]
        before = [executor for executor in known if executor.state is ExecutorState.LOST]
        return len(declared) + self._empty(before + declared, now)

    def run_cut_off(self, now: float) -> int:
        """End what those held whose connections to this judicator broke; the leader cannot see these."""
        up_since = self._registrations.up_since = self._uptime.seen(now)
        known = [self._executors.get(name) for name in self._registrations.cut_off()]
        gone = [e for e in known if e and self._is_lost(e, up_since, now)]
        return sum(self._declare(executor) for executor in gone)

    def _is_lost(self, executor: Executor, up_since: float, now: float) -> bool:
        if executor.state is ExecutorState.LOST:
            return False
        return lost(self._registrations.contact(executor), self._lease, up_since, now)

    def _declare(self, executor: Executor) -> bool:
        registration = executor.info.registration
        try:
            self._executors.edit(executor.name, lambda there: _lost(there, executor))
        except _StillThere:
            return False
        self._registrations.lose(executor.name, registration)
        self._polls.end(executor.name, NotRegistered(executor=executor.name))
        extra = {"action": "executor_lost", "executor": executor.name, "registration": registration}
        _log.warning("An executor was not heard of any more and is lost", extra=extra)
        return True

    def _empty(self, lost_ones: Sequence[Executor], now: float) -> int:
        """End what these hold that are lost; of how many tasks."""
        found = {}
        former, self._looked = self._looked, {}
        for executor in lost_ones:
            key = (executor.name, executor.last_report)  # another one where it was back meanwhile
            first, last = former.get(key, (now, now))
            if now < first + SETTLED or now >= last + SETTLED:
                if held := self._store.held_by(executor.name):
                    found[executor.name] = held
                    continue
                last = now
            self._looked[key] = first, last
        if not found:
            return 0
        # Looked at again after that: who came back to another judicator meanwhile may hold what it was
        # given there. Its own poll tells what it still has.
        lost_now = {e.name for e in self._executors.refresh() if e.state is ExecutorState.LOST}
        ended = 0
        for name, held in found.items():
            if name in lost_now or self._executors.get(name) is None:
                events = {task.id: (_lost_there(task, name),) for task in held}
                ended += len(self._changes.many_of(held, events))
        return ended


def _lost_there(task: Task, name: ExecutorName) -> Lost:
    """The runs that were seen there, and no later one: it may come back at any moment."""
    numbers = tuple(
        r.number
        for r in task.replicas
        if r.executor == name and r.state is ReplicaState.IN_PROGRESS
    )
    run = task.judging
    judging = run is not None and run.executor == name and run.state is JudgingState.IN_PROGRESS
    return Lost(executor=name, numbers=numbers, judging=judging)


class _StillThere(AccordError):
    """The executor is in another registration by now."""


def _lost(there: Executor | None, seen: Executor) -> Executor:
    if there is None or there.info.registration != seen.info.registration:
        raise _StillThere
    left = there.state is ExecutorState.DRAINING
    return msgspec.structs.replace(there, state=ExecutorState.LOST, left=left)


class FailUnsendable:
    """Fails what has waited for ``Policy.unsendable_after`` without an executor that could run it;
    a judging run for which nobody comes is done without.

    An executor counts as able while it is not lost, and, lost, for that long after its last
    report, or after an outage of the judicators: a task must not fail because the only machine for it
    is being restarted, nor because everything was off over night. Nor while an app is to start one.
    """

    name = "unsendable"
    every = 10.0

    def __init__(self, shared: Shared, forecast: Forecast) -> None:
        self._forecast = forecast
        self._store = shared.store
        self._changes = shared.changes
        self._executors = shared.executors
        self._policy = shared.policy
        self._weakest = shared.settings.weakest_isolation
        self._uptime = Uptime(GAP)

    def run(self, now: float) -> int:
        """Fail a batch of unsendable tasks; how many."""
        before = now - self._policy.unsendable_after
        just_up = self._uptime.seen(now) > before
        orphaned = [*self._store.queues()]
        for read in (
            self._executors.recent,
            self._executors.refresh,
        ):  # one may have come a moment ago
            if orphaned:
                able = [executor for executor in read() if just_up or _counts(executor, before)]
                orphaned = [key for key in orphaned if not self._anyone(able, key)]
        expected = self._forecast({Queue.parse(key).needs for key in orphaned}) if orphaned else {}
        orphaned = [key for key in orphaned if Queue.parse(key).needs not in expected]
        old = self._waiting_since(orphaned, before) if orphaned else []
        changed = self._changes.many_of(old, {task.id: (_event(task),) for task in old})
        return sum(c.task is not None and not c.refused for c in changed.values())

    def _anyone(self, able: list[Executor], key: str) -> bool:
        needs = Queue.parse(key).needs
        return any(satisfies(executor, needs, self._weakest) for executor in able)

    def _waiting_since(self, queues: list[str], before: float) -> list[Task]:
        seen: list[TaskId] = []
        for _ in range(ROUNDS):
            found = self._store.claimable(queues, WAITING, seen)
            old = [task for task in found if waits_since(task) <= before]
            if old or len(found) < WAITING:
                return old
            seen += [task.id for task in found]
        return []


def _event(task: Task) -> Unsendable:
    return Unsendable(judging=task.judging is not None and task.judging.sendable)


def _counts(executor: Executor, before: float) -> bool:
    return executor.state is not ExecutorState.LOST or executor.last_report > before
