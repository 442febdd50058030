"""Users who submit, wait for, cancel and delete tasks and files, and who repeat every call that fails."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from msgspec.structs import replace

from accord.core.lifecycle.batch import Batch, BatchSource, NewBatch
from accord.core.lifecycle.events import CancelRequested
from accord.core.lifecycle.state_machine import create_task
from accord.core.lifecycle.status import Status, is_done, status_of
from accord.core.model.errors import AccordError, NotDone, NotFound, Unavailable
from accord.core.model.ids import BatchId, TaskId, UserName
from accord.core.model.parameters import RangeAxis
from accord.core.model.policy import Policy
from accord.core.model.spec import Environment, Redundancy, Requirements, Spec
from accord.core.model.task import NewTask, Task
from accord.judicator.scheduler.messages import AddTasks, ApplyEvents, WaitForTask
from tests.support.judicator_helpers import make_step
from tests.support.simulation.judicator import JudicatorProcess, Servers
from tests.support.simulation.network import Client, Invoke, Needs
from tests.support.simulation.programs import OUTPUT_PATH, Program, describe_file, make_file

RETRY_SECONDS = 1.0
WAIT_SECONDS = 20.0
MAX_WAKE_SECONDS = 1.0
"""How long after the end of a task its waiters may get their reply."""
TAG = "gpu"

_PATIENT = Redundancy(max_lost_replicas=50, max_error_replicas=50, max_total_replicas=100)
PLAIN = Spec(execute=make_step(), outputs=(OUTPUT_PATH,), redundancy=_PATIENT)
SPECS = (
    PLAIN,
    replace(PLAIN, requires=Requirements(tags=(TAG,))),
    replace(PLAIN, requires=Requirements(cpus=2)),
    replace(PLAIN, redundancy=replace(_PATIENT, min_quorum=2, target_replicas=2)),
)
_POSTED = Needs.LEADER | Needs.FENCE
_BLOCKING = Needs.LEADER | Needs.THREAD


class User:
    def __init__(self, name: str, servers: Servers, client: Client) -> None:
        self.name = UserName(name)
        self.client = client
        self.open_call_count = 0
        self.task_ids: list[TaskId] = []
        """The tasks that were acknowledged, except those of batches."""
        self.batch_sizes: dict[BatchId, int] = {}
        self._store = servers.store
        self._blobs = servers.blobs
        self._world = servers.world

    # -- tasks ---------------------------------------------------------------------------

    def submit(
        self,
        count: int,
        program: Program,
        spec: Spec = PLAIN,
        priority: int = 0,
        then: Callable[[TaskId], None] = lambda _: None,
    ) -> None:
        """Add tasks that each run ``program``. ``then`` gets the first one."""
        template = NewTask(user=self.name, name=program.task_name, spec=spec, priority=priority)
        new_tasks = [replace(template, key=self._world.random_string()) for _ in range(count)]

        def make_message() -> AddTasks:
            now, new_id = self._world.now(), self._world.new_task_id
            return AddTasks([create_task(task, new_id(now), now, Policy()) for task in new_tasks])

        def post(leader: JudicatorProcess, _: bool) -> Any:
            if self._world.happens(0.1):  # a retry has caught up with the first attempt
                leader.loop.post(make_message(), may_take_turn=False)
            return leader.loop.post(make_message())

        def add(leader: JudicatorProcess, _: bool) -> list[Task]:
            return leader.service.add(new_tasks)

        def acknowledge(tasks: list[Task]) -> None:
            is_stored = all(task.id in self._store.all_tasks for task in tasks)
            keys = [task.key for task in tasks]
            self._world.check(is_stored, "an acknowledged task is not stored")
            self._world.check(keys == [t.key for t in new_tasks], "other tasks were acknowledged")
            self.task_ids += (task.id for task in tasks)
            then(tasks[0].id)

        if (
            spec.after or spec.contents
        ):  # the handler looks these up, and they may have been deleted
            self._call(add, acknowledge, _BLOCKING | Needs.FENCE, may_raise=(NotFound,))
        else:
            self._call(post, acknowledge, _POSTED)

    def submit_batch(self, count: int, program: Program, spec: Spec = PLAIN) -> None:
        """Add a batch whose tasks the leader generates a few at a time."""
        new_batch = NewBatch(
            user=self.name,
            source=BatchSource.TEMPLATE,
            key=self._world.random_string(),
            template=NewTask(user=self.name, name=program.task_name, spec=spec),
            axes=(RangeAxis(name="n", start=0, stop=count),),
            cushion=4,
        )

        def acknowledge(batch: Batch) -> None:
            self.batch_sizes[batch.id] = count

        self._call(
            lambda leader, _: leader.service.create_batch(new_batch),
            acknowledge,
            _BLOCKING | Needs.FENCE,
            may_raise=(NotFound,) if spec.contents else (),
        )

    def wait_for(self, task_id: TaskId, then: Callable[[TaskId], None] = lambda _: None) -> None:
        """Wait until a task has ended, and then call ``then``."""
        world = self._world

        def invoke(leader: JudicatorProcess, _: bool) -> Any:
            started_at = world.time

            def check_delay(reply: Future[Task]) -> None:
                if not reply.exception() and (done_time := reply.result().done_time):
                    delay = min(world.now() - done_time, world.time - started_at)
                    is_prompt = delay <= MAX_WAKE_SECONDS or world.has_hung_since(started_at)
                    world.check(is_prompt, f"the end of {task_id} was told {delay:.1f} s late")

            reply = leader.loop.post(WaitForTask(task_id, WAIT_SECONDS))
            reply.add_done_callback(check_delay)
            return reply

        def receive(task: Task) -> None:
            stored = self._store.all_tasks[task_id]
            world.check(stored.version >= task.version, "a reply was ahead of the store")
            if is_done(task):
                then(task_id)
            else:
                self.wait_for(task_id, then)

        self._call(invoke, receive, Needs.LEADER, may_raise=(NotFound,))

    def cancel(self, task_id: TaskId) -> None:
        def invoke(leader: JudicatorProcess, _: bool) -> Any:
            alive = leader.service.context.executors.live_registrations()
            return leader.loop.post(ApplyEvents({task_id: (CancelRequested(alive=alive),)}))

        def acknowledge(_: object) -> None:
            task = self._store.all_tasks[task_id]
            is_stored = is_done(task) or status_of(task) is Status.CANCELLING
            self._world.check(is_stored, "an acknowledged cancellation is not stored")

        self._store.cancelled.add(task_id)
        self._call(invoke, acknowledge, _POSTED, delay=3 * self._world.jitter())

    def delete(self, task_id: TaskId) -> None:
        def purge(leader: JudicatorProcess, _: bool) -> None:
            leader.service.purge(task_id)

        def acknowledge(_: object) -> None:
            self._world.check(not self._store.get([task_id]), "a deleted task is still stored")

        self._store.deleted.add(task_id)
        self._call(purge, acknowledge, _BLOCKING, may_raise=(NotFound, NotDone))

    def delete_batch(self, batch_id: BatchId) -> None:
        def purge(leader: JudicatorProcess, _: bool) -> None:
            leader.service.purge_batch(batch_id)

        self._store.deleted.add(batch_id)
        self._call(purge, lambda _: None, _BLOCKING, may_raise=(NotFound, NotDone))

    # -- files ---------------------------------------------------------------------------

    def upload(self, number: int, then: Callable[[], None] = lambda: None) -> None:
        """Look up a file, and upload it if it is missing."""
        digest = describe_file(number).digest

        def invoke(judicator: JudicatorProcess, _: bool) -> None:
            if judicator.service.blob_size_for(digest, self.name) is None:
                judicator.upload(f"user/{self.name}", make_file(number), self.name)
            else:
                self._blobs.record_lookup(digest, self.name)

        self._call(invoke, lambda _: then(), Needs.NOTHING)

    def set_environment(self, number: int | None) -> None:
        """Store an environment, which is a key-value pair that references a file. None deletes it."""
        archive = describe_file(number) if number else None

        def invoke(judicator: JudicatorProcess, _: bool) -> None:
            if archive:
                judicator.service.put_environment(self.name, Environment(name="e", archive=archive))
            else:
                judicator.service.delete_environment(self.name, "e")
            digests = [archive.digest] if archive else []
            self._blobs.set_references(f"the environment of {self.name}", self.name, digests)

        self._call(invoke, lambda _: None, Needs.NOTHING, may_raise=(NotFound,))

    # -- calls and outcomes --------------------------------------------------------------

    def _call(
        self,
        invoke: Invoke,
        on_result: Callable[[Any], None],
        needs: Needs,
        *,
        may_raise: tuple[type[AccordError], ...] = (),
        delay: float = 0.0,
    ) -> None:
        """Repeat a call until it succeeds, or fails with one of ``may_raise``."""

        def send() -> None:
            self.client.call(invoke, receive, needs)

        def receive(reply: Any) -> None:
            if isinstance(reply, Unavailable):
                self._world.call_later(RETRY_SECONDS, send)
                return
            self.open_call_count -= 1
            if isinstance(reply, AccordError):
                self._check_refusal(reply, may_raise)
            else:
                on_result(reply)

        self.open_call_count += 1
        self._world.call_later(delay, send)

    def _check_refusal(self, error: AccordError, may_raise: tuple[type[AccordError], ...]) -> None:
        self._world.check(isinstance(error, may_raise), f"a call was refused: {error!r}")
        missing_id = str(error.fields.get("id"))
        # A batch has the id of its first task, and is not found while its tasks are being deleted.
        task = None if missing_id in self.batch_sizes else self._store.all_tasks.get(missing_id)
        if isinstance(error, NotFound) and task:
            self._world.check(not self._store.get([task.id]), f"{task.id} was not found")

    @property
    def is_finished(self) -> bool:
        counts = self._store.counts(self.name)
        batches = self._store.batches([*self.batch_sizes]).values()
        return (
            not self.open_call_count
            and all(status.done for status in counts)
            and all(batch.done is not None and not batch.purging for batch, _ in batches)
        )

    def check_outcomes(self) -> None:
        """Check that each batch has generated and counted all its tasks."""
        check = self._world.check
        tasks = [task for task in self._store.all_tasks.values() if task.user == self.name]
        for batch_id, size in self.batch_sizes.items():
            statuses = Counter(status_of(task) for task in tasks if task.batch == batch_id)
            check(statuses.total() == size, f"a batch of {size} tasks ended with {statuses}")
            for _, counters in self._store.batches([batch_id]).values():
                check(
                    Counter(counters.by_status) == statuses, f"{statuses} was counted as {counters}"
                )
