"""MongoStore on a real replica set: several judicators, lost responses, clock skew, and mixed Accord
versions.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial

import msgspec
import pytest
from pymongo.errors import OperationFailure

from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.errors import Corrupt, TooLarge, Unavailable
from accord.core.model.ids import (
    ExecutorName,
    RegistrationId,
    UserName,
)
from accord.core.model.replica import Phase, Replica
from accord.core.model.serialization import encode
from accord.core.scheduling.executor import Credit
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import Chunk, Fence, ReplicaProgress, Writes
from accord.stores.mongodb import schema, tasks
from accord.stores.mongodb.database import TRANSACTION_TIMEOUT_SECONDS, Database
from accord.stores.mongodb.fence import advance_fence
from accord.stores.mongodb.migrations import migrate_schema
from accord.stores.mongodb.output import REPLICAS_PER_DELETE
from accord.stores.mongodb.store import MongoStore
from accord.system.clock import SystemClock
from tests.support.concurrency import run_concurrently
from tests.support.mongodb_server import ReplicaSet
from tests.support.samples import (
    START_TIME,
    batch,
    batch_id,
    executor,
    running,
    task,
    task_id,
)
from tests.support.store_writes import add_tasks, commit, update_tasks
from tests.support.waiting import poll_until

NAME = "several"
BATCH_ID = batch_id(1)


@pytest.fixture
def stores(replica_set: ReplicaSet) -> Iterator[list[MongoStore]]:
    """The stores of three judicators."""
    replica_set.empty(NAME)
    opened = [MongoStore(replica_set.client, SystemClock(), database=NAME) for _ in range(3)]
    yield opened
    for store in opened:
        store.close()


# -- several judicators ------------------------------------------------------------------


def test_a_dead_leaders_transaction_delays_a_takeover_only_briefly(stores, replica_set):
    store, *_ = stores
    database, clock = Database(replica_set.client, NAME), SystemClock()
    old, new = store.read_fence(), Fence(term=1, token="new")

    def take_over() -> bool:
        with suppress(Unavailable):  # the transaction is too young to count as stalled
            return bool(store.replace_fence(new, old))
        return False

    with replica_set.client.start_session() as dead:
        started = clock.monotonic()
        dead.start_transaction()
        advance_fence(database, old.token, dead)
        database["tasks"].insert_one(tasks.to_document(tasks.prepare_task(task(1))), session=dead)
        poll_until(take_over)
        assert clock.monotonic() - started < TRANSACTION_TIMEOUT_SECONDS
        with pytest.raises(OperationFailure):
            dead.commit_transaction()
    assert store.get([task_id(1)]) == {}
    store.commit(new.token, Writes(added=[task(1)]))


def test_replica_phase_becomes_visible_to_other_judicators(stores):
    store, other, _ = stores
    add_tasks(store, [task(1, replicas=(running(),))])
    note = ReplicaProgress(
        task=task_id(1), number=0, registration=RegistrationId("s1"), phase=Phase.COMPILING
    )
    store.put_progress([note])
    poll_until(lambda: other.get_progress(task_id(1)) == {0: note})
    store.drop_output(task_id(1))
    poll_until(lambda: other.get_progress(task_id(1)) == {})


def test_bulk_output_drop_spares_other_replicas(stores):
    store, other, _ = stores
    places = [(task_id(n), number) for n in (0, REPLICAS_PER_DELETE) for number in (1, 10)]
    store.append_output(
        [Chunk(task=id_, number=n, stream="stdout", offset=0, data=b"x") for id_, n in places]
    )
    store._progress.drop([(task_id(n), 1) for n in range(REPLICAS_PER_DELETE + 1)])
    store._progress.flush()
    assert [other.output(*place, "stdout", 0, 9) for place in places] == [b"", b"x", b"", b"x"]


def test_scan_returns_a_task_once_despite_concurrent_updates(stores, replica_set):
    held = add_tasks(
        stores[0], [task(n, replicas=(running("e1"),)) for n in range(tasks.MIN_TASKS_FOR_REINSERT)]
    )
    cursor = Database(replica_set.client, NAME)["tasks"].find({"held_by": "e1"}, batch_size=2)
    first = next(cursor)
    update_tasks(stores[1], held)
    assert sorted(d["_id"] for d in (first, *cursor)) == [held_task.id for held_task in held]


# -- faults of the servers ---------------------------------------------------------------


@contextmanager
def fail_commands(replica_set: ReplicaSet, times: int, **options: object) -> Iterator[None]:
    """Make the primary fail commands, using a fail point."""
    admin = replica_set.client.admin
    data = {"appName": "accord", **options}
    admin.command("configureFailPoint", "failCommand", mode={"times": times}, data=data)
    try:
        yield
    finally:
        admin.command("configureFailPoint", "failCommand", mode="off")


LOST_RESPONSE = {"writeConcernError": {"code": 91, "errmsg": "the answer was lost"}}
"""The command succeeds but returns an error. The driver retries once, so the store only sees the second
failure.
"""


def test_commit_with_lost_response_is_applied_once(stores, replica_set):
    store, *_ = stores
    with fail_commands(replica_set, 2, failCommands=["commitTransaction"], **LOST_RESPONSE):
        add_tasks(store, [task(1, key="k")])
    with fail_commands(replica_set, 2, failCommands=["commitTransaction"], **LOST_RESPONSE):
        update_tasks(store, [task(1, key="k", replicas=(running(),))])
    with fail_commands(replica_set, 2, failCommands=["commitTransaction"], **LOST_RESPONSE):
        commit(store, credit=Credit(users={"alice": 1.5}))
    assert store.get([task_id(1)])[task_id(1)].version == 2
    assert store.read_fence().commits == 3
    assert store.counts() == {Status.RUNNING: 1}
    assert store.credit() == Credit(users={"alice": 1.5})


@pytest.mark.parametrize("command", ["insert", "update", "find", "commitTransaction"])
def test_broken_connections_lose_and_duplicate_nothing(stores, replica_set, command):
    store, *_ = stores
    add_tasks(store, [task(1)])
    with fail_commands(replica_set, 4, failCommands=[command], closeConnection=True):
        add_tasks(store, [task(2)])
        update_tasks(store, [task(1, replicas=(running(),))])
        assert store.get([task_id(1)])[task_id(1)].version == 2
    assert store.counts() == {Status.RUNNING: 1, Status.PENDING: 1}


@pytest.mark.parametrize("command", ["insert", "update", "commitTransaction"])
def test_an_expired_transaction_is_retried_and_applied_once(stores, replica_set, command):
    store, *_ = stores
    with fail_commands(replica_set, 3, failCommands=[command], errorCode=290):
        add_tasks(store, [task(1)])
    expired = {"writeConcernError": {"code": 290, "errmsg": "expired after it was committed"}}
    with fail_commands(replica_set, 2, failCommands=["commitTransaction"], **expired):
        commit(store, credit=Credit(users={"alice": 1.5}))
    assert store.counts() == {Status.PENDING: 1}
    assert store.credit() == Credit(users={"alice": 1.5})


def test_search_timeout_gives_advice(stores, replica_set):
    late = fail_commands(replica_set, 1, failCommands=["find"], errorCode=50)
    with late, pytest.raises(Unavailable, match="Add filters"):
        stores[0].search(TaskQuery(search="x"))


# -- time --------------------------------------------------------------------------------


class SkewedClock(SystemClock):
    """The clock of a machine that is an hour behind, or ahead."""

    def __init__(self, error: float) -> None:
        self._error = error

    def now(self) -> float:
        return super().now() + self._error


@pytest.mark.parametrize("error", [-3600.0, 3600.0])
def test_store_uses_server_time_despite_clock_skew(stores, replica_set, error):
    skewed = MongoStore(replica_set.client, SkewedClock(error), database=NAME)
    assert abs(skewed.now() - stores[0].now()) < 5
    skewed.close()


# -- versions ----------------------------------------------------------------------------


def test_a_database_that_needs_a_newer_accord_is_refused(stores, replica_set):
    collection = replica_set.client[NAME]["schema"]
    original = collection.find_one({"_id": "schema"})
    try:
        collection.update_one({"_id": "schema"}, {"$set": {"version": 99}})  # it can live with ours
        MongoStore(replica_set.client, SystemClock(), database=NAME).close()
        collection.update_one({"_id": "schema"}, {"$set": {"min_version": 98}})
        with pytest.raises(Corrupt, match="Upgrade this one"):
            MongoStore(replica_set.client, SystemClock(), database=NAME)
    finally:
        collection.replace_one({"_id": "schema"}, original)


def test_judicators_that_start_together_make_one_schema(replica_set):
    replica_set.client.drop_database("new")
    databases = [Database(replica_set.client, "new") for _ in range(4)]
    run_concurrently([partial(migrate_schema, database) for database in databases])
    assert set(databases[0]["tasks"].index_information()) == {
        "_id_",
        *(index.document["name"] for index in schema.TASK_INDEXES),
    }
    replica_set.client.drop_database("new")


def write_as_other_version(
    replica_set: ReplicaSet, collection: str, id_: str, document: object, **extra_fields: object
) -> None:
    """Overwrite a document as a judicator of another version would."""
    fields = {"document": encode(document), "shape": "another", **extra_fields}
    result = replica_set.client[NAME][collection].update_one({"_id": id_}, {"$set": fields})
    assert result.matched_count == 1


def test_unknown_fields_of_a_task_survive_what_an_older_judicator_writes(stores, replica_set):
    store, *_ = stores
    add_tasks(store, [task(1, replicas=(running(), Replica(number=1)))])

    newer = msgspec.to_builtins(
        task(1, replicas=(running(), Replica(number=1))), builtin_types=(bytes,)
    )
    newer["mood"] = "good"
    newer["spec"]["colour"] = "blue"
    newer["replicas"][0]["weight"] = [1, 2]
    newer["replicas"][1]["weight"] = 3
    write_as_other_version(replica_set, "tasks", task_id(1), newer, beside=7)

    current = store.get([task_id(1)])[task_id(1)]
    for _ in range(2):
        claimed = (current.replicas[0], running("e2", 1), Replica(number=2))
        update_tasks(store, [msgspec.structs.replace(current, replicas=claimed)])
        current = store.get([task_id(1)])[task_id(1)]

    stored = replica_set.client[NAME]["tasks"].find_one({"_id": task_id(1)})
    assert stored["beside"] == 7
    document = msgspec.msgpack.decode(stored["document"])
    assert (document["mood"], document["spec"]["colour"]) == ("good", "blue")
    assert [r.get("weight") for r in document["replicas"]] == [[1, 2], 3, None]
    assert [r.get("executor") for r in document["replicas"]] == ["e1", "e2", None]


def test_unknown_fields_of_a_batch_survive_too(stores, replica_set):
    store, *_ = stores
    commit(store, added_batches=[batch()])
    newer = msgspec.to_builtins(batch(), builtin_types=(bytes,)) | {"mood": "good"}
    write_as_other_version(replica_set, "batches", BATCH_ID, newer)
    commit(store, updated_batches=[batch(name="changed", version=2)])
    stored = replica_set.client[NAME]["batches"].find_one({"_id": BATCH_ID})
    assert msgspec.msgpack.decode(stored["document"])["mood"] == "good"
    assert store.batches([BATCH_ID])[BATCH_ID][0].name == "changed"


def test_a_task_of_an_older_version_is_read_and_becomes_one_of_this(stores, replica_set):
    store, *_ = stores
    add_tasks(store, [task(1)])
    older = msgspec.to_builtins(task(1), builtin_types=(bytes,))
    assert not older.keys() & {"excluded_executors", "disputed_by", "comparison", "parameters"}
    write_as_other_version(replica_set, "tasks", task_id(1), older)
    assert store.get([task_id(1)]) == {task_id(1): task(1)}
    update_tasks(store, [task(1)])
    stored = replica_set.client[NAME]["tasks"].find_one({"_id": task_id(1)})
    assert stored["shape"] == tasks.TASK_SHAPE


def test_oversized_document_is_rejected_with_advice(stores):
    with pytest.raises(TooLarge, match="Send large content as files"):
        add_tasks(stores[0], [task(1, name="x" * tasks.MAX_TASK_BYTES)])
    assert stores[0].counts(UserName("alice")) == {}


def test_unknown_fields_of_an_executor_and_its_reliability_survive(stores, replica_set):
    store, *_ = stores
    database = replica_set.client[NAME]
    record = Reliability(executor=ExecutorName("e1"), task_class="c")
    for collection, value, fields in (
        ("executors", executor(), {"_id": "e1", "last_report": START_TIME}),
        ("reliability", record, {"_id": '["e1","c"]', "executor": "e1"}),
    ):
        newer = msgspec.to_builtins(value, builtin_types=(bytes,)) | {"mood": "good"}
        database[collection].insert_one(fields | {"document": encode(newer)})
    changed = msgspec.structs.replace(record, confirmed_results=1)
    commit(store, executors=[executor()], reliability=[changed])
    assert store.reliability() == [changed]
    for collection in ("executors", "reliability"):
        (stored,) = database[collection].find()
        assert msgspec.msgpack.decode(stored["document"])["mood"] == "good"
