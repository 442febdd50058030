"""A retry from any button: what it may edit, and when it takes its task's place in a sweep."""

from __future__ import annotations

import json
from typing import Any

import pytest

from accord.core.model.result import Verdict
from accord.grader.labels import GRADER_LABELS
from tests.support.builders import make_result, make_step_result
from tests.support.site import Site
from tests.unit.gateway.api.test_batches import submit
from tests.unit.gateway.web.test_batch_pages import REDUCE, finish_all, get_json, page_of

Document = dict[str, Any]
PROGRAM = {"language": "python", "source": "print(1)", "args": ["{n}"]}
FAILURE = make_result(verdict=Verdict.RUNTIME_ERROR, execute=make_step_result(exit_code=1))


def start_sweep(site: Site, template: Document = PROGRAM, **fields: Any) -> Document:
    return submit(site, template=template, parameters={"n": {"range": [0, 3]}}, **fields)


def read_results(site: Site, batch: Document) -> list[Document]:
    return [json.loads(line) for line in site.get(batch["links"]["results"]).text.splitlines()]


def finish_next(site: Site, batch: Document, result: Any = None) -> None:
    site.executor.finish(site.executor.take(), result or make_result())
    assert get_json(site, f"{batch['links']['self']}?wait=30")["done"]


@pytest.mark.parametrize("url", ["/tasks/{}/retry", "/api/v1/tasks/{}/retry", "/tasks"])
def test_a_retry_takes_its_place_in_the_sweep_and_the_reduce_task_runs_again(
    site: Site, url: str
) -> None:
    batch = start_sweep(site, reduce=REDUCE)
    finish_all(site, batch, 1, verdict=Verdict.OK)
    failed = read_results(site, batch)[1]["id"]
    site.pass_time(300)

    for _ in range(2):  # a second click changes nothing
        data = {"action_name": "retry"} if url == "/tasks" else None
        assert site.post(url.format(failed), data=data).status_code < 400
    site.executor.finish(site.executor.take(), make_result())
    reduce = site.executor.take()
    assert reduce.task.reduces == batch["id"]
    site.executor.finish(reduce, make_result())

    assert get_json(site, f"{batch['links']['self']}?wait=30")["counts"] == {"success": 3}
    assert [(row["status"], row["edited"]) for row in read_results(site, batch)] == [
        ("success", [])
    ] * 3
    assert get_json(site, "/api/v1/tasks")["total"] == 6
    assert "min" not in page_of(site, batch).partition("It took")[2].partition("<")[0]


def test_a_retry_during_the_reduce_task_gets_another_one(site: Site) -> None:
    batch = start_sweep(site, reduce=REDUCE)
    jobs = [site.executor.take() for _ in range(3)]
    for job in jobs:
        site.executor.finish(job, FAILURE)
    site.executor.take()

    site.post(f"/tasks/{jobs[0].task.id}/retry")
    site.executor.finish(site.executor.take(), make_result())
    assert site.executor.take().task.reduces == batch["id"]


def test_an_edited_retry_is_marked_and_stays_edited(site: Site) -> None:
    batch = start_sweep(site)
    finish_all(site, batch, 1)
    url = f"/tasks/{read_results(site, batch)[1]['id']}/retry"

    site.post(url, data={"source": "print(2)"})
    finish_next(site, batch)
    site.post(url, data={"source": "print(3)"})  # the same form again
    finish_next(site, batch, FAILURE)
    site.post(f"{batch['links']['page']}/retry")
    finish_next(site, batch)

    rows = read_results(site, batch)
    assert [(row["parameters"]["n"], row["edited"]) for row in rows] == [
        (0, []),
        (1, ["source"]),
        (2, []),
    ]
    assert site.get(f"/api/v1/tasks/{rows[1]['id']}/files/source/main.py").data == b"print(3)"
    assert page_of(site, batch).count("edited: source") == 1


@pytest.mark.parametrize(("labels", "index"), [(GRADER_LABELS, 1), ({}, 0)])
def test_a_graded_or_successful_task_keeps_its_place(site: Site, labels: Any, index: int) -> None:
    batch = start_sweep(site, PROGRAM | {"labels": labels})
    finish_all(site, batch, 1)
    before = read_results(site, batch)
    retry = site.post(f"/api/v1/tasks/{before[index]['id']}/retry").json or {}
    assert (retry["batch"], read_results(site, batch)) == (None, before)


def test_a_retry_of_an_older_attempt_undoes_no_edit(site: Site) -> None:
    batch = start_sweep(site)
    finish_all(site, batch, 1)
    url = f"/api/v1/tasks/{read_results(site, batch)[1]['id']}/retry"
    site.post(url, json={"source": "print(2)"})
    finish_next(site, batch, FAILURE)
    site.post(url)
    finish_next(site, batch)
    assert read_results(site, batch)[1]["edited"] == ["source"]
    assert site.post(url, json={"limits": {"wall": 9}}).status_code == 409


def test_retry_all_takes_more_tasks_than_one_call_of_the_judicator(site: Site) -> None:
    batch = submit(site, template=PROGRAM, parameters={"n": {"range": [0, 101]}})
    site.executor.finish(site.executor.take(), FAILURE)  # now all tasks exist
    site.post(f"{batch['links']['page']}/cancel")
    assert get_json(site, f"{batch['links']['self']}?wait=30")["done"]
    assert "101 tasks retried" in site.post("/tasks", data={"action_name": "retry"}).text


def test_a_retry_does_not_resume_a_sweep_that_was_cancelled_halfway(site: Site) -> None:
    batch = submit(site, template=PROGRAM, parameters={"n": {"range": [0, 99]}}, cushion=1)
    job = site.executor.take()
    site.executor.finish(job, FAILURE)
    site.post(f"{batch['links']['page']}/cancel")
    assert (site.post(f"/api/v1/tasks/{job.task.id}/retry").json or {})["batch"] is None


def test_a_sweep_is_not_replayed_with_changes_that_later_tasks_would_lack(site: Site) -> None:
    batch = start_sweep(site, cushion=1)
    response = site.post(f"{batch['links']['self']}/replay", json={"source": "print(2)"})
    assert (response.status_code, "created yet" in response.text) == (409, True)


def test_a_template_that_did_not_fit_is_never_run_unfilled(site: Site) -> None:
    template = {"execute": {"command": "f"}, "outputs": ["{n}"]}
    batch = submit(site, template=template, parameters={"n": {"list": ["a", "../b", "c"]}})
    site.executor.finish(site.executor.take(), make_result())
    finish_next(site, batch)
    rejected = read_results(site, batch)[1]["id"]
    assert site.post(f"/api/v1/tasks/{rejected}/retry").status_code == 422
    assert (site.post(f"{batch['links']['self']}/replay", json={}).json or {})["tasks"] == []


@pytest.mark.parametrize("search", ["n=1", " N=1 ", "%231", "{id}+"])
def test_a_task_is_found_by_what_its_row_shows(site: Site, search: str) -> None:
    batch = start_sweep(site)
    finish_all(site, batch)
    task = read_results(site, batch)[1]["id"]
    found = get_json(site, f"/api/v1/tasks?batch={batch['id']}&search={search.format(id=task)}")
    assert [item["id"] for item in found["items"]] == [task]


def test_a_sweep_can_be_edited_as_a_new_one_which_names_what_it_leaves_out(site: Site) -> None:
    plain = start_sweep(site)
    assert f"/batches/new?batch={plain['id']}" in page_of(site, plain)
    form = site.get(f"/batches/new?batch={plain['id']}").text
    assert ("print(1)" in form, "n=0..2" in form, "left out" in form) == (True, True, False)

    rich = start_sweep(site, PROGRAM | {"env": {"A": "1"}, "deadline": 99}, reduce=REDUCE)
    assert "left out: deadline, env, reduce." in site.get(f"/batches/new?batch={rich['id']}").text


def edit(site: Site, fields: Document, **form: Any) -> tuple[str, Document]:
    """Run a program, and post its form with these changes. Return the form, and the retry's spec."""
    task = site.submit(language="python", source="print(1)", **fields)
    site.post(f"/tasks/{task['id']}/cancel")
    url = f"/tasks/{task['id']}/retry"
    response = site.post(url, data=form)
    assert response.status_code == 303, response.text
    return site.get(url).text, get_json(site, f"/api/v1{response.headers['Location']}")


def test_test_cases_can_be_edited_and_keep_their_names_and_comparison(site: Site) -> None:
    cases = [{"name": "small", "stdin": "one", "expected": "1"}, {"stdin": "two", "expected": "2"}]
    fields = {"cases": cases, "expected": {"type": "numbers", "abs": 0.5}}
    form, retry = edit(site, fields, case_stdin=["one", "three"], case_expected=["1", "3"])
    assert "two</textarea>" in form
    assert retry["spec"]["expected"]["abs"] == 0.5
    assert retry["spec"]["cases"][0]["name"] == "small"
    assert site.get(f"{retry['links']['files']}/cases/2/stdin").data == b"three"


def test_an_emptied_expected_output_means_no_check(site: Site) -> None:
    _, retry = edit(site, {"expected": {"type": "lines", "text": "2"}}, expected="")
    assert retry["spec"].get("expected") is None


def test_test_cases_that_the_form_cannot_hold_stay_and_it_says_so(site: Site) -> None:
    form, retry = edit(site, {"cases": [{"args": ["x"], "expected": "1"}]}, source="print(2)")
    assert ("cannot be edited here" in form, 'name="stdin"' in form) == (True, False)
    assert retry["spec"]["cases"][0]["args"] == ["x"]


def test_what_a_cancelled_task_has_printed_stays(site: Site) -> None:
    task = site.submit(language="python", source="print(1)", live=True)
    job = site.executor.take()
    site.executor.print(job, 0, b"so far" + b"." * 100_000)
    site.post(f"/tasks/{task['id']}/cancel")
    site.executor.finish(job, None, killed=True)

    shown = get_json(site, f"{task['links']['self']}?wait=30")
    assert (shown["status"], shown["stdout"][:6], shown["truncated"]) == (
        "cancelled",
        "so far",
        True,
    )
    assert len(site.get(f"{task['links']['files']}/stdout").data) == 100_006
    assert "so far" in site.get(task["links"]["page"]).text
