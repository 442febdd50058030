"""The calls that the gateway makes to the judicator for sign-in and for users' own tokens.

It also has the functions with which both sides derive the same values from a secret.
"""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

from accord.core.model.user import Accounts, hash_token
from accord.ports.calls import GATEWAYS, VISIBLE, ThriftService, always, never, remote, rpc

SERVICE = ThriftService(path=Path(__file__).with_name("oidc.thrift"), name="Oidc")
MAX_TOKEN_DAYS = 365
DEFAULT_TOKEN_DAYS = 90
MAX_NOTE_CHARS = 100
_CODE_DIGITS = 12
_CHECK_DIGITS = 4
LINK_PART_DIGITS = 64 - _CODE_DIGITS + _CHECK_DIGITS


def derive(purpose: str, secret: str) -> str:
    """Return the ``state``, ``nonce`` or PKCE ``verifier`` of a sign-in. None reveals the others.

    Only the browser keeps the secret, so any gateway and judicator can finish what another began.
    """
    return hash_token(f"{purpose} {secret}")


def split_token_hash(token_hash: str) -> tuple[str, str]:
    """Return the part of a hash that ``accord user login`` puts in its link, and the code that it shows.

    Approving a login needs the whole hash, so the link alone is useless. The link ends with check digits
    that catch a typing error, but that leave billions of possible codes.

    >>> link_part, code = split_token_hash("0123456789abcdef" * 4)
    >>> code, join_token_hash(link_part, code) == "0123456789abcdef" * 4
    ('0123-4567-89AB', True)
    """
    code = token_hash[:_CODE_DIGITS].upper()
    link_part = token_hash[_CODE_DIGITS:] + derive("check", token_hash)[:_CHECK_DIGITS]
    return link_part, f"{code[:4]}-{code[4:8]}-{code[8:]}"


def join_token_hash(link_part: str, code: str) -> str | None:
    """Return the hash that ``split_token_hash`` has split, or None if the code is mistyped."""
    token_hash = code.strip().lower().replace("-", "") + link_part[:-_CHECK_DIGITS]
    return token_hash if split_token_hash(token_hash)[0] == link_part else None


@remote(SERVICE)
class SignInCalls(Protocol):
    """The authorization code flow with PKCE.

    Both calls raise Unavailable if the provider cannot be reached.
    """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def begin_sign_in(self, secret: str, redirect_uri: str) -> str:
        """Return the provider's URL to which to send the browser that holds ``secret``. Stores nothing."""

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)
    def finish_sign_in(self, secret: str, redirect_uri: str, code: str, login_hash: str) -> None:
        """Redeem the code, and start a login whose secret has this SHA-256. Raises Forbidden."""


@remote(SERVICE)
class OwnTokenCalls(Protocol):
    """A user's own tokens. Both calls raise Forbidden unless the login comes from single sign-on."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_own_tokens(self, login_hash: str) -> Accounts:
        """Return the valid tokens that the login's user has created, oldest first, without their hashes."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def create_own_token(self, login_hash: str, token_hash: str, note: str, days: int) -> None:
        """Create a token with the login's permissions. Idempotent. Raises Invalid."""
