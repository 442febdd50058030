"""A judicator's main waits for the servers below it, and leaves nothing of its attempts."""

from __future__ import annotations

import threading

import pytest

from accord.config import NodeSettings, Settings
from accord.core.model.errors import Unavailable
from accord.entrypoints import judicator
from accord.stores.mongodb import blobs, store


class Opened:
    """Something that is to be closed."""

    def __init__(self, *_: object) -> None:
        self.closed = False
        everything.append(self)

    def close(self) -> None:
        self.closed = True


everything: list[Opened] = []


@pytest.mark.parametrize("missing", ["store", "blobs"])
def test_an_attempt_that_found_no_primary_leaves_nothing_open(monkeypatch, missing):
    everything.clear()
    attempts = {"store": 0, "blobs": 0}

    def opening(name: str):
        def attempt(*_: object) -> Opened:
            attempts[name] += 1
            if name == missing and attempts[name] < 3:
                raise Unavailable
            return Opened()

        return attempt

    monkeypatch.setattr(judicator, "mongo_client", Opened)
    monkeypatch.setattr(judicator, "_PAUSE", 0.0)
    monkeypatch.setattr(store, "MongoStore", opening("store"))
    monkeypatch.setattr(blobs, "GridBlobs", opening("blobs"))
    settings = Settings(node=NodeSettings(role="judicator", name="a", host="127.0.0.1", tls=False))
    base = judicator._cluster(settings, threading.Event())
    assert base
    needed: list[object] = [base.store, base.blobs]
    assert needed == everything[-2:]
    assert not any(one.closed for one in everything[-3:])
    assert all(one.closed for one in everything[:-3])
    assert len(everything) > 3
