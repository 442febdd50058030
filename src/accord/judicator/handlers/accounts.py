"""Users, their quotas and their tokens."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from accord.core.model import ids
from accord.core.model.errors import NotFound
from accord.core.model.ids import TokenId
from accord.core.model.user import Accounts, Token, User
from accord.ports.judicator import AccountCalls
from accord.ports.store import Store


class AccountHandler(AccountCalls):
    """Authenticates tokens, and lets administrators manage users."""

    def __init__(self, store: Store, check_token: Callable[[Token], Token | None]) -> None:
        self._store = store
        self._check_token = check_token

    def authenticate(self, token_hash: str) -> Token | None:
        token = self._store.token_by_hash(token_hash)
        if token is None or not token.is_valid(self._store.now()):
            return None
        return self._check_token(token)

    def put_token(self, token: Token) -> None:
        ids.validate_name(token.user, "user")
        ids.parse_digest(token.hash)
        self._store.put_token(token, User(name=token.user, created=self._store.now()))

    def tokens(self) -> list[Token]:
        return self._store.tokens()

    def accounts(self, substring: str, limit: int) -> Accounts:
        matches = [item for item in self._store.users() if substring.lower() in item.name.lower()]
        names, now = {item.name for item in matches[:limit]}, self._store.now()
        valid_tokens = (
            item for item in self._store.tokens() if item.user in names and item.is_valid(now)
        )
        return Accounts(
            users=tuple(matches[:limit]),
            tokens=tuple(msgspec.structs.replace(item, hash="") for item in valid_tokens),
            more=len(matches) > limit,
        )

    def set_quotas(self, user: User) -> None:
        ids.validate_name(user.name, "user")
        creation_times = (
            existing.created for existing in self._store.users() if existing.name == user.name
        )
        user.check()
        self._store.put_user(
            msgspec.structs.replace(user, created=next(creation_times, self._store.now()))
        )

    def revoke_token(self, token_id: TokenId) -> None:
        token = self._store.token_by_id(token_id)
        if token is None:
            raise NotFound("There is no such token. List the users again.")
        if token.revoked is None:
            self.put_token(msgspec.structs.replace(token, revoked=self._store.now()))
