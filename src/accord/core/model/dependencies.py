"""Tasks that wait for others: when they begin, when they fail, and what they get.

A task has no replica until all of its dependencies have ended. It notes their ends in its own document, with
the files that they kept, so that it needs nothing of them any more. Dependencies exist before the task does,
and never change, so tasks cannot wait for each other in a circle.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from accord.core.model.ids import ExecutorName
from accord.core.model.result import Content
from accord.core.model.spec import Dependency, Source, Spec
from accord.core.model.task import End, Task

FIRST_LOOK = 2.0
"""Seconds after which a new task looks at its dependencies: one may have ended while it was being stored."""
NEXT_LOOK = 86400.0
"""Seconds between two later looks. Who ends tells those that wait, so nothing depends on them."""
MOST_NAMED = 512 << 10
"""Bytes that the files of all dependencies may take in the document of a task, which is sent in one piece."""
_FILE = 100
"""Bytes that a file takes there beside its name."""
TOO_MANY = "one that kept too many files"
"""The failure of a dependency whose files have no room in the tasks that wait for it."""
TELLS = ExecutorName("after:")
"""The holder (``status.Index.held_by``) of tasks that have ended, and have to tell others of it."""


def waits(task: Task) -> bool:
    """Return whether it waits for a dependency."""
    return bool(task.spec.after) and not task.error_mask and bool(missing(task))


def missing(task: Task) -> list[Dependency]:
    """Return the dependencies that have not ended, as far as the task knows."""
    ended = {end.id for end in task.ended}
    return [one for one in task.spec.after if one.id not in ended]


def broken(task: Task) -> End | None:
    """Return the end of the first dependency without which the task cannot begin, or None."""
    needed = {one.id for one in task.spec.after if one.on == "success"}
    ended = (end for end in task.ended if end.failed)
    return next((end for end in ended if end.id in needed or end.failed == TOO_MANY), None)


def fitting(ended: Iterable[End]) -> tuple[End, ...]:
    """Return the ends as a task can have them: one with too many files has none, and counts as failed."""
    found, room = [], MOST_NAMED
    for end in ended:
        files = end.files.items()
        size = sum(len(p.encode()) + len(c.inline or b"") + _FILE for p, c in files)
        if size > room:
            end = msgspec.structs.replace(end, files={}, failed=TOO_MANY)  # as it fits
        else:
            room -= size
        found.append(end)
    return tuple(found)


def holder(id_: str) -> ExecutorName:
    """Return the name by which a store finds those that wait for a task or batch. No executor has it."""
    return ExecutorName(f"{TELLS}{id_}")


def holders(task: Task, *, done: bool) -> set[ExecutorName]:
    """Return by whom a task is held beside executors."""
    if done:
        return {TELLS} if task.awaited else set()
    return {holder(one.id) for one in missing(task)} if waits(task) else set()


def whole_spec(task: Task) -> Spec:
    """Return the description with the files of its dependencies. A file of its own is not replaced."""
    if not task.spec.after:
        return task.spec
    folders = {one.id: one.folder.strip("/") for one in task.spec.after}
    found: dict[str, Content] = {}
    for end in task.ended:
        folder = folders.get(end.id, "")
        found |= {f"{folder}/{path}" if folder else path: c for path, c in end.files.items()}
    source = task.spec.source or Source()
    if found:
        source = msgspec.structs.replace(source, files=found | dict(source.files))
    return msgspec.structs.replace(
        task.spec, after=(), source=source if found else task.spec.source
    )
