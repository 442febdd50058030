"""The remote calls with which administrators list, drain, quarantine, release and forget executors.

A drained or quarantined executor gets no new tasks. Releasing it ends either state. Forgetting
deletes the record of an executor that has stopped reporting.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from accord import logs
from accord.core.lifecycle.events import Lost
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import ExecutorName
from accord.core.scheduling.executor import Credit, Executor, ExecutorState
from accord.judicator.context import JudicatorContext
from accord.ports.judicator import ExecutorAdminCalls

_log = logs.get_logger("judicator")
_replace = msgspec.structs.replace


class ExecutorAdminHandler(ExecutorAdminCalls):
    """Manages executors. A drain ends when the executor restarts; a manual quarantine lasts until
    released.
    """

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._task_updater = context.task_updater
        self._executors = context.executors
        self._sessions = context.sessions
        self._polls = context.polls
        self._reputation = context.reputation

    def executors(self) -> list[Executor]:
        now = self._store.now()
        return [
            self._with_live_state(executor, now)
            for executor in self._store.executors()
            if not executor.departed
        ]

    def _with_live_state(self, executor: Executor, now: float) -> Executor:
        return _replace(
            executor,
            last_report=self._sessions.last_report(executor),
            reputations=self._reputation.reputations(executor, now),
        )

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
        _, updated = self._executors.update(
            name, lambda stored: change(_require_executor(stored, name))
        )
        if action == "release":
            self._reputation.release(name)
        _log.info(
            "An administrator changed the state of an executor",
            extra={"action": action, "executor": name},
        )
        self._polls.request_reconcile((name,))  # a released executor may get work at once
        return self._with_live_state(updated, self._store.now())

    def resume(self, name: ExecutorName) -> None:
        """Undo a drain. Unlike a release, this keeps the executor's record of failures."""
        self._executors.update(name, lambda stored: _resume(_require_executor(stored, name)))
        self._polls.request_reconcile((name,))

    def forget_executor(self, name: ExecutorName) -> Executor:
        self._executors.refresh()
        executor = _require_executor(self._executors.get(name), name)
        if executor.state is not ExecutorState.LOST:
            raise _invalid_action_error(
                executor, "forgotten. Only lost executors can be forgotten. Stop it first"
            )
        held_tasks = self._store.tasks_held_by(name)
        self._task_updater.apply_events_to(
            held_tasks, {task.id: (Lost(executor=name),) for task in held_tasks}
        )
        self._executors.forget(name)
        self._reputation.forget(name)
        _log.info("An executor was forgotten", extra={"action": "forget", "executor": name})
        return self._with_live_state(executor, self._store.now())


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
        if not executor.manually_quarantined:
            raise _invalid_action_error(executor, "released: it gets work once it comes back")
        return _with_state(executor, ExecutorState.LOST)
    return _with_state(executor, ExecutorState.ONLINE)


def _with_state(executor: Executor, state: ExecutorState, *, held: bool = False) -> Executor:
    if (executor.state, executor.manually_quarantined) == (state, held):
        return executor
    return _replace(executor, state=state, manually_quarantined=held)


def _require_executor(executor: Executor | None, name: ExecutorName) -> Executor:
    if executor is None:
        raise NotFound(f"There is no executor {name}.", executor=name)
    return executor


def _invalid_action_error(executor: Executor, detail: str) -> Invalid:
    return Invalid(f"{executor.name} is {executor.state} and cannot be {detail}.", field="action")
