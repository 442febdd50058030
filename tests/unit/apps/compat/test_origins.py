"""Pages of a named origin can call Judge0's and Piston's APIs. An origin never replaces a token."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.config import COMPAT_APIS
from accord.core.model.user import Role
from accord.gateway.http.auth import TOKEN_COOKIE
from tests.support.site import Site, open_site

ORIGIN = "http://localhost:3000"
PAGE = {"Origin": ORIGIN, "Sec-Fetch-Site": "same-site"}
OTHER_PAGE = PAGE | {"Origin": "http://localhost:3001"}
INVALID_STATUS_BY_PATH = {"/submissions": 422, "/extra/submissions": 422, "/api/v2/execute": 400}
"""How each API answers an empty document, once the request has been admitted."""


@pytest.fixture
def local(tmp_path: Path) -> Iterator[Site]:
    with open_site(tmp_path, compat_apis=COMPAT_APIS, origins=(ORIGIN,)) as site:
        yield site


@pytest.fixture
def guarded(tmp_path: Path) -> Iterator[Site]:
    with open_site(tmp_path, tokens=True, compat_apis=COMPAT_APIS, origins=(ORIGIN,)) as site:
        yield site


def test_without_tokens_a_named_origin_is_admitted_on_a_loopback_host(local: Site) -> None:
    for path, status in INVALID_STATUS_BY_PATH.items():
        assert local.call("OPTIONS", path, headers=PAGE).status_code == 200
        response = local.post(path, json={}, headers=PAGE | {"X-RapidAPI-Key": "undefined"})
        assert response.status_code == status
        assert response.headers["Access-Control-Allow-Origin"] == ORIGIN

        assert local.post(path, json={}, headers=OTHER_PAGE).status_code == 403
        assert local.post(path, json={}, headers=PAGE | {"Host": "evil.org"}).status_code == 403
        assert local.post(path, json={}, headers=PAGE | {"Via": "proxy"}).status_code == 401


def test_without_tokens_a_named_origin_gets_no_other_api(local: Site) -> None:
    for path in ("/api/v1/tasks", "/run_code", "/mcp", "/execute"):
        assert local.post(path, json={}, headers=PAGE).status_code == 403
    for path in ("/api/v1/tasks", "/", "/metrics"):
        assert local.get(path, headers=PAGE).status_code == 403


def test_without_tokens_a_named_origin_reads_only_submissions_by_full_id(local: Site) -> None:
    def create_task(labels: dict[str, str]) -> str:
        document = {"execute": {"command": "true"}, "labels": labels}
        return str(local.post("/api/v1/tasks", json=document).get_json()["id"])

    private, submission = create_task({}), create_task({"compat_api": "judge0"})

    assert local.get(f"/submissions/{submission}", headers=PAGE).status_code == 200
    for token in (private, submission[:-1]):
        assert local.get(f"/submissions/{token}", headers=PAGE).status_code == 404
        assert local.call("DELETE", f"/submissions/{token}", headers=PAGE).status_code == 404
        listed = local.get(f"/submissions/batch?tokens={token}", headers=PAGE)
        assert listed.json == {"submissions": [None]}


@pytest.mark.parametrize("header", ["X-RapidAPI-Key", "X-Auth-Token", "Authorization"])
def test_with_tokens_the_headers_of_other_services_carry_one(guarded: Site, header: str) -> None:
    token = guarded.token("ann", Role.SUBMITTER)
    for path, status in INVALID_STATUS_BY_PATH.items():
        assert guarded.post(path, json={}, headers=PAGE | {header: token}).status_code == status
        assert guarded.post(path, json={}, headers=PAGE | {header: "wrong"}).status_code == 401
        assert guarded.post(path, json={}, headers=OTHER_PAGE | {header: token}).status_code == 403


def test_with_tokens_nothing_that_a_browser_adds_by_itself_counts(guarded: Site) -> None:
    token = guarded.token("ann", Role.SUBMITTER)
    basic = {"Authorization": f"Basic {base64.b64encode(f'ann:{token}'.encode()).decode()}"}

    def submit(headers: dict[str, str]) -> int:
        return guarded.post("/submissions", json={}, headers=PAGE | headers).status_code

    assert (submit({}), submit(basic)) == (401, 403)
    guarded.client.set_cookie(TOKEN_COOKIE, token, domain="127.0.0.1")
    assert (submit({}), submit({"X-RapidAPI-Key": ""})) == (403, 403)
    assert submit({"X-RapidAPI-Key": "wrong"}) == 401


def test_with_tokens_only_the_languages_need_none(guarded: Site) -> None:
    for path in ("/languages", "/extra/languages", "/languages/71"):
        assert guarded.get(path, headers=PAGE).status_code == 200
        assert guarded.get(path, token="wrong").status_code == 401
    for path in ("/submissions/1", "/statuses", "/api/v2/runtimes", "/api/v1/languages"):
        assert guarded.get(path, headers=PAGE).status_code == 401
