"""Compatible APIs run each request once, and never blame a program for a server failure."""

from __future__ import annotations

import base64
import hashlib
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest
from werkzeug.test import EnvironBuilder, run_wsgi_app

from accord.apps.compat import cli, common, mcp
from accord.apps.compat.scalebox import suites
from accord.client import Unauthenticated
from accord.config import COMPAT_APIS
from accord.core.model.result import CaseResult, ErrorClass, Failure, Verdict
from accord.core.model.user import Role
from accord.gateway.http.slow_clients import IS_DISCONNECTED_KEY
from accord.ports.reports import AssignedReplica
from accord.tls.credentials import PROXY_KEY_PREFIX
from tests.support.builders import make_result, make_step_result
from tests.support.site import Site, open_site
from tests.support.waiting import poll_until
from tests.unit.apps.problems.catalog.test_api import (
    assign,
    finish_with_points,
    submit,
)
from tests.unit.gateway.api.test_execute import call_with_executor

FAULT = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no box")
CODE = {"code": "print(6*7)", "language": "python"}


@pytest.fixture
def opened(tmp_path: Path) -> Iterator[Site]:
    """A gateway with all compatible APIs enabled and tokens required."""
    with open_site(tmp_path, tokens=True, compat_apis=COMPAT_APIS) as site:
        yield site


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """The options for a request whose client disconnects while it waits."""
    monkeypatch.setattr(common, "DISCONNECT_CHECK_SECONDS", 0.01)
    monkeypatch.setattr("accord.gateway.api.tasks.DISCONNECT_CHECK_SECONDS", 0.01)
    return {"environ_overrides": {IS_DISCONNECTED_KEY: lambda: True}}


@pytest.mark.parametrize(
    "path", ["/run_code", "/common_evaluate", "/api/v2/execute", "/extra/submissions", "/mcp"]
)
def test_disabled_api_says_how_to_enable_it(shared_site: Site, path: str) -> None:
    response = shared_site.post(path, json=CODE)
    assert response.status_code == 404
    assert "accord up --compat" in response.text


@pytest.mark.parametrize("path", ["/submissions", "/run_code", "/api/v2/execute", "/mcp"])
def test_cors_preflight_needs_no_token(opened: Site, path: str) -> None:
    assert opened.call("OPTIONS", path).status_code == 200
    assert opened.post(path, json=CODE).status_code == 401


def list_evictable(site: Site) -> list[str]:
    site.app.extensions["accord"].deliveries.flush()
    return [pair.name for pair in site.store.scan_prefix("evictable/")]


@pytest.mark.parametrize(
    ("path", "key", "is_evictable"),
    [
        ("/run_code", None, True),
        ("/run_code", PROXY_KEY_PREFIX + "1", True),
        ("/run_code", "the client's own", False),
        ("/submissions?wait=true", None, False),
    ],
)
def test_a_task_is_evictable_if_its_client_cannot_ask_for_it_again(opened, path, key, is_evictable):
    token = opened.token("ann", Role.SUBMITTER)
    body = CODE if path == "/run_code" else {"source_code": "1", "language_id": 71}
    headers = {"Idempotency-Key": key} if key else {}
    response, _ = call_with_executor(
        opened, lambda: opened.post(path, json=body, token=token, headers=headers), make_result()
    )
    assert response.status_code < 300
    assert bool(list_evictable(opened)) == is_evictable


def test_a_task_whose_response_was_cut_off_is_not_evictable(opened: Site) -> None:
    headers = {"Authorization": f"Bearer {opened.token('ann', Role.SUBMITTER)}"}
    environ = EnvironBuilder(
        "/run_code", method="POST", json=CODE, headers=headers.items()
    ).get_environ()

    def fail_to_write() -> Any:
        body, status, _ = run_wsgi_app(opened.app, environ)
        next(iter(body))
        cast(Any, body).close()
        return status

    assert call_with_executor(opened, fail_to_write, make_result())[0] == cast(Any, "200 OK")
    assert list_evictable(opened) == []


def test_identical_request_runs_again(opened: Site) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    for output in ("1", "2"):
        response, _ = call_with_executor(
            opened,
            lambda: opened.post("/run_code", json=CODE, token=token),
            make_result(output.encode()),
        )
        assert (response.json or {})["run_result"]["stdout"] == output


def test_retry_with_the_same_key_joins_the_task(opened: Site, impatient: dict[str, Any]) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    for key in "aab":
        opened.post(
            "/run_code", json=CODE, token=token, headers={"Idempotency-Key": key}, **impatient
        )
    assert len((opened.get("/api/v1/tasks", token=token).json or {})["items"]) == 2


def test_every_synchronous_api_cancels_the_task_of_a_client_that_left(
    opened: Site, impatient: dict[str, Any]
) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    opened.executor.register()
    tests = {"type": "stdin_stdout", "input": ["1"], "output": ["1"]}
    config = {"language": "python", "provided_data": {"test_cases": tests}}
    call = {"name": "run_code", "arguments": CODE}
    bodies = {
        "/run_code": CODE,
        "/common_evaluate_batch": {"completion": "```python\n1\n```", "config": config},
        "/api/v2/execute": {"language": "python", "version": "*", "files": [{"content": "1"}]},
        "/submissions?wait=true": {"language_id": 71, "source_code": "1"},
        "/mcp": {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": call},
        "/execute?code=1": None,
        "/api/v1/tasks?wait=30": {"language": "python", "source": "1"},
    }
    for path, body in bodies.items():
        opened.post(path, json=body, token=token, **impatient)
    tasks = opened.get("/api/v1/tasks", token=token).get_json()["items"]
    assert [task["status"] for task in tasks] == len(bodies) * ["cancelled"]


@pytest.mark.parametrize(("key", "status"), [("own", "pending"), (PROXY_KEY_PREFIX, "cancelled")])
def test_abandoned_task_continues_only_if_a_retry_may_join_it(
    opened: Site, impatient: dict[str, Any], key: str, status: str
) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    opened.post("/run_code", json=CODE, token=token, headers={"Idempotency-Key": key}, **impatient)
    assert opened.get("/api/v1/tasks/last", token=token).get_json()["status"] == status


@pytest.mark.parametrize(("user", "status"), [("ann", "cancelled"), ("bob", "pending")])
def test_task_is_cancelled_if_its_attached_owner_disconnects(
    opened: Site, impatient: dict[str, Any], user: str, status: str
) -> None:
    tokens = {name: opened.token(name, Role.SUBMITTER) for name in ("ann", "bob")}
    task = {"language": "python", "source": "pass"}
    headers = {"Idempotency-Key": "own"}
    path = opened.post("/api/v1/tasks", json=task, token=tokens["ann"], headers=headers).location
    opened.post(f"{path}/attach?wait=30", token=tokens[user], **impatient)
    assert opened.get(path, token=tokens["ann"]).get_json()["status"] == status


def test_mcp_notification_cancels_only_the_request_of_its_own_session(
    opened: Site, impatient: dict[str, Any]
) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    call = {"id": 1, "method": "tools/call", "params": {"name": "run_code", "arguments": CODE}}
    sessions = []
    for key in "ab":  # with a key, the task outlives its request
        response = opened.post("/mcp", json={"id": 0, "method": "initialize"}, token=token)
        headers = {"Mcp-Session-Id": response.headers["Mcp-Session-Id"], "Idempotency-Key": key}
        opened.post("/mcp", json=call, token=token, headers=headers, **impatient)
        sessions.append(headers)
    notification = {"method": "notifications/cancelled", "params": {"requestId": 1}}
    opened.post("/mcp", json=notification, token=token, headers=sessions[0])
    tasks = opened.get("/api/v1/tasks", token=token).get_json()["items"]
    assert [task["status"] for task in tasks] == ["pending", "cancelled"]


def test_language_that_no_executor_has_is_rejected(opened: Site) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    opened.executor.register()
    body = opened.post("/run_code", json={**CODE, "language": "ruby"}, token=token).get_json()
    assert "accord language install ruby" in body["detail"][0]["msg"]


def test_missing_language_gives_no_reward_even_if_the_request_is_repeated(opened: Site) -> None:
    opened.executor.register()
    tests = {"type": "stdin_stdout", "input": ["1"], "output": ["1"]}
    config = {"language": "ruby", "provided_data": {"test_cases": tests}}
    options = {
        "json": {"completion": "```ruby\nputs 1\n```", "config": config},
        "token": opened.token("ann", Role.SUBMITTER),
        "headers": {"Idempotency-Key": "a"},
    }
    response = opened.post("/common_evaluate_batch", **options)
    assert response.status_code == 422
    assert "accord language install ruby" in response.text
    assert opened.post("/common_evaluate_batch", **options).status_code == 409


def test_missing_language_is_an_mcp_tool_error(opened: Site) -> None:
    opened.executor.register()
    params = {"name": "run_code", "arguments": {**CODE, "language": "ruby"}}
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}
    response = opened.post("/mcp", json=call, token=opened.token("ann", Role.SUBMITTER))
    assert response.get_json()["result"]["isError"]
    assert "accord language install ruby" in response.text


def test_missing_test_framework_is_not_the_programs_fault(opened: Site) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    step = make_step_result(stderr=b"pytest is not installed", exit_code=127)
    response, _ = call_with_executor(
        opened,
        lambda: opened.post("/run_code", json={**CODE, "language": "pytest"}, token=token),
        make_result(verdict=Verdict.COMPILE_ERROR, compile=step, execute=None),
    )
    assert (response.json or {})["status"] == "SandboxError"


def test_api_runs_programs_in_its_environment(tmp_path: Path) -> None:
    settings: dict[str, Any] = {
        "compat_apis": COMPAT_APIS,
        "compat_environments": ("sandboxfusion=bench",),
    }
    with open_site(tmp_path, **settings) as site:
        assert "accord env create" in site.post("/run_code", json=CODE).text
        digest = hashlib.sha256(b"tar").hexdigest()
        site.call("PUT", f"/api/v1/blobs/{digest}", data=b"tar")
        site.call("PUT", "/api/v1/environments/bench", json={"sha256": digest})
        _, job = call_with_executor(site, lambda: site.post("/run_code", json=CODE), make_result())
    assert job.task.spec.environment
    assert job.task.spec.environment.name == "bench"


def test_internal_failure_is_retried_and_reported(
    opened: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(common, "_MIN_FAILURES_TO_REPORT", 1)  # more would quarantine the executor
    token = opened.token("ann", Role.SUBMITTER)

    def run() -> None:
        while len(failed) < 4:  # the last one fails the task
            failed.append(opened.executor.take())
            opened.executor.finish(failed[-1], FAULT)
            opened.pass_time(4)  # the longest of the three retry delays
        opened.executor.finish(opened.executor.take(), make_result(b"42\n"))

    failed: list[AssignedReplica] = []
    runner = threading.Thread(target=run)
    runner.start()
    response = opened.post("/run_code", json=CODE, token=token)
    runner.join(30)
    assert (response.json or {})["status"] == "Success"
    opened.app.extensions["accord"].deliveries.flush()
    poll_until(lambda: opened.store.get_value("holds/requests_held/ann"))


@pytest.mark.parametrize(
    "headers",
    [
        {"Authorization": f"Basic {base64.b64encode(b'me:secret-of-ann-submitter').decode()}"},
        {"Authorization": "secret-of-ann-submitter"},
        {"X-Auth-Token": "secret-of-ann-submitter"},
    ],
)
def test_clients_may_send_the_token_in_their_own_way(opened: Site, headers: dict[str, str]) -> None:
    assert opened.post("/run_code", json={}).status_code == 401
    opened.token("ann", Role.SUBMITTER)
    assert opened.post("/run_code", json={}, headers=headers).status_code == 422


def test_oversized_output_is_413(opened: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(common, "_MAX_RESPONSE_OUTPUT_BYTES", 9)
    token = opened.token("ann", Role.SUBMITTER)
    response, _ = call_with_executor(
        opened, lambda: opened.post("/run_code", json=CODE, token=token), make_result(b"0123456789")
    )
    assert response.status_code == 413


def test_infinite_limit_is_clamped_to_the_maximum(opened: Site, impatient: dict[str, Any]) -> None:
    """Clients would retry a gateway error forever."""
    token = opened.token("ann", Role.SUBMITTER)
    body = '{"code": "1", "language": "python", "memory_limit_MB": 1e999, "run_timeout": 1e999}'
    assert opened.post("/run_code", data=body, token=token, **impatient).status_code == 504


@pytest.mark.parametrize("line", ["a" * 20_000, "'"])
def test_overlong_or_malformed_command_line_is_rejected(opened: Site, line: str) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    program = {"language_id": 71, "source_code": "1", "command_line_arguments": line}
    response = opened.post("/submissions", json=program, token=token)
    assert response.status_code == 422
    assert list(response.json or {}) == ["command_line_arguments"]


def test_anonymous_clients_get_401(opened: Site) -> None:
    for path in ("/about", "/config_info", "/submissions/batch", "/api/v2/runtimes"):
        assert opened.get(path).status_code == 401


def test_repeated_compiler_output_is_truncated(
    opened: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(suites, "_MAX_REPORTED_BYTES", 50)
    compile_step = make_step_result(stderr=b"error" * 1000, exit_code=1)
    result = make_result(
        verdict=Verdict.COMPILE_ERROR, compile=compile_step, execute=None, points=0
    )
    tests = {"type": "stdin_stdout", "input": ["1"] * 10, "output": ["1"] * 10}
    config = {
        "language": "cpp",
        "provided_data": {"test_cases": tests},
        "extra": {"run_all_cases": True},
    }
    body = {"completion": "x", "config": config}
    token = opened.token("ann", Role.SUBMITTER)
    response, _ = call_with_executor(
        opened, lambda: opened.post("/common_evaluate_batch", json=body, token=token), result
    )
    results, shortened = (response.json or {})["tests"], "...".join(["error" * 100] * 2)
    assert [item["exec_info"]["compile_result"]["stderr"] for item in results] == [shortened] * 10


def test_compatible_api_cannot_delete_an_attempt_at_a_problem(opened: Site) -> None:
    assign(opened, opened.token("tina", Role.TEACHER), max_attempts=1)
    token = opened.token("sam", Role.SUBMITTER)
    task = submit(opened, token)["id"]
    finish_with_points(opened, 40, Verdict.WRONG_ANSWER)
    assert opened.call("DELETE", f"/submissions/{task}", token=token).status_code == 403
    assert opened.get(f"/api/v1/tasks/{task}", token=token).status_code == 200


def test_other_content_types_do_not_bypass_the_document_size_limit(opened: Site) -> None:
    sent = {
        "data": '{"method": "ping"}' + " " * 70_000,
        "token": opened.token("ann", Role.SUBMITTER),
    }
    kinds = ("text/plain", "application/x-ndjson", "multipart/form-data")
    assert [opened.post("/mcp", content_type=k, **sent).status_code for k in kinds] == [
        202,
        415,
        415,
    ]


def test_long_lists_are_refused_before_each_item_takes_time(opened: Site) -> None:
    token, wrong = opened.token("ann", Role.SUBMITTER), [1] * 300
    error = opened.post("/run_code", json={**CODE, "fetch_files": wrong}, token=token).json or {}
    assert [item["loc"] for item in error["detail"]] == [["body", "fetch_files"]]
    error = opened.post("/api/v2/execute", json={**CODE, "files": wrong}, token=token).json or {}
    assert "at most 256" in error["message"]


@pytest.mark.parametrize(
    "tests",
    [
        {"type": "assert", "input": ["assert False"], "output": [None]},
        {"type": "stdin_stdout", "input": ["1", "2"], "output": ["1"]},
        {"type": "stdin_stdout", "input": [], "output": []},
        {"type": "function_call", "input": [[1]], "output": [[1]]},
    ],
)
def test_unsupported_or_incomplete_test_cases_are_rejected(opened: Site, tests: object) -> None:
    config = {"language": "python", "provided_data": {"test_cases": tests}}
    token = opened.token("ann", Role.SUBMITTER)
    body = {"completion": "1", "config": config}
    assert opened.post("/common_evaluate_batch", json=body, token=token).status_code == 422


@pytest.mark.parametrize(
    ("data", "location"),
    [
        ({"test_cases": [{"input": "", "output": ""}, {"input": ""}]}, ["test_cases", 1, "output"]),
        ({"test_cases": [{"input": None, "output": ""}]}, ["test_cases", 0, "input"]),
        ({"test_cases": {"type": "assert", "test": 1}}, ["test_cases", "test"]),
        ({"test_cases": {"fn_name": 1, "input": [1], "output": [1]}}, ["test_cases", "fn_name"]),
        ({"test": [{"output": ""}]}, ["test", 0, "input"]),
    ],
)
def test_an_invalid_test_is_located_as_by_fastapi(
    opened: Site, data: object, location: list[object]
) -> None:
    body = {"completion": "1", "config": {"language": "python", "provided_data": data}}
    response = opened.post("/common_evaluate", json=body, token=opened.token("ann", Role.SUBMITTER))
    assert response.status_code == 422
    (problem,) = (response.json or {})["detail"]
    assert problem["loc"] == ["body", "config", "provided_data", *location]


@pytest.mark.parametrize("path", ["/submit", "/get_prompts", "/run_jupyter"])
def test_dataset_requests_get_advice_as_json(opened: Site, path: str) -> None:
    body = {"dataset": "mbpp", "id": 1, "completion": "", "config": {}}
    assert opened.post(path, json=body).status_code == (401 if path == "/submit" else 422)
    response = opened.post(path, json=body, token=opened.token("ann", Role.SUBMITTER))
    assert response.status_code == 422
    assert "/run_code" in (response.json or {})["detail"]


def test_mcp_command_says_where_to_put_the_token() -> None:
    error = Unauthenticated("A token is needed.")
    assert "ACCORD_TOKEN" in cli._error_response(1, error)


@pytest.mark.parametrize(
    ("requested", "used"),
    [("*", "3.11.2"), ("3.10.0", "3.11.2"), ("3.13.9", "3.13.0"), (">=3", "3.11.2")],
)
def test_piston_runs_the_closest_version_and_reports_it(
    opened: Site, requested: str, used: str
) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    opened.executor.languages["python@new"] = "Python 3.13.0"
    opened.submit(token)
    opened.executor.finish(opened.executor.take(), make_result())
    body = {"language": "py3", "version": requested, "files": [{"content": "1"}]}
    response, job = call_with_executor(
        opened, lambda: opened.post("/api/v2/execute", json=body, token=token), make_result()
    )
    assert (response.json or {})["version"] == job.task.spec.requires.language_version == used


def test_judge0_reports_errors_for_each_item_of_a_batch(opened: Site) -> None:
    token, good = opened.token("ann", Role.SUBMITTER), {"language_id": 92, "source_code": "1"}
    items = [
        {"language_id": 9999},
        good,
        {**good, "enable_network": True, "cpu_time_limit": 1e9},
    ]
    response = opened.post("/submissions/batch", json={"submissions": items}, token=token)
    unknown, accepted, excessive = response.get_json()
    assert unknown == {
        "language_id": ["language with id 9999 doesn't exist"],
        "source_code": ["can't be blank"],
    }
    assert excessive.keys() == {"enable_network", "cpu_time_limit"}
    path = f"/submissions/batch?tokens=nothing,{accepted['token']}&fields="
    found = opened.get(f"{path}language_id,source_code,status_id", token=token).get_json()
    assert found["submissions"] == [None, {**good, "status_id": 1}]
    assert opened.get(f"{path}color", token=token).json == {"error": "invalid fields: [color]"}


def test_judge0_rejects_a_missing_language_and_ends_what_it_has_accepted(opened: Site) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    body = {"language_id": 73, "source_code": "1"}
    accepted = opened.post("/submissions", json=body, token=token).get_json()["token"]
    opened.executor.register()
    response = opened.post("/submissions", json=body, token=token)
    assert response.status_code == 422
    assert "No executor has language rust" in response.get_json()["language_id"][0]
    submission = opened.get(f"/submissions/{accepted}", token=token).get_json()
    assert submission["status"]["description"] == "Internal Error"
    assert "No executor has language rust" in submission["message"]
    tasks = opened.get("/api/v1/tasks", token=token).get_json()["items"]
    assert {task["status"] for task in tasks} == {"cancelled"}


def test_judge0_keeps_every_byte_in_base64(opened: Site) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    path = "/submissions/?wait=true&base64_encoded=true"  # with the slash of its manual
    body = {"language_id": 71, "source_code": "MQ=="}
    assert opened.post(path, json=body | {"memory_limit": "x"}, token=token).status_code == 422
    response, _ = call_with_executor(
        opened, lambda: opened.post(path, json=body, token=token), make_result(b"\xff")
    )
    assert (response.json or {})["stdout"] == "/w=="


@pytest.mark.parametrize(
    ("verdict", "limit", "text"),
    [
        (Verdict.TIME_LIMIT, "cpu", "exceeded the cpu limit"),
        (Verdict.RUNTIME_ERROR, None, "killed by signal 9"),
    ],
)
def test_mcp_text_says_why_a_program_was_killed(
    opened: Site, verdict: Verdict, limit: str | None, text: str
) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    message = {"id": 1, "method": "tools/call", "params": {"name": "run_code", "arguments": CODE}}
    step = make_step_result(exit_code=None, signal=9, limit=limit)
    response, _ = call_with_executor(
        opened,
        lambda: opened.post("/mcp", json=message, token=token),
        make_result(verdict=verdict, execute=step),
    )
    assert text in (response.json or {})["result"]["content"][0]["text"]


def test_mcp_tasks_report_their_status(opened: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mcp, "_TASK_CLIENT_WAIT_SECONDS", 0.0)
    token = opened.token("ann", Role.SUBMITTER)
    capabilities: object = {"extensions": {"io.modelcontextprotocol/tasks": {}}}

    def ask(method: str, **params: object) -> Any:
        params["_meta"] = {"io.modelcontextprotocol/clientCapabilities": capabilities}
        message = {"id": 1, "method": method, "params": params}
        reply = opened.post("/mcp", json=message, token=token).json or {}
        return reply.get("error") or reply["result"]

    first, second = (ask("tools/call", name="run_code", arguments=CODE) for _ in range(2))
    assert (first["status"], first["ttlMs"]) == ("working", None)
    ask("tasks/cancel", taskId=first["taskId"])
    assert ask("tasks/get", taskId=first["taskId"])["status"] == "cancelled"
    opened.executor.finish(
        opened.executor.take(), Failure(error_class=ErrorClass.BAD_INPUT, message="no")
    )
    assert ask("tasks/get", taskId=second["taskId"])["result"]["isError"]
    assert ask("tasks/cancel", taskId="none")["code"] == -32602
    for wrong in ({"tests": 3}, {"tests": [{}], "files": ["a"]}):
        assert ask("tools/call", name="judge", arguments={**CODE, **wrong})["isError"]


REQUEST_BY_PATH = {
    "/run_code": CODE,
    "/common_evaluate_batch": {
        "completion": "```python\nprint(1)\n```",
        "config": {
            "language": "python",
            "provided_data": {"test_cases": {"input": ["1"], "output": ["1"]}},
        },
    },
    "/api/v2/execute": {"language": "python", "version": "*", "files": [{"content": "1"}]},
    "/submissions?wait=true": {"source_code": "1", "language_id": 71},
    "/mcp": {"id": 1, "method": "tools/call", "params": {"name": "run_code", "arguments": CODE}},
}


@pytest.mark.parametrize("level", ["landlock", "bwrap+poll"])
@pytest.mark.parametrize("path", REQUEST_BY_PATH)
def test_every_api_names_the_sandbox_and_says_if_it_may_be_the_cause(opened, path, level):
    token = opened.token("ann", Role.SUBMITTER)
    opened.executor.register()
    has_cases = path == "/common_evaluate_batch"
    result = make_result(
        verdict=Verdict.RUNTIME_ERROR,
        execute=make_step_result(exit_code=1, stderr=b"/tmp/x: Permission denied"),
        cases=[CaseResult(verdict=Verdict.RUNTIME_ERROR)] if has_cases else [],
        points=0 if has_cases else None,
        isolation=level,
    )
    response, job = call_with_executor(
        opened, lambda: opened.post(path, json=REQUEST_BY_PATH[path], token=token), result
    )
    assert response.headers["X-Accord-Isolation"] == level
    views = ("/tasks/{}", "/api/v1/tasks/{}", "/api/v1/tasks/{}/explain")
    for shown in (response, *(opened.get(view.format(job.task.id), token=token) for view in views)):
        assert ("Landlock forbids" in shown.text) == (level == "landlock")
