"""Requests that are held open: no user takes all places, and none outlives its token."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from werkzeug.test import TestResponse

from accord.core.model.errors import Unauthenticated
from accord.core.model.user import Role
from accord.gateway.app import make_app
from tests.support.builders import a_result
from tests.support.clock import FakeClock, FakeIds
from tests.support.site import BASE, Site, a_site

TASK: dict[str, Any] = {"execute": {"command": "true"}}


@pytest.fixture
def narrow(tmp_path: Path) -> Iterator[Site]:
    """A gateway where each user has one place."""
    with a_site(tmp_path, tokens=True, concurrency=5) as found:
        yield found


def streamed(site: Site, path: str, token: str) -> TestResponse:
    headers = {"Authorization": f"Bearer {token}"}
    return site.app.test_client().get(path, base_url=BASE, headers=headers)


def refused(response: TestResponse) -> bool:
    """Whether it is for want of a place."""
    if response.status_code != 429:
        return False
    assert (response.json or {})["code"] == "unavailable"
    assert int(response.headers["Retry-After"]) > 0
    return True


def test_a_user_who_holds_many_requests_leaves_places_to_others(narrow: Site) -> None:
    ann, bob = narrow.token("ann", Role.SUBMITTER), narrow.token("bob", Role.SUBMITTER)
    task = narrow.submit(ann)["links"]
    batch = narrow.post("/api/v1/batches", json={"tasks": [TASK]}, token=ann)
    of_batch = (batch.json or {})["links"]

    open_ = streamed(narrow, task["events"], ann)
    assert open_.status_code == 200
    for path in (
        f"{task['self']}?wait=60",
        task["events"],
        f"{of_batch['self']}?wait=60",
        of_batch["events"],
        of_batch["results"],
    ):
        assert refused(narrow.get(path, token=ann)), path
    assert narrow.get(task["self"], token=ann).status_code == 200
    assert narrow.get("/execute?code=1&wait=300", token=ann).status_code == 202
    theirs = streamed(narrow, narrow.submit(bob)["links"]["events"], bob)
    assert theirs.status_code == 200
    theirs.close()

    open_.close()
    narrow.executor.finish(narrow.executor.take(), a_result())
    for path in (f"{task['self']}?wait=60", task["events"], of_batch["results"]):
        with narrow.get(path, token=ann) as response:
            assert response.status_code == 200, path


def test_without_tokens_there_is_nobody_to_leave_places_to(tmp_path: Path) -> None:
    with a_site(tmp_path, concurrency=1) as site:
        events = site.submit()["links"]["events"]
        streams = [site.app.test_client().get(events, base_url=BASE) for _ in range(3)]
        assert [one.status_code for one in streams] == [200] * 3
        for one in streams:
            one.close()


class Revoked:
    """A site whose only token is revoked when that is asked for."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.clock = FakeClock()
        self.secret = site.token("ann", Role.SUBMITTER)
        self._app = make_app(site.judicator, site.settings, self.clock, FakeIds())

    def pieces(self, path: str) -> Iterator[bytes]:
        headers = {"Authorization": f"Bearer {self.secret}"}
        response = self._app.test_client().get(path, base_url=BASE, headers=headers)
        assert response.status_code == 200
        return iter(response.iter_encoded())

    def revoke(self) -> None:
        """Also wait until the gateway asks for the token again."""
        (token,) = self.site.judicator.tokens()
        self.site.judicator.put_token(msgspec.structs.replace(token, revoked=0.0))
        self.clock.advance(2.1)


def test_events_end_with_the_token(guarded: Site) -> None:
    revoked = Revoked(guarded)
    made = guarded.submit(revoked.secret)
    pieces = revoked.pieces(made["links"]["events"])
    assert b"pending" in next(pieces) + next(pieces)
    revoked.revoke()
    guarded.executor.take()
    assert list(pieces) == []


def test_events_of_a_batch_end_with_the_token(guarded: Site) -> None:
    revoked = Revoked(guarded)
    made = guarded.post("/api/v1/batches", json={"tasks": [TASK]}, token=revoked.secret)
    pieces = revoked.pieces((made.json or {})["links"]["events"])
    assert b"pending" in next(pieces) + next(pieces)
    revoked.revoke()
    guarded.executor.finish(guarded.executor.take(), a_result())
    assert list(pieces) == []


def test_results_break_off_with_the_token(guarded: Site) -> None:
    revoked = Revoked(guarded)
    made = guarded.post("/api/v1/batches", json={"tasks": [TASK] * 150}, token=revoked.secret)
    pieces = revoked.pieces((made.json or {})["links"]["results"])
    assert next(pieces).count(b"\n") == 100
    revoked.revoke()
    with pytest.raises(Unauthenticated):
        next(pieces)
