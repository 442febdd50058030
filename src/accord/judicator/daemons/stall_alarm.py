"""The alarm for what must not be: an executor is idle for a minute while work that it could do waits.

Then its polls hang, its spool is full, or a wake-up was lost. What is found is written beside the executor.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from operator import itemgetter
from typing import NamedTuple

import msgspec

from accord import logs
from accord.core.model.errors import NotFound
from accord.core.model.ids import ExecutorName
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import (
    Queue,
    RequirementClass,
    accepts_work,
    pending_since,
    satisfies,
)
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.periodic import UptimeTracker
from accord.judicator.scheduler.claims import ClaimQuotas

PATIENCE = 60.0
"""Seconds for which work must have waited, and its executor been idle."""
LOOKS = 4
"""The least number of times that it was seen idle. Each is idle for a moment between two short programs."""
CLASSES = 20
"""Requirement classes that are looked at in one pass, those whose tasks are the oldest."""
ASKED = 50
"""Executors of which one pass asks what they hold: first those that were idle before."""

_log = logs.get_logger("jobs")


class _Idle(NamedTuple):
    """Since when an executor has been seen idle, and how often."""

    since: float
    looks: int


class Stalls:
    """See the module's docstring."""

    name = "stalls"
    interval_seconds = 15.0

    def __init__(self, shared: JudicatorContext) -> None:
        self._store = shared.store
        self._executors = shared.executors
        self._reputation = shared.reputation
        self._storage = shared.storage
        self._weakest = shared.settings.min_isolation
        self._idle: dict[ExecutorName, _Idle] = {}
        self._asked: dict[ExecutorName, float] = {}
        """The time when each was last asked."""
        self._uptime = UptimeTracker(PATIENCE)

    def run(self, now: float) -> int:
        """One pass. Never more to do at once."""
        if (
            self._uptime.record_pass(now) == now
        ):  # another has led meanwhile, and what was seen is old
            self._idle, self._asked = {}, {}
        known = self._executors.all()
        online = [executor for executor in known if accepts_work(executor)]
        waiting = self._waiting(online, now)
        able = {e.name: e for e in online if self._fits(e, waiting)}
        self._idle = {name: idle for name, idle in self._idle.items() if name in able}
        self._asked = {name: at for name, at in self._asked.items() if name in able}
        for executor in sorted(able.values(), key=self._turn)[:ASKED]:
            self._look(executor, waiting, now)
        for executor in known:
            stalled = executor.name in able and self._is_stalled(executor, now)
            if stalled != bool(executor.stalled_since):
                self._note(executor, now if stalled else 0.0)
        return 0

    def _waiting(
        self, online: Sequence[Executor], now: float
    ) -> list[tuple[RequirementClass, Task]]:
        """The next task of each class that anybody could do, where it has waited for long."""
        classes: dict[RequirementClass, str] = {}
        queues = self._storage.filter_sendable(self._store.queues())
        for key, _ in sorted(queues.items(), key=itemgetter(1)):
            classes.setdefault(Queue.parse(key).needs, key)  # each user has queues of their own
        able = (
            (needs, key)
            for needs, key in classes.items()
            if any(satisfies(executor, needs, self._weakest) for executor in online)
        )
        return [
            (needs, task)
            for needs, key in islice(able, CLASSES)
            for task in self._store.claimable_tasks([key], 1)
            if pending_since(task) <= now - PATIENCE
        ]

    def _fits(self, executor: Executor, waiting: Sequence[tuple[RequirementClass, Task]]) -> bool:
        return any(satisfies(executor, needs, self._weakest) for needs, _ in waiting)

    def _turn(self, executor: Executor) -> tuple[bool, float]:
        suspect = executor.name in self._idle or executor.stalled_since > 0
        return not suspect, self._asked.get(executor.name, 0.0)

    def _look(
        self, executor: Executor, waiting: Sequence[tuple[RequirementClass, Task]], now: float
    ) -> None:
        name = executor.name
        self._asked[name] = now
        if self._store.tasks_held_by(name) or not self._may_have(executor, waiting, now):
            self._idle.pop(name, None)
            return
        since, looks = self._idle.get(name, _Idle(now, 0))
        self._idle[name] = _Idle(since, looks + 1)

    def _may_have(
        self, executor: Executor, waiting: Sequence[tuple[RequirementClass, Task]], now: float
    ) -> bool:
        """Return whether it may take one of them. An executor in quarantine has not stalled."""
        slots = executor.info.slots
        quotas = ClaimQuotas(self._store, self._reputation, executor, slots, now)
        return any(
            satisfies(executor, needs, self._weakest) and quotas.for_task(task).remaining > 0
            for needs, task in waiting
        )

    def _is_stalled(self, executor: Executor, now: float) -> bool:
        """An alarm of a former leader stays until the executor works again."""
        idle = self._idle.get(executor.name)
        if idle is None:
            return executor.stalled_since > 0 and executor.name not in self._asked
        return executor.stalled_since > 0 or (idle.looks >= LOOKS and now - idle.since >= PATIENCE)

    def _note(self, executor: Executor, since: float) -> None:
        def change(there: Executor | None) -> Executor:
            if there is None:
                raise NotFound(f"There is no executor {executor.name}.")
            return msgspec.structs.replace(there, stalled_since=since)

        try:
            self._executors.update(executor.name, change)
        except NotFound:  # it was forgotten meanwhile
            return
        if since:
            extra = {"action": "executor_stalled", "executor": executor.name}
            _log.warning("An executor is idle while work that it could do waits", extra=extra)
