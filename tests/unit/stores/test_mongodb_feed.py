"""The change feed from other judicators survives malformed notices."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from bson import ObjectId

from accord.core.model.serialization import encode
from accord.ports.store import ChangeNotice
from accord.stores.common import FeedPublisher
from accord.stores.mongodb.commits import ChangeStreamRelay
from tests.support.samples import task_id


def test_unreadable_notice_triggers_a_full_rescan():
    feeds = FeedPublisher()
    notices: list[ChangeNotice] = []
    feeds.subscribe(notices.extend)
    database: Any = {"notices": None}
    remote_feed = ChangeStreamRelay(database, feeds, ObjectId())
    valid = (ChangeNotice(task=task_id(1)),)
    for payload in (encode(valid), encode([{"task": 7}]), b"", encode(valid)):
        change = {"fullDocument": {"notices": payload}}
        stream: Any = SimpleNamespace(try_next=lambda c=change: c, resume_token=1, alive=True)
        assert remote_feed._relay_next(stream)
    assert notices == [*valid, ChangeNotice(), ChangeNotice(), *valid]
