"""A node that cannot leave whole stays whole."""

from __future__ import annotations

import pytest

from accord.boot import decommission, etcd
from accord.boot.data_dir import Layout
from accord.boot.mongodb import decommission as mongodb
from accord.config import NodeSettings, Settings
from accord.core.model.errors import Unavailable

SETTINGS = Settings(node=NodeSettings(role="judicator", name="a", host="127.0.0.1"))


@pytest.mark.parametrize("works", [True, False])
def test_mongodb_joins_again_where_etcd_cannot_leave(tmp_path, monkeypatch, works):
    done: list[str] = []

    def leave_etcd(_: Settings) -> None:
        done.append("etcd")
        if not works:
            raise Unavailable

    monkeypatch.setattr(decommission, "stop_service", lambda _, name: done.append(f"stop {name}"))
    monkeypatch.setattr(mongodb, "leave", lambda _: done.append("mongodb"))
    monkeypatch.setattr(etcd, "leave", leave_etcd)
    layout = Layout(tmp_path)
    layout.make()
    try:
        with decommission.left(SETTINGS, layout):
            assert works
    except Unavailable:
        assert not works
    last = [] if works else ["stop mongodb"]
    assert done == ["stop judicator", "mongodb", "etcd", *last]
    lock = layout.lock("judicator")
    assert lock.acquire(), "Boot may start the judicator again"
    lock.release()
