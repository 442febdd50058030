"""The calls by which a node joins a cluster and gets its TLS certificate."""

from __future__ import annotations

from typing import Protocol

import msgspec

from accord.ports.calls import (
    ANYONE,
    HIDDEN,
    KERNEL_SERVICE,
    always,
    remote,
    rpc,
)


class CertificateRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A node's request for its first TLS certificate, or for a renewal."""

    role: str
    """The node's role: ``judicator``, ``executor`` or ``gateway``."""
    name: str
    csr: bytes
    """A certificate signing request (PKCS #10, PEM). The private key never leaves the node."""
    hosts: tuple[str, ...] = ()
    """For a judicator: the host names and addresses at which others reach it."""
    token: str = ""
    """A join token. Empty to renew the certificate that the caller connected with."""


class RenewalRequest(CertificateRequest, frozen=True, kw_only=True):
    """A renewal. The judicator builds it from the request and the caller's current certificate."""

    serial: str
    """The serial number of the current certificate."""
    owner: str = ""
    """The volunteer who owns the executor, as named in the current certificate. Empty for other nodes."""
    pool: str = ""
    """The executor's pool, as named in the current certificate."""


class NodeCredentials(msgspec.Struct, frozen=True, kw_only=True):
    """What a node receives when it joins or renews. Certificates and keys are PEM-encoded."""

    certificate: bytes
    ca_certificates: bytes
    """The certificates of the cluster's certificate authority (CA)."""
    ca_keys: bytes = b""
    """The CA's private keys. Only a judicator gets them, so that it can admit other nodes."""
    etcd: tuple[str, ...] = ()
    """``host:port`` of etcd's members, for nodes that use etcd."""


@remote(KERNEL_SERVICE)
class NodeCalls(Protocol):
    """Calls that admit nodes to the cluster."""

    @rpc(callers=ANYONE, retry=always, visibility=HIDDEN)
    def authority(self) -> bytes:
        """Return the cluster's CA certificates, PEM-encoded."""

    @rpc(callers=ANYONE, retry=always, visibility=HIDDEN)
    def issue_certificate(self, request: CertificateRequest) -> NodeCredentials:
        """Issue a TLS certificate. Idempotent for the same token and key, so a lost response can be
        retried.

        Raises Forbidden if the token is from another cluster, expired, revoked, for another role or
        already used by another node, or if the certificate to renew was revoked. Raises NameTaken if
        another node with this role and name has a valid certificate or the name belongs to another
        pool, and Invalid for a malformed request.
        """
