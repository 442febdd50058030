"""Batch pages: progress, failing and slow parameters, and results."""

from __future__ import annotations

import html
import re
from typing import Any

import pytest

from accord.core.lifecycle.batch import (
    THROUGHPUT_BUCKET_SECONDS,
    Batch,
    BatchCounters,
    BatchSource,
    BatchStatus,
    BatchView,
)
from accord.core.lifecycle.status import Status
from accord.core.model.ids import BatchId
from accord.core.model.result import Content, Verdict, inline_content
from accord.core.model.user import LOCAL_USER, Role
from accord.gateway.api.responses import batch_out
from accord.gateway.web.widgets.progress_bar import BAR_WIDTH, progress_segments
from accord.gateway.web.widgets.throughput_chart import build_throughput_chart
from tests.support.builders import make_result, make_step_result
from tests.support.site import Site
from tests.unit.gateway.api.test_batches import submit

HOSTILE = "<script>alert(1)</script>&\"'"
PNG = b"\x89PNG\r\n\x1a\n" + b"the rest of a picture"
TEMPLATE: dict[str, Any] = {"execute": {"command": "f {n}"}}
REDUCE: dict[str, Any] = {"execute": {"command": "join"}, "outputs": ["**"]}


def submit_sweep(site: Site, count: int, **extra: Any) -> dict[str, Any]:
    """Submit a batch of ``count`` tasks that vary in n."""
    return submit(site, template=TEMPLATE, parameters={"n": {"range": [0, count]}}, **extra)


def duration_of(number: int) -> float:
    """Return a task's duration in seconds, which is not monotonic in its index."""
    return number * 7 % 15 / 10


def finish_all(site: Site, batch: dict[str, Any], *failing: int, **finish: Any) -> None:
    """Finish all tasks, failing those in ``failing``; then the reduce task with the result ``finish``."""
    for _ in range(batch["total"]):
        job = site.executor.take()
        number = int(job.task.parameters["n"])
        bad: dict[str, Any] = {"exit_code": 1} if number in failing else {}
        verdict = Verdict.RUNTIME_ERROR if bad else Verdict.OK
        step = make_step_result(wall_time=duration_of(number), **bad)
        site.pass_time(duration_of(number))
        site.executor.finish(job, make_result(verdict=verdict, execute=step))
    if finish:
        site.executor.finish(site.executor.take(), make_result(**finish))
    assert get_json(site, f"{batch['links']['self']}?wait=30")["done"]


def page_of(site: Site, batch: dict[str, Any], **options: Any) -> str:
    response = site.get(batch["links"]["page"], **options)
    assert response.status_code == 200, response.text
    return response.text


def get_json(site: Site, path: str) -> dict[str, Any]:
    """Return the API's response."""
    document: dict[str, Any] = site.get(path).json or {}
    return document


def section(page: str, name: str) -> str:
    """A part of the page by its id."""
    return page.split(f'<section id="{name}"', 1)[1].split("<section id=", 1)[0]


def parameters_in(part: str) -> list[str]:
    return re.findall(r'<code class="text-break">(\w+=.*?)</code>', part)


# -- one batch -------------------------------------------------------------------------------


def test_batch_page_shows_progress_and_parameters(site: Site) -> None:
    batch = submit(
        site,
        template={"execute": {"command": f"f {{n}} {HOSTILE}"}},
        parameters={"n": {"range": [0, 20]}, "c": {"list": [HOSTILE, 0.5]}},
        name=HOSTILE,
    )
    for _ in range(3):
        site.executor.finish(site.executor.take(), make_result())
    page = page_of(site, batch)
    assert HOSTILE not in page
    assert 'aria-valuenow="3"' in page
    assert 'aria-valuemax="40"' in page
    assert f"{batch['links']['events']}" in page
    unescaped = html.unescape(page)
    for text in ("3 of 40 tasks are done", "0, 1, 2, … 17, 18, 19", f"{HOSTILE}, 0.5", "batch.js"):
        assert text in unescaped
    pending = f"/tasks?batch={batch['id']}&status=success"
    assert "3 success" in re.sub(r"<[^>]+>", "", page)
    assert pending in unescaped


def test_slowest_and_failing_tasks_are_listed_by_parameters(site: Site) -> None:
    batch = submit_sweep(site, 15)
    finish_all(site, batch, 3, 7)
    page = page_of(site, batch)
    assert parameters_in(section(page, "slowest")) == [
        f"n={n}" for n in sorted(range(15), key=duration_of, reverse=True)[:5]
    ]
    assert sorted(parameters_in(section(page, "failing"))) == ["n=3", "n=7"]
    (failed_url,) = re.findall(r'href="([^"]+)">All failed tasks', page)
    assert sorted(parameters_in(site.get(html.unescape(failed_url)).text)) == ["n=3", "n=7"]
    assert "batch.js" not in page


def test_empty_batch_has_a_page(site: Site) -> None:
    page = page_of(site, submit(site, tasks=[], open=True))
    assert "receiving" in page
    assert "No tasks yet" in page


def test_reduce_task_result_is_shown_with_its_images(site: Site) -> None:
    outputs = {"out/a b.png": inline_content(PNG), "table.csv": inline_content(b"1,2")}
    batch = submit_sweep(site, 2, reduce=REDUCE)
    finish_all(site, batch, execute=make_step_result(b"joined <2>"), output_files=outputs)
    page = page_of(site, batch)
    result = section(page, "result")
    assert "joined &lt;2&gt;" in result
    assert "outputs/table.csv" in result
    (source,) = re.findall(r'<img class="output-image" src="([^"]+)"', result)
    response = site.get(source)
    assert response.data == PNG
    assert response.content_type == "image/png"


def test_a_failed_reduce_task_marks_the_batch_and_is_named_once(site: Site) -> None:
    batch = submit_sweep(site, 1, reduce=REDUCE)
    finish_all(site, batch, verdict=Verdict.RUNTIME_ERROR, execute=make_step_result(exit_code=1))
    page = page_of(site, batch)
    assert ("with unsuccessful tasks" in page, "task did not succeed" in page) == (True, True)
    assert "runtime error" in section(page, "result")
    assert "exit code" not in section(page, "result")


def test_a_batch_says_why_none_of_its_tasks_runs(site: Site) -> None:
    batch = submit(site, tasks=[TEMPLATE, TEMPLATE])
    assert "There is no executor" in page_of(site, batch)
    site.executor.take()
    assert "No task is running" not in page_of(site, batch)


def test_no_result_is_shown_without_a_reduce_task(site: Site) -> None:
    batch = submit_sweep(site, 1)
    finish_all(site, batch)
    assert "Result" not in section(page_of(site, batch), "result")


def test_pages_of_batches_have_no_inline_script_or_style(site: Site) -> None:
    batch = submit_sweep(site, 3, reduce=REDUCE)
    site.executor.finish(site.executor.take(), make_result())
    for path in ("/batches", batch["links"]["page"], f"/tasks?batch={batch['id']}"):
        page = site.get(path).text
        assert not re.search(r'(?:src|href|action)="(?:https?:)?//', page)
        assert not re.search(r"<script(?![^>]* src=)|<style|\son\w+=|\sstyle=", page)


# -- pictures --------------------------------------------------------------------------------


def finish_with_outputs(site: Site, kept: dict[str, Content]) -> str:
    """Run a task that produces these output files, and return its id."""
    task_id: str = site.submit()["id"]
    site.executor.finish(site.executor.take(), make_result(output_files=kept))
    return task_id


@pytest.mark.parametrize(
    ("head", "media"),
    [
        (PNG, "image/png"),
        (b"\xff\xd8\xff\xe0\x00\x10JFIF", "image/jpeg"),
        (b"GIF89a\x01\x00", "image/gif"),
    ],
    ids=["png", "jpeg", "gif"],
)
def test_image_content_type_is_detected_from_its_bytes(site: Site, head: bytes, media: str) -> None:
    task_id = finish_with_outputs(
        site, {"one.png": inline_content(head + b"<script>alert(1)</script>")}
    )
    response = site.get(f"/tasks/{task_id}/images/one.png")
    assert response.content_type == media
    assert response.headers["X-Content-Type-Options"] == "nosniff"
    assert response.headers["Content-Security-Policy"] == "sandbox; default-src 'none'"
    assert response.headers["Content-Disposition"].startswith("attachment")
    assert response.headers["Cross-Origin-Resource-Policy"] == "same-origin"
    assert f"/tasks/{task_id}/images/one.png" in site.get(f"/tasks/{task_id}").text


@pytest.mark.parametrize(
    "data",
    [
        b"<html><script>alert(1)</script>",
        b"<svg xmlns='http://www.w3.org/2000/svg' onload='alert(1)'/>",
        b" \x89PNG\r\n\x1a\n",
        b"\x89PNG",
        b"",
    ],
    ids=["html", "svg", "later", "cut", "empty"],
)
def test_non_image_is_never_served_as_an_image(site: Site, data: bytes) -> None:
    task_id = finish_with_outputs(
        site, {"one.png": inline_content(data), "one.svg": inline_content(data)}
    )
    for name in ("one.png", "one.svg"):
        response = site.get(f"/tasks/{task_id}/images/{name}")
        assert response.status_code == 404
        assert data[1:] not in response.data or not data[1:]
    assert "<img" not in site.get(f"/tasks/{task_id}").text
    assert site.get(f"/api/v1/tasks/{task_id}/files/outputs/one.png").data == data


def test_only_output_files_are_served_as_images_and_only_to_their_owner(auth_site: Site) -> None:
    mine, others = auth_site.token("ann", Role.SUBMITTER), auth_site.token("bob", Role.SUBMITTER)
    task_id = auth_site.submit(mine, execute={"command": "true"})["id"]
    kept, printed = {"one.png": inline_content(PNG)}, make_step_result(PNG)
    auth_site.executor.finish(
        auth_site.executor.take(), make_result(execute=printed, output_files=kept)
    )
    path = f"/tasks/{task_id}/images/"
    assert auth_site.get(f"{path}one.png", token=mine).status_code == 200
    assert auth_site.get(f"{path}one.png", token=others).status_code == 404
    assert auth_site.get(f"{path}stdout", token=mine).status_code == 404


# -- buttons ---------------------------------------------------------------------------------


def test_cancel_retry_and_purge_by_button(site: Site) -> None:
    batch = submit_sweep(site, 3)
    path = batch["links"]["page"]
    response = site.post(f"{path}/cancel")
    assert (response.status_code, response.headers["Location"]) == (303, path)
    assert get_json(site, f"{batch['links']['self']}?wait=30")["status"] == "cancelled"
    assert "Continue" in page_of(site, batch)
    assert site.post(f"{path}/retry").headers["Location"] == path
    finish_all(site, batch, 1)
    page = page_of(site, batch)
    assert "Retry failed" in page
    assert f'action="{path}/purge"' in page
    assert f'action="{path}/cancel"' not in page
    assert site.post(f"{path}/purge").headers["Location"] == "/batches"
    assert site.get(path).status_code == 404
    assert batch["id"] not in site.get("/batches").text


def test_late_cancel_redirects_to_the_finished_batch(site: Site) -> None:
    batch = submit_sweep(site, 1)
    finish_all(site, batch)
    response = site.post(f"{batch['links']['page']}/cancel")
    assert (response.status_code, response.headers["Location"]) == (303, batch["links"]["page"])


def test_only_applicable_actions_are_offered(site: Site) -> None:
    batch = submit_sweep(site, 1)
    page = page_of(site, batch)
    for verb, offered in (("cancel", True), ("retry", False), ("purge", False)):
        assert (f"/{verb}" in page) == offered
    refused = site.post(f"{batch['links']['page']}/purge")
    assert refused.status_code == 409


def test_a_reader_reads_and_another_user_sees_nothing(auth_site: Site) -> None:
    mine, other = auth_site.token("ann", Role.SUBMITTER), auth_site.token("bob", Role.SUBMITTER)
    reader = auth_site.token("ann", Role.READER)
    document = {"template": TEMPLATE, "parameters": {"n": {"range": [0, 2]}}}
    batch = auth_site.post("/api/v1/batches", json=document, token=mine).json
    assert batch is not None
    path = batch["links"]["page"]
    assert "/cancel" in page_of(auth_site, batch, token=mine)
    assert "/cancel" not in page_of(auth_site, batch, token=reader)
    for verb in ("cancel", "retry", "purge"):
        assert auth_site.post(f"{path}/{verb}", token=reader).status_code == 403
        assert auth_site.post(f"{path}/{verb}", token=other).status_code == 404
    assert auth_site.get(path, token=other).status_code == 404
    assert batch["id"] not in auth_site.get("/batches", token=other).text
    assert batch["id"] in auth_site.get("/batches", token=reader).text
    assert auth_site.get(path).headers["Location"] == f"/sign-in?next={path}"


# -- lists -----------------------------------------------------------------------------------


def test_the_list_of_batches_filters_and_pages(site: Site) -> None:
    batches = [submit_sweep(site, 1, name=f"sweep {n}", labels={"k": f"v{n}"}) for n in range(3)]
    ids = [batch["id"] for batch in batches]
    finish_all(site, batches[0])
    page = site.get("/batches?limit=2&search=&label=&live=").text
    assert ids[2] in page
    assert ids[0] not in page
    (next_url,) = re.findall(r'rel="next" href="([^"]+)"', page)
    assert ids[0] in site.get(html.unescape(next_url)).text
    for query, expected in (
        ("search=SWEEP+1", [1]),
        ("label=k:v2", [2]),
        ("live=true", [1, 2]),
        ("live=false", [0]),
        ("search=nothing", []),
    ):
        page = site.get(f"/batches?{query}").text
        assert [n for n in range(3) if ids[n] in page] == expected, query
    assert "No batches found" in page
    assert site.get("/batches?label=k").status_code == 422


def test_task_list_filters_by_batch(site: Site) -> None:
    batch = submit_sweep(site, 3)
    site.executor.take()  # they are made
    single = site.submit()["id"]
    page = site.get(f"/tasks?batch={batch['id']}&limit=2&order=oldest").text
    assert parameters_in(page) == ["n=0", "n=1"]
    assert single not in page
    assert f'name="batch" value="{batch["id"]}"' in page
    (next_url,) = re.findall(r'rel="next" href="([^"]+)"', page)
    assert parameters_in(site.get(html.unescape(next_url)).text) == ["n=2"]
    assert 'name="batch"' not in site.get("/tasks").text
    assert site.get("/tasks?batch=nonsense").status_code == 422


def test_task_page_links_to_its_batch(site: Site) -> None:
    batch = submit_sweep(site, 2, reduce=REDUCE)
    finish_all(site, batch, 1, output_files={})
    ids = [
        task["id"] for task in get_json(site, f"{batch['links']['tasks']}?order=oldest")["items"]
    ]
    page = site.get(f"/tasks/{ids[1]}").text
    assert f'index 1 in <a href="{batch["links"]["page"]}"' in page
    assert parameters_in(page)[0] == "n=1"
    reduce = get_json(site, batch["links"]["self"])["reduce_task"]
    assert f'reduce task of <a href="{batch["links"]["page"]}"' in site.get(f"/tasks/{reduce}").text


# -- shapes ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("counts", "total", "widths"),
    [
        ({}, 0, [0, 0, 0, 0, 0]),
        ({Status.SUCCESS: 5, Status.RUNNING: 1, Status.PENDING: 4}, 10, [500, 0, 0, 0, 100]),
        ({Status.SUCCESS: 999_999, Status.FAILED: 1}, 1_000_000, [997, 0, 3, 0, 0]),
        (
            {Status.SUCCESS: 500_000, Status.WRONG_ANSWER: 1, Status.CANCELLED: 2},
            1_000_000,
            [500, 3, 0, 3, 0],
        ),
    ],
)
def test_progress_bar_shows_every_status_and_never_overflows(
    counts: dict[str, int], total: int, widths: list[int]
) -> None:
    batch = Batch(
        id=BatchId("0" * 26), user=LOCAL_USER, source=BatchSource.LIST, created=0.0, total=total
    )
    view = BatchView(
        batch=batch, counters=BatchCounters(counts=counts), status=BatchStatus.RUNNING, now=0.0
    )
    parts = progress_segments(batch_out(view, ""))
    assert [part.width for part in parts] == widths
    assert all(part.start + part.width <= BAR_WIDTH for part in parts)


def test_throughput_has_a_bar_for_each_ten_seconds_and_round_axes() -> None:
    counters = BatchCounters(ended={100: 4, 103: 7})
    chart = build_throughput_chart(counters, 105 * THROUGHPUT_BUCKET_SECONDS, live=True)
    assert chart is not None
    assert chart.bars == [(4, 50), (0, 0), (0, 0), (7, 87.5), (0, 0), (0, 0)]
    assert chart.count_ticks == [(0, 100), (2, 75), (4, 50), (6, 25), (8, 0)]
    assert chart.time_ticks == [(0, 100), (20, 66.7), (40, 33.3), (60, 0)]
    finished = build_throughput_chart(counters, 9e9, live=False)
    assert finished is not None
    assert [count for count, _ in finished.bars] == [0, 0, 4, 0, 0, 7]
    stalled = build_throughput_chart(counters, 9e9, live=True)
    assert stalled is not None
    assert [count for count, _ in stalled.bars] == [0] * 60
    assert build_throughput_chart(BatchCounters(), 0.0, live=True) is None


def test_batch_page_shows_dependencies_and_dependents(site: Site) -> None:
    first = site.submit(execute={"command": "true"}, name="prepare")
    second = site.submit(execute={"command": "true"}, name="<more>", after=first["id"])
    batch = submit_sweep(site, 2, after=second["id"])
    last = site.submit(execute={"command": "true"}, after=batch["id"])
    order = section(page_of(site, batch), "order")
    positions = [order.index(text) for text in ("&lt;more&gt;", "prepare", last["id"])]
    assert positions == sorted(positions)
    page = site.get(f"/tasks/{last['id']}").text
    assert "Dependencies" in page
    assert batch["links"]["page"] in page
