"""The judicator's service keeps its port's contract, over either store."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.judicator.service import JudicatorService
from accord.judicator.signing import StoreSigner
from accord.ports.blobs import Blobs
from accord.ports.store import Store
from accord.stores.mongodb.store import MongoStore
from accord.stores.sqlite import SqliteStore
from accord.stores.sqlite.blobs import FileBlobs
from tests.support.apps import judicator_apps
from tests.support.clock import FakeClock, FakeIds
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.servers import ReplicaSet
from tests.support.suites.judicator_suite import JudicatorSuite


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


def served(store: Store, blobs: Blobs, clock: FakeClock, spool: Path) -> Iterator[JudicatorService]:
    service = JudicatorService(
        store=store,
        blobs=blobs,
        registry=MemoryRegistry(clock),
        clock=clock,
        ids=FakeIds(),
        signer=StoreSigner(store),
        apps=judicator_apps(),
        spool=spool,
    )
    service.start()
    yield service
    service.stop()
    store.close()


class TestOverMemory(JudicatorSuite):
    @pytest.fixture
    def judicator(self, clock: FakeClock, tmp_path: Path) -> Iterator[JudicatorService]:
        yield from served(MemoryStore(clock), MemoryBlobs(clock), clock, tmp_path / "uploads")


class TestOverSqlite(JudicatorSuite):
    @pytest.fixture
    def judicator(self, clock: FakeClock, tmp_path: Path) -> Iterator[JudicatorService]:
        store = SqliteStore(tmp_path / "accord.db", clock)
        blobs = FileBlobs(tmp_path / "blobs", clock)
        yield from served(store, blobs, clock, tmp_path / "uploads")


class TestOverMongo(JudicatorSuite):
    @pytest.fixture
    def judicator(
        self, clock: FakeClock, tmp_path: Path, replica_set: ReplicaSet
    ) -> Iterator[JudicatorService]:
        replica_set.empty("judicator")
        client = replica_set.client
        store = MongoStore(client, clock, database="judicator", server_time=clock.now)
        blobs = MemoryBlobs(clock)
        yield from served(store, blobs, clock, tmp_path / "uploads")
