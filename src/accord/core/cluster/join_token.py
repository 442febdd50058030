"""The token by which a node joins a cluster, signed by the cluster's authority.

It says for what role it is and until when, and by what the new node knows the cluster, so that nobody can
pose as it.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac

import msgspec

from accord.core.model.errors import Forbidden, Invalid

_BEGINNING = "accord-node-"
_MAC = 24
"""Bytes of the signature."""


class JoinToken(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """The content of a token."""

    id: bytes
    """8 random bytes."""
    role: str
    """The role that the node gets."""
    expires: int
    """Seconds since the epoch, by the judicators' clocks."""
    authority: bytes = b""
    """The SHA-256 of the authority's certificate."""
    judicators: tuple[str, ...] = ()
    """``host:port`` of judicators that may be there."""
    reusable: bool = False
    """True if any number of nodes may join by it until it expires; else one."""

    owner: str = ""
    """Of a token for machines of somebody else: who that is."""

    @property
    def name(self) -> str:
        """The id as people write it."""
        return self.id.hex()


_decoder = msgspec.msgpack.Decoder(JoinToken)


def written(token: JoinToken, secret: bytes) -> str:
    """The token as text, signed with the authority's ``secret``.

    >>> token = JoinToken(id=b"12345678", role="executor", expires=9, authority=bytes(32))
    >>> text = written(token, b"secret")
    >>> read(text) == token, check(text, b"secret", now=8.0) == token
    (True, True)
    """
    body = msgspec.msgpack.encode(token)
    return _BEGINNING + base64.urlsafe_b64encode(_mac(body, secret) + body).decode().rstrip("=")


def read(text: str) -> JoinToken:
    """Return what a token says, whoever signed it. Raises Invalid where the text is none."""
    return _parts(text)[1]


def check(text: str, secret: bytes, now: float) -> JoinToken:
    """Return what a token says that was signed with ``secret``. Raises Forbidden, Invalid."""
    mac, token, body = _parts(text)
    if not hmac.compare_digest(mac, _mac(body, secret)):
        raise Forbidden(f"This join token belongs to another cluster. {_ANOTHER}")
    if now >= token.expires:
        raise Forbidden(f"This join token has expired. {_ANOTHER}")
    return token


_ANOTHER = (
    "Create another one on the machine of a judicator, or where accord up runs: accord token create --node "
    "ROLE"
)


def _parts(text: str) -> tuple[bytes, JoinToken, bytes]:
    coded = text.strip().removeprefix(_BEGINNING)
    try:
        data = base64.b64decode(coded + "=" * (-len(coded) % 4), altchars=b"-_", validate=True)
        return data[:_MAC], _decoder.decode(data[_MAC:]), data[_MAC:]
    except (binascii.Error, ValueError, msgspec.MsgspecError) as error:
        raise Invalid(
            f"This is not a join token. A join token is one word and begins with {_BEGINNING}. {_ANOTHER}",
            field="token",
        ) from error


def is_join_token(text: str) -> bool:
    return text.startswith(_BEGINNING)


def _mac(body: bytes, secret: bytes) -> bytes:
    return hmac.digest(secret, body, hashlib.sha256)[:_MAC]
