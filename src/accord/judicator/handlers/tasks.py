"""Tasks as users see them: add, cancel, retry, purge, list, explain. ``task_reader`` reads one."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from accord.core.lifecycle.admission import check_task
from accord.core.lifecycle.events import CancelRequested, Replayed
from accord.core.lifecycle.explain import Surroundings, explain, is_stuck, why_stuck
from accord.core.lifecycle.state_machine import Origin, submitted, unfit
from accord.core.lifecycle.status import (
    TOTAL_CEILING,
    Groups,
    Page,
    Query,
    Status,
    end_of,
    status_of,
)
from accord.core.model import ids
from accord.core.model.errors import AccordError, AlreadyDone, Invalid, KeyReused, NotDone, NotFound
from accord.core.model.ids import BatchId, TaskId, UserName
from accord.core.model.limits import Limits
from accord.core.model.parameters import Axis, Rows, fill
from accord.core.model.policy import Policy
from accord.core.model.result import Content
from accord.core.model.spec import Assimilation, contents_in
from accord.core.model.task import NewTask, Scalar, Task
from accord.core.scheduling.activity import Backlog, Waiting
from accord.core.scheduling.matching import Forecast, Queue, judging_class, requirement_class
from accord.judicator.context import Shared
from accord.judicator.handlers.executors import ExecutorControl
from accord.judicator.handlers.task_reader import TaskReader
from accord.judicator.scheduler.evaluator import Evaluator
from accord.judicator.state.dependencies import Dependencies
from accord.ports.assimilator import KEEP, Assimilator
from accord.ports.blobs import Blobs
from accord.ports.clock import Ids
from accord.ports.judicator import TaskCalls, TaskView
from accord.ports.store import Store

MOST_TASKS = 100
"""Tasks of one call."""
MOST_GROUPS = 200
"""Of dead letters, or of waiting tasks, in one answer."""


class Adding:
    """Adds tasks: checked, given ids and their first replicas, stored all or none."""

    def __init__(
        self,
        store: Store,
        blobs: Blobs,
        ids: Ids,
        caps: Limits,
        policy: Policy,
        handlers: Mapping[str, Assimilator],
        admit: Callable[[Sequence[NewTask]], None],
        dependencies: Dependencies,
    ) -> None:
        self._dependencies = dependencies
        self._admit = admit
        self._store = store
        self._blobs = blobs
        self._ids = ids
        self._caps = caps
        self._policy = policy
        self._handlers = handlers

    def add(self, new: Sequence[NewTask]) -> list[Task]:
        self.check_all(new)
        _check_keys(new)
        now = self._store.now()
        tasks = [self.made(one, self._ids.task(now), now) for one in new]
        stored = self._store.add(tasks) if tasks else []
        self._check_same(new, tasks, stored)
        return stored

    def made(self, one: NewTask, id_: TaskId, now: float, origin: Origin = Origin()) -> Task:
        """The task as it is stored first. Invalid."""
        if one.retry_of:
            one = self._dependencies.latest(one)
        if ended := self._dependencies.ends(one):
            origin = msgspec.structs.replace(origin, ended=ended)
        return submitted(one, id_, now, self._policy, origin)

    def filled(
        self,
        template: NewTask,
        values: Mapping[str, Scalar],
        id_: TaskId,
        now: float,
        batch: BatchId,
    ) -> Task:
        """Return the task that a template makes of these values; one that cannot be run fails at once."""
        origin = Origin(batch=batch, parameters=values)
        try:
            new = fill(template, values)
            self._check_alone(new)
        except Invalid as error:
            field = error.fields.get("field", "")
            why = (
                f"The template gives no valid task for these parameters ({field}): {error.message}"
            )
            return unfit(template, id_, now, self._policy, origin, why)
        return self.made(new, id_, now, origin)

    def check_all(self, new: Sequence[NewTask]) -> None:
        """Check what one call brings. Invalid, NotFound, naming the index; StorageFull."""
        if len(new) > MOST_TASKS:
            raise Invalid(f"At most {MOST_TASKS} tasks are added at once.", field="tasks")
        for number, one in enumerate(new):
            self._check(one, number if len(new) > 1 else None)
        self._admit(new)

    def check(self, one: NewTask) -> None:
        """Check one. Invalid, NotFound."""
        self._check_alone(one)
        self._dependencies.check(one)
        for field, found in contents_in(one.spec):
            tests = one.spec.tests if field == "tests.pack" else None
            self._check_stored(field, found, tests.owner or one.user if tests else one.user)

    def check_rows(self, axes: Sequence[Axis], user: UserName) -> None:
        """Check that tables are stored, and the user's. NotFound, Invalid."""
        for axis in axes:
            if isinstance(axis, Rows):
                self._check_stored("csv", axis.rows, user)

    def _check_alone(self, one: NewTask) -> None:
        check_task(one, self._caps, network=self._policy.network_allowed)
        self.check_handler(one.spec.assimilate)

    def check_handler(self, wish: Assimilation) -> None:
        """Check that there is such a handler, and that it takes the options. Invalid."""
        if wish.handler == KEEP:
            if wish.options:
                raise Invalid(f"{KEEP} takes no options. Leave them out.", field="assimilate")
            return
        handler = self._handlers.get(wish.handler)
        if handler is None:
            known = ", ".join([KEEP, *sorted(self._handlers)])
            raise Invalid(
                f"There is no assimilator {wish.handler!r}. There are: {known}.", field="assimilate"
            )
        handler.check(wish.options)

    def _check_stored(self, field: str, found: Content, user: UserName) -> None:
        if found.inline is not None:
            return
        size = self._blobs.size_for(found.digest, user)
        if size is None:
            raise NotFound(
                f"{field} names blob {found.digest}, which is not there. Upload it first.",
                field=field,
                digest=found.digest,
            )
        if size != found.size:
            raise Invalid(f"{field} has {size} bytes, not {found.size}.", field=field)

    def _check(self, one: NewTask, number: int | None) -> None:
        try:
            self.check(one)
        except AccordError as error:
            if number is not None:
                error.fields["index"] = number
            raise

    def _check_same(
        self, new: Sequence[NewTask], tasks: Sequence[Task], stored: Sequence[Task]
    ) -> None:
        """Check that a used key belongs to the same task. Otherwise no task is added."""
        ours = {task.id for task in tasks}
        for number, (one, there) in enumerate(zip(new, stored, strict=True)):
            if there.id not in ours and not same(one, there):
                self._store.purge([t.id for t in stored if t.id in ours])
                raise KeyReused(key=one.key, id=there.id, index=number)


def _check_keys(new: Sequence[NewTask]) -> None:
    """Two tasks of one call may share a key only where they are the same."""
    seen: dict[tuple[UserName, str], NewTask] = {}
    for number, one in enumerate(new):
        if one.key is None:
            continue
        first = seen.setdefault((one.user, one.key), one)
        if first != one:
            raise KeyReused(key=one.key, index=number)


def same(one: NewTask, there: Task) -> bool:
    asked = {f: getattr(one, f) for f in NewTask.__struct_fields__}
    return all(getattr(there, f) == value for f, value in asked.items())


def retried(task: Task, retry_of: TaskId) -> NewTask:
    """Return a new task with the content of a former one. The idempotency key stays with the first."""
    fields = {f: getattr(task, f) for f in NewTask.__struct_fields__}
    return msgspec.structs.replace(NewTask(**fields), key=None, retry_of=retry_of)


class Tasks(TaskCalls):
    """See the module's docstring."""

    def __init__(
        self,
        shared: Shared,
        adding: Adding,
        reading: TaskReader,
        control: ExecutorControl,
        forecast: Forecast,
        evaluator: Evaluator,
        dependencies: Dependencies,
    ) -> None:
        self._dependencies = dependencies
        self._store = shared.store
        self._changes = shared.changes
        self._executors = shared.executors
        self._policy = shared.policy
        self._storage = shared.storage
        self._weakest = shared.settings.weakest_isolation
        self._adding = adding
        self._reading = reading
        self._control = control
        self._forecast = forecast
        self._evaluator = evaluator

    def add(self, new: Sequence[NewTask]) -> list[Task]:
        added = self._adding.add(new)
        by = {task.retry_of: task.id for task in added if task.retry_of}
        old = self._store.get(list(by)) if by else {}
        failed = [id_ for id_, task in old.items() if end_of(task).failed]
        events = {id_: (Replayed(by=by[id_]),) for id_ in failed}
        if events:  # they are no dead letters any more, and tasks that wait can follow them
            self._changes.many(events)
        return added

    def cancel(self, id_: TaskId) -> TaskView:
        task = self._changes.one(id_, CancelRequested(alive=self._executors.alive())).task
        if task is None:
            raise NotFound(f"There is no task {id_}.", id=id_)
        view = self._reading.view(task)
        if view.status not in (Status.CANCELLING, Status.CANCELLED):
            raise AlreadyDone(
                f"The task already ended as {view.status}. Retry starts it again as a new task.",
                id=id_,
                status=view.status,
            )
        return view

    def retry_task(self, id_: TaskId) -> Task:
        return self.add([retried(self._done(id_), id_)])[0]

    def purge(self, id_: TaskId) -> None:
        task = self._done(id_)
        self._dependencies.tell_all(task)
        self._storage.release([task])
        self._store.purge([id_])

    def _done(self, id_: TaskId) -> Task:
        task = self._reading.task(id_)
        status = status_of(task)
        if not status.done:
            raise NotDone(
                f"The task is {status}. Wait for it, or cancel it first.", id=id_, status=status
            )
        return task

    def search(self, query: Query) -> Page:
        if not 1 <= query.limit <= 1000:
            raise Invalid("limit must lie between 1 and 1000.", field="limit")
        if query.cursor is not None and ids.task_id(query.cursor) != query.cursor:
            raise Invalid("cursor must come from an earlier page.", field="cursor")
        if query.slowest_first and (query.batch is None or query.cursor is not None):
            raise Invalid(
                "The order 'slowest' works for one batch, and has one page.", field="order"
            )
        return self._store.search(query)

    def counts(self) -> dict[Status, int]:
        return self._store.counts()

    def dead(self, user: str) -> Groups:
        return Groups(all=tuple(self._store.dead(UserName(user) if user else None, MOST_GROUPS)))

    def explain(self, id_: TaskId) -> str:
        view = self._reading.view(self._reading.task(id_))
        executors = tuple(self._control.executors())
        place = self._evaluator.place(view.task, executors)
        around = Surroundings(
            now=self._store.now(),
            executors=executors,
            weakest=self._weakest,
            position=place.position,
            share=place.share,
            rivals=place.rivals,
            forecasts=self._forecast({requirement_class(view.task), judging_class(view.task)}),
            phases=view.phases,
            held=self._storage.held(view.task.user),
            policy=self._policy,
            dependencies=self._dependencies.states(view.task),
        )
        return explain(view.task, around)

    def backlog(self) -> Backlog:
        firsts = self._store.queues()
        classes = {queue.class_: queue.needs for queue in map(Queue.parse, firsts)}
        around = Surroundings(
            now=self._store.now(),
            executors=tuple(self._control.executors()),
            weakest=self._weakest,
            forecasts=self._forecast(classes.values()),
            policy=self._policy,
        )
        fits = {class_: not is_stuck(needs, around) for class_, needs in classes.items()}
        found: dict[tuple[UserName, str], Waiting] = {}
        for key in sorted(firsts, key=lambda key: fits[Queue.parse(key).class_])[:MOST_GROUPS]:
            queue, id_ = Queue.parse(key), firsts[key]
            why = self._storage.held(queue.user)
            if not why and not fits[queue.class_] and (task := self._store.get([id_]).get(id_)):
                why = why_stuck(task, queue.needs, around)
            alike = found.get((queue.user, why))
            found[queue.user, why] = Waiting(
                user=queue.user,
                number=self._store.queued(key, most=TOTAL_CEILING) + (alike.number if alike else 0),
                stuck=bool(why),
                why=why or "Waiting for a turn on an executor.",
                task=id_,
            )
        return Backlog(all=tuple(sorted(found.values(), key=lambda w: (not w.stuck, -w.number))))
