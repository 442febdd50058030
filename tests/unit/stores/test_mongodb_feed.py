"""What a judicator hears of the others goes on, whatever they write."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from bson import ObjectId

from accord.core.model.serialization import encode
from accord.ports.store import Notice
from accord.stores.common import Feeds
from accord.stores.mongodb.commits import RemoteFeed
from tests.support.clock import FakeClock
from tests.support.samples import task_id


def test_a_notice_that_cannot_be_read_has_everything_looked_at():
    feeds = Feeds(FakeClock())
    feed = feeds.subscribe()
    database: Any = {"notices": None}
    others = RemoteFeed(database, feeds, ObjectId())
    sound = (Notice(task=task_id(1)),)
    for told in (encode(sound), encode([{"task": 7}]), b"", encode(sound)):
        change = {"fullDocument": {"told": told}}
        stream: Any = SimpleNamespace(try_next=lambda c=change: c, resume_token=1, alive=True)
        assert others._told(stream)
    assert list(feed.next(0)) == [*sound, Notice(), Notice(), *sound]
