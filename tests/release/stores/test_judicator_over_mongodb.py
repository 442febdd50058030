"""The judicator's service keeps its port's contract over MongoDB."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.judicator.service import JudicatorService
from accord.stores.mongodb.store import MongoStore
from tests.integration.judicator.test_judicator import run_service
from tests.support import mongodb_server
from tests.support.clock import FakeClock
from tests.support.memory.blobs import MemoryBlobs
from tests.support.mongodb_server import ReplicaSet
from tests.support.suites.judicator_suite import JudicatorSuite


@pytest.fixture(scope="module")
def replica_set() -> Iterator[ReplicaSet]:
    with mongodb_server.replica_set(members=1) as started:
        yield started


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


class TestOverMongo(JudicatorSuite):
    @pytest.fixture
    def judicator(
        self, clock: FakeClock, tmp_path: Path, replica_set: ReplicaSet
    ) -> Iterator[JudicatorService]:
        replica_set.empty("judicator")
        client = replica_set.client
        store = MongoStore(client, clock, database="judicator", server_time=clock.now)
        blobs = MemoryBlobs(clock)
        yield from run_service(store, blobs, clock, tmp_path / "uploads")
