"""``/execute`` runs exactly the code that was sent, and the code never reaches a log."""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Callable
from typing import Any
from urllib.parse import quote_plus, urlencode

import pytest
from werkzeug.test import TestResponse

from accord.core.lifecycle.status import TaskQuery
from accord.core.model.errors import Unavailable
from accord.core.model.result import Feedback, Result, StepResult, Verdict, inline_content
from accord.core.model.task import NewTask
from accord.ports.judicator import TaskView
from accord.ports.reports import AssignedReplica
from tests.support.builders import make_result, make_step_result
from tests.support.site import BASE_URL, Site

CODE = 'print("a+b & c = d%20", 1 + 1)\n# é \N{SNOWMAN} \U0001f600;\tx=1\r\n\n'


def call_with_executor(
    site: Site, call: Callable[[], TestResponse], outcome: Any
) -> tuple[TestResponse, AssignedReplica]:
    """Make a request while an executor finishes its task with ``outcome``."""
    jobs: list[AssignedReplica] = []

    def run() -> None:
        jobs.append(site.executor.take())
        site.executor.finish(jobs[0], outcome)

    runner = threading.Thread(target=run)
    runner.start()
    response = call()
    runner.join(30)
    return response, jobs[0]


def source_of(job: AssignedReplica) -> str:
    source = job.task.spec.source
    assert source is not None
    (file,) = source.files.values()
    assert file.inline is not None
    return file.inline.decode()


CALLS: dict[str, Callable[[Site], TestResponse]] = {
    "get": lambda site: site.get(f"/execute?code={quote_plus(CODE)}&language=python"),
    "form": lambda site: site.post(
        "/execute",
        data=f"code={quote_plus(CODE)}&stdin={quote_plus('1+1 é')}",
        content_type="application/x-www-form-urlencoded",
    ),
    "multipart": lambda site: site.post(
        "/execute", data={"code": CODE}, content_type="multipart/form-data"
    ),
    "raw": lambda site: site.post(
        "/execute?language=python", data=CODE.encode(), content_type="text/plain; charset=utf-8"
    ),
    "post with the code in the address": lambda site: site.post(
        f"/execute?code={quote_plus(CODE)}"
    ),
}


@pytest.mark.parametrize("name", CALLS)
def test_the_code_arrives_exactly_and_reaches_no_log(
    site: Site, name: str, caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    caplog.set_level(logging.DEBUG)
    response, job = call_with_executor(site, lambda: CALLS[name](site), make_result(b"42\n"))
    assert source_of(job) == CODE
    if name == "form":
        stdin = job.task.spec.execute.stdin
        assert stdin is not None
        assert stdin.inline == "1+1 é".encode()
    assert (response.status_code, response.data) == (200, b"42\n")
    lines = [str(vars(record)) for record in caplog.records]
    assert any("Request completed" in line for line in lines)
    logged = "".join(lines) + "".join(capfd.readouterr())
    for secret in ("a+b", quote_plus("a+b"), "SNOWMAN", "\N{SNOWMAN}", quote_plus("\N{SNOWMAN}")):
        assert secret not in logged


def test_unmatched_url_is_not_logged(shared_site: Site, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    assert shared_site.get("/execute/print(6*7)?code=print(6*7)").status_code == 404
    assert caplog.records
    assert not any("print" in str(vars(record)) for record in caplog.records)


def test_response_is_plain_text_with_the_status_in_headers(site: Site) -> None:
    response, job = call_with_executor(
        site, lambda: site.get("/execute?code=print(6*7)"), make_result(b"42\n")
    )
    assert response.text == "42\n"
    assert response.content_type == "text/plain; charset=utf-8"
    assert response.headers["X-Accord-Task"] == job.task.id
    assert response.headers["X-Accord-Status"] == "success"
    assert response.headers["X-Accord-Verdict"] == "ok"
    assert response.headers["X-Accord-Exit-Code"] == "0"


@pytest.mark.parametrize(
    ("query", "headers"),
    [("&format=json", {}), ("", {"Accept": "application/json"})],
)
def test_response_is_json_on_request(site: Site, query: str, headers: dict[str, str]) -> None:
    response, job = call_with_executor(
        site, lambda: site.get(f"/execute?code=1{query}", headers=headers), make_result(b"42\n")
    )
    assert response.json is not None
    assert (response.json["id"], response.json["stdout"]) == (job.task.id, "42\n")


def test_json_parameters_are_parsed_as_in_a_task(site: Site) -> None:
    check = {"type": "sequence", "pattern": "page(\\d+)", "start": 1}
    query = urlencode({"code": "1", "check": json.dumps(check)})
    response, _ = call_with_executor(
        site, lambda: site.get(f"/execute?{query}&format=json"), make_result()
    )
    (stored_check,) = (response.json or {})["spec"]["check"]
    assert check.items() <= stored_check.items()


def test_format_error_response_includes_the_feedback(site: Site) -> None:
    feedback = Feedback(
        check="url", location="line 1", message="Line 1 is not a URL: got é.", actual="é"
    )
    result = make_result(b"out", verdict=Verdict.FORMAT_ERROR, feedback=feedback)
    response, _ = call_with_executor(site, lambda: site.get("/execute?code=1"), result)
    assert response.text == "out\nLine 1 is not a URL: got é.\n"
    assert response.headers["X-Accord-Verdict"] == "format_error"


def test_failed_run_returns_stderr(site: Site) -> None:
    result = make_result(
        verdict=Verdict.RUNTIME_ERROR, execute=make_step_result(b"out\n", b"err\n", exit_code=3)
    )
    response, _ = call_with_executor(site, lambda: site.get("/execute?code=1"), result)
    assert (response.status_code, response.data) == (200, b"out\nerr\n")
    assert response.headers["X-Accord-Verdict"] == "runtime_error"
    assert response.headers["X-Accord-Exit-Code"] == "3"


def test_compile_error_returns_the_compiler_output(site: Site) -> None:
    result = Result(
        verdict=Verdict.COMPILE_ERROR,
        compile=StepResult(
            exit_code=1, stdout=inline_content(b"o"), stderr=inline_content(b"main.cpp:1: no\n")
        ),
    )
    response, _ = call_with_executor(site, lambda: site.get("/execute?code=x&language=cpp"), result)
    assert response.data == b"omain.cpp:1: no\n"
    assert response.headers["X-Accord-Verdict"] == "compile_error"


def test_output_is_exact_however_long_and_whatever_bytes(site: Site) -> None:
    data = bytes(range(256)) * 4000
    site.judicator.write_blob("upload-1", 0, data)
    digest, size = site.judicator.commit_blob("upload-1")
    stored = type(inline_content(b""))(digest=digest, size=size)
    result = make_result(execute=StepResult(exit_code=0, stdout=stored))
    response, _ = call_with_executor(site, lambda: site.get("/execute?code=1"), result)
    assert response.data == data


def test_wait_timeout_returns_202_and_the_task_continues(site: Site) -> None:
    response = site.get("/execute?code=1&wait=0.01")
    id_ = response.headers["X-Accord-Task"]
    assert response.status_code == 202
    assert response.headers["Location"] == f"/api/v1/tasks/{id_}"
    assert id_ in response.text
    assert (site.get(response.headers["Location"]).json or {})["status"] == "pending"


def test_a_short_run_takes_one_call_that_can_be_repeated(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit = site.judicator.submit

    def submit_twice(new_task: NewTask, _wait: float) -> TaskView:
        submit(new_task, 0.0)  # as if the response had been lost
        return submit(new_task, 20.0)

    monkeypatch.setattr(site.judicator, "submit", submit_twice)
    monkeypatch.setattr(site.judicator, "add", None)
    monkeypatch.setattr(site.judicator, "get", None)
    response, job = call_with_executor(site, lambda: site.get("/execute?code=1"), make_result())
    assert response.status_code == 200
    assert [task.id for task in site.judicator.search(TaskQuery()).items] == [job.task.id]


def test_an_outage_during_the_wait_loses_nothing(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unreachable(*_: object) -> None:
        raise Unavailable

    monkeypatch.setattr(site.judicator, "get", unreachable)
    response = site.get("/execute?code=1")
    monkeypatch.undo()
    assert response.status_code == 202
    assert (site.get(response.headers["Location"]).json or {})["status"] == "pending"


def test_a_task_without_a_result_is_a_503_that_says_why(site: Site) -> None:
    responses: list[TestResponse] = []
    client = site.app.test_client()
    caller = threading.Thread(
        target=lambda: responses.append(client.get("/execute?code=1", base_url=BASE_URL))
    )
    caller.start()
    job = site.executor.take()
    site.judicator.cancel(job.task.id)
    site.executor.finish(job, None, killed=True)
    caller.join(30)
    error = responses[0].json or {}
    assert (responses[0].status_code, error["code"]) == (503, "cancelled")
    assert error["task"] == job.task.id
    assert error["detail"]


LARGE_CODE = "#" * (48 * 1024 + 1)


def test_an_unknown_parameter_is_refused_with_the_known_ones(shared_site: Site) -> None:
    error = shared_site.get("/execute?code=1&input=2").json or {}
    assert error["field"] == "input"
    assert "Choose from: code, language, stdin," in error["detail"]


def test_large_code_comes_by_post_only(site: Site) -> None:
    refused = site.get("/execute?" + urlencode({"code": LARGE_CODE}))
    assert (refused.status_code, (refused.json or {})["code"]) == (413, "too_large")
    response = site.post("/execute", data={"code": LARGE_CODE, "wait": "0"})
    assert response.status_code == 202


@pytest.mark.parametrize(
    ("method", "query", "options", "status"),
    [
        ("GET", "", {}, 422),
        ("GET", "code=", {}, 422),
        ("GET", "code=%ff", {}, 400),
        ("GET", "code=1&code=2", {}, 422),
        ("GET", "code=1&language=cobol", {}, 422),
        ("GET", "code=1&lang=python", {}, 422),
        ("GET", "code=1&wait=-1", {}, 422),
        ("GET", "code=1&wait=nan", {}, 422),
        ("GET", "code=1&wait=1e9", {}, 422),
        ("GET", "code=1&format=xml", {}, 422),
        ("GET", "code=1&network=true", {}, 422),
        ("GET", "code=1&check=url", {}, 422),
        ("GET", "code=1&check=%7B%22type%22%3A%22beauty%22%7D", {}, 422),
        ("HEAD", "code=1", {}, 405),
        ("PUT", "code=1", {}, 405),
        ("POST", "code=1", {"data": {"code": "2"}}, 422),
        ("POST", "", {"data": b"\xff", "content_type": "text/plain"}, 400),
        (
            "POST",
            "",
            {"data": b"code=%ff", "content_type": "application/x-www-form-urlencoded"},
            400,
        ),
        ("POST", "", {"json": {"code": "1"}}, 422),
        ("POST", "", {"data": b"", "content_type": "text/plain"}, 422),
    ],
)
def test_a_bad_call_is_refused_and_runs_nothing(
    shared_site: Site, method: str, query: str, options: dict[str, Any], status: int
) -> None:
    response = shared_site.call(method, f"/execute?{query}", **options)
    assert response.status_code == status, response.text
    assert response.content_type == "application/problem+json"
    assert (shared_site.get("/api/v1/tasks").json or {})["total"] == 0


def test_missing_language_ends_the_wait(site: Site) -> None:
    site.executor.register()
    response = site.post("/execute", data={"code": "1", "language": "ruby"})
    assert response.status_code == 409
    assert "accord language install ruby" in response.text
