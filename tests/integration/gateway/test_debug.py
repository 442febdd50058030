"""The debug service: for administrators alone, and its answers tell how they came about."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from flask.testing import FlaskClient
from werkzeug.test import TestResponse

from accord.clock import SystemClock, SystemIds
from accord.core.model.errors import Corrupt
from accord.core.model.result import ErrorClass
from accord.core.model.user import Role
from accord.entrypoints.gateway_apps import APPS
from accord.gateway.app import PortRouter
from accord.gateway.debug import make_debug_app, note
from accord.gateway.http.parsing import Environ, StartResponse
from accord.rpc.tracing import ObservedPool
from tests.support.builders import a_failure, a_result
from tests.support.served import remote, serving
from tests.support.site import Site, a_site
from tests.unit.gateway.http.test_auth import DOCUMENT, EVERY

BASE = "http://127.0.0.1:7002"


class Debug:
    """The debug service of a site, which asks the same judicator over a real connection."""

    def __init__(self, site: Site, client: FlaskClient) -> None:
        self.site = site
        self._client = client

    def get(self, path: str, **options: Any) -> TestResponse:
        return self.call("GET", path, **options)

    def call(self, method: str, path: str, token: str = "", **options: Any) -> TestResponse:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        headers |= options.pop("headers", {})
        return self._client.open(path, method=method, headers=headers, base_url=BASE, **options)

    def run(self, **facts: Any) -> dict[str, Any]:
        """A task that has ended well."""
        made = self.site.submit()
        self.site.executor.finish(self.site.executor.take(), a_result(**facts))
        return made

    def told(self, path: str) -> dict[str, Any]:
        """What it adds to the answer."""
        found: dict[str, Any] = (self.get(path).json or {})["debug"]
        return found


@contextmanager
def a_debug_service(folder: Path, **gateway: Any) -> Iterator[Debug]:
    """A running one; ``gateway`` overrides the settings of its site."""
    with (
        a_site(folder, **gateway) as site,
        serving(site.judicator, store="tests.support.memory") as server,
        remote(server.address, pool=partial(ObservedPool, SystemClock(), note)) as judicator,
    ):
        app = make_debug_app(judicator, site.settings, SystemClock(), SystemIds(), APPS)
        yield Debug(site, app.test_client())


@pytest.fixture
def debug(tmp_path: Path) -> Iterator[Debug]:
    """Of a site on loopback without tokens."""
    with a_debug_service(tmp_path) as found:
        yield found


@pytest.fixture(
    scope="module", params=[{"tokens": True}, {"host": "10.0.0.1"}, {"debug_host": "::"}]
)
def locked(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Debug]:
    """Of a site that wants tokens, or that others reach, or itself within others' reach."""
    with a_debug_service(tmp_path_factory.mktemp("spool"), **request.param) as found:
        yield found


# -- who may ask -------------------------------------------------------------------------


def test_only_an_administrator_is_answered(locked):
    tokens = [
        locked.site.token("alice", role) for role in (Role.READER, Role.SUBMITTER, Role.ADMIN)
    ]
    for method, path in [*EVERY, ("GET", "/api/v1/health"), ("GET", "/api/")]:
        options: dict[str, Any] = {"json": DOCUMENT} if path == "/api/v1/tasks" else {}
        *others, administrator = (
            locked.call(method, path, token, **options) for token in ("", *tokens)
        )
        assert [answer.status_code for answer in others] == [401, 403, 403], path
        for answer in others:
            assert "debug" not in (answer.json or {}), path
            assert "Server-Timing" not in answer.headers, path
        assert administrator.status_code in (200, 201, 202, 404), path
        assert "Server-Timing" in administrator.headers, path


def test_while_nobody_can_say_who_asks_nothing_is_told(locked, monkeypatch):
    def broken(*_: object) -> None:
        raise Corrupt("A page is torn.")

    monkeypatch.setattr(locked.site.store, "token_by_hash", broken)
    response = locked.get("/api/v1/tasks", token="a stranger's")
    assert response.status_code == 500
    assert "debug" not in (response.json or {})
    assert "Traceback" not in response.text


def test_without_tokens_no_web_page_reaches_it_through_a_browser(debug):
    assert debug.get("/api/v1/tasks").status_code == 200
    for headers in (
        {"Host": "example.org:7002"},
        {"Host": "127.0.0.1:7000"},
        {"Origin": "http://127.0.0.1:7000"},
        {"Sec-Fetch-Site": "same-site"},
    ):
        assert debug.get("/execute?code=1&wait=0", headers=headers).status_code == 403, headers


def test_a_port_is_answered_by_its_own_application_made_when_it_is_first_asked():
    made: list[str] = []

    def application(name: str) -> Any:
        def answer(environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
            return [name.encode()]

        made.append(name)
        return answer

    router = PortRouter(application("site"), 7002, lambda: application("debug"))

    def ask(port: str) -> bytes:
        return b"".join(router({"SERVER_PORT": port, "HTTP_HOST": "localhost:7002"}, print))

    assert (ask("7000"), made) == (b"site", ["site"])
    assert [ask("7002"), ask("7002"), ask("7000")] == [b"debug", b"debug", b"site"]
    assert made == ["site", "debug"]


# -- what it tells -----------------------------------------------------------------------


def test_an_answer_is_that_of_the_site_and_tells_of_its_calls(debug):
    made = debug.run()
    path = f"/api/v1/tasks/{made['id']}"
    found = debug.get(path).json or {}
    told = found.pop("debug")
    assert found == debug.site.get(path).json
    (call,) = told["calls"]
    assert call["call"] == "get"
    assert call["judicator"].startswith("127.0.0.1:")
    assert 0 < call["store"] <= call["inside"] <= call["seconds"] <= told["seconds"]


def test_a_held_call_waits_outside_of_the_store(debug):
    made = debug.site.submit()
    (call,) = debug.told(f"/api/v1/tasks/{made['id']}?wait=0.5")["calls"]
    assert call["inside"] - call["store"] > 0.4


def test_a_task_tells_where_its_time_went_and_what_became_of_each_run(debug):
    executor = debug.site.executor
    made = debug.site.submit(redundancy={"distinct": "none"}, **DOCUMENT)
    executor.finish(executor.take(), a_failure(ErrorClass.INTERNAL_FAIL, message="No box."))
    job = executor.take()
    debug.site.pass_time(1)
    executor.finish(job, a_result(fetch_time=0.25))
    response = debug.get(f"/api/v1/tasks/{made['id']}")
    told = (response.json or {})["debug"]

    spent = told["task"]
    assert (spent["fetching"], spent["running"], spent["compiling"]) == (0.25, 0.5, 0)
    assert spent["earlier"] > 0
    events = [(e["replica"], e["executor"], e["event"]) for e in told["replicas"]]
    assert events == [
        (0, "box1", "ready"),
        (0, "box1", "sent"),
        (0, "box1", "client_error"),
        (1, "box1", "ready"),
        (1, "box1", "sent"),
        (1, "box1", "success"),
    ]
    assert told["replicas"][2]["why"] == "internal_fail: No box."
    assert "task-running;dur=500.000" in response.headers["Server-Timing"]


def test_what_is_no_document_of_the_api_stays_as_it_is(debug):
    where = f"/api/v1/tasks/{debug.run()['id']}"
    for path in (f"{where}/files/stdout", f"{where}/certificate", "/api/openapi.json"):
        ours, theirs = debug.get(path), debug.site.get(path)
        assert ours.status_code == 200
        assert ours.data == theirs.data or path.endswith("certificate")
        assert b'"debug":' not in ours.data
        assert "request;dur=" in ours.headers["Server-Timing"]


def test_a_fault_comes_with_its_traceback_there_and_only_there(debug, monkeypatch):
    def broken(*_: object) -> None:
        raise Corrupt("A page is torn.")

    monkeypatch.setattr(debug.site.store, "get", broken)
    path = "/api/v1/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV"
    response = debug.get(path)
    assert response.status_code == 500
    lines = (response.json or {})["debug"]["traceback"]
    assert any(line.startswith("Traceback") for line in lines)
    assert any("gateway/api/tasks.py" in line for line in lines), "where the gateway asked"
    assert any("in broken" in line for line in lines), "where the judicator failed"

    public = debug.site.get(path)
    assert public.status_code == 500
    assert "debug" not in (public.json or {})
    assert "Traceback" not in public.text
    assert "Server-Timing" not in public.headers


def test_what_the_caller_did_wrong_has_no_traceback(debug):
    told = debug.told("/api/v1/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV")
    assert "traceback" not in told
    assert told["calls"][0]["error"]


def test_a_judicator_that_is_gone_is_told_of_by_each_try(debug, monkeypatch):
    with serving() as gone:
        address = gone.address
    with remote(address, pool=partial(ObservedPool, SystemClock(), note)) as judicator:
        app = make_debug_app(judicator, debug.site.settings, SystemClock(), SystemIds(), APPS)
        response = app.test_client().get("/api/v1/judicators", base_url=BASE)
    assert response.status_code == 503
    (call,) = (response.json or {})["debug"]["calls"]
    assert call["judicator"] == address
    assert "refused" in call["error"]


def test_there_are_no_pages(debug):
    response = debug.get("/", headers={"Accept": "text/html"})
    assert (response.status_code, response.content_type) == (404, "application/problem+json")


@pytest.mark.parametrize("path", ["/api/", "/api/swagger"])
def test_the_pages_about_the_api_render_without_the_website(debug: Debug, path: str) -> None:
    assert debug.get(path).status_code == 200
