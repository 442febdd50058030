"""The remote calls for tasks: add, cancel, retry, purge, list, explain. The calls that read or wait
for one task are in ``task_reader``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from functools import partial

import msgspec

from accord.core.lifecycle.admission import (
    check_retryable,
    check_task,
    is_same_submission,
    owner_of_content,
)
from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.events import CancelRequested, Replayed
from accord.core.lifecycle.explain import ClusterSnapshot, explain, explain_stuck_queue, is_stuck
from accord.core.lifecycle.state_machine import TaskOrigin, create_rejected_task, create_task
from accord.core.lifecycle.status import (
    MAX_EXACT_TOTAL,
    DeadLetterGroups,
    Status,
    TaskPage,
    TaskQuery,
    dependency_outcome_of,
    status_of,
    summary_of,
)
from accord.core.model import ids
from accord.core.model.errors import AccordError, AlreadyDone, Invalid, KeyReused, NotDone, NotFound
from accord.core.model.ids import TaskId, UserName
from accord.core.model.limits import Limits
from accord.core.model.parameters import Axis, TableAxis, fill_template
from accord.core.model.result import Content
from accord.core.model.spec import Assimilation, contents_in
from accord.core.model.task import NewTask, Scalar, Task, copy_for_retry
from accord.core.model.volunteers import withhold_unconfirmed
from accord.core.scheduling.activity import Backlog, PendingGroup
from accord.core.scheduling.matching import (
    Forecast,
    Queue,
    blob_contents,
    comparison_class,
    requirement_class,
)
from accord.core.scheduling.toolchains import unbind
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.dependencies import DependencyTracker
from accord.judicator.handlers.executors import ExecutorAdminHandler
from accord.judicator.handlers.queue_position import estimate_position
from accord.judicator.handlers.task_reader import TaskReader
from accord.judicator.records.submissions import Change
from accord.judicator.scheduler.messages import AddTasks
from accord.ports.assimilator import DEFAULT_ASSIMILATOR, Assimilator, awaits_delivery
from accord.ports.calls import then
from accord.ports.clock import IdGenerator
from accord.ports.judicator import TaskCalls, TaskView
from accord.system.clock import call_in_thread

MAX_TASKS_PER_CALL = 100
MAX_GROUPS_PER_RESPONSE = 200
"""The most groups of dead letters or of pending tasks in one response."""


class TaskFactory:
    """Validates new tasks, and gives them ids and their initial state."""

    def __init__(
        self,
        context: JudicatorContext,
        ids: IdGenerator,
        max_limits: Limits,
        assimilators: Mapping[str, Assimilator],
        dependencies: DependencyTracker,
    ) -> None:
        self._toolchains = context.toolchains
        self._pools = context.pools
        self._dependencies = dependencies
        self._charge_storage = context.storage.charge_tasks
        self._store = context.store
        self._blobs = context.blobs
        self._ids = ids
        self._max_limits = max_limits
        self._policy = context.policy
        self._assimilators = assimilators

    def prepare(self, new_tasks: Sequence[NewTask]) -> AddTasks:
        """Return the message that adds these tasks. Raises the errors of ``admit_all``, or KeyReused."""
        self.admit_all(new_tasks)
        _check_duplicate_keys(new_tasks)
        now = self._store.now()
        tasks = [
            self.create(self._toolchains.bind(new_task), self._ids.new_task_id(now), now)
            for new_task in new_tasks
        ]

        def check_duplicate(index: int, existing: Task) -> None:
            if not is_same_submission(new_tasks[index], existing):
                raise KeyReused(key=existing.key, id=existing.id, index=index)

        return AddTasks(tasks, check_duplicate)

    def create(
        self, new_task: NewTask, task_id: TaskId, now: float, origin: TaskOrigin = TaskOrigin()
    ) -> Task:
        """Return the initial document of a task, without storing it. Raises Invalid."""
        if new_task.retry_of:
            new_task = self._dependencies.point_to_latest_attempts(new_task)
        if dependency_ends := self._dependencies.known_ends(new_task):
            origin = msgspec.structs.replace(origin, ended=dependency_ends)
        return create_task(self._pools.add_courses(new_task), task_id, now, self._policy, origin)

    def from_template(
        self,
        template: NewTask,
        values: Mapping[str, Scalar],
        task_id: TaskId,
        now: float,
        batch: Batch,
    ) -> Task:
        """Create a task from a template and parameter values. If it is invalid, it is created as failed."""
        origin = TaskOrigin(batch=batch.id, parameters=values)
        try:
            new_task = fill_template(template, values, quotes_values=batch.quotes_values)
            self._validate_spec(new_task)
        except Invalid as error:
            field = error.fields.get("field", "")
            message = (
                f"The template gives no valid task for these parameters ({field}): {error.message}"
            )
            return create_rejected_task(template, task_id, now, self._policy, origin, message)
        return self.create(new_task, task_id, now, origin)

    def admit_all(self, new_tasks: Sequence[NewTask]) -> None:
        """Validate the tasks of one call and charge them to the storage quota.

        Raises Invalid or NotFound with the index of the task, or StorageFull.
        """
        if len(new_tasks) > MAX_TASKS_PER_CALL:
            raise Invalid(f"At most {MAX_TASKS_PER_CALL} tasks are added at once.", field="tasks")
        checked_blobs: set[tuple[Content, UserName]] = set()
        for index, new_task in enumerate(new_tasks):
            self._validate_at_index(new_task, index if len(new_tasks) > 1 else None, checked_blobs)
        self._charge_storage(new_tasks)

    def validate(
        self, new_task: NewTask, checked_blobs: set[tuple[Content, UserName]] | None = None
    ) -> None:
        """Validate a task, its dependencies and its blobs. Raises Invalid or NotFound.

        The tasks of one call share ``checked_blobs``, so that each blob is looked up once.
        """
        self._validate_spec(new_task)
        self._dependencies.validate(new_task)
        checked_blobs = set() if checked_blobs is None else checked_blobs
        unchecked: defaultdict[UserName, dict[str, Content]] = defaultdict(dict)
        for field, content in contents_in(unbind(new_task.spec)):
            owner = owner_of_content(new_task, field)
            if content.inline is None and (content, owner) not in checked_blobs:
                unchecked[owner][field] = content

        for owner, blobs in unchecked.items():
            self._check_blobs_exist(blobs, owner)
            checked_blobs.update((content, owner) for content in blobs.values())

    def validate_tables(self, axes: Sequence[Axis], user: UserName) -> None:
        """Check that the user has uploaded the parameter tables. Raises NotFound or Invalid."""
        for axis in axes:
            if isinstance(axis, TableAxis) and axis.rows.inline is None:
                self._check_blobs_exist({"csv": axis.rows}, user)

    def _validate_spec(self, new_task: NewTask) -> None:
        check_task(new_task, self._max_limits, network=self._policy.network_allowed)
        self.validate_assimilation(new_task.spec.assimilate)

    def validate_assimilation(self, assimilation: Assimilation) -> None:
        """Raise Invalid unless the handler for the finished task exists and accepts the options."""
        if assimilation.handler == DEFAULT_ASSIMILATOR:
            if assimilation.options:
                raise Invalid(
                    f"{DEFAULT_ASSIMILATOR} takes no options. Leave them out.", field="assimilate"
                )
            return
        assimilator = self._assimilators.get(assimilation.handler)
        if assimilator is None:
            names = ", ".join([DEFAULT_ASSIMILATOR, *sorted(self._assimilators)])
            raise Invalid(
                f"There is no assimilator {assimilation.handler!r}. Choose one of: {names}.",
                field="assimilate",
            )
        assimilator.check(assimilation.options)

    def _check_blobs_exist(self, blobs: Mapping[str, Content], user: UserName) -> None:
        """Raise NotFound or Invalid unless the user has these blobs, which are given by field."""
        sizes = self._blobs.sizes_for([content.digest for content in blobs.values()], user)
        for field, content in blobs.items():
            if (size := sizes.get(content.digest)) is None:
                raise NotFound(
                    f"{field} names blob {content.digest}, which does not exist. Upload it first.",
                    field=field,
                    digest=content.digest,
                )
            if size != content.size:
                raise Invalid(f"{field} has {size} bytes, not {content.size}.", field=field)

    def _validate_at_index(
        self, new_task: NewTask, index: int | None, checked_blobs: set[tuple[Content, UserName]]
    ) -> None:
        try:
            self.validate(new_task, checked_blobs)
        except AccordError as error:
            if index is not None:
                error.fields["index"] = index
            raise


def _check_duplicate_keys(new_tasks: Sequence[NewTask]) -> None:
    """Raise KeyReused if two different tasks of one call have the same idempotency key."""
    task_by_key: dict[tuple[UserName, str], NewTask] = {}
    for index, new_task in enumerate(new_tasks):
        if new_task.key is None:
            continue
        first = task_by_key.setdefault((new_task.user, new_task.key), new_task)
        if first != new_task:
            raise KeyReused(key=new_task.key, index=index)


class TaskHandler(TaskCalls):
    """Handles the remote calls for tasks."""

    def __init__(
        self,
        context: JudicatorContext,
        task_factory: TaskFactory,
        task_reader: TaskReader,
        executor_admin: ExecutorAdminHandler,
        forecast: Forecast,
        dependencies: DependencyTracker,
    ) -> None:
        self._dependencies = dependencies
        self._store = context.store
        self._task_updater = context.task_updater
        self._executors = context.executors
        self._policy = context.policy
        self._storage = context.storage
        self._submissions = context.submissions
        self._min_isolation = context.settings.min_isolation
        self._task_factory = task_factory
        self._task_reader = task_reader
        self._executor_admin = executor_admin
        self._forecast = forecast
        self._loop = context.loop
        self._listener = context.listener

    def add(self, new_tasks: Sequence[NewTask]) -> list[Task]:
        # A repeated idempotency key returns a task that may have results.
        return [withhold_unconfirmed(task) for task in self._add(new_tasks, "")]

    def submit(self, new_task: NewTask, wait: float) -> TaskView:
        return self._loop.wait(self.begin_submit(new_task, wait))

    def begin_submit(self, new_task: NewTask, wait: float) -> TaskView | Future[TaskView]:
        """Start ``submit`` without blocking, because other users' calls share the connection."""
        spec = new_task.spec
        if spec.case_pack or spec.problem or spec.after or new_task.retry_of or blob_contents(spec):
            added = call_in_thread(partial(self._add, [new_task], ""), "submit")
        else:  # nothing to look up in the store
            added = self._loop.post(self._task_factory.prepare([new_task]))
        return then(added, lambda tasks: self._task_reader.begin_wait(tasks[0], wait))

    def _add(self, new_tasks: Sequence[NewTask], actor: str) -> list[Task]:
        message = self._task_factory.prepare(new_tasks)
        with self._submissions.admit(message.tasks, actor):
            added = self._loop.call(message)
        retry_ids = {task.retry_of: task.id for task in added if task.retry_of}
        originals = self._store.get(list(retry_ids)) if retry_ids else {}
        failed_ids = [id_ for id_, task in originals.items() if dependency_outcome_of(task).failed]
        events = {id_: (Replayed(by=retry_ids[id_]),) for id_ in failed_ids}
        # Link each failed task to its retry. It then leaves the list of unresolved failures, and a
        # retried dependent task can wait for the retry.
        self._task_updater.apply_events(events)
        return added

    def cancel(self, task_id: TaskId, actor: str = "") -> TaskView:
        current = self._task_reader.load_task(task_id)
        if not current.error_mask and current.canonical is None:
            self._submissions.check_task(Change.CANCEL, current, actor)
        task = self._task_updater.apply_event(
            task_id, CancelRequested(alive=self._executors.live_registrations())
        )
        view = self._task_reader.build_view(task)
        if view.status not in (Status.CANCELLING, Status.CANCELLED):
            summary = summary_of(task)  # the submitter may not learn the real verdict
            raise AlreadyDone(
                f"The task already ended as {summary.display_status}. Retry starts it again as a new task.",
                id=task_id,
                status=summary.status,
            )
        return view

    def retry_task(self, task_id: TaskId, actor: str = "") -> Task:
        task = self._load_done_task(task_id)
        self._submissions.check_task(Change.RETRY, task, actor)
        check_retryable(task)
        return self._add([copy_for_retry(task)], actor)[0]

    def purge(self, task_id: TaskId, actor: str = "") -> None:
        task = self._load_done_task(task_id)
        self._submissions.check_task(Change.PURGE, task, actor)
        if awaits_delivery(task):
            raise NotDone(
                f"The result has not reached its assimilator ({task.spec.assimilate.handler}) yet, and "
                "would be lost. Try again later. If the delivery fails, the judicator's log says why.",
                id=task_id,
            )
        self._dependencies.notify_all_dependents(task)
        self._task_updater.purge([task_id])

    def _load_done_task(self, task_id: TaskId) -> Task:
        task = self._task_reader.load_task(task_id)
        status = status_of(task)
        if not status.done:
            raise NotDone(
                f"The task is {status}. Wait for it, or cancel it first.", id=task_id, status=status
            )
        return task

    def search(self, query: TaskQuery) -> TaskPage:
        if not 1 <= query.limit <= 1000:
            raise Invalid("limit must lie between 1 and 1000.", field="limit")
        if query.cursor is not None and ids.parse_task_id(query.cursor) != query.cursor:
            raise Invalid("cursor must come from an earlier page.", field="cursor")
        if query.slowest_first and (query.batch is None or query.cursor is not None):
            raise Invalid(
                "The order 'slowest' works for one batch, and has one page.", field="order"
            )
        return self._store.search(query)

    def counts(self) -> dict[Status, int]:
        return self._store.counts()

    def dead_letters(self, user: str) -> DeadLetterGroups:
        groups = self._store.dead_letters(UserName(user), MAX_GROUPS_PER_RESPONSE)
        return DeadLetterGroups(groups=tuple(groups))

    def all_dead_letters(self) -> DeadLetterGroups:
        groups = self._store.dead_letters(None, MAX_GROUPS_PER_RESPONSE)
        return DeadLetterGroups(groups=tuple(groups))

    def explain(self, task_id: TaskId) -> str:
        view = self._task_reader.build_view(self._task_reader.load_task(task_id))
        executors = tuple(self._executor_admin.executors())
        queue_position = estimate_position(
            view.task, self._store, executors, self._min_isolation, self._listener.weights
        )
        snapshot = ClusterSnapshot(
            now=self._store.now(),
            executors=executors,
            min_isolation=self._min_isolation,
            queue_position=queue_position.position,
            share=queue_position.share,
            competing_users=queue_position.competing_users,
            forecasts=self._forecast({requirement_class(view.task), comparison_class(view.task)}),
            phases=view.phases,
            hold_reason=self._storage.hold_reason(view.task.user),
            policy=self._policy,
            dependencies=self._dependencies.describe_unmet(view.task),
        )
        return explain(view.task, snapshot)

    def backlog(self) -> Backlog:
        queue_heads = self._store.queues()
        classes = {queue.class_key: queue.needs for queue in map(Queue.parse, queue_heads)}
        snapshot = ClusterSnapshot(
            now=self._store.now(),
            executors=tuple(self._executor_admin.executors()),
            min_isolation=self._min_isolation,
            forecasts=self._forecast(classes.values()),
            policy=self._policy,
        )
        is_servable = {
            class_: not is_stuck(requirements, snapshot) for class_, requirements in classes.items()
        }

        groups: dict[tuple[UserName, str], PendingGroup] = {}
        # Stuck queues sort first, so the limit cuts off the others before them.
        keys = sorted(queue_heads, key=lambda key: is_servable[Queue.parse(key).class_key])
        for key in keys[:MAX_GROUPS_PER_RESPONSE]:
            queue = Queue.parse(key)
            task_id = queue_heads[key]
            reason = self._storage.hold_reason(queue.user)
            if (
                not reason
                and not is_servable[queue.class_key]
                and (task := self._store.get([task_id]).get(task_id))
            ):
                reason = explain_stuck_queue(task, queue.needs, snapshot)

            group = groups.get((queue.user, reason))
            groups[queue.user, reason] = PendingGroup(
                user=queue.user,
                count=self._store.count_queued(key, limit=MAX_EXACT_TOTAL)
                + (group.count if group else 0),
                stuck=bool(reason),
                explanation=reason or "Waiting for a turn on an executor.",
                task=task_id,
            )

        return Backlog(groups=tuple(sorted(groups.values(), key=lambda w: (not w.stuck, -w.count))))
