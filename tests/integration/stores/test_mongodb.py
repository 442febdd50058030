"""MongoStore on a real replica set: several judicators, lost responses, clock skew, and mixed Accord
versions.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import msgspec
import pytest

from accord.clock import SystemClock
from accord.core.lifecycle.status import Status, TaskQuery, index_of
from accord.core.model.errors import Corrupt, TooLarge, Unavailable
from accord.core.model.ids import (
    Digest,
    ExecutorName,
    RegistrationId,
    UserName,
    batch_task_id,
)
from accord.core.model.replica import Phase, Replica
from accord.core.model.result import Content
from accord.core.model.serialization import encode
from accord.core.scheduling.executor import Credit
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import ChangeNotice, Chunk, ReplicaProgress
from accord.stores.mongodb import schema, tasks
from accord.stores.mongodb.backup import RestoreMarker
from accord.stores.mongodb.database import Database
from accord.stores.mongodb.output import REPLICAS_PER_DELETE
from accord.stores.mongodb.store import MongoStore
from tests.support.concurrency import run_concurrently
from tests.support.feeds import FeedRecorder, read_feed_until
from tests.support.mongodb_server import ReplicaSet
from tests.support.samples import (
    START_TIME,
    batch,
    batch_id,
    executor,
    running,
    succeeded,
    task,
    task_id,
)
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


def test_feed_delivers_other_writers_changes_in_order_once(stores):
    store, other, _ = stores
    feed = FeedRecorder(store)
    other.add([task(1), task(2, replicas=(running("e7"),))])
    store.add([task(3)])
    other.apply([task(1, replicas=(running("e9"),))])
    other.purge([task_id(2)])
    last = ChangeNotice(task=task_id(2))
    notices = read_feed_until(feed, {last})
    assert [n for n in notices if n.task != task_id(3)] == [
        ChangeNotice(task=task_id(1), ready=index_of(task(1)).ready, is_open=True),
        ChangeNotice(task=task_id(2), held_by=(ExecutorName("e7"),), is_open=True),
        ChangeNotice(task=task_id(1), held_by=(ExecutorName("e9"),), is_open=True),
        last,
    ]
    assert [n.task for n in notices].count(task_id(3)) == 1
    feed.close()


def test_all_judicators_are_notified_when_a_batch_is_due(stores):
    numbers = range(30)
    new = batch(closed=START_TIME, total=30, generated=30)
    stores[0].put_batch(new)
    stores[0].add_to_batch(new, [task(n, batch=BATCH_ID) for n in numbers])
    feeds = [FeedRecorder(store) for store in stores]
    ends = [partial(stores[n % 3].apply, [succeeded(n, batch=BATCH_ID)]) for n in numbers]
    assert run_concurrently(ends) == [[True]] * 30
    for store, feed in zip(stores, feeds, strict=True):
        read_feed_until(feed, {ChangeNotice(batch=BATCH_ID)})
        assert [due.id for due, _ in store.due_batches(9)] == [BATCH_ID]
        feed.close()


def test_batch_becomes_due_even_if_its_last_writer_crashed(stores, replica_set, monkeypatch):
    store, other, _ = stores
    store.put_batch(batch(closed=START_TIME, total=1, generated=1))
    store.add([task(1, batch=BATCH_ID)])
    assert other.due_batches(9) == []
    with monkeypatch.context() as dying:
        dying.setattr("accord.stores.mongodb.commits.flag_due", lambda *_: [])
        store.apply([succeeded(1, batch=BATCH_ID)])
    assert other.due_batches(9) == []
    other._last_full_scan = 0.0  # long ago
    assert [due.id for due, _ in other.due_batches(9)] == [BATCH_ID]


def test_counters_stay_correct_under_concurrent_writers(stores):
    stores[0].put_batch(batch())
    stores[0].add([task(n, batch=BATCH_ID) for n in range(20)])

    def work(number: int) -> None:
        store = stores[number % 3]
        for n in range(20):
            current = store.get([batch_task_id(BATCH_ID, n)])[batch_task_id(BATCH_ID, n)]
            new_replicas = (running(f"e{number}"),) if current.version % 2 else (Replica(number=0),)
            store.apply([msgspec.structs.replace(current, replicas=new_replicas)])

    run_concurrently([partial(work, number) for number in range(6)])
    counts = stores[1].batches([BATCH_ID])[BATCH_ID][1].counts
    assert sum(counts.values()) == 20
    assert not any(store.recount(BATCH_ID) for store in stores)
    assert stores[2].counts() == counts


def test_only_one_concurrent_recount_corrects(stores, replica_set):
    stores[0].put_batch(batch())
    stores[0].add([task(n, batch=BATCH_ID) for n in range(5)])
    shares = replica_set.client[NAME]["counters"]
    shares.update_one(
        {"counter": f"batch {BATCH_ID}", "counts": {"$exists": True}},
        {"$inc": {"counts.pending": 3}},
    )
    assert sum(run_concurrently([partial(store.recount, BATCH_ID) for store in stores])) == 1
    assert stores[0].batches([BATCH_ID])[BATCH_ID][1].counts == {Status.PENDING: 5}


def test_replica_phase_becomes_visible_to_other_judicators(stores):
    store, other, _ = stores
    store.add([task(1, replicas=(running(),))])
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
    held = stores[0].add(
        [task(n, replicas=(running("e1"),)) for n in range(tasks.MIN_TASKS_FOR_REINSERT)]
    )
    cursor = Database(replica_set.client, NAME)["tasks"].find({"held_by": "e1"}, batch_size=2)
    first = next(cursor)
    assert all(stores[1].apply(held))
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
        assert store.add([task(1, key="k")]) == [task(1, key="k")]
    with fail_commands(replica_set, 2, failCommands=["commitTransaction"], **LOST_RESPONSE):
        assert store.apply([task(1, key="k", replicas=(running(),))]) == [True]
    with fail_commands(replica_set, 2, failCommands=["commitTransaction"], **LOST_RESPONSE):
        store.add_credit(Credit(users={"alice": 1.5}))
    assert store.get([task_id(1)])[task_id(1)].version == 2
    assert store.counts() == {Status.RUNNING: 1}
    assert store.credit() == Credit(users={"alice": 1.5})


@pytest.mark.parametrize("command", ["insert", "update", "find", "commitTransaction"])
def test_broken_connections_lose_and_duplicate_nothing(stores, replica_set, command):
    store, *_ = stores
    store.add([task(1)])
    with fail_commands(replica_set, 4, failCommands=[command], closeConnection=True):
        assert store.add([task(2)]) == [task(2)]
        assert store.apply([task(1, replicas=(running(),))]) == [True]
        assert store.get([task_id(1)])[task_id(1)].version == 2
    assert store.counts() == {Status.RUNNING: 1, Status.PENDING: 1}


@pytest.mark.parametrize("command", ["insert", "update", "commitTransaction"])
def test_an_expired_transaction_is_retried_and_applied_once(stores, replica_set, command):
    store, *_ = stores
    with fail_commands(replica_set, 3, failCommands=[command], errorCode=290):
        assert store.add([task(1)]) == [task(1)]
    expired = {"writeConcernError": {"code": 290, "errmsg": "expired after it was committed"}}
    with fail_commands(replica_set, 2, failCommands=["commitTransaction"], **expired):
        store.add_credit(Credit(users={"alice": 1.5}))
    assert store.counts() == {Status.PENDING: 1}
    assert store.credit() == Credit(users={"alice": 1.5})


def test_search_timeout_gives_advice(stores, replica_set):
    late = fail_commands(replica_set, 1, failCommands=["find"], errorCode=50)
    with late, pytest.raises(Unavailable, match="Filter by user"):
        stores[0].search(TaskQuery(search="x"))


def test_referenced_blob_digests_are_listed_even_if_they_exceed_one_response(stores, replica_set):
    named = [Content(digest=Digest(c * 64), size=9) for c in "0af"]
    for number, content in enumerate(named):
        spec = msgspec.structs.replace(task().spec, data=content)
        stores[0].add([task(number, spec=spec)])
    with fail_commands(replica_set, 3, failCommands=["distinct"], errorCode=17217):
        assert set(stores[0].referenced_blob_digests()) == {content.digest for content in named}


def test_write_with_unknown_outcome_triggers_a_full_rescan(stores, monkeypatch):
    def raise_unavailable(*_: object, **__: object) -> None:
        raise Unavailable

    store, *_ = stores
    feed = FeedRecorder(store)
    monkeypatch.setattr(Database, "transact", raise_unavailable)
    with pytest.raises(Unavailable):
        store.add([task(1)])
    assert feed.take() == [ChangeNotice()]
    feed.close()


def test_feed_resumes_after_a_broken_change_stream(stores, replica_set):
    store, other, _ = stores
    feed = FeedRecorder(store)
    with fail_commands(replica_set, 2, failCommands=["getMore"], errorCode=6, closeConnection=True):
        for number in range(1, 30):
            other.add([task(number)])
    notices = read_feed_until(
        feed, {ChangeNotice(task=task_id(29), ready=index_of(task()).ready, is_open=True)}
    )
    assert [n.task for n in notices] == [task_id(number) for number in range(1, 30)]
    feed.close()


def test_lost_change_stream_history_triggers_a_full_rescan(stores, replica_set):
    store, other, _ = stores
    feed = FeedRecorder(store)
    forgotten = {"failCommands": ["getMore", "aggregate"], "errorCode": 286}
    with fail_commands(replica_set, 2, **forgotten):
        read_feed_until(feed, {ChangeNotice()})
    read_feed_until(feed, {ChangeNotice()})  # there is a stream again
    other.add([task(1)])
    read_feed_until(
        feed, {ChangeNotice(task=task_id(1), ready=index_of(task()).ready, is_open=True)}
    )
    feed.close()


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


def test_too_old_database_is_refused_and_left_untouched(replica_set):
    database = replica_set.client["old"]
    document = {"_id": "schema", "version": 2, "needs": 1}
    database["schema"].insert_one(document)
    with pytest.raises(Corrupt, match="one minor version at a time"):
        MongoStore(replica_set.client, SystemClock(), database="old")
    with pytest.raises(Corrupt, match="too old"):
        RestoreMarker(replica_set.client, "old").acquire()
    assert database.list_collection_names() == ["schema"]
    assert list(database["schema"].find()) == [document]
    replica_set.client.drop_database("old")


def test_judicators_that_start_together_make_one_schema(replica_set):
    replica_set.client.drop_database("new")
    databases = [Database(replica_set.client, "new") for _ in range(4)]
    run_concurrently([partial(schema.migrate_schema, database) for database in databases])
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
    store.add([task(1, replicas=(running(), Replica(number=1)))])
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
        assert store.apply([msgspec.structs.replace(current, replicas=claimed)]) == [True]
        current = store.get([task_id(1)])[task_id(1)]
    stored = replica_set.client[NAME]["tasks"].find_one({"_id": task_id(1)})
    assert stored["beside"] == 7
    document = msgspec.msgpack.decode(stored["document"])
    assert (document["mood"], document["spec"]["colour"]) == ("good", "blue")
    assert [r.get("weight") for r in document["replicas"]] == [[1, 2], 3, None]
    assert [r.get("executor") for r in document["replicas"]] == ["e1", "e2", None]


def test_unknown_fields_of_a_batch_survive_too(stores, replica_set):
    store, *_ = stores
    store.put_batch(batch())
    newer = msgspec.to_builtins(batch(), builtin_types=(bytes,)) | {"mood": "good"}
    write_as_other_version(replica_set, "batches", BATCH_ID, newer)
    assert store.apply_batches([batch(name="changed")]) == [True]
    stored = replica_set.client[NAME]["batches"].find_one({"_id": BATCH_ID})
    assert msgspec.msgpack.decode(stored["document"])["mood"] == "good"
    assert store.batches([BATCH_ID])[BATCH_ID][0].name == "changed"


def test_a_task_of_an_older_version_is_read_and_becomes_one_of_this(stores, replica_set):
    store, *_ = stores
    store.add([task(1)])
    older = msgspec.to_builtins(task(1), builtin_types=(bytes,))
    assert not older.keys() & {"excluded_executors", "disputed_by", "comparison", "parameters"}
    write_as_other_version(replica_set, "tasks", task_id(1), older)
    assert store.get([task_id(1)]) == {task_id(1): task(1)}
    assert store.apply([task(1)]) == [True]
    stored = replica_set.client[NAME]["tasks"].find_one({"_id": task_id(1)})
    assert stored["shape"] == tasks.TASK_SHAPE


def test_document_over_a_mebibyte_is_rejected_with_advice(stores):
    with pytest.raises(TooLarge, match="Send large content as files"):
        stores[0].add([task(1, name="x" * (1 << 20))])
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
    assert store.put_executor(executor(), executor())
    assert store.put_reliability([(changed, record)]) == [True]
    assert store.reliability() == [changed]
    for collection in ("executors", "reliability"):
        (stored,) = database[collection].find()
        assert msgspec.msgpack.decode(stored["document"])["mood"] == "good"
