"""The judicator as teachers and the people of a course see it: without the machines.

Every view gets it from ``auth.gateway``, so that no page, document or stream can forget to leave something
out.
"""

from __future__ import annotations

import itertools
from typing import Any, cast

import msgspec

from accord.core.lifecycle.explain import plainly, unplaced
from accord.core.lifecycle.status import Group, Groups, Page, Query, Summary
from accord.core.model.errors import Forbidden
from accord.core.model.ids import ExecutorName
from accord.ports.judicator import Judicator, News, Results, TaskView

_replace = msgspec.structs.replace
_HIDDEN = frozenset(
    {
        "activity",
        "backlog",
        "certificate",
        "credit",
        "figures",
        "fix_pool",
        "judicators",
        "pools",
        "servers",
        "steer",
    }
)
"""Calls that only tell of the machines."""


class PlainJudicator:
    """Asks ``judicator``, and leaves out which machine did what."""

    def __init__(self, judicator: Judicator) -> None:
        self._judicator = judicator

    def __getattr__(self, name: str) -> Any:
        if name in _HIDDEN:
            raise Forbidden("This is for administrators only.")
        return getattr(self._judicator, name)

    def get(self, *arguments: Any) -> TaskView:
        return _seen(self._judicator.get(*arguments))

    def cancel(self, *arguments: Any) -> TaskView:
        return _seen(self._judicator.cancel(*arguments))

    def follow(self, *arguments: Any) -> News:
        news = self._judicator.follow(*arguments)
        return _replace(news, view=news.view and _seen(news.view))

    def explain(self, *arguments: Any) -> str:
        view = self._judicator.get(*arguments)
        return plainly(view.task, view.status)

    def search(self, query: Query) -> Page:
        page = self._judicator.search(query)
        return _replace(page, items=tuple(map(_summary, page.items)))

    def dead(self, user: str) -> Groups:
        found = self._judicator.dead(user).all
        return Groups(all=tuple(_group(group) for group in found))

    def results(self, *arguments: Any) -> Results:
        found = self._judicator.results(*arguments)
        return _replace(found, lines=tuple(map(_line, found.lines)))

    def executors(self) -> list[Any]:
        """Return the executors without their names. Their languages are all that anybody needs."""
        found = self._judicator.executors()
        names = (ExecutorName(str(number)) for number in itertools.count(1))
        return [_replace(one, info=_replace(one.info, name=next(names))) for one in found]


def plain(judicator: Judicator) -> Judicator:
    """Return the judicator without what it tells of the machines."""
    return cast(Judicator, PlainJudicator(judicator))


def _seen(view: TaskView) -> TaskView:
    return _replace(view, task=unplaced(view.task))


def _summary(item: Summary) -> Summary:
    return _replace(item, executor=None, why="")


def _group(group: Group) -> Group:
    return _replace(group, latest=_summary(group.latest))


def _line(line: bytes) -> bytes:
    return msgspec.json.encode({**msgspec.json.decode(line), "executor": None})
