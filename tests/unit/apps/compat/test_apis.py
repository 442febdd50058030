"""Doors make one task of the same content, and never blame a program for the platform."""

from __future__ import annotations

import base64
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from accord.apps.compat import common, mcp, sandboxfusion
from accord.config import DOORS
from accord.core.model.result import ErrorClass, Failure, Verdict
from accord.core.model.user import Role
from accord.ports.reports import Assignment
from tests.support.builders import a_result, a_step_result
from tests.support.site import Site, a_site
from tests.unit.apps.problems.test_api import judge, put, submit
from tests.unit.gateway.api.test_execute import running

FAULT = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no box")
CODE = {"code": "print(6*7)", "language": "python"}


@pytest.fixture
def opened(tmp_path: Path) -> Iterator[Site]:
    """A gateway with its doors open, which wants tokens."""
    with a_site(tmp_path, tokens=True, doors=DOORS) as found:
        yield found


def test_they_are_closed_where_the_setting_does_not_open_them(shared: Site) -> None:
    assert shared.post("/run_code", json=CODE).status_code == 404


def test_a_repeat_gets_the_result_by_its_content(opened: Site) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    first, _ = running(
        opened, lambda: opened.post("/run_code", json=CODE, token=token), a_result(b"42\n")
    )
    again = opened.post("/run_code", json=CODE, token=token)
    assert first.json == again.json
    assert (again.json or {})["run_result"]["stdout"] == "42\n"


def test_a_program_that_is_not_done_in_time_is_answered_with_504(
    opened: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sandboxfusion, "patience", lambda _: 0.01)
    token = opened.token("ann", Role.SUBMITTER)
    for _ in range(2):
        assert opened.post("/run_code", json=CODE, token=token).status_code == 504
    tasks = (opened.get("/api/v1/tasks", token=token).json or {})["items"]
    assert [task["status"] for task in tasks] == ["pending"]


def test_what_failed_by_the_platform_is_run_again(opened: Site) -> None:
    token = opened.token("ann", Role.SUBMITTER)

    def run() -> None:
        while len(failed) < 3:
            failed.append(opened.executor.take())
            opened.executor.finish(failed[-1], FAULT)
        opened.executor.finish(opened.executor.take(), a_result(b"42\n"))

    failed: list[Assignment] = []
    runner = threading.Thread(target=run)
    runner.start()
    response = opened.post("/run_code", json=CODE, token=token)
    runner.join(30)
    assert (response.json or {})["status"] == "Success"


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


def test_a_request_gets_no_more_than_fits_into_memory(
    opened: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(common, "_LARGEST", 9)
    token = opened.token("ann", Role.SUBMITTER)
    response, _ = running(
        opened, lambda: opened.post("/run_code", json=CODE, token=token), a_result(b"0123456789")
    )
    assert response.status_code == 413


def test_a_number_beyond_all_bounds_is_the_highest_limit(
    opened: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error of the gateway would be asked for again and again."""
    monkeypatch.setattr(sandboxfusion, "patience", lambda _: 0.01)
    token = opened.token("ann", Role.SUBMITTER)
    body = '{"code": "1", "language": "python", "memory_limit_MB": 1e999, "run_timeout": 1e999}'
    assert opened.post("/run_code", data=body, token=token).status_code == 504


@pytest.mark.parametrize("line", ["a" * 20_000, "'"])
def test_a_line_that_takes_long_to_read_is_refused(opened: Site, line: str) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    program = {"language_id": 71, "source_code": "1", "command_line_arguments": line}
    response = opened.post("/submissions", json=program, token=token)
    assert response.status_code == 422
    assert (response.json or {})["field"] == "command_line_arguments"


def test_strangers_learn_nothing(opened: Site) -> None:
    for path in ("/languages", "/config_info", "/api/v2/runtimes"):
        assert opened.get(path).status_code == 401


def test_what_a_compiler_says_is_not_repeated_without_end(
    opened: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sandboxfusion, "_REPEATED", 50)
    said = a_step_result(stderr=b"error" * 100, exit_code=1)
    end = a_result(verdict=Verdict.COMPILE_ERROR, compile=said, execute=None)
    tests = {"type": "stdin_stdout", "input": ["1"] * 10, "output": ["1"] * 10}
    config = {"language": "cpp", "provided_data": {"test_cases": tests}}
    asked = {"completion": "x", "config": config}
    token = opened.token("ann", Role.SUBMITTER)
    response, _ = running(
        opened, lambda: opened.post("/common_evaluate_batch", json=asked, token=token), end
    )
    found = (response.json or {})["tests"]
    assert [one["exec_info"]["compile_result"]["stderr"] for one in found] == ["error"] * 10


def test_nobody_gets_an_attempt_at_a_problem_back_by_a_door(opened: Site) -> None:
    put(opened, opened.token("tina", Role.TEACHER), attempts=1)
    token = opened.token("sam", Role.SUBMITTER)
    task = submit(opened, token)["id"]
    judge(opened, 40, Verdict.WRONG_ANSWER)
    assert opened.call("DELETE", f"/submissions/{task}", token=token).status_code == 403
    assert opened.get(f"/api/v1/tasks/{task}", token=token).status_code == 200


def test_no_other_type_of_body_lifts_the_bound_of_a_document(opened: Site) -> None:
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
    for path, fields in (
        ("/api/v2/execute", {"version": "1." * 300, "files": wrong, "args": wrong}),
        ("/run_code", {"fetch_files": wrong}),
    ):
        refusal = opened.post(path, json={**CODE, **fields}, token=token).json or {}
        assert len(refusal["errors"]) == len(fields)


@pytest.mark.parametrize(
    "tests",
    [
        {"type": "assert", "input": ["assert False"], "output": [None]},
        {"type": "stdin_stdout", "input": ["1", "2"], "output": ["1"]},
    ],
)
def test_no_program_is_accepted_by_tests_that_are_left_out(opened: Site, tests: object) -> None:
    config = {"language": "python", "provided_data": {"test_cases": tests}}
    token = opened.token("ann", Role.SUBMITTER)
    asked = {"completion": "1", "config": config}
    assert opened.post("/common_evaluate_batch", json=asked, token=token).status_code == 422


def test_piston_names_the_usual_version_if_any_will_do(opened: Site) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    opened.executor.languages["python@new"] = "Python 3.13.0"
    opened.submit(token)
    opened.executor.finish(opened.executor.take(), a_result())
    asked = {"language": "python", "files": [{"content": "1"}]}
    response, _ = running(
        opened, lambda: opened.post("/api/v2/execute", json=asked, token=token), a_result()
    )
    assert (response.json or {})["version"] == "3.11.2"


def test_judge0_keeps_every_byte_in_base64(opened: Site) -> None:
    token = opened.token("ann", Role.SUBMITTER)
    path = "/submissions/?wait=true&base64_encoded=true"  # with the slash of its manual
    asked = {"language_id": 71, "source_code": "MQ=="}
    assert opened.post(path, json=asked | {"memory_limit": "x"}, token=token).status_code == 422
    response, _ = running(
        opened, lambda: opened.post(path, json=asked, token=token), a_result(b"\xff")
    )
    assert (response.json or {})["stdout"] == "/w=="


def test_tasks_of_mcp_say_what_became_of_them(
    opened: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mcp, "_HELD_BEFORE_TASK", 0.0)
    token = opened.token("ann", Role.SUBMITTER)
    can: object = {"extensions": {"io.modelcontextprotocol/tasks": {}}}

    def ask(method: str, **params: object) -> Any:
        params["_meta"] = {"io.modelcontextprotocol/clientCapabilities": can}
        message = {"id": 1, "method": method, "params": params}
        found = opened.post("/mcp", json=message, token=token).json or {}
        return found.get("error") or found["result"]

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
