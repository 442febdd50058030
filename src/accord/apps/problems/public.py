"""The interface through which other apps use courses. They may import no other module of this app."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec

from accord.apps.problems.assignments.handler import AssignmentHandler
from accord.apps.problems.courses.handler import find_adjustments, make_course_handler
from accord.apps.problems.model.course import Course, Member, Members
from accord.apps.problems.model.scores import ScoresQuery
from accord.apps.problems.model.target import Target, assignment_key
from accord.apps.problems.scoring.handler import ScoreHandler
from accord.config import Settings
from accord.core.model.ids import UserName
from accord.judicator.extension import Kernel

_MAX_NAME_CHARS = 200


class CourseSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A course and its staff."""

    name: str
    created: float
    """When the course was created, in seconds since the epoch. It distinguishes this course from a
    deleted one of the same name.
    """
    title: str
    teachers: Collection[UserName]
    assistants: Collection[UserName]


class AssignmentSummary(msgspec.Struct, frozen=True, kw_only=True):
    """An assignment of a course."""

    name: str
    """The assignment's name, which is unique in its course."""
    title: str
    max_points: float
    path: str
    """The path of the assignment's page on the website."""


class Grade(msgspec.Struct, frozen=True, kw_only=True):
    """A student's score for an assignment, after penalties and adjustments."""

    points: float
    max_points: float
    """The full score of the version that judged the student, to which the LMS relates the points."""
    submitted: float | None = None
    """When the submission that counts was made, in seconds since the epoch."""


class CourseDirectory:
    """Reads courses and changes their members, in the judicator. It checks no permissions."""

    def __init__(self, settings: Settings, kernel: Kernel) -> None:
        self._store = kernel.context.store
        self._courses = make_course_handler(settings, kernel)
        self._assignments = AssignmentHandler(kernel.context.store, self._courses)
        self._scores = ScoreHandler(kernel.context, self._courses, self._assignments)

    def list_taught_courses(self, user: UserName) -> list[CourseSummary]:
        """Return the courses that a user teaches."""
        return [
            _summarize(c) for c in self._courses.list_all_courses().items if c.is_taught_by(user)
        ]

    def find_course(self, name: str) -> CourseSummary | None:
        """Return the course of this name."""
        course = self._courses.find_course(name)
        return _summarize(course) if course else None

    def list_assignments(self, course: str) -> list[AssignmentSummary]:
        """Return a course's assignments in order, including those that students cannot see yet."""
        return [
            AssignmentSummary(
                name=target.name,
                title=target.title,
                max_points=target.points,
                path=f"/courses/{course}/assignments/{target.name}",
            )
            for target in self._assignments.list_all_assignments(course).items
            if target.is_active
        ]

    def add_students(self, course: str, names: Mapping[UserName, str]) -> None:
        """Enroll users, each with a full name or "". Members of the staff are skipped. Idempotent."""
        current = self._courses.get_course(course)
        roster = self._courses.roster(course)
        students = {*current.students}
        changes = []
        for user, name in names.items():
            new_name = None if roster.profile_of(user).name else name[:_MAX_NAME_CHARS] or None
            if not current.has_staff(user) and (new_name or user not in students):
                changes.append(Member(user=user, name=new_name))
        if changes:
            self._courses.set_members(course, Members(items=tuple(changes)))

    def remove_students(self, course: str, users: Collection[UserName]) -> None:
        """Remove students from a course. Their submissions are kept. Idempotent."""
        if students := {*self._courses.get_course(course).students} & {*users}:
            self._courses.remove_members(course, sorted(students))

    def read_grades(self, course: str, assignment: str) -> dict[UserName, Grade | None]:
        """Return each student's grade, or None if they have none. Cheap while nothing changes.

        Empty if the course has no such assignment. Raises NotFound if there is no such course.
        """
        current = self._courses.get_course(course)
        if (target := self._find_target(current, assignment)) is None:
            return {}
        scores = self._scores.scores(ScoresQuery(problems=(target.key,), for_student=True)).items
        grades = {
            entry.user: Grade(
                points=entry.score, max_points=entry.max_score, submitted=entry.submitted
            )
            for entry in scores
            if entry.score is not None
        }
        return {user: grades.get(user) for user in current.students}

    def count_outdated_submissions(self, course: str, assignment: str) -> int:
        """Return how many submissions need a rejudge. Raises NotFound if there is no such course."""
        if (target := self._find_target(self._courses.get_course(course), assignment)) is None:
            return 0
        scores = self._scores.scores(ScoresQuery(problems=(target.key,))).items
        return sum(score.outdated_submissions for score in scores)

    def _find_target(self, course: Course, assignment: str) -> Target | None:
        if (rules := course.find(assignment)) is None:
            return None
        target = self._assignments.build_target(course, rules)
        return target if target.is_active else None

    def read_comments(self, course: str, assignment: str) -> dict[UserName, str]:
        """Return the staff's comments by student. Raises NotFound if there is no such course."""
        current = self._courses.get_course(course)
        if (rules := current.find(assignment)) is None:
            return {}
        adjustments = find_adjustments(self._store, assignment_key(current, rules))
        return {user: adjustment.comment for user, adjustment in adjustments.items.items()}


def _summarize(course: Course) -> CourseSummary:
    return CourseSummary(
        name=course.name,
        created=course.created,
        title=course.title or course.name,
        teachers=(course.owner, *course.teachers),
        assistants=course.assistants,
    )
