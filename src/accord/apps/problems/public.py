"""Courses as other apps see them, through the kernel's ``CourseDirectory``."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from accord.apps.problems.assignments.handler import AssignmentHandler
from accord.apps.problems.courses.handler import CourseHandler
from accord.apps.problems.model.course import Course, Member, Members
from accord.apps.problems.scoring.handler import ScoreHandler
from accord.core.model.ids import UserName
from accord.judicator.courses import AssignmentSummary, CourseDirectory, CourseSummary, Grade
from accord.ports.store import ScoresQuery

_MAX_NAME_CHARS = 200


class Directory(CourseDirectory):
    """Implements ``CourseDirectory``."""

    def __init__(
        self, courses: CourseHandler, assignments: AssignmentHandler, scores: ScoreHandler
    ) -> None:
        self._courses = courses
        self._assignments = assignments
        self._scores = scores

    def list_taught_courses(self, user: UserName) -> list[CourseSummary]:
        return [
            _summarize(c) for c in self._courses.list_all_courses().items if c.is_taught_by(user)
        ]

    def find_course(self, name: str) -> CourseSummary | None:
        course = self._courses.find_course(name)
        return _summarize(course) if course else None

    def list_assignments(self, course: str) -> list[AssignmentSummary]:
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
        current, roster = self._courses.get_course(course), self._courses.roster(course)
        students, changes = {*current.students}, []
        for user, name in names.items():
            new_name = None if roster.profile_of(user).name else name[:_MAX_NAME_CHARS] or None
            if not current.has_staff(user) and (new_name or user not in students):
                changes.append(Member(user=user, name=new_name))
        if changes:
            self._courses.set_members(course, Members(items=tuple(changes)))

    def remove_students(self, course: str, users: Collection[UserName]) -> None:
        if students := {*self._courses.get_course(course).students} & {*users}:
            self._courses.remove_members(course, sorted(students))

    def read_grades(self, course: str, assignment: str) -> dict[UserName, Grade | None]:
        current = self._courses.get_course(course)
        rules = current.find(assignment)
        if (
            rules is None
            or not (target := self._assignments.build_target(current, rules)).is_active
        ):
            return {}
        scores = self._scores.scores(ScoresQuery(problems=(target.key,))).items
        grades = {
            entry.user: Grade(
                points=entry.score, max_points=target.points, submitted=entry.submitted
            )
            for entry in scores
            if entry.score is not None
        }
        return {user: grades.get(user) for user in current.students}


def _summarize(course: Course) -> CourseSummary:
    return CourseSummary(
        name=course.name,
        created=course.created,
        title=course.title or course.name,
        teachers=(course.owner, *course.teachers),
        assistants=course.assistants,
    )
