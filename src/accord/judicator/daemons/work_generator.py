"""The periodic jobs that advance batches: generate tasks from a template, cancel, retry, mark as
done, purge.

Each pass (one run of a job) processes one page of tasks for every batch that needs work. The batch
and that page's tasks are written in one commit, so the next pass resumes exactly there.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

import msgspec

from accord.core.lifecycle.batch import (
    RETRYABLE_STATUSES,
    SUBMISSION_IDLE_TIMEOUT_SECONDS,
    Batch,
    BatchCounters,
    BatchStep,
    next_step,
    status_of_batch,
)
from accord.core.lifecycle.events import CancelRequested, Replaced
from accord.core.lifecycle.state_machine import TaskOrigin, create_rejected_task
from accord.core.lifecycle.status import OPEN_STATUSES, Status, TaskQuery, is_done
from accord.core.model.errors import Corrupt, Forbidden, Invalid, NotFound
from accord.core.model.ids import (
    BatchId,
    TaskId,
    UserName,
    batch_task_id,
    has_next_attempt_id,
    next_attempt_id,
    reduce_task_id,
)
from accord.core.model.parameters import TableAxis, inner_size, parameters_at
from accord.core.model.result import Content
from accord.core.model.serialization import encode
from accord.core.model.spec import Assimilation
from accord.core.model.task import NewTask, Scalar, Task, copy_for_retry
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.periodic import FailureBackoff
from accord.judicator.daemons.user_workers import UserWorkers
from accord.judicator.daemons.webhook import WebhookAssimilator, encode_event
from accord.judicator.handlers.dependencies import DependencyTracker
from accord.judicator.handlers.results_archive import ResultsArchive
from accord.judicator.handlers.tasks import TaskFactory
from accord.judicator.records.blob_ledger import announce_expiry
from accord.judicator.scheduler.messages import PurgeBatch
from accord.judicator.scheduler.tasks import MAX_BYTES_PER_TURN
from accord.ports.assimilator import Assimilator, awaits_delivery
from accord.ports.blobs import BlobStore
from accord.ports.store import TaskStore
from accord.system import logs

MAX_TASKS_PER_STEP = 500
"""The number of tasks that one step of a batch handles. It is limited so that no batch delays the
others.
"""
BATCH_PAGE_SIZE = 200
STALE_CHECK_INTERVAL_SECONDS = 10.0

_CANCELLABLE_STATUSES = tuple(
    s for s in Status if s in OPEN_STATUSES and s is not Status.CANCELLING
)
_RETRYABLE_STATUSES = tuple(s for s in Status if s in RETRYABLE_STATUSES)
_replace = msgspec.structs.replace
_log = logs.get_logger("jobs")
_row_decoder = msgspec.json.Decoder(list[Scalar])


class AdvanceBatches:
    """Performs the next step of every batch that is due."""

    name = "batches"
    interval_seconds = 0.0

    def __init__(
        self,
        context: JudicatorContext,
        task_factory: TaskFactory,
        dependencies: DependencyTracker,
        wake_finalizer: Callable[[], None],
    ) -> None:
        self._dependencies = dependencies
        self._wake_finalizer = wake_finalizer
        """Called when a reduce task or webhook is due, which ``FinalizeBatches`` handles."""
        self._store = context.store
        self._task_updater = context.task_updater
        self._task_factory = task_factory
        self._loop = context.loop
        self._executors = context.executors
        self._storage = context.storage
        self._submissions = context.submissions
        self._blobs = context.blobs

        self._sweep_reader = SweepReader(context.blobs)
        self._backoff: FailureBackoff[BatchId] = FailureBackoff()
        self._retry_cursors: dict[BatchId, tuple[float, TaskId]] = {}
        """By batch: the time of the current retry request, and the last task scanned for it."""
        self._next_stale_check_at = 0.0

        self._steps: dict[BatchStep, Callable[[Batch, BatchCounters, float], int]] = {
            BatchStep.GENERATE: self._generate,
            BatchStep.CANCEL: self._cancel,
            BatchStep.RETRY: self._retry,
            BatchStep.MARK_DONE: self._conclude,
            BatchStep.NOTIFY_DEPENDENTS: self._notify_dependents,
            BatchStep.PURGE: self._purge,
        }

    def run(self, now: float) -> int:
        """Perform one step for each due batch, and return how many steps made progress."""
        progress_count = self._close_stale(now)
        cursor: BatchId | None = None
        while True:
            due = self._store.due_batches(BATCH_PAGE_SIZE, cursor)
            progress_count += sum(
                self._step_with_backoff(batch, counters, now) > 0 for batch, counters in due
            )
            if len(due) < BATCH_PAGE_SIZE:
                return progress_count
            cursor = due[-1][0].id

    def _step_with_backoff(self, batch: Batch, counters: BatchCounters, now: float) -> int:
        work = partial(self._run_next_step, batch, counters, now)
        return self._backoff.attempt(batch.id, now, work, partial(_log_batch_failure, batch))

    def _run_next_step(self, batch: Batch, counters: BatchCounters, now: float) -> int:
        step = next_step(batch, counters, reduce_done=is_reduce_task_done(self._store, batch))
        if step in {BatchStep.REDUCE, BatchStep.CALL_ASSIMILATOR}:
            self._wake_finalizer()
        work = self._steps.get(step)
        return work(batch, counters, now) if work else 0

    # -- steps; each returns the amount of work ------------------------------------------

    def _generate(self, batch: Batch, counters: BatchCounters, now: float) -> int:
        """Create the next tasks from the batch's template, until ``batch.cushion`` tasks are
        pending.

        The tasks and the batch's count of generated tasks are stored in one commit.
        """
        if batch.template is None or not self._storage.has_capacity(batch.user):
            return 0

        template = batch.template
        count = min(
            batch.cushion - counters.pending,
            batch.total - batch.generated,
            _count_tasks_per_step([(template, self._dependencies.known_ends(template))]),
        )

        values, offset = self._sweep_reader.next_values(batch, count)
        tasks = [
            self._task_factory.from_template(
                template,
                parameters,
                batch_task_id(batch.id, batch.generated + index),
                now,
                batch,
            )
            for index, parameters in enumerate(values)
        ]

        updated = _replace(
            batch, generated=batch.generated + len(tasks), row_offset=offset, last_added_at=now
        )
        return len(tasks) if self._task_updater.update_batch(updated, tasks) else 0

    def _cancel(self, batch: Batch, _counters: BatchCounters, _now: float) -> int:
        tasks = self._store.batch_tasks(batch.id, _CANCELLABLE_STATUSES, None, MAX_TASKS_PER_STEP)
        if batch.reduce_task is not None:
            reduce_tasks = self._store.get([batch.reduce_task])
            tasks += [
                t for t in reduce_tasks.values() if not is_done(t) and not t.cancel_requested_at
            ]
        return self._cancel_tasks(tasks)

    def _cancel_tasks(self, tasks: Sequence[Task]) -> int:
        event = CancelRequested(alive=self._executors.live_registrations())
        results = self._task_updater.apply_events({task.id: (event,) for task in tasks})
        return sum(not c.refusals for c in results.values())

    def _retry(self, batch: Batch, _counters: BatchCounters, now: float) -> int:
        """Create a new attempt for each failed task, then mark the old one as replaced.

        A crash in between leaves both until the next pass. The new id is derived from the old one, so no
        attempt is created twice.
        """
        self._cancel_previous_reduce_task(batch)
        if not self._storage.has_capacity(batch.user):
            return 0

        requested_at = batch.retry_before or 0.0
        cursor_requested_at, last_id = self._retry_cursors.get(batch.id, (requested_at, None))
        cursor = last_id if cursor_requested_at == requested_at else None
        tasks = self._store.batch_tasks(batch.id, _RETRYABLE_STATUSES, cursor, MAX_TASKS_PER_STEP)
        if not tasks:
            return self._end_retry(batch)

        tasks = tasks[: _count_tasks_per_step([(t.spec, t.dependency_outcomes) for t in tasks])]
        to_retry = [
            t for t in tasks if (t.done_time or 0.0) <= requested_at and has_next_attempt_id(t.id)
        ]
        retries = [self._make_retry(batch, task, now) for task in to_retry]

        try:
            with self._submissions.admit(retries, batch.user):
                updated = _replace(batch, last_added_at=now)
                if retries and not self._task_updater.update_batch(updated, retries):
                    return 0
        except (Forbidden, NotFound) as error:
            # The tasks are submissions to a problem that has closed or changed since the retry was
            # requested.
            extra = {"action": "retry_refused", "batch": batch.id, "reason": error.message}
            _log.info("The retry of a batch was refused", extra=extra)
            return self._end_retry(batch)

        events = {task.id: (Replaced(by=next_attempt_id(task.id)),) for task in to_retry}
        self._task_updater.apply_events(events)
        self._retry_cursors[batch.id] = (requested_at, tasks[-1].id)
        return len(tasks)

    def _end_retry(self, batch: Batch) -> int:
        self._retry_cursors.pop(batch.id, None)
        return int(self._task_updater.update_batch(_replace(batch, retry_before=None)))

    def _cancel_previous_reduce_task(self, batch: Batch) -> None:
        """Cancel a reduce task that is still running on the results that the retry replaces."""
        if batch.reduce_round:
            previous = self._store.get([reduce_task_id(batch.id, batch.reduce_round - 1)])
            self._cancel_tasks([task for task in previous.values() if not is_done(task)])

    def _make_retry(self, batch: Batch, task: Task, now: float) -> Task:
        retry_id = next_attempt_id(task.id)
        if batch.template is None or task.edited:
            origin = TaskOrigin(batch=batch.id, parameters=task.parameters)
            return self._task_factory.create(copy_for_retry(task), retry_id, now, origin)
        template = _replace(batch.template, retry_of=task.id)
        return self._task_factory.from_template(template, task.parameters, retry_id, now, batch)

    def _conclude(self, batch: Batch, counters: BatchCounters, now: float) -> int:
        is_stored = self._task_updater.update_batch(_replace(batch, done=now))
        if is_stored:
            extra = {"action": "batch_done", "batch": batch.id, "tasks": counters.done}
            _log.info("A batch is done", extra=extra)
        return int(is_stored)

    def _notify_dependents(self, batch: Batch, counters: BatchCounters, _now: float) -> int:
        if self._dependencies.notify_batch_dependents(batch, counters):
            self._task_updater.update_batch(_replace(batch, has_dependents=False))
        return 1

    def _purge(self, batch: Batch, _counters: BatchCounters, now: float) -> int:
        tasks = self._store.batch_tasks(
            batch.id, (), None, MAX_TASKS_PER_STEP
        ) or self._uncounted_tasks(batch)
        if batch.ttl is not None and batch.done is not None and batch.done + batch.ttl <= now:
            announce_expiry(self._store, [batch, *tasks])
        if tasks:
            # A task stays until its dependents and its result handler have been notified.
            purgeable = [
                task for task in tasks if not (task.has_dependents or awaits_delivery(task))
            ]
            return self._task_updater.purge([task.id for task in purgeable])
        self._loop.call(PurgeBatch(batch.id))
        return 1

    def _uncounted_tasks(self, batch: Batch) -> list[Task]:
        """Return the batch's tasks that its counters exclude: replaced attempts and reduce tasks."""
        first_id = batch_task_id(batch.id, 0)
        page = self._store.search(
            TaskQuery(user=batch.user, cursor=first_id, oldest_first=True, limit=MAX_TASKS_PER_STEP)
        )
        tasks = self._store.get([first_id, *(item.id for item in page.items)])
        return [task for task in tasks.values() if batch.id in (task.batch, task.reduces)]

    def _close_stale(self, now: float) -> int:
        """Close batches that an interrupted submission left open and never resumed."""
        if now < self._next_stale_check_at:
            return 0
        self._next_stale_check_at = now + STALE_CHECK_INTERVAL_SECONDS
        stale = self._store.stale_batches(now - SUBMISSION_IDLE_TIMEOUT_SECONDS, BATCH_PAGE_SIZE)
        closed = [_replace(batch, closed=now, interrupted=True) for batch in stale]
        return sum(map(self._task_updater.update_batch, closed))


def _count_tasks_per_step(samples: Sequence[object]) -> int:
    """Return how many tasks as large as these fit into one commit."""
    largest = max(len(encode(sample)) for sample in samples)
    return max(1, min(MAX_TASKS_PER_STEP, MAX_BYTES_PER_TURN // largest))


def _log_batch_failure(batch: Batch, error: Exception, delay: float) -> None:
    extra = {"action": "batch_failed", "batch": batch.id, "retry_delay": delay}
    _log.warning("A batch step failed and will be retried", extra=extra, exc_info=error)


def is_reduce_task_done(store: TaskStore, batch: Batch) -> bool:
    """Return whether the batch has a reduce task that is done or was purged."""
    if batch.reduce_task is None:
        return False
    task = store.get([batch.reduce_task]).get(batch.reduce_task)
    return task is None or is_done(task)


class SweepReader:
    """Reads the parameter values for a batch's template in order. The batch stores the offset of the
    next table row.
    """

    def __init__(self, blobs: BlobStore) -> None:
        self._blobs = blobs

    def next_values(self, batch: Batch, count: int) -> tuple[list[Mapping[str, Scalar]], int]:
        """Return the next ``count`` parameter sets and the new row offset. Raises Corrupt or NotFound."""
        axes = batch.axes
        first_index = batch.generated
        table = axes[0] if axes and isinstance(axes[0], TableAxis) else None
        if table is None:
            return [parameters_at(axes, n) for n in range(first_index, first_index + count)], 0
        values: list[Mapping[str, Scalar]] = []
        offset = batch.row_offset
        tasks_per_row = inner_size(axes)
        for row, length in self._read_rows(table.rows, offset):
            while len(values) < count:
                values.append(parameters_at(axes, first_index + len(values), row))
                if (first_index + len(values)) % tasks_per_row == 0:
                    offset += length
                    break
            if len(values) >= count:
                return values, offset
        raise Corrupt("The table of a batch has fewer rows than it should.")

    def _read_rows(self, content: Content, offset: int) -> Iterator[tuple[Sequence[Scalar], int]]:
        """Yield the rows from ``offset`` on, each with its length in bytes."""
        for line in self._read_lines(content, offset):
            yield _row_decoder.decode(line), len(line)

    def _read_lines(self, content: Content, offset: int) -> Iterator[bytes]:
        rest = b""
        for chunk in self._read_chunks(content, offset):
            *lines, rest = (rest + chunk).split(b"\n")
            yield from (line + b"\n" for line in lines)
        if rest:
            yield rest

    def _read_chunks(self, content: Content, offset: int) -> Iterator[bytes]:
        if content.inline is not None:
            yield content.inline[offset:]
        else:
            yield from self._blobs.read(content.digest, offset)


class FinalizeBatches:
    """Submits the reduce tasks of batches, and delivers their webhooks.

    When all tasks of a batch are done, their results are archived and passed to its reduce task as data.
    That task is stored in one commit with the batch, so a batch that was cancelled or retried meanwhile
    does not get it. If the archive cannot be whole, the reduce task is created as failed.
    """

    name = "finalize_batches"
    interval_seconds = 0.0

    def __init__(
        self,
        context: JudicatorContext,
        task_factory: TaskFactory,
        assimilators: Mapping[str, Assimilator],
        *,
        delivery_workers: UserWorkers,
        archive_workers: UserWorkers,
    ) -> None:
        self._workers = {
            BatchStep.CALL_ASSIMILATOR: delivery_workers,
            BatchStep.REDUCE: archive_workers,
        }
        self._assimilators = assimilators
        self._task_updater = context.task_updater
        self._store = context.store
        self._blobs = context.blobs
        self._storage = context.storage
        self._policy = context.policy
        self._task_factory = task_factory
        self._backoff: FailureBackoff[BatchId] = FailureBackoff()

    def run(self, now: float) -> int:
        """Hand the reduce tasks and webhooks that are due to the workers. Returns 0, to wait for the next
        interval.
        """
        due: defaultdict[tuple[BatchStep, UserName], deque[BatchId]] = defaultdict(deque)
        cursor: BatchId | None = None
        while page := self._store.due_batches(BATCH_PAGE_SIZE, cursor):
            for batch, counters in page:
                # Whether a reduce task is done does not matter for the workers' steps.
                step = next_step(batch, counters, reduce_done=False)
                if step is BatchStep.REDUCE and self._storage.hold_reason(batch.user):
                    continue
                if step in self._workers and not self._backoff.is_backing_off(batch.id, now):
                    due[step, batch.user].append(batch.id)
            if len(page) < BATCH_PAGE_SIZE:
                break
            cursor = page[-1][0].id
        for (step, user), ids in due.items():
            self._workers[step].submit(self.name, user, partial(self._finalize_next, step, ids))
        for workers in self._workers.values():
            workers.raise_error(self.name)
        return 0

    def _finalize_next(self, step: BatchStep, ids: deque[BatchId]) -> int:
        """Remove the first batch from ``ids``, and perform its step if that is still due. Return 0 if
        there is no batch left.
        """
        if not ids:
            return 0
        for batch, counters in self._store.batches([ids.popleft()]).values():
            if next_step(batch, counters, reduce_done=False) is step:
                self._step_with_backoff(step, batch, counters)
        return 1

    def _step_with_backoff(self, step: BatchStep, batch: Batch, counters: BatchCounters) -> None:
        if step is BatchStep.CALL_ASSIMILATOR and batch.on_finish is not None:
            work = partial(self._deliver_webhook, batch, counters, batch.on_finish)
        elif step is BatchStep.REDUCE and batch.reduce:
            work = partial(self._submit_reduce_task, batch, batch.reduce)
        else:
            return
        self._backoff.attempt(batch.id, self._store.now(), work, partial(_log_batch_failure, batch))

    def _deliver_webhook(
        self, batch: Batch, counters: BatchCounters, assimilation: Assimilation
    ) -> int:
        """Deliver the webhook ``batch.done``. After a crash it may be delivered again, with the
        same ``webhook-id``.
        """
        handler = self._assimilators.get(assimilation.handler)
        if isinstance(handler, WebhookAssimilator):
            payload = {name: getattr(batch, name) for name in ("id", "name", "labels", "total")}
            payload |= {"status": status_of_batch(batch, counters), "counts": counters.by_status}
            ended_at = batch.done or 0.0
            token = f"{batch.id}-{ended_at:.0f}"
            body = encode_event("batch.done", ended_at, payload)
            handler.send("POST", assimilation.options["url"], body, batch.user, token, ended_at)
        return int(self._task_updater.update_batch(_replace(batch, on_finish_notified=True)))

    def _submit_reduce_task(self, batch: Batch, reduce_task: NewTask) -> int:
        task = self._create_reduce_task(batch, reduce_task)
        if not self._task_updater.update_batch(_replace(batch, reduce_task=task.id), [task]):
            return 0
        extra = {"action": "reducing", "batch": batch.id, "task": task.id}
        _log.info("The reduce task of a batch was submitted", extra=extra)
        return 1

    def _create_reduce_task(self, batch: Batch, reduce_task: NewTask) -> Task:
        new_task = _replace(
            reduce_task, name=reduce_task.name or f"reduce {batch.name or batch.id}"
        )
        task_id = reduce_task_id(batch.id, batch.reduce_round)
        origin = TaskOrigin(reduces=batch.id)

        archive = ResultsArchive(self._store, self._blobs, batch, new_task.spec.execute.limits.disk)
        try:
            digest, size = self._blobs.put(archive.chunks(), new_task.user)
        except Invalid as error:
            now = self._store.now()
            return create_rejected_task(new_task, task_id, now, self._policy, origin, error.message)

        spec = _replace(new_task.spec, data=Content(digest=digest, size=size))
        now = self._store.now()  # archiving the results may have taken long
        return self._task_factory.create(_replace(new_task, spec=spec), task_id, now, origin)
