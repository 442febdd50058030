"""Contests: their times, the ICPC and points rankings, and the freeze."""

from __future__ import annotations

import re
from typing import Any

import msgspec
import pytest

from accord.apps.problems.model.contest import ContestRow, compute_cells, rank_participants
from accord.apps.problems.model.course import Contest
from accord.apps.problems.model.deadlines import Adjustments
from accord.core.model.ids import UserName
from accord.core.model.result import Verdict
from accord.core.model.user import Role
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import PROBLEMS, finish_with_points, submit
from tests.unit.apps.problems.courses.test_api import COURSES, update_course
from tests.unit.apps.problems.model.test_scores import make_attempt, make_target
from tests.unit.apps.problems.scoring.test_api import Course
from tests.unit.gateway.http.test_auth import ACCEPT_HTML

CONTEST = Contest(starts=6000, ends=6000 + 300 * 60, freeze_minutes=60)
RESULTS = {
    "AC": ("success", 10.0),
    "WA": ("wrong_answer", 4.0),
    "PA": ("success", 9.0),
    "CE": ("compile_failed", 0.0),
    "??": ("pending", None),
    "XX": ("failed", None),
}


def rank(*problems: str, jury: bool = True, **rules: Any) -> tuple[ContestRow, ...]:
    """Rank a contest. Each problem is a list of submissions such as "ann AC 12", with the minute."""
    contest, columns = msgspec.structs.replace(CONTEST, **rules), []
    for problem in problems:
        attempts = [
            make_attempt(
                chr(number),
                RESULTS[result][1],
                user=user,
                status=RESULTS[result][0],
                add_time=CONTEST.starts + float(minute) * 60,
            )
            for number, (user, result, minute) in enumerate(map(str.split, problem.split(",")))
        ]
        columns.append(
            compute_cells(
                contest, make_target(points=10), attempts, {1: 10}, Adjustments(), jury=jury
            )
        )
    return rank_participants(contest, map(UserName, ("ann", "bob", "eve")), columns)


def summarize(rows: tuple[ContestRow, ...]) -> list[tuple[int, str, float, int]]:
    return [(row.rank, row.user, row.score, row.penalty) for row in rows]


def test_penalty_counts_only_rejections_before_a_solution() -> None:
    rows = rank(
        "ann PA 1, ann CE 2, ann XX 3, ann AC 10.9, ann WA 11, bob AC 200, eve AC -1, eve AC 300",
        "ann WA 5, bob AC 299.9",
    )
    assert summarize(rows) == [(1, "bob", 2, 499), (2, "ann", 1, 30), (3, "eve", 0, 0)]


def test_tie_goes_to_the_earlier_last_solution_or_shares_the_rank() -> None:
    rows = rank("ann AC 10, bob AC 20, eve AC 20.5", "ann AC 40, bob AC 30, eve AC 30")
    assert summarize(rows) == [(1, "bob", 2, 50), (1, "eve", 2, 50), (3, "ann", 2, 50)]


def test_ranking_by_points_without_subtasks_takes_the_best_submission() -> None:
    rows = rank("ann WA 1, bob AC 9, bob WA 10, eve AC 99", "ann WA 2, eve ?? 3", ranking="points")
    assert summarize(rows) == [(1, "bob", 10, 0), (1, "eve", 10, 0), (3, "ann", 8, 0)]


@pytest.mark.parametrize("ranking", ["icpc", "points"])
def test_frozen_scoreboard_is_the_same_whatever_the_hidden_verdicts(ranking: str) -> None:
    boards = {
        rank(f"ann WA 239, ann {result} 240, ann WA 250, bob AC 5", jury=False, ranking=ranking)
        for result in ("AC", "WA", "CE", "??")
    }
    ((_, ann, _),) = boards
    assert [(cell.attempts, cell.pending, cell.task) for cell in ann.cells if cell] == [
        (1, 2, None)
    ]


@pytest.fixture
def course(auth_site: Site) -> Course:
    return Course(auth_site)


def set_contest(course: Course, starts: float, ends: float, **rules: Any) -> None:
    """The times are in minutes from now."""
    times = {"starts": course.now + starts * 60, "ends": course.now + ends * 60}
    update_course(course.site, course.tina, contest=times | rules)


def test_participants_see_problems_from_the_start_and_submit_until_the_end(course: Course) -> None:
    set_contest(course, 60, 120)
    for path in (PROBLEMS, COURSES, f"{COURSES}/algo/scores", "/problems", "/courses/algo/scores"):
        response = course.site.get(path, token=course.sam)
        assert (response.status_code, 'sum"' in response.text) == (200, False), path
    assert not course.may_submit(course.sam)
    set_contest(course, -60, 60)
    task = submit(course.site, course.sam)["links"]["self"]
    assert course.site.call("DELETE", task, token=course.sam).status_code == 403
    finish_with_points(course.site, 0, Verdict.WRONG_ANSWER)
    assert course.site.post(f"{task}/purge", token=course.sam).status_code == 403
    set_contest(course, -60, -1)
    assert course.site.get(f"{PROBLEMS}/sum", token=course.sam).status_code == 200
    course.patch("adjustments/zoe", extension=course.now + 600)
    assert (course.may_submit(course.sam), course.may_submit(course.zoe)) == (False, True)
    update_course(course.site, course.tina, contest=None)
    assert course.may_submit(course.sam)


def test_only_teachers_see_through_the_freeze_until_they_lift_it(course: Course) -> None:
    set_contest(course, -60, 10, freeze_minutes=30)
    submit(course.site, course.zoe)
    finish_with_points(course.site, 100)

    def sees_solution(token: str) -> set[bool]:
        board = course.site.get(f"{COURSES}/algo/scores", token=token).json or {}
        table = course.site.get(f"{COURSES}/algo/scores?format=csv", token=token).data.decode(
            "utf-8-sig"
        )
        page = course.site.get("/courses/algo/scores", token=token, headers=ACCEPT_HTML).text
        assert ("Zoë" in table) == (token == course.tina)
        return {board["items"][0]["score"] == 1, "zoe,1,1,60," in table, '"first"' in page}

    assert (sees_solution(course.tina), sees_solution(course.sam)) == ({True}, {False})
    assert course.site.post("/courses/algo/unfreeze", token=course.sam).status_code == 403
    course.site.post("/courses/algo/unfreeze", token=course.tina)
    assert sees_solution(course.sam) == {True}


def test_a_freeze_survives_a_later_end_and_returns_in_a_copy(course: Course) -> None:
    def is_hidden() -> bool:
        board = course.site.get(f"{COURSES}/algo/scores", token=course.sam).json or {}
        return bool(board["frozen"]) and board["items"][0]["score"] == 0

    set_contest(course, -60, 10, freeze_minutes=30)
    submit(course.site, course.zoe)
    finish_with_points(course.site, 100)
    for end in (55, 100):
        set_contest(course, -60, end, freeze_minutes=30)
        assert is_hidden()

    shorter = {"freeze_minutes": "5"}
    refused = course.site.post("/courses/algo/contest", data=shorter, token=course.tina)
    assert (refused.status_code, is_hidden()) == (422, True)

    course.site.post("/courses/algo/unfreeze", token=course.tina)
    set_contest(course, -60, 110)
    assert not is_hidden()
    copy = {"name": "next", "shift_days": 364}
    copied = course.site.post(f"{COURSES}/algo/copy", json=copy, token=course.tina).json or {}
    assert copied["contest"]["freeze_minutes"] == 30


def test_shared_statistics_reveal_no_verdict_of_a_submission(course: Course) -> None:
    submit(course.site, course.zoe)
    finish_with_points(course.site, 100)
    token = course.site.token("rival", Role.SUBMITTER)
    for period in ("minute", "hour"):
        page = course.site.get(f"/?period={period}", token=token, headers=ACCEPT_HTML).text
        assert re.findall(r'<rect class="ended-(\w+)" x=', page) == ["judged"]
    metrics = course.site.get("/metrics", token=token).text
    assert 'accord_tasks{status="pending"}' in metrics
    assert not re.search("success|wrong_answer|run_failed", metrics)


@pytest.mark.parametrize(
    "rules", [{"ends": 10}, {"freeze_minutes": 2}, {"starts": ""}, {"penalty_minutes": 10**30}]
)
def test_impossible_contest_is_refused(course: Course, rules: dict[str, Any]) -> None:
    body = {"contest": {"starts": 10, "ends": 70, **rules}}
    assert (
        course.site.call("PUT", f"{COURSES}/algo", json=body, token=course.tina).status_code == 422
    )
