"""The periodic job that reads each connected LMS course's class list and line items (gradebook columns)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from accord.apps.lti import moodle
from accord.apps.lti.connections import Column, Connection, ConnectionStore, column_key
from accord.apps.lti.messages import (
    RESOURCE_ID_PREFIX,
    LineItem,
    LmsMember,
    describe_person,
    read_access,
)
from accord.apps.lti.platforms import AccessTokens, CourseServices, Platforms
from accord.apps.problems.public import CourseDirectory
from accord.apps.sign_in.addresses import Person
from accord.apps.sign_in.identities import STUDENT, Identities
from accord.core.model.errors import AccordError, Invalid, Unavailable
from accord.core.model.ids import UserName
from accord.judicator.extension import Kernel
from accord.system import logs

SYNC_INTERVAL_SECONDS = 900.0
RETRY_SECONDS = 120.0
MAX_STUDENTS = 10_000
_NEW_COLUMN_POLL_SECONDS = 15.0
_MAX_UNGRADED_SHOWN = 50

_log = logs.get_logger("lti")


class SyncRosters:
    """Enrolls the LMS's students, removes those who have left, and finds the gradebook columns of
    links that nobody has opened yet.
    """

    name = "lti_rosters"
    interval_seconds = 10.0

    def __init__(
        self,
        kernel: Kernel,
        courses: CourseDirectory,
        connections: ConnectionStore,
        platforms: Platforms,
    ) -> None:
        self._courses = courses
        self._identities = Identities(kernel)
        self._connections = connections
        self._platforms = platforms
        self._tokens = AccessTokens()

    def run(self, now: float) -> int:
        """Handle the connection that is most overdue. Return 1 if there was one."""
        due = (connection for connection in self._connections.scan() if connection.sync_due <= now)
        connection = min(due, key=lambda each: each.sync_due, default=None)
        if connection is None:
            return 0
        if not self._connections.find_course(connection):
            self._connections.delete(connection.id)
            return 1
        # Schedule the next sync first, so that even an unexpected error lets the other connections have
        # their turn.
        self._connections.set_fields(connection.id, sync_due=now + RETRY_SECONDS)
        try:
            has_list = self._sync(connection)
        except AccordError as error:
            extra = {"action": "sync_failed", "course": connection.course, "reason": error.message}
            _log.warning("A class list was not read and will be retried", extra=extra)
            self._connections.set_fields(connection.id, sync_error=error.message)
        else:
            self._connections.update(connection.id, partial(_record_sync, now, has_list=has_list))
        return 1

    def _sync(self, connection: Connection) -> bool:
        """Read the columns and the class list. Return whether the LMS offered a class list."""
        with self._platforms.connect(connection, self._tokens) as services:
            try:
                if (items := services.list_line_items()) is not None:
                    self._connections.update(
                        connection.id, partial(merge_columns, connection, items)
                    )
                    connection = merge_columns(connection, items, connection)
            finally:  # an LMS may allow one service and refuse the other
                members = _list_members(connection, services)
                if members is not None:
                    self._sync_students(connection, services, members)
        return members is not None

    def _sync_students(
        self, connection: Connection, services: CourseServices, members: Sequence[LmsMember]
    ) -> None:
        platform = self._platforms.get(connection.issuer, connection.client_id)
        people = [
            describe_person(platform, str(member.user_id), member.name, member.email)
            for member in members
            if member.status == "Active"
            and read_access(member.roles) == STUDENT
            and str(member.user_id) not in connection.instructors
        ]
        if len(people) > MAX_STUDENTS:
            raise Invalid(f"A course can have {MAX_STUDENTS:,} students. Split it in the LMS.")

        ungraded = _find_ungraded(connection, services, people)
        people = [person for person in people if person not in ungraded]
        names = sorted(person.name[:100] or person.subject for person in ungraded)
        self._connections.set_fields(connection.id, ungraded=tuple(names[:_MAX_UNGRADED_SHOWN]))

        # Those who must first confirm their email address are enrolled when they open Accord from the
        # LMS.
        people = [
            p
            for p in people
            if p.subject in connection.students or not self._identities.needs_confirmation(p)
        ]
        students = {
            person.subject: connection.students.get(person.subject)
            or self._identities.ensure_user(person)
            for person in people
        }
        self._courses.add_students(connection.course, {students[p.subject]: p.name for p in people})

        if departed := {*connection.students.values()} - {*students.values()}:
            for other in self._connections.scan():  # a student may have moved to another section
                if other.course == connection.course and other.id != connection.id:
                    departed -= {*other.students.values()}
            self._courses.remove_students(connection.course, departed)

        self._connections.update(connection.id, partial(merge_students, connection, students))
        self._connections.set_fields(connection.id, are_students_graded=bool(connection.columns))


def _list_members(connection: Connection, services: CourseServices) -> list[LmsMember] | None:
    """Return the class list, or None if the LMS offers none. Raises Invalid or Unavailable."""
    if connection.members_url:
        return services.list_members(connection.members_url)
    url = moodle.derive_members_url(connection.line_items_url)
    if not (url and connection.columns):
        return None
    try:
        return services.list_members(url)
    except (Invalid, Unavailable):
        if connection.synced:
            raise
        return None  # the LMS may not allow Accord to read class lists


def _find_ungraded(
    connection: Connection, services: CourseServices, learners: Sequence[Person]
) -> set[Person]:
    """Return the learners whom Moodle does not grade, such as non-editing teachers."""
    column = next(iter(connection.columns.values()), None)
    if column is None or not moodle.is_moodle(connection.line_items_url):
        return set()
    return {
        person
        for person in learners
        if not (connection.are_students_graded and person.subject in connection.students)
        and not services.is_graded_in_moodle(column.url, person.subject)
    }


def _record_sync(now: float, connection: Connection, *, has_list: bool) -> Connection:
    """Return the connection after a successful synchronization, with the time of the next one."""
    if not connection.sync_due:  # another one was requested meanwhile
        due = 0.0
    elif now < connection.awaits_column_until:
        due = now + _NEW_COLUMN_POLL_SECONDS
    else:
        due = now + SYNC_INTERVAL_SECONDS
    return msgspec.structs.replace(
        connection, sync_error="", synced=now if has_list else None, sync_due=due
    )


def merge_students(
    before: Connection, listed: Mapping[str, UserName], current: Connection
) -> Connection:
    """Return ``current`` with the listed students, plus those who were added since ``before`` was read."""
    launched = {s: user for s, user in current.students.items() if s not in before.students}
    return msgspec.structs.replace(current, students=dict(sorted({**listed, **launched}.items())))


def merge_columns(before: Connection, items: Sequence[LineItem], current: Connection) -> Connection:
    """Return the connection with new line items, and without those that the LMS has deleted."""
    listed = {column_key(item.id): item for item in items}
    found = {
        key: Column(url=item.id, assignment=item.resource_id.removeprefix(RESOURCE_ID_PREFIX))
        for key, item in listed.items()
        if item.resource_id and item.resource_id.startswith(RESOURCE_ID_PREFIX)
    }
    kept = {k: c for k, c in current.columns.items() if k in listed or k not in before.columns}
    if found.keys() - before.columns.keys():
        current = msgspec.structs.replace(current, awaits_column_until=0.0)
    return msgspec.structs.replace(current, columns=found | kept)
