"""What the app that has courses offers to other apps, which cannot import it."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

import msgspec

from accord.core.model.ids import UserName


class CourseSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A course and its staff."""

    name: str
    created: float
    """Seconds since the epoch. It tells this course from a deleted one of the same name."""
    title: str
    teachers: Collection[UserName]
    assistants: Collection[UserName]


class AssignmentSummary(msgspec.Struct, frozen=True, kw_only=True):
    """An assignment of a course."""

    name: str
    """Unique in its course."""
    title: str
    max_points: float
    path: str
    """Its page on the website."""


class Grade(msgspec.Struct, frozen=True, kw_only=True):
    """A student's score for an assignment, after penalties and adjustments."""

    points: float
    max_points: float
    submitted: float | None = None
    """When the submission that counts was made, in seconds since the epoch."""


class CourseDirectory(Protocol):
    """Reads courses and changes their students. It checks no permissions."""

    def list_taught_courses(self, user: UserName) -> Sequence[CourseSummary]:
        """Return the courses that a user teaches."""

    def find_course(self, name: str) -> CourseSummary | None:
        """Return the course of this name."""

    def list_assignments(self, course: str) -> Sequence[AssignmentSummary]:
        """Return a course's assignments in order, including those that students cannot see yet."""

    def add_students(self, course: str, names: Mapping[UserName, str]) -> None:
        """Enroll users, each with a full name or "". Members of the staff are skipped. Idempotent."""

    def remove_students(self, course: str, users: Collection[UserName]) -> None:
        """Remove students from a course. Their submissions are kept. Idempotent."""

    def read_grades(self, course: str, assignment: str) -> Mapping[UserName, Grade | None]:
        """Return each student's grade, or None if they have none. Cheap while nothing changes.

        Empty if the course has no such assignment. Raises NotFound if there is no such course.
        """
