"""The store needs a recent SQLite, which some distributions' Pythons lack."""

import pytest

from accord.core.model.errors import Unavailable
from accord.stores.sqlite.store import SqliteStore
from tests.support.clock import FakeClock


def test_an_old_sqlite_is_refused_before_a_file_is_made(tmp_path, monkeypatch):
    monkeypatch.setattr("sqlite3.sqlite_version_info", (3, 34, 1))
    monkeypatch.setattr("sqlite3.sqlite_version", "3.34.1")

    with pytest.raises(Unavailable, match=r"has SQLite 3\.34\.1, but Accord needs 3\.35"):
        SqliteStore(tmp_path / "accord.db", FakeClock())

    assert not list(tmp_path.iterdir())
