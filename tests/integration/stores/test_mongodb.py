"""What only the store of a cluster can get wrong: several judicators, lost responses, clocks,
and versions of Accord side by side. On a real replica set.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import msgspec
import pytest

from accord.clock import SystemClock
from accord.core.lifecycle.status import Query, Status, index_of
from accord.core.model.errors import Corrupt, TooLarge, Unavailable
from accord.core.model.ids import Digest, ExecutorName, RegistrationId, UserName, member
from accord.core.model.replica import Phase, Replica
from accord.core.model.result import Content
from accord.core.model.serialization import encode
from accord.core.scheduling.executor import Credit
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import Chunk, Notice, Running
from accord.stores.mongodb import schema, tasks
from accord.stores.mongodb.database import Database
from accord.stores.mongodb.output import DROPPED
from accord.stores.mongodb.store import MongoStore
from tests.support.feeds import told
from tests.support.samples import (
    START,
    batch,
    batch_id,
    executor,
    running,
    succeeded,
    task,
    task_id,
)
from tests.support.servers import ReplicaSet
from tests.support.together import together
from tests.support.waiting import until

NAME = "several"
ONE = batch_id(1)


@pytest.fixture
def stores(replica_set: ReplicaSet) -> Iterator[list[MongoStore]]:
    """Those of three judicators."""
    replica_set.empty(NAME)
    opened = [MongoStore(replica_set.client, SystemClock(), database=NAME) for _ in range(3)]
    yield opened
    for store in opened:
        store.close()


# -- several judicators ------------------------------------------------------------------


def test_a_feed_tells_what_others_write_in_order_and_once(stores):
    one, other, _ = stores
    feed = one.feed()
    other.add([task(1), task(2, replicas=(running("e7"),))])
    one.add([task(3)])
    other.apply([task(1, replicas=(running("e9"),))])
    other.purge([task_id(2)])
    last = Notice(task=task_id(2))
    found = told(feed, {last})
    assert [n for n in found if n.task != task_id(3)] == [
        Notice(task=task_id(1), ready=index_of(task(1)).ready),
        Notice(task=task_id(2), held_by=(ExecutorName("e7"),)),
        Notice(task=task_id(1), held_by=(ExecutorName("e9"),)),
        last,
    ]
    assert [n.task for n in found].count(task_id(3)) == 1
    feed.close()


def test_whoever_ends_the_last_task_all_are_told_that_the_batch_is_due(stores):
    numbers = range(30)
    new = batch(closed=START, total=30, taken=30)
    stores[0].put_batch(new)
    stores[0].add_to_batch(new, [task(n, batch=ONE) for n in numbers])
    feeds = [store.feed() for store in stores]
    ends = [partial(stores[n % 3].apply, [succeeded(n, batch=ONE)]) for n in numbers]
    assert together(ends) == [[True]] * 30
    for store, feed in zip(stores, feeds, strict=True):
        told(feed, {Notice(batch=ONE)})
        assert [found.id for found, _ in store.due_batches(9)] == [ONE]
        feed.close()


def test_a_batch_is_due_though_whoever_ended_its_last_task_died_before_it_looked(
    stores, replica_set, monkeypatch
):
    one, other, _ = stores
    one.put_batch(batch(closed=START, total=1, taken=1))
    one.add([task(1, batch=ONE)])
    assert other.due_batches(9) == []
    with monkeypatch.context() as dying:
        dying.setattr("accord.stores.mongodb.commits.mark_due", lambda *_: [])
        one.apply([succeeded(1, batch=ONE)])
    assert other.due_batches(9) == []
    other._looked = 0.0  # long ago
    assert [found.id for found, _ in other.due_batches(9)] == [ONE]


def test_counters_stay_right_whoever_counts(stores):
    stores[0].put_batch(batch())
    stores[0].add([task(n, batch=ONE) for n in range(20)])

    def work(number: int) -> None:
        store = stores[number % 3]
        for n in range(20):
            there = store.get([member(ONE, n)])[member(ONE, n)]
            to = (running(f"e{number}"),) if there.version % 2 else (Replica(number=0),)
            store.apply([msgspec.structs.replace(there, replicas=to)])

    together([partial(work, number) for number in range(6)])
    counts = stores[1].batches([ONE])[ONE][1].counts
    assert sum(counts.values()) == 20
    assert not any(store.recount(ONE) for store in stores)
    assert stores[2].counts() == counts


def test_of_a_recount_by_several_one_corrects(stores, replica_set):
    stores[0].put_batch(batch())
    stores[0].add([task(n, batch=ONE) for n in range(5)])
    shares = replica_set.client[NAME]["counters"]
    shares.update_one(
        {"of": f"batch {ONE}", "counts": {"$exists": True}}, {"$inc": {"counts.pending": 3}}
    )
    assert sum(together([partial(store.recount, ONE) for store in stores])) == 1
    assert stores[0].batches([ONE])[ONE][1].counts == {Status.PENDING: 5}


def test_what_a_replica_is_at_is_seen_by_others_a_moment_later(stores):
    one, other, _ = stores
    one.add([task(1, replicas=(running(),))])
    note = Running(
        task=task_id(1), number=0, registration=RegistrationId("s1"), phase=Phase.COMPILING
    )
    one.put_running([note])
    until(lambda: other.running(task_id(1)) == {0: note})
    one.drop_output(task_id(1))
    until(lambda: other.running(task_id(1)) == {})


def test_the_output_of_many_is_dropped_and_that_of_others_stays(stores):
    one, other, _ = stores
    places = [(task_id(n), number) for n in (0, DROPPED) for number in (1, 10)]
    one.append_output(
        [Chunk(task=id_, number=n, stream="stdout", offset=0, data=b"x") for id_, n in places]
    )
    one._progress.drop([(task_id(n), 1) for n in range(DROPPED + 1)])
    one._progress.write()
    assert [other.output(*place, "stdout", 0, 9) for place in places] == [b"", b"x", b"", b"x"]


def test_a_read_meets_a_task_once_though_another_judicator_changes_it_meanwhile(
    stores, replica_set
):
    held = stores[0].add([task(n, replicas=(running("e1"),)) for n in range(tasks.MANY)])
    found = Database(replica_set.client, NAME)["tasks"].find({"held": "e1"}, batch_size=2)
    first = next(found)
    assert all(stores[1].apply(held))
    assert sorted(d["_id"] for d in (first, *found)) == [one.id for one in held]


# -- faults of the servers ---------------------------------------------------------------


@contextmanager
def failing(replica_set: ReplicaSet, times: int, **how: object) -> Iterator[None]:
    """The primary fails commands on demand."""
    admin = replica_set.client.admin
    data = {"appName": "accord", **how}
    admin.command("configureFailPoint", "failCommand", mode={"times": times}, data=data)
    try:
        yield
    finally:
        admin.command("configureFailPoint", "failCommand", mode="off")


LOST = {"writeConcernError": {"code": 91, "errmsg": "the answer was lost"}}
"""The command is done, and answered by an error. The driver repeats it once, so it takes two to reach us."""


def test_where_the_answers_to_commits_are_lost_each_is_done_once(stores, replica_set):
    one, *_ = stores
    with failing(replica_set, 2, failCommands=["commitTransaction"], **LOST):
        assert one.add([task(1, key="k")]) == [task(1, key="k")]
    with failing(replica_set, 2, failCommands=["commitTransaction"], **LOST):
        assert one.apply([task(1, key="k", replicas=(running(),))]) == [True]
    with failing(replica_set, 2, failCommands=["commitTransaction"], **LOST):
        one.add_credit(Credit(users={"alice": 1.5}))
    assert one.get([task_id(1)])[task_id(1)].version == 2
    assert one.counts() == {Status.RUNNING: 1}
    assert one.credit() == Credit(users={"alice": 1.5})


@pytest.mark.parametrize("command", ["insert", "update", "find", "commitTransaction"])
def test_where_connections_break_nothing_is_lost_or_done_twice(stores, replica_set, command):
    one, *_ = stores
    one.add([task(1)])
    with failing(replica_set, 4, failCommands=[command], closeConnection=True):
        assert one.add([task(2)]) == [task(2)]
        assert one.apply([task(1, replicas=(running(),))]) == [True]
        assert one.get([task_id(1)])[task_id(1)].version == 2
    assert one.counts() == {Status.RUNNING: 1, Status.PENDING: 1}


def test_a_search_that_takes_too_long_says_what_to_do(stores, replica_set):
    late = failing(replica_set, 1, failCommands=["find"], errorCode=50)
    with late, pytest.raises(Unavailable, match="Ask for less"):
        stores[0].search(Query(text="x"))


def test_blobs_are_found_though_they_do_not_fit_into_one_answer(stores, replica_set):
    named = [Content(digest=Digest(c * 64), size=9) for c in "0af"]
    for number, content in enumerate(named):
        spec = msgspec.structs.replace(task().spec, data=content)
        stores[0].add([task(number, spec=spec)])
    with failing(replica_set, 3, failCommands=["distinct"], errorCode=17217):
        assert set(stores[0].blob_digests()) == {content.digest for content in named}


def test_where_nobody_knows_what_became_of_a_write_everything_is_looked_at_again(
    stores, monkeypatch
):
    def unanswered(*_: object, **__: object) -> None:
        raise Unavailable

    one, *_ = stores
    feed = one.feed()
    monkeypatch.setattr(Database, "transact", unanswered)
    with pytest.raises(Unavailable):
        one.add([task(1)])
    assert list(feed.next(0)) == [Notice()]
    feed.close()


def test_a_feed_goes_on_where_its_stream_broke(stores, replica_set):
    one, other, _ = stores
    feed = one.feed()
    with failing(replica_set, 2, failCommands=["getMore"], errorCode=6, closeConnection=True):
        for number in range(1, 30):
            other.add([task(number)])
    found = told(feed, {Notice(task=task_id(29), ready=index_of(task()).ready)})
    assert [n.task for n in found] == [task_id(number) for number in range(1, 30)]
    feed.close()


def test_where_the_servers_forgot_what_came_since_everything_is_looked_at_again(
    stores, replica_set
):
    one, other, _ = stores
    feed = one.feed()
    forgotten = {"failCommands": ["getMore", "aggregate"], "errorCode": 286}
    with failing(replica_set, 2, **forgotten):
        told(feed, {Notice()})
    told(feed, {Notice()})  # there is a stream again
    other.add([task(1)])
    told(feed, {Notice(task=task_id(1), ready=index_of(task()).ready)})
    feed.close()


# -- time --------------------------------------------------------------------------------


class Wrong(SystemClock):
    """The clock of a machine that is an hour behind, or ahead."""

    def __init__(self, error: float) -> None:
        self._error = error

    def now(self) -> float:
        return super().now() + self._error


@pytest.mark.parametrize("error", [-3600.0, 3600.0])
def test_the_time_is_the_servers_whatever_a_judicators_clock_says(stores, replica_set, error):
    wrong = MongoStore(replica_set.client, Wrong(error), database=NAME)
    assert abs(wrong.now() - stores[0].now()) < 5
    wrong.close()


# -- versions ----------------------------------------------------------------------------


def test_a_database_that_needs_a_newer_accord_is_refused(stores, replica_set):
    found = replica_set.client[NAME]["schema"]
    there = found.find_one({"_id": "schema"})
    try:
        found.update_one({"_id": "schema"}, {"$set": {"version": 99}})  # it can live with ours
        MongoStore(replica_set.client, SystemClock(), database=NAME).close()
        found.update_one({"_id": "schema"}, {"$set": {"needs": 98}})
        with pytest.raises(Corrupt, match="Upgrade this one"):
            MongoStore(replica_set.client, SystemClock(), database=NAME)
    finally:
        found.replace_one({"_id": "schema"}, there)


def test_judicators_that_start_together_make_one_schema(replica_set):
    replica_set.client.drop_database("new")
    databases = [Database(replica_set.client, "new") for _ in range(4)]
    together([partial(schema.prepare, database) for database in databases])
    assert set(databases[0]["tasks"].index_information()) == {
        "_id_",
        *(index.document["name"] for index in schema.TASKS),
    }
    replica_set.client.drop_database("new")


def written_by_another(
    replica_set: ReplicaSet, collection: str, id_: str, document: object, **beside: object
) -> None:
    """A judicator of another version stored this."""
    fields = {"document": encode(document), "shape": "another", **beside}
    found = replica_set.client[NAME][collection].update_one({"_id": id_}, {"$set": fields})
    assert found.matched_count == 1


def test_unknown_fields_of_a_task_survive_what_an_older_judicator_writes(stores, replica_set):
    one, *_ = stores
    one.add([task(1, replicas=(running(), Replica(number=1)))])
    newer = msgspec.to_builtins(
        task(1, replicas=(running(), Replica(number=1))), builtin_types=(bytes,)
    )
    newer["mood"] = "good"
    newer["spec"]["colour"] = "blue"
    newer["replicas"][0]["weight"] = [1, 2]
    newer["replicas"][1]["weight"] = 3
    written_by_another(replica_set, "tasks", task_id(1), newer, beside=7)
    there = one.get([task_id(1)])[task_id(1)]
    for _ in range(2):
        claimed = (there.replicas[0], running("e2", 1), Replica(number=2))
        assert one.apply([msgspec.structs.replace(there, replicas=claimed)]) == [True]
        there = one.get([task_id(1)])[task_id(1)]
    stored = replica_set.client[NAME]["tasks"].find_one({"_id": task_id(1)})
    assert stored["beside"] == 7
    whole = msgspec.msgpack.decode(stored["document"])
    assert (whole["mood"], whole["spec"]["colour"]) == ("good", "blue")
    assert [r.get("weight") for r in whole["replicas"]] == [[1, 2], 3, None]
    assert [r.get("executor") for r in whole["replicas"]] == ["e1", "e2", None]


def test_unknown_fields_of_a_batch_survive_too(stores, replica_set):
    one, *_ = stores
    one.put_batch(batch())
    newer = msgspec.to_builtins(batch(), builtin_types=(bytes,)) | {"mood": "good"}
    written_by_another(replica_set, "batches", ONE, newer)
    assert one.apply_batches([batch(name="changed")]) == [True]
    stored = replica_set.client[NAME]["batches"].find_one({"_id": ONE})
    assert msgspec.msgpack.decode(stored["document"])["mood"] == "good"
    assert one.batches([ONE])[ONE][0].name == "changed"


def test_a_task_of_an_older_version_is_read_and_becomes_one_of_this(stores, replica_set):
    one, *_ = stores
    one.add([task(1)])
    older = msgspec.to_builtins(task(1), builtin_types=(bytes,))
    assert not older.keys() & {"barred", "disputed_by", "judging", "parameters"}
    written_by_another(replica_set, "tasks", task_id(1), older)
    assert one.get([task_id(1)]) == {task_id(1): task(1)}
    assert one.apply([task(1)]) == [True]
    stored = replica_set.client[NAME]["tasks"].find_one({"_id": task_id(1)})
    assert stored["shape"] == tasks.SHAPE


def test_a_document_over_a_mebibyte_is_refused_by_a_sentence(stores):
    with pytest.raises(TooLarge, match="Send large content as files"):
        stores[0].add([task(1, name="x" * (1 << 20))])
    assert stores[0].counts(UserName("alice")) == {}


def test_unknown_fields_of_an_executor_and_its_reliability_survive(stores, replica_set):
    one, *_ = stores
    database = replica_set.client[NAME]
    record = Reliability(executor=ExecutorName("e1"), task_class="c")
    for collection, value, fields in (
        ("executors", executor(), {"_id": "e1", "last_report": START}),
        ("reliability", record, {"_id": '["e1","c"]', "executor": "e1"}),
    ):
        newer = msgspec.to_builtins(value, builtin_types=(bytes,)) | {"mood": "good"}
        database[collection].insert_one(fields | {"document": encode(newer)})
    changed = msgspec.structs.replace(record, checked=1)
    assert one.put_executor(executor(), executor())
    assert one.put_reliability([(changed, record)]) == [True]
    assert one.reliability() == [changed]
    for collection in ("executors", "reliability"):
        (stored,) = database[collection].find()
        assert msgspec.msgpack.decode(stored["document"])["mood"] == "good"
