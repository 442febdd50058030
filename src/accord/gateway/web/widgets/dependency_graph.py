"""The graph of what a task or batch waits for, as its page shows it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

import msgspec
from flask import url_for

from accord.core.lifecycle.batch import BatchView
from accord.core.model.errors import NotFound
from accord.core.model.ids import TaskId, member
from accord.core.model.spec import Dependency
from accord.gateway.api import batches, tasks
from accord.gateway.http.auth import gateway

MOST = 30
"""Tasks and batches of one graph."""
DEEPEST = 8


class Before(msgspec.Struct, frozen=True, kw_only=True):
    """A task or batch for which another waits, with those for which it waits itself."""

    kind: str
    name: str
    status: str
    href: str
    before: list[Before]


def before(after: Sequence[Dependency]) -> list[Before]:
    """Return the graph. Of a large one, only the part that is nearest."""
    room = iter(range(MOST))
    return list(_before(after, room, DEEPEST))


def before_batch(view: BatchView) -> list[Before]:
    """Return the graph of a batch: of its template, or of its first task."""
    return before(_after(view))


def _after(view: BatchView) -> Sequence[Dependency]:
    if view.batch.template is not None:
        return view.batch.template.spec.after
    first = member(view.batch.id, 0)
    with suppress(NotFound):
        return gateway().judicator.get(first).task.spec.after if view.batch.total else ()
    return ()


def _before(after: Sequence[Dependency], room: Iterator[int], depth: int) -> Iterator[Before]:
    if not depth:
        return
    for one, _ in zip(after, room, strict=False):
        with suppress(NotFound):  # it was deleted
            yield _found(TaskId(one.id), room, depth - 1)


def _found(id_: TaskId, room: Iterator[int], depth: int) -> Before:
    try:
        view = batches.read(id_)
    except NotFound:
        task = tasks.read(id_)
        return Before(
            kind="task",
            name=task.task.name or id_,
            status=task.status,
            href=url_for("web.task", task_id=id_),
            before=list(_before(task.task.spec.after, room, depth)),
        )
    return Before(
        kind="batch",
        name=view.batch.name or id_,
        status=view.status,
        href=url_for("web.batches.show", batch_id=id_),
        before=list(_before(_after(view), room, depth)),
    )
