"""Assignments: one problem in several courses, names, time zones, staff, attempts and subtasks."""

from __future__ import annotations

import datetime
import hashlib
from typing import Any

import msgspec
import pytest

from accord.apps.problems.model.deadlines import Adjustment, count_days_late
from accord.apps.problems.model.problem import GroupSummary
from accord.apps.problems.model.subtasks import combine_subtasks
from accord.core.grading.cases import combine_case_results
from accord.core.model.result import EMPTY_CONTENT, CaseResult, Result, StepResult, Verdict
from accord.core.model.user import Role
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import (
    SUM,
    finish_with_points,
    new_program,
    put_problem,
    submit,
)
from tests.unit.apps.problems.model.test_scores import make_target
from tests.unit.apps.problems.scoring.test_api import Course
from tests.unit.gateway.http.test_auth import ACCEPT_HTML

OLD, NEW = "courses/algo/assignments/sum", "courses/next/assignments/sum"


class School(Course):
    def call(self, request: str, status: int = 200, token: str = "", **body: Any) -> Any:
        method, path = request.split()
        sent = {} if method in ("GET", "DELETE") else {"json": body}
        response = self.site.call(method, f"/api/v1/{path}", token=token or self.tina, **sent)
        assert response.status_code == status, response.text
        return response.json if response.is_json else None

    def submit(self, path: str = OLD, status: int = 201, token: str = "", query: str = "") -> Any:
        return self.call(
            f"POST {path}/submissions{query}", status, token or self.sam, **new_program()
        )

    def scores_in(self, path: str = OLD) -> dict[str, float | None]:
        return {item["user"]: item["score"] for item in self.call(f"GET {path}/scores")["items"]}

    def add_assistant(self) -> str:
        added = self.call("POST courses/algo/students", 201, students=["ali"], role="assistant")
        return str(added["items"][0]["token"])


@pytest.fixture
def school(auth_site: Site) -> School:
    return School(auth_site)


def test_a_new_term_leaves_the_old_one_alone(school: School) -> None:
    school.patch("", closes=school.now - 3600, late_days=1, late_penalty=50)
    school.submit()
    finish_with_points(school.site, 80)
    school.patch("", late_days=0.01)
    school.patch("adjustments/sam", points=1)
    assert school.call("POST courses/algo/copy", 201, name="next", shift_days=7)["students"] == []
    school.call("POST courses/algo/copy", 409, name="next", shift_days=7)
    school.call("PUT courses/next", students=["sam"])  # he repeats the course
    assert school.scores_in(NEW) == {}
    school.submit(OLD, 403)
    assert submit(school.site, school.sam)["assignment"] == "next/sum", "the one that is open"
    finish_with_points(school.site, 30)
    school.push(groups=[{"points": 10, "cases": [{"expected": ""}] * 2}])
    assert school.call("POST problems/sum/rejudge", 201)["total"] == 1
    finish_with_points(school.site, 10)
    assert (school.scores_in(OLD), school.scores_in(NEW)) == ({"sam": 41}, {"sam": 10})
    assert [school.call(f"GET {path}")["max_score"] for path in (OLD, NEW)] == [100, 10]
    assert school.call("GET problems/sum/submissions?limit=2")["total"] == 2


def test_rejudging_a_problem_of_several_courses_needs_a_choice(school: School) -> None:
    school.call("POST courses/algo/copy", 201, name="next", shift_days=0)
    school.submit()
    finish_with_points(school.site, 80)
    school.push()
    school.call("POST problems/sum/rejudge", 422)
    school.call(f"POST {NEW}/rejudge", 409)
    school.call(f"POST {OLD}/rejudge", 201)


def test_two_teachers_each_have_hw1(school: School) -> None:
    tom = school.site.token("tom", Role.TEACHER)
    put_problem(school.site, school.tina, "hw1", title="Hers", audience={"courses": ["algo"]})
    for _ in range(2):
        his = put_problem(school.site, tom, "hw1", title="His", audience={"courses": ["toms"]})
    assert (his["name"], his["version"], his["assignments"]) == ("hw1@tom", 2, ["toms/hw1"])
    eve = school.call("POST courses/toms/students", 201, tom, students=["eve"])["items"][0]["token"]
    for token, title in ((school.tina, "Hers"), (school.sam, "Hers"), (tom, "His"), (eve, "His")):
        assert school.call("GET problems/hw1", 200, token)["title"] == title
    school.call("PUT problems/hw2@tom", 422, "", **SUM)
    both = school.site.token("both", Role.SUBMITTER)
    school.call("PUT courses/algo", students=["both"])
    school.call("PUT courses/toms", 200, tom, students=["both"])
    school.submit("problems/hw1", 422, both)
    school.call("DELETE problems/hw1", 204, tom)
    assert school.call("GET problems/hw1")["title"] == "Hers"


def test_hidden_assignment_and_unlisted_problem_stay_out_of_lists(school: School) -> None:
    school.patch("", hidden=True)
    put_problem(school.site, school.tina, "trial", unlisted=True)
    assert [item["name"] for item in school.call("GET problems")["items"]] == ["sum"]
    for path in ("problems", "courses/algo", "courses/algo/assignments", "courses/algo/scores"):
        assert "sum" not in str(school.call(f"GET {path}", 200, school.sam)), path
    school.submit(OLD, 404)
    assert "assignment" in school.call("PUT problems/a", 422, "", **SUM, closes=5)["detail"]


def test_removed_assignment_comes_back_but_not_in_a_new_course_of_that_name(school: School) -> None:
    school.submit()
    finish_with_points(school.site, 80)
    school.call(f"DELETE {OLD}", 204)
    school.call(f"PUT {OLD}")
    assert school.scores_in() == {"sam": 80}
    school.call("DELETE courses/algo", 204)
    school.site.pass_time(1)
    school.call("PUT courses/algo", students=["sam"], problems=["sum"])
    assert school.scores_in() == {}


def test_times_are_in_the_zone_of_the_course_and_keep_their_time_of_day(school: School) -> None:
    for zone in ("Berlin", "localtime", "right/UTC"):
        school.call("PUT courses/algo", 422, timezone=zone)
    school.call("PUT courses/algo", timezone="Europe/Berlin")
    saved = school.patch("", closes="2036-03-29 18:00", late_days=1)
    assert (saved["closes"][5:16], saved["late_until"][5:16]) == ("03-29T17:00", "03-30T16:00")
    school.patch("", 422, closes="2036-03-30 02:30")
    school.call("POST courses/algo/copy", 201, name="next", shift_days=7)
    assert school.call(f"GET {NEW}")["closes"][5:16] == "04-05T16:00"
    rules = school.site.get(f"/{NEW}?tab=rules", token=school.tina).text
    assert 'value="2036-04-05T18:00:00"' in rules


@pytest.mark.parametrize(
    ("due", "submitted", "days"),
    [
        ("03-29T18:00+01", "03-30T18:00+02", 1),
        ("03-29T18:00+01", "03-30T18:01+02", 2),
        ("10-25T18:00+02", "10-26T18:00+01", 1),
        ("10-25T18:00+02", "10-26T18:01+01", 2),
    ],
)
def test_late_days_are_calendar_days(due: str, submitted: str, days: int) -> None:
    times = [datetime.datetime.fromisoformat(f"2036-{t}").timestamp() for t in (submitted, due)]
    assert count_days_late(times[0], times[1], "Europe/Berlin") == days


def test_compile_error_is_free_by_default_and_staff_grant_extra_attempts(school: School) -> None:
    school.patch("", max_attempts=1, scoring_submission="last")
    school.submit()
    failed = Result(verdict=Verdict.COMPILE_ERROR, compile=StepResult(exit_code=1), points=0)
    school.site.executor.finish(school.site.executor.take(), failed)
    school.patch("", count_compile_errors=True)
    school.submit(status=403)
    school.patch("", count_compile_errors=False)
    for points in (30, 70):
        school.submit()
        finish_with_points(school.site, points)
        school.submit(status=403)
        school.patch("adjustments/sam", extra_attempts=1)
    assert school.scores_in() == {"sam": 70}
    assert school.call(f"GET {OLD}", 200, school.sam)["max_attempts"] == 2


def test_compile_error_stays_free_if_it_compiles_after_rejudging(school: School) -> None:
    school.patch("", max_attempts=1)
    school.submit()
    failed = Result(verdict=Verdict.COMPILE_ERROR, compile=StepResult(exit_code=1), points=0)
    school.site.executor.finish(school.site.executor.take(), failed)
    school.push()
    school.submit()
    finish_with_points(school.site, 100)
    school.call(f"POST {OLD}/rejudge", 201)
    finish_with_points(school.site, 30)
    assert school.scores_in() == {"sam": 100}
    school.patch("adjustments/sam", extra_attempts=1)
    school.submit()


def test_staff_submit_for_a_student_also_after_the_deadline(school: School) -> None:
    ali = school.add_assistant()
    school.patch("", closes=school.now - 60, max_attempts=1)
    school.submit(OLD, 403, school.zoe, "?user=sam")
    school.submit(OLD, 422, ali, "?user=nobody")
    task = school.submit(OLD, 201, ali, "?user=sam")
    assert (task["user"], task["submitted_by"]) == ("sam", "ali")
    assert not school.site.judicator.get(task["id"]).task.spec.problem.access.reader  # type: ignore[union-attr]  # a submission has one
    finish_with_points(school.site, 80)
    assert school.scores_in() == {"sam": 80}
    school.submit(OLD, 403, school.tina, "?user=sam")  # it would not count


def test_staff_submit_their_own_blobs_for_a_student_and_never_the_students(school: School) -> None:
    for token, data, status in ((school.sam, b"private", 404), (school.tina, b"print(1)", 201)):
        digest = hashlib.sha256(data).hexdigest()
        school.site.call("PUT", f"/api/v1/blobs/{digest}", data=data, token=token)
        source = {"files": {"main.py": {"sha256": digest}}}
        school.call(f"POST {OLD}/submissions?user=sam", status, language="python", source=source)


def test_assistant_grades_only_their_course_and_cannot_change_it(school: School) -> None:
    ali = school.add_assistant()
    school.call("POST courses/algo/copy", 201, name="next", shift_days=0)
    school.call("PUT courses/next", students=["zoe"])
    tasks = [school.submit(path, token=school.zoe)["id"] for path in (OLD, NEW)]
    finish_with_points(school.site, 80)

    for task, status in zip(tasks, (200, 404), strict=True):
        school.call(f"GET tasks/{task}", status, ali)
    school.patch("adjustments/sam", 200, ali, points=2)
    assert [r["user"] for r in school.call("GET courses/algo/scores", 200, ali)["items"]] == [
        "sam",
        "zoe",
    ]

    for page in (
        "/problems",
        f"/{OLD}?user=sam",
        "/courses/algo/scores?problem=sum",
        f"/tasks/{tasks[0]}",
    ):
        assert school.site.get(page, token=ali, headers=ACCEPT_HTML).status_code == 200, page

    for request in (
        f"PUT {OLD}",
        f"DELETE {OLD}",
        "PUT courses/algo",
        "PATCH courses/algo/members/sam",
        f"POST tasks/{tasks[0]}/purge",
    ):
        school.call(request, 403, ali)

    school.call("PATCH courses/algo/members/ali", role="student")
    school.call(f"GET tasks/{tasks[0]}", 404, ali)


def test_teacher_who_has_lost_the_role_sees_an_assignment_as_a_student(school: School) -> None:
    demoted = school.site.token("tina", Role.SUBMITTER)
    school.patch("adjustments/sam", 403, demoted, points=2)
    assert school.site.get(f"/{OLD}", token=demoted, headers=ACCEPT_HTML).status_code == 200
    school.patch("", hidden=True)
    school.call(f"GET {OLD}/problem", 404, demoted)


def test_owner_who_has_lost_the_teacher_role_sees_no_work_of_students(school: School) -> None:
    task = school.submit()["id"]
    finish_with_points(school.site, 80)
    demoted = school.site.token("tina", Role.SUBMITTER)
    for path in ("problems/sum/scores", "problems/sum/submissions", f"{OLD}/scores"):
        assert school.call(f"GET {path}")["items"]
        assert school.call(f"GET {path}", token=demoted)["items"] == []
    school.call(f"GET tasks/{task}", 404, demoted)
    for path in ("/problems/sum", "/courses/algo/scores"):
        page = school.site.get(path, token=demoted, headers=ACCEPT_HTML)
        assert (page.status_code, task in page.text) == (200, False)


def test_students_have_names_and_sections(school: School) -> None:
    rows = [{"First name": "Ann", "Last name": "Lee", "Section": "A"}]
    school.call("POST courses/algo/students", 201, students=["ann"], rows=rows)
    school.call("PATCH courses/algo/members/zoe", section="A")
    table = school.call("GET courses/algo/scores?section=A")["items"]
    assert [(row["name"], row["section"]) for row in table] == [("Zoë", "A"), ("Ann Lee", "A")]
    for path in ("members", "scores?section=A"):
        school.call(f"GET courses/algo/{path}", 403, school.sam)
    assert "Ann Lee" not in school.site.get("/courses/algo/scores", token=school.sam).text


def test_ranking_by_points_takes_the_best_result_of_each_subtask(school: School) -> None:
    school.push(groups=[{"points": points, "cases": [{"expected": ""}]} for points in (60, 40)])
    for group_points in ({0: 60.0, 1: 0.0}, {0: 0.0, 1: 40.0}):
        school.submit()
        cases, steps = [CaseResult(verdict=Verdict.OK)] * 2, [StepResult(exit_code=0)] * 2
        result = combine_case_results(None, cases, steps, EMPTY_CONTENT, EMPTY_CONTENT)
        points = sum(group_points.values())
        result = msgspec.structs.replace(result, points=points, group_points=group_points)
        school.site.executor.finish(school.site.executor.take(), result)
    assert school.scores_in() == {"sam": 60}
    contest = {"starts": school.now - 600, "ends": school.now + 600, "ranking": "points"}
    school.call("PUT courses/algo", contest=contest)
    assert school.scores_in() == {"sam": 100}
    assert school.call("GET courses/algo/scores", 200, school.zoe)["items"][0]["score"] == 100
    school.call("PUT courses/algo", contest=contest | {"freeze_minutes": 15})
    assert school.call("GET courses/algo/scores", 200, school.zoe)["items"][0]["score"] == 0


@pytest.mark.parametrize(
    ("aggregation", "totals", "fraction", "score"),
    [
        ("sum", (60, 40), 1, 100),
        ("sum", (60, 40), 0.5, 80),
        ("max", (60, 40), 1, 60),
        ("sum", (0, 0), 1, 0),
    ],
)
def test_only_a_group_that_adds_up_its_subgroups_is_split_into_subtasks(
    aggregation: str, totals: tuple[int, int], fraction: float, score: float
) -> None:
    groups = [
        GroupSummary(name="secret", points=100, case_count=0, aggregation=aggregation),
        *(GroupSummary(parent="secret", points=points, case_count=1) for points in (60, 40)),
    ]
    results = [({0: totals[0], 1: 60}, 1.0), ({0: totals[1], 2: 40}, fraction)]
    assert combine_subtasks(groups, results) == score


def test_extension_moves_the_late_days() -> None:
    assert make_target(closes=100, late_days=1).deadline(Adjustment(extension=200)) == (200, 86600)
