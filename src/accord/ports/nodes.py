"""Let nodes join a cluster, and be trusted by the others."""

from __future__ import annotations

from typing import Protocol

import msgspec

from accord.ports.calls import (
    ANYONE,
    HIDDEN,
    KERNEL,
    always,
    remote,
    rpc,
)


class Application(msgspec.Struct, frozen=True, kw_only=True):
    """A node asks for a certificate, its first or the next."""

    role: str
    """``judicator``, ``executor`` or ``gateway``."""
    name: str
    request: bytes
    """A signing request (PKCS #10, as PEM) for the key that the node has made. It stays with the node."""
    hosts: tuple[str, ...] = ()
    """Of a judicator: the names and addresses by which others reach it."""
    token: str = ""
    """A join token. Empty: the certificate by which it calls is to be renewed."""


class Renewal(Application, frozen=True, kw_only=True):
    """The application of a node for its next certificate. The judicator makes it of what was sent."""

    serial: str
    """The number of the certificate by which the node calls."""
    owner: str = ""
    """As that certificate has it."""


class Admission(msgspec.Struct, frozen=True, kw_only=True):
    """The files that a node is given."""

    certificate: bytes
    """As PEM, as all of these."""
    authority: bytes
    """The certificates of the cluster's authority."""
    keys: bytes = b""
    """The authority's keys, for a judicator: it can let others in from now on."""
    etcd: tuple[str, ...] = ()
    """``host:port`` of etcd's members, for those who speak to it."""


@remote(KERNEL)
class Nodes(Protocol):
    """The nodes that belong to the cluster."""

    @rpc(callers=ANYONE, retry=always, visibility=HIDDEN)
    def authority(self) -> bytes:
        """Return the certificates of the cluster's authority, as PEM."""

    @rpc(callers=ANYONE, retry=always, visibility=HIDDEN)
    def certify(self, application: Application) -> Admission:
        """Give a certificate. The same token and key are answered alike, so a lost answer can be asked for
        again. Forbidden for a token that is not this cluster's, has expired, was revoked, is for another role
        or was used by another, and for the renewal of a certificate that was revoked; NameTaken where
        another node of that role and name has a certificate that holds; Invalid.
        """


class Signer(Protocol):
    """Holds the cluster's key. Any judicator over the same store signs with the same one; methods
    raise what the store raises. Any thread may call.
    """

    @property
    def public_key(self) -> bytes:
        """The raw Ed25519 public key, 32 bytes."""

    def sign(self, data: bytes) -> bytes:
        """Return the signature of some bytes, 64 bytes."""
