"""The batch API: lists, streams and templates; idempotency, progress and results."""

from __future__ import annotations

import io
import json
from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import quote

import msgspec
import pytest
from werkzeug.test import TestResponse

from accord.core.lifecycle.batch import (
    Batch,
    BatchCounters,
    BatchSource,
    BatchStatus,
    BatchView,
    NewBatch,
)
from accord.core.lifecycle.status import Status
from accord.core.model.ids import BatchId, UserName
from accord.core.model.result import StepResult, Verdict
from accord.core.model.task import MAX_INLINE_STREAM_BYTES
from accord.core.model.user import LOCAL_USER, Role
from accord.gateway.api.batches import next_event
from accord.gateway.api.intake.batch import MAX_TASKS_PER_LIST, fingerprint_of
from accord.gateway.api.responses import batch_out
from accord.gateway.http.parsing import MAX_LINE_BYTES, NDJSON_TYPE
from tests.support.builders import make_new_task, make_result, make_spec, make_step
from tests.support.site import Site

BATCHES = "/api/v1/batches"
SWEEP: dict[str, Any] = {"template": {"execute": {"command": "f {n}"}}}


def echo(n: Any, **extra: Any) -> dict[str, Any]:
    return {"execute": {"command": ["/bin/echo", str(n)]}, "name": f"t{n}", **extra}


def expect_json(response: TestResponse, status: int = 201) -> dict[str, Any]:
    assert response.status_code == status, response.text
    body: dict[str, Any] = response.json or {}
    return body


def send(site: Site, document: dict[str, Any], key: str | None = None) -> TestResponse:
    """Post the document with its key order intact; the test client would sort the parameters."""
    headers = {"Idempotency-Key": key} if key else {}
    body = json.dumps(document)
    return site.post(BATCHES, data=body, content_type="application/json", headers=headers)


def submit(site: Site, key: str | None = None, **document: Any) -> dict[str, Any]:
    return expect_json(send(site, document, key))


def stream(site: Site, tasks: Iterable[Any], query: str = "", **options: Any) -> TestResponse:
    lines = [task if isinstance(task, bytes) else json.dumps(task).encode() for task in tasks]
    path = options.pop("path", BATCHES)
    return site.post(path + query, data=b"\n".join(lines), content_type=NDJSON_TYPE, **options)


def expect_error(
    response: TestResponse, status: int = 422, code: str = "invalid"
) -> dict[str, Any]:
    error = expect_json(response, status)
    assert error["code"] == code
    return error


def tasks_of(site: Site, batch: dict[str, Any], query: str = "") -> list[dict[str, Any]]:
    tasks: list[dict[str, Any]] = []
    cursor = ""
    while True:
        page = expect_json(
            site.get(f"{batch['links']['tasks']}?order=oldest&limit=100&cursor={cursor}{query}"),
            200,
        )
        tasks += page["items"]
        cursor = page["next"]
        if not cursor:
            return tasks


def task_names(site: Site, batch: dict[str, Any]) -> list[str]:
    return [task["name"] for task in tasks_of(site, batch)]


def run_tasks(site: Site, count: int, verdicts: dict[str, Verdict] | None = None) -> None:
    """Act as the executor for ``count`` tasks. ``verdicts`` is by task name; the default is ok."""
    for _ in range(count):
        job = site.executor.take()
        verdict = (verdicts or {}).get(job.task.name, Verdict.OK)
        step = StepResult(exit_code=0 if verdict is Verdict.OK else 1, wall_time=1.0)
        site.executor.finish(job, make_result(verdict=verdict, execute=step))


def wait_until_done(site: Site, batch: dict[str, Any]) -> dict[str, Any]:
    finished = expect_json(site.get(f"{batch['links']['self']}?wait=20"), 200)
    assert finished["done"], finished
    return finished


# -- lists -----------------------------------------------------------------------------------


def test_list_is_accepted_counted_and_closed(site: Site) -> None:
    response = site.post(
        BATCHES, json={"tasks": [echo(n) for n in range(3)], "name": "b", "labels": {"k": "v"}}
    )
    batch = expect_json(response)
    assert response.headers["Location"] == batch["links"]["self"] == f"{BATCHES}/{batch['id']}"
    assert (batch["name"], batch["labels"], batch["source"]) == ("b", {"k": "v"}, "list")
    assert (batch["status"], batch["done"], batch["open"]) == ("running", False, False)
    assert (batch["total"], batch["counts"], batch["to_generate"]) == (3, {"pending": 3}, 0)
    assert "0 of 3" in batch["explanation"]
    assert expect_json(site.get(f"{BATCHES}/{batch['id'].lower()}"), 200) == batch
    assert task_names(site, batch) == ["t0", "t1", "t2"]


def test_page_of_batches_is_limited_in_bytes(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accord.judicator.handlers.batches.MAX_BATCH_PAGE_BYTES", 1)
    older, newer = (submit(site, tasks=[echo(0)])["id"] for _ in range(2))
    first = expect_json(site.get(BATCHES), 200)
    second = expect_json(site.get(f"{BATCHES}?cursor={first['next']}"), 200)
    pages = [[batch["id"] for batch in page["items"]] for page in (first, second)]
    assert (pages, second["next"]) == ([[max(older, newer)], [min(older, newer)]], None)


def test_task_reports_its_batch_and_index(site: Site) -> None:
    batch = submit(site, tasks=[echo(0), echo(1)])
    second = tasks_of(site, batch)[1]
    assert (second["batch"], second["parameters"]) == (batch["id"], {})
    task = expect_json(site.get(f"/api/v1/tasks/{second['id']}"), 200)
    assert (task["batch"], task["index"], task["reduces"]) == (batch["id"], 1, None)
    alone = site.submit()
    assert (alone["batch"], alone["index"], alone["parameters"]) == (None, None, {})


def test_list_larger_than_a_chunk_keeps_its_order(site: Site) -> None:
    batch = submit(site, tasks=[echo(n) for n in range(250)])
    assert (batch["total"], batch["counts"], batch["open"]) == (250, {"pending": 250}, False)
    assert task_names(site, batch) == [f"t{n}" for n in range(250)]


def test_what_many_tasks_share_is_sent_once_and_arrives(site: Site) -> None:
    source = "#" * (MAX_INLINE_STREAM_BYTES + 1)
    submit(site, tasks=[{"language": "python", "source": source} for _ in range(3)])
    for _ in range(3):
        job = site.executor.take()
        assert job.task.spec.source is not None
        file = job.task.spec.source.files["main.py"]
        assert site.judicator.read_blob(file.digest, 0, 1 << 20) == source.encode()


def test_invalid_task_rejects_the_whole_list_with_its_index(site: Site) -> None:
    for bad, field in (
        ({"execute": {"command": ""}}, "tasks.1.execute.command"),
        ({"nonsense": 1}, "tasks.1.nonsense"),
        ({"language": "cobol"}, "tasks.1.language"),
        ({"language": "python", "source": {"files": {"../x": ""}}}, "tasks.1.source.files"),
    ):
        error = expect_error(site.post(BATCHES, json={"tasks": [echo(0), bad, echo(2)]}))
        assert error["field"] == field
    error = expect_error(site.post(BATCHES, json={"tasks": [echo(0, on_finish=1)]}))
    assert error["field"] == "tasks.0.on_finish"
    assert expect_json(site.get(BATCHES), 200)["items"] == []


def test_a_list_that_the_judicator_refuses_does_not_run_in_part(site: Site) -> None:
    tasks = [echo(n) for n in range(150)]
    tasks[120]["assimilate"] = "nobody"
    error = expect_error(site.post(BATCHES, json={"tasks": tasks}))
    assert error["field"] == "tasks.120.assimilate"
    assert error["added"] == 100
    batch = expect_json(site.get(f"{BATCHES}/{error['batch']}?wait=20"), 200)
    assert (batch["status"], batch["counts"]) == ("cancelled", {"cancelled": 100})


def test_rejection_of_the_first_task_leaves_no_batch(site: Site) -> None:
    bad = echo(0, assimilate="nobody")
    for response in (
        send(site, {"tasks": [bad, echo(1)]}),
        stream(site, [bad, echo(1)]),
        stream(site, [echo(0)], "?assimilate=nobody"),
    ):
        error = expect_error(response)
        assert (error["added"], "batch" in error) == (0, False)
    assert expect_json(site.get(BATCHES), 200)["items"] == []


@pytest.mark.parametrize(
    ("document", "field"),
    [
        ({}, "tasks"),
        ({"tasks": []}, "tasks"),
        ({"tasks": [echo(0)], **SWEEP}, "tasks"),
        ({"tasks": [echo(0)], "parameters": {"n": {"list": [1]}}}, "parameters"),
        ({"tasks": [echo(0)], "csv": "n\n1\n"}, "csv"),
        ({"tasks": [echo(0)], "cushion": 5}, "cushion"),
        ({"tasks": [echo(0)], "colour": "red"}, "colour"),
        ({"tasks": [echo(0)], "name": "a\nb"}, "name"),
        ({"tasks": [echo(0)], "reduce": {"data": {"base64": ""}, **echo(1)}}, "reduce.data"),
        ({"tasks": [echo(0)], "reduce": {"language": "cobol"}}, "reduce.language"),
        ({"tasks": [echo(0)] * (MAX_TASKS_PER_LIST + 1)}, "tasks"),
        ({**SWEEP, "open": True}, "open"),
        ({**SWEEP, "cushion": 0}, "cushion"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_batch_is_rejected_with_its_field(
    shared_site: Site, document: dict[str, Any], field: str
) -> None:
    assert expect_error(shared_site.post(BATCHES, json=document))["field"] == field


@pytest.mark.parametrize(
    "document",
    [
        {"tasks": [{**echo(0), "args": [[]] * 100}]},
        {"tasks": [{**echo(0), "env": {f"A{n}": [] for n in range(100)}}]},
        {"tasks": [{"colour": "red"}] * 100},
        {**SWEEP, "parameters": {"n": {"list": [[]] * 100}}},
        {**SWEEP, "parameters": {f"n{n}": {"colour": "red"} for n in range(100)}},
    ],
    ids=["args", "env", "tasks", "list", "parameters"],
)
def test_validation_of_a_long_list_stops_at_the_first_error(
    shared_site: Site, document: dict[str, Any]
) -> None:
    assert len(expect_error(shared_site.post(BATCHES, json=document))["detail"]) < 500


def test_batch_assimilator_is_the_default_for_its_tasks(site: Site) -> None:
    tasks = [echo(0), echo(1, assimilate="none")]
    batch = submit(
        site,
        tasks=tasks,
        assimilate={"handler": "append", "options": {"file": "f"}},
        reduce=echo(2),
    )
    assimilators = [
        expect_json(site.get(f"/api/v1/tasks/{task['id']}"), 200)["spec"]["assimilate"]
        for task in tasks_of(site, batch)
    ]
    assert assimilators == [
        {"handler": "append", "options": {"file": "f"}},
        {"handler": "none", "options": {}},
    ]
    assert batch["reduce"]["assimilate"]["handler"] == "none"


# -- idempotency -----------------------------------------------------------------------------


def test_a_repeat_with_the_same_key_is_the_same_batch(site: Site) -> None:
    document: dict[str, Any] = {"tasks": [echo(n) for n in range(120)], "name": "x"}
    first = submit(site, "key", **document)
    reordered = {"name": "x", "tasks": [dict(reversed(t.items())) for t in document["tasks"]]}
    assert submit(site, "key", **reordered)["id"] == first["id"]
    assert expect_json(site.get(first["links"]["self"]), 200)["total"] == 120
    other = send(site, {"tasks": [echo(7)]}, "key")
    expect_error(other, 409, "key_reused")


def test_interrupted_list_resumes_where_it_stopped(site: Site) -> None:
    document: dict[str, Any] = {"tasks": [echo(n) for n in range(30)]}
    partial = site.judicator.create_batch(
        NewBatch(
            user=UserName(LOCAL_USER),
            source=BatchSource.LIST,
            key="key",
            fingerprint=fingerprint_of(document),
        )
    )
    some = [
        make_new_task(user=UserName(LOCAL_USER), name=f"t{n}", spec=make_spec(execute=make_step()))
        for n in range(10)
    ]
    site.judicator.extend_batch(partial.id, 0, some, False)
    batch = submit(site, "key", **document)
    assert (batch["id"], batch["total"], batch["open"]) == (partial.id, 30, False)
    assert task_names(site, batch) == [f"t{n}" for n in range(30)]


def test_repeating_a_cancelled_partial_batch_is_409(site: Site) -> None:
    document: dict[str, Any] = {"tasks": [echo(n) for n in range(3)]}
    partial = site.judicator.create_batch(
        NewBatch(
            user=UserName(LOCAL_USER),
            source=BatchSource.LIST,
            key="key",
            fingerprint=fingerprint_of(document),
        )
    )
    site.judicator.cancel_batch(partial.id)
    error = expect_error(send(site, document, "key"), 409, "already_done")
    assert (error["batch"], error["added"]) == (partial.id, 0)


def test_parameter_order_is_part_of_the_idempotency_fingerprint(site: Site) -> None:
    parameters = {"n": {"range": [0, 2]}, "c": {"list": ["a"]}}
    first = submit(site, "key", **SWEEP, parameters=parameters)
    assert submit(site, "key", **SWEEP, parameters=parameters)["id"] == first["id"]
    reordered = dict(reversed(parameters.items()))
    response = send(site, {**SWEEP, "parameters": reordered}, "key")
    expect_error(response, 409, "key_reused")


# -- streams ---------------------------------------------------------------------------------


def test_stream_is_accepted_line_by_line(site: Site) -> None:
    lines: list[Any] = [echo(n) for n in range(250)]
    lines[3:3] = [b"", b"  \r"]
    reduce = quote(json.dumps(echo("end")))
    query = f"?name=long&label=a:b&label=c:d&reduce={reduce}&assimilate=append"
    batch = expect_json(stream(site, lines, query))
    assert (batch["source"], batch["total"], batch["open"]) == ("stream", 250, False)
    assert (batch["name"], batch["labels"]) == ("long", {"a": "b", "c": "d"})
    assert batch["reduce"]["execute"]["command"] == ["/bin/echo", "end"]
    assert task_names(site, batch) == [f"t{n}" for n in range(250)]
    task = expect_json(site.get(f"/api/v1/tasks/{tasks_of(site, batch)[9]['id']}"), 200)
    assert (task["index"], task["spec"]["assimilate"]["handler"]) == (9, "append")


LARGE_TASK = {"source": "#" * (MAX_LINE_BYTES - 1000), "language": "python"}


def test_a_stream_may_be_longer_than_any_other_body(site: Site) -> None:
    """Its lines are sent on as they come, so only a line is bounded."""
    batch = expect_json(stream(site, [LARGE_TASK] * 6))
    assert batch["total"] == 6
    assert 6 * len(json.dumps(LARGE_TASK)) > site.settings.gateway.max_body_bytes


def test_chunked_stream_is_accepted(site: Site) -> None:
    batch = expect_json(_post_chunked(site, 6 * (json.dumps(LARGE_TASK).encode() + b"\n")))
    assert (batch["total"], batch["open"]) == (6, False)


def _post_chunked(site: Site, body: bytes) -> TestResponse:
    return site.post(
        BATCHES,
        input_stream=io.BytesIO(body),
        content_type=NDJSON_TYPE,
        headers={"Transfer-Encoding": "chunked"},
        environ_overrides={"wsgi.input_terminated": True},
    )


def test_other_routes_limit_the_size_of_an_ndjson_body(site: Site) -> None:
    body = b"x" * (site.settings.gateway.max_body_bytes + 1)
    headers = {"Transfer-Encoding": "chunked"}
    for path in ("/api/v1/tasks", "/execute"):
        response = site.post(
            path,
            input_stream=io.BytesIO(body),
            content_type=NDJSON_TYPE,
            headers=headers,
            environ_overrides={"wsgi.input_terminated": True},
        )
        assert response.status_code in {413, 415, 422}


@pytest.mark.parametrize(
    ("bad", "field", "code"),
    [
        (b"{", None, "invalid"),
        (b"[1, 2]", None, "invalid"),
        (b'{"name": "\xff"}', None, "invalid"),
        ({"nonsense": 1}, "nonsense", "invalid"),
        (echo(0, on_finish=1), "on_finish", "invalid"),
        (echo(0, assimilate="nobody"), "assimilate", "invalid"),
        ({"execute": {"command": ""}}, "execute.command", "invalid"),
        (b'{"name": "' + b"x" * MAX_LINE_BYTES + b'"}', None, "invalid"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_bad_line_is_reported_with_the_accepted_count(
    site: Site, bad: Any, field: str | None, code: str
) -> None:
    error = expect_error(stream(site, [echo(0), b"", echo(1), bad, echo(2)]), code=code)
    assert (error["line"], error["added"]) == (4, 2)
    assert error.get("field") in {field, ""}
    batch = expect_json(site.get(f"{BATCHES}/{error['batch']}"), 200)
    assert (batch["status"], batch["open"], batch["total"]) == ("receiving", True, 2)
    assert "Line 4" in error["detail"]
    assert f"{BATCHES}/{batch['id']}/tasks?index=2&close=true" in error["detail"]


def test_after_a_bad_line_the_rest_can_be_sent(site: Site) -> None:
    error = expect_error(stream(site, [echo(0), echo(1), b"{", echo(3)]))
    path = f"{BATCHES}/{error['batch']}/tasks"
    batch = expect_json(stream(site, [echo(2), echo(3)], "?index=2&close=true", path=path), 200)
    assert (batch["total"], batch["open"]) == (4, False)
    assert task_names(site, batch) == ["t0", "t1", "t2", "t3"]


def test_after_a_bad_line_the_whole_can_be_repeated_with_its_key(site: Site) -> None:
    headers = {"Idempotency-Key": "key"}
    lines: list[Any] = [echo(n) for n in range(150)]
    error = expect_error(stream(site, [*lines[:130], b"{", *lines[131:]], headers=headers))
    assert (error["line"], error["added"]) == (131, 130)
    assert "Idempotency-Key" in error["detail"]
    for _ in range(2):
        batch = expect_json(stream(site, lines, headers=headers))
        assert (batch["id"], batch["total"]) == (error["batch"], 150)
        assert not batch["open"]
    assert task_names(site, batch) == [f"t{n}" for n in range(150)]


def test_another_stream_with_the_same_key_is_refused(site: Site) -> None:
    headers = {"Idempotency-Key": "key"}
    first = expect_json(stream(site, [echo(0), echo(1)], headers=headers))
    for other, query in (([echo(0), echo(7)], ""), ([echo(0), echo(1)], "?name=other")):
        expect_error(stream(site, other, query, headers=headers), 409, "key_reused")
    extra = expect_error(
        stream(site, [echo(0), echo(1), echo(2)], headers=headers), 409, "already_done"
    )
    assert extra["batch"] == first["id"]


def test_bad_first_line_creates_no_batch(site: Site) -> None:
    error = expect_error(stream(site, [b"{", echo(0)]))
    assert (error["line"], error["added"]) == (1, 0)
    assert "batch" not in error
    assert expect_json(site.get(BATCHES), 200)["items"] == []


def test_a_stream_without_tasks_is_refused_unless_it_stays_open(site: Site) -> None:
    assert expect_error(stream(site, [b"", b" "]))["field"] == "tasks"
    assert expect_json(stream(site, [], "?open=true"))["open"]


def test_interrupted_stream_keeps_and_reports_the_accepted_tasks(site: Site) -> None:
    body = json.dumps(echo(0)).encode() + b"\n" + json.dumps(echo(1)).encode()[:-5]
    response = site.post(
        BATCHES,
        input_stream=io.BytesIO(body),
        content_type=NDJSON_TYPE,
        environ_overrides={"CONTENT_LENGTH": str(len(body) + 100)},
    )
    error = expect_error(response)
    assert error["added"] == 1
    batch = expect_json(site.get(f"{BATCHES}/{error['batch']}"), 200)
    assert (batch["total"], batch["open"]) == (1, True)


def test_the_query_is_for_streams_alone(shared_site: Site) -> None:
    error = expect_error(shared_site.post(f"{BATCHES}?name=x", json={"tasks": [echo(0)]}))
    assert error["field"] == "name"
    assert expect_error(stream(shared_site, [echo(0)], "?reduce={"))["field"] == "reduce"
    assert expect_error(stream(shared_site, [echo(0)], "?colour=red"))["field"] == "colour"
    assert expect_error(stream(shared_site, [echo(0)], "?label=x"))["field"] == "label"


def test_a_body_of_another_type_is_refused(shared_site: Site) -> None:
    assert shared_site.post(BATCHES, data="x", content_type="text/plain").status_code == 415


# -- open batches ----------------------------------------------------------------------------


def test_an_open_batch_takes_more_until_it_is_closed(site: Site) -> None:
    batch = submit(site, tasks=[echo(0)], open=True)
    assert (batch["open"], batch["status"]) == (True, "receiving")
    run_tasks(site, 1)
    assert expect_json(site.post(batch["links"]["tasks"], json={"tasks": [echo(1)]}), 200)["open"]
    expect_json(stream(site, [echo(2)], path=batch["links"]["tasks"]), 200)
    assert expect_json(site.post(f"{batch['links']['self']}/close"), 200)["open"] is False
    run_tasks(site, 2)
    assert wait_until_done(site, batch)["counts"] == {"success": 3}
    assert task_names(site, batch) == ["t0", "t1", "t2"]
    expect_error(site.post(batch["links"]["tasks"], json={"tasks": [echo(3)]}), 409, "already_done")


def test_closed_batch_error_does_not_suggest_resuming(site: Site) -> None:
    batch = submit(site, tasks=[echo(0)])
    error = expect_error(stream(site, [echo(1)], path=batch["links"]["tasks"]), 409, "already_done")
    assert (error["batch"], error["added"]) == (batch["id"], 0)
    assert "?index=" not in error["detail"]
    assert "line" not in error


def test_open_batch_stays_open_after_a_rejection(site: Site) -> None:
    batch = submit(site, tasks=[], open=True)
    bad, path = echo(0, assimilate="nobody"), batch["links"]["tasks"]
    expect_error(stream(site, [bad], path=path))
    expect_error(site.post(path, json={"tasks": [bad]}))
    assert expect_json(site.get(batch["links"]["self"]), 200)["status"] == "receiving"


def test_adding_at_an_index_is_idempotent(site: Site) -> None:
    batch = submit(site, tasks=[], open=True)
    path = batch["links"]["tasks"]
    for _ in range(2):
        result = expect_json(
            site.post(f"{path}?index=0&close=true", json={"tasks": [echo(0)]}), 200
        )
        assert (result["total"], result["open"]) == (1, False)
    expect_error(site.post(f"{path}?index=0", json={"tasks": [echo(7)]}), 409, "key_reused")


def test_a_bad_task_that_is_added_is_named(site: Site) -> None:
    batch = submit(site, tasks=[], open=True)
    path = batch["links"]["tasks"]
    error = expect_error(site.post(path, json={"tasks": [echo(0), {"language": "cobol"}]}))
    assert error["field"] == "tasks.1.language"
    error = expect_error(stream(site, [echo(0), b"{"], path=path))
    assert (error["line"], error["added"], error["batch"]) == (2, 1, batch["id"])
    assert expect_json(site.get(batch["links"]["self"]), 200)["total"] == 1


# -- templates -------------------------------------------------------------------------------


def test_template_creates_a_task_per_grid_point(site: Site) -> None:
    parameters = {"n": {"range": [0, 1, 0.5]}, "c": {"list": ["a b", 3]}}
    template = {
        "execute": {"command": ["f", "{n}"], "args": ["{c}", "{{n}}", "${n}"], "stdin": "<{n}>"},
        "name": "{n}/{c}",
        "labels": {"of": "{c}"},
        "source": {"files": {"in-{n}.txt": "{n}"}},
        "outputs": ["out-{c}.txt"],
    }

    batch = submit(site, template=template, parameters=parameters, cushion=10)
    assert (batch["source"], batch["total"], batch["cushion"]) == ("template", 4, 10)
    assert batch["parameters"] == parameters
    assert batch["template"]["execute"]["command"] == ["f", "{n}"]
    assert sum(batch["counts"].values()) + batch["to_generate"] == 4

    jobs = [site.executor.take() for _ in range(4)]
    by_name = {job.task.name: job.task for job in jobs}
    assert sorted(by_name) == ["0.0/3", "0.0/a b", "0.5/3", "0.5/a b"]
    task = by_name["0.5/a b"]
    assert task.parameters == {"n": 0.5, "c": "a b"}
    assert task.spec.execute.command == ("f", "0.5")
    assert task.spec.execute.args == ("a b", "{n}", "${n}")
    assert task.spec.execute.stdin is not None
    assert task.spec.execute.stdin.inline == b"<0.5>"
    assert task.spec.outputs == ("out-a b.txt",)
    assert task.spec.source is not None
    assert list(task.spec.source.files) == ["in-0.5.txt"]
    assert task.labels == {"of": "a b"}

    items = tasks_of(site, batch)
    assert [item["name"] for item in items] == ["0.0/a b", "0.0/3", "0.5/a b", "0.5/3"]
    assert items[3]["parameters"] == {"n": 0.5, "c": 3}


def test_a_template_without_placeholders_is_repeated(site: Site) -> None:
    batch = submit(site, template=echo(1), parameters={"n": {"range": [0, 3]}})
    assert batch["total"] == 3
    run_tasks(site, 3)
    assert wait_until_done(site, batch)["counts"] == {"success": 3}
    alone = submit(site, template=echo(1))
    assert (alone["total"], alone["parameters"]) == (1, {})


def test_rows_of_a_csv_vary_together_and_slowest(site: Site) -> None:
    table = '\ufeffword, size\r\n"a, b",1\r\n\r\nc,\r\n'
    template = {"execute": {"command": "f"}, "name": "{word}|{size}|{n}"}
    batch = submit(site, template=template, csv=table, parameters={"n": {"range": [1, 3]}})
    assert batch["total"] == 4
    assert batch["parameters"] == {
        "word": {"csv": 2},
        "size": {"csv": 2},
        "n": {"range": [1, 3]},
    }
    run_tasks(site, 4)
    assert task_names(site, batch) == ["a, b|1|1", "a, b|1|2", "c||1", "c||2"]
    assert tasks_of(site, batch)[0]["parameters"] == {"word": "a, b", "size": "1", "n": 1}


def test_a_long_csv_is_read_as_it_is_needed(site: Site) -> None:
    table = "n\n" + "".join(f"{n:06d}\n" for n in range(20_000))
    batch = submit(site, template=echo("{n}"), csv=table, cushion=4)
    assert batch["total"] == 20_000
    run_tasks(site, 9)
    generated = task_names(site, batch)
    assert generated == [f"t{n:06d}" for n in range(len(generated))]
    assert 9 <= len(generated) < 100


@pytest.mark.parametrize(
    ("table", "line", "message"),
    [
        ("", None, "empty"),
        ("n\n", None, "no rows"),
        ("n,m\n1,2\n3\n", 3, "1 cells"),
        ("n\n1\n2,3\n", 3, "2 cells"),
        ('n\n1\n"2\n', 3, "quote is not closed"),
        ('n\n"1"x\n', 2, "quote is not closed"),
        ("1n\n1\n", 1, "'1n'"),
        ("n, n\n1,2\n", None, "twice"),
        ("n\n\0\n", 2, "not UTF-8 text"),
    ],
)
def test_a_bad_csv_is_refused_by_its_line(
    shared_site: Site, table: str, line: int | None, message: str
) -> None:
    error = expect_error(shared_site.post(BATCHES, json={**SWEEP, "csv": table}))
    assert (error.get("line"), message in error["detail"]) == (line, True)


@pytest.mark.parametrize(
    ("extra", "field"),
    [
        ({"parameters": {"n": {}}}, "parameters.n"),
        ({"parameters": {"n": {"range": [0, 1], "list": [1]}}}, "parameters.n"),
        ({"parameters": {"n": {"range": [0, 0]}}}, "parameters.n"),
        ({"parameters": {"n": {"range": [0, 9, 0]}}}, "parameters.n"),
        ({"parameters": {"n": {"list": []}}}, "parameters.n"),
        ({"parameters": {"n": {"range": [1]}}}, "parameters.n.range"),
        ({"parameters": {"n": {"range": [0, 1, 2, 3]}}}, "parameters.n.range"),
        ({"parameters": {"a b": {"list": [1]}}}, "parameters"),
        ({"parameters": {"n": {"list": [1]}}, "csv": "n\n1\n"}, "parameters"),
        ({"parameters": {"n": {"range": [0, 100_000_001]}}}, "parameters"),
        ({"parameters": {"n": {"range": [0, 9]}}, "csv": "n\n1\n"}, "parameters"),
        ({"parameters": {"n": {"range": [0, 1e308, 1e-308]}}}, "parameters"),
        ({"parameters": {"n": {"range": [0, 1e300]}, "m": {"range": [0, 9]}}}, "parameters"),
        ({"parameters": {"n": {"list": ["x" * 40_000] * 2}}}, "parameters"),
        ({"parameters": {"n": {"list": ["a", "x\0"]}}}, None),
        ({"parameters": {"n": {"list": [{}]}}}, None),
        ({"template": {"language": "cobol"}}, "template.language"),
        ({"template": echo(1, on_finish=1)}, "template.on_finish"),
    ],
    ids=str,
)
def test_a_bad_sweep_is_refused_by_its_field(
    shared_site: Site, extra: dict[str, Any], field: str | None
) -> None:
    error = expect_json(shared_site.post(BATCHES, json={**SWEEP, **extra}), 422)
    if field is None:
        assert error["field"].startswith("parameters.n.list")
    else:
        assert error["field"] == field


def test_more_tasks_than_a_batch_may_have_are_refused_with_what_to_do(shared_site: Site) -> None:
    max_grid = {"n": {"range": [0, 10_000]}, "m": {"range": [0, 10_000]}}
    assert submit(shared_site, **SWEEP, parameters=max_grid, cushion=1)["total"] == 100_000_000
    document = {**SWEEP, "parameters": {**max_grid, "k": {"list": ["a", "b"]}}}
    assert "Split them into several batches" in expect_error(send(shared_site, document))["detail"]


def test_the_largest_lists_are_taken_and_larger_ones_are_sent_as_csv(shared_site: Site) -> None:
    values = [n % 10 for n in range(1 << 15)]
    assert submit(shared_site, **SWEEP, parameters={"n": {"list": values}})["total"] == 1 << 15
    error = expect_error(
        shared_site.post(BATCHES, json={**SWEEP, "parameters": {"n": {"list": [*values, 1]}}})
    )
    assert "Send them as csv" in error["detail"]


@pytest.mark.parametrize(
    ("template", "values", "field"),
    [
        (echo(1, outputs=["{n}"]), ["a", "../b"], "template.outputs"),
        ({**echo(1), "source": {"files": {"{n}": ""}}}, ["/a", "b"], "template.source.files"),
        (
            {**echo(1), "source": {"files": {"{n}": "", "a": ""}}},
            ["b", "a"],
            "template.source.files",
        ),
        ({"execute": {"command": ["{n}"]}}, ["a", " "], "template.execute.command"),
        ({"execute": {"command": ["f"], "args": ["{n}"]}}, ["a", "x" * 40_000], "template.execute"),
        ({**echo(1), "name": "{n}"}, ["a", "b\nc"], "template.name"),
        ({**echo(1), "labels": {"k": "{n}"}}, ["a", "b" * 129], "template.labels.k"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_template_invalid_for_its_first_or_last_value_is_rejected(
    site: Site, template: dict[str, Any], values: list[str], field: str
) -> None:
    document = {"template": template, "parameters": {"n": {"list": values}}}
    error = expect_error(site.post(BATCHES, json=document))
    assert error["field"] == field
    assert "With n=" in error["detail"]
    assert expect_json(site.get(BATCHES), 200)["items"] == []


def test_a_stdin_with_placeholders_must_be_short(shared_site: Site) -> None:
    for text, status in (("{n}", 422), ("{m}", 201), ("${n}", 201)):
        template = {"execute": {"command": "f", "stdin": text + "x" * MAX_INLINE_STREAM_BYTES}}
        document = {"template": template, "parameters": {"n": {"range": [0, 2]}}}
        result = expect_json(shared_site.post(BATCHES, json=document), status)
        if status == 422:
            assert result["field"] == "template.execute.stdin"


# -- reading ---------------------------------------------------------------------------------


def test_wait_returns_the_finished_batch(site: Site) -> None:
    batch = submit(site, tasks=[echo(0), echo(1)], reduce=echo("end"))
    run_tasks(site, 2, {"t1": Verdict.RUNTIME_ERROR})
    job = site.executor.take()
    assert (job.task.reduces, job.task.name) == (batch["id"], "tend")
    assert expect_json(site.get(batch["links"]["self"]), 200)["status"] == "finishing"
    site.executor.finish(job, make_result())
    finished = wait_until_done(site, batch)
    assert (finished["status"], finished["counts"]) == ("done", {"run_failed": 1, "success": 1})
    assert (finished["reduce_task"], finished["reduce_status"]) == (job.task.id, "success")
    assert finished["done_time"].endswith("Z")
    assert (finished["rate"] > 0, finished["eta"]) == (True, None)
    task = expect_json(site.get(f"/api/v1/tasks/{job.task.id}"), 200)
    assert (task["batch"], task["reduces"], task["index"]) == (None, batch["id"], None)


def test_eta_is_remaining_tasks_divided_by_rate() -> None:
    batch = Batch(
        id=BatchId("01ARZ3NDEKTSV4RRFFQ69G5FAV"), user=UserName("u"), source=BatchSource.TEMPLATE,
        created=1.0, closed=1.0, total=1000, generated=600,
    )  # fmt: skip
    counts: dict[str, int] = {Status.SUCCESS: 400, Status.PENDING: 150, Status.RUNNING: 50}
    view = BatchView(
        batch=batch,
        counters=BatchCounters(counts=counts, ended={100: 100}),
        status=BatchStatus.RUNNING,
        now=1010.0,
    )
    out = batch_out(view, "")
    assert (out.rate, out.eta, out.to_generate) == (10.0, 60.0, 400)
    stalled = msgspec.structs.replace(view, counters=BatchCounters(counts=counts))
    assert (batch_out(stalled, "").rate, batch_out(stalled, "").eta) == (0.0, None)


def test_batches_are_listed_newest_first_and_filtered(site: Site) -> None:
    ids = [submit(site, tasks=[echo(n)], name=f"b{n}", labels={"n": str(n)})["id"] for n in "012"]
    page = expect_json(site.get(f"{BATCHES}?limit=2"), 200)
    assert [item["id"] for item in page["items"]] == [ids[2], ids[1]]
    rest = expect_json(site.get(f"{BATCHES}?limit=2&cursor={page['next']}"), 200)
    assert ([item["id"] for item in rest["items"]], rest["next"]) == ([ids[0]], None)
    run_tasks(site, 1)
    wait_until_done(site, page["items"][0] | {"links": {"self": f"{BATCHES}/{ids[0]}"}})

    def listed_names(query: str) -> list[str]:
        return [item["name"] for item in expect_json(site.get(f"{BATCHES}?{query}"), 200)["items"]]

    assert listed_names("label=n:1") == ["b1"]
    assert listed_names("live=true") == ["b2", "b1"]
    assert listed_names("live=false") == ["b0"]
    assert listed_names("search=B2") == ["b2"]
    assert listed_names(f"search={ids[1]}") == ["b1"]
    assert listed_names("since=2020-01-01T00:00:00Z") == ["b2", "b1", "b0"]
    assert listed_names("until=2020-01-01T00:00:00Z") == []
    assert listed_names("user=nobody") == []
    for query, field in (("limit=0", "limit"), ("cursor=x", "cursor"), ("label=x", "label")):
        assert expect_error(site.get(f"{BATCHES}?{query}"))["field"] == field


def test_the_tasks_of_a_batch_are_listed_as_all_tasks_are(site: Site) -> None:
    batch = submit(site, tasks=[echo(n) for n in range(3)])
    for seconds in (2.0, 3.0, 1.0):
        job = site.executor.take()
        site.pass_time(seconds)
        site.executor.finish(job, make_result(execute=StepResult(exit_code=0, wall_time=seconds)))
    site.submit()
    path = batch["links"]["tasks"]
    slow = expect_json(site.get(f"{path}?order=slowest"), 200)["items"]
    assert [item["name"] for item in slow] == ["t1", "t0", "t2"]
    by_query = expect_json(
        site.get(f"/api/v1/tasks?batch={batch['id']}&order=slowest&limit=2"), 200
    )
    assert by_query["items"] == slow[:2]
    assert expect_json(site.get(f"{path}?status=pending"), 200)["items"] == []
    assert expect_json(site.get(f"/api/v1/tasks?batch={batch['id']}"), 200)["total"] == 3
    assert expect_error(site.get("/api/v1/tasks?order=slowest"))["field"] == "order"
    assert expect_error(site.get("/api/v1/tasks?batch=x"))["field"] == "batch"


def test_results_come_a_line_a_task_in_order(site: Site) -> None:
    batch = submit(site, tasks=[echo(n) for n in range(230)])
    run_tasks(site, 2)
    response = site.get(batch["links"]["results"])
    assert (response.status_code, response.mimetype) == (200, NDJSON_TYPE)
    assert response.data.endswith(b"\n")
    lines = [json.loads(line) for line in response.data.splitlines()]
    assert [line["index"] for line in lines] == list(range(230))
    assert {line["status"] for line in lines} == {"success", "pending"}
    assert (lines[0]["id"], lines[0]["name"]) == (tasks_of(site, batch)[0]["id"], "t0")
    rest = site.get(f"{batch['links']['results']}?after={lines[227]['id']}").data.splitlines()
    assert [json.loads(line)["index"] for line in rest] == [228, 229]
    assert expect_error(site.get(f"{batch['links']['results']}?after=x"))["field"] == "after"


def test_finished_results_are_those_of_the_named_tasks_that_are_done(site: Site) -> None:
    batch = submit(site, tasks=[echo(n) for n in range(4)])
    run_tasks(site, 2)
    path = f"/api/v1/batches/{batch['id']}/finished"

    response = site.get(f"{path}?indexes=9,3,1,1")

    assert [json.loads(line)["index"] for line in response.data.splitlines()] == [1]
    assert site.get(f"{path}?indexes=3").data == b""
    for indexes in ("", "-1", str(1 << 70), ",".join(["1"] * 1001)):
        assert expect_error(site.get(f"{path}?indexes={indexes}"))["field"] == "indexes"


def test_state_event_is_sent_on_change_and_rate_only_on_heartbeat() -> None:
    state = {"counts": {"pending": 1}, "rate": 1.0, "eta": 1.0}
    slower = {**state, "rate": 0.5, "eta": 2.0}
    assert next_event(None, state, keepalive_due=False).startswith("event: state\n")
    assert next_event(state, {**state, "counts": {}}, keepalive_due=False).startswith(
        "event: state\n"
    )
    assert next_event(state, slower, keepalive_due=False) == ""
    assert next_event(state, slower, keepalive_due=True).startswith("event: state\n")
    assert next_event(state, state, keepalive_due=True) == ": alive\n\n"


def test_events_report_each_change_until_done(site: Site) -> None:
    batch = submit(site, tasks=[echo(0), echo(1)])
    response = site.get(batch["links"]["events"])
    assert response.mimetype == "text/event-stream"
    events = _parse_events(response.iter_encoded())
    name, state = next(events)
    assert (name, state["counts"], state["done"]) == ("state", {"pending": 2}, False)
    run_tasks(site, 1)
    received = [next(events)]
    while received[-1][1]["counts"].get("success") != 1:
        received.append(next(events))
    run_tasks(site, 1)
    received += events
    assert [name for name, _ in received[-2:]] == ["state", "done"]
    assert (received[-2][1]["status"], received[-2][1]["counts"]) == ("done", {"success": 2})
    assert received[-1][1] == {"id": batch["id"]}
    response.close()


def _parse_events(chunks: Iterable[bytes]) -> Iterator[Any]:
    for chunk in chunks:
        lines = dict(
            line.split(": ", 1) for line in chunk.decode().splitlines() if line and line[0] != ":"
        )
        if "event" in lines:
            yield lines["event"], json.loads(lines["data"])


# -- changing --------------------------------------------------------------------------------


def test_cancelling_ends_all_of_it(site: Site) -> None:
    batch = submit(site, tasks=[echo(0), echo(1)])
    job = site.executor.take()
    assert expect_json(site.call("DELETE", batch["links"]["self"]), 202)["status"] == "cancelling"
    assert site.executor.cancelled() == [(job.task.id, job.number)]
    site.executor.finish(job, None, killed=True)
    finished = wait_until_done(site, batch)
    assert (finished["status"], finished["counts"]) == ("cancelled", {"cancelled": 2})
    assert finished["cancel_requested_at"]
    assert expect_json(site.call("DELETE", batch["links"]["self"]), 200)["status"] == "cancelled"


def test_failed_task_is_retried_at_its_index(site: Site) -> None:
    batch = submit(site, tasks=[echo(0), echo(1)])
    run_tasks(site, 2, {"t1": Verdict.RUNTIME_ERROR})
    wait_until_done(site, batch)
    first = tasks_of(site, batch)[1]["id"]
    expect_error(site.call("DELETE", batch["links"]["self"]), 409, "already_done")
    assert not expect_json(site.post(f"{batch['links']['self']}/retry"), 200)["done"]
    run_tasks(site, 1)
    assert wait_until_done(site, batch)["counts"] == {"success": 2}
    second = tasks_of(site, batch)[1]["id"]
    assert expect_json(site.get(f"/api/v1/tasks/{first}"), 200)["retried_by"] == second
    assert expect_json(site.get(f"/api/v1/tasks/{second}"), 200)["index"] == 1


def test_purging_removes_a_done_batch_with_its_tasks(site: Site) -> None:
    batch = submit(site, tasks=[echo(0)])
    path = batch["links"]["self"]
    expect_error(site.post(f"{path}/purge"), 409, "not_done")
    run_tasks(site, 1)
    wait_until_done(site, batch)
    assert site.post(f"{path}/purge").status_code == 204
    expect_error(site.get(path), 404, "not_found")


# -- authorization ---------------------------------------------------------------------------

CALLS = [
    ("GET", ""),
    ("DELETE", ""),
    ("GET", "/tasks"),
    ("POST", "/tasks"),
    ("POST", "/close"),
    ("POST", "/retry"),
    ("POST", "/purge"),
    ("GET", "/results"),
    ("GET", "/events"),
]


def test_batches_of_other_users_are_404(auth_site: Site) -> None:
    mine = auth_site.token("ann", Role.SUBMITTER)
    other = auth_site.token("bob", Role.SUBMITTER)
    batch = expect_json(auth_site.post(BATCHES, json={"tasks": [echo(0)]}, token=mine))
    for method, path in CALLS:
        json_: Any = {"tasks": []} if path == "/tasks" and method == "POST" else None
        response = auth_site.call(method, batch["links"]["self"] + path, token=other, json=json_)
        expect_error(response, 404, "not_found")
    response = stream(auth_site, [echo(1)], path=batch["links"]["tasks"], token=other)
    expect_error(response, 404, "not_found")
    assert expect_json(auth_site.get(BATCHES, token=other), 200)["items"] == []
    listed = expect_json(auth_site.get(f"/api/v1/tasks?batch={batch['id']}", token=other), 200)
    assert listed["items"] == []
    expect_error(auth_site.get(f"{BATCHES}?user=ann", token=other), 403, "forbidden")
    assert len(expect_json(auth_site.get(BATCHES, token=mine), 200)["items"]) == 1


def test_an_administrator_adds_to_anybodys_batch_in_their_name(auth_site: Site) -> None:
    mine = auth_site.token("ann", Role.SUBMITTER)
    admin = auth_site.token("root", Role.ADMIN)
    batch = expect_json(auth_site.post(BATCHES, json={"tasks": [], "open": True}, token=mine))
    expect_json(
        auth_site.post(batch["links"]["tasks"], json={"tasks": [echo(0)]}, token=admin), 200
    )
    page = expect_json(auth_site.get(batch["links"]["tasks"], token=mine), 200)
    assert [task["user"] for task in page["items"]] == ["ann"]
    assert len(expect_json(auth_site.get(f"{BATCHES}?user=ann", token=admin), 200)["items"]) == 1


def test_a_reader_reads_only(auth_site: Site) -> None:
    submitter = auth_site.token("ann", Role.SUBMITTER)
    reader = auth_site.token("ann", Role.READER)
    batch = expect_json(auth_site.post(BATCHES, json={"tasks": [echo(0)]}, token=submitter))
    for method, path in CALLS:
        if method == "GET" and path != "/events":
            assert auth_site.get(batch["links"]["self"] + path, token=reader).status_code == 200
        elif method != "GET":
            response = auth_site.call(method, batch["links"]["self"] + path, token=reader)
            expect_error(response, 403, "forbidden")
    expect_error(auth_site.post(BATCHES, json={"tasks": [echo(0)]}, token=reader), 403, "forbidden")
    expect_error(stream(auth_site, [echo(0)], token=reader), 403, "forbidden")
    expect_error(stream(auth_site, [echo(0)]), 401, "unauthenticated")


@pytest.mark.parametrize(("method", "path"), CALLS)
def test_unknown_batch_is_404(shared_site: Site, method: str, path: str) -> None:
    for id_ in ("01ARZ3NDEKTSV4RRFFQ69G5FAV", "x", "..%2F.."):
        json_: Any = {"tasks": []} if path == "/tasks" and method == "POST" else None
        assert shared_site.call(method, f"{BATCHES}/{id_}{path}", json=json_).status_code == 404


def test_every_kind_of_batch_takes_a_ttl(site: Site) -> None:
    assert submit(site, tasks=[echo(1)])["ttl"] is None
    assert submit(site, tasks=[echo(1)], ttl=60)["ttl"] == 60
    assert submit(site, **SWEEP, parameters={"n": {"list": [1]}}, ttl=60)["ttl"] == 60
    assert expect_json(stream(site, [echo(1)], "?ttl=60"))["ttl"] == 60


@pytest.mark.parametrize("ttl", ["-1", "1e12", "nan"])
def test_ttl_out_of_range_is_rejected(site: Site, ttl: str) -> None:
    assert expect_error(stream(site, [echo(1)], f"?ttl={ttl}"))["field"] == "ttl"


@pytest.mark.parametrize(
    "values", [{"parameters": {"x": {"list": ["a", "$b", "c"]}}}, {"csv": "x\na\n$b\nc\n"}]
)
def test_a_sweep_is_refused_if_any_value_would_become_shell_code(site: Site, values: Any) -> None:
    template = {"execute": {"command": "echo '{x}'"}}
    response = site.post("/api/v1/batches", json={"template": template, **values})
    assert response.status_code == 422
    assert "'$b' has shell characters" in response.text
