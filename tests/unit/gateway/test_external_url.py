"""A gateway that a reverse proxy publishes under a path."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.config import load
from accord.core.model.errors import Invalid
from accord.core.model.result import inline_content
from accord.core.model.user import Role
from tests.support.builders import make_result
from tests.support.crawl import crawl
from tests.support.site import Site, open_site
from tests.unit.apps.problems.catalog.test_api import finish_with_points, put_problem, submit
from tests.unit.gateway.http.test_auth import ACCEPT_HTML
from tests.unit.gateway.web.test_batch_pages import PNG, TEMPLATE

ROOT = "https://example.org/lab/accord"
PREFIX = "/lab/accord"


@pytest.fixture
def published(tmp_path: Path) -> Iterator[Site]:
    with open_site(tmp_path, external_url=f"{ROOT}/") as site:
        yield site


def test_every_link_of_every_page_and_response_has_the_prefix(published: Site) -> None:
    admin = published.token("root", Role.ADMIN)
    task = published.submit(admin)
    outputs = {"plot.png": inline_content(PNG)}
    published.executor.finish(published.executor.take(), make_result(output_files=outputs))

    problem = put_problem(published, admin)
    assert published.post("/courses", data={"name": "algo"}, token=admin).status_code == 303
    published.post("/courses/algo", data={"problems": "sum"}, token=admin)
    invitation = published.post("/courses/algo/students", data={"students": "sam"}, token=admin)
    (student,) = re.findall(rf"{ROOT}/sign-in#([\w-]+)", invitation.text)
    submission = submit(published, student)
    finish_with_points(published, 100)

    sweep = {"template": TEMPLATE, "parameters": {"n": {"range": [0, 1]}}}
    created = published.post("/api/v1/batches", json=sweep, token=admin)
    assert created.json is not None

    pages = [
        rule.rule
        for rule in published.app.url_map.iter_rules()
        if rule.endpoint.startswith("web.") and "GET" in (rule.methods or ()) and not rule.arguments
    ]
    documents = [task["links"]["self"], problem["links"]["self"], created.location]
    assert all(link.startswith(f"{PREFIX}/api/") for link in documents)

    def crawl_as(token: str, paths: list[str]) -> set[str]:
        headers = {**ACCEPT_HTML, "Authorization": f"Bearer {token}"}
        return crawl(
            lambda url: published.client.get(url, headers=headers, buffered=True), ROOT, paths
        )

    visited = crawl_as(admin, [*pages, *(link.removeprefix(PREFIX) for link in documents)])
    assert {f"{ROOT}/api/swagger", f"{ROOT}/courses/algo/scores"} <= visited
    assert f"{ROOT}/tasks/{task['id']}/images/plot.png" in visited
    assert f"{ROOT}/tasks/{submission['id']}" in crawl_as(student, ["/"])

    published.call("DELETE", created.location, token=admin)
    assert (
        f'"page": "{PREFIX}/batches/'
        in published.get(f"{created.location}/events", token=admin).text
    )
    assert f"{ROOT}/execute" in published.get("/api/start", token=admin).text
    assert (published.get("/api/openapi.json").json or {})["servers"] == [{"url": PREFIX}]


@pytest.mark.parametrize(("path", "target"), [(PREFIX, "/"), (f"{PREFIX}/api", "/api/")])
def test_missing_slash_redirects_without_naming_the_gateway(
    published: Site, path: str, target: str
) -> None:
    assert published.get(path).location == PREFIX + target


@pytest.mark.parametrize(
    ("wanted", "target"),
    [
        (f"{PREFIX}/tasks?search=..", "/tasks?search=.."),
        ("/wiki", "/"),
        (f"{PREFIX}x/", "/"),
        (f"{PREFIX}/%2e%2e/wiki", "/"),
        ("//evil.example", "/"),
    ],
)
def test_sign_in_stays_below_the_prefix(published: Site, wanted: str, target: str) -> None:
    assert published.get("/tasks").location == f"{PREFIX}/sign-in?next={PREFIX}/tasks"
    form = {"token": published.token("ann", Role.SUBMITTER), "next": wanted}
    response = published.post(f"{PREFIX}/sign-in", data=form)
    assert response.location == PREFIX + target
    assert {f"Path={PREFIX}", "Secure"} <= set(response.headers["Set-Cookie"].split("; "))


@pytest.mark.parametrize(
    ("origin", "status"),
    [
        ("https://example.org", 303),
        ("http://example.org", 403),
        ("https://example.org:8443", 403),
        ("https://example.org.evil.example", 403),
    ],
)
def test_forms_come_from_the_external_origin_whatever_the_host_header(
    published: Site, origin: str, status: int
) -> None:
    form = {"token": published.token("ann", Role.SUBMITTER)}
    assert published.post("/sign-in", data=form, headers={"Origin": origin}).status_code == status


def test_published_gateway_has_no_local_administrator(published: Site) -> None:
    assert published.get("/api/v1/tasks").status_code == 401


def test_forwarded_headers_choose_no_url(auth_site: Site) -> None:
    names = ("X-Forwarded-Prefix", "X-Script-Name", "Script-Name", "X-Forwarded-Host")
    response = auth_site.get("/tasks", headers=dict.fromkeys(names, "/evil"))
    assert response.location == "/sign-in?next=/tasks"


@pytest.mark.parametrize(
    "url",
    ["/accord", "example.org/a", "https://a/b?c", "https://u:p@a", "https://a//b", "https://a/.."],
)
def test_malformed_url_is_rejected(url: str) -> None:
    with pytest.raises(Invalid, match="external_url must look like"):
        load(None, {}, {"gateway": {"external_url": url}})


def test_prefix_that_is_also_a_route_is_rejected(tmp_path: Path) -> None:
    with (
        pytest.raises(Invalid, match="already uses the path /courses/cs1"),
        open_site(tmp_path, external_url="https://example.org/courses/cs1"),
    ):
        pass
