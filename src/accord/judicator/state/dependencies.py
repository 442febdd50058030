"""Tasks that wait for others. ``core.model.dependencies`` has the rule; this brings it the ends of the
others.

What ends and is awaited says so in its own document until all that wait for it were told. So whoever leads
next goes on with that.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from accord.core.lifecycle.admission import check_path
from accord.core.lifecycle.batch import Batch, Counters, end_of_batch, status_of_batch
from accord.core.lifecycle.events import Awaited, DependencyEnded, EndTold
from accord.core.lifecycle.status import done, end_of, status_of
from accord.core.model.dependencies import TELLS, holder, missing, waits
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import MOST_ATTEMPTS, BatchId, TaskId, UserName
from accord.core.model.spec import Dependency
from accord.core.model.task import INLINE_STREAM, End, NewTask, Task
from accord.judicator.state.task_updater import Changes, inline_bytes, moved
from accord.judicator.state.versioned import attempts
from accord.ports.blobs import Blobs
from accord.ports.store import Store

PORTION = 100
"""Tasks that are told in one commit."""
WINDOW = 500
"""Tasks that have ended that are looked at together."""
FRESH = 1.0
"""Seconds for which it is remembered that something has not ended. A new task looks again after more."""

_replace = msgspec.structs.replace
_Known = dict[tuple[UserName, str], End | None]


class Dependencies:
    """The dependencies of new tasks, and the duty to tell those that wait of the ends of tasks. The ends of
    batches are told by ``daemons.work_generator``.
    """

    name = "dependencies"
    every = 0.0

    def __init__(self, store: Store, blobs: Blobs, changes: Changes) -> None:
        self._store = store
        self._blobs = blobs
        self._changes = changes
        self._known: _Known = {}
        self._checked: set[tuple[UserName, str]] = set()
        self._since = 0.0

    def run(self, now: float) -> int:  # noqa: ARG002  # part of the duty's shape
        """Tell some of those that wait for tasks that have ended: so many for each user, so that nobody waits
        for the thousands of another. Return how many tasks have ended.
        """
        ended = self._store.held_by(TELLS, WINDOW)
        room = {task.user: PORTION for task in ended}
        told = []
        for task in ended:
            if room[task.user] > 0:
                number = self._tell(self._lasting(end_of(task)))
                room[task.user] -= number + 1
                told += [task] if number < PORTION else []
        self._changes.many_of(told, {task.id: (EndTold(),) for task in told})
        return len(ended)

    def tell_all(self, task: Task) -> None:
        """Tell all that wait for a task of its end."""
        end = self._lasting(end_of(task))
        while task.awaited and self._tell(end) == PORTION:
            pass

    def tell_of_batch(self, batch: Batch, counters: Counters) -> bool:
        """Tell some of those that wait for a batch that it is done. Return whether these were the last."""
        return self._tell(self._end_of_batch(batch, counters)) < PORTION

    def _tell(self, end: End) -> int:
        """Tell some of those that wait of an end. Return how many; ``PORTION`` if there may be more."""
        waiting = self._store.held_by(holder(end.id), PORTION)
        event = DependencyEnded(end=end)
        told = self._changes.many_of(waiting, {task.id: (event,) for task in waiting})
        return len(waiting) if len(told) == len(waiting) else PORTION

    # -- new tasks -----------------------------------------------------------------------

    def check(self, new: NewTask) -> None:
        """Check that they are there, and that no more tasks can be added to batches. A task of a batch for
        which it waits could never begin. Raises NotFound, Invalid.
        """
        if not new.spec.after:
            return
        self._forget()
        for number, one in enumerate(new.spec.after):
            if (new.user, one.id) in self._checked:  # thousands of tasks may name the same ones
                continue
            field = f"after.{number}"
            found = self._find(one.id, new.user)
            if found is None:
                raise NotFound(f"You have no task or batch {one.id}.", field=field, id=one.id)
            if isinstance(found, tuple) and found[0].closed is None:
                raise Invalid(
                    f"The batch {one.id} is still open, so it has no end. Close it first: "
                    f"accord batch close {one.id}",
                    field=field,
                )
            self._checked.add((new.user, one.id))

    def _forget(self) -> None:
        now = self._store.now()
        if now > self._since + FRESH:
            self._known, self._checked, self._since = {}, set(), now

    def ends(self, new: NewTask) -> tuple[End, ...]:
        """Return the ends of those that have ended. The others will tell of theirs."""
        if not new.spec.after:
            return ()
        self._forget()
        return self._ends(new.spec.after, new.user, self._known)

    def news(self, tasks: Sequence[Task]) -> dict[TaskId, tuple[DependencyEnded, ...]]:
        """Return what these tasks learn if they look at what they wait for."""
        known: _Known = {}
        return {
            task.id: tuple(
                DependencyEnded(end=end) for end in self._ends(missing(task), task.user, known)
            )
            for task in tasks
            if waits(task)
        }

    def latest(self, new: NewTask) -> NewTask:
        """Return a task that is tried again, to wait for the latest attempt at each of its dependencies."""
        if not new.spec.after:
            return new
        after = tuple(_replace(one, id=self._latest(one.id, new.user)) for one in new.spec.after)
        return _replace(new, spec=_replace(new.spec, after=after))

    def _latest(self, id_: str, user: UserName) -> str:
        for _ in range(MOST_ATTEMPTS):
            found = self._find(id_, user)
            later = isinstance(found, Task) and (found.retried_by or found.replayed_by)
            if not later:
                break
            id_ = later
        return id_

    def states(self, task: Task) -> Mapping[str, str]:
        """Return what those are at that a task waits for, by their ids."""
        found = {}
        for one in missing(task) if waits(task) else ():
            other = self._find(one.id, task.user)
            if isinstance(other, Task):
                found[one.id] = f"task {one.id} ({status_of(other)})"
            elif other is not None:
                progress = f"{other[1].done:,} of {other[0].total:,} tasks are done"
                found[one.id] = f"batch {one.id} ({status_of_batch(*other)}, {progress})"
        return found

    # -- one of them ---------------------------------------------------------------------

    def _ends(self, after: Sequence[Dependency], user: UserName, known: _Known) -> tuple[End, ...]:
        for one in after:
            if (user, one.id) not in known:
                known[user, one.id] = self._end(one.id, user)
        return tuple(end for one in after if (end := known[user, one.id]))

    def _end(self, id_: str, user: UserName) -> End | None:
        """Return the end of a task or batch; None if it has not ended, and will tell of it."""
        for _ in attempts("batch"):
            found = self._find(id_, user)
            if found is None:
                return End(id=id_, failed="deleted")
            if isinstance(found, Task):
                if not done(found) and not found.awaited:
                    found = self._changes.one(found.id, Awaited()).task or found
                return self._lasting(end_of(found)) if done(found) else None
            batch, counters = found
            if batch.done is not None:
                return self._end_of_batch(batch, counters)
            if batch.awaited or all(self._store.apply_batches([_replace(batch, awaited=True)])):
                break
        return None

    def _end_of_batch(self, batch: Batch, counters: Counters) -> End:
        last = batch.finish_task
        finish = self._store.get([last]).get(last) if last else None
        return self._lasting(end_of_batch(batch, counters, finish))

    def _find(self, id_: str, user: UserName) -> Task | tuple[Batch, Counters] | None:
        """Return the task or batch of that id, if it is the user's. A task of a batch may have its id too."""
        found = self._store.batches([BatchId(id_)]).get(BatchId(id_))
        if found is not None:
            return found if found[0].user == user and not found[0].purging else None
        task = self._store.get([TaskId(id_)]).get(TaskId(id_))
        return task if task and task.user == user else None

    def _lasting(self, end: End) -> End:
        """Return an end as many tasks can have it in their documents: long files are blobs. A file whose name
        a task cannot have is left out.
        """
        files = {path: found for path, found in end.files.items() if _is_path(path)}
        if inline_bytes(tuple(files.values())) > INLINE_STREAM:
            files = {path: moved(found, self._blobs) for path, found in files.items()}
        return _replace(end, files=files)


def _is_path(path: str) -> bool:
    try:
        check_path(path, "")
    except Invalid:
        return False
    return True
