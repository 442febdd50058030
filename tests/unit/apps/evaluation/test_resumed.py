"""An evaluation is one thing on the website, however many batches it took."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from accord.apps.evaluation import pages
from accord.apps.evaluation.labels import BATCH_LABELS
from accord.core.model.ids import TaskId
from accord.core.model.result import Verdict
from accord.core.model.user import Role
from accord.grader.labels import GRADER_LABELS
from accord.grader.notes import ReplyNote, attach_notes
from tests.support.builders import make_result
from tests.unit.apps.evaluation.test_comparison import evaluate, read_page
from tests.unit.gateway.api.test_batches import BATCHES, submit, wait_until_done

VERDICTS = {"A1": Verdict.OK, "A2": Verdict.OK, "B1": Verdict.RUNTIME_ERROR, "B2": Verdict.OK}


def start(site, samples: str, follows: dict[str, Any] | None = None) -> dict[str, Any]:
    """Submit a batch with some of the four samples. B1 has no code."""
    tasks = [
        {
            "name": name,
            "execute": {"command": "true"},
            "labels": {"problem": name[0], "sample": name[1]}
            | ({"refusal": "It is prose."} if name == "B1" else {}),
        }
        for name in samples.split()
    ]
    labels = BATCH_LABELS | {"samples": "4"} | ({"follows": follows["id"]} if follows else {})
    return submit(site, name="model", tasks=tasks, labels=labels)


def judge(site, count: int) -> None:
    for _ in range(count):
        job = site.executor.take()
        site.executor.finish(job, make_result(verdict=VERDICTS[job.task.name]))


@pytest.fixture
def first(site) -> dict[str, Any]:
    """An evaluation that was cancelled after one verdict, and before its last sample was submitted."""
    batch = start(site, "A1 A2 B1")
    judge(site, 1)
    site.post(f"/batches/{batch['id']}/cancel")
    return wait_until_done(site, batch)


def resume(site, first: dict[str, Any], samples: str = "A2 B1 B2") -> dict[str, Any]:
    batch = start(site, samples, first)
    judge(site, batch["total"])
    return wait_until_done(site, batch)


def list_rows(site, query: str = "") -> list[str]:
    return re.findall(r'href="/batches/(\w{26})"', site.get(f"/batches{query}").text)


def test_a_sample_without_a_verdict_does_not_count_as_failed(site, first):
    page = read_page(site, first["links"]["page"])
    assert "cancelled 1 of 4 samples judged. 1 passed 3 not judged" in page
    assert "A 1 of 1 (1 not judged)" in page


def test_the_page_the_list_and_the_download_have_each_sample_once(site, first):
    later = resume(site, first)

    page = read_page(site, first["links"]["page"])
    assert "done 4 of 4 samples judged. 3 passed 1 no code" in page
    assert "A 2 of 2 Passed: samples 1 2 B 1 of 2 It is prose. No code: sample 1" in page
    assert not re.search("cancelled|runtime error", page, re.IGNORECASE)
    assert site.get(later["links"]["page"]).location == first["links"]["page"]

    for query in ("", "?live=false", f"?search={first['id']}", f"?search={later['id']}"):
        assert list_rows(site, query) == [first["id"]]
    assert "model done 4 of 4 tasks done" in read_page(site, "/batches")

    html = site.get(first["links"]["page"]).text
    (link,) = re.findall(r'href="([^"]+)" download', html)
    lines = list(map(json.loads, site.get(link).text.splitlines()))
    assert [(line["index"], line["name"], line["counted_as"]) for line in lines] == [
        (0, "A1", "passed"),
        (1, "A2", "passed"),
        (2, "B1", "no code"),
        (3, "B2", "passed"),
    ]
    table = html.partition('id="problems"')[2].partition("</section>")[0]
    assert re.findall(r'href="/tasks/(\w+)"', table) == [line["id"] for line in lines]
    assert "counts as no code" in read_page(site, f"/tasks/{lines[2]['id']}")


def test_a_count_links_to_its_samples(site, first):
    resume(site, first)
    (link,) = re.findall(
        r'href="([^"#]+)#problems">1 no code', site.get(first["links"]["page"]).text
    )
    assert "Results B 1 of 2 It is prose. No code: sample 1 Throughput" in read_page(site, link)


@pytest.mark.parametrize(
    ("page_size", "counts"), [(4, "2 passed 2 unfinished"), (3, "2 judged 2 unfinished")]
)
def test_a_resumed_evaluation_runs_and_is_cancelled_under_its_first_id(
    site, first, monkeypatch, page_size, counts
):
    monkeypatch.setattr(pages, "MAX_PAGE_SAMPLES", page_size)
    later = start(site, "A2 B1 B2", first)
    judge(site, 1)

    page = read_page(site, first["links"]["page"])
    assert f"Cancel running 2 of 4 samples judged. {counts}" in page
    assert "A 2 of 2" in page
    assert (list_rows(site, "?live=true"), list_rows(site, "?live=false")) == ([first["id"]], [])
    assert site.post(f"{BATCHES}/{first['id']}/purge").json["code"] == "not_done"

    site.post(f"/batches/{first['id']}/cancel")
    assert wait_until_done(site, later)["status"] == "cancelled"
    resume(site, first, "B1 B2")
    assert "4 of 4 samples judged. 3 passed 1 no code" in read_page(site, first["links"]["page"])


def test_a_score_is_deleted_as_a_whole_or_not_at_all(site, first):
    later = resume(site, first)
    task = site.get(f"{BATCHES}/{later['id']}/tasks").json["items"][0]

    for path in (f"{BATCHES}/{later['id']}", f"/api/v1/tasks/{task['id']}"):
        refusal = site.post(f"{path}/purge")
        assert refusal.status_code == 403
        assert f"accord delete {first['id']}" in refusal.text
    assert "pass@1 75.0%" in read_page(site, first["links"]["page"])

    site.post(f"/batches/{first['id']}/purge")
    assert site.get(BATCHES).json["items"] == []


def test_nothing_is_deleted_while_any_batch_of_the_evaluation_runs(site, first):
    later = resume(site, first)
    site.post(f"{BATCHES}/{first['id']}/retry")

    assert site.post(f"{BATCHES}/{first['id']}/purge").json["code"] == "not_done"
    assert site.get(later["links"]["self"]).status_code == 200


def test_what_an_earlier_release_has_partly_deleted_still_opens(site, first):
    judged = site.get(f"{BATCHES}/{first['id']}/tasks?status=success").json["items"][0]
    site.judicator.purge(TaskId(judged["id"]))
    later = resume(site, first, "A1 A2 B1 B2")
    assert "3 of 4 samples passed" in read_page(site, first["links"]["page"])

    site.judicator.purge_batch(first["id"])
    assert list_rows(site) == [later["id"]]
    assert "this one continues was deleted" in read_page(site, later["links"]["page"])
    assert site.post(f"{BATCHES}/{later['id']}/purge").status_code == 204


def test_the_retry_of_a_sample_does_not_join_its_evaluation(site):
    batch_id = evaluate(site, {"P": "-"})
    task = site.get(f"{BATCHES}/{batch_id}/tasks").json["items"][0]
    assert site.post(f"/api/v1/tasks/{task['id']}/retry").json["batch"] is None


def test_a_label_does_not_lead_to_the_evaluation_of_another_user(auth_site):
    ann, bob = (auth_site.token(user, Role.SUBMITTER) for user in ("ann", "bob"))
    secret = evaluate(auth_site, {"P": "+"}, name="secret", token=ann)
    forged = evaluate(auth_site, {"P": "-"}, labels={"follows": secret}, token=bob)

    for path in ("/batches", f"/batches/{forged}", f"/evaluations/{forged}/results.jsonl"):
        assert "passed" not in read_page(auth_site, path, token=bob)
    assert "secret" not in read_page(auth_site, "/batches", token=bob)
    read_page(auth_site, f"/evaluations/{secret}/results.jsonl", status=404, token=bob)


def test_a_call_names_the_replies_without_a_task_and_counts_those_that_it_cannot_name(site):
    labels = {"problem": "A", "sample": "0", "copies": "2"}
    notes = [
        ReplyNote("equal", [0, 2]),
        ReplyNote("no code", [1], "A", "It is prose."),
        ReplyNote("skipped", [3, 4], "B", "It is <b>roken."),
    ]
    attach_notes(notes, [labels])
    counts = {"call": "1", "replies": "6", "no_code": "2", "skipped": "2"}
    task = {"name": "A1", "execute": {"command": "true"}, "labels": labels}
    batch = submit(site, tasks=[task], labels=GRADER_LABELS | counts)
    judge(site, 1)

    page = read_page(site, wait_until_done(site, batch)["links"]["page"])
    assert "4 of 4 replies judged. 2 passed 2 no code" in page
    assert "A 2 of 3 It is prose. No code: reply 1 Passed: replies 0 = 2" in page
    assert "It is <b>roken. Skipped: replies 3, 4 Unknown 0 of 1" in page
