"""The judicator's RPC handler for launches, deep linking and the teacher's view of connections."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
from joserfc import jws
from joserfc.errors import JoseError
from pylti1p3.exception import LtiException
from pylti1p3.message_validators.deep_link import DeepLinkMessageValidator
from pylti1p3.message_validators.resource_message import ResourceMessageValidator

from accord.apps.lti.connections import (
    Connection,
    ConnectionStore,
    Readback,
    apply_launch,
    connection_id_of,
)
from accord.apps.lti.instructors import Instructors
from accord.apps.lti.interface import (
    Choice,
    Connections,
    ConnectionStatus,
    DeepLinkResponse,
    LaunchResult,
    LtiCalls,
    PassbackStatus,
    derive_nonce,
)
from accord.apps.lti.messages import Launch, read_access
from accord.apps.lti.passback import renew_deliveries
from accord.apps.lti.platforms import Platforms
from accord.apps.lti.readback import describe_column
from accord.apps.problems.public import AssignmentSummary, CourseDirectory
from accord.apps.sign_in.id_tokens import IdTokenVerifier, limit_concurrency, refusal
from accord.apps.sign_in.identities import STUDENT, TEACHER, Identities
from accord.apps.sign_in.settings import PlatformSettings, is_secure_url
from accord.apps.sign_in.single_use import SingleUseValues
from accord.core.model.errors import Forbidden, NotFound
from accord.core.model.ids import UserName
from accord.core.model.serialization import Decoder, encode
from accord.judicator.extension import Kernel

_DEEP_LINKING = "LtiDeepLinkingRequest"
_VALIDATORS = {
    "LtiResourceLinkRequest": ResourceMessageValidator(),
    _DEEP_LINKING: DeepLinkMessageValidator(),
}
_TICKET_TTL_SECONDS = 1800.0
_LINK_TIMEOUT_SECONDS = 900.0
"""How long a teacher may take to save a link in the LMS after choosing its assignment."""
replace = msgspec.structs.replace


class _PendingChoice(msgspec.Struct, frozen=True):
    """A deep linking request whose teacher has yet to choose."""

    client_id: str
    user: UserName
    request: Launch


_read_pending_choice = Decoder(_PendingChoice)


class LtiHandler(LtiCalls):
    """Handles the remote calls for LTI launches, course connections and signing keys."""

    def __init__(
        self,
        settings: Sequence[PlatformSettings],
        kernel: Kernel,
        courses: CourseDirectory,
        connections: ConnectionStore,
        platforms: Platforms,
    ) -> None:
        self._store = kernel.context.store
        clock = kernel.context.clock
        self.nonces = SingleUseValues(self._store, "lti_nonces")
        self.tickets = SingleUseValues(self._store, "lti_tickets")
        self._ids = kernel.ids
        self._courses = courses
        self._identities = Identities(kernel)
        self.instructors = Instructors(kernel, {platform.issuer for platform in settings})
        self._connections = connections
        self._platforms = platforms
        self._verifiers = {
            platform: IdTokenVerifier(platform.issuer, platform.client_id, self.nonces, clock)
            for platform in settings
        }

    # -- launches ----------------------------------------------------------------------------

    def accept_launch(self, id_token: str, state: str, login_hash: str) -> LaunchResult:
        platform = self._find_platform(id_token)
        with limit_concurrency():
            claims = self._verifiers[platform].verify(
                id_token, platform.keys_url, derive_nonce(state)
            )

        launch = _parse_launch(claims, platform)
        access = read_access(launch.roles)
        self.instructors.record_launch(
            launch.person(platform),
            connection_id_of(platform, launch),
            is_instructor=access == TEACHER,
        )

        if launch.message_type == _DEEP_LINKING:
            if access != TEACHER:
                raise Forbidden("Only the instructors of this course can link an assignment.")
            return self._offer_choices(platform, launch)

        if access is None:
            raise Forbidden("Only the instructors and students of this course can open Accord.")
        if not login_hash:
            raise Forbidden(
                "This launch has expired, or your browser kept no cookie for it. Open the link in your LMS "
                "again, in a new window."
            )

        admit = self._admit_student if access == STUDENT else self._admit_teacher
        result = admit(platform, launch)
        self._identities.start_login(launch.person(platform), access, login_hash)
        return result

    def _find_platform(self, id_token: str) -> PlatformSettings:
        """Return the platform that a token claims to come from, before it is verified."""
        try:
            claims = json.loads(jws.extract_compact(id_token.encode()).payload)
            issuer = claims["iss"]
            audience = claims.get("azp") or claims["aud"]
        except (JoseError, ValueError, KeyError, TypeError, RecursionError) as error:
            raise refusal("it is malformed") from error
        for platform in self._verifiers:
            if issuer == platform.issuer and audience in (platform.client_id, [platform.client_id]):
                return platform
        raise refusal("its issuer and audience are not in lti.platforms")

    def _admit_student(self, platform: PlatformSettings, launch: Launch) -> LaunchResult:
        connection = self._connections.find(connection_id_of(platform, launch))
        if connection is None:
            raise NotFound("This course is not connected to Accord yet. Tell your teacher.")
        assignment = self._find_assignment(connection.course, launch.assignment)
        if launch.assignment and assignment is None:
            raise NotFound("The assignment of this link does not exist. Tell your teacher.")
        person = launch.person(platform)
        user = self._identities.ensure_user(person)
        self._courses.add_students(connection.course, {user: person.name})
        self._connections.update(
            connection.id,
            lambda old: replace(
                apply_launch(old, launch),
                students={**old.students, launch.sub: user},
                instructors=tuple(s for s in old.instructors if s != launch.sub),
            ),
        )
        return LaunchResult(path=assignment.path if assignment else "/")

    def _admit_teacher(self, platform: PlatformSettings, launch: Launch) -> LaunchResult:
        connection = self._connections.find(connection_id_of(platform, launch))
        course = self._connections.find_course(connection) if connection else None
        if connection is None or course is None:
            return LaunchResult(
                path="/",
                notice="This course is not connected to Accord yet. Create a course and an assignment here. "
                "Then select it as the content of an activity in your LMS.",
            )

        user = self._identities.ensure_user(launch.person(platform))
        self._record_instructor(connection, launch.sub)
        assignment = self._find_assignment(course.name, launch.assignment)
        if assignment:
            self._connections.update(connection.id, lambda old: apply_launch(old, launch))

        if user not in (*course.teachers, *course.assistants):
            notice = f"You are not on the staff of {course.title}. Ask one of its teachers to add {user}."
            return LaunchResult(path="/", notice=notice)
        if launch.assignment and assignment is None:
            notice = f"{course.title} has no assignment {launch.assignment[:100]}. Edit the link."
            return LaunchResult(path="/", notice=notice)
        return LaunchResult(path=assignment.path if assignment else "/")

    def _record_instructor(self, connection: Connection, subject: str) -> None:
        """Keep an instructor from being a student. Moodle's class list may call them a learner."""
        if subject in connection.instructors:
            return
        self._connections.update(
            connection.id, lambda old: replace(old, instructors=(*old.instructors, subject))
        )
        if subject in connection.students:  # synchronize the class list now, which removes them
            self._connections.set_fields(connection.id, sync_due=0.0)

    def _find_assignment(self, course: str, name: str) -> AssignmentSummary | None:
        assignments = self._courses.list_assignments(course)
        return next((assignment for assignment in assignments if assignment.name == name), None)

    # -- deep linking ------------------------------------------------------------------------

    def _offer_choices(self, platform: PlatformSettings, request: Launch) -> LaunchResult:
        if not is_secure_url(str((request.deep_linking or {}).get("deep_link_return_url"))):
            raise refusal("its return URL does not use HTTPS")

        user = self._identities.ensure_user(request.person(platform))
        directory = self._courses
        courses = directory.list_taught_courses(user)
        if connection := self._connections.find(connection_id_of(platform, request)):
            courses = [course for course in courses if course.name == connection.course]
            if not courses:
                raise Forbidden(
                    f"This course is connected to {connection.course}. Ask one of its teachers to add {user}."
                )

        _, ticket = self._ids.new_token()
        pending = encode(_PendingChoice(platform.client_id, user, request))
        self.tickets.add(ticket, _TICKET_TTL_SECONDS, pending)

        choices = (
            Choice(course=course.name, course_title=course.title, assignment=a.name, title=a.title)
            for course in courses
            for a in directory.list_assignments(course.name)
        )
        return LaunchResult(ticket=ticket, user=user, choices=tuple(choices))

    def choose_assignment(
        self, ticket: str, course: str, assignment: str, launch_url: str
    ) -> DeepLinkResponse:
        stored = self.tickets.take(ticket)
        if stored is None:
            raise Forbidden("This selection has expired. Start it again in your LMS.")
        pending = _read_pending_choice(stored)
        request = pending.request

        summary = self._courses.find_course(course)
        is_teacher = summary is not None and pending.user in summary.teachers
        chosen = self._find_assignment(course, assignment) if is_teacher else None
        if summary is None or chosen is None:
            raise Forbidden("You teach no such assignment. Start the selection again in your LMS.")

        platform = self._platforms.get(request.iss, pending.client_id)
        new = Connection(
            id=connection_id_of(platform, request),
            issuer=platform.issuer,
            client_id=platform.client_id,
            course=course,
            course_created=summary.created,
        )

        # When a link is edited, the launch still names the old assignment, so ignore that
        # parameter.
        services = replace(request, custom=None)
        connection = self._connections.create(apply_launch(new, services))
        if connection.course != course:
            raise Forbidden(
                f"This course is connected to {connection.course}. Disconnect it first."
            )

        self._connections.update(connection.id, lambda old: apply_launch(old, services))
        self._connections.set_fields(
            connection.id,
            sync_due=0.0,
            awaits_column_until=self._store.now() + _LINK_TIMEOUT_SECONDS,
        )

        return DeepLinkResponse(
            return_url=(request.deep_linking or {})["deep_link_return_url"],
            jwt=self._platforms.sign_deep_link(platform, request, chosen, launch_url),
        )

    # -- connections -------------------------------------------------------------------------

    def list_connections(self, user: str) -> Connections:
        courses = self._courses.list_taught_courses(UserName(user))
        taught = {(course.name, course.created) for course in courses}
        connections = self._connections.scan() if taught else ()
        return Connections(
            items=tuple(
                self._describe(c) for c in connections if (c.course, c.course_created) in taught
            )
        )

    def _describe(self, connection: Connection) -> ConnectionStatus:
        max_points = {
            a.name: a.max_points for a in self._courses.list_assignments(connection.course)
        }
        missing = {column.assignment[:100] for column in connection.columns.values()} - set(
            max_points
        )
        errors = {
            "These linked assignments are missing or inactive, so they get no grades. Restore them, "
            "or remove their links in the LMS:": ", ".join(sorted(missing)),
            "Grades are not being sent, and will be retried.": connection.passback_error,
            "The class list or the grade columns could not be read.": connection.sync_error,
        }

        columns = sorted(connection.columns, key=lambda key: connection.columns[key].assignment)
        return ConnectionStatus(
            id=connection.id,
            course=connection.course,
            title=connection.title,
            issuer=connection.issuer,
            students=len(connection.students),
            synced=connection.synced,
            errors=tuple(f"{what} {why}" for what, why in errors.items() if why),
            assignments=tuple(
                self._describe_column(connection, key, max_points) for key in columns
            ),
            ungraded=connection.ungraded,
            is_sync_requested=not connection.sync_due or bool(connection.requested_maximums),
        )

    def _describe_column(
        self, connection: Connection, key: str, max_points: Mapping[str, float]
    ) -> PassbackStatus:
        assignment = connection.columns[key].assignment
        status = describe_column(
            assignment,
            max_points.get(assignment),
            connection.students,
            self._connections.read_deliveries(connection, key),
            self._connections.get_readback(connection, key),
        )
        outdated = self._courses.count_outdated_submissions(connection.course, assignment)
        return replace(status, outdated_submissions=outdated)

    def resync_connection(self, connection_id: str, user: str) -> None:
        connection = self._get_taught_connection(connection_id, user)
        renew = partial(renew_deliveries, self._store.now(), ())
        for key in connection.columns:
            self._connections.update_deliveries(connection, key, renew)
            self._connections.put_readback(connection, key, Readback())
        self._connections.set_fields(connection_id, sync_due=0.0)

    def copy_maximum(self, connection_id: str, user: str, assignment: str) -> None:
        connection = self._get_taught_connection(connection_id, user)
        summary = self._find_assignment(connection.course, assignment)
        keys = [
            key for key, column in connection.columns.items() if column.assignment == assignment
        ]
        if summary is None or not keys:
            raise NotFound("This assignment is not linked in the LMS any more. Reload the page.")
        requested = dict.fromkeys(keys, summary.max_points)
        self._connections.update(
            connection_id,
            lambda old: replace(old, requested_maximums={**old.requested_maximums, **requested}),
        )

    def delete_connection(self, connection_id: str, user: str) -> None:
        self._connections.delete(self._get_taught_connection(connection_id, user).id)

    def _get_taught_connection(self, connection_id: str, user: str) -> Connection:
        connection = self._connections.find(connection_id)
        course = self._connections.find_course(connection) if connection else None
        if connection is None or course is None or user not in course.teachers:
            raise NotFound("None of your courses has this connection. It may have been removed.")
        return connection

    def tool_keys(self) -> str:
        return self._platforms.public_key_set()

    def rotate_tool_key(self) -> None:
        self._platforms.rotate_key()


def _parse_launch(claims: dict[str, Any], platform: PlatformSettings) -> Launch:
    """Return a verified token as a launch. Raises Forbidden unless it is valid LTI 1.3 for this platform."""
    try:
        launch = msgspec.convert(claims, Launch)
        if launch.message_type not in _VALIDATORS:
            raise refusal(f"the message type {launch.message_type[:100]} is not supported")
        _VALIDATORS[launch.message_type].validate(claims)
    except (msgspec.ValidationError, LtiException, AttributeError) as error:
        raise refusal(f"it is no LTI 1.3 launch from a course ({str(error)[:200]})") from error
    if launch.deployment not in platform.deployments:
        raise refusal(f"the deployment {launch.deployment[:100]} is not in lti.platforms")
    return launch
