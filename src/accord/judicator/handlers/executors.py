"""The executors as administrators see them, and what they do with one."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from accord import logs
from accord.core.lifecycle.events import Lost
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import ExecutorName
from accord.core.scheduling.executor import Credit, Executor, ExecutorState
from accord.judicator.context import Shared
from accord.ports.judicator import ExecutorAdminCalls

_log = logs.get("judicator")
_replace = msgspec.structs.replace


class ExecutorControl(ExecutorAdminCalls):
    """A drained executor works again when it starts. A person's quarantine holds until it is released."""

    def __init__(self, shared: Shared) -> None:
        self._store = shared.store
        self._changes = shared.changes
        self._executors = shared.executors
        self._registrations = shared.registrations
        self._polls = shared.polls
        self._reputation = shared.reputation

    def executors(self) -> list[Executor]:
        now = self._store.now()
        return [self._listed(one, now) for one in self._store.executors() if not one.left]

    def _listed(self, executor: Executor, now: float) -> Executor:
        return _replace(
            executor,
            last_report=self._registrations.last_report(executor),
            standings=self._reputation.standings(executor, now),
        )

    def credit(self) -> Credit:
        return self._store.credit()

    def steer(self, name: ExecutorName, verb: str) -> Executor:
        return self._listed(self._steered(name, verb), self._store.now())

    def _steered(self, name: ExecutorName, verb: str) -> Executor:
        if verb == "forget":
            return self._forget(name)
        change = _VERBS.get(verb)
        if change is None:
            known = ", ".join([*_VERBS, "forget"])
            raise Invalid(f"There is no action {verb!r}. There are: {known}.", field="verb")
        _, after = self._executors.edit(name, lambda there: change(_known(there, name)))
        if verb == "release":
            self._reputation.release(name)
        _log.info("An executor was steered", extra={"action": verb, "executor": name})
        self._polls.look((name,))  # a released one may have work at once
        return after

    def resume(self, name: ExecutorName) -> None:
        """Send work again to one that was drained. What it failed at is not forgotten."""
        self._executors.edit(name, lambda there: _resumed(_known(there, name)))
        self._polls.look((name,))

    def _forget(self, name: ExecutorName) -> Executor:
        self._executors.refresh()
        there = _known(self._executors.get(name), name)
        if there.state is not ExecutorState.LOST:
            raise _cannot(there, "forgotten. Only lost executors can be forgotten. Stop it first")
        held = self._store.held_by(name)
        self._changes.many_of(held, {task.id: (Lost(executor=name),) for task in held})
        self._executors.forget(name)
        self._reputation.forget(name)
        _log.info("An executor was forgotten", extra={"action": "forget", "executor": name})
        return there


def _drain(there: Executor) -> Executor:
    if there.state in (ExecutorState.LOST, ExecutorState.QUARANTINED):
        raise _cannot(there, "drained: it gets no work anyway")
    return _with(there, ExecutorState.DRAINING)


def _resumed(there: Executor) -> Executor:
    return _with(there, ExecutorState.ONLINE) if there.state is ExecutorState.DRAINING else there


def _quarantine(there: Executor) -> Executor:
    state = there.state if there.state is ExecutorState.LOST else ExecutorState.QUARANTINED
    return _with(there, state, held=True)


def _release(there: Executor) -> Executor:
    if there.state is ExecutorState.LOST:
        if not there.held:
            raise _cannot(there, "released: it gets work once it comes back")
        return _with(there, ExecutorState.LOST)
    return _with(there, ExecutorState.ONLINE)


_VERBS: dict[str, Callable[[Executor], Executor]] = {
    "drain": _drain,
    "quarantine": _quarantine,
    "release": _release,
}


def _with(there: Executor, state: ExecutorState, *, held: bool = False) -> Executor:
    if (there.state, there.held) == (state, held):
        return there
    return _replace(there, state=state, held=held)


def _known(there: Executor | None, name: ExecutorName) -> Executor:
    if there is None:
        raise NotFound(f"There is no executor {name}.", executor=name)
    return there


def _cannot(there: Executor, what: str) -> Invalid:
    return Invalid(f"{there.name} is {there.state} and cannot be {what}.", field="verb")
