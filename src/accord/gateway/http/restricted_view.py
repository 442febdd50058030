"""Hides the cluster's machines from teachers and course members.

This module wraps the client of the judicator and removes executors' names and other details from its
responses. Views get the wrapped client from ``auth.current_services``, so no page, response or stream can
forget to redact.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from accord.core.lifecycle.explain import explain_for_student, redact_executors
from accord.core.lifecycle.status import (
    DeadLetterGroup,
    DeadLetterGroups,
    TaskPage,
    TaskQuery,
    TaskSummary,
)
from accord.core.model.errors import Forbidden
from accord.core.model.ids import BatchId, ExecutorName, TaskId
from accord.core.model.task import NewTask
from accord.core.scheduling.executor import Executor
from accord.ports.calls import REDACTED, VISIBLE, Channel, RemoteCall, remote_call_of
from accord.ports.judicator import Judicator, ResultsPage, TaskUpdates, TaskView
from accord.ports.stub import JudicatorStub

_replace = msgspec.structs.replace


def restrict_judicator(judicator: Judicator) -> Judicator:
    """Wrap a judicator client so that no call reveals machines, even one sent directly over its
    connection.
    """
    return JudicatorStub.for_channel(RestrictedChannel(judicator.channel))


class RestrictedChannel(Channel):
    """Passes on, redacts or refuses each judicator call, according to the call's declared ``visibility``.

    A call that must be redacted but has no entry in ``REDACTORS`` is refused.
    """

    def __init__(self, inner: Channel) -> None:
        self._inner = inner

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if call.visibility is VISIBLE:
            return self._inner.send(call, arguments)
        if call.visibility is REDACTED and call in REDACTORS:
            return REDACTORS[call](JudicatorStub.for_channel(self._inner), *arguments)
        raise Forbidden("This is for administrators only.")


def _get(judicator: Judicator, task_id: TaskId, wait: float) -> TaskView:
    return _redact_view(judicator.get(task_id, wait))


def _submit(judicator: Judicator, new_task: NewTask, wait: float) -> TaskView:
    return _redact_view(judicator.submit(new_task, wait))


def _cancel(judicator: Judicator, task_id: TaskId, actor: str) -> TaskView:
    return _redact_view(judicator.cancel(task_id, actor))


def _follow(judicator: Judicator, task_id: TaskId, cursor: str, wait: float) -> TaskUpdates:
    updates = judicator.follow(task_id, cursor, wait)
    return _replace(updates, view=updates.view and _redact_view(updates.view))


def _explain(judicator: Judicator, task_id: TaskId) -> str:
    view = judicator.get(task_id)
    return view.unschedulable or explain_for_student(view.task, view.status)


def _search(judicator: Judicator, query: TaskQuery) -> TaskPage:
    page = judicator.search(query)
    return _replace(page, items=tuple(map(_redact_summary, page.items)))


def _dead_letters(judicator: Judicator, user: str) -> DeadLetterGroups:
    return DeadLetterGroups(groups=tuple(map(_redact_group, judicator.dead_letters(user).groups)))


def _all_dead_letters(judicator: Judicator) -> DeadLetterGroups:
    return DeadLetterGroups(groups=tuple(map(_redact_group, judicator.all_dead_letters().groups)))


def _results(judicator: Judicator, batch_id: BatchId, cursor: str, limit: int) -> ResultsPage:
    results = judicator.results(batch_id, cursor, limit)
    return _replace(results, lines=tuple(map(_redact_result_line, results.lines)))


def _finished_results(
    judicator: Judicator, batch_id: BatchId, indexes: Sequence[int], wait: float
) -> ResultsPage:
    results = judicator.finished_results(batch_id, indexes, wait)
    return _replace(results, lines=tuple(map(_redact_result_line, results.lines)))


def _executors(judicator: Judicator) -> list[Executor]:
    """Return the executors with numbers instead of names. Callers need only their languages."""
    return [
        _replace(executor, info=_replace(executor.info, name=ExecutorName(str(number))))
        for number, executor in enumerate(judicator.executors(), 1)
    ]


REDACTORS: Mapping[RemoteCall, Callable[..., Any]] = {
    remote_call_of(Judicator.get): _get,
    remote_call_of(Judicator.submit): _submit,
    remote_call_of(Judicator.cancel): _cancel,
    remote_call_of(Judicator.follow): _follow,
    remote_call_of(Judicator.explain): _explain,
    remote_call_of(Judicator.search): _search,
    remote_call_of(Judicator.dead_letters): _dead_letters,
    remote_call_of(Judicator.all_dead_letters): _all_dead_letters,
    remote_call_of(Judicator.results): _results,
    remote_call_of(Judicator.finished_results): _finished_results,
    remote_call_of(Judicator.executors): _executors,
}
"""The function that redacts each remote call. Each takes the unrestricted judicator and the call's
arguments, and returns the redacted result.
"""


def _redact_view(view: TaskView) -> TaskView:
    return _replace(view, task=redact_executors(view.task))


def _redact_summary(summary: TaskSummary) -> TaskSummary:
    return _replace(summary, executor=None, failure_message="")


def _redact_group(group: DeadLetterGroup) -> DeadLetterGroup:
    return _replace(group, latest=_redact_summary(group.latest))


def _redact_result_line(line: bytes) -> bytes:
    return msgspec.json.encode({**msgspec.json.decode(line), "executor": None})
