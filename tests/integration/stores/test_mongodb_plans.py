"""Query plans of MongoStore with many tasks: each query uses an index, reads only the documents it
returns, and does not sort. The store's actual commands are captured on the connection, then explained.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec
import pymongo
import pytest
from pymongo.monitoring import CommandListener
from pymongo.write_concern import WriteConcern

from accord.core.lifecycle.batch import BatchQuery
from accord.core.lifecycle.status import Status, TaskQuery, index_of
from accord.core.model.ids import Digest, ExecutorName, TokenId, UserName, batch_task_id
from accord.core.model.user import User
from accord.stores.mongodb import batches, tasks
from accord.stores.mongodb.client import REPLICA_SET_NAME
from accord.stores.mongodb.counters import CounterChanges
from accord.stores.mongodb.database import Database
from accord.stores.mongodb.migrations import migrate_schema
from accord.stores.mongodb.store import MongoStore
from tests.support.clock import FakeClock
from tests.support.samples import START_TIME, batch, batch_id, running, succeeded, task, task_id
from tests.support.store_writes import add_tasks, commit, update_tasks

TASK_COUNT = 4000
BATCH_ID = batch_id(1)
READY = index_of(task()).ready or ""
NAME = "plans"
EXPLAINED = ("find", "aggregate", "distinct", "update", "delete")
SESSION_FIELDS = {
    "lsid",
    "txnNumber",
    "autocommit",
    "startTransaction",
    "readConcern",
    "writeConcern",
}


class CommandRecorder(CommandListener):
    """Records the commands sent."""

    def __init__(self):
        self.commands: list[dict[str, Any]] = []

    def started(self, event):
        if event.command_name in EXPLAINED and event.database_name == NAME:
            command = {k: v for k, v in event.command.items() if k not in SESSION_FIELDS}
            self.commands.append({k: v for k, v in command.items() if not k.startswith("$")})

    def succeeded(self, event):
        pass

    def failed(self, event):
        pass


class PopulatedStore:
    """A store with many tasks, and the commands that it sends."""

    def __init__(self, addresses: list[str]) -> None:
        self.recorder = CommandRecorder()
        self.client: pymongo.MongoClient[dict[str, Any]] = pymongo.MongoClient(
            addresses, replicaSet=REPLICA_SET_NAME, event_listeners=[self.recorder]
        )
        self.client.drop_database(NAME)
        self._fill(Database(self.client, NAME))
        clock = FakeClock()
        self.store = MongoStore(self.client, clock, database=NAME, server_time=clock.now)

    def _fill(self, database: Database) -> None:
        """Copy a hundred template tasks. Indexes are created afterwards, which is faster."""
        kinds = [
            *(task(n, priority=n % 7, labels={"app": str(n % 3)}) for n in range(40)),
            *(task(n, user=UserName("bob"), key=str(n)) for n in range(10)),
            *(task(n, replicas=(running("e1"),), transition_time=START_TIME + n) for n in range(5)),
            *(succeeded(n, transition_time=START_TIME + n) for n in range(20)),
            *(task(n, batch=BATCH_ID) for n in range(10)),
            *(succeeded(n, batch=BATCH_ID) for n in range(15)),
        ]

        documents = [tasks.to_document(tasks.prepare_task(kind)) for kind in kinds]
        quick = database["tasks"].with_options(write_concern=WriteConcern(1))
        for first in range(0, TASK_COUNT, 2000):
            quick.insert_many(
                [self._copy(documents[n % 100], n) for n in range(first, first + 2000)],
                ordered=False,
            )

        many = [batch(n, closed=None if n % 9 else START_TIME, key=str(n)) for n in range(2, 300)]
        database["batches"].insert_many([batches._new_document(one) for one in many])
        migrate_schema(database)

        changes = CounterChanges()
        changes.batches.update((one.id, one) for one in (batch(), *many))
        database.transact(partial(changes.write, database, START_TIME))

    def _copy(self, document: dict[str, Any], number: int) -> dict[str, Any]:
        id_ = batch_task_id(BATCH_ID, number) if "batch" in document else task_id(number)
        held = {"held_by": [f"e{number // 100}"]} if "held_by" in document else {}
        key = {"key": f"bob {number}"} if "key" in document else {}
        return document | {"_id": id_} | held | key

    def explain_commands(self, call: Callable[[], object]) -> Iterator[dict[str, Any]]:
        """Yield the execution plan of each command that the call sends."""
        self.recorder.commands.clear()
        call()
        commands, self.recorder.commands = self.recorder.commands, []
        assert commands
        for command in commands:
            for several in ("updates", "deletes"):
                command |= {several: command[several][:1]} if several in command else {}
            plan = self.client[NAME].command(
                "explain", command, verbosity="executionStats", read_preference=None
            )
            yield plan | {"command": command}


@pytest.fixture(scope="module")
def populated(replica_set):
    """A store with many tasks."""
    store = PopulatedStore(replica_set.addresses)
    yield store
    store.store.close()
    store.client.drop_database(NAME)
    store.client.close()


def find_values(tree: Any, name: str) -> Iterator[Any]:
    """All values of that name in a tree of documents."""
    if isinstance(tree, dict):
        if name in tree:
            yield tree[name]
        tree = list(tree.values())
    if isinstance(tree, list):
        for part in tree:
            yield from find_values(part, name)


def assert_cheap(among: PopulatedStore, call: Callable[[], object], *, walks: bool = False) -> None:
    """``walks``: the query may skip over index keys, since no index has the requested order."""
    for plan in among.explain_commands(call):
        stages = set(find_values(plan, "stage"))
        assert not stages & {"COLLSCAN", "SORT"}, plan["command"]
        returned = max(find_values(plan, "nReturned"), default=0)
        documents = max(find_values(plan, "totalDocsExamined"), default=0)
        keys = max(find_values(plan, "totalKeysExamined"), default=0)
        assert documents <= 2 * returned + 1, plan["command"]
        assert walks or keys <= 2 * returned + 70, plan["command"]


def drop_output(store: MongoStore) -> None:
    store.drop_output(task_id(1))
    store._progress.flush()


CALLS: dict[str, Callable[[MongoStore], object]] = {
    "get": lambda s: s.get([task_id(1), task_id(2)]),
    "add": lambda s: add_tasks(s, [task(TASK_COUNT + 1, key="new")]),
    "by key": lambda s: s.tasks_by_key([(UserName("bob"), "41"), (UserName("bob"), "none")]),
    "replace_fence": lambda s: s.replace_fence(s.read_fence(), s.read_fence()),
    "update many": lambda s: update_tasks(
        s, [task(n) for n in range(10, 10 + tasks.MIN_TASKS_FOR_REINSERT)]
    ),
    "update": lambda s: update_tasks(s, [task(1)]),
    "queues": lambda s: s.queues(),
    "queued": lambda s: s.count_queued(READY, limit=20),
    "queued_ids": lambda s: s.queued_ids(READY, task_id(TASK_COUNT // 2), 20),
    "due": lambda s: s.due_tasks(START_TIME + 9, 20),
    "next_due": lambda s: s.next_due_time(),
    "to_assimilate": lambda s: s.tasks_to_assimilate(UserName("ann"), 20, task_id(5)),
    "users_to_assimilate": lambda s: s.users_to_assimilate(),
    "held_by": lambda s: s.tasks_held_by(ExecutorName("e5")),
    "batches": lambda s: s.batches([BATCH_ID, batch_id(2)]),
    "due_batches": lambda s: s.due_batches(5),
    "stale_batches": lambda s: s.stale_batches(START_TIME + 99, 5),
    "expired_batches": lambda s: s.expired_batches(START_TIME + 99, 5),
    "batch_tasks": lambda s: s.batch_tasks(BATCH_ID, after=batch_task_id(BATCH_ID, 500), limit=9),
    "batch_tasks by status": lambda s: s.batch_tasks(BATCH_ID, (Status.PENDING, Status.SUCCESS)),
    "add to a batch": lambda s: commit(
        s, updated_batches=[batch(3, version=2)], added=[task(1, batch=batch_id(3))]
    ),
    "batch_by_key": lambda s: s.batch_by_key(UserName("alice"), "7"),
    "purge_batch": lambda s: commit(s, purged_batches=[batch_id(5)]),
    "purge": lambda s: commit(s, purged=[task_id(7)]),
    "counts": lambda s: s.counts(UserName("alice")),
    "running": lambda s: s.get_progress(task_id(1)),
    "output": lambda s: s.output(task_id(1), 0, "stdout", 0, 99),
    "output_sizes": lambda s: s.output_sizes(task_id(1), 0),
    "drop_output": drop_output,
    "token_by_hash": lambda s: s.token_by_hash("x"),
    "tokens_of": lambda s: s.tokens_of([UserName("x")]),
    "find_users": lambda s: s.find_users([UserName("x")]),
    "token_by_id": lambda s: s.token_by_id(TokenId("x")),
    "users": lambda s: s.users(),
    "put_user": lambda s: s.put_user(User(name=UserName("eve"))),
    "tokens": lambda s: s.tokens(),
    "executors": lambda s: s.executors(),
    "reliability": lambda s: s.reliability(),
    "forget_executor": lambda s: commit(s, forgotten_executors=[ExecutorName("e1")]),
    "keep": lambda s: s.put_if_absent("x", b"y"),
    "find_referrers": lambda s: s.find_referrers([Digest("f" * 64)]),
    "blob_records": lambda s: s.blob_records([Digest("f" * 64)]),
    "due_blob_records": lambda s: s.due_blob_records(START_TIME, 5),
}


@pytest.mark.parametrize("name", CALLS)
def test_call_reads_little_more_than_it_returns(populated, name):
    assert_cheap(populated, partial(CALLS[name], populated.store))


@pytest.mark.parametrize(
    "call",
    [
        lambda s: s.count_queued(READY),
        lambda s: s.count_queued(READY, task_id(99)),
        lambda s: s.find_drift(BATCH_ID),
        lambda s: s.count_held_by(ExecutorName("e5")),
    ],
    ids=["queued", "queued before", "drift", "held by"],
)
def test_counts_read_only_index_keys(populated, call):
    for plan in populated.explain_commands(partial(call, populated.store)):
        assert max(find_values(plan, "totalDocsExamined"), default=0) <= 70, plan["command"]


FILTERS = {
    "user": UserName("alice"),
    "batch": BATCH_ID,
    "status": (Status.PENDING, Status.SUCCESS),
    "since": START_TIME,
    "cursor": task_id(TASK_COUNT // 2),
    "oldest_first": True,
}


def test_every_list_walks_an_index_in_its_order(populated):
    for filters in itertools.product([False, True], repeat=len(FILTERS)):
        chosen = {name: FILTERS[name] for name in itertools.compress(FILTERS, filters)}
        of_batch_and_user = "batch" in chosen and "user" in chosen  # all of a batch are of one user
        query = msgspec.convert(chosen | {"limit": 5}, TaskQuery)
        if not of_batch_and_user:
            assert_cheap(populated, partial(populated.store.search, query), walks=True)


@pytest.mark.parametrize(
    "filters",
    [
        {"search": "nowhere"},
        {"search": "nowhere", "user": "bob"},
        {"search": "nowhere", "status": (Status.PENDING,)},
        {"labels": {"app": "1"}, "limit": 5},
    ],
    ids=["name", "name and user", "name and status", "label"],
)
def test_search_filters_on_index_keys_only(populated, filters):
    query = TaskQuery(**filters)
    assert_cheap(populated, partial(populated.store.search, query), walks=True)


def test_the_slowest_of_a_batch_come_from_an_index_in_its_order(populated):
    query = TaskQuery(batch=BATCH_ID, slowest_first=True, limit=5)
    assert_cheap(populated, partial(populated.store.search, query), walks=True)


BATCH_FILTERS = {"user": "alice", "live": True, "cursor": batch_id(250)}


def test_every_list_of_batches_walks_an_index_in_its_order(populated):
    for filters in itertools.product([False, True], repeat=len(BATCH_FILTERS)):
        names = itertools.compress(BATCH_FILTERS, filters)
        query = msgspec.convert({n: BATCH_FILTERS[n] for n in names} | {"limit": 5}, BatchQuery)
        assert_cheap(populated, partial(populated.store.search_batches, query))
