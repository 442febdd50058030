"""A failed decommission leaves the node a full cluster member."""

from __future__ import annotations

import pytest

from accord.boot import decommission, etcd
from accord.boot.data_dir import DataLayout
from accord.boot.mongodb import decommission as mongodb
from accord.config import NodeSettings, Settings
from accord.core.model.errors import Unavailable

SETTINGS = Settings(node=NodeSettings(role="judicator", name="a", host="127.0.0.1"))


@pytest.mark.parametrize("works", [True, False])
def test_mongodb_rejoins_if_etcd_cannot_leave(tmp_path, monkeypatch, works):
    steps: list[str] = []

    def leave_etcd(_: Settings) -> None:
        steps.append("etcd")
        if not works:
            raise Unavailable

    monkeypatch.setattr(decommission, "stop_service", lambda _, name: steps.append(f"stop {name}"))
    monkeypatch.setattr(mongodb, "leave", lambda _: steps.append("mongodb"))
    monkeypatch.setattr(etcd, "leave", leave_etcd)
    layout = DataLayout(tmp_path)
    layout.create_dirs()
    try:
        with decommission.leave_cluster(SETTINGS, layout):
            assert works
    except Unavailable:
        assert not works
    rollback = [] if works else ["stop mongodb"]
    assert steps == ["stop judicator", "mongodb", "etcd", *rollback]
    lock = layout.lock("judicator")
    assert lock.acquire(), "Boot may start the judicator again"
    lock.release()
