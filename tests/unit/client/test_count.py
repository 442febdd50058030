"""Counting tasks on a server whose searches run out of time."""

from __future__ import annotations

from typing import Any

import pytest

from accord.client import Client
from accord.client.http.transport import Transport


def test_a_count_that_ran_out_of_time_is_completed(monkeypatch: pytest.MonkeyPatch) -> None:
    pages = {
        None: {"items": [], "total": 0, "total_is_lower_bound": True, "next": "further"},
        "further": {"items": [{}, {}], "total": 2, "total_is_lower_bound": True, "next": None},
    }

    def respond(*_: object, params: dict[str, Any], **__: object) -> object:
        return pages[params.get("cursor")]

    monkeypatch.setattr(Transport, "json", respond)
    with Client("http://localhost:1", token="token") as client:
        assert client.count(search="rare") == 2
