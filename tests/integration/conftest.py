"""The integration tier: one real dependency in each test, such as a sandbox, a database or a socket."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.support.etcd_server import EtcdServer
    from tests.support.mongodb_server import ReplicaSet

_SHARED_SERVERS = {"etcd", "replica_set"}


def pytest_itemcollected(item: pytest.Item) -> None:
    """One worker gets all tests of the shared servers, so that only one set of them is started."""
    if _SHARED_SERVERS & set(getattr(item, "fixturenames", ())):
        item.add_marker(pytest.mark.xdist_group("servers"))


@pytest.fixture(scope="package")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdServer]:
    """A real etcd, shared by the tier. A test that kills one starts its own."""
    from tests.support.etcd_server import EtcdServer

    running = EtcdServer(tmp_path_factory.mktemp("etcd"))
    yield running
    running.stop()


@pytest.fixture(scope="package")
def replica_set() -> Iterator[ReplicaSet]:
    """One real mongod as a replica set, shared by the tier."""
    from tests.support import mongodb_server

    with mongodb_server.replica_set(members=1) as running:
        yield running
