"""Targets and their names. A problem outside any course has the default rules.

People write a target as ``COURSE/NAME`` or ``PROBLEM``. Submissions store its key, which a later course of
the same name does not share.
"""

from __future__ import annotations

import hashlib
import math

import msgspec

from accord.apps.problems.model.assignment import Assignment
from accord.apps.problems.model.course import Contest, Course
from accord.apps.problems.model.deadlines import NO_ADJUSTMENT, Adjustment, Deadline, add_days
from accord.apps.problems.model.problem import ProblemEntry, summarize_entry
from accord.core.model.ids import ProblemName


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """An assignment or a problem, with all that its rules depend on."""

    key: ProblemName
    entry: ProblemEntry
    """The problem's summary, which names the version against which submissions are judged."""
    rules: Assignment
    course: str = ""
    """The name of the assignment's course. Empty for a problem by itself."""
    timezone: str = "UTC"
    contest: Contest | None = None
    role: str = "student"
    """The role of the user who asked: student, assistant or teacher."""
    adjustment: Adjustment = NO_ADJUSTMENT
    """The extension, extra attempts and manual points of the user who asked."""

    @property
    def name(self) -> str:
        return self.rules.name

    @property
    def reference(self) -> str:
        return f"{self.course}/{self.name}" if self.course else self.name

    @property
    def title(self) -> str:
        return self.rules.title or self.entry.title or self.name

    @property
    def points(self) -> float:
        """The full score: the points of the tests, and those that the staff award by hand."""
        return self.entry.points + self.rules.max_manual_points

    @property
    def is_active(self) -> bool:
        """False if the problem was deleted, or its owner does not teach the course."""
        return self.entry.version > 0

    @property
    def combines_subtasks(self) -> bool:
        """Whether the best result of each subtask counts, as at the IOI."""
        by_points = self.contest is not None and self.contest.ranking == "points"
        return (
            by_points and self.rules.scoring_submission == "best" and self.rules.combines_subtasks
        )

    @property
    def own_deadline(self) -> Deadline:
        """The deadline of the user who asked."""
        return self.deadline(self.adjustment)

    def is_published(self, now: float) -> bool:
        """Return whether students may see the assignment or problem."""
        has_started = self.contest is None or self.contest.starts <= now
        return self.is_active and has_started and self.rules.is_published(now)

    def due_time(self, adjustment: Adjustment) -> float:
        """Return when a student's late days begin, or infinity. An extension never shortens the time."""
        closes = self.rules.closes
        return math.inf if closes is None else max(closes, adjustment.extension or 0)

    def deadline(self, adjustment: Adjustment) -> Deadline:
        """Return a student's deadline. An extension applies even beyond the end of a contest."""
        due = self.due_time(adjustment)
        end = max(self.contest.ends, adjustment.extension or 0) if self.contest else math.inf
        return Deadline(min(due, end), min(add_days(due, self.rules.late_days, self.timezone), end))

    def list_released(self, adjustment: Adjustment, now: float) -> set[str]:
        """Return the Gradescope visibilities whose tests and scores a student may see now."""
        released = {"visible"}
        cutoff = self.deadline(adjustment).cutoff
        if self.rules.grades_published:
            released.add("after_published")
        if now >= cutoff or (self.rules.grades_published and math.isinf(cutoff)):
            released.add("after_due_date")
        return released

    def max_attempts(self, adjustment: Adjustment) -> int | None:
        """Return a student's number of attempts, or None if it is unlimited."""
        return self.rules.max_attempts and self.rules.max_attempts + adjustment.extra_attempts


class Targets(msgspec.Struct, frozen=True, kw_only=True):
    """Assignments or problems."""

    items: tuple[Target, ...] = ()


def problem_target(entry: ProblemEntry) -> Target:
    """Return the target for submitting directly to a problem, outside any course."""
    rules = Assignment(name=entry.name, problem=entry.name)
    return Target(key=entry.name, entry=summarize_entry(entry), rules=rules)


def assignment_key(course: Course, assignment: Assignment) -> ProblemName:
    """Return the key under which an assignment's submissions are stored.

    The key is deterministic, so an assignment that is removed and added again gets its submissions
    back.
    """
    digest = hashlib.sha256(f"{course.created!r} {assignment.problem}".encode()).hexdigest()
    return ProblemName(f"{course.name}/{assignment.name}/{digest[:12]}")
