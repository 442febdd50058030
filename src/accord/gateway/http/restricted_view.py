"""The judicator as teachers and the people of a course see it: without the machines.

Every view gets it from ``auth.gateway``, so that no page, document or stream can forget to leave something
out.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from accord.core.lifecycle.explain import plainly, unplaced
from accord.core.lifecycle.status import Group, Groups, Page, Query, Summary
from accord.core.model.errors import Forbidden
from accord.core.model.ids import BatchId, ExecutorName, TaskId
from accord.core.scheduling.executor import Executor
from accord.ports.calls import REDACTED, VISIBLE, Channel, RemoteCall, call_of
from accord.ports.judicator import Judicator, News, Results, TaskView
from accord.ports.stub import JudicatorStub

_replace = msgspec.structs.replace


def plain(judicator: Judicator) -> Judicator:
    """Return the judicator without what it tells of the machines. The same holds for its channel."""
    return JudicatorStub(RestrictedChannel(judicator.channel))


class RestrictedChannel(Channel):
    """Enforces the visibility of each call. A REDACTED call without a redactor is refused."""

    def __init__(self, inner: Channel) -> None:
        self._inner = inner

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if call.visibility is VISIBLE:
            return self._inner.send(call, arguments)
        if call.visibility is REDACTED and call in REDACTORS:
            return REDACTORS[call](JudicatorStub(self._inner), *arguments)
        raise Forbidden("This is for administrators only.")


def _get(judicator: Judicator, id_: TaskId, wait: float) -> TaskView:
    return _seen(judicator.get(id_, wait))


def _cancel(judicator: Judicator, id_: TaskId) -> TaskView:
    return _seen(judicator.cancel(id_))


def _follow(judicator: Judicator, id_: TaskId, cursor: str, wait: float) -> News:
    news = judicator.follow(id_, cursor, wait)
    return _replace(news, view=news.view and _seen(news.view))


def _explain(judicator: Judicator, id_: TaskId) -> str:
    view = judicator.get(id_)
    return plainly(view.task, view.status)


def _search(judicator: Judicator, query: Query) -> Page:
    page = judicator.search(query)
    return _replace(page, items=tuple(map(_summary, page.items)))


def _dead(judicator: Judicator, user: str) -> Groups:
    return Groups(all=tuple(map(_group, judicator.dead(user).all)))


def _results(judicator: Judicator, id_: BatchId, cursor: str, limit: int) -> Results:
    results = judicator.results(id_, cursor, limit)
    return _replace(results, lines=tuple(map(_line, results.lines)))


def _executors(judicator: Judicator) -> list[Executor]:
    """Return the executors without their names. Their languages are all that anybody needs."""
    return [
        _replace(executor, info=_replace(executor.info, name=ExecutorName(str(number))))
        for number, executor in enumerate(judicator.executors(), 1)
    ]


REDACTORS: Mapping[RemoteCall, Callable[..., Any]] = {
    call_of(Judicator.get): _get,
    call_of(Judicator.cancel): _cancel,
    call_of(Judicator.follow): _follow,
    call_of(Judicator.explain): _explain,
    call_of(Judicator.search): _search,
    call_of(Judicator.dead): _dead,
    call_of(Judicator.results): _results,
    call_of(Judicator.executors): _executors,
}
"""Each takes the unrestricted judicator and the call's arguments, and returns the redacted result."""


def _seen(view: TaskView) -> TaskView:
    return _replace(view, task=unplaced(view.task))


def _summary(item: Summary) -> Summary:
    return _replace(item, executor=None, why="")


def _group(group: Group) -> Group:
    return _replace(group, latest=_summary(group.latest))


def _line(line: bytes) -> bytes:
    return msgspec.json.encode({**msgspec.json.decode(line), "executor": None})
