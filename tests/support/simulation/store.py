"""The store of a simulation, which checks every commit."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from contextlib import suppress

from accord.core.lifecycle.status import Status, is_done, result_of, status_of
from accord.core.model.errors import Conflict, Fenced
from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, UserName
from accord.core.model.replica import Outcome
from accord.core.model.task import Task, referenced_blobs
from accord.core.scheduling.executor import ExecutorState
from accord.ports.store import Fence, Writes
from tests.support.memory.store import MemoryStore
from tests.support.simulation.blobs import CheckedBlobs
from tests.support.simulation.programs import OUTPUT_PATH, Program
from tests.support.simulation.world import World


class CheckedStore(MemoryStore):
    def __init__(self, world: World, blobs: CheckedBlobs) -> None:
        super().__init__(world)
        self.trace = hashlib.sha256()
        """A digest of all commits and their times."""
        self.may_be_lost: Callable[[ExecutorName], bool] = lambda _: False
        """Whether an executor has had a fault of its own that can cost it its runs."""
        self.all_tasks: dict[str, Task] = {}
        """The last version of every task, including those that were deleted."""
        self.cancelled: set[TaskId] = set()
        """The tasks that their users have asked to cancel."""
        self.deleted: set[str] = set()
        """The tasks and batches that their users have asked to delete."""
        self._world = world
        self._blobs = blobs
        self._batch_users: dict[BatchId, UserName] = {}
        self._late_commit: Callable[[], object] | None = None

    def commit_late(self, commit: Callable[[], object], seconds: float) -> None:
        """Perform a commit after its caller has given up, but before the next write to the fence."""
        self._settle_late_commit()
        self._late_commit = commit
        self._world.call_later(seconds, self._settle_late_commit)

    def _settle_late_commit(self) -> None:
        commit, self._late_commit = self._late_commit, None
        if commit:
            with suppress(Fenced, Conflict):
                commit()

    def replace_fence(self, fence: Fence, expected: Fence) -> bool:
        self._settle_late_commit()
        return super().replace_fence(fence, expected)

    def commit(self, token: str, writes: Writes) -> list[BatchId]:
        self._settle_late_commit()
        previous = self.get([*(task.id for task in writes.updated), *writes.purged])
        try:
            due_batches = super().commit(token, writes)
        except Conflict:
            # Only the leader writes tasks. The real stores' own checks are a second line of defense.
            self._world.check(False, "the leader has decided on a state that is not the stored one")
            raise

        for task in writes.updated:
            self._check_change(previous[task.id], task)
        stored = (*writes.added, *writes.updated)
        self.all_tasks.update((task.id, task) for task in stored)
        for task in stored:
            self._check_dependencies(task)
            if is_done(task):
                self._check_outcome(task)
            self._blobs.set_references(f"task {task.id}", task.user, _list_blobs(task))
        for task in filter(None, map(previous.get, writes.purged)):
            self._check_deletion(task)
            self._blobs.set_references(f"task {task.id}", task.user, ())

        self._record_batches(writes)
        for executor in writes.executors:
            self._world.check(
                executor.state is not ExecutorState.LOST or self.may_be_lost(executor.name),
                f"{executor.name} was declared lost, although it had no fault",
            )

        changed = [(task.id, task.version) for task in (*writes.added, *writes.updated)]
        self.trace.update(repr((self._world.time, token, changed)).encode())
        return due_batches

    def _record_batches(self, writes: Writes) -> None:
        for batch in writes.added_batches:
            contents = batch.template.spec.contents if batch.template else ()
            self._batch_users[batch.id] = batch.user
            self._blobs.set_references(
                f"batch {batch.id}", batch.user, (c.digest for c in contents)
            )
        for batch_id in writes.purged_batches:
            self._world.check(batch_id in self.deleted, f"nobody has deleted {batch_id}")
            if not self.batches([batch_id]):
                self._blobs.set_references(f"batch {batch_id}", self._batch_users[batch_id], ())

    def _check_deletion(self, task: Task) -> None:
        ttl, now = task.spec.ttl, self._world.now()
        has_expired = ttl is not None and task.done_time and task.done_time + ttl <= now
        is_wanted = has_expired or task.id in self.deleted or task.batch in self.deleted
        self._world.check(is_wanted and is_done(task), f"{task.id} was deleted too early")

    def _check_dependencies(self, task: Task) -> None:
        if task.spec.after and any(replica.executor for replica in task.replicas):
            for dependency in task.spec.after:
                earlier = self.all_tasks[dependency.id]
                is_met = dependency.on == "end" or status_of(earlier) is Status.SUCCESS
                self._world.check(is_done(earlier) and is_met, f"{task.id} has started too early")

    def _check_outcome(self, task: Task) -> None:
        """Check that a task has ended as its program does, unless its user or a dependency stopped it."""
        program, status = Program.of(task), status_of(task)
        allowed = {Status.RUN_FAILED if program.exit_code else Status.SUCCESS}
        if task.id in self.cancelled:
            allowed.add(Status.CANCELLED)
        for dependency in task.spec.after:
            earlier = self.all_tasks[dependency.id]
            has_failed = is_done(earlier) and status_of(earlier) is not Status.SUCCESS
            if dependency.on == "success" and (has_failed or not self.get([earlier.id])):
                allowed.add(Status.FAILED)
        self._world.check(status in allowed, f"{task.id} has ended as {status}")
        if status is Status.SUCCESS:
            result = result_of(task)
            is_complete = result and bool(program.output) == (OUTPUT_PATH in result.output_files)
            self._world.check(is_complete, f"{task.id} has lost its output")

    def _check_change(self, before: Task, after: Task) -> None:
        check = self._world.check
        check(before.canonical in (None, after.canonical), f"{after.id} got a second result")
        check(
            not is_done(before) or status_of(after) is status_of(before), f"{after.id} ended twice"
        )
        for old in before.replicas:
            new = after.replica(old.number)
            if new is None:  # only a replica that was handed back is replaced
                check(old.result is None, f"{after.id} lost a result")
                continue
            check(old.result in (None, new.result), f"{after.id} had a result replaced")
            check(old.executor in (None, new.executor), f"{after.id} was assigned twice")
            if new.executor and new.outcome is not old.outcome:
                check(
                    new.outcome not in (Outcome.NO_REPLY, Outcome.DETACHED)
                    or self.may_be_lost(new.executor),
                    f"{after.id} is rerun, although its executor {new.executor} had no fault",
                )


def _list_blobs(task: Task) -> set[Digest]:
    """Return what a task says that it needs, and what its user can download, in case that is more."""
    result = result_of(task)
    contents = (*task.spec.contents, *(result.output_files.values() if result else ()))
    return {*referenced_blobs(task), *(c.digest for c in contents if c.inline is None)}
