"""The calls that the gateway makes to the judicator for LTI, and their result types.

LTI is the protocol that connects Accord to a learning management system (LMS), such as Moodle.
"""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

import msgspec

from accord.core.model.user import hash_token
from accord.ports.calls import GATEWAYS, VISIBLE, ThriftService, always, never, remote, rpc


class Choice(msgspec.Struct, frozen=True, kw_only=True):
    """An assignment that a teacher can link."""

    course: str
    course_title: str
    assignment: str
    title: str


class LaunchResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a launch, in which an LMS sends a user to Accord.

    Either the user is signed in and ``path`` is set, or a teacher must choose an assignment and
    ``ticket`` is set.
    """

    path: str = ""
    notice: str = ""
    """What to tell the user before they go on."""
    ticket: str = ""
    """A secret for ``choose_assignment``.

    It is used instead of a cookie, which browsers may block inside the LMS's frame.
    """
    user: str = ""
    choices: tuple[Choice, ...] = ()


class DeepLinkResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The teacher's choice of an assignment, as a signed message that the browser posts to the LMS."""

    return_url: str
    jwt: str


class GradeFailure(msgspec.Struct, frozen=True, kw_only=True):
    """A grade that the LMS has refused."""

    user: str
    error: str


class GradeDifference(msgspec.Struct, frozen=True, kw_only=True):
    """A student whose grade in the LMS is not Accord's. The points are None on a side that has no grade."""

    user: str
    points: float | None
    max_points: float | None
    lms_points: float | None
    lms_max_points: float


class PassbackStatus(msgspec.Struct, frozen=True, kw_only=True):
    """How many grades of one assignment the LMS has."""

    assignment: str
    sent: int
    waiting: int
    failed: int
    failures: tuple[GradeFailure, ...]
    """The first few grades that the LMS has refused."""
    confirmed: int = 0
    """How many of the sent grades were equal when they were read back."""
    different: int = 0
    differences: tuple[GradeDifference, ...] = ()
    """The first of the grades that differ."""
    read_time: float | None = None
    """When the grades were read back, in seconds since the epoch."""
    read_error: str = ""
    max_points: float | None = None
    lms_max_points: float | None = None
    """The maximum of the LMS's column, to which the LMS scales the grades."""
    outdated_submissions: int = 0
    late: int = 0
    """How many grades are not confirmed, because Canvas's late policy may have lowered them."""
    late_users: tuple[str, ...] = ()
    """The first of the students with such a grade."""


class ConnectionStatus(msgspec.Struct, frozen=True, kw_only=True):
    """An LMS course that is connected to a course."""

    id: str
    course: str
    title: str
    issuer: str
    students: int
    synced: float | None
    """When the LMS course's class list was last read, in seconds since the epoch."""
    errors: tuple[str, ...]
    assignments: tuple[PassbackStatus, ...]
    ungraded: tuple[str, ...] = ()
    """The names of the listed learners who were not enrolled, because the LMS takes no grades for them."""
    is_sync_requested: bool = False


class Connections(msgspec.Struct, frozen=True, kw_only=True):
    """A list of connections."""

    items: tuple[ConnectionStatus, ...] = ()


SERVICE = ThriftService(
    path=Path(__file__).with_name("lti.thrift"),
    name="Lti",
    response_documents=(LaunchResult, DeepLinkResponse, Connections),
)


def derive_nonce(state: str) -> str:
    """Return the nonce of a launch. Deriving it ties the ID token to ``state`` without storing either."""
    return hash_token(f"nonce {state}")


@remote(SERVICE)
class LtiCalls(Protocol):
    """Launches, LMS connections and keys."""

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)
    def accept_launch(self, id_token: str, state: str, login_hash: str) -> LaunchResult:
        """Verify a launch, and reject any replay of it. Raises Forbidden, NotFound or Unavailable.

        ``login_hash`` is the SHA-256 of the secret for a new login. It is "" unless the browser has
        shown that it began this launch; with "", only a teacher's request to choose an assignment
        (deep linking) is accepted.
        """

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)
    def choose_assignment(
        self, ticket: str, course: str, assignment: str, launch_url: str
    ) -> DeepLinkResponse:
        """Connect the LMS course to ``course``, and link an assignment. Raises Forbidden."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_connections(self, user: str) -> Connections:
        """Return the connections of the courses that a user teaches."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def resync_connection(self, connection_id: str, user: str) -> None:
        """Have the class list read and all grades sent again. Raises NotFound unless ``user`` teaches it."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def copy_maximum(self, connection_id: str, user: str, assignment: str) -> None:
        """Have an assignment's maximum set in the LMS. Raises NotFound unless ``user`` teaches the course."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_connection(self, connection_id: str, user: str) -> None:
        """Disconnect. Students and grades stay on both sides. Raises NotFound unless ``user`` teaches it."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def tool_keys(self) -> str:
        """Return Accord's public keys as a JSON Web Key Set."""

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)
    def rotate_tool_key(self) -> None:
        """Sign with a new key from now on. The previous one stays published until the next rotation."""
