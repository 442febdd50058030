"""Random operations give equal results on the SQLite store and the in-memory store."""

import tempfile
from collections import Counter
from functools import partial
from pathlib import Path

import msgspec
from hypothesis import HealthCheck, settings
from hypothesis import Phase as Step
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from accord.core.lifecycle.batch import BatchQuery
from accord.core.lifecycle.status import Status, TaskQuery, index_of
from accord.core.model.errors import Conflict
from accord.core.model.ids import Digest, RegistrationId, batch_task_id
from accord.core.model.parameters import TableAxis
from accord.core.model.replica import Phase, Replica, Stage
from accord.core.model.result import Content, Result, StepResult, Verdict
from accord.core.model.task import NEVER, Task
from accord.core.scheduling.executor import ExecutorState
from accord.ports.store import Chunk, ReplicaProgress
from accord.stores.sqlite import SqliteStore
from tests.support.clock import FakeClock
from tests.support.memory import MemoryStore
from tests.support.samples import (
    START_TIME,
    batch,
    batch_id,
    ended,
    executor,
    running,
    task,
    task_id,
)
from tests.support.store_writes import commit

TMPFS_DIRECTORY = "/dev/shm" if Path("/dev/shm").is_dir() else None
"""Avoids disk waits; only results are compared here."""

NUMBERS = st.integers(1, 12)
NAMES = st.sampled_from(["", "abc", "ABCDE", "a%c", "Straße", "x_y"])
USERS = st.sampled_from(["alice", "bob"])
LABELS = st.dictionaries(st.sampled_from("ab"), st.sampled_from("xy"))
TIMES = st.sampled_from([START_TIME, START_TIME + 5, START_TIME + 9, NEVER])
BLOBS = st.sampled_from("abc").map(lambda c: Content(digest=Digest(c * 64), size=9))
WAITING = st.sampled_from([0.0, START_TIME + 9])
EXECUTORS = st.sampled_from(["e1", "e2"])
BATCHES = st.integers(1, 3)
PLACES = st.integers(0, 5)
EVERY_BATCH = [batch_id(n) for n in range(1, 4)]
EVERY_TASK = [task_id(n) for n in range(1, 13)]
EVERY_TASK += [batch_task_id(b, n) for b in EVERY_BATCH for n in range(6)]
IDS = st.sampled_from(EVERY_TASK)
STALE = st.sampled_from([False] * 4 + [True])
WALLS = st.sampled_from([0.5, 1.0, 1.0, 7.0])


@st.composite
def replicas(draw):
    """Up to three replicas in any state, and the canonical one."""
    drawn = []
    for number in range(draw(st.integers(0, 3))):
        kind = draw(st.sampled_from(["unsent", "running", "over"]))
        if kind == "unsent":
            drawn.append(Replica(number=number, not_before=draw(WAITING)))
        elif kind == "running":
            drawn.append(running(draw(EXECUTORS), number))
        else:
            step = StepResult(exit_code=0, wall_time=draw(WALLS), stdout=draw(BLOBS))
            verdict = draw(st.sampled_from(list(Verdict)))
            drawn.append(ended(number, Result(verdict=verdict, execute=step)))
    results = [r.number for r in drawn if r.result]
    return tuple(drawn), draw(st.sampled_from([None, *results]))


@st.composite
def tasks(draw, batch_query=st.none() | BATCHES.map(batch_id)):
    batch = draw(batch_query)
    number = draw(PLACES if batch else NUMBERS)
    drawn_replicas, canonical = draw(replicas())
    return task(
        number,
        batch=batch,
        reduces=None if batch else draw(st.sampled_from([None, None, batch_id(1)])),
        retried_by=task_id(9) if batch and draw(st.sampled_from([False] * 4 + [True])) else None,
        user=draw(USERS),
        name=draw(NAMES),
        labels=draw(LABELS),
        key=draw(st.sampled_from([None, None, "k", "l"])),
        priority=draw(st.integers(-2, 2)),
        language=draw(st.sampled_from([None, "c", "go"])),
        transition_time=draw(TIMES),
        assimilate_state=draw(st.sampled_from(list(Stage))),
        error_mask=draw(st.sampled_from([0, 0, 2, 16])),
        replicas=drawn_replicas,
        canonical=canonical,
    )


@st.composite
def batches(draw):
    """Any batch, consistent or not."""
    number = draw(BATCHES)
    total = draw(st.integers(0, 6))
    blob = draw(st.none() | BLOBS)
    maybe = st.sampled_from([None, None, START_TIME + 3])
    return batch(
        number,
        user=draw(USERS),
        name=draw(NAMES),
        labels=draw(LABELS),
        key=draw(st.sampled_from([None, None, "k", "l"])),
        axes=(TableAxis(names=("n",), rows=blob, size=1),) if blob else (),
        stays_open=draw(st.booleans()),
        cushion=draw(st.sampled_from([0, 2, 4])),
        total=total,
        generated=draw(st.integers(0, total)),
        last_added_at=draw(TIMES),
        closed=draw(maybe),
        cancel_requested_at=draw(maybe),
        retry_before=draw(maybe),
        done=draw(maybe),
        purging=draw(st.sampled_from([False, False, False, True])),
    )


STATUSES = st.lists(st.sampled_from(list(Status)), max_size=3).map(tuple)

queries = st.builds(
    TaskQuery,
    user=st.none() | USERS,
    batch=st.none() | BATCHES.map(batch_id),
    status=STATUSES,
    labels=LABELS,
    since=st.none() | st.integers(0, 13).map(lambda n: START_TIME + n),
    until=st.none() | st.integers(0, 13).map(lambda n: START_TIME + n),
    search=st.sampled_from(["", "", "B", "%", "_", "SS", task_id(1)[:-1], "01h"]),
    limit=st.integers(1, 6),
    cursor=st.none() | IDS,
    oldest_first=st.booleans(),
)
slowest = queries.map(
    lambda query: msgspec.structs.replace(
        query, batch=query.batch or batch_id(1), slowest_first=True, oldest_first=False, cursor=None
    )
)
batch_queries = st.builds(
    BatchQuery,
    user=st.none() | USERS,
    labels=LABELS,
    live=st.none() | st.booleans(),
    since=st.none() | st.integers(0, 4).map(lambda n: START_TIME + n),
    until=st.none() | st.integers(0, 4).map(lambda n: START_TIME + n),
    search=st.sampled_from(["", "", "B", "%", "_", "SS", batch_id(1)[:-8], "01k"]),
    limit=st.integers(1, 3),
    cursor=st.none() | BATCHES.map(batch_id),
)


class SideBySide(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.clock = FakeClock()
        self.directory = tempfile.TemporaryDirectory(prefix="accord-", dir=TMPFS_DIRECTORY)
        sqlite = SqliteStore(Path(self.directory.name) / "accord.db", self.clock)
        self.stores = (MemoryStore(self.clock), sqlite)

    def teardown(self):
        for store in self.stores:
            store.close()
        self.directory.cleanup()

    def on_both_stores(self, call):
        memory, sqlite = (call(store) for store in self.stores)
        assert memory == sqlite
        return memory

    def commit(self, **writes):
        """Commit to both stores, which must agree on the due batches or on a conflict."""

        def attempt(store):
            try:
                return sorted(commit(store, **writes))
            except Conflict:
                return "conflict"

        return self.on_both_stores(attempt)

    @rule(new=st.lists(tasks(), max_size=3))
    def add(self, new):
        self.commit(added=new)

    @initialize(new=st.lists(tasks(st.just(batch_id(1))), max_size=4))
    def begin(self, new):
        """Most of what there is to compare needs a batch with tasks in it."""
        self.commit(added_batches=[batch()])
        for item in new:
            self.commit(added=[item])

    def draw_stored_tasks(self, data, condition=lambda task: True):
        """A few of the stored tasks."""
        stored = [t for t in self.stores[0].get(EVERY_TASK).values() if condition(t)]
        return (
            data.draw(st.lists(st.sampled_from(stored), max_size=6, unique_by=lambda t: t.id))
            if stored
            else []
        )

    @rule(data=st.data())
    def update(self, data):
        fields = ["priority", "transition_time", "assimilate_state", "error_mask"]
        fields += ["replicas", "canonical", "spec"]
        changed: list[Task] = []
        for stored in self.draw_stored_tasks(data):
            like, stale = data.draw(st.tuples(tasks(), STALE))
            extra = {f: getattr(like, f) for f in fields}
            version = stored.version + 1 - stale
            changed.append(msgspec.structs.replace(stored, version=version, **extra))
        self.commit(updated=changed)

    @rule(data=st.data(), by=st.sampled_from([None, task_id(9), task_id(9)]))
    def retry(self, data, by):
        drawn = self.draw_stored_tasks(data, lambda task: task.batch is not None)
        changed = [
            msgspec.structs.replace(task, retried_by=by, version=task.version + 1) for task in drawn
        ]
        self.commit(updated=changed)

    @rule(id_=IDS)
    def update_stale_version(self, id_):
        """Always conflicts: no task is stored at version 0."""
        assert self.commit(updated=[task(1, id=id_, version=1)]) == "conflict"

    @rule(ids=st.lists(IDS, max_size=3))
    def purge(self, ids):
        self.commit(purged=ids)

    @rule(new=batches())
    def add_batch(self, new):
        self.commit(added_batches=[new])

    def updated_batch(self, like, stale):
        """Return the stored batch with the mutable fields of ``like``."""
        stored = self.stores[0].batches([like.id]).get(like.id)
        if stored is None:
            return like
        same = {f: getattr(stored[0], f) for f in ("user", "key", "name", "labels", "created")}
        return msgspec.structs.replace(like, version=stored[0].version + 1 - stale, **same)

    @rule(data=st.data(), like=batches(), stale=STALE)
    def add_to_batch(self, data, like, stale):
        new = data.draw(st.lists(tasks(st.just(like.id)), max_size=4))
        changed = self.updated_batch(like, stale)
        self.commit(updated_batches=[changed], added=new)

    @rule(
        likes=st.lists(st.tuples(batches(), STALE), max_size=2, unique_by=lambda like: like[0].id)
    )
    def update_batches(self, likes):
        changed = [self.updated_batch(*like) for like in likes]
        self.commit(updated_batches=changed)

    @rule(number=BATCHES)
    def purge_batch(self, number):
        self.commit(purged_batches=[batch_id(number)])

    @rule(query=batch_queries)
    def search_batches(self, query):
        self.on_both_stores(lambda store: store.search_batches(query))

    @rule(number=BATCHES, statuses=STATUSES, after=st.none() | IDS, limit=st.integers(0, 4))
    def batch_tasks(self, number, statuses, after, limit):
        self.on_both_stores(
            lambda store: store.batch_tasks(batch_id(number), statuses, after, limit)
        )

    @rule(limit=st.integers(0, 2), after=st.none() | BATCHES.map(batch_id))
    def due_batches(self, limit, after):
        self.on_both_stores(lambda store: store.due_batches(limit, after))
        self.on_both_stores(lambda store: store.stale_batches(START_TIME + 5, limit))

    @rule(seconds=st.sampled_from([1.0, 10.0, 700.0]))
    def wait(self, seconds):
        self.clock.advance(seconds)

    @rule(query=queries | slowest)
    def search(self, query):
        self.on_both_stores(lambda store: store.search(query))

    @rule(limit=st.integers(1, 5), after=st.none() | IDS)
    def read_queues(self, limit, after):
        queues = sorted(self.on_both_stores(lambda store: store.queues()))
        self.on_both_stores(
            lambda store: [store.queued_ids(queue, after, limit) for queue in queues]
        )
        self.on_both_stores(lambda store: [store.count_queued(queue, after) for queue in queues])

    @rule(user=USERS, key=st.sampled_from("kl"))
    def read_by_key(self, user, key):
        self.on_both_stores(lambda store: store.tasks_by_key([(user, key)]))
        self.on_both_stores(lambda store: store.batch_by_key(user, key))

    @rule(id_=IDS, phase=st.sampled_from(list(Phase)), replica=st.integers(0, 2))
    def progress(self, id_, phase, replica):
        note = ReplicaProgress(
            task=id_, number=replica, registration=RegistrationId("s1"), phase=phase
        )
        if self.stores[0].get([note.task]):
            self.on_both_stores(lambda store: store.put_progress([note]))

    @rule(
        number=NUMBERS,
        replica=st.integers(0, 1),
        stream=st.sampled_from(["stdout", "stderr"]),
        offset=st.integers(0, 8),
        data=st.binary(max_size=5),
    )
    def output(self, number, replica, stream, offset, data):
        place = {"task": task_id(number), "number": replica, "stream": stream}
        chunk = Chunk(**place, offset=offset, data=data)
        self.on_both_stores(lambda store: store.append_output([chunk]))
        self.on_both_stores(lambda store: store.output(*place.values(), offset // 2, 1 + offset))
        self.on_both_stores(lambda store: store.output_sizes(task_id(number), replica))

    @rule(number=NUMBERS, replica=st.none() | st.integers(0, 1))
    def drop(self, number, replica):
        self.on_both_stores(lambda store: store.drop_output(task_id(number), replica))

    @rule(name=EXECUTORS, drained=st.booleans(), at=st.integers(0, 9))
    def put_executor(self, name, drained, at):
        state = ExecutorState.DRAINING if drained else ExecutorState.ONLINE
        new = executor(name, state=state, last_report=START_TIME + at)
        self.commit(executors=[new])
        self.on_both_stores(lambda store: store.touch({name: START_TIME + at + 1}))

    @rule(name=EXECUTORS)
    def forget_executor(self, name):
        self.commit(forgotten_executors=[name])

    @invariant()
    def results_are_equal(self):
        self.on_both_stores(lambda store: store.read_fence())
        self.on_both_stores(lambda store: store.get(EVERY_TASK))
        self.on_both_stores(lambda store: [store.get_progress(i) for i in EVERY_TASK])
        self.on_both_stores(lambda store: [store.tasks_held_by(e) for e in ("e1", "e2")])
        self.on_both_stores(lambda store: [store.counts(), store.counts("bob")])
        self.on_both_stores(
            lambda store: [
                store.next_due_time(),
                store.due_tasks(START_TIME + 5, 3),
                store.due_tasks(NEVER, 99),
            ]
        )
        self.on_both_stores(
            lambda store: [
                store.tasks_to_assimilate(user, 3) for user in store.users_to_assimilate()
            ]
        )
        self.on_both_stores(lambda store: store.executors())

    @invariant()
    def lists_of_a_batch_are_equal(self):
        two = (Status.RUNNING, Status.PENDING)
        for id_ in EVERY_BATCH:
            batch_query = partial(TaskQuery, batch=id_, limit=2)
            queries = [
                batch_query(),
                batch_query(status=two),
                batch_query(slowest_first=True),
                batch_query(status=two, oldest_first=True),
            ]
            self.on_both_stores(
                lambda store, queries=queries: [store.search(query) for query in queries]
            )
            page = (id_, two, batch_task_id(id_, 0), 2)
            self.on_both_stores(lambda store, page=page: store.batch_tasks(*page))

    @invariant()
    def counters_equal_a_recount(self):
        stored_batches = self.on_both_stores(lambda store: store.batches(EVERY_BATCH))
        self.on_both_stores(
            lambda store: [store.due_batches(9), store.stale_batches(START_TIME + 5, 9)]
        )
        for id_, (_, counters) in stored_batches.items():
            tasks = self.on_both_stores(lambda store, id_=id_: store.batch_tasks(id_))
            assert counters.by_status == Counter(index_of(task).status for task in tasks)
            assert not self.on_both_stores(lambda store, id_=id_: store.find_drift(id_))


TestSideBySide = SideBySide.TestCase
TestSideBySide.settings = settings(
    max_examples=40,
    stateful_step_count=30,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
    phases=[step for step in Step if step is not Step.shrink],  # that may take five minutes
)
