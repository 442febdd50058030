"""The data model of assignments. A course's document contains them."""

from __future__ import annotations

import math
from typing import Annotated

import msgspec

from accord.apps.problems.model.deadlines import AdjustmentChange, Moment, add_days
from accord.core.model.errors import Invalid
from accord.core.model.ids import ProblemName, validate_name
from accord.core.model.serialization import check_constraints, constraint

MAX_ASSIGNMENTS = 1_000
RULE_NAMES = ("opens", "closes", "late_days", "late_penalty", "max_attempts", "scoring_submission")
"""The fields of an assignment that people may mistakenly set on a problem."""


class Assignment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A problem in a course, with its deadline and rules. Times are seconds since the epoch.

    Late submissions are accepted for
    ``late_days`` after ``closes``, and lose ``late_penalty`` percent per day. If ``version`` is
    None, the problem's active version is used.
    """

    name: str
    """The assignment's name, which is unique in its course."""
    problem: ProblemName
    version: Annotated[int | None, constraint(minimum=1, maximum=1 << 31)] = None
    title: Annotated[str, constraint(maxLength=200)] = ""
    hidden: bool = False
    opens: Moment = None
    closes: Moment = None
    late_days: Annotated[float, constraint(minimum=0, maximum=1000)] = 0.0
    late_penalty: Annotated[float, constraint(minimum=0, maximum=100)] = 0.0
    max_attempts: Annotated[int | None, constraint(minimum=1, maximum=1_000_000)] = None
    max_manual_points: Annotated[float, constraint(minimum=0, maximum=1_000_000)] = 0.0
    count_compile_errors: bool = False
    grades_published: bool = False
    scoring_submission: Annotated[str, constraint(enum=("best", "last"))] = "best"
    combines_subtasks: bool = True
    """False if a contest by points counts one whole submission, as the contests of Accord 0.1 did."""
    branches: tuple[tuple[int, int], ...] = ()
    """Like ``ProblemEntry.branches``, for the versions that a change of ``version`` has moved up to."""

    def is_published(self, now: float) -> bool:
        """Return whether students may see the assignment, provided that their contest has started."""
        return not self.hidden and (self.opens or 0) <= now


class AssignmentChange(msgspec.Struct, frozen=True, kw_only=True):
    """A partial update of an assignment."""

    fields: tuple[str, ...] = ()
    """The fields to take from ``values``. The others are unchanged."""
    values: Assignment
    """The new values of the fields. This also names the assignment and its problem."""


class CourseCopy(msgspec.Struct, frozen=True, kw_only=True):
    """A request to copy a course to a new term."""

    name: str
    title: str = ""
    shift_days: Annotated[int, constraint(minimum=-36_500, maximum=36_500)] = 0


def changed_fields(change: AssignmentChange | AdjustmentChange) -> dict[str, object]:
    """Return the new value of each field that a change names."""
    values = msgspec.structs.asdict(change.values)
    return {name: value for name, value in values.items() if name in change.fields}


def check_assignment(assignment: Assignment) -> Assignment:
    """Return the assignment. Raises Invalid if a value is out of range or could have no effect."""
    validate_name(assignment.name)
    check_constraints(assignment)
    if assignment.late_penalty and not assignment.late_days:
        raise Invalid(
            "A late penalty needs late submissions. Set late_days, or remove the penalty.",
            field="late_days",
        )
    closes = math.inf if assignment.closes is None else assignment.closes
    if (assignment.opens or 0) >= closes > 0:
        raise Invalid("The assignment would close before it opens. Move one time.", field="closes")
    return assignment


def copy_assignment(assignment: Assignment, shift_days: int, zone: str) -> Assignment:
    """Return the assignment for a new term, with its dates shifted by whole calendar days.

    The copy follows the problem's active version.
    """
    opens, closes = (
        None if time is None else add_days(time, shift_days, zone)
        for time in (assignment.opens, assignment.closes)
    )
    copy = msgspec.structs.replace(
        assignment,
        opens=opens,
        closes=closes,
        version=None,
        branches=(),
        grades_published=False,
        combines_subtasks=True,
    )
    check_constraints(copy)
    return copy
