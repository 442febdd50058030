"""Batches as users see them: create, extend, read, cancel, retry, purge.

``daemons.work_generator`` finds what follows from a change: tasks to generate, cancel or submit again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from accord.core.grading.redaction import teaches
from accord.core.lifecycle.admission import check_batch
from accord.core.lifecycle.batch import (
    RETRIED,
    Batch,
    BatchPage,
    BatchQuery,
    BatchSource,
    BatchStatus,
    BatchView,
    Counters,
    NewBatch,
    explain_batch,
    status_of_batch,
)
from accord.core.lifecycle.events import Replaced
from accord.core.lifecycle.state_machine import Origin
from accord.core.lifecycle.status import Status, done, status_of
from accord.core.model.dependencies import holder
from accord.core.model.errors import AlreadyDone, Invalid, KeyReused, NotDone, NotFound, Unavailable
from accord.core.model.ids import (
    MOST_ATTEMPTS,
    BatchId,
    TaskId,
    may_follow,
    member,
    successor,
    task_id,
)
from accord.core.model.parameters import check_axes, grid_size
from accord.core.model.serialization import finite
from accord.core.model.task import NewTask, Task
from accord.judicator.context import Shared
from accord.judicator.handlers.result_export import encoded, line_of
from accord.judicator.handlers.task_reader import LONGEST_WAIT
from accord.judicator.handlers.tasks import Adding, same
from accord.judicator.state.versioned import attempts
from accord.ports.clock import Ids
from accord.ports.judicator import BatchCalls, Results

MOST_TASKS = 100_000_000
"""Tasks of one batch."""
FOLLOWERS = 10
"""Tasks that wait for a batch of which its view tells."""
RESULTS_BYTES = 4 << 20
"""Lines of one answer are cut off here, well below a frame of the wire."""

_replace = msgspec.structs.replace


class BatchService(BatchCalls):
    """See the module's docstring."""

    def __init__(self, shared: Shared, ids: Ids, adding: Adding) -> None:
        self._store = shared.store
        self._changes = shared.changes
        self._blobs = shared.blobs
        self._storage = shared.storage
        self._ids = ids
        self._adding = adding
        self._watchers = shared.watchers

    # -- making --------------------------------------------------------------------------

    def create_batch(self, new: NewBatch) -> Batch:
        self._check(new)
        self._storage.check(new.user)
        now = self._store.now()
        fields = {name: getattr(new, name) for name in NewBatch.__struct_fields__}
        whole = new.source is BatchSource.TEMPLATE
        batch = Batch(
            id=self._ids.batch(now),
            created=now,
            changed=now,
            total=grid_size(new.axes) if whole else 0,
            closed=now if whole else None,
            **fields,
        )
        there = self._store.put_batch(batch)
        if there.purging:
            raise Unavailable("The batch with this key is being deleted. Try again in a moment.")
        if there.id != batch.id and (there.source, there.fingerprint) != (
            new.source,
            new.fingerprint,
        ):
            raise KeyReused(
                "This idempotency key was used for another batch. Use a new key for a new batch.",
                key=new.key,
                id=there.id,
            )
        return there

    def _check(self, new: NewBatch) -> None:
        check_batch(new)
        if (new.source is BatchSource.TEMPLATE) != (new.template is not None):
            raise Invalid(
                "A template comes with the source template, and only then.", field="template"
            )
        check_axes(new.axes)
        size = grid_size(new.axes)
        if size > MOST_TASKS:
            raise Invalid(
                f"These parameters make {size:,} tasks; a batch has at most {MOST_TASKS:,}.",
                field="parameters",
            )
        for one in (new.template, new.finish):
            if one is not None:
                self._check_own(one, new)
        if new.finish is not None and new.finish.spec.data is not None:
            raise Invalid(
                "A finishing task gets the results in data/, so it cannot have other data.",
                field="finish.data",
            )
        self._adding.check_rows(new.axes, new.user)
        if new.on_finish is not None:
            self._adding.check_handler(new.on_finish)

    def _check_own(self, one: NewTask, new: NewBatch) -> None:
        self._adding.check(one)
        if one.user != new.user:
            raise Invalid("The tasks of a batch are its owner's.", field="user")
        if one.key is not None:
            raise Invalid("A task of a batch has no key of its own.", field="key")

    def extend_batch(self, id_: BatchId, at: int, tasks: Sequence[NewTask], close: bool) -> Batch:  # noqa: FBT001  # the port's
        self._adding.check_all(tasks)
        for number, task in enumerate(tasks):
            if task.key is not None:
                raise Invalid("A task of a batch has no key of its own.", field="key", index=number)

        def extended(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            return self._extended(batch, at, tasks, close=close)

        return self._change(id_, extended)

    def _extended(
        self, batch: Batch, at: int, tasks: Sequence[NewTask], *, close: bool
    ) -> tuple[Batch, Sequence[Task]]:
        if any(task.user != batch.user and not teaches(batch.user, task) for task in tasks):
            raise Invalid("The tasks of a batch are its owner's.", field="user")
        first = batch.total if at < 0 else at
        if first > batch.total:
            raise Invalid(
                f"The batch has {batch.total} tasks; the next goes to place {batch.total}, not {first}.",
                field="at",
            )
        there = min(len(tasks), batch.total - first)
        self._check_same(batch, first, tasks[:there])
        fresh = tasks[there:]
        if fresh and batch.closed is not None:
            raise AlreadyDone(
                "The batch is closed, so no tasks can be added. Submit them as a new batch.",
                id=batch.id,
            )
        return self._with(batch, fresh, close=close)

    def _with(
        self, batch: Batch, fresh: Sequence[NewTask], *, close: bool
    ) -> tuple[Batch, Sequence[Task]]:
        closing = close and batch.closed is None
        if not fresh and not closing:
            return batch, ()
        now = self._store.now()
        total = batch.total + len(fresh)
        if total > MOST_TASKS:
            raise Invalid(f"A batch has at most {MOST_TASKS:,} tasks.", field="tasks")
        made = [
            self._adding.made(one, member(batch.id, batch.total + n), now, Origin(batch=batch.id))
            for n, one in enumerate(fresh)
        ]
        closed = now if closing else batch.closed
        return _replace(batch, total=total, taken=total, changed=now, closed=closed), made

    def _check_same(self, batch: Batch, first: int, tasks: Sequence[NewTask]) -> None:
        """Check that repeated tasks equal those that are there. Purged ones are not compared."""
        ids = [member(batch.id, first + n) for n in range(len(tasks))]
        found = self._store.get(ids) if ids else {}
        for number, (id_, one) in enumerate(zip(ids, tasks, strict=True)):
            there = found.get(id_)
            if there is not None and not same(one, there):
                raise KeyReused(
                    f"Place {first + number} of the batch has another task. Send the same tasks as "
                    "before, or submit a new batch.",
                    id=there.id,
                    index=number,
                )

    # -- reading -------------------------------------------------------------------------

    def batch(self, id_: BatchId, wait: float = 0.0) -> BatchView:
        if finite(wait) <= 0:
            return self._view(*self._find(id_))
        with self._watchers.watch(id_, min(wait, LONGEST_WAIT)) as watch:
            while True:
                batch, counters = self._find(id_)
                if batch.done is not None or not watch.wait():
                    return self._view(batch, counters)

    def _find(self, id_: BatchId) -> tuple[Batch, Counters]:
        found = self._store.batches([id_]).get(id_)
        if found is None or found[0].purging:
            raise NotFound(f"There is no batch {id_}.", id=id_)
        return found

    def _view(self, batch: Batch, counters: Counters) -> BatchView:
        finish = self._finish_status(batch)
        view = _view(batch, counters, self._store.now(), finish)
        if batch.awaited:
            waiting = self._store.held_by(holder(batch.id), FOLLOWERS)
            view = _replace(view, followers=tuple(task.id for task in waiting))
        return self._explained(view)

    def _explained(self, view: BatchView) -> BatchView:
        batch, why = view.batch, explain_batch(view)
        waits = batch.done is None and batch.taken < batch.total
        if waits and not self._storage.has_room(batch.user):
            why += " No more tasks are created until there is room for them: accord storage"
        return _replace(view, why=why)

    def _finish_status(self, batch: Batch) -> Status | None:
        return self._finish_statuses([batch]).get(batch.id)

    def _finish_statuses(self, batches: Iterable[Batch]) -> dict[BatchId, Status]:
        places = {batch.finish_task: batch.id for batch in batches if batch.finish_task}
        found = self._store.get(list(places)) if places else {}
        return {places[id_]: status_of(task) for id_, task in found.items()}

    def batches(self, query: BatchQuery) -> BatchPage:
        if not 1 <= query.limit <= 1000:
            raise Invalid("limit must lie between 1 and 1000.", field="limit")
        if query.cursor is not None and task_id(query.cursor) != query.cursor:
            raise Invalid("cursor must come from an earlier page.", field="cursor")
        found = self._store.search_batches(_replace(query, limit=query.limit + 1))
        now = self._store.now()
        shown = found[: query.limit]
        there = [(batch, counters) for batch, counters in shown if not batch.purging]
        ends = self._finish_statuses(batch for batch, _ in there)
        views = [_view(batch, counters, now, ends.get(batch.id)) for batch, counters in there]
        return BatchPage(
            items=tuple(map(self._explained, views)),
            next=shown[-1][0].id if len(found) > query.limit else None,
        )

    def results(self, id_: BatchId, cursor: str, limit: int) -> Results:
        if cursor and task_id(cursor) != cursor:
            raise Invalid("cursor must come from earlier results.", field="cursor")
        self._find(id_)
        wanted = max(1, min(limit, 100))
        tasks = self._store.batch_tasks(id_, (), TaskId(cursor) if cursor else None, wanted)
        lines: list[bytes] = []
        room = RESULTS_BYTES
        for task in tasks:
            lines.append(encoded(line_of(task, self._blobs)))
            room -= len(lines[-1])
            if room <= 0:
                break
        whole = len(lines) == len(tasks) < wanted
        return Results(
            lines=tuple(lines), next=None if whole or not lines else tasks[len(lines) - 1].id
        )

    # -- changing ------------------------------------------------------------------------

    def cancel_batch(self, id_: BatchId) -> BatchView:

        def cancelled(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            if batch.cancel_requested_at is not None:
                return batch, ()
            if batch.done is not None:
                raise AlreadyDone("The batch is already done, so it cannot be cancelled.", id=id_)
            now = self._store.now()
            closed = batch.closed or now
            return _replace(batch, cancel_requested_at=now, closed=closed, retry_before=None), ()

        self._change(id_, cancelled)
        return self.batch(id_)

    def retry_batch(self, id_: BatchId) -> BatchView:
        counters = self._find(id_)[1]

        def retried(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            status = status_of_batch(batch, counters)
            if status is BatchStatus.CANCELLING:
                raise NotDone(
                    "The batch is being cancelled. Wait until it is cancelled, then retry it.",
                    id=id_,
                    status=status,
                )
            if batch.retry_before is not None or not self._has_failed(batch, counters):
                return batch, ()
            _check_rounds(batch)
            self._storage.check(batch.user)
            return _again(batch, self._store.now()), ()

        self._change(id_, retried)
        return self.batch(id_)

    def replace_tasks(self, id_: BatchId, tasks: Sequence[NewTask]) -> BatchView:
        """See the port."""
        self._adding.check_all(tasks)
        if any(other.id == id_ for one in tasks for other in one.spec.after):
            raise Invalid("A task cannot wait for its own batch.", field="after")
        found = self._store.get([one.retry_of for one in tasks if one.retry_of])
        pairs = [(_former(found.get(one.retry_of or TaskId("")), id_), one) for one in tasks]
        now = self._store.now()
        made = [
            self._adding.made(
                one, successor(old.id), now, Origin(batch=id_, parameters=old.parameters)
            )
            for old, one in pairs
            if old.retried_by is None and may_follow(old.id)
        ]

        def replaced(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            if batch.taken < batch.total:
                raise NotDone(
                    "Not all tasks of the template are created yet, and those would not be changed. Submit "
                    "a new batch instead, or wait.",
                    id=id_,
                )
            if batch.done is None:
                return _replace(batch, changed=now), made
            _check_rounds(batch)
            return _replace(_again(batch, now), retry_before=None, changed=now), made

        if made:
            self._change(id_, replaced)
            events = {one.retry_of: (Replaced(by=one.id),) for one in made if one.retry_of}
            self._changes.many(events)
        return self.batch(id_)

    def _has_failed(self, batch: Batch, counters: Counters) -> bool:
        if batch.cancel_requested_at is not None or not RETRIED.isdisjoint(counters.counts):
            return True
        finish = self._finish_status(batch)
        return finish is not None and finish.done and finish is not Status.SUCCESS

    def purge_batch(self, id_: BatchId) -> None:

        def purging(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            if batch.done is None:
                raise NotDone("The batch is not done. Wait for it, or cancel it first.", id=id_)
            return _replace(batch, purging=True), ()

        self._change(id_, purging)

    def _change(
        self, id_: BatchId, change: Callable[[Batch], tuple[Batch, Sequence[Task]]]
    ) -> Batch:
        """Change it by compare-and-set, together with tasks that are added to it."""
        for _ in attempts("batch"):
            batch, _counters = self._find(id_)
            changed, tasks = change(batch)
            if changed is batch:
                return batch
            if self._store.add_to_batch(changed, tasks):
                break
        return _replace(changed, version=changed.version + 1)


def _former(task: Task | None, batch: BatchId) -> Task:
    """Return a task that another is to replace. Raises NotFound, NotDone."""
    if task is None or task.batch != batch:
        raise NotFound(f"retry_of must name a task of batch {batch}.", field="retry_of")
    if not done(task):
        raise NotDone("The task is not done. Wait for it, or cancel it first.", id=task.id)
    return task


def _check_rounds(batch: Batch) -> None:
    """The ids of finishing tasks are as many as those of the attempts at any other place."""
    if batch.finish_task is not None and batch.finish_round + 1 >= MOST_ATTEMPTS:
        raise AlreadyDone(
            f"The batch had {MOST_ATTEMPTS} finishing tasks, and no more are possible. Submit a "
            "new batch instead.",
            id=batch.id,
        )


def _again(batch: Batch, now: float) -> Batch:
    """The batch on its way once more. A finishing task that there was gives way to another."""
    finished = batch.finish_task is not None
    return _replace(
        batch,
        retry_before=now,
        cancel_requested_at=None,
        done=None,
        finish_task=None,
        finish_round=batch.finish_round + finished,
        omitted=0,
        told=False,
    )


def _view(batch: Batch, counters: Counters, now: float, finish_status: Status | None) -> BatchView:
    return BatchView(
        batch=batch,
        counters=counters,
        status=status_of_batch(batch, counters),
        now=now,
        finish_status=finish_status,
    )
