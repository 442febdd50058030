"""An evaluation's batch page."""

from __future__ import annotations

import html
import re
from typing import Any

from accord.apps.evaluation import pages
from accord.apps.evaluation.labels import BATCH_LABELS
from accord.core.model.result import Feedback, Verdict
from accord.grader.labels import GRADER_LABELS
from tests.support.builders import make_result
from tests.unit.gateway.api.test_batches import submit, wait_until_done

REASON = "f('<b>') returned 1, expected 2."


def read_section(site, url: str) -> tuple[str, str]:
    """Return the text of the list of problems, and the link to its next page."""
    section = site.get(url).text.partition('id="problems"')[2].partition("</section>")[0]
    assert "<b>" not in section
    link = re.search(r'href="([^"]*)">Next', section)
    return " ".join(html.unescape(re.sub("<.*?>", " ", section)).split()), link[1] if link else ""


def test_samples_are_grouped_by_problem_and_reason(site, monkeypatch):
    monkeypatch.setattr(pages, "MAX_PAGE_SAMPLES", 4)
    labels = [{"problem": name, "sample": n} for name, n in ("A1", "A2", "A3", "B1", "B2")]
    tasks = [{"execute": {"command": "true"}, "labels": pair} for pair in labels]
    batch = submit(site, tasks=tasks, labels=BATCH_LABELS)
    wrong = make_result(
        verdict=Verdict.WRONG_ANSWER, feedback=Feedback(check="test", message=REASON)
    )
    for _ in tasks:
        job = site.executor.take()
        site.executor.finish(job, make_result() if job.task.labels["sample"] == "2" else wrong)
    text, next_url = read_section(site, batch["links"]["page"])
    assert text.endswith(
        f"A 1 of 3 {REASON} Wrong answer: samples 1 3 Passed: sample 2 Next problems"
    )
    assert read_section(site, next_url)[0].endswith(
        f"Results B 1 of 2 {REASON} Wrong answer: sample 1 Passed: sample 2 First problems"
    )


def test_other_batches_have_no_problems(site):
    batch = submit(site, tasks=[{"execute": {"command": "true"}}])
    assert read_section(site, batch["links"]["page"]) == ("", "")


def judge(site, verdicts: dict[str, Verdict], labels: dict[str, str]) -> dict[str, Any]:
    """Run an evaluation's batch. Each key is a problem, a sample and a difficulty, in a letter each."""
    fields = [dict(zip(("problem", "sample", "difficulty"), key, strict=True)) for key in verdicts]
    tasks = [{"execute": {"command": "true"}, "labels": pairs} for pairs in fields]
    batch: dict[str, Any] = submit(site, tasks=tasks, labels=BATCH_LABELS | labels)
    for _ in tasks:
        job = site.executor.take()
        key = "".join(job.task.labels[name] for name in fields[0])
        site.executor.finish(job, make_result(verdict=verdicts[key]))
    wait_until_done(site, batch)
    return batch


def read_text(site, url: str) -> str:
    return " ".join(html.unescape(re.sub("<.*?>", " ", site.get(url).text)).split())


def test_page_shows_the_score_and_takes_wrong_answers_for_no_error(site):
    verdicts = {"A1x": Verdict.OK, "A2x": Verdict.OK, "B1y": Verdict.OK, "B2y": Verdict.TIME_LIMIT}
    text = read_text(site, judge(site, verdicts, {"k": "1,2"})["links"]["page"])
    assert "pass@1 75.0% ± 25.0 pass@2 100.0% ± 0.0 Isolated 100% 4 of 4 samples" in text
    assert "x 1 100.0% 100.0% y 1 50.0% 100.0%" in text
    assert "Time limit 1" in text
    for page in (text, read_text(site, "/batches")):
        assert ("failed tasks" in page, "Retry" in page) == (False, False)


def test_there_is_no_score_until_every_sample_has_a_verdict(site):
    first = judge(site, {"A1x": Verdict.OK}, {"samples": "2"})
    assert "no score , because 1 sample could not" in read_text(site, first["links"]["page"])
    judge(site, {"A2x": Verdict.WRONG_ANSWER}, {"follows": first["id"]})
    assert "pass@1 50.0%" in read_text(site, first["links"]["page"])


def test_a_call_has_no_score_until_every_reply_has_a_verdict(site):
    labels = GRADER_LABELS | {"call": "1", "replies": "2"}
    first = judge(site, {"A0x": Verdict.OK}, labels)
    assert "no verdict for 1 reply" in read_text(site, first["links"]["page"])
    judge(site, {"A1x": Verdict.WRONG_ANSWER}, labels | {"follows": first["id"]})
    assert "50.0% 1 of 2 replies" in read_text(site, first["links"]["page"])


def test_retrying_all_tasks_skips_those_of_the_grader(site):
    tasks = [{"execute": {"command": "true"}, "labels": labels} for labels in (GRADER_LABELS, {})]
    batch = submit(site, tasks=tasks)
    for _ in tasks:
        site.executor.finish(site.executor.take(), make_result(verdict=Verdict.WRONG_ANSWER))
    wait_until_done(site, batch)
    assert "Retry all" in read_text(site, "/tasks")
    assert "1 task retried" in site.post("/tasks", data={"action_name": "retry"}).text
