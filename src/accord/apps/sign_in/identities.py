"""The accounts of people for whom an identity provider or an LMS vouches, and their logins.

A person is identified by issuer and subject, so they keep their account if their name or address changes.
The account is named after the person's verified email address, so class lists can name it in advance. Two
issuers that verify the same address can share the account; see ``addresses``.
"""

from __future__ import annotations

import re
import unicodedata

import msgspec

from accord.apps.sign_in.addresses import Addresses, Person
from accord.core.model.ids import TokenId, UserName
from accord.core.model.user import Role, Token, User, hash_token
from accord.judicator.extension import Kernel

LOGIN_TTL_SECONDS = 12 * 3600.0
"""A person's logins end this long after their last sign-in."""
_USER_PREFIX = "identity/"
"""The prefix of the store keys that map each person who has signed in to their user name."""
_MAX_STEM_CHARS = 40


class Access(msgspec.Struct, frozen=True):
    """The permissions that a login's token gets."""

    role: Role
    student: bool = False

    def covers(self, token: Token) -> bool:
        """Return whether someone with these permissions may keep the token."""
        return self.role.includes(token.role) and (token.student or not self.student)


STUDENT = Access(Role.SUBMITTER, student=True)
SUBMITTER = Access(Role.SUBMITTER)
TEACHER = Access(Role.TEACHER)
ADMIN = Access(Role.ADMIN)


class Identities:
    """Finds people's accounts and signs them in."""

    def __init__(self, kernel: Kernel) -> None:
        self._store = kernel.context.store
        self._accounts = kernel.accounts
        self._ids = kernel.ids
        self._addresses = Addresses(self._store)

    def find_user(self, person: Person) -> UserName | None:
        stored = self._store.get_value(_USER_PREFIX + person.key)
        return UserName(stored.decode()) if stored else None

    def ensure_user(self, person: Person) -> UserName:
        """Return a person's account, creating it if they are new.

        Raises Forbidden if their email address has an account from another issuer, which must
        confirm the address first.
        """
        if user := self.find_user(person):
            return user
        name = self._addresses.claim(person) or self._create_unlisted_user(person)
        return UserName(
            self._store.put_if_absent(_USER_PREFIX + person.key, name.encode()).decode()
        )

    def needs_confirmation(self, person: Person) -> bool:
        """Return whether a person is new, and their address leads to an account that may be another's."""
        return self.find_user(person) is None and self._addresses.is_held_elsewhere(person)

    def _create_unlisted_user(self, person: Person) -> str:
        """Create a user whose name is in no class list, because part of it is random."""
        letters = unicodedata.normalize("NFKD", person.name).encode("ascii", "ignore").decode()
        stem = ".".join(re.findall("[a-z0-9]+", letters.lower()))[:_MAX_STEM_CHARS] or "user"
        name = UserName(f"{stem}-{self._ids.random_string()[-12:]}")
        self._store.put_user(User(name=name, created=self._store.now()))
        return name

    def start_login(self, person: Person, access: Access, login_hash: str) -> UserName:
        """Let the secret with this SHA-256 act as the person. Return their account.

        All logins with the same permissions share a token, whose own secret nobody knows.
        """
        user = self.ensure_user(person)
        now = self._store.now()
        self._addresses.record_sign_in(person, user)

        token_id = _login_token_id(person, access)
        token = self._store.token_by_id(token_id)
        if token is None:
            self._revoke_course_tokens(user)

        if token is not None and token.is_valid(now):
            self._accounts.put_token(
                msgspec.structs.replace(token, expires=now + LOGIN_TTL_SECONDS)
            )
        else:
            token = Token(
                id=token_id,
                user=user,
                role=access.role,
                student=access.student,
                issuer=person.issuer,
                hash=hash_token(self._ids.new_token()[1]),
                created=now,
                expires=now + LOGIN_TTL_SECONDS,
                note=f"signed in through {person.issuer}",
            )
            self._accounts.replace_token(token)

        self._accounts.start_login(token.hash, login_hash)
        return user

    def list_login_tokens(self, person: Person) -> list[Token]:
        """Return the tokens behind a person's logins, valid or not."""
        token_ids = (_login_token_id(person, each) for each in (STUDENT, SUBMITTER, TEACHER, ADMIN))
        return [token for token in map(self._store.token_by_id, token_ids) if token]

    def _revoke_course_tokens(self, user: UserName) -> None:
        """Revoke the tokens that courses issued for this user.

        The teacher who issued such a token knows it, and may have chosen the name to get the account.
        """
        for token in self._store.tokens_of([user]):
            if token.group:
                self._accounts.revoke_token(token.id)


def _login_token_id(person: Person, access: Access) -> TokenId:
    return TokenId(hash_token(f"{person.key} {access.role} {access.student}")[:24])
