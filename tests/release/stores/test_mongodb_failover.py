"""The store on a replica set of three, when its primary or a judicator dies."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial

import msgspec
import pytest

from accord.clock import SystemClock
from accord.core.lifecycle.status import index_of
from accord.core.model.errors import Unavailable
from accord.core.model.ids import TaskId
from accord.ports.store import ChangeNotice
from accord.stores.mongodb.database import Database
from accord.stores.mongodb.store import MongoStore
from tests.support import mongodb_server
from tests.support.concurrency import in_background
from tests.support.feeds import FeedRecorder
from tests.support.mongodb_server import ReplicaSet
from tests.support.samples import running, task, task_id
from tests.support.waiting import poll_until

NAME = "failover"


@pytest.fixture
def replica_set() -> Iterator[ReplicaSet]:
    """A replica set of the test's own, since its members are killed."""
    with mongodb_server.replica_set(members=3) as started:
        yield started


@pytest.fixture
def stores(replica_set: ReplicaSet) -> Iterator[list[MongoStore]]:
    """Those of three judicators."""
    replica_set.empty(NAME)
    opened = [MongoStore(replica_set.client, SystemClock(), database=NAME) for _ in range(3)]
    yield opened
    for store in opened:
        store.close()


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_failover_loses_and_duplicates_nothing(stores, replica_set, fault):
    """The primary is killed or frozen while tasks are added and claimed. After Unavailable the outcome of
    a call is unknown, so an add is retried.
    """
    stop = threading.Event()
    feed = FeedRecorder(stores[2])
    added: list[TaskId] = []
    claimed: dict[TaskId, list[str]] = {}

    def add() -> None:
        while not stop.is_set():
            with suppress(Unavailable):
                added.append(stores[0].add([task(len(added))])[0].id)

    def claim(name: str, store: MongoStore) -> None:
        while not stop.is_set():
            with suppress(Unavailable):
                claimable = store.claimable_tasks([index_of(task()).ready or ""], 5)
                claims = [msgspec.structs.replace(t, replicas=(running(name),)) for t in claimable]
                for claimed_task, won in zip(claims, store.apply(claims), strict=True):
                    claimed.setdefault(claimed_task.id, []).extend([name] * won)

    waiters = [in_background(add)]
    waiters += [in_background(partial(claim, f"e{n}", stores[n])) for n in (1, 2)]
    poll_until(lambda: len(claimed) > 20, 60)
    primary = replica_set.primary()
    primary.send(fault)
    try:
        before = len(added)
        poll_until(lambda: len(added) > before + 20, 60, "tasks after the fail-over")
    finally:
        stop.set()
        for wait in waiters:
            wait()
        primary.recover(fault)
        poll_until(replica_set.is_healthy, 60, "the member that was away")
    stored = stores[0].get(added)
    assert set(stored) == set(added)
    for id_, names in claimed.items():
        assert names in ([], [stored[id_].replicas[0].executor])
        assert stored[id_].version == 1 + bool(stored[id_].replicas[0].executor)
    assert sum(stores[1].counts().values()) == len(set(added))
    notices: list[ChangeNotice] = []

    def is_feed_complete() -> bool:
        notices.extend(feed.take())
        return ChangeNotice() in notices or {n.task for n in notices} >= set(added)

    poll_until(is_feed_complete, 60, "a notice for every added task, or one to rescan")
    feed.close()


def test_abandoned_transaction_briefly_blocks_only_its_own_writes(stores, replica_set):
    store, *_ = stores
    store.add([task(1), task(2)])
    with replica_set.client.start_session() as dead:
        dead.start_transaction()
        replica_set.client[NAME]["tasks"].update_one(
            {"_id": task_id(1)}, {"$set": {"version": 7}}, session=dead
        )
        held = in_background(partial(store.apply, [task(1)]))
        assert store.apply([task(2)]) == [True]
        assert store.get([task_id(1)])[task_id(1)].version == 1
        assert held() == [True]


def test_connection_that_was_opened_while_its_member_recovered_is_replaced(replica_set):
    primary = replica_set.primary()
    member = next(member for member in replica_set.members if member is not primary)
    with member.direct_client() as admin, member.direct_client() as client:
        admin.admin.command("replSetMaintenance", True)
        client.admin.command("ping")
        admin.admin.command("replSetMaintenance", False)
        poll_until(lambda: admin.admin.command("hello")["secondary"], 60, "it has recovered")
        database = Database(client, NAME)

        def count_in_session() -> int:
            with client.start_session() as session:
                return database["empty"].count_documents({}, session=session)

        assert database.read(count_in_session) == 0
