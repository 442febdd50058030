"""Deadlines, extensions, late penalties and manual points: what a teacher changes without a new version.

These are values and pure functions. ``rules`` enforces them, and ``scores`` applies the penalty.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Annotated, NamedTuple

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName
from accord.core.model.serialization import check_constraints, constraint

DAY_SECONDS = 24 * 3600
MAX_TIME_SECONDS = 32_503_680_000
"""The year 3000. Much later times cannot be displayed."""
MAX_COMMENT_CHARS = 5000

Moment = Annotated[float | None, constraint(minimum=0, maximum=MAX_TIME_SECONDS)]
LateDays = Annotated[float, constraint(minimum=0, maximum=1000)]
Percent = Annotated[float, constraint(minimum=0, maximum=100)]


class Schedule(msgspec.Struct, frozen=True, kw_only=True):
    """When a problem accepts submissions. The fields are those of ``ProblemSettings``."""

    opens: Moment = None
    closes: Moment = None
    late_days: LateDays = 0.0
    late_penalty: Percent = 0.0


class ScheduleChange(msgspec.Struct, frozen=True, kw_only=True):
    """A partial update of a schedule."""

    fields: tuple[str, ...] = ()
    """The fields to take from ``values``. The others are unchanged."""
    values: Schedule = Schedule()


def schedule_of(source: object) -> Schedule:
    """Return the schedule in a problem's settings or entry."""
    return Schedule(**{name: getattr(source, name) for name in Schedule.__struct_fields__})


def check_schedule(schedule: Schedule) -> Schedule:
    """Return the schedule. Raises Invalid if a value is out of range or could have no effect."""
    check_constraints(schedule)
    if schedule.late_penalty and not schedule.late_days:
        raise Invalid(
            "A late penalty needs late submissions. Set late_days, or remove the penalty.",
            field="late_days",
        )
    if (schedule.opens or 0) >= (math.inf if schedule.closes is None else schedule.closes) > 0:
        raise Invalid("The problem would close before it opens. Move one time.", field="closes")
    return schedule


def merge_schedules(current: Schedule, old_version: Schedule, new_version: Schedule) -> Schedule:
    """Return the schedule after a change of version: only the values that the version changes are taken.

    So correcting a test case does not undo a moved deadline.

    >>> merge_schedules(Schedule(closes=9), Schedule(closes=5), Schedule(closes=5, opens=1))
    Schedule(opens=1, closes=9, late_days=0.0, late_penalty=0.0)
    """
    old, new = msgspec.structs.asdict(old_version), msgspec.structs.asdict(new_version)
    return msgspec.structs.replace(current, **{k: v for k, v in new.items() if v != old[k]})


class Adjustment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a teacher has set for one student in one problem."""

    extension: Moment = None
    """The student's own deadline, in seconds since the epoch."""
    points: Annotated[float | None, constraint(minimum=-1_000_000, maximum=1_000_000)] = None
    """Manual points. They are added to the score after the late penalty."""
    comment: Annotated[str, constraint(maxLength=MAX_COMMENT_CHARS)] = ""
    """Shown to the student."""


class AdjustmentChange(msgspec.Struct, frozen=True, kw_only=True):
    """A partial update of an adjustment."""

    fields: tuple[str, ...] = ()
    """The fields to take from ``values``. The others are unchanged."""
    values: Adjustment = Adjustment()


class Adjustments(msgspec.Struct, frozen=True, kw_only=True):
    """The adjustments in one problem."""

    items: Mapping[UserName, Adjustment] = {}

    def extension_of(self, user: UserName) -> float | None:
        adjustment = self.items.get(user)
        return adjustment.extension if adjustment else None


def changed_fields(change: ScheduleChange | AdjustmentChange) -> dict[str, object]:
    """Return the new value of each field that a change names."""
    values = msgspec.structs.asdict(change.values)
    return {name: value for name, value in values.items() if name in change.fields}


class Deadline(NamedTuple):
    """One user's deadline, in seconds since the epoch. Infinity stands for none."""

    due: float
    """Later submissions are late."""
    cutoff: float
    """Later submissions are refused."""


def compute_deadline(
    schedule: Schedule, extension: float | None, contest_end: float = math.inf
) -> Deadline:
    """Return a user's deadline. An extension never shortens it, and also outlasts a contest.

    >>> compute_deadline(Schedule(closes=100, late_days=1), extension=200)
    Deadline(due=200, cutoff=86600)
    >>> compute_deadline(Schedule(), extension=None, contest_end=50)
    Deadline(due=50, cutoff=50)
    """
    closes = math.inf if schedule.closes is None else schedule.closes
    due, end = max(closes, extension or 0), max(contest_end, extension or 0)
    return Deadline(min(due, end), min(due + schedule.late_days * DAY_SECONDS, end))


def count_days_late(submitted: float, due: float) -> int:
    """Return the number of days that have begun since the deadline.

    >>> [count_days_late(time, due=10) for time in (10, 11, 10 + DAY_SECONDS, 11 + DAY_SECONDS)]
    [0, 1, 1, 2]
    """
    return math.ceil((submitted - due) / DAY_SECONDS) if submitted > due else 0


def apply_late_penalty(points: float, days_late: int, percent_per_day: float) -> float:
    """Return the points that remain.

    >>> apply_late_penalty(80, 2, 10), apply_late_penalty(80, 3, 40)
    (64.0, 0.0)
    """
    return min(points, points * max(0.0, 100 - days_late * percent_per_day) / 100)
