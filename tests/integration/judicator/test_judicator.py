"""JudicatorService satisfies the Judicator contract on SQLite."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.judicator.service import JudicatorService
from accord.ports.blobs import BlobStore
from accord.ports.store import Store
from accord.stores.sqlite import SqliteStore
from accord.stores.sqlite.blobs import FileBlobStore
from tests.support.apps import judicator_apps
from tests.support.clock import FakeClock, FakeIds
from tests.support.memory.registry import MemoryRegistry
from tests.support.suites.judicator_suite import JudicatorSuite


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


def run_service(
    store: Store, blobs: BlobStore, clock: FakeClock, spool: Path
) -> Iterator[JudicatorService]:
    service = JudicatorService(
        store=store,
        blobs=blobs,
        registry=MemoryRegistry(clock),
        clock=clock,
        ids=FakeIds(),
        apps=judicator_apps(),
        spool=spool,
    )
    service.start()
    yield service
    service.stop()
    store.close()


class TestOverSqlite(JudicatorSuite):
    @pytest.fixture
    def judicator(self, clock: FakeClock, tmp_path: Path) -> Iterator[JudicatorService]:
        store = SqliteStore(tmp_path / "accord.db", clock)
        blobs = FileBlobStore(tmp_path / "blobs", clock.now)
        yield from run_service(store, blobs, clock, tmp_path / "uploads")
