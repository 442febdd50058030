"""Authentication, authorization and protection against cross-site requests."""

from __future__ import annotations

import gc
import hashlib
import json
import re
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import flask
import pytest

from accord.core.model.errors import Unavailable
from accord.core.model.ids import TaskId, TokenId, UserName
from accord.core.model.user import Role, Token
from accord.gateway.http.auth import TOKEN_COOKIE, TokenCache
from accord.gateway.http.parsing import unwrap_proxy
from tests.support.builders import make_result, make_step_result
from tests.support.clock import FakeClock
from tests.support.site import BASE_URL, Site, open_site

DOCUMENT: dict[str, Any] = {"execute": {"command": "true"}}
ACCEPT_HTML = {"Accept": "text/html"}
PROTECTED_ROUTES = [
    ("GET", "/api/v1/tasks"),
    ("POST", "/api/v1/tasks"),
    ("GET", "/api/v1/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV"),
    ("GET", "/execute?code=1&wait=0"),
    ("POST", "/execute?code=1&wait=0"),
    ("GET", "/api/v1/executors"),
    ("GET", "/api/v1/judicators"),
    ("GET", "/api/v1/languages"),
    ("POST", "/api/v1/executors/box1/drain"),
]

# -- tokens ----------------------------------------------------------------------------------


@pytest.mark.parametrize(("method", "path"), PROTECTED_ROUTES)
@pytest.mark.parametrize("header", [None, "Bearer wrong", "Bearer", "Basic eDp5", "Bearer \xff"])
def test_a_call_without_a_valid_token_is_401(
    auth_site: Site, method: str, path: str, header: str | None
) -> None:
    headers = {"Authorization": header} if header else {}
    options: dict[str, Any] = {"json": DOCUMENT} if path == "/api/v1/tasks" else {}
    response = auth_site.call(method, path, headers=headers, **options)
    assert (response.status_code, (response.json or {})["code"]) == (401, "unauthenticated")
    assert response.headers["WWW-Authenticate"].startswith("Bearer")


@pytest.mark.parametrize("path", ["/execute", "/api/v1/dead-letters/a:b:c/replay"])
def test_unauthenticated_body_is_not_parsed(auth_site: Site, path: str) -> None:
    assert auth_site.post(path, data=b"\xff", content_type="text/plain").status_code == 401


def test_health_without_a_token_returns_only_the_status(auth_site: Site) -> None:
    for token in (None, "wrong"):
        response = auth_site.get("/api/v1/health", token=token)
        assert response.status_code == 200
        fields = {name: value for name, value in (response.json or {}).items() if value is not None}
        assert fields == {"status": "ok", "problems": []}
    response = auth_site.get("/api/v1/health", token=auth_site.token("ann", Role.READER))
    assert (response.json or {})["judicator"]["name"]


def test_token_identifies_the_user_who_sees_only_their_own_tasks(auth_site: Site) -> None:
    alice = auth_site.token("alice", Role.SUBMITTER)
    bob = auth_site.token("bob", Role.SUBMITTER)
    reader = auth_site.token("alice", Role.READER)
    admin = auth_site.token("root", Role.ADMIN)
    task = auth_site.submit(alice, **DOCUMENT)
    theirs = auth_site.submit(bob, **DOCUMENT)
    assert task["user"] == "alice"
    task_url = task["links"]["self"]

    for path in ("", "/explain", "/files", "/files/stdout", "/events"):
        assert auth_site.get(task_url + path, token=bob).status_code == 404
    for method, path in (("DELETE", ""), ("POST", "/retry"), ("POST", "/purge")):
        assert auth_site.call(method, task_url + path, token=bob).status_code == 404
    assert auth_site.get(f"/tasks/{task['id']}", token=bob).status_code == 404

    def listed(token: str, query: str = "") -> set[str]:
        items = (auth_site.get(f"/api/v1/tasks?{query}", token=token).json or {})["items"]
        return {item["id"] for item in items}

    assert listed(alice) == listed(reader) == listed(alice, "user=alice") == {task["id"]}
    assert listed(admin) == {task["id"], theirs["id"]}
    assert listed(admin, "user=bob") == {theirs["id"]}
    assert auth_site.get("/api/v1/tasks?user=bob", token=alice).status_code == 403
    assert auth_site.get(task_url, token=reader).status_code == 200
    assert auth_site.get(task_url, token=admin).status_code == 200


@pytest.mark.parametrize("kind", ["tasks", "batches"])
def test_another_users_resource_is_indistinguishable_from_a_missing_one(
    auth_site: Site, kind: str
) -> None:
    document = DOCUMENT if kind == "tasks" else {"tasks": [DOCUMENT]}
    created = auth_site.post(
        f"/api/v1/{kind}", json=document, token=auth_site.token("a", Role.SUBMITTER)
    )
    bob = auth_site.token("bob", Role.SUBMITTER)
    foreign = auth_site.get(f"/api/v1/{kind}/{(created.json or {})['id']}", token=bob)
    missing = auth_site.get(f"/api/v1/{kind}/01ARZ3NDEKTSV4RRFFQ69G5FAV", token=bob)
    assert (foreign.status_code, foreign.json) == (404, missing.json)


def test_a_wait_does_not_show_others_tasks(auth_site: Site) -> None:
    task = auth_site.submit(auth_site.token("alice", Role.SUBMITTER), **DOCUMENT)
    auth_site.executor.finish(auth_site.executor.take(), make_result())
    bob = auth_site.token("bob", Role.SUBMITTER)
    assert auth_site.get(f"{task['links']['self']}?wait=30", token=bob).status_code == 404


def test_a_reader_changes_nothing(auth_site: Site) -> None:
    submitter = auth_site.token("alice", Role.SUBMITTER)
    reader = auth_site.token("alice", Role.READER)
    task = auth_site.submit(submitter, **DOCUMENT)
    task_url = task["links"]["self"]
    calls: list[tuple[str, str, dict[str, Any]]] = [
        ("POST", "/api/v1/tasks", {"json": DOCUMENT}),
        ("GET", "/execute?code=1&wait=0", {}),
        ("DELETE", task_url, {}),
        ("POST", f"{task_url}/retry", {}),
        ("POST", f"{task_url}/purge", {}),
        ("POST", "/submit", {"data": {"language": "python", "source": "1"}}),
        ("POST", f"/tasks/{task['id']}/cancel", {}),
    ]
    for method, path, options in calls:
        assert auth_site.call(method, path, token=reader, **options).status_code == 403, path
    assert (auth_site.get("/api/v1/tasks", token=reader).json or {})["total"] == 1


INFRASTRUCTURE_PATTERN = re.compile(r"executor|judicator|replica|box1", re.IGNORECASE)


@pytest.mark.parametrize(("role", "course"), [(Role.TEACHER, ""), (Role.SUBMITTER, "algorithms")])
def test_teachers_and_students_see_no_infrastructure_details(
    auth_site: Site, role: Role, course: str
) -> None:
    token = auth_site.token("ann", role, course)
    waiting, ended, failed = (auth_site.submit(token, **DOCUMENT, name=n) for n in ("a", "b", "c"))
    jobs = {job.task.id: job for job in (auth_site.executor.take() for _ in range(2))}
    auth_site.executor.finish(jobs[TaskId(waiting["id"])], None)
    auth_site.executor.finish(jobs[TaskId(ended["id"])], make_result())

    texts = [
        auth_site.get(f"/tasks/{task['id']}{extra}", token=token, headers=ACCEPT_HTML).text
        for task in (waiting, ended, failed)
        for extra in ("", "/retry")
    ]
    texts += [
        auth_site.get(f"/api/v1/tasks/{task['id']}/explain", token=token).text
        for task in (waiting, ended, failed)
    ]
    texts += [
        auth_site.get(path, token=token, headers=ACCEPT_HTML).text
        for path in ("/submit", "/tasks", "/nothing", "/executors", "/judicators", "/pools")
    ]

    for text in texts:
        assert not INFRASTRUCTURE_PATTERN.search(text), text
        assert "Status 500" not in text

    for path in ("executors", "judicators", "pools", "credit"):
        assert auth_site.get(f"/api/v1/{path}", token=token).status_code == 403
    assert auth_site.get("/metrics", token=token).status_code == 403
    for path in ("tasks", f"tasks/{ended['id']}", "dead-letters", "health", "languages"):
        response = auth_site.get(f"/api/v1/{path}", token=token)
        assert (response.status_code, "box1" in response.text) == (200, False), path

    assert (
        "box1"
        in auth_site.get(
            "/tasks", token=auth_site.token("root", Role.ADMIN), headers=ACCEPT_HTML
        ).text
    )


def test_only_an_administrator_manages_executors(auth_site: Site) -> None:
    submitter, admin = auth_site.token("a", Role.SUBMITTER), auth_site.token("r", Role.ADMIN)
    auth_site.submit(submitter, **DOCUMENT)
    auth_site.executor.take()
    path = "/api/v1/executors/box1/drain"
    assert auth_site.post(path, token=submitter).status_code == 403
    assert auth_site.post("/executors/box1/drain", token=submitter).status_code == 403
    assert (auth_site.post(path, token=admin).json or {})["state"] == "draining"


@pytest.mark.parametrize("role", [Role.SUBMITTER, Role.ADMIN])
def test_only_an_administrator_sets_a_positive_priority(auth_site: Site, role: Role) -> None:
    token = auth_site.token("ann", role)
    urgent, low_priority = DOCUMENT | {"priority": 1}, DOCUMENT | {"priority": -100}
    line = json.dumps(urgent).encode()
    calls: list[tuple[str, dict[str, Any], str]] = [
        ("tasks", {"json": urgent}, "priority"),
        ("batches", {"json": {"tasks": [DOCUMENT, urgent]}}, "tasks.1.priority"),
        ("batches", {"json": {"tasks": [DOCUMENT], "reduce": urgent}}, "reduce.priority"),
        ("batches", {"json": {"template": urgent}}, "template.priority"),
        ("batches", {"data": line, "content_type": "application/x-ndjson"}, "priority"),
    ]

    for path, options, field in calls:
        response = auth_site.post(f"/api/v1/{path}", token=token, **options)
        if role is Role.ADMIN:
            assert response.status_code == 201, response.text
        else:
            error = response.json or {}
            assert (response.status_code, error["code"]) == (422, "invalid")
            assert error["field"].endswith(field)
            assert "administrator" in response.text

    assert auth_site.submit(token, **low_priority)["priority"] == -100


def test_priority_set_by_an_administrator_is_not_inherited_by_user_retries(
    auth_site: Site,
) -> None:
    ann, admin = auth_site.token("ann", Role.SUBMITTER), auth_site.token("root", Role.ADMIN)
    task_url = auth_site.submit(ann, **DOCUMENT)["links"]["self"]
    auth_site.executor.finish(auth_site.executor.take(), make_result())
    retried = auth_site.post(f"{task_url}/retry", json={"priority": 50}, token=admin).json or {}
    assert retried["priority"] == 50
    auth_site.executor.finish(auth_site.executor.take(), make_result())
    retry_url = f"{retried['links']['self']}/retry"
    for edit in ({}, {"json": {"env": {"A": "1"}}}):
        response = auth_site.post(retry_url, token=ann, **edit)
        assert (response.status_code, (response.json or {})["priority"]) == (201, 0)
    assert auth_site.post(retry_url, json={"priority": 50}, token=ann).status_code == 422
    assert (auth_site.post(retry_url, token=admin).json or {})["priority"] == 50


def test_only_an_administrator_sees_the_credit_of_others(auth_site: Site) -> None:
    for user in ("ann", "bob"):
        auth_site.submit(auth_site.token(user, Role.SUBMITTER), **DOCUMENT)
        job = auth_site.executor.take()
        auth_site.pass_time(2.5)
        auth_site.executor.finish(job, make_result(execute=make_step_result(cpu_time=2.5)))
    auth_site.judicator.housekeeping.step()

    def visible_ids(user: str, role: Role) -> set[str]:
        response = auth_site.get("/api/v1/credit", token=auth_site.token(user, role)).json or {}
        return {*response["users"], *response["owners"]}

    assert visible_ids("root", Role.ADMIN) == {"ann", "bob"}
    assert visible_ids("ann", Role.READER) == {"ann"}
    assert visible_ids("bob", Role.SUBMITTER) == {"bob"}


def test_revoked_token_is_cached_for_at_most_two_seconds() -> None:
    clock = FakeClock()
    lookups = 0
    token = Token(
        id=TokenId("t"),
        user=UserName("alice"),
        role=Role.READER,
        hash="h",
        created=0,
    )
    stored: Token | None = token

    def ask(hash_: str) -> Token | None:
        nonlocal lookups
        lookups += 1
        return stored

    cache = TokenCache(ask, clock)
    assert cache("h") == cache("h") == token
    assert lookups == 1
    stored = None
    clock.advance(2.1)
    assert cache("h") is None


def test_concurrent_requests_share_one_token_lookup() -> None:
    started, release = threading.Event(), threading.Event()
    lookups = []
    token = Token(id=TokenId("t"), user=UserName("a"), role=Role.READER, hash="h", created=0)

    def ask(hash_: str) -> Token:
        lookups.append(hash_)
        started.set()
        assert release.wait(10)
        return token

    cache = TokenCache(ask, FakeClock())
    with ThreadPoolExecutor(20) as pool:
        futures = [pool.submit(cache, "h")]
        assert started.wait(10)
        futures += [pool.submit(cache, "h") for _ in range(19)]
        release.set()
        assert [future.result(10) for future in futures] == [token] * 20
    assert lookups == ["h"]


def test_failed_token_lookup_is_raised_and_not_cached() -> None:
    responses: list[Token | Exception | None] = [Unavailable("Nobody is there."), None]

    def ask(_: str) -> Token | None:
        response = responses.pop(0)
        if isinstance(response, Exception):
            raise response
        return response

    cache = TokenCache(ask, FakeClock())
    with pytest.raises(Unavailable):
        cache("h")
    assert cache("h") is None


def test_cached_token_is_rejected_as_soon_as_it_expires() -> None:
    clock = FakeClock()
    token = Token(
        id=TokenId("t"),
        user=UserName("a"),
        role=Role.READER,
        hash="h",
        created=0,
        expires=clock.now() + 1,
    )
    cache = TokenCache(lambda _: token, clock)
    assert cache("h")
    clock.advance(1)
    assert cache("h") is None


# -- loopback without tokens -----------------------------------------------------------------

CROSS_SITE_HEADERS: list[dict[str, str]] = [
    {"Sec-Fetch-Site": "cross-site"},
    {"Sec-Fetch-Site": "same-site"},
    {"Sec-Fetch-Site": "nonsense"},
    {"Origin": "https://evil.example"},
    {"Origin": "null"},
    {"Origin": "http://127.0.0.1:8000"},
    {"Origin": "http://localhost:7000"},
    {"Origin": "http://[::1"},
    {"Origin": ""},
    {"Referer": "https://evil.example/"},
    {"Referer": "http://127.0.0.1:8000/~mallory"},
    {"Referer": "http://evil.example/http://127.0.0.1:7000/"},
    {"Referer": "http://127.0.0.1:7000@evil.example/"},
    {"Host": "evil.example:7000"},
    {"Host": "evil.example"},
    {"Host": "127.0.0.1"},
    {"Host": "127.0.0.1:8000"},
    {"Host": "127.0.0.1.evil.example:7000"},
    {"Host": "localhost:7000@evil.example"},
    {"Host": "[::1"},
    {"Host": "127.0.0.1:x"},
    {"Host": ""},
]


@pytest.mark.parametrize("headers", CROSS_SITE_HEADERS, ids=str)
def test_cross_site_request_is_403_and_has_no_effect(
    shared_site: Site, headers: dict[str, str]
) -> None:
    environ = {"HTTP_HOST": headers["Host"]} if "Host" in headers else {}
    sent = {k: v for k, v in headers.items() if k != "Host"}
    pages = [("GET", "/api/v1/health"), ("POST", "/submit"), ("GET", "/tasks"), ("GET", "/none")]
    for method, path in [*PROTECTED_ROUTES, *pages]:
        response = shared_site.call(method, path, headers=sent, environ_overrides=environ)
        assert response.status_code == 403, path
    assert (shared_site.get("/api/v1/tasks").json or {})["total"] == 0


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"Sec-Fetch-Site": "none"},
        {"Sec-Fetch-Site": "same-origin", "Origin": BASE_URL},
        {"Origin": BASE_URL},
        {"Referer": f"{BASE_URL}/submit?a=b"},
        {"Referer": f"{BASE_URL}?a"},
    ],
)
@pytest.mark.parametrize(
    "host", ["127.0.0.1:7000", "localhost:7000", "[::1]:7000", "127.8.8.8:7000"]
)
def test_same_origin_request_is_accepted(
    shared_site: Site, host: str, headers: dict[str, str]
) -> None:
    host_headers = {k: v.replace("127.0.0.1:7000", host) for k, v in headers.items()}
    response = shared_site.call(
        "GET", "/api/v1/tasks", headers=host_headers, environ_overrides={"HTTP_HOST": host}
    )
    assert response.status_code == 200


def test_non_loopback_host_always_requires_tokens(auth_site: Site) -> None:
    from accord.config import GatewaySettings

    assert GatewaySettings(host="0.0.0.0").needs_tokens  # noqa: S104  # that is the point
    assert GatewaySettings(host="gateway.example").needs_tokens
    assert not GatewaySettings(host="::1").needs_tokens


# -- signing in ------------------------------------------------------------------------------


def _sign_in(site: Site, secret: str, **options: Any) -> Any:
    return site.post("/sign-in", data={"token": secret, "next": "/tasks"}, **options)


def test_a_browser_signs_in_with_a_cookie_that_scripts_cannot_read(auth_site: Site) -> None:
    secret = auth_site.token("alice", Role.SUBMITTER)
    response = auth_site.get("/tasks")
    assert (response.status_code, response.headers["Location"]) == (303, "/sign-in?next=/tasks")
    filtered = auth_site.get("/tasks?status=failed&search=a").headers["Location"]
    assert parse_qs(urlsplit(filtered).query)["next"] == ["/tasks?status=failed&search=a"]
    response = _sign_in(auth_site, secret)
    assert (response.status_code, response.headers["Location"]) == (303, "/tasks")
    cookie = response.headers["Set-Cookie"]
    assert "HttpOnly" in cookie
    assert "SameSite=Strict" in cookie
    assert auth_site.get("/tasks").status_code == 200
    assert auth_site.post("/sign-out", headers={"Origin": BASE_URL}).status_code == 303
    assert auth_site.get("/tasks").status_code == 303


def test_a_wrong_token_does_not_sign_in(auth_site: Site) -> None:
    response = _sign_in(auth_site, "wrong")
    assert response.status_code == 401
    assert "Set-Cookie" not in response.headers


def test_sign_in_body_size_is_limited(auth_site: Site) -> None:
    kind = "application/x-www-form-urlencoded"
    response = auth_site.post("/sign-in", data=b"token=" + b"%41" * 30_000, content_type=kind)
    assert response.status_code == 413
    assert "At most 64 KiB are allowed." in response.text


def test_the_cookie_is_of_no_use_to_other_sites(auth_site: Site) -> None:
    _sign_in(auth_site, auth_site.token("alice", Role.SUBMITTER))
    foreign = {"Sec-Fetch-Site": "cross-site", "Origin": "https://evil.example"}
    fields = {"language": "python", "source": "1"}
    assert auth_site.post("/submit", data=fields, headers=foreign).status_code == 403
    assert auth_site.get("/execute?code=1&wait=0", headers=foreign).status_code == 403
    assert auth_site.post("/sign-in", data={"token": "x"}, headers=foreign).status_code == 403
    assert auth_site.post("/submit", data=fields, headers={"Origin": BASE_URL}).status_code == 303


OTHER_PORT = "http://127.0.0.1:8081"
OTHER_PORT_HEADERS: list[dict[str, str]] = [
    {},
    {"Referer": f"{OTHER_PORT}/~mallory"},
    {"Origin": OTHER_PORT},
    {"Origin": "null"},
    {"Origin": BASE_URL, "Referer": f"{OTHER_PORT}/~mallory"},
    {"Sec-Fetch-Site": "same-site"},
]


@pytest.mark.parametrize("headers", OTHER_PORT_HEADERS, ids=str)
def test_page_on_another_port_cannot_use_the_cookie_to_write(
    auth_site: Site, headers: dict[str, str]
) -> None:
    """Browsers send it the cookie, since ports do not count for SameSite."""
    secret = auth_site.token("alice", Role.SUBMITTER)
    _sign_in(auth_site, secret)
    fields = {"language": "python", "source": "1"}
    calls: list[tuple[str, str, dict[str, Any]]] = [
        ("GET", "/execute?code=1&wait=0", {}),
        ("POST", "/execute?wait=0", {"data": {"code": "1"}}),
        ("POST", "/submit", {"data": fields}),
        ("POST", "/api/v1/tasks", {"json": DOCUMENT}),
        ("POST", "/sign-out", {}),
    ]
    for method, path, options in calls:
        assert auth_site.call(method, path, headers=headers, **options).status_code == 403, path
    assert (auth_site.get("/api/v1/tasks", token=secret).json or {})["total"] == 0


@pytest.mark.parametrize(
    "headers",
    [{"Origin": BASE_URL}, {"Referer": f"{BASE_URL}/submit"}, {"Sec-Fetch-Site": "same-origin"}],
    ids=str,
)
def test_the_sites_own_forms_work_with_the_cookie(auth_site: Site, headers: dict[str, str]) -> None:
    _sign_in(auth_site, auth_site.token("alice", Role.SUBMITTER))
    fields = {"language": "python", "source": "1"}
    assert auth_site.post("/submit", data=fields, headers=headers).status_code == 303
    code = {"code": "1"}
    assert auth_site.post("/execute?wait=0", data=code, headers=headers).status_code == 202
    linked = auth_site.get("/tasks", headers={"Referer": f"{OTHER_PORT}/wiki"})
    assert linked.status_code == 200


def test_a_program_runs_code_by_get_with_its_token(auth_site: Site) -> None:
    secret = auth_site.token("alice", Role.SUBMITTER)
    path = "/execute?code=1&wait=0"
    assert auth_site.get(path, token=secret).status_code == 202
    _sign_in(auth_site, secret)  # its cookie changes nothing of that
    assert auth_site.get(path, token=secret).status_code == 202
    assert auth_site.get(path).status_code == 403


def test_sign_in_is_not_an_open_redirect(auth_site: Site) -> None:
    secret = auth_site.token("alice", Role.SUBMITTER)
    for target in ("//evil.example", "https://evil.example", "/\\evil.example", "/a\r\nb"):
        fields = {"token": secret, "next": target}
        response = auth_site.post("/sign-in", data=fields, headers={"Origin": BASE_URL})
        assert response.headers["Location"] == "/"


# -- headers ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "path", ["/submit", "/tasks", "/nothing", "/api/v1/health", "/api/swagger"]
)
def test_every_response_has_the_security_headers(shared_site: Site, path: str) -> None:
    headers = shared_site.get(path, headers={"Accept": "text/html"}).headers
    policy = headers["Content-Security-Policy"]
    assert "script-src 'self';" in policy
    assert "frame-ancestors 'none'" in policy
    assert ("'unsafe-inline'" in policy) == (path == "/api/swagger")
    assert headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Referrer-Policy"] == "same-origin"
    assert "Access-Control-Allow-Origin" not in headers


def test_the_token_reaches_no_log(auth_site: Site, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG")
    secret = auth_site.token("alice", Role.SUBMITTER)
    _sign_in(auth_site, secret)
    auth_site.get("/tasks", token=secret)
    hashed = hashlib.sha256(secret.encode()).hexdigest()
    logged = "".join(str(vars(record)) for record in caplog.records)
    assert "alice" in logged
    assert secret not in logged
    assert hashed not in logged


def test_cors_allows_configured_origins_with_a_token(tmp_path: Path) -> None:
    ours, other = "https://editor.example.org", "https://elsewhere.example.org"
    with open_site(tmp_path, tokens=True, origins=(ours,)) as site:
        names = "Authorization, X-Auth-Token, Mcp-Method"
        headers = {"Origin": ours, "Access-Control-Request-Headers": names}
        preflight = site.call("OPTIONS", "/api/v1/tasks", headers=headers)
        assert preflight.status_code == 200
        assert preflight.headers["Access-Control-Allow-Origin"] == ours
        assert preflight.headers["Access-Control-Allow-Headers"] == names

        token = site.token("ann", Role.SUBMITTER)
        document = {"execute": {"command": "true"}}
        created = site.post("/api/v1/tasks", json=document, token=token, headers={"Origin": ours})
        assert created.status_code == 201
        assert created.headers["Access-Control-Allow-Origin"] == ours
        assert "Access-Control-Allow-Credentials" not in created.headers

        read = site.get("/api/v1/tasks", token=token, headers={"Origin": other})
        assert "Access-Control-Allow-Origin" not in read.headers

        site.client.set_cookie(TOKEN_COOKIE, token)
        assert (
            site.post("/api/v1/tasks", json=document, headers={"Origin": ours}).status_code == 403
        )


def test_signing_out_ends_the_login_but_not_the_token(auth_site: Site) -> None:
    secret = auth_site.token("alice", Role.SUBMITTER)
    logins = []
    for _ in range(2):  # two browsers
        auth_site.client.delete_cookie(TOKEN_COOKIE, domain="127.0.0.1")
        cookie = _sign_in(auth_site, secret).headers["Set-Cookie"]
        logins.append(cookie.split(";")[0].partition("=")[2])
    other, copied = logins
    assert secret not in (other, copied)
    assert auth_site.get("/api/v1/tasks", token=copied).status_code == 200
    assert auth_site.post("/sign-out", headers={"Origin": BASE_URL}).status_code == 303
    statuses = [
        auth_site.get("/api/v1/tasks", token=t).status_code for t in (copied, other, secret)
    ]
    assert statuses == [401, 200, 200]
    assert _sign_in(auth_site, other).status_code == 401  # a login cannot extend itself


# -- with tokens off -------------------------------------------------------------------------


@pytest.mark.parametrize("header", ["Authorization", "X-Auth-Token"])
def test_token_is_honored_even_with_tokens_off(site: Site, header: str) -> None:
    administrators = site.submit(**DOCUMENT)
    sent = {header: site.token("sam", Role.SUBMITTER)}
    assert site.post("/api/v1/tasks", json=DOCUMENT, headers=sent).get_json()["user"] == "sam"
    assert site.get(f"/api/v1/tasks/{administrators['id']}", headers=sent).status_code == 404
    assert site.get("/api/v1/tasks", headers={header: "wrong"}).status_code == 401
    sent = {header: site.token("tina", Role.TEACHER)}
    assert site.get("/api/v1/judicators", headers=sent).status_code == 403


def test_signing_in_works_even_with_tokens_off(site: Site) -> None:
    _sign_in(site, site.token("sam", Role.SUBMITTER))
    assert site.get("/users").status_code == 403
    site.post("/sign-out", headers={"Origin": BASE_URL})
    assert site.get("/users").status_code == 200


@pytest.mark.parametrize(
    "environ",
    [
        {"HTTP_X_FORWARDED_FOR": "203.0.113.9"},
        {"HTTP_FORWARDED": "for=203.0.113.9"},
        {"HTTP_X_REAL_IP": "127.0.0.1"},
        {"HTTP_VIA": "1.1 lab"},
        {"HTTP_X_FORWARDED_PREFIX": "/accord"},
        {"SERVER_PROTOCOL": "HTTP/1.0"},
    ],
)
def test_proxied_request_is_never_the_local_administrator(
    site: Site, environ: dict[str, str]
) -> None:
    response = site.get("/api/v1/tasks", environ_overrides=environ)
    assert response.status_code == 401
    assert "came through a proxy" in response.text
    token = site.token("sam", Role.SUBMITTER)
    assert site.get("/api/v1/tasks", token=token, environ_overrides=environ).status_code == 200


# -- the access log and the health check -----------------------------------------------------


def test_access_log_has_the_client_and_the_changed_object(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    path = f"/api/v1/tasks/{site.submit(**DOCUMENT)['id']}"
    site.get(path)
    site.call("DELETE", path, environ_overrides={"REMOTE_ADDR": "127.0.0.9"})
    entries = [vars(record) for record in caplog.records if record.msg == "Request completed"]
    assert [entry["object"] for entry in entries] == [path, None, path]
    assert entries[-1]["client"] == "127.0.0.9"


def test_access_log_says_who_signed_in_and_out(
    auth_site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    form = {"token": auth_site.token("alice", Role.SUBMITTER), "next": "/api/v1/tasks/forged"}
    for path in ("/sign-in", "/sign-out"):
        assert auth_site.post(path, data=form, headers={"Origin": BASE_URL}).status_code == 303
    entries = [vars(record) for record in caplog.records if record.msg == "Request completed"]
    logged = [(entry["user"], entry["object"]) for entry in entries]
    assert logged == [("alice", "/users/tokens/alice-submitter")] * 2


def test_client_cannot_choose_the_length_of_an_access_log_entry(
    auth_site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    long = "X" * 20_000
    auth_site.call(long, f"/{long}?{long}", headers={"X-Forwarded-For": long})
    (entry,) = (vars(record) for record in caplog.records if record.msg == "Request completed")
    assert len(str(entry)) < 2000


def test_access_log_keeps_no_request_or_response_in_memory(auth_site: Site) -> None:
    references: list[weakref.ref[object]] = []

    def remember(_: object, response: object) -> None:
        references.extend((weakref.ref(response), weakref.ref(unwrap_proxy(flask.request))))

    token = auth_site.token("alice", Role.SUBMITTER)
    gc.disable()
    try:
        with flask.request_finished.connected_to(remember, auth_site.app):
            auth_site.submit(token, **DOCUMENT)
        assert [reference() for reference in references] == [None, None]
    finally:
        gc.enable()


def test_health_shows_the_load_of_the_proxy(auth_site: Site) -> None:
    load = {"Accord-Proxy-Load": "1024 7 1024", "Accord-User": "?"}
    anonymous = auth_site.get("/api/v1/health", headers=load)
    assert anonymous.get_json()["status"] == "busy"
    assert "Accord-User" not in anonymous.headers
    known = auth_site.get("/api/v1/health", headers=load, token=auth_site.token("ann", Role.READER))
    assert known.get_json()["proxy"] == {"running": 1024, "pending": 7, "capacity": 1024}
    assert known.headers["Accord-User"] == "ann"
