"""The judicator's handler for the tokens that users create for themselves.

Each user has a fixed set of token ids, which are used in turn. So nobody can fill the table of tokens, and
listing a user's tokens reads no others.
"""

from __future__ import annotations

from operator import attrgetter

import msgspec

from accord.apps.oidc.interface import MAX_NOTE_CHARS, MAX_TOKEN_DAYS, OwnTokenCalls
from accord.core.model.errors import Forbidden, Invalid
from accord.core.model.ids import TokenId, UserName, parse_digest
from accord.core.model.user import Accounts, Token, hash_token
from accord.judicator.extension import Kernel
from accord.judicator.records.versioned import update_value

MAX_TOKENS_PER_USER = 20
_LAST_SLOT_PREFIX = "own-token-slot/"
_SECONDS_PER_DAY = 86400


class OwnTokenHandler(OwnTokenCalls):
    """Handles the remote calls with which users list and create their own tokens."""

    def __init__(self, kernel: Kernel) -> None:
        self._store = kernel.context.store
        self._accounts = kernel.accounts

    def list_own_tokens(self, login_hash: str) -> Accounts:
        tokens = sorted(
            self.valid_tokens(self._get_login(login_hash).user), key=attrgetter("created")
        )
        return Accounts(tokens=tuple(msgspec.structs.replace(token, hash="") for token in tokens))

    def valid_tokens(self, user: UserName) -> list[Token]:
        """Return the valid tokens that a user has created."""
        if self._store.get_value(_LAST_SLOT_PREFIX + user) is None:
            return []
        tokens = (self._store.token_by_id(_token_id(user, n)) for n in range(MAX_TOKENS_PER_USER))
        return [token for token in tokens if token and token.is_valid(self._store.now())]

    def create_own_token(self, login_hash: str, token_hash: str, note: str, days: int) -> None:
        login = self._get_login(login_hash)
        now = self._store.now()
        if not 1 <= days <= MAX_TOKEN_DAYS:
            raise Invalid(f"A token can last 1 to {MAX_TOKEN_DAYS} days.", field="days")
        if len(note) > MAX_NOTE_CHARS or not note.isprintable():
            raise Invalid(
                f"A name has at most {MAX_NOTE_CHARS} printable characters.", field="note"
            )

        if any(token.hash == token_hash for token in self.valid_tokens(login.user)):
            return
        if self._store.token_by_hash(parse_digest(token_hash)) or self._accounts.authenticate(
            token_hash
        ):
            raise Invalid("This request has been used before. Run 'accord user login' again.")

        self._accounts.replace_token(
            Token(
                id=self._claim_id(login.user),
                user=login.user,
                role=login.role,
                student=login.student,
                parent=login.id,
                hash=token_hash,
                created=now,
                expires=now + days * _SECONDS_PER_DAY,
                note=note,
            )
        )

    def _claim_id(self, user: UserName) -> TokenId:
        def advance(stored: bytes | None) -> tuple[bytes, TokenId]:
            used = {token.id for token in self.valid_tokens(user)}
            last = int(stored or 0)
            for slot in range(last + 1, last + 1 + MAX_TOKENS_PER_USER):
                if _token_id(user, slot) not in used:
                    return b"%d" % slot, _token_id(user, slot)
            raise Invalid(f"You can have {MAX_TOKENS_PER_USER} tokens. Revoke one first.")

        return update_value(self._store, _LAST_SLOT_PREFIX + user, advance, subject="account")

    def _get_login(self, login_hash: str) -> Token:
        """Return the token of a single sign-on login.

        Other tokens are refused, so that a stolen or course-issued token cannot create one that
        outlives it.
        """
        token = self._accounts.authenticate(login_hash)
        if token is None or not token.issuer:
            raise Forbidden("A token cannot manage tokens. Sign out, then use single sign-on.")
        return token


def _token_id(user: UserName, slot: int) -> TokenId:
    return TokenId(hash_token(f"own token {slot % MAX_TOKENS_PER_USER} {user}")[:24])
