"""Stores the LMS connections, and the grades sent through them.

Only a teacher of both courses can create a connection. A link in the LMS names an assignment but no course,
so editing a link cannot give access to another Accord course.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from urllib.parse import urlsplit

import msgspec

from accord.apps.lti.messages import GradeEndpoint, Launch, LmsResult
from accord.apps.problems.public import CourseDirectory, CourseSummary, Grade
from accord.apps.sign_in.settings import PlatformSettings
from accord.core.model.ids import UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.user import hash_token
from accord.judicator.extension import Kernel
from accord.judicator.records.versioned import scan_all, update_value

_CONNECTION_PREFIX = "lti-connection/"
_DELIVERIES_PREFIX = "lti-grades/"
_SCAN_PAGE_SIZE = 20
"""The number of connections that are read at once. It is small, because a connection holds its
class list.
"""


class Column(msgspec.Struct, frozen=True, kw_only=True):
    """A gradebook column (line item) of the LMS, and the assignment whose grades it gets."""

    url: str
    assignment: str


class Connection(msgspec.Struct, frozen=True, kw_only=True):
    """A course of an LMS, joined to one of Accord."""

    id: str
    issuer: str
    client_id: str
    course: str
    course_created: float
    """When the Accord course was created. A later course of the same name is not connected."""
    title: str = ""
    members_url: str = ""
    line_items_url: str = ""
    scopes: tuple[str, ...] = ()
    """The OAuth scopes for grades that the LMS has granted."""
    columns: Mapping[str, Column] = {}
    """The gradebook columns that receive grades, by ``column_key``."""
    students: Mapping[str, UserName] = {}
    """The students' Accord user names, by their id in the LMS (the ``sub`` claim)."""
    instructors: tuple[str, ...] = ()
    """The LMS user ids of those who last opened Accord as an instructor.

    They are not enrolled as students, even if the class list calls them learners.
    """
    ungraded: tuple[str, ...] = ()
    """The names of the listed learners who were not enrolled, because the LMS takes no grades for them."""
    are_students_graded: bool = False
    """True once Moodle has been asked, for each of ``students``, whether it takes their grades."""
    requested_maximums: Mapping[str, float] = {}
    """The maximums that a teacher has asked to set in the LMS, by ``column_key``."""
    awaits_column_until: float = 0.0
    """Until this time, a new gradebook column is expected.

    A teacher has chosen an assignment, and the LMS adds the column once they save the link.
    """
    sync_due: float = 0.0
    synced: float | None = None
    sync_error: str = ""
    passback_error: str = ""


class Delivery(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The grade that one student should have in one column."""

    grade: Grade | None
    """The grade to send. None clears the LMS's grade."""
    timestamp: float
    """When this grade was first seen. Retries keep it, so the LMS refuses them if it has a newer one."""
    comment: str | None = None
    """The comment for the student."""
    is_sent: bool = False
    attempted: float = 0.0
    """When the last attempt ended."""
    failures: int = 0
    error: str = ""
    earlier_comment: str = ""
    """The last comment that the LMS got from an earlier delivery."""
    earlier_submitted: float | None = None
    """The time of the last submission that the LMS took from an earlier delivery."""
    is_submission_refused: bool = False
    """True if Canvas took the score without its submission, because the student had no attempt left."""

    @property
    def lms_submitted(self) -> float | None:
        """The time of the submission that the LMS has now, in seconds since the epoch."""
        if self.is_sent and self.grade and self.grade.submitted and not self.is_submission_refused:
            return self.grade.submitted
        return self.earlier_submitted

    def follow_with(self, grade: Grade | None, comment: str | None, timestamp: float) -> Delivery:
        """Return the delivery that replaces this one, and remembers what the LMS already has."""
        sent_comment = self.comment if self.is_sent else None
        return Delivery(
            grade=grade,
            comment=comment,
            timestamp=timestamp,
            earlier_comment=sent_comment or self.earlier_comment,
            earlier_submitted=self.lms_submitted,
        )


class Readback(msgspec.Struct, frozen=True, kw_only=True):
    """What the LMS had in one column when Accord last asked."""

    time: float = 0.0
    """When Accord asked, in seconds since the epoch; 0 if it has yet to."""
    results: tuple[LmsResult, ...] | None = None
    """The grades in the LMS, or None if they could not be read."""
    error: str = ""
    max_points: float | None = None
    """The column's maximum in the LMS, if it is known."""
    late_after: float | None = None
    """The LMS may lower the grade of a submission after this time, without showing that in ``results``."""


class _Deliveries(msgspec.Struct, frozen=True):
    by_subject: dict[str, Delivery]


_read_connection = Decoder(Connection)
_read_deliveries = Decoder(_Deliveries)
_decode_readback = Decoder(Readback)


def connection_id_of(platform: PlatformSettings, launch: Launch) -> str:
    """Return the id of the connection for the LMS course that a launch comes from."""
    parts = (platform.issuer, platform.client_id, launch.deployment, launch.context.id)
    return hash_token("\n".join(parts))[:32]


def column_key(url: str) -> str:
    """Identify a line item without its host, since one LMS may have several."""
    return hash_token(urlsplit(url)._replace(scheme="", netloc="").geturl())[:16]


def apply_launch(connection: Connection, launch: Launch) -> Connection:
    """Return the connection, updated with the service URLs and the gradebook column in an LTI launch."""
    grades = launch.grades or GradeEndpoint()
    members_url = launch.roster.context_memberships_url if launch.roster else None
    columns = dict(connection.columns)
    if grades.lineitem and launch.assignment:
        columns[column_key(grades.lineitem)] = Column(
            url=grades.lineitem, assignment=launch.assignment
        )
    return msgspec.structs.replace(
        connection,
        title=(launch.context.title or launch.context.id)[:200],
        members_url=members_url or connection.members_url,
        line_items_url=grades.lineitems or connection.line_items_url,
        scopes=grades.scope or connection.scopes,
        columns=columns,
        sync_due=0.0 if members_url and not connection.members_url else connection.sync_due,
    )


class ConnectionStore:
    """Reads and updates connections and deliveries. Every update is a compare-and-swap."""

    def __init__(self, kernel: Kernel, courses: CourseDirectory) -> None:
        self._store = kernel.context.store
        self._courses = courses

    def find(self, connection_id: str) -> Connection | None:
        """Return a connection, unless its course has been deleted."""
        stored = self._store.get_value(_CONNECTION_PREFIX + connection_id)
        connection = _read_connection(stored) if stored else None
        return connection if connection and self.find_course(connection) else None

    def find_course(self, connection: Connection) -> CourseSummary | None:
        course = self._courses.find_course(connection.course)
        return course if course and course.created == connection.course_created else None

    def scan(self) -> Iterator[Connection]:
        """Yield all connections, also those whose course has been deleted."""
        for entry in scan_all(self._store, _CONNECTION_PREFIX, page_size=_SCAN_PAGE_SIZE):
            yield _read_connection(entry.value)

    def create(self, connection: Connection) -> Connection:
        """Store a connection unless its LMS course has one. Return the one that is stored."""
        key = _CONNECTION_PREFIX + connection.id
        stored = self._store.get_value(key)
        if stored and not self.find_course(_read_connection(stored)):
            self.delete(connection.id)
        return _read_connection(self._store.put_if_absent(key, encode(connection)))

    def update(self, connection_id: str, change: Callable[[Connection], Connection]) -> None:
        """Change a connection, if it still exists."""
        self._update(
            _CONNECTION_PREFIX + connection_id,
            lambda stored: stored and encode(change(_read_connection(stored))),
        )

    def set_fields(self, connection_id: str, **fields: object) -> None:
        self.update(connection_id, lambda stored: msgspec.structs.replace(stored, **fields))

    def delete(self, connection_id: str) -> None:
        """Delete a connection and its deliveries."""
        for entry in scan_all(self._store, f"{_DELIVERIES_PREFIX}{connection_id}/"):
            self._update(entry.name, lambda _: None)
        self._update(_CONNECTION_PREFIX + connection_id, lambda _: None)

    def read_deliveries(self, connection: Connection, column: str) -> dict[str, Delivery]:
        """Return the deliveries to a column, by each student's id in the LMS."""
        stored = self._store.get_value(_deliveries_key(connection, column))
        return _read_deliveries(stored).by_subject if stored else {}

    def update_deliveries(
        self,
        connection: Connection,
        column: str,
        change: Callable[[dict[str, Delivery]], dict[str, Delivery]],
    ) -> None:
        """Replace the deliveries to a column with what ``change`` makes of them."""

        def apply(stored: bytes | None) -> bytes | None:
            deliveries = change(_read_deliveries(stored).by_subject if stored else {})
            return encode(_Deliveries(deliveries)) if deliveries else None

        self._update(_deliveries_key(connection, column), apply)

    def get_readback(self, connection: Connection, column: str) -> Readback:
        stored = self._store.get_value(f"{_deliveries_key(connection, column)}/readback")
        return _decode_readback(stored) if stored else Readback()

    def put_readback(self, connection: Connection, column: str, readback: Readback) -> None:
        self._update(f"{_deliveries_key(connection, column)}/readback", lambda _: encode(readback))

    def _update(self, key: str, change: Callable[[bytes | None], bytes | None]) -> None:
        stored = self._store.get_value(key)
        if change(stored) != stored:  # most passes change nothing, and a write waits for the disk
            update_value(
                self._store, key, lambda current: (change(current), None), subject="course"
            )


def _deliveries_key(connection: Connection, column: str) -> str:
    # The key includes the course's creation time. Otherwise, deliveries left from a deleted course
    # would look like withdrawn grades, and clear them in the LMS.
    return f"{_DELIVERIES_PREFIX}{connection.id}/{connection.course_created}/{column}"
