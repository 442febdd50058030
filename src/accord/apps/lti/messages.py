"""The LTI messages that a learning management system (LMS) sends, with the fields that Accord uses.

Many fields may be None, because Canvas sends null instead of omitting them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any
from urllib.parse import urlsplit

import msgspec

from accord.apps.sign_in.addresses import Person
from accord.apps.sign_in.identities import STUDENT, TEACHER, Access
from accord.apps.sign_in.settings import PlatformSettings

ASSIGNMENT_PARAMETER = "accord_assignment"
"""The custom parameter of a link that names its assignment."""
RESOURCE_ID_PREFIX = "accord:"
"""The ``resourceId`` of a line item is this prefix followed by the assignment's name."""
_SPEC = "https://purl.imsglobal.org/spec"
_CONTEXT_ROLES = "http://purl.imsglobal.org/vocab/lis/v2/membership"


class Context(msgspec.Struct, frozen=True):
    """A course of the LMS."""

    id: str
    title: str | None = None


class GradeEndpoint(msgspec.Struct, frozen=True):
    """The claim of the Assignment and Grade Services (AGS). A line item is a column of the gradebook."""

    scope: tuple[str, ...] = ()
    lineitems: str | None = None
    lineitem: str | None = None

    def __post_init__(self) -> None:
        urlsplit(self.lineitem or "")  # raises ValueError if it is malformed


class RosterEndpoint(msgspec.Struct, frozen=True):
    """The claim of the Names and Role Provisioning Services (NRPS)."""

    context_memberships_url: str | None = None


class Launch(msgspec.Struct, frozen=True, kw_only=True):
    """The claims of a resource link launch or a deep linking request."""

    iss: str
    sub: str
    name: str | None = None
    email: str | None = None
    email_verified: bool | None = None
    message_type: str = msgspec.field(name=f"{_SPEC}/lti/claim/message_type")
    deployment: str = msgspec.field(name=f"{_SPEC}/lti/claim/deployment_id")
    roles: tuple[str, ...] = msgspec.field(name=f"{_SPEC}/lti/claim/roles")
    context: Context = msgspec.field(name=f"{_SPEC}/lti/claim/context")
    custom: Mapping[str, Any] | None = msgspec.field(name=f"{_SPEC}/lti/claim/custom", default=None)
    grades: GradeEndpoint | None = msgspec.field(
        name=f"{_SPEC}/lti-ags/claim/endpoint", default=None
    )
    roster: RosterEndpoint | None = msgspec.field(
        name=f"{_SPEC}/lti-nrps/claim/namesroleservice", default=None
    )
    deep_linking: dict[str, Any] | None = msgspec.field(
        name=f"{_SPEC}/lti-dl/claim/deep_linking_settings", default=None
    )

    @property
    def assignment(self) -> str:
        """The name of the linked assignment, or ""."""
        return str((self.custom or {}).get(ASSIGNMENT_PARAMETER, ""))

    def person(self, platform: PlatformSettings) -> Person:
        email = None if self.email_verified is False else self.email
        return describe_person(platform, self.sub, self.name, email)


class LmsMember(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of the LMS's class list."""

    user_id: str | int
    roles: tuple[str, ...]
    status: str = "Active"
    name: str | None = None
    email: str | None = None


class LineItem(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A column of the LMS's gradebook."""

    id: str
    """The line item's URL."""
    resource_id: str | None = None


class LmsResult(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The grade that the LMS's gradebook has for one student in one column."""

    user_id: str | int
    result_score: float | None = None
    result_maximum: float | None = None
    """The scale of ``result_score``. LTI defines the default as 1."""


def describe_person(
    platform: PlatformSettings, subject: str, name: str | None, email: str | None
) -> Person:
    """Return the person that an LMS describes.

    LTI does not say whether an address is verified, so the administrator's setting decides.
    """
    return Person(
        issuer=platform.issuer,
        subject=subject,
        name=name or "",
        verified_email=(email or "") if platform.trust_email else "",
    )


def read_access(roles: Collection[str]) -> Access | None:
    """Return the permissions for someone's roles in a course. None for others, such as observers.

    Moodle's class list has short role names, such as Learner. Canvas adds roles in the institution,
    which do not count.

    >>> read_access(["Learner", "http://purl.imsglobal.org/vocab/lis/v2/institution/person#Instructor"])
    Access(role=<Role.SUBMITTER: 'submitter'>, student=True)
    """
    for name, access in (("Instructor", TEACHER), ("Learner", STUDENT)):
        prefix = f"{_CONTEXT_ROLES}/{name}#"  # a sub-role, such as TeachingAssistant
        if any(r in (name, f"{_CONTEXT_ROLES}#{name}") or r.startswith(prefix) for r in roles):
            return access
    return None
