"""The work generator, and what else is due about batches: cancel, retry, conclude, purge.

Each pass does one portion for every batch that is due. A portion is one commit of the batch and its tasks,
so the next pass goes on exactly there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

import msgspec

from accord import logs
from accord.core.lifecycle.batch import (
    RETRIED,
    SILENCE,
    Batch,
    BatchStep,
    Counters,
    batch_blobs,
    next_step,
    status_of_batch,
)
from accord.core.lifecycle.events import CancelRequested, Replaced
from accord.core.lifecycle.state_machine import Origin
from accord.core.lifecycle.status import OPEN, Query, Status, done
from accord.core.model.errors import Corrupt
from accord.core.model.ids import BatchId, TaskId, finisher, may_follow, member, successor
from accord.core.model.parameters import Rows, at, inner_size
from accord.core.model.result import Content
from accord.core.model.spec import Assimilation
from accord.core.model.task import NewTask, Scalar, Task
from accord.judicator.context import Shared
from accord.judicator.daemons.periodic import Patience
from accord.judicator.daemons.webhook import Webhook
from accord.judicator.handlers.result_export import Archive
from accord.judicator.handlers.tasks import Adding, retried
from accord.judicator.state.dependencies import Dependencies
from accord.ports.assimilator import Assimilator
from accord.ports.blobs import Blobs
from accord.ports.store import TaskStore

PORTION = 500
"""Tasks of one batch in one step, so that none keeps the others waiting."""
PAGE = 200
"""AdvanceBatches that are looked at together."""
STALE_EVERY = 60.0

_CANCELLABLE = tuple(s for s in Status if s in OPEN and s is not Status.CANCELLING)
_RETRIED = tuple(s for s in Status if s in RETRIED)
_replace = msgspec.structs.replace
_log = logs.get("duties")
_decoder = msgspec.json.Decoder(list[Scalar])


class AdvanceBatches:
    """See the module's docstring."""

    name = "batches"
    every = 0.0

    def __init__(
        self,
        shared: Shared,
        adding: Adding,
        dependencies: Dependencies,
        finishing: Callable[[], None],
    ) -> None:
        self._dependencies = dependencies
        self._finishing = finishing
        """Called where a finishing task is due, which is another duty's affair."""
        self._store = shared.store
        self._changes = shared.changes
        self._adding = adding
        self._executors = shared.executors
        self._storage = shared.storage
        self._blobs = shared.blobs
        self._sweep = SweepValues(shared.blobs)
        self._patience: Patience[BatchId] = Patience()
        self._retried_up_to: dict[BatchId, tuple[float, TaskId]] = {}
        """Up to where the tasks of a batch were searched for failed ones, in the retry of that time."""
        self._stale_at = 0.0
        self._steps: dict[BatchStep, Callable[[Batch, Counters, float], int]] = {
            BatchStep.GENERATE: self._generate,
            BatchStep.CANCEL: self._cancel,
            BatchStep.RETRY: self._retry,
            BatchStep.CONCLUDE: self._conclude,
            BatchStep.TELL: self._tell,
            BatchStep.PURGE: self._purge,
        }

    def run(self, now: float) -> int:
        """Do one portion of what is due for each batch; how many steps did something."""
        worked = self._close_stale(now)
        after: BatchId | None = None
        while True:
            due = self._store.due_batches(PAGE, after)
            worked += sum(self._attempt(batch, counters, now) > 0 for batch, counters in due)
            if len(due) < PAGE:
                return worked
            after = due[-1][0].id

    def _attempt(self, batch: Batch, counters: Counters, now: float) -> int:
        work = partial(self._do, batch, counters, now)
        return self._patience.attempt(batch.id, now, work, partial(complain, batch))

    def _do(self, batch: Batch, counters: Counters, now: float) -> int:
        step = next_step(batch, counters, finished=finished(self._store, batch))
        if step in {BatchStep.FINISH, BatchStep.CALL}:
            self._finishing()
        work = self._steps.get(step)
        return work(batch, counters, now) if work else 0

    # -- the steps: each says how much it did --------------------------------------------

    def _generate(self, batch: Batch, counters: Counters, now: float) -> int:
        """The next tasks of a template, up to its cushion, in the commit that notes them."""
        if batch.template is None or not self._storage.has_room(batch.user):
            return 0
        template = batch.template
        wanted = min(batch.cushion - counters.waiting, batch.total - batch.taken, PORTION)
        values, offset = self._sweep.portion(batch, wanted)
        tasks = [
            self._adding.filled(template, v, member(batch.id, batch.taken + n), now, batch.id)
            for n, v in enumerate(values)
        ]
        noted = _replace(batch, taken=batch.taken + len(tasks), row_offset=offset, changed=now)
        return len(tasks) if self._store.add_to_batch(noted, tasks) else 0

    def _cancel(self, batch: Batch, _counters: Counters, _now: float) -> int:
        tasks = self._store.batch_tasks(batch.id, _CANCELLABLE, None, PORTION)
        if batch.finish_task is not None:
            finish = self._store.get([batch.finish_task])
            tasks += [t for t in finish.values() if not done(t) and not t.cancel_requested_at]
        return self._cancel_tasks(tasks)

    def _cancel_tasks(self, tasks: Sequence[Task]) -> int:
        event = CancelRequested(alive=self._executors.alive())
        changed = self._changes.many_of(tasks, {task.id: (event,) for task in tasks})
        return sum(not c.refused for c in changed.values())

    def _retry(self, batch: Batch, _counters: Counters, now: float) -> int:
        """Make failed tasks anew, each beside the one whose place it takes; then that one gives
        way. A crash between the two leaves both, until this comes by again: the new one's id
        follows from the old one's, so it is not made twice.
        """
        self._stop_former_finish(batch)
        if not self._storage.has_room(batch.user):
            return 0
        before = batch.retry_before or 0.0
        which, last = self._retried_up_to.get(batch.id, (before, None))
        after = last if which == before else None
        tasks = self._store.batch_tasks(batch.id, _RETRIED, after, PORTION)
        if not tasks:
            self._retried_up_to.pop(batch.id, None)
            return self._store.apply_batches([_replace(batch, retry_before=None)]).count(True)
        old = [t for t in tasks if (t.done_time or 0.0) <= before and may_follow(t.id)]
        if old and not self._store.add_to_batch(
            _replace(batch, changed=now), [self._anew(batch, task, now) for task in old]
        ):
            return 0
        events = {task.id: (Replaced(by=successor(task.id)),) for task in old}
        if len(self._changes.many_of(old, events)) == len(old):  # else these come by again
            self._retried_up_to[batch.id] = (before, tasks[-1].id)
        return len(tasks)

    def _stop_former_finish(self, batch: Batch) -> None:
        """A finishing task that still runs tells of results that are made anew."""
        if batch.finish_round:
            former = self._store.get([finisher(batch.id, batch.finish_round - 1)])
            self._cancel_tasks([task for task in former.values() if not done(task)])

    def _anew(self, batch: Batch, task: Task, now: float) -> Task:
        id_ = successor(task.id)
        if batch.template is None:
            origin = Origin(batch=batch.id)
            return self._adding.made(retried(task, task.id), id_, now, origin)
        template = _replace(batch.template, retry_of=task.id)
        return self._adding.filled(template, task.parameters, id_, now, batch.id)

    def _conclude(self, batch: Batch, counters: Counters, now: float) -> int:
        won = self._store.apply_batches([_replace(batch, done=now)])[0]
        if won:
            extra = {"action": "batch_done", "batch": batch.id, "tasks": counters.done}
            _log.info("A batch is done", extra=extra)
        return int(won)

    def _tell(self, batch: Batch, counters: Counters, _now: float) -> int:
        if self._dependencies.tell_of_batch(batch, counters):
            self._store.apply_batches([_replace(batch, awaited=False)])
        return 1

    def _purge(self, batch: Batch, _counters: Counters, now: float) -> int:
        tasks = self._store.batch_tasks(batch.id, (), None, PORTION) or self._others(batch)
        if tasks:
            # those that wait for the others are told first
            told = [task for task in tasks if not task.awaited]
            self._storage.release(told)
            return self._store.purge([task.id for task in told])
        files = dict.fromkeys(batch_blobs(batch), batch.created)
        self._blobs.release(files, batch.user, self._storage.let_go(now))
        return int(self._store.purge_batch(batch.id))

    def _others(self, batch: Batch) -> list[Task]:
        """Return what no longer counts in it: tasks that gave way to others, and finishing tasks."""
        first = member(batch.id, 0)
        page = self._store.search(
            Query(user=batch.user, cursor=first, oldest_first=True, limit=PORTION)
        )
        found = self._store.get([first, *(item.id for item in page.items)])
        return [task for task in found.values() if batch.id in (task.batch, task.finishes)]

    def _close_stale(self, now: float) -> int:
        """Close what a submission that broke off left open, and nobody came back for."""
        if now < self._stale_at:
            return 0
        self._stale_at = now + STALE_EVERY
        stale = self._store.stale_batches(now - SILENCE, PAGE)
        closed = [_replace(batch, closed=now, broken_off=True) for batch in stale]
        return self._store.apply_batches(closed).count(True) if closed else 0


def complain(batch: Batch, error: Exception, pause: float) -> None:
    extra = {"action": "batch_failed", "batch": batch.id, "pause": pause}
    _log.warning("A batch cannot go on and is tried again", extra=extra, exc_info=error)


def finished(store: TaskStore, batch: Batch) -> bool:
    """Return whether its finishing task, if there is one, is done or was purged."""
    if batch.finish_task is None:
        return False
    task = store.get([batch.finish_task]).get(batch.finish_task)
    return task is None or done(task)


class SweepValues:
    """The values of a sweep, place after place. The batch's document notes where the next row begins."""

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs

    def portion(self, batch: Batch, wanted: int) -> tuple[list[Mapping[str, Scalar]], int]:
        """Return the values of the next places, and the next row's offset. Raises Corrupt, NotFound."""
        axes, first = batch.axes, batch.taken
        table = axes[0] if axes and isinstance(axes[0], Rows) else None
        if table is None:
            return [at(axes, n) for n in range(first, first + wanted)], 0
        found: list[Mapping[str, Scalar]] = []
        offset, each = batch.row_offset, inner_size(axes)
        for row, length in self._rows(table.rows, offset):
            while len(found) < wanted:
                found.append(at(axes, first + len(found), row))
                if (first + len(found)) % each == 0:
                    offset += length
                    break
            if len(found) >= wanted:
                return found, offset
        raise Corrupt("The table of a batch has fewer rows than it should.")

    def _rows(self, content: Content, offset: int) -> Iterator[tuple[Sequence[Scalar], int]]:
        """The rows from there on, each with the bytes that it takes."""
        for line in self._lines(content, offset):
            yield _decoder.decode(line), len(line)

    def _lines(self, content: Content, offset: int) -> Iterator[bytes]:
        rest = b""
        for chunk in self._chunks(content, offset):
            *lines, rest = (rest + chunk).split(b"\n")
            yield from (line + b"\n" for line in lines)
        if rest:
            yield rest

    def _chunks(self, content: Content, offset: int) -> Iterator[bytes]:
        if content.inline is not None:
            yield content.inline[offset:]
        else:
            yield from self._blobs.read(content.digest, offset)


class SubmitFinishing:
    """Finishing tasks, and webhooks of batches.

    When all tasks of a batch are done, their results are gathered and its finishing task is submitted with
    them.
    The task is stored in the commit that notes it in the batch's document: a batch that was cancelled or
    retried while its results were gathered gets none of these.

    ``most_bytes`` bounds the data of one finishing task, as does half
    of its disk limit.
    """

    name = "finish"
    every = 0.0

    def __init__(
        self, shared: Shared, adding: Adding, most_bytes: int, handlers: Mapping[str, Assimilator]
    ) -> None:
        self._handlers = handlers
        self._store = shared.store
        self._blobs = shared.blobs
        self._storage = shared.storage
        self._adding = adding
        self._most_bytes = most_bytes
        self._patience: Patience[BatchId] = Patience()

    def run(self, now: float) -> int:
        """Submit the finishing tasks that are due; how many."""
        submitted = 0
        after: BatchId | None = None
        while True:
            due = self._store.due_batches(PAGE, after)
            submitted += sum(self._attempt(batch, counters, now) for batch, counters in due)
            if len(due) < PAGE:
                return submitted
            after = due[-1][0].id

    def _attempt(self, batch: Batch, counters: Counters, now: float) -> int:
        step = next_step(batch, counters, finished=finished(self._store, batch))
        if step is BatchStep.CALL and batch.on_finish is not None:
            work = partial(self._call, batch, counters, batch.on_finish)
        elif step is BatchStep.FINISH and batch.finish and not self._storage.held(batch.user):
            work = partial(self._finish, batch, batch.finish)
        else:
            return 0
        return self._patience.attempt(batch.id, now, work, partial(complain, batch))

    def _call(self, batch: Batch, counters: Counters, wish: Assimilation) -> int:
        """Tell the handler of the end of a batch. It may be told again after a crash, by the same token."""
        handler = self._handlers.get(wish.handler)
        if isinstance(handler, Webhook):
            told = {name: getattr(batch, name) for name in ("id", "name", "labels", "total")}
            told |= {"status": status_of_batch(batch, counters), "counts": counters.counts}
            ended = batch.done or 0.0
            token = f"{batch.id}-{ended:.0f}"
            handler.call(wish.options["url"], token, ended, "batch.done", told)
        return self._store.apply_batches([_replace(batch, told=True)]).count(True)

    def _finish(self, batch: Batch, finish: NewTask) -> int:
        data, omitted = self._gather(batch, finish)
        task = self._made(batch, finish, data)
        noted = _replace(batch, finish_task=task.id, omitted=omitted)
        if not self._store.add_to_batch(noted, [task]):
            return 0
        extra = {"action": "finishing", "batch": batch.id, "task": task.id, "bytes": data.size}
        _log.info("The finishing task of a batch was submitted", extra=extra)
        return 1

    def _gather(self, batch: Batch, finish: NewTask) -> tuple[Content, int]:
        room = min(self._most_bytes, finish.spec.execute.limits.disk // 2)
        archive = Archive(self._store, self._blobs, batch, room)
        digest, size = self._blobs.put(archive.chunks(), finish.user)
        return Content(digest=digest, size=size), archive.omitted

    def _made(self, batch: Batch, finish: NewTask, data: Content) -> Task:
        new = _replace(
            finish,
            name=finish.name or f"finish {batch.name or batch.id}",
            spec=_replace(finish.spec, data=data),
        )
        id_ = finisher(batch.id, batch.finish_round)
        now = self._store.now()  # gathering may have taken long
        return self._adding.made(new, id_, now, Origin(finishes=batch.id))
