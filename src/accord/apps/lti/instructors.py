"""Withdraws the teacher role that an LMS granted, including from tokens.

An LMS reports a person's role only at a launch, and only for the course that the launch comes from. A
person who was removed from all courses never launches again, so the role also expires unless a launch
renews it.
"""

from __future__ import annotations

from collections.abc import Collection

from accord.apps.sign_in.addresses import Person
from accord.apps.sign_in.identities import LOGIN_TTL_SECONDS, Identities
from accord.core.model.user import Role, Token
from accord.judicator.extension import Kernel
from accord.judicator.records.versioned import update_value

ROLE_TTL_SECONDS = 14 * 86400.0
_COURSES_PREFIX = "lti-instructor/"
"""The prefix of the store keys, one per person, that list the LMS courses they opened as an instructor."""
_MAX_COURSES = 100


class Instructors:
    """Follows the roles that the LMSs with these ``issuers`` report."""

    def __init__(self, kernel: Kernel, issuers: Collection[str]) -> None:
        self._store = kernel.context.store
        self._accounts = kernel.accounts
        self._identities = Identities(kernel)
        self._issuers = issuers

    def record_launch(self, person: Person, lms_course: str, *, is_instructor: bool) -> None:
        """Record a person's role in a course.

        If they now teach none, revoke their tokens that have the teacher role.
        """
        logins = [
            token
            for token in self._identities.list_login_tokens(person)
            if token.role is Role.TEACHER and token.revoked is None
        ]
        if not is_instructor and not logins:
            return

        def change(stored: bytes | None) -> tuple[bytes | None, bool]:
            courses = [
                course for course in (stored or b"").decode().split() if course != lms_course
            ]
            if is_instructor:
                courses.append(lms_course)
            return " ".join(courses[-_MAX_COURSES:]).encode() or None, bool(courses)

        if update_value(self._store, _COURSES_PREFIX + person.key, change, subject="account"):
            return
        for login in logins:
            for token in self._store.tokens():
                if token.parent == login.id:
                    self._accounts.revoke_token(token.id)
            self._accounts.revoke_token(login.id)

    def check_token(self, token: Token) -> Token | None:
        """Return the token, or None if an LMS granted its teacher role and has not renewed it."""
        if not token.parent or token.role is not Role.TEACHER:
            return token
        login = self._store.token_by_id(token.parent)
        if login is None or login.issuer not in self._issuers:
            return token
        launched_at = (login.expires or 0.0) - LOGIN_TTL_SECONDS
        is_current = login.revoked is None and self._store.now() < launched_at + ROLE_TTL_SECONDS
        return token if is_current else None
