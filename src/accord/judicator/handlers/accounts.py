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

    def authenticate(self, hash_: str) -> Token | None:
        token = self._store.token_by_hash(hash_)
        if token is None or not token.alive(self._store.now()):
            return None
        return self._check_token(token)

    def put_token(self, token: Token) -> None:
        ids.name(token.user, "user")
        ids.digest(token.hash)
        self._store.put_token(token, User(name=token.user, created=self._store.now()))

    def tokens(self) -> list[Token]:
        return self._store.tokens()

    def accounts(self, text: str, limit: int) -> Accounts:
        found = [one for one in self._store.users() if text.lower() in one.name.lower()]
        names, now = {one.name for one in found[:limit]}, self._store.now()
        alive = (one for one in self._store.tokens() if one.user in names and one.alive(now))
        return Accounts(
            users=tuple(found[:limit]),
            tokens=tuple(msgspec.structs.replace(one, hash="") for one in alive),
            more=len(found) > limit,
        )

    def set_quotas(self, user: User) -> None:
        ids.name(user.name, "user")
        known = (one.created for one in self._store.users() if one.name == user.name)
        user.check()
        self._store.put_user(msgspec.structs.replace(user, created=next(known, self._store.now())))

    def revoke_token(self, id_: TokenId) -> None:
        token = self._store.token_by_id(id_)
        if token is None:
            raise NotFound("There is no such token. List the users again.")
        if token.revoked is None:
            self.put_token(msgspec.structs.replace(token, revoked=self._store.now()))
