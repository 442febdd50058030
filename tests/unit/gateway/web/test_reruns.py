"""The pages say which tasks ran again after a machine was lost."""

from __future__ import annotations

import html
import re
from typing import Any

import pytest

from accord.apps.evaluation.labels import BATCH_LABELS
from accord.core.model.ids import RegistrationId
from accord.core.model.result import ErrorClass, Failure
from accord.grader.labels import CALL_LABEL, GRADER_LABELS
from tests.support.builders import make_result
from tests.support.site import Executor, Site
from tests.unit.gateway.api.test_batches import submit, wait_until_done

SENTENCE = "2 tasks ran again after a machine was lost"
TASK = {"execute": {"command": "true"}, "labels": {"problem": "A", "sample": "1"}}


def restart_executor(site: Site) -> Executor:
    restarted = Executor(site.judicator)
    restarted.registration = RegistrationId("after-the-restart")
    restarted.report(held_replicas=())
    site.pass_time(2)  # the backoff of the first retry
    return restarted


def run_batch(
    site: Site, labels: dict[str, str], *, drains: bool = False
) -> tuple[dict[str, Any], set[str]]:
    """Run three tasks, and restart the executor during two. Return the batch and their IDs."""
    batch = submit(site, tasks=[TASK] * 3, labels=labels)
    site.executor.finish(site.executor.take(), make_result())
    interrupted = {str(site.executor.take().task.id) for _ in range(2)}
    if drains:
        site.executor.report(draining=True)

    restarted = restart_executor(site)
    for _ in interrupted:
        restarted.finish(restarted.take(), make_result())
    return wait_until_done(site, batch), interrupted


def follow_sentence(site: Site, path: str) -> set[str]:
    """Return the IDs of the tasks to which a page's sentence links."""
    link = re.search(f'<a href="([^"]+)">{SENTENCE}</a>', site.get(path).text)
    assert link, f"{path} does not say so"
    return set(re.findall(r'href="/tasks/(\w{26})"', site.get(html.unescape(link[1])).text))


@pytest.mark.parametrize(
    "labels",
    [{}, BATCH_LABELS, GRADER_LABELS | {CALL_LABEL: "1"}],
    ids=["batch", "evaluation", "call"],
)
def test_a_batch_links_to_the_tasks_that_ran_again(site: Site, labels: dict[str, str]) -> None:
    batch, interrupted = run_batch(site, labels)

    assert (batch["counts"], batch["ran_again"]) == ({"success": 3}, 2)
    assert follow_sentence(site, batch["links"]["page"]) == interrupted


def test_the_home_page_shows_the_loss_in_every_period(site: Site) -> None:
    _, interrupted = run_batch(site, {})

    for path in ("/", "/?period=hour", "/?period=day"):
        assert follow_sentence(site, path) == interrupted
        assert "<strong>2</strong> infrastructure failures" in site.get(path).text


def test_an_executor_that_dies_during_its_drain_is_lost(site: Site) -> None:
    """A cloud reclaims a machine in this way: SIGTERM, and soon afterwards a power cut."""
    batch, interrupted = run_batch(site, {}, drains=True)

    assert batch["ran_again"] == 2
    for path in (batch["links"]["page"], "/"):
        assert follow_sentence(site, path) == interrupted


def test_a_planned_stop_is_not_a_loss(site: Site) -> None:
    batch = submit(site, tasks=[TASK])
    run = site.executor.take()

    site.executor.report(draining=True)
    site.executor.finish(run, None, killed=True)
    restarted = restart_executor(site)
    restarted.finish(restarted.take(), make_result())
    batch = wait_until_done(site, batch)

    assert batch["ran_again"] == 0
    for path in (batch["links"]["page"], "/"):
        assert "ran again" not in site.get(path).text


def test_a_failed_run_is_described_in_plain_words(site: Site) -> None:
    task = site.submit()
    failure = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="The disk is full.")
    site.executor.finish(site.executor.take(), failure)

    page = site.get(task["links"]["page"]).text
    assert "could not run" in page
    assert "client error" not in page
