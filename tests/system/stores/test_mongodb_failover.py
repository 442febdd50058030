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
from accord.ports.store import Notice
from accord.stores.mongodb.store import MongoStore
from tests.support import servers
from tests.support.feeds import told
from tests.support.samples import running, task, task_id
from tests.support.servers import ReplicaSet
from tests.support.together import in_background
from tests.support.waiting import until

NAME = "failover"


@pytest.fixture(scope="module")
def replica_set() -> Iterator[ReplicaSet]:
    """A replica set of this file's own, since its members are killed."""
    with servers.replica_set(members=3) as started:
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
def test_over_a_fail_over_nothing_is_lost_or_done_twice(stores, replica_set, fault):
    """The primary is killed, or frozen, while tasks are added and claimed. Who is told that the store
    is unavailable does not know what became of the call: an add is repeated.
    """
    over = threading.Event()
    feed = stores[2].feed()
    added: list[TaskId] = []
    claimed: dict[TaskId, list[str]] = {}

    def add() -> None:
        while not over.is_set():
            with suppress(Unavailable):
                added.append(stores[0].add([task(len(added))])[0].id)

    def claim(name: str, store: MongoStore) -> None:
        while not over.is_set():
            with suppress(Unavailable):
                found = store.claimable([index_of(task()).ready or ""], 5)
                claims = [msgspec.structs.replace(t, replicas=(running(name),)) for t in found]
                for one, won in zip(claims, store.apply(claims), strict=True):
                    claimed.setdefault(one.id, []).extend([name] * won)

    answers = [in_background(add)]
    answers += [in_background(partial(claim, f"e{n}", stores[n])) for n in (1, 2)]
    until(lambda: len(claimed) > 20, 60)
    primary = replica_set.primary()
    primary.send(fault)
    try:
        before = len(added)
        until(lambda: len(added) > before + 20, 60, "tasks after the fail-over")
    finally:
        over.set()
        for answer in answers:
            answer()
        primary.recover(fault)
        until(replica_set.is_whole, 60, "the member that was away")
    there = stores[0].get(added)
    assert set(there) == set(added)
    for id_, names in claimed.items():
        assert names in ([], [there[id_].replicas[0].executor])
        assert there[id_].version == 1 + bool(there[id_].replicas[0].executor)
    assert sum(stores[1].counts().values()) == len(set(added))
    notices = told(feed, set())
    assert Notice() in notices or {n.task for n in notices} >= set(added)
    feed.close()


def test_who_dies_in_a_transaction_holds_up_only_what_it_wrote_and_not_for_long(
    stores, replica_set
):
    one, *_ = stores
    one.add([task(1), task(2)])
    with replica_set.client.start_session() as dead:
        dead.start_transaction()
        replica_set.client[NAME]["tasks"].update_one(
            {"_id": task_id(1)}, {"$set": {"version": 7}}, session=dead
        )
        held = in_background(partial(one.apply, [task(1)]))
        assert one.apply([task(2)]) == [True]
        assert one.get([task_id(1)])[task_id(1)].version == 1
        assert held() == [True]
