"""Grades in a platform that follows Canvas's rules."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from accord.apps.lti.readback import READBACK_INTERVAL_SECONDS
from tests.integration.apps.sign_in.cluster import URL, login_of
from tests.integration.apps.sign_in.test_lti import ASSIGNMENT, Campus
from tests.support.canvas import CanvasGradebook, Submission
from tests.support.lms import open_lms
from tests.unit.apps.problems.catalog.test_api import finish_with_points, new_program


@pytest.fixture
def canvas() -> CanvasGradebook:
    return CanvasGradebook()


@pytest.fixture
def campus(tmp_path, canvas) -> Iterator[Campus]:
    with open_lms(URL) as lms:
        lms.canvas = canvas
        linked = Campus(tmp_path, lms)
        linked.link()
        yield linked


@pytest.fixture
def submit(campus) -> Iterator[Callable[[float], None]]:
    """Yield a function that makes a submission of sam with some points, and sends its grade."""
    sam = campus.cluster.browser()
    campus.launch("sam", sam)
    site = campus.cluster.sites[0]
    site.judicator.start()
    for runner in site.judicator.leader.extension_runners:
        runner.stop()

    def submit_with(points: float) -> None:
        program = new_program() | {"source": f"print({points})"}
        site.post(f"{ASSIGNMENT}/submissions", json=program, token=login_of(sam))
        finish_with_points(site, points)
        campus.cluster.run_jobs()

    yield submit_with
    site.judicator.stop()


def test_only_a_new_submission_uses_an_attempt(campus, canvas, submit):
    canvas.allowed_attempts = 2
    cell = canvas.submissions["id-sam"]
    campus.give_points("sam", 0.125)
    campus.cluster.run_jobs()
    assert (cell.shown, cell.attempts) == (0.125, 0)

    submit(0.25)
    campus.give_points("sam", None)
    campus.cluster.run_jobs()
    assert (cell.shown, cell.attempts) == (0.25, 1)

    submit(0.5)
    assert (cell.shown, cell.attempts) == (0.5, 2)
    submit(1)
    assert (cell.shown, cell.attempts) == (1, 2)
    assert "in your LMS" not in campus.teacher.get("/courses/algo").text


def test_comment_is_posted_once(campus, canvas):
    path = f"{ASSIGNMENT}/adjustments/sam@uni.example"
    for change in ({"points": 0.5, "comment": "See me."}, {"points": 1}, {"comment": "Good."}):
        campus.teacher.patch(path, json=change)
        campus.cluster.run_jobs()
    campus.press("resync")
    campus.cluster.run_jobs()
    assert canvas.submissions["id-sam"].comments == ["See me.", "Good."]


def test_grade_after_the_due_date_is_not_confirmed(campus, canvas, submit):
    canvas.due = "2001-01-01T00:00:00Z"
    canvas.late_deduction = 0.25
    submit(1)
    assert canvas.submissions["id-sam"].shown == 0.75
    assert "1 grade cannot be confirmed: sam@uni.example" in campus.teacher.get("/lms").text
    assert "could not be checked" in campus.teacher.get("/courses/algo").text

    canvas.due = "2999-01-01T00:00:00Z"
    campus.cluster.run_jobs(READBACK_INTERVAL_SECONDS)
    assert "cannot be confirmed" not in campus.teacher.get("/lms").text


def test_results_are_read_in_the_largest_pages(campus, canvas):
    canvas.submissions |= {f"id-{n}": Submission(result={"userId": f"id-{n}"}) for n in range(150)}
    canvas.result_requests = 0
    campus.cluster.run_jobs(READBACK_INTERVAL_SECONDS)
    assert canvas.result_requests == 2
