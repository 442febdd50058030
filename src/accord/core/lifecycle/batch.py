"""The state machine of a batch.

The batch document holds the request and its progress. The store keeps the task counts by status next to it
(``BatchCounters``) and updates them in the same commits as the tasks. ``next_step`` derives the next action
from this state alone, so a batch interrupted by a crash resumes and reaches the same end.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping

import msgspec

from accord.core.lifecycle.status import OPEN_STATUSES, Status, dependency_outcome_of
from accord.core.lifecycle.status_keys import count_by_display_status, count_by_status
from accord.core.model.ids import BatchId, Digest, TaskId, UserName
from accord.core.model.parameters import Axis, TableAxis
from accord.core.model.result import ToolchainInfo
from accord.core.model.spec import Assimilation, Labels, Name, Spec, Ttl
from accord.core.model.task import DependencyOutcome, NewTask, Task

DEFAULT_CUSHION = 1000
"""How many unsent tasks are kept ready in the store for a batch that generates its tasks from a template."""
THROUGHPUT_BUCKET_SECONDS = 10.0
MAX_THROUGHPUT_BUCKETS = 61
"""The number of time buckets of completed tasks that a batch keeps: ten minutes of history."""
SUBMISSION_IDLE_TIMEOUT_SECONDS = 3600.0
"""After this long, an interrupted submission is closed with the tasks received so far."""
ALWAYS_DUE = 1 << 62
"""A threshold above any task count, so that the batch always needs attention."""

RETRYABLE_STATUSES = frozenset(s for s in Status if s.done and s is not Status.SUCCESS)
"""The statuses of the tasks that a batch retry resubmits: every final status except success."""


class BatchSource(enum.StrEnum):
    """The source of a batch's tasks."""

    LIST = "list"
    STREAM = "stream"
    TEMPLATE = "template"


class BatchStatus(enum.StrEnum):
    """The user-visible status. ``done`` and ``cancelled`` are final unless the batch is retried."""

    RECEIVING = "receiving"
    """Tasks may still be added."""
    RUNNING = "running"
    FINISHING = "finishing"
    """All tasks are done except the reduce task."""
    CANCELLING = "cancelling"
    DONE = "done"
    CANCELLED = "cancelled"

    @property
    def done(self) -> bool:
        return self in {BatchStatus.DONE, BatchStatus.CANCELLED}


class NewBatch(msgspec.Struct, frozen=True, kw_only=True):
    """A request to create a batch."""

    user: UserName
    source: BatchSource
    name: Name = ""
    labels: Labels = {}
    key: str | None = None
    """The idempotency key, unique per user among batches."""
    fingerprint: str = ""
    """A hash of the content, if all of it is known. A request that repeats the key must have the same one."""
    template: NewTask | None = None
    axes: tuple[Axis, ...] = ()
    cushion: int = DEFAULT_CUSHION
    reduce: NewTask | None = None
    """The reduce task, which receives the batch's results as its data."""
    stays_open: bool = False
    """True if tasks may be added until the batch is explicitly closed."""
    idle_timeout: float | None = None
    """An open batch is closed once nothing, not even an empty list, was added for this many seconds."""
    on_finish: Assimilation | None = None
    """The handler to notify when the batch ends."""
    ttl: Ttl = None
    """The batch and its tasks are deleted this many seconds after it is done or cancelled."""


class Batch(msgspec.Struct, frozen=True, kw_only=True):
    """The stored batch document. Every update is a compare-and-swap on ``version``. Times are by
    the database's clock.
    """

    id: BatchId
    user: UserName
    source: BatchSource
    created: float
    name: str = ""
    labels: Mapping[str, str] = {}
    key: str | None = None
    fingerprint: str = ""
    template: NewTask | None = None
    axes: tuple[Axis, ...] = ()
    quotes_values: bool = True
    """False for a sweep from 0.7 or earlier, whose values are part of its shell scripts. All tasks of a
    sweep are filled in alike, also those that are generated or retried after an upgrade.
    """
    cushion: int = DEFAULT_CUSHION
    reduce: NewTask | None = None
    stays_open: bool = False
    idle_timeout: float | None = None
    on_finish: Assimilation | None = None
    on_finish_notified: bool = False
    """True once ``on_finish`` has been notified."""
    ttl: float | None = None
    version: int = 1
    total: int = 0
    """The number of tasks that the template expands to, or that have been added so far."""
    generated: int = 0
    """The number of tasks stored so far. The rest, up to ``total``, have yet to be generated."""
    row_offset: int = 0
    """The byte offset of the next task's row in the parameter table's blob."""
    last_added_at: float = 0.0
    """When tasks were last added."""
    closed: float | None = None
    """When the batch stopped accepting tasks."""
    interrupted: bool = False
    """True if the batch was closed because its submission was interrupted."""
    cancel_requested_at: float | None = None
    retry_before: float | None = None
    """Tasks that failed up to this time are being retried. None if no retry is in progress."""
    reduce_task: TaskId | None = None
    reduce_round: int = 0
    """The number of reduce tasks submitted so far. Each retry adds one."""
    omitted: int = 0
    """The number of result files and lines that did not fit into the reduce task's data. Only releases up
    to 0.7 ran such a task.
    """
    done: float | None = None
    idle_seconds: float = 0.0
    """How long the batch was done before its retries."""
    has_dependents: bool = False
    """True if dependent tasks have yet to be notified that the batch has ended."""
    purging: bool = False
    """True while the batch and its tasks are being deleted. It is hidden from then on."""
    toolchains: Mapping[str, ToolchainInfo] = {}
    """The exact compiler or interpreter chosen for the batch's tasks, by the language and version
    that they ask for.
    """
    problems: tuple[str, ...] = ()
    """The problems to which the batch's tasks were submitted."""


class BatchCounters(msgspec.Struct, frozen=True, kw_only=True):
    """A batch's task counts, by status and by completion time."""

    counts: Mapping[str, int] = {}
    """The number of tasks by status key. Compiling tasks count as running. Keys with a count of
    zero are omitted.
    """
    ended: Mapping[int, int] = {}
    """Completed tasks by time bucket (time // THROUGHPUT_BUCKET_SECONDS). Only recent buckets are kept."""

    @property
    def by_status(self) -> dict[Status, int]:
        return count_by_status(self.counts)

    @property
    def by_display_status(self) -> dict[str, int]:
        return count_by_display_status(self.counts)

    @property
    def open(self) -> int:
        """The number of tasks that are not done."""
        return sum(n for status, n in self.counts.items() if status in OPEN_STATUSES)

    @property
    def pending(self) -> int:
        """The number of tasks that have yet to be sent, including those to be retried."""
        return self.counts.get(Status.PENDING, 0) + self.counts.get(Status.RETRYING, 0)

    @property
    def done(self) -> int:
        return sum(self.counts.values()) - self.open

    def with_deltas(self, deltas: Mapping[str, int], ended: int, now: float) -> BatchCounters:
        """Return a copy with ``deltas`` added and ``ended`` tasks recorded as completed at ``now``."""
        counts = dict(self.counts)
        for status, delta in deltas.items():
            counts[status] = counts.get(status, 0) + delta
        buckets = dict(self.ended)
        if ended:
            bucket = int(now // THROUGHPUT_BUCKET_SECONDS)
            buckets[bucket] = buckets.get(bucket, 0) + ended
            buckets = {b: n for b, n in buckets.items() if b > bucket - MAX_THROUGHPUT_BUCKETS}
        return BatchCounters(counts={s: n for s, n in counts.items() if n}, ended=buckets)

    def throughput(self, now: float) -> float:
        """Return the tasks completed per second, over about the last minute.

        >>> BatchCounters(ended={10: 50, 11: 70}).throughput(125.0)
        4.8
        """
        bucket = int(now // THROUGHPUT_BUCKET_SECONDS)
        recent = {b: n for b, n in self.ended.items() if bucket - 6 <= b <= bucket}
        if not recent:
            return 0.0
        window_start = min(recent) * THROUGHPUT_BUCKET_SECONDS
        return sum(recent.values()) / max(now - window_start, THROUGHPUT_BUCKET_SECONDS)


def batch_blobs(batch: Batch) -> frozenset[Digest]:
    """Return the digests of the blobs that must not be garbage-collected while the batch exists."""
    specs: list[Spec] = [new_task.spec for new_task in (batch.template, batch.reduce) if new_task]
    contents = [content for spec in specs for content in spec.contents]
    contents += [axis.rows for axis in batch.axes if isinstance(axis, TableAxis)]
    return frozenset(content.digest for content in contents if content.inline is None)


def batch_expires_at(batch: Batch) -> float | None:
    """Return when the deletion of the batch is to begin, or None if no deletion is scheduled."""
    if batch.ttl is None or batch.done is None or batch.purging:
        return None
    if _has_pending_notifications(batch):  # their receivers may want to read the batch
        return None
    return batch.done + batch.ttl


def is_cut_short(batch: Batch) -> bool:
    """Return whether a batch was cancelled, and would start or keep other tasks if it ran again."""
    has_other_tasks = batch.done is None or batch.generated < batch.total
    return batch.cancel_requested_at is not None and has_other_tasks


def _has_pending_notifications(batch: Batch) -> bool:
    return batch.has_dependents or (batch.on_finish is not None and not batch.on_finish_notified)


class BatchQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Filters for listing batches. All must match; None matches anything."""

    user: UserName | None = None
    labels: Mapping[str, str] = {}
    live: bool | None = None
    """True selects unfinished batches, False finished ones."""
    since: float | None = None
    """Selects batches created at or after this time, in seconds since the epoch."""
    until: float | None = None
    """Selects batches created before this time, in seconds since the epoch."""
    search: str = ""
    """A substring of the name or a prefix of the ID, case-insensitive."""
    limit: int = 50
    cursor: str | None = None


class BatchView(msgspec.Struct, frozen=True, kw_only=True):
    """A batch with its counters and derived status."""

    batch: Batch
    counters: BatchCounters
    status: BatchStatus
    now: float
    """The current time by the store's clock, for computing rates and durations."""
    reduce_status: Status | None = None
    """The status of the reduce task, if any. Lists of batches leave this unset."""
    dependents: tuple[TaskId, ...] = ()
    """Some of the tasks that depend on the batch. Lists of batches leave this unset."""
    ran_again: int = 0
    """The number of tasks that ran again after a machine was lost. Lists of batches leave this unset."""
    explanation: str = ""
    """A short explanation of the status and of what happens next."""
    unschedulable: str = ""
    """Why no known executor, and no pool that starts executors on demand, can run the batch's next
    task, or empty. Lists of batches leave this unset.
    """


class BatchPage(msgspec.Struct, frozen=True, kw_only=True):
    """One page of batches, newest first."""

    items: tuple[BatchView, ...]
    next: str | None = None
    """The cursor of the next page, or None on the last page."""


class DueThresholds(msgspec.Struct, frozen=True, kw_only=True):
    """A batch needs attention once its count of open or of pending tasks falls to the threshold. -1 means
    never.
    """

    open: int = -1
    pending: int = -1


def due_thresholds(batch: Batch) -> DueThresholds:
    """Return the task counts at which ``next_step`` must be evaluated for the batch."""
    if batch.purging:
        return DueThresholds(open=ALWAYS_DUE)
    if batch.done is not None:
        return (
            DueThresholds(open=ALWAYS_DUE) if _has_pending_notifications(batch) else DueThresholds()
        )
    if batch.cancel_requested_at or batch.retry_before is not None or batch.reduce_task:
        return DueThresholds(open=ALWAYS_DUE)
    if batch.generated < batch.total:
        return DueThresholds(pending=batch.cushion // 2)
    return DueThresholds(open=0) if batch.closed is not None else DueThresholds()


class BatchStep(enum.StrEnum):
    """The next action to take on a batch."""

    NOTHING = "nothing"
    GENERATE = "generate"
    """Create more tasks from the template."""
    CANCEL = "cancel"
    """Cancel tasks that are not done."""
    RETRY = "retry"
    """Resubmit the unsuccessful tasks, then clear ``retry_before``."""
    REDUCE = "reduce"
    """Collect the results and submit the reduce task."""
    MARK_DONE = "mark_done"
    NOTIFY_DEPENDENTS = "notify_dependents"
    CALL_ASSIMILATOR = "call_assimilator"
    """Notify ``on_finish`` that the batch has ended."""
    PURGE = "purge"
    """Delete the tasks, then the batch."""


def next_step(batch: Batch, counters: BatchCounters, *, reduce_done: bool) -> BatchStep:
    """Return the next action. ``reduce_done`` is true if the reduce task, if any, is done or deleted."""
    if batch.done is not None and batch.has_dependents:
        return BatchStep.NOTIFY_DEPENDENTS
    if batch.done is not None and batch.on_finish is not None and not batch.on_finish_notified:
        return BatchStep.CALL_ASSIMILATOR
    if batch.purging:
        return BatchStep.PURGE
    if batch.done is not None:
        return BatchStep.NOTHING

    if batch.cancel_requested_at is not None:
        running = counters.open > 0 or (batch.reduce_task is not None and not reduce_done)
        return BatchStep.CANCEL if running else BatchStep.MARK_DONE
    if batch.retry_before is not None:
        return BatchStep.RETRY

    if batch.generated < batch.total:
        needs_more_tasks = counters.pending <= batch.cushion // 2
        return BatchStep.GENERATE if needs_more_tasks else BatchStep.NOTHING

    if batch.closed is None or counters.open:
        return BatchStep.NOTHING
    if batch.reduce is None:
        return BatchStep.MARK_DONE
    if batch.reduce_task is None:
        return BatchStep.REDUCE
    return BatchStep.MARK_DONE if reduce_done else BatchStep.NOTHING


def status_of_batch(batch: Batch, counters: BatchCounters) -> BatchStatus:
    if batch.cancel_requested_at is not None:
        return BatchStatus.CANCELLED if batch.done is not None else BatchStatus.CANCELLING
    if batch.done is not None:
        return BatchStatus.DONE
    if batch.closed is None:
        return BatchStatus.RECEIVING
    if batch.generated < batch.total or counters.open or batch.retry_before is not None:
        return BatchStatus.RUNNING
    return BatchStatus.FINISHING if batch.reduce else BatchStatus.RUNNING


def batch_dependency_outcome(
    batch: Batch, counters: BatchCounters, reduce_task: Task | None
) -> DependencyOutcome:
    """Return what dependent tasks are told about a finished batch. Its files are the reduce task's output
    files.
    """
    reduce_completion = (
        dependency_outcome_of(reduce_task) if reduce_task else DependencyOutcome(id=batch.id)
    )
    failed = "cancelled" if batch.cancel_requested_at is not None else _describe_failures(counters)
    return msgspec.structs.replace(
        reduce_completion, id=batch.id, failed=failed or reduce_completion.failed
    )


def explain_batch(view: BatchView) -> str:
    """Explain in plain text why a batch has its status and what happens next."""
    return _EXPLAINERS[view.status](view)


def _explain_receiving(view: BatchView) -> str:
    if view.batch.idle_timeout is not None:
        return (
            f"{_describe_progress(view)} Its submitter may add more tasks. The batch is closed if "
            f"the submitter is silent for {view.batch.idle_timeout:g} seconds."
        )
    if view.batch.stays_open:
        return (
            f"{_describe_progress(view)} The batch is open, so more tasks can be added. "
            "Close it to finish it."
        )
    return (
        f"{_describe_progress(view)} More tasks are still arriving. If the submission is "
        "interrupted, send it again with the same key. No task runs twice."
    )


def _explain_running(view: BatchView) -> str:
    batch = view.batch
    ungenerated = view.batch.total - view.batch.generated
    text = _describe_progress(view)
    if batch.retry_before is not None:
        return f"{text} The failed tasks are being submitted again."
    if ungenerated:
        text += (
            f" {ungenerated:,} more tasks will be created later, so that at most {batch.cushion:,} "
            "wait at the same time."
        )
    if batch.reduce is not None:
        text += " When all are done, the reduce task receives their results."
    return text


def _explain_reducing(view: BatchView) -> str:
    if view.batch.reduce_task is None:
        return "All of its tasks are done. Their results are being collected for the reduce task."
    return (
        f"All of its tasks are done; the reduce task {view.batch.reduce_task} is "
        f"{view.reduce_status or 'being submitted'}."
    )


def _explain_cancelling(view: BatchView) -> str:
    return f"{view.counters.open:,} tasks are being cancelled. The batch is cancelled when all of them are."


def _explain_done(view: BatchView) -> str:
    succeeded = view.counters.counts.get(Status.SUCCESS, 0)
    failed = view.counters.done - succeeded
    text = f"All of its {view.counters.done:,} tasks are done: {succeeded:,} succeeded"
    text += (
        f", {failed:,} did not ({_describe_failures(view.counters)}). Retry runs these again."
        if failed
        else "."
    )
    if view.batch.interrupted:
        text += " The submission was interrupted, so the tasks after these never arrived."
    if view.reduce_status is not None and view.reduce_status is not Status.SUCCESS:
        text += " The reduce task did not succeed."
    if view.batch.omitted:
        text += f" {view.batch.omitted:,} results or files were too large for the data of the reduce task."
    return text


def _explain_cancelled(view: BatchView) -> str:
    ungenerated = view.batch.total - view.batch.generated
    finished = view.counters.done - view.counters.by_status.get(Status.CANCELLED, 0)
    text = f"It was cancelled after {finished:,} of {view.batch.total:,} tasks."
    return f"{text} {ungenerated:,} more tasks were never created." if ungenerated else text


def _describe_progress(view: BatchView) -> str:
    counts = view.counters
    return f"{counts.done:,} of {view.batch.total:,} tasks are done, {_running_count(counts):,} running."


def _describe_failures(counters: BatchCounters) -> str:
    """List the counts of unsuccessful tasks by status, most frequent first."""
    failure_counts = [
        (n, s)
        for s, n in counters.by_display_status.items()
        if n and s not in {*OPEN_STATUSES, Status.SUCCESS}
    ]
    return ", ".join(
        f"{n:,} {s.replace('_', ' ')}" for n, s in sorted(failure_counts, reverse=True)
    )


def _running_count(counters: BatchCounters) -> int:
    return counters.open - counters.pending


_EXPLAINERS = {
    BatchStatus.RECEIVING: _explain_receiving,
    BatchStatus.RUNNING: _explain_running,
    BatchStatus.FINISHING: _explain_reducing,
    BatchStatus.CANCELLING: _explain_cancelling,
    BatchStatus.DONE: _explain_done,
    BatchStatus.CANCELLED: _explain_cancelled,
}
