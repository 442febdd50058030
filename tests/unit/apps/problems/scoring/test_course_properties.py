"""Whatever happens in a course, every place that shows a grade agrees with a small independent model."""

from __future__ import annotations

import csv
import dataclasses
import io
import math
import re
import tempfile
import zipfile
from contextlib import ExitStack
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from accord.apps.problems.public import CourseDirectory
from accord.config import Settings
from accord.core.model.ids import UserName
from accord.core.model.result import Verdict
from accord.judicator.extension import JudicatorExtension, Kernel
from tests.support.site import open_site
from tests.unit.apps.problems.catalog.test_api import PROBLEMS, make_scored_result, new_program
from tests.unit.apps.problems.courses.test_api import COURSES, update_course
from tests.unit.apps.problems.scoring.test_api import ASSIGNMENT, Course

DAY_SECONDS = 86_400
LATE_DAYS = 2
PENALTY_PER_DAY = Fraction(1, 4)
MAX_MANUAL_POINTS = 1
OTHER_ASSIGNMENT_POINTS = 100
STUDENTS = ("sam", "zoe")

students = st.sampled_from(STUDENTS)
case_counts = st.sampled_from([2, 4, 6])
shares = st.sampled_from([Fraction(1), Fraction(1, 2), Fraction(0)])


# -- the model -------------------------------------------------------------------------------


class Grade(NamedTuple):
    points: float
    max_points: int

    def __str__(self) -> str:
        return f"{self.points:g} of {self.max_points}"


@dataclasses.dataclass
class Submission:
    student: str
    time: float
    first_version: int
    shares: dict[int, Fraction | None]
    """The share of the tests that it passed in each version. None while it is being judged."""
    program: Any = None
    is_void: bool = False


class Model:
    """The rules of docs/reference/courses.md, without any of Accord's code."""

    def __init__(self) -> None:
        self.active = 1
        self.max_points = {1: 100}
        self.ancestry = {1: [1]}
        self.submissions: list[Submission] = []
        self.closes = math.inf
        self.extensions: dict[str, float] = {}
        self.manual_points: dict[str, float | None] = {}
        self.scoring = "best"
        self.excused: set[str] = set()
        self.tests = {1: 1}
        """For each version, the one that last changed the tests."""

    def count_days_late(self, student: str, time: float) -> int:
        due = max(self.closes, self.extensions.get(student, 0))
        return math.ceil((time - due) / DAY_SECONDS) if time > due else 0

    def measure_distance(self, version: int) -> int:
        return [*self.ancestry[self.active], *self.max_points].index(version)

    def choose_version(self, submission: Submission, *, rejudged: bool = True) -> int:
        versions = [
            v
            for v in submission.shares
            if rejudged or v != self.active or v == submission.first_version
        ]
        judged = [version for version in versions if submission.shares[version] is not None]
        return min(judged or versions, key=self.measure_distance)

    def list_submissions(self, student: str) -> list[Submission]:
        return [submission for submission in self.submissions if submission.student == student]

    def list_counting(self, student: str) -> list[Submission]:
        submissions = [] if student in self.excused else self.list_submissions(student)
        return [submission for submission in submissions if not submission.is_void]

    def is_outdated(self, submission: Submission) -> bool:
        return self.tests[self.choose_version(submission)] != self.tests[self.active]

    def count_outdated(self, student: str) -> int:
        return sum(map(self.is_outdated, self.list_counting(student)))

    def list_marks(self, student: str) -> list[str]:
        """Return the words before a score in the gradebook, except for ``late``."""
        marks = ["outdated"] if self.count_outdated(student) else []
        if void_count := sum(s.is_void for s in self.list_submissions(student)):
            marks.append(f"{void_count} void" if self.list_counting(student) else "void")
        return marks

    def has_solved(self, student: str) -> bool:
        return any(s.shares[self.choose_version(s)] == 1 for s in self.list_counting(student))

    def grade(self, student: str, *, rejudged: bool = True) -> Grade | None:
        if student in self.excused:
            return None
        results = []
        for submission in self.list_counting(student):
            version = self.choose_version(submission, rejudged=rejudged)
            if (share := submission.shares[version]) is not None:
                days = self.count_days_late(student, submission.time)
                results.append((share * (1 - days * PENALTY_PER_DAY), version))
        manual = self.manual_points.get(student)
        if not results and manual is None:
            return None
        if self.scoring == "best":
            results.sort(key=lambda result: (result[0], -self.measure_distance(result[1])))
        share, version = results[-1] if results else (Fraction(0), self.active)
        maximum = self.max_points[version]
        return Grade(float(share * maximum) + (manual or 0), maximum + MAX_MANUAL_POINTS)


# -- the course ------------------------------------------------------------------------------


def read_text(html: str) -> str:
    return " ".join(re.sub("<[^>]+>", " ", html).split())


def parse_grade(points: str | float | None, max_points: str | float) -> Grade | None:
    return None if points is None or points == "" else Grade(float(points), int(max_points))


class CourseMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.stack = ExitStack()
        spool = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        # The clock is real, and a history may go on for long without a report from the executor.
        site = open_site(spool, tokens=True, lease=DAY_SECONDS, extensions=[self.connect_lms])
        self.site = self.stack.enter_context(site)
        self.course = Course(self.site)
        self.course.push(name="other")
        self.course.patch("", max_manual_points=MAX_MANUAL_POINTS)
        self.tokens = {"sam": self.course.sam, "zoe": self.course.zoe}
        self.model = Model()
        self.by_task: dict[str, Submission] = {}
        self.ranking: str | None = None
        self.oldest_version = 2

    def connect_lms(self, kernel: Kernel) -> JudicatorExtension:
        self.lms = CourseDirectory(Settings(), kernel)
        return JudicatorExtension()

    def teardown(self) -> None:
        self.stack.close()

    def get(self, path: str, student: str = "") -> Any:
        with self.site.get(path, token=self.tokens.get(student, self.course.tina)) as response:
            body = response.get_data()
        assert response.status_code == 200, body
        return response

    def read_csv(self, query: str = "") -> dict[str, dict[str, str]]:
        text = self.get(f"{COURSES}/algo/scores?format=csv{query}").data.decode("utf-8-sig")
        return {row["user"]: row for row in csv.DictReader(io.StringIO(text))}

    def read_time(self) -> float:
        self.site.pass_time(0.01)
        return self.site.store.now()

    def count_pending(self) -> int:
        return sum(share is None for s in self.model.submissions for share in s.shares.values())

    @initialize(case_count=case_counts, share=shares)
    def start(self, case_count: int, share: Fraction) -> None:
        self.push(case_count)
        self.submit("sam", [share])

    @rule(case_count=case_counts)
    def push(self, case_count: int) -> None:
        self.store_version(case_count, max(self.model.tests) + 1)

    @rule()
    def correct_statement(self) -> None:
        active = self.model.active
        self.store_version(self.model.max_points[active], self.model.tests[active])

    @rule()
    def restore_tests(self) -> None:
        recent = [version for version in self.model.tests if version >= self.oldest_version][-3:]
        self.store_version(self.model.max_points[recent[0]], self.model.tests[recent[0]])

    def store_version(self, case_count: int, tests: int) -> None:
        cases = [{"stdin": str(number), "expected": str(tests)} for number in range(case_count)]
        statement = f"Edition {len(self.model.tests)}"
        version = self.course.push(groups=[{"cases": cases}], statement=statement)["version"]
        self.model.tests[version] = tests
        self.model.max_points[version] = case_count
        self.model.ancestry[version] = [version, *self.model.ancestry[self.model.active]]
        self.model.active = version

    @rule(case_count=case_counts)
    def delete_and_push(self, case_count: int) -> None:
        self.site.call("DELETE", f"{PROBLEMS}/sum", token=self.course.tina)
        self.push(case_count)
        self.oldest_version = self.model.active

    @rule(age=st.integers(0, 2))
    def activate(self, age: int) -> None:
        version = max(2, max(self.model.max_points) - age)
        body = {"version": version}
        response = self.site.call("PATCH", f"{PROBLEMS}/sum", json=body, token=self.course.tina)
        if response.status_code != 404:  # deleted
            self.model.active = version

    @rule(student=students, results=st.lists(shares, max_size=2))
    def submit(self, student: str, results: list[Fraction]) -> None:
        model = self.model
        time = self.read_time()
        path = f"{ASSIGNMENT}/submissions"
        program = new_program()
        response = self.site.post(path, json=program, token=self.tokens[student])
        is_open = model.count_days_late(student, time) <= LATE_DAYS
        assert response.status_code == (201 if is_open else 403)
        if is_open:
            model.submissions.append(
                Submission(student, time, model.active, {model.active: None}, program)
            )
            self.by_task[(response.json or {})["id"]] = model.submissions[-1]
        self.judge(results)

    @rule(student=st.none() | students, results=st.lists(shares))
    def rejudge(self, student: str | None, results: list[Fraction]) -> None:
        model = self.model
        chosen = model.list_submissions(student) if student else model.submissions
        due = [submission for submission in chosen if model.active not in submission.shares]
        body = {"user": student}
        response = self.site.post(f"{ASSIGNMENT}/rejudge", json=body, token=self.course.tina)
        assert response.status_code == (201 if due else 409), response.text
        for submission in due:
            submission.shares[model.active] = None
        self.judge(results)

    @precondition(lambda self: self.count_pending())
    @rule(results=st.lists(shares, min_size=1))
    def judge(self, results: list[Fraction]) -> None:
        for share in results[: self.count_pending()]:
            job = self.site.executor.take()
            task = self.site.judicator.get(job.task.id).task
            assert task.spec.problem
            version = task.spec.problem.version
            count = self.model.max_points[version]
            verdict = Verdict.OK if share else Verdict.WRONG_ANSWER
            self.site.executor.finish(job, make_scored_result(float(share * count), verdict, count))
            self.by_task[task.retry_of or task.id].shares[version] = share

    @rule(days_ago=st.integers(-1, LATE_DAYS))
    def move_deadline(self, days_ago: int) -> None:
        self.model.closes = self.read_time() - days_ago * DAY_SECONDS
        penalty = float(100 * PENALTY_PER_DAY)
        self.course.patch("", closes=self.model.closes, late_days=LATE_DAYS, late_penalty=penalty)

    @precondition(lambda self: self.model.closes < math.inf)
    @rule(student=students, days=st.integers(1, 2))
    def extend(self, student: str, days: int) -> None:
        self.model.extensions[student] = self.model.closes + days * DAY_SECONDS
        self.course.patch(f"adjustments/{student}", extension=self.model.extensions[student])

    @rule(student=students)
    def toggle_excused(self, student: str) -> None:
        self.model.excused ^= {student}
        self.course.patch(f"adjustments/{student}", excused=student in self.model.excused)

    @rule(index=st.integers(0, 9))
    def toggle_void(self, index: int) -> None:
        task, submission = list(self.by_task.items())[index % len(self.by_task)]
        submission.is_void = not submission.is_void
        path = f"/courses/algo/assignments/sum/review/void?user={submission.student}&task={task}"
        form = {"void" if submission.is_void else "restore": ""}
        assert self.site.post(path, data=form, token=self.course.tina).status_code == 303

    @rule(student=students, points=st.sampled_from([1, -0.5, None]))
    def award_manual_points(self, student: str, points: float | None) -> None:
        self.model.manual_points[student] = points
        self.course.patch(f"adjustments/{student}", points=points)

    @rule(
        scoring=st.sampled_from(["best", "last"]), ranking=st.sampled_from([None, "points", "icpc"])
    )
    def change_rules(self, scoring: str, ranking: str | None) -> None:
        self.model.scoring = scoring
        self.course.patch("", scoring_submission=scoring)
        self.ranking = ranking
        times = {"starts": self.course.now - 60, "ends": self.course.now + 9 * DAY_SECONDS}
        update_course(
            self.site, self.course.tina, contest=ranking and {**times, "ranking": ranking}
        )

    @invariant()
    def check_all_views(self) -> None:
        self.check_student_pages()
        self.check_lms()
        self.check_assignment()
        self.check_archive()
        if self.ranking:
            self.check_scoreboard()
        else:
            self.check_gradebook()

    def check_student_pages(self) -> None:
        for student in STUDENTS:
            page = read_text(self.get("/courses/algo/assignments/sum", student).text)
            shown = re.search(r"Your submissions: (\S+) of (\d+)", page)
            assert (shown and parse_grade(*shown.groups())) == self.model.grade(student)
            if shown:
                listing = read_text(self.get("/problems", student).text)
                assert f" {self.model.grade(student)} " in listing

    def check_lms(self) -> None:
        grades = self.lms.read_grades("algo", "sum")
        for student in STUDENTS:
            grade = grades[UserName(student)]
            assert (grade and (grade.points, grade.max_points)) == self.model.grade(student)

    def check_assignment(self) -> None:
        page = self.read_staff_page("/courses/algo/assignments/sum?tab=submissions")
        table = self.read_csv("&problem=sum")
        for student in STUDENTS:
            grade = self.model.grade(student)
            assert parse_grade(table[student]["score"], table[student]["max points"]) == grade
            before = self.model.grade(student, rejudged=False)
            if grade and before:
                has_changed = grade.points * before.max_points != before.points * grade.max_points
                assert (f"{student} {before} {grade}" in page) == has_changed

    def check_archive(self) -> None:
        with zipfile.ZipFile(io.BytesIO(self.get(f"{COURSES}/algo/submissions.zip").data)) as file:
            rows = csv.DictReader(io.StringIO(file.read("submissions.csv").decode()))
        submissions = [s for student in STUDENTS for s in self.model.list_submissions(student)]
        for row, submission in zip(rows, submissions, strict=True):
            version = self.model.choose_version(submission)
            share = submission.shares[version]
            maximum = self.model.max_points[version]
            expected = None if share is None else Grade(float(share * maximum), maximum)
            assert parse_grade(row["points"], row["max points"]) == expected
            assert int(row["outdated"]) == self.model.is_outdated(submission)
            assert int(row["void"]) == submission.is_void

    def check_gradebook(self) -> None:
        page = self.read_staff_page("/courses/algo/scores")
        table = self.read_csv()
        for item in self.get(f"{COURSES}/algo/scores").json["items"]:
            student = item["user"]
            row = table[student]
            grade = self.model.grade(student)
            outdated = self.model.count_outdated(student)
            assert parse_grade(row["sum"], row["sum max points"]) == grade
            assert int(row["sum outdated submissions"] or 0) == outdated
            if student in self.model.excused:
                assert parse_grade(row["total"], row["max total"]) == (0, OTHER_ASSIGNMENT_POINTS)
                assert f"{student} excused" in page
            if grade:
                total = Grade(grade.points, grade.max_points + OTHER_ASSIGNMENT_POINTS)
                assert parse_grade(row["total"], row["max total"]) == total
                assert parse_grade(item["score"], item["max_score"]) == total
                marks = ", ".join(self.model.list_marks(student))
                cell = f"{marks} {self.format_cell(grade)}".lstrip()
                assert re.search(f"{student} (late,? )?{cell} {total}", page)

    def check_scoreboard(self) -> None:
        self.read_staff_page("/courses/algo/scores")
        html = self.get("/courses/algo/scores").text
        table = self.read_csv()
        for student in STUDENTS:
            cells = html.partition(f'<th scope="row">{student}</th>')[2].partition("</tr>")[0]
            row = table[student]
            grade = self.model.grade(student)
            if self.ranking == "icpc":
                is_solved = self.model.has_solved(student)
                assert int(row["solved"]) == is_solved
            else:
                is_solved = grade is not None and grade.points >= grade.max_points
                assert parse_grade(row["sum"], row["sum max points"]) == grade
                assert grade is None or f">{self.format_cell(grade)}<" in cells
            assert bool(re.search('class="(solved|first)"', cells)) == is_solved

    def format_cell(self, grade: Grade) -> str:
        column_points = self.model.max_points[self.model.active] + MAX_MANUAL_POINTS
        return str(grade).removesuffix(f" of {column_points}")

    def read_staff_page(self, path: str) -> str:
        """Return a page's text, after checking that it counts the outdated submissions."""
        page = read_text(self.get(path).text)
        warning = re.search(r"algo/sum has (\d+) outdated .*? count\. Rejudge", page)
        assert (int(warning[1]) if warning else 0) == sum(map(self.model.count_outdated, STUDENTS))
        return page


@pytest.mark.parametrize("histories", [3, pytest.param(100, marks=pytest.mark.soak)])
def test_all_views_of_a_grade_agree_with_the_model(histories: int) -> None:
    # Shrinking a failing history would take longer than the test may.
    limits = settings(max_examples=histories, stateful_step_count=25, phases=[Phase.generate])
    run_state_machine_as_test(CourseMachine, settings=limits)


@pytest.mark.parametrize("ranking", [None, "points", "icpc"])
def test_a_push_after_a_rollback_does_not_revive_the_rolled_back_grades(
    ranking: str | None,
) -> None:
    machine = CourseMachine()
    with machine.stack:
        machine.change_rules("best", ranking)
        machine.start(4, Fraction(1))
        machine.award_manual_points("sam", 1)
        machine.submit("zoe", [Fraction(1, 2)])
        machine.push(6)
        machine.rejudge(None, [Fraction(0), Fraction(0)])
        machine.check_all_views()
        machine.activate(1)
        machine.push(2)
        machine.check_all_views()
        machine.submit("zoe", [Fraction(1)])
        machine.delete_and_push(6)
        machine.check_all_views()
        assert [*map(machine.model.grade, STUDENTS)] == [Grade(5, 5), Grade(2, 3)]


@pytest.mark.parametrize("ranking", [None, "points", "icpc"])
def test_a_correction_and_a_void_submission_cost_no_attempt(ranking: str | None) -> None:
    machine = CourseMachine()

    def send_again() -> int:
        program = machine.model.submissions[0].program
        return machine.site.post(
            f"{ASSIGNMENT}/submissions", json=program, token=machine.course.sam
        ).status_code

    with machine.stack:
        machine.change_rules("best", ranking)
        machine.start(4, Fraction(1))
        machine.submit("zoe", [Fraction(1)])
        machine.course.patch("", max_attempts=1)
        machine.correct_statement()
        assert send_again() == 200
        machine.check_all_views()
        machine.rejudge(None, [Fraction(1), Fraction(1)])
        machine.toggle_void(0)
        machine.toggle_excused("zoe")
        machine.check_all_views()
        assert send_again() == 201
