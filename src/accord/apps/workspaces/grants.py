"""The credentials of one workspace, for clients that do not send their user's token with each request.

Each grant derives from one token or login, and works only while that does.
"""

from __future__ import annotations

import base64
import hashlib
import hmac

import msgspec


class Grant(msgspec.Struct, frozen=True, kw_only=True):
    """Access to one workspace."""

    source: str
    """The SHA-256 of the token or login that asked for it. Empty for the user of a server without tokens."""
    secret: str
    """The credential for the workspace's files and processes."""

    @property
    def port_token(self) -> str:
        """The credential for the workspace's private ports, but not for its files and commands."""
        return hashlib.sha256(f"ports:{self.secret}".encode()).hexdigest()


class Grants(msgspec.Struct, frozen=True):
    """The grants of one workspace, the oldest first."""

    items: tuple[Grant, ...] = ()


class SignedAddress(msgspec.Struct, frozen=True, kw_only=True):
    """A signature that claims to be the SHA-256 of ``prefix``, a grant's secret and ``suffix``."""

    prefix: str
    suffix: str
    signature: str
    """The digest in base64, without padding."""

    def is_signed_by(self, grant: Grant) -> bool:
        digest = hashlib.sha256(f"{self.prefix}{grant.secret}{self.suffix}".encode()).digest()
        return is_same_secret(self.signature, base64.b64encode(digest).decode().rstrip("="))


def is_same_secret(given: str, expected: str) -> bool:
    """Compare two secrets in constant time."""
    return hmac.compare_digest(given.encode("utf-8", "replace"), expected.encode())
