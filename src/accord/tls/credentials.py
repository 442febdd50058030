"""A node's TLS files: its certificate and key, and the CA certificates that it trusts.

The files are replaced while servers run, so SSL contexts are rebuilt when the node's certificate changes.
"""

from __future__ import annotations

import os
import socket
import ssl
import threading
from collections.abc import Callable, Mapping
from pathlib import Path

from accord.config import Settings
from accord.core.cluster.node_identity import Peer, peer_from_certificate
from accord.core.model.errors import Invalid
from accord.system.disk import open_replacement

GATEWAY_SOCKET_NAME = "gateway.d/socket"
"""Where the gateway listens behind ``gateway.proxy``, relative to their shared working directory."""
PROXY_KEY_PREFIX = "accord_proxy_"
"""The prefix of the idempotency keys that the proxy and ``accord mcp`` add to the requests that they
forward. The original client does not know such a key, so it cannot send it again.
"""
PROXY_RETRIED_STATUSES = frozenset({429, 500, 502, 503, 504, 507})
"""The HTTP statuses after which the proxy retries a request that it holds. They describe the state of the
server, never the outcome of the program.
"""
PROXY_HELD_HEADER = "Accord-Proxy-Held"
"""The header that the proxy adds to a request that it has been retrying for some time."""
PROXY_LOAD_HEADER = "Accord-Proxy-Load"
PROXY_USER_HEADER = "Accord-User"
"""The header with which the proxy asks, in a health check, for the calling user. The gateway's response
names the user in the same header.
"""
_PEM_CERTIFICATE_END = b"-----END CERTIFICATE-----\n"


class Credentials:
    """The TLS files of one node. Thread-safe."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.node_pem = directory / "node.pem"
        """The node's private key and its certificate."""
        self.ca_pem = directory / "ca.pem"
        """The cluster's two CA certificates: the issuer for judicators, then the issuer for all other
        nodes.
        """
        self.nodes_ca_pem = directory / "nodes.pem"
        """Only the first CA certificate, which issues for judicators."""
        self.ca_key = directory / "ca.key"
        """The CA's private keys. Only on judicators."""
        self.crl_pem = directory / "revoked.pem"
        """The certificate revocation list, for etcd and mongod. Only on judicators."""
        self._lock = threading.Lock()
        self._contexts: dict[str, tuple[object, ssl.SSLContext]] = {}

    @property
    def version(self) -> object:
        """An opaque value that changes with the node's certificate. None if it has none."""
        return _file_version(self.node_pem)

    @property
    def server_files_version(self) -> object:
        """An opaque value that changes whenever servers must reload the certificate or the CRL."""
        return _file_version(self.node_pem), _file_version(self.crl_pem)

    def client_context(self) -> ssl.SSLContext:
        """Return the context for connecting to judicators. Raises OSError if the node has no certificate
        yet.
        """
        return self._cached_context("client", self._build_client_context)

    def server_context(self) -> ssl.SSLContext:
        """Return the context for accepting connections. Client certificates are optional, because a
        joining node connects without one to request its first.
        """
        return self._cached_context("server", self._build_server_context)

    def etcd_server_context(self) -> ssl.SSLContext:
        """Return the server context that admits only the nodes that may reach etcd."""
        return self._cached_context("members", self._build_etcd_server_context)

    def identify_peer(self, host: str, port: int, timeout: float = 1.0) -> Peer | None:
        """Return the node that serves at this address, according to its certificate, or None if none
        responds.
        """
        try:
            with (
                socket.create_connection((host, port), timeout) as tcp_socket,
                self.client_context().wrap_socket(tcp_socket) as tls_socket,
            ):
                return peer_from_certificate(tls_socket.getpeercert())
        except OSError:
            return None

    def _cached_context(self, kind: str, build: Callable[[], ssl.SSLContext]) -> ssl.SSLContext:
        version = self.version
        with self._lock:
            cached = self._contexts.get(kind)
            if cached is None or cached[0] != version:
                self._contexts[kind] = cached = (version, build())
            return cached[1]

    def _build_client_context(self) -> ssl.SSLContext:
        context = client_context_trusting(self.nodes_ca_pem.read_text(encoding="ascii"))
        context.load_cert_chain(self.node_pem)
        return context

    def _build_server_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # Session resumption would save one signature on connections that last for days, and its tickets
        # would sit unread on idle connections.
        context.num_tickets = 0
        context.load_cert_chain(self.node_pem)
        context.load_verify_locations(self.ca_pem)
        context.verify_mode = ssl.CERT_OPTIONAL
        return context

    def _build_etcd_server_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.node_pem)
        context.load_verify_locations(self.nodes_ca_pem)
        context.verify_mode = ssl.CERT_REQUIRED
        return context

    def install(self, files: Mapping[Path, bytes]) -> None:
        """Write each file atomically, readable only by its owner."""
        self.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        for path, content in files.items():
            with open_replacement(path) as file:
                _give_to_owner_of(self.directory, file.fileno())
                file.write(content)

    def ca_files(self, certificates: bytes) -> Mapping[Path, bytes]:
        """Return the files to install in order to trust a CA. Raises Invalid if there is no PEM
        certificate.
        """
        first, end_marker, _ = certificates.partition(_PEM_CERTIFICATE_END)
        if not end_marker:
            raise Invalid("These are not the certificates of a cluster's authority.")
        return {self.ca_pem: certificates, self.nodes_ca_pem: first + end_marker}


def _give_to_owner_of(directory: Path, fd: int) -> None:
    """Give a file to the directory's owner, because Boot renews certificates as root for services that do
    not run as root.
    """
    if os.geteuid() == 0:
        owner = directory.stat()
        os.fchown(fd, owner.st_uid, owner.st_gid)


def _file_version(path: Path) -> object:
    try:
        stat = path.stat()
    except FileNotFoundError:
        return None
    return stat.st_mtime_ns, stat.st_ino


def credentials_of(settings: Settings) -> Credentials | None:
    """Return a cluster node's credentials, or None if this is not a cluster node or TLS is off."""
    if not settings.node.role or not settings.node.tls:
        return None
    return Credentials(node_directory(settings))


def node_directory(settings: Settings) -> Path:
    """Return the directory with a node's certificate and its cluster state."""
    return Path(settings.data) / "node"


def website_files(settings: Settings) -> tuple[Path, Path]:
    """Return the paths of the website's certificate and key: the configured ones, or else the self-signed
    one.
    """
    gateway = settings.gateway
    self_signed = Path(settings.data) / "website.pem"
    return Path(gateway.certificate or self_signed), Path(
        gateway.key or gateway.certificate or self_signed
    )


def client_context_trusting(certificates: str) -> ssl.SSLContext:
    """Return a client context that accepts only judicators with a certificate from this CA (PEM).

    Host names are not verified: the CA issues server certificates only to judicators, and they all have
    the same privileges. They can therefore be reached through any name, port or NAT.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.load_verify_locations(cadata=certificates)
    return context


def unverified_client_context() -> ssl.SSLContext:
    """Return a context that does not verify the server. Use it only to fetch the CA certificates."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
