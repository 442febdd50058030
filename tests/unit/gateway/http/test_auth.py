"""Who may do what; and that no web page can act through somebody's browser."""

from __future__ import annotations

import hashlib
import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from accord.core.model.errors import Unavailable
from accord.core.model.ids import TaskId, TokenId, UserName
from accord.core.model.user import Role, Token
from accord.gateway.http.auth import COOKIE, TokenCache
from tests.support.builders import a_result, a_step_result
from tests.support.clock import FakeClock
from tests.support.site import BASE, Site, a_site

DOCUMENT = {"execute": {"command": "true"}}
PAGE = {"Accept": "text/html"}
EVERY = [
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


@pytest.mark.parametrize(("method", "path"), EVERY)
@pytest.mark.parametrize("header", [None, "Bearer wrong", "Bearer", "Basic eDp5", "Bearer \xff"])
def test_a_call_without_a_valid_token_is_401(
    guarded: Site, method: str, path: str, header: str | None
) -> None:
    headers = {"Authorization": header} if header else {}
    options: dict[str, Any] = {"json": DOCUMENT} if path == "/api/v1/tasks" else {}
    response = guarded.call(method, path, headers=headers, **options)
    assert (response.status_code, (response.json or {})["code"]) == (401, "unauthenticated")
    assert response.headers["WWW-Authenticate"].startswith("Bearer")


@pytest.mark.parametrize("path", ["/execute", "/api/v1/dead/a:b:c/replay"])
def test_the_body_of_a_caller_without_a_token_is_not_looked_at(guarded: Site, path: str) -> None:
    assert guarded.post(path, data=b"\xff", content_type="text/plain").status_code == 401


def test_health_needs_no_token_but_tells_little_without(guarded: Site) -> None:
    for token in (None, "wrong"):
        response = guarded.get("/api/v1/health", token=token)
        assert response.status_code == 200
        told = {name: value for name, value in (response.json or {}).items() if value is not None}
        assert told == {"status": "ok"}
    response = guarded.get("/api/v1/health", token=guarded.token("ann", Role.READER))
    assert (response.json or {})["judicator"]["name"]


def test_the_user_is_the_tokens_and_sees_only_their_own(guarded: Site) -> None:
    alice = guarded.token("alice", Role.SUBMITTER)
    bob = guarded.token("bob", Role.SUBMITTER)
    reader = guarded.token("alice", Role.READER)
    admin = guarded.token("root", Role.ADMIN)
    made = guarded.submit(alice, **DOCUMENT)
    theirs = guarded.submit(bob, **DOCUMENT)
    assert made["user"] == "alice"
    where = made["links"]["self"]

    for path in ("", "/explain", "/files", "/files/stdout", "/events"):
        assert guarded.get(where + path, token=bob).status_code == 404
    for method, path in (("DELETE", ""), ("POST", "/retry"), ("POST", "/purge")):
        assert guarded.call(method, where + path, token=bob).status_code == 404
    assert guarded.get(f"/tasks/{made['id']}", token=bob).status_code == 404

    def listed(token: str, query: str = "") -> set[str]:
        items = (guarded.get(f"/api/v1/tasks?{query}", token=token).json or {})["items"]
        return {item["id"] for item in items}

    assert listed(alice) == listed(reader) == listed(alice, "user=alice") == {made["id"]}
    assert listed(admin) == {made["id"], theirs["id"]}
    assert listed(admin, "user=bob") == {theirs["id"]}
    assert guarded.get("/api/v1/tasks?user=bob", token=alice).status_code == 403
    assert guarded.get(where, token=reader).status_code == 200
    assert guarded.get(where, token=admin).status_code == 200


@pytest.mark.parametrize("kind", ["tasks", "batches"])
def test_anothers_and_nobodys_are_not_told_apart(guarded: Site, kind: str) -> None:
    document = DOCUMENT if kind == "tasks" else {"tasks": [DOCUMENT]}
    made = guarded.post(f"/api/v1/{kind}", json=document, token=guarded.token("a", Role.SUBMITTER))
    bob = guarded.token("bob", Role.SUBMITTER)
    anothers = guarded.get(f"/api/v1/{kind}/{(made.json or {})['id']}", token=bob)
    nobodys = guarded.get(f"/api/v1/{kind}/01ARZ3NDEKTSV4RRFFQ69G5FAV", token=bob)
    assert (anothers.status_code, anothers.json) == (404, nobodys.json)


def test_a_wait_does_not_show_others_tasks(guarded: Site) -> None:
    made = guarded.submit(guarded.token("alice", Role.SUBMITTER), **DOCUMENT)
    guarded.executor.finish(guarded.executor.take(), a_result())
    bob = guarded.token("bob", Role.SUBMITTER)
    assert guarded.get(f"{made['links']['self']}?wait=30", token=bob).status_code == 404


def test_a_reader_changes_nothing(guarded: Site) -> None:
    submitter = guarded.token("alice", Role.SUBMITTER)
    reader = guarded.token("alice", Role.READER)
    made = guarded.submit(submitter, **DOCUMENT)
    where = made["links"]["self"]
    calls: list[tuple[str, str, dict[str, Any]]] = [
        ("POST", "/api/v1/tasks", {"json": DOCUMENT}),
        ("GET", "/execute?code=1&wait=0", {}),
        ("DELETE", where, {}),
        ("POST", f"{where}/retry", {}),
        ("POST", f"{where}/purge", {}),
        ("POST", "/submit", {"data": {"language": "python", "source": "1"}}),
        ("POST", f"/tasks/{made['id']}/cancel", {}),
    ]
    for method, path, options in calls:
        assert guarded.call(method, path, token=reader, **options).status_code == 403, path
    assert (guarded.get("/api/v1/tasks", token=reader).json or {})["total"] == 1


MACHINES = re.compile(r"executor|judicator|replica|box1", re.IGNORECASE)


@pytest.mark.parametrize(("role", "course"), [(Role.TEACHER, ""), (Role.SUBMITTER, "algorithms")])
def test_teachers_and_students_read_no_word_of_the_machines(
    guarded: Site, role: Role, course: str
) -> None:
    token = guarded.token("ann", role, course)
    waiting, ended, failed = (guarded.submit(token, **DOCUMENT, name=n) for n in ("a", "b", "c"))
    jobs = {job.task.id: job for job in (guarded.executor.take() for _ in range(2))}
    guarded.executor.finish(jobs[TaskId(waiting["id"])], None)
    guarded.executor.finish(jobs[TaskId(ended["id"])], a_result())
    texts = [
        guarded.get(f"/tasks/{task['id']}{more}", token=token, headers=PAGE).text
        for task in (waiting, ended, failed)
        for more in ("", "/retry")
    ]
    texts += [
        guarded.get(f"/api/v1/tasks/{task['id']}/explain", token=token).text
        for task in (waiting, ended, failed)
    ]
    texts += [
        guarded.get(path, token=token, headers=PAGE).text
        for path in ("/submit", "/tasks", "/nothing", "/executors", "/judicators", "/pools")
    ]
    for text in texts:
        assert not MACHINES.search(text), text
        assert "Status 500" not in text
    for path in ("executors", "judicators", "pools", "credit"):
        assert guarded.get(f"/api/v1/{path}", token=token).status_code == 403
    assert guarded.get("/metrics", token=token).status_code == 403
    for path in ("tasks", f"tasks/{ended['id']}", "dead", "health", "languages"):
        answer = guarded.get(f"/api/v1/{path}", token=token)
        assert (answer.status_code, "box1" in answer.text) == (200, False), path
    assert (
        "box1" in guarded.get("/tasks", token=guarded.token("root", Role.ADMIN), headers=PAGE).text
    )


def test_only_an_administrator_steers_executors(guarded: Site) -> None:
    submitter, admin = guarded.token("a", Role.SUBMITTER), guarded.token("r", Role.ADMIN)
    guarded.submit(submitter, **DOCUMENT)
    guarded.executor.take()
    path = "/api/v1/executors/box1/drain"
    assert guarded.post(path, token=submitter).status_code == 403
    assert guarded.post("/executors/box1/drain", token=submitter).status_code == 403
    assert (guarded.post(path, token=admin).json or {})["state"] == "draining"


@pytest.mark.parametrize("role", [Role.SUBMITTER, Role.ADMIN])
def test_only_an_administrator_puts_tasks_before_those_of_others(guarded: Site, role: Role) -> None:
    token = guarded.token("ann", role)
    urgent, patient = DOCUMENT | {"priority": 1}, DOCUMENT | {"priority": -100}
    line = json.dumps(urgent).encode()
    calls: list[tuple[str, dict[str, Any], str]] = [
        ("tasks", {"json": urgent}, "priority"),
        ("batches", {"json": {"tasks": [DOCUMENT, urgent]}}, "tasks.1.priority"),
        ("batches", {"json": {"tasks": [DOCUMENT], "finish": urgent}}, "finish.priority"),
        ("batches", {"json": {"template": urgent}}, "template.priority"),
        ("batches", {"data": line, "content_type": "application/x-ndjson"}, "priority"),
    ]
    for path, options, field in calls:
        answer = guarded.post(f"/api/v1/{path}", token=token, **options)
        if role is Role.ADMIN:
            assert answer.status_code == 201, answer.text
        else:
            error = answer.json or {}
            assert (answer.status_code, error["code"]) == (422, "invalid")
            assert error["field"].endswith(field)
            assert "administrator" in answer.text
    assert guarded.submit(token, **patient)["priority"] == -100


def test_a_priority_that_an_administrator_gave_is_not_for_the_retries_of_others(
    guarded: Site,
) -> None:
    ann, admin = guarded.token("ann", Role.SUBMITTER), guarded.token("root", Role.ADMIN)
    where = guarded.submit(ann, **DOCUMENT)["links"]["self"]
    guarded.executor.finish(guarded.executor.take(), a_result())
    given = guarded.post(f"{where}/retry", json={"priority": 50}, token=admin).json or {}
    assert given["priority"] == 50
    guarded.executor.finish(guarded.executor.take(), a_result())
    again = f"{given['links']['self']}/retry"
    for edit in ({}, {"json": {"env": {"A": "1"}}}):
        made = guarded.post(again, token=ann, **edit)
        assert (made.status_code, (made.json or {})["priority"]) == (201, 0)
    assert guarded.post(again, json={"priority": 50}, token=ann).status_code == 422
    assert (guarded.post(again, token=admin).json or {})["priority"] == 50


def test_only_an_administrator_sees_the_credit_of_others(guarded: Site) -> None:
    for user in ("ann", "bob"):
        guarded.submit(guarded.token(user, Role.SUBMITTER), **DOCUMENT)
        job = guarded.executor.take()
        guarded.pass_time(2.5)
        guarded.executor.finish(job, a_result(execute=a_step_result(cpu_time=2.5)))
    guarded.judicator.housekeeping.step()

    def seen(user: str, role: Role) -> set[str]:
        answer = guarded.get("/api/v1/credit", token=guarded.token(user, role)).json or {}
        return {*answer["users"], *answer["owners"]}

    assert seen("root", Role.ADMIN) == {"ann", "bob"}
    assert seen("ann", Role.READER) == {"ann"}
    assert seen("bob", Role.SUBMITTER) == {"bob"}


def test_a_revoked_token_is_believed_for_two_seconds_at_most() -> None:
    clock = FakeClock()
    asked = 0
    token = Token(
        id=TokenId("t"),
        user=UserName("alice"),
        role=Role.READER,
        hash="h",
        created=0,
    )
    answer: Token | None = token

    def ask(hash_: str) -> Token | None:
        nonlocal asked
        asked += 1
        return answer

    cache = TokenCache(ask, clock)
    assert cache("h") == cache("h") == token
    assert asked == 1
    answer = None
    clock.advance(2.1)
    assert cache("h") is None


def test_of_many_requests_at_once_one_asks_about_the_token() -> None:
    begun, release = threading.Event(), threading.Event()
    asked = []
    token = Token(id=TokenId("t"), user=UserName("a"), role=Role.READER, hash="h", created=0)

    def ask(hash_: str) -> Token:
        asked.append(hash_)
        begun.set()
        assert release.wait(10)
        return token

    cache = TokenCache(ask, FakeClock())
    with ThreadPoolExecutor(20) as pool:
        answers = [pool.submit(cache, "h")]
        assert begun.wait(10)
        answers += [pool.submit(cache, "h") for _ in range(19)]
        release.set()
        assert [answer.result(10) for answer in answers] == [token] * 20
    assert asked == ["h"]


def test_what_keeps_a_judicator_from_answering_is_told_and_asked_again() -> None:
    answers: list[Token | Exception | None] = [Unavailable("Nobody is there."), None]

    def ask(_: str) -> Token | None:
        answer = answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    cache = TokenCache(ask, FakeClock())
    with pytest.raises(Unavailable):
        cache("h")
    assert cache("h") is None


def test_a_token_that_expires_meanwhile_is_refused_at_once() -> None:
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

FOREIGN: list[dict[str, str]] = [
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


@pytest.mark.parametrize("headers", FOREIGN, ids=str)
def test_what_a_foreign_page_sends_is_403_and_does_nothing(
    shared: Site, headers: dict[str, str]
) -> None:
    environ = {"HTTP_HOST": headers["Host"]} if "Host" in headers else {}
    sent = {k: v for k, v in headers.items() if k != "Host"}
    pages = [("GET", "/api/v1/health"), ("POST", "/submit"), ("GET", "/tasks"), ("GET", "/none")]
    for method, path in [*EVERY, *pages]:
        response = shared.call(method, path, headers=sent, environ_overrides=environ)
        assert response.status_code == 403, path
    assert (shared.get("/api/v1/tasks").json or {})["total"] == 0


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"Sec-Fetch-Site": "none"},
        {"Sec-Fetch-Site": "same-origin", "Origin": BASE},
        {"Origin": BASE},
        {"Referer": f"{BASE}/submit?a=b"},
        {"Referer": f"{BASE}?a"},
    ],
)
@pytest.mark.parametrize(
    "host", ["127.0.0.1:7000", "localhost:7000", "[::1]:7000", "127.8.8.8:7000"]
)
def test_what_this_site_sends_is_answered(shared: Site, host: str, headers: dict[str, str]) -> None:
    fitting = {k: v.replace("127.0.0.1:7000", host) for k, v in headers.items()}
    response = shared.call(
        "GET", "/api/v1/tasks", headers=fitting, environ_overrides={"HTTP_HOST": host}
    )
    assert response.status_code == 200


def test_beyond_loopback_tokens_are_needed_whatever_is_configured(guarded: Site) -> None:
    from accord.config import GatewaySettings
    from accord.gateway.http.auth import needs_tokens

    assert needs_tokens(GatewaySettings(host="0.0.0.0"))  # noqa: S104  # that is the point
    assert needs_tokens(GatewaySettings(host="gateway.example"))
    assert not needs_tokens(GatewaySettings(host="::1"))


# -- signing in ------------------------------------------------------------------------------


def _sign_in(site: Site, secret: str, **options: Any) -> Any:
    return site.post("/sign-in", data={"token": secret, "next": "/tasks"}, **options)


def test_a_browser_signs_in_with_a_cookie_that_scripts_cannot_read(guarded: Site) -> None:
    secret = guarded.token("alice", Role.SUBMITTER)
    response = guarded.get("/tasks")
    assert (response.status_code, response.headers["Location"]) == (303, "/sign-in?next=/tasks")
    filtered = guarded.get("/tasks?status=failed&text=a").headers["Location"]
    assert parse_qs(urlsplit(filtered).query)["next"] == ["/tasks?status=failed&text=a"]
    response = _sign_in(guarded, secret)
    assert (response.status_code, response.headers["Location"]) == (303, "/tasks")
    cookie = response.headers["Set-Cookie"]
    assert "HttpOnly" in cookie
    assert "SameSite=Strict" in cookie
    assert guarded.get("/tasks").status_code == 200
    assert guarded.post("/sign-out", headers={"Origin": BASE}).status_code == 303
    assert guarded.get("/tasks").status_code == 303


def test_a_wrong_token_does_not_sign_in(guarded: Site) -> None:
    response = _sign_in(guarded, "wrong")
    assert response.status_code == 401
    assert "Set-Cookie" not in response.headers


def test_a_stranger_sends_no_more_than_a_token(guarded: Site) -> None:
    kind = "application/x-www-form-urlencoded"
    response = guarded.post("/sign-in", data=b"token=" + b"%41" * 30_000, content_type=kind)
    assert response.status_code == 413
    assert "At most 65536 bytes are allowed." in response.text


def test_the_cookie_is_of_no_use_to_other_sites(guarded: Site) -> None:
    _sign_in(guarded, guarded.token("alice", Role.SUBMITTER))
    foreign = {"Sec-Fetch-Site": "cross-site", "Origin": "https://evil.example"}
    fields = {"language": "python", "source": "1"}
    assert guarded.post("/submit", data=fields, headers=foreign).status_code == 403
    assert guarded.get("/execute?code=1&wait=0", headers=foreign).status_code == 403
    assert guarded.post("/sign-in", data={"token": "x"}, headers=foreign).status_code == 403
    assert guarded.post("/submit", data=fields, headers={"Origin": BASE}).status_code == 303


OTHER_PORT = "http://127.0.0.1:8081"
NEIGHBOURS: list[dict[str, str]] = [
    {},
    {"Referer": f"{OTHER_PORT}/~mallory"},
    {"Origin": OTHER_PORT},
    {"Origin": "null"},
    {"Origin": BASE, "Referer": f"{OTHER_PORT}/~mallory"},
    {"Sec-Fetch-Site": "same-site"},
]


@pytest.mark.parametrize("headers", NEIGHBOURS, ids=str)
def test_a_page_on_another_port_changes_nothing_by_the_cookie(
    guarded: Site, headers: dict[str, str]
) -> None:
    """Browsers send it the cookie, since ports do not count for SameSite."""
    secret = guarded.token("alice", Role.SUBMITTER)
    _sign_in(guarded, secret)
    fields = {"language": "python", "source": "1"}
    calls: list[tuple[str, str, dict[str, Any]]] = [
        ("GET", "/execute?code=1&wait=0", {}),
        ("POST", "/execute?wait=0", {"data": {"code": "1"}}),
        ("POST", "/submit", {"data": fields}),
        ("POST", "/api/v1/tasks", {"json": DOCUMENT}),
        ("POST", "/sign-out", {}),
    ]
    for method, path, options in calls:
        assert guarded.call(method, path, headers=headers, **options).status_code == 403, path
    assert (guarded.get("/api/v1/tasks", token=secret).json or {})["total"] == 0


@pytest.mark.parametrize(
    "headers",
    [{"Origin": BASE}, {"Referer": f"{BASE}/submit"}, {"Sec-Fetch-Site": "same-origin"}],
    ids=str,
)
def test_the_sites_own_forms_work_with_the_cookie(guarded: Site, headers: dict[str, str]) -> None:
    _sign_in(guarded, guarded.token("alice", Role.SUBMITTER))
    fields = {"language": "python", "source": "1"}
    assert guarded.post("/submit", data=fields, headers=headers).status_code == 303
    code = {"code": "1"}
    assert guarded.post("/execute?wait=0", data=code, headers=headers).status_code == 202
    linked = guarded.get("/tasks", headers={"Referer": f"{OTHER_PORT}/wiki"})
    assert linked.status_code == 200


def test_a_program_runs_code_by_get_with_its_token(guarded: Site) -> None:
    secret = guarded.token("alice", Role.SUBMITTER)
    path = "/execute?code=1&wait=0"
    assert guarded.get(path, token=secret).status_code == 202
    _sign_in(guarded, secret)  # its cookie changes nothing of that
    assert guarded.get(path, token=secret).status_code == 202
    assert guarded.get(path).status_code == 403


def test_signing_in_leads_nowhere_else(guarded: Site) -> None:
    secret = guarded.token("alice", Role.SUBMITTER)
    for target in ("//evil.example", "https://evil.example", "/\\evil.example", "/a\r\nb"):
        fields = {"token": secret, "next": target}
        response = guarded.post("/sign-in", data=fields, headers={"Origin": BASE})
        assert response.headers["Location"] == "/"


# -- headers ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "path", ["/submit", "/tasks", "/nothing", "/api/v1/health", "/api/swagger"]
)
def test_every_answer_carries_the_security_headers(shared: Site, path: str) -> None:
    headers = shared.get(path, headers={"Accept": "text/html"}).headers
    policy = headers["Content-Security-Policy"]
    assert "script-src 'self';" in policy
    assert "frame-ancestors 'none'" in policy
    assert ("'unsafe-inline'" in policy) == (path == "/api/swagger")
    assert headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Referrer-Policy"] == "same-origin"
    assert "Access-Control-Allow-Origin" not in headers


def test_the_token_reaches_no_log(guarded: Site, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG")
    secret = guarded.token("alice", Role.SUBMITTER)
    _sign_in(guarded, secret)
    guarded.get("/tasks", token=secret)
    hashed = hashlib.sha256(secret.encode()).hexdigest()
    logged = "".join(str(vars(record)) for record in caplog.records)
    assert "alice" in logged
    assert secret not in logged
    assert hashed not in logged


def test_pages_of_named_sites_use_the_api_with_a_token(tmp_path: Path) -> None:
    ours, other = "https://editor.example.org", "https://elsewhere.example.org"
    with a_site(tmp_path, tokens=True, origins=(ours,)) as site:
        asked = site.call("OPTIONS", "/api/v1/tasks", headers={"Origin": ours})
        assert asked.status_code == 200
        assert asked.headers["Access-Control-Allow-Origin"] == ours
        for header in ("Authorization", "X-Auth-Token", "Mcp-Method"):
            assert header in asked.headers["Access-Control-Allow-Headers"]
        token = site.token("ann", Role.SUBMITTER)
        document = {"execute": {"command": "true"}}
        made = site.post("/api/v1/tasks", json=document, token=token, headers={"Origin": ours})
        assert made.status_code == 201
        assert made.headers["Access-Control-Allow-Origin"] == ours
        assert "Access-Control-Allow-Credentials" not in made.headers
        read = site.get("/api/v1/tasks", token=token, headers={"Origin": other})
        assert "Access-Control-Allow-Origin" not in read.headers
        site.client.set_cookie(COOKIE, token)
        assert (
            site.post("/api/v1/tasks", json=document, headers={"Origin": ours}).status_code == 403
        )
