"""Long-lived requests: no user takes all connection slots, and no request outlives its token."""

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
from tests.support.builders import make_result
from tests.support.clock import FakeClock, FakeIds
from tests.support.site import BASE_URL, Site, open_site

TASK: dict[str, Any] = {"execute": {"command": "true"}}


@pytest.fixture
def narrow(tmp_path: Path) -> Iterator[Site]:
    """A gateway that allows each user one long-lived request."""
    with open_site(tmp_path, tokens=True, concurrency=5) as site:
        yield site


def open_stream(site: Site, path: str, token: str) -> TestResponse:
    headers = {"Authorization": f"Bearer {token}"}
    return site.app.test_client().get(path, base_url=BASE_URL, headers=headers)


def is_throttled(response: TestResponse) -> bool:
    """Return whether the request was rejected for lack of a connection slot."""
    if response.status_code != 429:
        return False
    assert (response.json or {})["code"] == "unavailable"
    assert int(response.headers["Retry-After"]) > 0
    return True


def test_one_user_cannot_take_all_connection_slots(narrow: Site) -> None:
    ann, bob = narrow.token("ann", Role.SUBMITTER), narrow.token("bob", Role.SUBMITTER)
    task = narrow.submit(ann)["links"]
    batch = narrow.post("/api/v1/batches", json={"tasks": [TASK]}, token=ann)
    batch_links = (batch.json or {})["links"]

    held_stream = open_stream(narrow, task["events"], ann)
    assert held_stream.status_code == 200
    for path in (
        f"{task['self']}?wait=60",
        task["events"],
        f"{batch_links['self']}?wait=60",
        batch_links["events"],
        batch_links["results"],
    ):
        assert is_throttled(narrow.get(path, token=ann)), path
    assert narrow.get(task["self"], token=ann).status_code == 200
    assert narrow.get("/execute?code=1&wait=300", token=ann).status_code == 202
    theirs = open_stream(narrow, narrow.submit(bob)["links"]["events"], bob)
    assert theirs.status_code == 200
    theirs.close()

    held_stream.close()
    narrow.executor.finish(narrow.executor.take(), make_result())
    for path in (f"{task['self']}?wait=60", task["events"], batch_links["results"]):
        with narrow.get(path, token=ann) as response:
            assert response.status_code == 200, path


def test_without_tokens_there_is_no_per_user_limit(tmp_path: Path) -> None:
    with open_site(tmp_path, concurrency=1) as site:
        events = site.submit()["links"]["events"]
        streams = [site.app.test_client().get(events, base_url=BASE_URL) for _ in range(3)]
        assert [stream.status_code for stream in streams] == [200] * 3
        for stream in streams:
            stream.close()


class RevocableSite:
    """A site whose only token can be revoked on demand."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.clock = FakeClock()
        self.secret = site.token("ann", Role.SUBMITTER)
        self._app = make_app(site.judicator, site.settings, self.clock, FakeIds())

    def stream(self, path: str) -> Iterator[bytes]:
        headers = {"Authorization": f"Bearer {self.secret}"}
        response = self._app.test_client().get(path, base_url=BASE_URL, headers=headers)
        assert response.status_code == 200
        return iter(response.iter_encoded())

    def revoke(self) -> None:
        """Revoke the token and let the gateway's token cache expire."""
        (token,) = self.site.judicator.tokens()
        self.site.judicator.put_token(msgspec.structs.replace(token, revoked=0.0))
        self.clock.advance(2.1)


def test_task_events_end_when_the_token_is_revoked(auth_site: Site) -> None:
    revoked = RevocableSite(auth_site)
    task = auth_site.submit(revoked.secret)
    chunks = revoked.stream(task["links"]["events"])
    assert b"pending" in next(chunks) + next(chunks)
    revoked.revoke()
    auth_site.executor.take()
    assert list(chunks) == []


def test_batch_events_end_when_the_token_is_revoked(auth_site: Site) -> None:
    revoked = RevocableSite(auth_site)
    response = auth_site.post("/api/v1/batches", json={"tasks": [TASK]}, token=revoked.secret)
    chunks = revoked.stream((response.json or {})["links"]["events"])
    assert b"pending" in next(chunks) + next(chunks)
    revoked.revoke()
    auth_site.executor.finish(auth_site.executor.take(), make_result())
    assert list(chunks) == []


def test_results_stream_aborts_when_the_token_is_revoked(auth_site: Site) -> None:
    revoked = RevocableSite(auth_site)
    response = auth_site.post("/api/v1/batches", json={"tasks": [TASK] * 150}, token=revoked.secret)
    chunks = revoked.stream((response.json or {})["links"]["results"])
    assert next(chunks).count(b"\n") == 100
    revoked.revoke()
    with pytest.raises(Unauthenticated):
        next(chunks)
