"""The remote calls with which administrators list, drain, quarantine, release and forget executors.

A drained or quarantined executor gets no new tasks. Releasing it ends either state. Forgetting
deletes the record of an executor that has stopped reporting.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.ids import ExecutorName, UserName
from accord.core.scheduling.executor import Credit, Drains, Executor, ExecutorState, RemainingWork
from accord.core.scheduling.matching import RequirementClass
from accord.judicator.context import JudicatorContext
from accord.judicator.scheduler.messages import (
    ChangeExecutor,
    ChargeUsage,
    ForgetExecutor,
    RecordTransfers,
)
from accord.ports.judicator import ExecutorAdminCalls, ShareCalls, TransferCalls, TransferProgress
from accord.system import logs

_MAX_LISTED_IDS = 20

_log = logs.get_logger("judicator")
_replace = msgspec.structs.replace


class AppWork(msgspec.Struct, frozen=True, kw_only=True):
    """Something other than a task that an app runs on an executor."""

    executor: ExecutorName
    requirements: RequirementClass
    kind: str
    """What it is, in the singular. Its page on the website is ``/KINDs/ID``."""
    id: str


class ExecutorAdminHandler(ExecutorAdminCalls, ShareCalls, TransferCalls):
    """Manages executors. A drain ends when the executor restarts; a manual quarantine lasts until
    released.
    """

    def __init__(
        self, context: JudicatorContext, list_app_work: Callable[[], Iterable[AppWork]] = tuple
    ) -> None:
        self._list_app_work = list_app_work
        self._store = context.store
        self._loop = context.loop
        self._presence = context.presence

    def executors(self) -> list[Executor]:
        return self._presence.describe(e for e in self._store.executors() if not e.has_left)

    def drains(self) -> Drains:
        draining = [e.name for e in self._store.executors() if e.state is ExecutorState.DRAINING]
        app_work = [*self._list_app_work()] if draining else []
        return Drains({name: self._find_remaining_work(name, app_work) for name in draining})

    def _find_remaining_work(
        self, name: ExecutorName, app_work: Sequence[AppWork]
    ) -> RemainingWork:
        counts: Counter[str] = Counter()
        ids: dict[str, tuple[str, ...]] = {}
        if tasks := self._store.tasks_held_by(name, _MAX_LISTED_IDS):
            # Some may have ended between the two reads.
            counts["task"] = max(len(tasks), self._store.count_held_by(name))
            ids["task"] = tuple(task.id for task in tasks)

        for work in app_work:
            if work.executor == name:
                counts[work.kind] += 1
                ids[work.kind] = (*ids.get(work.kind, ()), work.id)[:_MAX_LISTED_IDS]
        return RemainingWork(counts=dict(counts), ids=ids)

    def charge_usage(self, user: UserName, slot_seconds: float) -> None:
        self._loop.post(ChargeUsage(user, slot_seconds), may_take_turn=False)

    def record_transfers(self, transfers: Sequence[TransferProgress]) -> None:
        self._loop.post(RecordTransfers(transfers), may_take_turn=False)

    def credit(self) -> Credit:
        return self._store.credit()

    def drain_executor(self, name: ExecutorName) -> Executor:
        return self._change_state(name, "drain", _drain)

    def quarantine_executor(self, name: ExecutorName) -> Executor:
        return self._change_state(name, "quarantine", _quarantine)

    def release_executor(self, name: ExecutorName) -> Executor:
        return self._change_state(name, "release", _release)

    def _change_state(
        self, name: ExecutorName, action: str, change: Callable[[Executor], Executor]
    ) -> Executor:
        updated = self._loop.call(
            ChangeExecutor(name, change, ends_restrictions=action == "release")
        )
        _log.info(
            "An administrator changed the state of an executor",
            extra={"action": action, "executor": name},
        )
        return self._presence.describe([updated])[0]

    def resume(self, name: ExecutorName) -> None:
        """Undo a drain. Unlike a release, this keeps the executor's record of failures."""
        self._loop.call(ChangeExecutor(name, _resume))

    def forget_executor(self, name: ExecutorName) -> Executor:
        executor = self._loop.call(ForgetExecutor(name))
        _log.info("An executor was forgotten", extra={"action": "forget", "executor": name})
        return executor


def _drain(executor: Executor) -> Executor:
    if executor.state in (ExecutorState.LOST, ExecutorState.QUARANTINED):
        raise _invalid_action_error(executor, "drained: it gets no work anyway")
    return _with_state(executor, ExecutorState.DRAINING)


def _resume(executor: Executor) -> Executor:
    return (
        _with_state(executor, ExecutorState.ONLINE)
        if executor.state is ExecutorState.DRAINING
        else executor
    )


def _quarantine(executor: Executor) -> Executor:
    state = executor.state if executor.state is ExecutorState.LOST else ExecutorState.QUARANTINED
    return _with_state(executor, state, held=True)


def _release(executor: Executor) -> Executor:
    if executor.state is ExecutorState.LOST:
        if not executor.manually_quarantined and not executor.is_drained:
            raise _invalid_action_error(executor, "released: it gets work once it comes back")
        return _replace(executor, manually_quarantined=False, departed=False, died_draining=False)
    return _with_state(executor, ExecutorState.ONLINE)


def _with_state(executor: Executor, state: ExecutorState, *, held: bool = False) -> Executor:
    if (executor.state, executor.manually_quarantined) == (state, held):
        return executor
    return _replace(executor, state=state, manually_quarantined=held)


def _invalid_action_error(executor: Executor, detail: str) -> Invalid:
    return Invalid(f"{executor.name} is {executor.state} and cannot be {detail}.", field="action")
