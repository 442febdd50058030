"""Reads grades back from the learning management system (LMS), and compares them with those sent.

An LMS may accept a grade and still show another: Moodle cuts it off at the column's maximum, and keeps a
grade that a teacher has overridden. So a grade counts as confirmed only after it has been read back.
Canvas hides the deductions of its late policy, so a grade to which that may apply is never confirmed.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from accord.apps.lti.connections import Connection, ConnectionStore, Delivery, Readback
from accord.apps.lti.interface import GradeDifference, GradeFailure, PassbackStatus
from accord.apps.lti.messages import LmsResult
from accord.apps.lti.platforms import AccessTokens, Platforms
from accord.apps.problems.public import Grade
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import UserName
from accord.judicator.extension import Kernel

READBACK_INTERVAL_SECONDS = 300.0
"""How often a column is read while nothing is sent to it, in order to notice changes in the LMS."""
_TOLERANCE_POINTS = 0.005
"""An LMS may round a grade to two decimals."""
_MAX_FAILURES_SHOWN = 20
_MAX_DIFFERENCES_SHOWN = 200
_TURN_SECONDS = 3.0
"""The time after which the job stops reading one LMS course's gradebook, and moves on to the next course."""


class ReadBackGrades:
    """The periodic job that stores what each column of the LMS contains."""

    name = "lti_readback"
    interval_seconds = 10.0

    def __init__(
        self,
        kernel: Kernel,
        connections: ConnectionStore,
        platforms: Platforms,
    ) -> None:
        self._store = kernel.context.store
        self._connections = connections
        self._platforms = platforms
        self._tokens = AccessTokens()

    def run(self, now: float) -> int:  # noqa: ARG002  # a pass is long, so each step reads the time
        """Read the columns that are due. Returns 0, because the rest can wait for the next interval."""
        for connection in self._connections.scan():
            if connection.columns and self._connections.find_course(connection):
                self._serve(connection)
        return 0

    def _serve(self, connection: Connection) -> None:
        previous = {
            key: self._connections.get_readback(connection, key) for key in connection.columns
        }

        deadline = self._store.now() + _TURN_SECONDS
        for key in sorted(previous, key=lambda key: previous[key].time):
            now = self._store.now()
            if now > deadline:
                return

            column = connection.columns[key]
            deliveries = self._connections.read_deliveries(connection, key).values()
            has_sent = any(d.is_sent and d.attempted > previous[key].time for d in deliveries)
            if not has_sent and now < previous[key].time + READBACK_INTERVAL_SECONDS:
                continue

            try:
                with self._platforms.connect(connection, self._tokens) as services:
                    readback = services.read_column(column.url, now)
            except (Invalid, Unavailable) as error:
                readback = Readback(
                    time=now, error=f"The grades could not be read. {error.message}"
                )
            self._connections.put_readback(connection, key, readback)


def is_same_grade(grade: Grade | None, result: LmsResult) -> bool:
    """Return whether the LMS has this grade, on whichever scale its column uses."""
    if grade is None or result.result_score is None:
        return grade is None and result.result_score is None
    scale = (result.result_maximum or 1.0) / (grade.max_points or 1.0)
    return math.isclose(
        max(0.0, grade.points) * scale, result.result_score, abs_tol=_TOLERANCE_POINTS
    )


def _may_be_lowered(delivery: Delivery, late_after: float | None) -> bool:
    """Return whether the LMS's late policy may have taken points from a grade."""
    if late_after is None or delivery.grade is None or delivery.grade.points <= 0:
        return False
    # After a refusal the LMS has an earlier delivery's submission, or this one if a response was lost.
    times = (delivery.lms_submitted, delivery.grade.submitted)
    return any(time is not None and time > late_after for time in times)


def describe_column(
    assignment: str,
    max_points: float | None,
    students: Mapping[str, UserName],
    deliveries: Mapping[str, Delivery],
    readback: Readback,
) -> PassbackStatus:
    """Compare a gradebook column with the grades that were sent to it.

    The keys of ``students`` and ``deliveries`` are the LMS's user IDs, which LTI calls subjects.
    """
    results = {str(result.user_id): result for result in readback.results or ()}
    confirmed = 0
    differences = []
    failures = []
    late_users = []

    for subject, user in students.items():
        delivery = deliveries.get(subject)
        if delivery and delivery.error:
            failures.append(GradeFailure(user=user, error=delivery.error))
        elif delivery and (not delivery.is_sent or delivery.attempted > readback.time):
            continue  # the LMS was read before it got this grade

        if readback.results is None:
            continue
        grade = delivery.grade if delivery else None
        result = results.get(subject, LmsResult(user_id=subject))
        if not is_same_grade(grade, result):
            differences.append(
                GradeDifference(
                    user=user,
                    points=grade.points if grade else None,
                    max_points=grade.max_points if grade else None,
                    lms_points=result.result_score,
                    lms_max_points=result.result_maximum or 1.0,
                )
            )
        elif delivery and _may_be_lowered(delivery, readback.late_after):
            late_users.append(user)
        elif delivery and delivery.is_sent:
            confirmed += 1

    current = [delivery for subject, delivery in deliveries.items() if subject in students]
    sent = sum(delivery.is_sent for delivery in current)
    return PassbackStatus(
        assignment=assignment,
        sent=sent,
        waiting=len(current) - sent - len(failures),
        failed=len(failures),
        failures=tuple(failures[:_MAX_FAILURES_SHOWN]),
        confirmed=confirmed,
        different=len(differences),
        differences=tuple(differences[:_MAX_DIFFERENCES_SHOWN]),
        late=len(late_users),
        late_users=tuple(late_users[:_MAX_DIFFERENCES_SHOWN]),
        read_time=readback.time if readback.results is not None else None,
        read_error=readback.error,
        max_points=max_points,
        lms_max_points=readback.max_points,
    )
