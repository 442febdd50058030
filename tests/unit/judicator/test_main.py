"""At startup the judicator waits for its backing servers and closes what failed attempts opened."""

from __future__ import annotations

import threading

import pytest

from accord.config import MongodbSettings, NodeSettings, Settings
from accord.core.model.errors import Unavailable
from accord.core.model.serialization import FORMAT_VERSION
from accord.entrypoints import judicator
from accord.stores.mongodb import blobs, store
from accord.stores.rewriting import MigrationProgress
from accord.stores.tiered_blobs import TieredBlobStore


class FakeResource:
    """Records whether it was closed."""

    def __init__(self, *_: object) -> None:
        self.closed = False
        resources.append(self)

    def read_migration(self) -> MigrationProgress:
        return MigrationProgress(FORMAT_VERSION)

    def close(self) -> None:
        self.closed = True


resources: list[FakeResource] = []


@pytest.mark.parametrize("missing", ["store", "blobs"])
def test_an_attempt_that_found_no_primary_leaves_nothing_open(monkeypatch, tmp_path, missing):
    resources.clear()
    attempts = {"store": 0, "blobs": 0}

    def opening(name: str):
        def attempt(*_: object, **_options: object) -> FakeResource:
            attempts[name] += 1
            if name == missing and attempts[name] < 3:
                raise Unavailable
            return FakeResource()

        return attempt

    monkeypatch.setattr(judicator, "mongo_client", FakeResource)
    monkeypatch.setattr(judicator, "_STORE_RETRY_INTERVAL_SECONDS", 0.0)
    monkeypatch.setattr(store, "MongoStore", opening("store"))
    monkeypatch.setattr(blobs, "GridFsBlobStore", opening("blobs"))
    (tmp_path / "key").write_text("sharedkey")  # or it would be read from etcd
    settings = Settings(
        node=NodeSettings(role="judicator", name="a", host="127.0.0.1", tls=False),
        mongodb=MongodbSettings(key=str(tmp_path / "key")),
    )
    base = judicator._open_cluster_backends(settings, threading.Event())
    assert base
    assert isinstance(base.blobs, TieredBlobStore)
    needed: list[object] = [base.store, base.blobs._local]
    assert needed == resources[-2:]
    assert not any(resource.closed for resource in resources[-3:])
    assert all(resource.closed for resource in resources[:-3])
    assert len(resources) > 3
