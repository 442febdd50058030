"""The remote calls for batches: create, extend, read, cancel, retry, purge.

``daemons.work_generator`` does the work that follows: it generates, cancels or resubmits the tasks.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

import msgspec

from accord.core.grading.redaction import is_problem_author
from accord.core.lifecycle.admission import check_batch, is_same_submission
from accord.core.lifecycle.batch import (
    RETRYABLE_STATUSES,
    Batch,
    BatchCounters,
    BatchPage,
    BatchQuery,
    BatchSource,
    BatchStatus,
    BatchView,
    NewBatch,
    explain_batch,
    is_cut_short,
    status_of_batch,
)
from accord.core.lifecycle.events import Replaced
from accord.core.lifecycle.state_machine import TaskOrigin
from accord.core.lifecycle.status import Status, is_done, status_of
from accord.core.model.dependencies import dependency_holder
from accord.core.model.errors import AlreadyDone, Invalid, KeyReused, NotDone, NotFound, Unavailable
from accord.core.model.ids import (
    MAX_ATTEMPTS_PER_INDEX,
    BatchId,
    TaskId,
    batch_task_id,
    has_next_attempt_id,
    next_attempt_id,
    parse_task_id,
)
from accord.core.model.parameters import check_axes, grid_size
from accord.core.model.reruns import rerun_holder
from accord.core.model.result import ToolchainInfo
from accord.core.model.serialization import encode, finite_or_zero
from accord.core.model.task import NewTask, Task
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.result_export import encode_record, result_record
from accord.judicator.handlers.schedulability import Schedulability, wait_while_schedulable
from accord.judicator.handlers.task_reader import MAX_WAIT_SECONDS
from accord.judicator.handlers.tasks import TaskFactory
from accord.judicator.loop.watches import name_finishes
from accord.judicator.records.submissions import Change, problems_of
from accord.judicator.records.versioned import cas_attempts
from accord.ports.clock import IdGenerator
from accord.ports.judicator import BatchCalls, ResultsPage

MAX_TASKS_PER_BATCH = 100_000_000
MAX_AWAITED_TASKS = 1000
MAX_LISTED_DEPENDENTS = 10
"""A batch's view lists at most this many of the tasks that depend on it."""
MAX_BATCH_PAGE_BYTES = 256 << 10
_BATCHES_PER_READ = 16
"""The limits on a page of batches, and on one read from the store. A batch holds its template and
parameters, so a short list can be large.
"""
_TASKS_PER_PAGE = 100
MAX_RESULTS_PAGE_BYTES = 4 << 20
"""The maximum size of a page of results, which is well below the size limit of an RPC frame."""

_replace = msgspec.structs.replace


class BatchHandler(BatchCalls):
    """Handles the remote calls for batches."""

    def __init__(
        self,
        context: JudicatorContext,
        ids: IdGenerator,
        task_factory: TaskFactory,
        schedulability: Schedulability,
    ) -> None:
        self._schedulability = schedulability
        self._store = context.store
        self._task_updater = context.task_updater
        self._blobs = context.blobs
        self._storage = context.storage
        self._submissions = context.submissions
        self._toolchains = context.toolchains
        self._ids = ids
        self._task_factory = task_factory
        self._watchers = context.watchers

    # -- creating ------------------------------------------------------------------------

    def create_batch(self, new_batch: NewBatch) -> Batch:
        self._validate_new_batch(new_batch)
        self._storage.check_capacity(new_batch.user)

        now = self._store.now()
        fields = {name: getattr(new_batch, name) for name in NewBatch.__struct_fields__}
        pins: dict[str, ToolchainInfo] = {}
        if new_batch.template is not None:
            fields["template"] = self._toolchains.bind(new_batch.template, pins)
        # The reduce task may use other compiler versions than the other tasks, so it does not get
        # ``pins``.
        if new_batch.reduce is not None:
            fields["reduce"] = self._toolchains.bind(new_batch.reduce)

        is_template = new_batch.source is BatchSource.TEMPLATE
        batch = Batch(
            id=self._ids.new_batch_id(now),
            created=now,
            last_added_at=now,
            total=grid_size(new_batch.axes) if is_template else 0,
            closed=now if is_template else None,
            toolchains=pins,
            **fields,
        )

        stored = self._task_updater.add_batch(batch)
        if stored.purging:
            raise Unavailable("The batch with this key is being deleted. Try again in a moment.")
        if stored.id != batch.id and (stored.source, stored.fingerprint) != (
            new_batch.source,
            new_batch.fingerprint,
        ):
            raise KeyReused(
                "This idempotency key was used for another batch. Use a new key for a new batch.",
                key=new_batch.key,
                id=stored.id,
            )
        return stored

    def _validate_new_batch(self, new_batch: NewBatch) -> None:
        check_batch(new_batch)
        if (new_batch.source is BatchSource.TEMPLATE) != (new_batch.template is not None):
            raise Invalid(
                "A template is required if the source is 'template', and not allowed otherwise.",
                field="template",
            )

        check_axes(new_batch.axes)
        task_count = grid_size(new_batch.axes)
        if task_count > MAX_TASKS_PER_BATCH:
            raise Invalid(
                f"These parameters make {task_count:,} tasks; a batch has at most {MAX_TASKS_PER_BATCH:,}.",
                field="parameters",
            )

        for new_task in (new_batch.template, new_batch.reduce):
            if new_task is not None:
                self._validate_batch_task(new_task, new_batch)
        if new_batch.reduce is not None and new_batch.reduce.spec.data is not None:
            raise Invalid(
                "A reduce task gets the results in data/, so it cannot have other data.",
                field="reduce.data",
            )

        self._task_factory.validate_tables(new_batch.axes, new_batch.user)
        if new_batch.on_finish is not None:
            self._task_factory.validate_assimilation(new_batch.on_finish)

    def _validate_batch_task(self, new_task: NewTask, new_batch: NewBatch) -> None:
        self._task_factory.validate(new_task)
        if new_task.user != new_batch.user:
            raise Invalid("All tasks of a batch must belong to the batch's owner.", field="user")
        if new_task.key is not None:
            raise Invalid("A task in a batch cannot have its own idempotency key.", field="key")

    def extend_batch(
        self,
        batch_id: BatchId,
        start_index: int,
        tasks: Sequence[NewTask],
        close: bool,  # noqa: FBT001  # the port's signature
    ) -> Batch:
        self._task_factory.admit_all(tasks)
        for index, task in enumerate(tasks):
            if task.key is not None:
                raise Invalid(
                    "A task in a batch cannot have its own idempotency key.",
                    field="key",
                    index=index,
                )

        def extend(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            return self._plan_extension(batch, start_index, tasks, close=close)

        return self._update_batch(batch_id, extend)

    def _plan_extension(
        self, batch: Batch, at: int, tasks: Sequence[NewTask], *, close: bool
    ) -> tuple[Batch, Sequence[Task]]:
        """Return the extended batch and its new tasks. Tasks at indexes that already exist come
        from a repeated request, and are not added again.
        """
        if any(
            task.user != batch.user and not is_problem_author(batch.user, task) for task in tasks
        ):
            raise Invalid("All tasks of a batch must belong to the batch's owner.", field="user")

        first_index = batch.total if at < 0 else at
        if first_index > batch.total:
            raise Invalid(
                f"The batch has {batch.total} tasks, so the next index is {batch.total}, not "
                f"{first_index}.",
                field="index",
            )

        repeated_count = min(len(tasks), batch.total - first_index)
        self._check_repeated_tasks(batch, first_index, tasks[:repeated_count])

        new_tasks = tasks[repeated_count:]
        if new_tasks and batch.closed is not None:
            raise AlreadyDone(
                "The batch is closed, so no tasks can be added. Submit them as a new batch.",
                id=batch.id,
            )
        return self._append_tasks(batch, new_tasks, close=close)

    def _append_tasks(
        self, batch: Batch, new_tasks: Sequence[NewTask], *, close: bool
    ) -> tuple[Batch, Sequence[Task]]:
        closing = close and batch.closed is None
        is_heartbeat = batch.idle_timeout is not None and batch.closed is None
        if not (new_tasks or closing or is_heartbeat):
            return batch, ()

        now = self._store.now()
        total = batch.total + len(new_tasks)
        if total > MAX_TASKS_PER_BATCH:
            raise Invalid(f"A batch has at most {MAX_TASKS_PER_BATCH:,} tasks.", field="tasks")

        pins = dict(batch.toolchains)
        tasks = [
            self._task_factory.create(
                self._toolchains.bind(new_task, pins),
                batch_task_id(batch.id, batch.total + offset),
                now,
                TaskOrigin(batch=batch.id),
            )
            for offset, new_task in enumerate(new_tasks)
        ]

        closed_at = now if closing else batch.closed
        problems = tuple(sorted({*batch.problems, *problems_of(tasks)}))
        if problems and batch.ttl is not None:
            raise Invalid(
                "A batch with a ttl cannot hold submissions to a problem, because scores depend on "
                "them. Submit them in a batch without a ttl.",
                field="ttl",
            )

        return _replace(
            batch,
            total=total,
            generated=total,
            last_added_at=now,
            closed=closed_at,
            problems=problems,
            toolchains=pins,
        ), tasks

    def _check_repeated_tasks(
        self, batch: Batch, first_index: int, tasks: Sequence[NewTask]
    ) -> None:
        """Raise KeyReused unless the repeated tasks equal the stored ones. Purged tasks are not compared."""
        task_ids = [batch_task_id(batch.id, first_index + n) for n in range(len(tasks))]
        stored_tasks = self._store.get(task_ids) if task_ids else {}
        for offset, (id_, new_task) in enumerate(zip(task_ids, tasks, strict=True)):
            stored = stored_tasks.get(id_)
            if stored is not None and not is_same_submission(new_task, stored):
                raise KeyReused(
                    f"The batch has a different task at index {first_index + offset}. Send the same "
                    "tasks as before, or submit a new batch.",
                    id=stored.id,
                    index=offset,
                )

    # -- reading -------------------------------------------------------------------------

    def batch(self, batch_id: BatchId, wait: float = 0.0) -> BatchView:
        if finite_or_zero(wait) <= 0:
            return self._build_view(*self._get_batch(batch_id))
        with self._watchers.watch(batch_id, min(wait, MAX_WAIT_SECONDS)) as watch:
            batch, counters = self._get_batch(batch_id)
            is_waiting = True
            while is_waiting and batch.done is None:
                explain = partial(self._schedulability.explain_batch, batch)
                is_waiting = wait_while_schedulable(watch, explain)
                batch, counters = self._get_batch(batch_id)
            return self._build_view(batch, counters)

    def _get_batch(self, batch_id: BatchId) -> tuple[Batch, BatchCounters]:
        entry = self._store.batches([batch_id]).get(batch_id)
        if entry is None or entry[0].purging:
            raise NotFound(f"There is no batch {batch_id}. See: accord batch list", id=batch_id)
        return entry

    def _build_view(self, batch: Batch, counters: BatchCounters) -> BatchView:
        reduce_status = self._reduce_task_status(batch)
        view = _make_view(batch, counters, self._store.now(), reduce_status)
        if batch.has_dependents:
            dependents = self._store.tasks_held_by(
                dependency_holder(batch.id), MAX_LISTED_DEPENDENTS
            )
            view = _replace(view, dependents=tuple(task.id for task in dependents))
        view = _replace(
            view,
            unschedulable=self._schedulability.explain_batch(batch),
            ran_again=self._store.count_held_by(rerun_holder(batch.id)),
        )
        return self._add_explanation(view)

    def _add_explanation(self, view: BatchView) -> BatchView:
        batch = view.batch
        explanation = explain_batch(view)
        if view.unschedulable:
            explanation += f" A task is held up. {view.unschedulable}"
        has_tasks_to_generate = batch.done is None and batch.generated < batch.total
        if has_tasks_to_generate and not self._storage.has_capacity(batch.user):
            explanation += (
                " No more tasks are created until storage is available: accord user storage"
            )
        return _replace(view, explanation=explanation)

    def _reduce_task_status(self, batch: Batch) -> Status | None:
        return self._reduce_task_statuses([batch]).get(batch.id)

    def _reduce_task_statuses(self, batches: Iterable[Batch]) -> dict[BatchId, Status]:
        batch_by_task = {batch.reduce_task: batch.id for batch in batches if batch.reduce_task}
        tasks = self._store.get(list(batch_by_task)) if batch_by_task else {}
        return {batch_by_task[id_]: status_of(task) for id_, task in tasks.items()}

    def batches(self, query: BatchQuery) -> BatchPage:
        if not 1 <= query.limit <= 1000:
            raise Invalid("limit must lie between 1 and 1000.", field="limit")
        if query.cursor is not None and parse_task_id(query.cursor) != query.cursor:
            raise Invalid("cursor must come from an earlier page.", field="cursor")
        page, has_more = self._read_page(query)
        now = self._store.now()
        visible = [(batch, counters) for batch, counters in page if not batch.purging]
        reduce_statuses = self._reduce_task_statuses(batch for batch, _ in visible)
        views = [
            _make_view(batch, counters, now, reduce_statuses.get(batch.id))
            for batch, counters in visible
        ]
        return BatchPage(
            items=tuple(map(self._add_explanation, views)),
            next=page[-1][0].id if has_more else None,
        )

    def _read_page(self, query: BatchQuery) -> tuple[list[tuple[Batch, BatchCounters]], bool]:
        """Return a page that is limited in bytes too, and whether more batches follow."""
        page: list[tuple[Batch, BatchCounters]] = []
        size = 0
        step = _replace(query, limit=min(query.limit + 1, _BATCHES_PER_READ))
        while True:
            entries = self._store.search_batches(step)
            for entry in entries:
                if len(page) == query.limit or size >= MAX_BATCH_PAGE_BYTES:
                    return page, True
                page.append(entry)
                size += len(encode(entry[0]))
            if len(entries) < step.limit:
                return page, False
            step = _replace(step, cursor=page[-1][0].id)

    def results(self, batch_id: BatchId, cursor: str, limit: int) -> ResultsPage:
        if cursor and parse_task_id(cursor) != cursor:
            raise Invalid("cursor must come from earlier results.", field="cursor")
        self._get_batch(batch_id)
        page_size = max(1, min(limit, _TASKS_PER_PAGE))
        tasks = self._store.batch_tasks(batch_id, (), TaskId(cursor) if cursor else None, page_size)
        return self._build_results_page(tasks, page_size)

    def finished_results(
        self, batch_id: BatchId, indexes: Sequence[int], wait: float = 0.0
    ) -> ResultsPage:
        if len(indexes) > MAX_AWAITED_TASKS or not all(
            0 <= n < MAX_TASKS_PER_BATCH for n in indexes
        ):
            message = f"Give at most {MAX_AWAITED_TASKS:,} indexes of the batch's tasks."
            raise Invalid(message, field="indexes")

        seconds = min(finite_or_zero(wait), MAX_WAIT_SECONDS)
        with self._watchers.watch(name_finishes(batch_id), seconds) as watch:
            while True:
                total = self._get_batch(batch_id)[0].total
                ids = [batch_task_id(batch_id, n) for n in sorted(set(indexes)) if n < total]
                finished = list(itertools.islice(self._read_finished(ids), _TASKS_PER_PAGE))
                if finished or not watch.wait():
                    return self._build_results_page(finished, _TASKS_PER_PAGE)

    def _read_finished(self, ids: Sequence[TaskId]) -> Iterator[Task]:
        for start in range(0, len(ids), _TASKS_PER_PAGE):
            page = ids[start : start + _TASKS_PER_PAGE]
            tasks = self._store.get(page)
            yield from (tasks[id_] for id_ in page if id_ in tasks and is_done(tasks[id_]))

    def _build_results_page(self, tasks: Sequence[Task], page_size: int) -> ResultsPage:
        lines: list[bytes] = []
        remaining_bytes = MAX_RESULTS_PAGE_BYTES
        for task in tasks:
            lines.append(encode_record(result_record(task, self._blobs)))
            remaining_bytes -= len(lines[-1])
            if remaining_bytes <= 0:
                break
        is_last_page = len(lines) == len(tasks) < page_size
        return ResultsPage(
            lines=tuple(lines), next=None if is_last_page or not lines else tasks[len(lines) - 1].id
        )

    # -- updating ------------------------------------------------------------------------

    def cancel_batch(self, batch_id: BatchId, actor: str = "") -> BatchView:

        def request_cancel(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            if batch.cancel_requested_at is not None:
                return batch, ()
            if batch.done is not None:
                raise AlreadyDone(
                    "The batch is already done, so it cannot be cancelled.", id=batch_id
                )
            self._submissions.check_batch(Change.CANCEL, batch, actor)
            now = self._store.now()
            closed_at = batch.closed or now
            return _replace(batch, cancel_requested_at=now, closed=closed_at, retry_before=None), ()

        self._update_batch(batch_id, request_cancel)
        return self.batch(batch_id)

    def retry_batch(self, batch_id: BatchId) -> BatchView:
        counters = self._get_batch(batch_id)[1]

        def request_retry(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            self._submissions.check_batch(Change.RETRY, batch, batch.user)
            status = status_of_batch(batch, counters)
            if status is BatchStatus.CANCELLING:
                raise NotDone(
                    "The batch is being cancelled. Wait until it is cancelled, then retry it.",
                    id=batch_id,
                    status=status,
                )
            if batch.retry_before is not None or not self._has_retryable_tasks(batch, counters):
                return batch, ()
            _check_reduce_attempts(batch)
            self._storage.check_capacity(batch.user)
            return _reset_for_retry(batch, self._store.now()), ()

        self._update_batch(batch_id, request_retry)
        return self.batch(batch_id)

    def replace_tasks(self, batch_id: BatchId, tasks: Sequence[NewTask]) -> BatchView:
        self._task_factory.admit_all(tasks)
        if any(dependency.id == batch_id for task in tasks for dependency in task.spec.after):
            raise Invalid("A task cannot wait for its own batch.", field="after")

        originals = self._store.get([task.retry_of for task in tasks if task.retry_of])
        pairs = [
            (_require_replaceable(originals.get(task.retry_of or TaskId("")), batch_id), task)
            for task in tasks
        ]

        now = self._store.now()
        pins = dict(self._get_batch(batch_id)[0].toolchains)
        replacements = [
            self._task_factory.create(
                self._toolchains.bind(task, pins),
                next_attempt_id(original.id),
                now,
                TaskOrigin(batch=batch_id, parameters=original.parameters),
            )
            for original, task in pairs
            if original.retried_by is None and has_next_attempt_id(original.id)
        ]

        def add_replacements(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            self._submissions.check_batch(Change.RETRY, batch, batch.user)
            if is_cut_short(batch):
                raise NotDone(
                    "The batch was cancelled, and has other tasks to finish or create. To continue it, "
                    "retry the whole batch.",
                    id=batch_id,
                )
            batch = _replace(batch, toolchains={**pins, **batch.toolchains})
            if batch.done is None and batch.reduce_task is None:
                return _replace(batch, last_added_at=now), replacements
            _check_reduce_attempts(batch)
            return _replace(
                _reset_for_retry(batch, now), retry_before=None, last_added_at=now
            ), replacements

        if replacements:
            self._update_batch(batch_id, add_replacements)
            events = {
                task.retry_of: (Replaced(by=task.id),) for task in replacements if task.retry_of
            }
            self._task_updater.apply_events(events)
        return self.batch(batch_id)

    def _has_retryable_tasks(self, batch: Batch, counters: BatchCounters) -> bool:
        if batch.cancel_requested_at is not None or not RETRYABLE_STATUSES.isdisjoint(
            counters.by_status
        ):
            return True
        reduce_status = self._reduce_task_status(batch)
        return (
            reduce_status is not None and reduce_status.done and reduce_status is not Status.SUCCESS
        )

    def purge_batch(self, batch_id: BatchId, actor: str = "") -> None:

        def request_purge(batch: Batch) -> tuple[Batch, Sequence[Task]]:
            if batch.done is None:
                raise NotDone(
                    "The batch is not done. Wait for it, or cancel it first.", id=batch_id
                )
            self._submissions.check_batch(Change.PURGE, batch, actor)
            return _replace(batch, purging=True), ()

        self._update_batch(batch_id, request_purge)

    def _update_batch(
        self, batch_id: BatchId, change: Callable[[Batch], tuple[Batch, Sequence[Task]]]
    ) -> Batch:
        """Update a batch by compare-and-swap, and add the tasks that ``change`` returns in the same
        commit.
        """
        for _ in cas_attempts("batch"):
            batch, _counters = self._get_batch(batch_id)
            updated, tasks = change(batch)
            if updated is batch:
                return batch
            with self._submissions.admit(tasks, batch.user):
                if self._task_updater.update_batch(updated, tasks):
                    break
        return _replace(updated, version=updated.version + 1)


def _require_replaceable(task: Task | None, batch_id: BatchId) -> Task:
    """Return the task that is to be replaced. Raises NotFound if it is not in the batch, or NotDone."""
    if task is None or task.batch != batch_id:
        raise NotFound(f"retry_of must name a task of batch {batch_id}.", field="retry_of")
    if not is_done(task):
        raise NotDone("The task is not done. Wait for it, or cancel it first.", id=task.id)
    return task


def _check_reduce_attempts(batch: Batch) -> None:
    """Raise AlreadyDone if no id is left for another reduce task.

    The reduce task combines the batch's results, and has as many attempts as any task.
    """
    if batch.reduce_task is not None and batch.reduce_round + 1 >= MAX_ATTEMPTS_PER_INDEX:
        raise AlreadyDone(
            f"The batch had {MAX_ATTEMPTS_PER_INDEX} reduce tasks, and no more are possible. Submit a "
            "new batch instead.",
            id=batch.id,
        )


def _reset_for_retry(batch: Batch, now: float) -> Batch:
    """Return the batch as running again. If it had a reduce task, it will get a new one."""
    had_reduce_task = batch.reduce_task is not None
    return _replace(
        batch,
        retry_before=now,
        cancel_requested_at=None,
        done=None,
        idle_seconds=batch.idle_seconds + (now - batch.done if batch.done else 0.0),
        reduce_task=None,
        reduce_round=batch.reduce_round + had_reduce_task,
        omitted=0,
        on_finish_notified=False,
    )


def _make_view(
    batch: Batch, counters: BatchCounters, now: float, reduce_status: Status | None
) -> BatchView:
    return BatchView(
        batch=batch,
        counters=counters,
        status=status_of_batch(batch, counters),
        now=now,
        reduce_status=reduce_status,
    )
