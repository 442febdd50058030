"""The only way to change stored tasks: apply the core's lifecycle rules, then compare-and-swap.

After a conflict the events are applied again to the new version. ``offload_large_outputs`` moves large
streams to the blob store before each write.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence

import msgspec

from accord import logs
from accord.core.grading.autograder import has_autograder
from accord.core.grading.redaction import redact_without_cases
from accord.core.lifecycle.events import Assimilated, Event, Reported
from accord.core.lifecycle.state_machine import decide
from accord.core.model.errors import InvalidTransition, NotFound, Unavailable
from accord.core.model.ids import Digest, ExecutorName, TaskId, UserName
from accord.core.model.policy import Policy
from accord.core.model.replica import Replica, ReplicaState, Stage
from accord.core.model.result import Content, ErrorClass, Failure, Result, StepResult
from accord.core.model.serialization import encode
from accord.core.model.task import (
    MAX_INLINE_STREAM_BYTES,
    MAX_INLINE_TOTAL_BYTES,
    Task,
    input_contents,
)
from accord.core.model.volunteers import confirmed_part
from accord.core.scheduling.reputation import grant_credit
from accord.ports.assimilator import DEFAULT_ASSIMILATOR
from accord.ports.blobs import BlobStore
from accord.ports.store import Store

MAX_CAS_ATTEMPTS = 20
"""How often an update is attempted after conflicts. This is far more than the number of writers
that ever contend for one task.
"""

_RESULTS_TOO_LARGE_FAILURE = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The results of the task are too large. Keep fewer files, or use fewer replicas.",
    started=True,
)

_log = logs.get_logger("judicator")
MAX_RESULT_METADATA_BYTES = 2 << 20
"""The most bytes that one result may add to a document besides its streams: file names, test cases,
feedback.
"""
MAX_DOCUMENT_BYTES = 8 << 20
"""A task document larger than this accepts no more results. The store's own limit is twice this."""


class UpdateResult(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of applying events to one task."""

    task: Task | None
    """The task as it is now stored, or None if it does not exist."""
    refusals: tuple[str, ...] = ()
    """The reason for each event that was refused."""


class TaskUpdater:
    """Applies events to stored tasks by compare-and-swap."""

    def __init__(
        self,
        store: Store,
        blobs: BlobStore,
        policy: Policy,
        on_change: Callable[[Task, Task, float], None],
        benchmarks: Mapping[ExecutorName, float],
    ) -> None:
        self._store = store
        self._blobs = blobs
        self._policy = policy
        self._on_change = on_change
        """Called for each stored change, with the task before and after it and the time."""
        self._benchmarks = benchmarks
        self.on_grant: Callable[[UserName, Digest, int], None] = lambda *_: None
        """Called with the user, the digest and the size of each blob of a new result."""

    def apply_event(self, task_id: TaskId, event: Event) -> UpdateResult:
        """Apply one event to one task. Raises NotFound, or Unavailable if every attempt conflicted."""
        result = self.apply_events({task_id: (event,)}).get(task_id)
        if result is None:
            raise Unavailable("Too many requests are changing this task. Try again in a moment.")
        if result.task is None:
            raise NotFound(f"There is no task {task_id}.", id=task_id)
        return result

    def apply_events(self, events: Mapping[TaskId, Sequence[Event]]) -> dict[TaskId, UpdateResult]:
        """Apply events, in order, to many tasks. A task is missing from the result if every attempt
        conflicted.
        """
        results: dict[TaskId, UpdateResult] = {}
        remaining = dict(events)
        for _ in range(MAX_CAS_ATTEMPTS):
            if not remaining:
                break
            results.update(self._load_and_try_apply(remaining))
            remaining = {
                id_: task_events for id_, task_events in remaining.items() if id_ not in results
            }
        return results

    def apply_events_to(
        self, tasks: Sequence[Task], events: Mapping[TaskId, Sequence[Event]]
    ) -> dict[TaskId, UpdateResult]:
        """Apply events to tasks that the caller has just loaded, which saves reading them again."""
        results = self._try_apply({task.id: task for task in tasks}, events)
        remaining = {id_: task_events for id_, task_events in events.items() if id_ not in results}
        return {**results, **self.apply_events(remaining)} if remaining else results

    def _load_and_try_apply(
        self, events: Mapping[TaskId, Sequence[Event]]
    ) -> dict[TaskId, UpdateResult]:
        return self._try_apply(self._store.get(list(events)), events)

    def _try_apply(
        self, tasks: Mapping[TaskId, Task], events: Mapping[TaskId, Sequence[Event]]
    ) -> dict[TaskId, UpdateResult]:
        now = self._store.now()
        results: dict[TaskId, UpdateResult] = {}
        writes: list[tuple[Task, Task, tuple[str, ...]]] = []
        for id_, task_events in events.items():
            task = tasks.get(id_)
            if task is None:
                results[id_] = UpdateResult(task=None)
                continue
            decided, refusals = self.decide(task, task_events, now)
            if decided is task:
                results[id_] = UpdateResult(task=task, refusals=refusals)
            else:
                writes.append((task, decided, refusals))
        stored = self.commit([(before, after) for before, after, _ in writes], now)
        for (task, _, refusals), stored_task in zip(writes, stored, strict=True):
            if stored_task is not None:
                results[task.id] = UpdateResult(task=stored_task, refusals=refusals)
        return results

    def commit(self, updates: Sequence[tuple[Task, Task]], now: float) -> list[Task | None]:
        """Store (before, after) pairs by compare-and-swap. Return each stored task, or None for a
        conflict.
        """
        compacted = [offload_large_outputs(after, self._blobs) for _, after in updates]
        for (before, _), task in zip(updates, compacted, strict=True):
            self._grant_result_blobs(before, task)
        successes = self._store.apply(compacted) if compacted else []
        stored: list[Task | None] = []
        for (before, _), task, ok in zip(updates, compacted, successes, strict=True):
            stored.append(msgspec.structs.replace(task, version=task.version + 1) if ok else None)
            if ok:
                self._on_change(before, task, now)
                if _log.isEnabledFor(logging.DEBUG):
                    _log_replica_changes(before, task)
        return stored

    def _grant_result_blobs(self, before: Task, after: Task) -> None:
        """Give the task's user access to the blobs of new results, except those of hidden test cases.

        These blobs count toward the user's quota. So those from a volunteer's untrusted machine are
        granted only once another machine has confirmed them.
        """
        contents = (c for r in after.replicas if r.result for c in r.result.contents())
        if all(content.inline is not None for content in contents):
            return
        # A submission can fill the output files of an autograder (a teacher's grading script), so they
        # count toward the submitter's quota. Their digests stay hidden.
        charged = after if has_autograder(after.spec) else redact_without_cases(after)
        for replica in charged.replicas:
            if replica.volunteer:
                is_new = before.canonical is None and replica.number == after.canonical
                replica = confirmed_part(after, replica) if is_new else replica
            else:
                is_new = not ((previous := before.replica(replica.number)) and previous.result)
            if replica.result and is_new:
                for content in replica.result.contents():
                    if content.inline is None:
                        self._blobs.allow(content.digest, after.user)
                        self.on_grant(after.user, content.digest, content.size)

    def decide(
        self, task: Task, events: Sequence[Event], now: float
    ) -> tuple[Task, tuple[str, ...]]:
        """Return the task after these events, and the reasons for any that were refused. Stores
        nothing.

        Valid results also get their credit (normalized CPU seconds).
        """
        refusals: list[str] = []
        before = task
        for event in events:
            if (
                isinstance(event, Reported)
                and isinstance(event.end, Result)
                and is_document_full(task)
            ):
                event = msgspec.structs.replace(event, end=_RESULTS_TOO_LARGE_FAILURE)
            task = self._decide_event(task, event, now, refusals)
        if task.canonical is not None and task.replicas is not before.replicas:
            task = grant_credit(task, self._benchmarks)
        if (
            task.assimilate_state is Stage.READY
            and task.spec.assimilate.handler == DEFAULT_ASSIMILATOR
        ):
            # The default handler for finished tasks does nothing, so it needs no separate write. The
            # periodic job takes the same path for tasks that were already stored as READY.
            task = self._decide_event(task, Assimilated(), now, refusals)
        return task, tuple(refusals)

    def _decide_event(self, task: Task, event: Event, now: float, refusals: list[str]) -> Task:
        try:
            decision = decide(task, event, now, self._policy)
        except InvalidTransition as error:
            # One invalid event must not block the other events of the call, and retrying it
            # would not help.
            extra = {"action": "invalid_transition", "task": task.id, "event": type(event).__name__}
            _log.error("An event is not valid in the task's state", extra=extra, exc_info=error)
            refusals.append(error.message)
            return task
        if decision.refused:
            refusals.append(decision.refused)
        return decision.task


def _log_replica_changes(before: Task, after: Task) -> None:
    """Log each assignment to an executor and each accepted result, so that a task's history can be
    traced.
    """
    previous_replicas = {replica.number: replica for replica in before.replicas}
    for replica in after.replicas:
        previous = previous_replicas.get(replica.number)
        is_in_progress = replica.state is ReplicaState.IN_PROGRESS
        if is_in_progress and (previous is None or previous.state is not replica.state):
            _log.debug("A replica was claimed", extra=_log_fields(after, replica, "claimed"))
        if replica.result is not None and (previous is None or previous.result is None):
            _log.debug(
                "A result was accepted", extra=_log_fields(after, replica, "result_accepted")
            )


def _log_fields(task: Task, replica: Replica, action: str) -> dict[str, object]:
    executor_fields = {"executor": replica.executor, "registration": replica.registration}
    return {"action": action, "task": task.id, "replica": replica.number, **executor_fields}


def inline_bytes(contents: Sequence[Content]) -> int:
    """Return how many bytes of these contents are stored in the document."""
    return sum([len(c.inline) for c in contents if c.inline])


def result_metadata_bytes(result: Result) -> int:
    """Return the encoded size of a result without its inline streams and files."""
    return len(encode(result)) - inline_bytes(result.contents())


def is_document_full(task: Task) -> bool:
    result_count = sum(replica.result is not None for replica in task.replicas)
    # The first test avoids encoding documents that have only a few results.
    return (
        result_count * MAX_RESULT_METADATA_BYTES >= MAX_DOCUMENT_BYTES
        and len(encode(task)) > MAX_DOCUMENT_BYTES
    )


def task_bytes(task: Task) -> int:
    """Return the encoded size of a task."""
    return len(encode(task))


def offload_large_outputs(task: Task, blobs: BlobStore) -> Task:
    """Move outputs to the blob store until none exceeds ``MAX_INLINE_STREAM_BYTES`` and all fit
    into ``MAX_INLINE_TOTAL_BYTES``.

    The blobs are durable on return. Only results are affected, because the spec was within its limits at
    submission. Returns the same object if nothing moves.
    """
    streams = [c for r in task.replicas if r.result for c in r.result.contents() if c.inline]
    if not streams:
        return task
    inline = {c.digest: c for c in streams}
    excess = inline_bytes((*input_contents(task), *streams)) - MAX_INLINE_TOTAL_BYTES
    offloaded: dict[Digest, Content] = {}
    for content in sorted(inline.values(), key=lambda c: c.size, reverse=True):
        if excess <= 0 and content.size <= MAX_INLINE_STREAM_BYTES:
            break
        offloaded[content.digest] = offload_content(content, blobs)
        excess -= content.size
    if not offloaded:
        return task
    replicas = tuple(_replace_replica_outputs(replica, offloaded) for replica in task.replicas)
    return msgspec.structs.replace(task, replicas=replicas)


def offload_content(content: Content, blobs: BlobStore) -> Content:
    """Store inline content as a blob and return the reference. Other content is returned unchanged."""
    if not content.inline:
        return content
    digest, size = blobs.put([content.inline])
    return Content(digest=digest, size=size)


def _replace_replica_outputs(replica: Replica, offloaded: Mapping[Digest, Content]) -> Replica:
    result = replica.result
    if result is None:
        return replica
    new_result = msgspec.structs.replace(
        result,
        compile=_replace_step_outputs(result.compile, offloaded),
        execute=_replace_step_outputs(result.execute, offloaded),
        output_files={path: offloaded.get(c.digest, c) for path, c in result.output_files.items()},
    )
    return msgspec.structs.replace(replica, result=new_result)


def _replace_step_outputs(
    step: StepResult | None, offloaded: Mapping[Digest, Content]
) -> StepResult | None:
    if step is None:
        return None
    return msgspec.structs.replace(
        step,
        stdout=offloaded.get(step.stdout.digest, step.stdout),
        stderr=offloaded.get(step.stderr.digest, step.stderr),
    )


def output_streams(result: Result) -> dict[str, Content]:
    """Return a result's output streams under their live output names, in the order they were written."""
    by_name: dict[str, Content] = {}
    if result.compile:
        by_name["compile_stdout"] = result.compile.stdout
        by_name["compile_stderr"] = result.compile.stderr
    if result.execute:
        by_name["stdout"] = result.execute.stdout
        by_name["stderr"] = result.execute.stderr
    return by_name
