"""The dependency graph shown on task and batch pages."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

import msgspec
from flask import url_for

from accord.core.lifecycle.batch import BatchView
from accord.core.lifecycle.status import summary_of
from accord.core.model.errors import NotFound
from accord.core.model.ids import TaskId, batch_task_id
from accord.core.model.spec import Dependency
from accord.gateway.api import batches, tasks
from accord.gateway.http.auth import current_services

MAX_NODES = 30
MAX_DEPTH = 8


class DependencyNode(msgspec.Struct, frozen=True, kw_only=True):
    """A task or batch that another depends on, with its own dependencies."""

    kind: str
    name: str
    status: str
    href: str
    dependencies: list[DependencyNode]


def build_graph(after: Sequence[Dependency]) -> list[DependencyNode]:
    """Return the dependency graph, truncated to ``MAX_NODES`` and ``MAX_DEPTH``."""
    # One iterator is shared by the whole traversal, so it limits the total number of nodes.
    budget = iter(range(MAX_NODES))
    return list(_build_nodes(after, budget, MAX_DEPTH))


def build_batch_graph(view: BatchView) -> list[DependencyNode]:
    """Return the dependency graph of a batch's template, or of its first task."""
    return build_graph(_batch_dependencies(view))


def _batch_dependencies(view: BatchView) -> Sequence[Dependency]:
    if view.batch.template is not None:
        return view.batch.template.spec.after
    first = batch_task_id(view.batch.id, 0)
    with suppress(NotFound):
        return current_services().judicator.get(first).task.spec.after if view.batch.total else ()
    return ()


def _build_nodes(
    after: Sequence[Dependency], budget: Iterator[int], depth: int
) -> Iterator[DependencyNode]:
    if not depth:
        return
    for dependency, _ in zip(after, budget, strict=False):
        with suppress(NotFound):  # the task was deleted
            yield _build_node(TaskId(dependency.id), budget, depth - 1)


def _build_node(node_id: TaskId, budget: Iterator[int], depth: int) -> DependencyNode:
    try:
        view = batches.get_batch(node_id)
    except NotFound:
        task = tasks.get_task(node_id)
        return DependencyNode(
            kind="task",
            name=task.task.name or node_id,
            status=summary_of(task.task, task.phases).display_status,
            href=url_for("web.task", task_id=node_id),
            dependencies=list(_build_nodes(task.task.spec.after, budget, depth)),
        )
    return DependencyNode(
        kind="batch",
        name=view.batch.name or node_id,
        status=view.status,
        href=url_for("web.batches.show", batch_id=node_id),
        dependencies=list(_build_nodes(_batch_dependencies(view), budget, depth)),
    )
