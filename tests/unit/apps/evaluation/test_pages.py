"""An evaluation's batch page."""

from __future__ import annotations

import html
import re

from accord.apps.evaluation import pages
from accord.apps.evaluation.outcomes import BATCH_LABELS
from accord.core.model.result import Feedback, Verdict
from tests.support.builders import make_result
from tests.unit.gateway.api.test_batches import submit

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
    assert text.endswith(f"A 1 of 3 {REASON} Samples 1 3 Next problems")
    assert read_section(site, next_url)[0].endswith(
        f"pass B 1 of 2 {REASON} Sample 1 First problems"
    )


def test_other_batches_have_no_problems(site):
    batch = submit(site, tasks=[{"execute": {"command": "true"}}])
    assert read_section(site, batch["links"]["page"]) == ("", "")
