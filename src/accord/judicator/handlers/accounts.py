"""The remote calls with which gateways authenticate tokens, and manage users, quotas and tokens."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from accord.core.model import ids
from accord.core.model.errors import NotFound
from accord.core.model.ids import TokenId
from accord.core.model.user import Accounts, Token, User
from accord.judicator.records.versioned import update_value
from accord.ports.judicator import AccountCalls
from accord.ports.store import Store

MAX_LOGINS_PER_TOKEN = 32
_LOGIN_PREFIX = "login/"
"""The prefix of the store keys that map the hash of a login (a session's own secret) to its token's hash."""
_TOKEN_LOGINS_PREFIX = "logins/"
"""The prefix of the store keys that map a token's hash to the hashes of its logins, oldest first."""


class AccountHandler(AccountCalls):
    """Authenticates tokens, and lets administrators manage users."""

    def __init__(self, store: Store, check_token: Callable[[Token], Token | None]) -> None:
        self._store = store
        self._check_token = check_token

    def authenticate(self, token_hash: str) -> Token | None:
        if token := self._valid_token(token_hash):
            return token
        login = self._store.get_value(_LOGIN_PREFIX + token_hash)
        return self._valid_token(login.decode()) if login else None

    def start_login(self, token_hash: str, login_hash: str) -> bool:
        ids.parse_digest(login_hash)
        if self._valid_token(token_hash) is None:
            return False
        for oldest in self._update_logins(token_hash, login_hash, is_active=True):
            self._store.compare_and_swap(_LOGIN_PREFIX + oldest, None, token_hash.encode())
        self._store.put_if_absent(_LOGIN_PREFIX + login_hash, token_hash.encode())
        return True

    def end_login(self, login_hash: str) -> None:
        if token_hash := self._store.get_value(_LOGIN_PREFIX + login_hash):
            self._store.compare_and_swap(_LOGIN_PREFIX + login_hash, None, token_hash)
            self._update_logins(token_hash.decode(), login_hash, is_active=False)

    def _update_logins(self, token_hash: str, login_hash: str, *, is_active: bool) -> list[str]:
        """Add a login to its token's list or remove it. Return the logins that no longer fit."""

        def change(stored: bytes | None) -> tuple[bytes | None, list[str]]:
            logins = [login for login in (stored or b"").decode().split() if login != login_hash]
            logins += [login_hash] if is_active else []
            kept = logins[-MAX_LOGINS_PER_TOKEN:]
            excess = logins[:-MAX_LOGINS_PER_TOKEN]
            return " ".join(kept).encode() or None, excess

        return update_value(self._store, _TOKEN_LOGINS_PREFIX + token_hash, change, subject="login")

    def _valid_token(self, token_hash: str) -> Token | None:
        token = self._store.token_by_hash(token_hash)
        if token is None or not token.is_valid(self._store.now()):
            return None
        return self._check_token(token)

    def put_token(self, token: Token) -> None:
        ids.validate_name(token.user, "user")
        ids.parse_digest(token.hash)
        self._store.put_token(token, User(name=token.user, created=self._store.now()))

    def replace_token(self, token: Token) -> None:
        """Store a token under an id that may be in use. The logins of the earlier token are deleted."""
        if earlier := self._store.token_by_id(token.id):
            logins = self._store.get_value(_TOKEN_LOGINS_PREFIX + earlier.hash) or b""
            for login_hash in logins.decode().split():
                self.end_login(login_hash)
        self.put_token(token)

    def tokens(self) -> list[Token]:
        return self._store.tokens()

    def accounts(self, substring: str, limit: int) -> Accounts:
        matches = [item for item in self._store.users() if substring.lower() in item.name.lower()]
        names = {item.name for item in matches[:limit]}
        now = self._store.now()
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
