"""Deadlines, extensions, late penalties and manual points: the arithmetic of an assignment.

These are values and pure functions. ``submissions.rules`` enforces the deadlines, and ``model.scores``
applies the penalty.
"""

from __future__ import annotations

import datetime
import functools
import math
import zoneinfo
from collections.abc import Mapping
from typing import Annotated, NamedTuple

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.ids import TaskId, UserName
from accord.core.model.serialization import constraint

DAY_SECONDS = 24 * 3600
MAX_TIME_SECONDS = 32_503_680_000
"""The latest time that is accepted, which is in the year 3000. Much later times cannot be displayed."""
MAX_COMMENT_CHARS = 5000

Moment = Annotated[float | None, constraint(minimum=0, maximum=MAX_TIME_SECONDS)]


class Adjustment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a teacher has set for one student in one assignment."""

    extension: Moment = None
    """The student's own deadline, in seconds since the epoch."""
    points: Annotated[float | None, constraint(minimum=-1_000_000, maximum=1_000_000)] = None
    """Manual points. They are added to the score after the late penalty."""
    comment: Annotated[str, constraint(maxLength=MAX_COMMENT_CHARS)] = ""
    """The teacher's comment, which is shown to the student."""
    extra_attempts: Annotated[int, constraint(minimum=0, maximum=1_000_000)] = 0
    """The number of attempts that are added to the assignment's ``max_attempts``."""
    excused: bool = False
    """True if the assignment counts toward neither the student's total nor their maximum."""
    voided: Annotated[tuple[TaskId, ...], constraint(maxItems=1000)] = ()
    """The submissions that give no score and use no attempt, each by its first task."""


NO_ADJUSTMENT = Adjustment()


class AdjustmentChange(msgspec.Struct, frozen=True, kw_only=True):
    """A partial update of an adjustment."""

    fields: tuple[str, ...] = ()
    """The fields to take from ``values``. The others are unchanged."""
    values: Adjustment = Adjustment()


class Adjustments(msgspec.Struct, frozen=True, kw_only=True):
    """The adjustments in one assignment."""

    items: Mapping[UserName, Adjustment] = {}

    def of(self, user: UserName) -> Adjustment:
        """Return a user's adjustment, which is empty if they have none."""
        return self.items.get(user, NO_ADJUSTMENT)


class Deadline(NamedTuple):
    """One user's deadline, in seconds since the epoch. Infinity stands for none."""

    due: float
    """Submissions after this time are late."""
    cutoff: float
    """Submissions after this time are refused."""


@functools.cache
def list_timezones() -> frozenset[str]:
    """Return the IANA time zone names, without the "localtime" that some systems add."""
    return frozenset(zoneinfo.available_timezones() - {"localtime"})


def check_timezone(name: str) -> None:
    """Raise Invalid unless this is the name of a zone in the IANA database."""
    if name not in list_timezones():
        raise Invalid(
            f"There is no time zone {name[:100]!r}. Use a name such as Europe/Berlin or UTC.",
            field="timezone",
        )


def to_local(time: float, zone: str) -> datetime.datetime:
    """Return the date and time of day in a zone, from seconds since the epoch."""
    return datetime.datetime.fromtimestamp(time, zoneinfo.ZoneInfo(zone))


@functools.lru_cache(10_000)  # a gradebook asks for the same few deadlines for every student
def add_days(time: float, days: float, zone: str) -> float:
    """Return the same time of day, ``days`` calendar days later. A day may have 23 or 25 hours.

    >>> (add_days(1_774_735_200, 1, "Europe/Berlin") - 1_774_735_200) / 3600
    23.0
    """
    if not days or math.isinf(time):
        return time
    return (to_local(time, zone) + datetime.timedelta(days=days)).timestamp()


def count_days_late(submitted: float, due: float, zone: str) -> int:
    """Return the number of calendar days that have begun since the deadline.

    >>> [count_days_late(t, 10, "UTC") for t in (10, 11, 10 + DAY_SECONDS, 11 + DAY_SECONDS)]
    [0, 1, 1, 2]
    """
    if submitted <= due:
        return 0
    days = max(1, int((submitted - due) // DAY_SECONDS) - 1)
    while add_days(due, days, zone) < submitted:
        days += 1
    return days


def apply_late_penalty(points: float, days_late: int, percent_per_day: float) -> float:
    """Return the points that remain after the late penalty.

    >>> apply_late_penalty(80, 2, 10), apply_late_penalty(80, 3, 40)
    (64.0, 0.0)
    """
    return min(points, points * max(0.0, 100 - days_late * percent_per_day) / 100)
