"""The signed token with which a node joins a cluster.

It carries the node's role and pool, an expiry time, and the fingerprint of the cluster's certificate
authority (CA), so that nobody can impersonate the cluster to the new node.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac

import msgspec

from accord.core.model.errors import Forbidden, Invalid

_TOKEN_PREFIX = "accord-node-"
_MAC_BYTES = 24


class JoinToken(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """The payload of a join token."""

    id: bytes
    """The token's id: 8 random bytes."""
    role: str
    """The role that the node gets."""
    expires: int
    """When the token expires, in seconds since the epoch, by the judicators' clocks."""
    authority: bytes = b""
    """The SHA-256 of the CA certificate."""
    judicators: tuple[str, ...] = ()
    """The ``host:port`` addresses of the judicators that the joining node tries."""
    reusable: bool = False
    """True if any number of nodes may use the token until it expires. Otherwise only one may."""

    owner: str = ""
    """The name of the volunteer, if the token is for an untrusted executor that a volunteer contributes."""
    pool: str = ""
    """The pool that the executor joins. Empty for none, and for other roles."""

    @property
    def name(self) -> str:
        """The id in hexadecimal, for display."""
        return self.id.hex()


_decoder = msgspec.msgpack.Decoder(JoinToken)


def encode_token(token: JoinToken, secret: bytes) -> str:
    """Encode a token as a string, signed with the CA's ``secret``.

    >>> token = JoinToken(id=b"12345678", role="executor", expires=9, authority=bytes(32))
    >>> text = encode_token(token, b"secret")
    >>> decode_unverified(text) == token, verify_token(text, b"secret", now=8.0) == token
    (True, True)
    """
    body = msgspec.msgpack.encode(token)
    return _TOKEN_PREFIX + base64.urlsafe_b64encode(_mac(body, secret) + body).decode().rstrip("=")


def decode_unverified(text: str) -> JoinToken:
    """Decode a token without verifying its signature. Raises Invalid if it is malformed."""
    return _split_token(text)[1]


def verify_token(text: str, secret: bytes, now: float) -> JoinToken:
    """Decode and verify a token.

    Raises Invalid if it is malformed, Forbidden if it belongs to another cluster or has expired.
    """
    mac, token, body = _split_token(text)
    if not hmac.compare_digest(mac, _mac(body, secret)):
        raise Forbidden(f"This join token belongs to another cluster. {_NEW_TOKEN_HINT}")
    if now >= token.expires:
        raise Forbidden(f"This join token has expired. {_NEW_TOKEN_HINT}")
    return token


_NEW_TOKEN_HINT = (
    "Create another one on the machine of a judicator, or where accord up runs: accord token create --node "
    "ROLE"
)


def _split_token(text: str) -> tuple[bytes, JoinToken, bytes]:
    """Return (MAC, token, signed bytes)."""
    encoded = text.strip().removeprefix(_TOKEN_PREFIX)
    try:
        data = base64.b64decode(encoded + "=" * (-len(encoded) % 4), altchars=b"-_", validate=True)
        return data[:_MAC_BYTES], _decoder.decode(data[_MAC_BYTES:]), data[_MAC_BYTES:]
    except (binascii.Error, ValueError, msgspec.MsgspecError) as error:
        raise Invalid(
            "This is not a join token. A join token is one word and begins with "
            f"{_TOKEN_PREFIX}. {_NEW_TOKEN_HINT}",
            field="token",
        ) from error


def is_join_token(text: str) -> bool:
    return text.startswith(_TOKEN_PREFIX)


def _mac(body: bytes, secret: bytes) -> bytes:
    return hmac.digest(secret, body, hashlib.sha256)[:_MAC_BYTES]
