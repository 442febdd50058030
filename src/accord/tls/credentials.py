"""A node's certificate and key, and the certificates by which it knows the others: a folder of files.

They are replaced while servers run, so the contexts here are made anew once the files are others.
"""

from __future__ import annotations

import os
import socket
import ssl
import threading
from collections.abc import Callable, Mapping
from pathlib import Path

from accord.config import Settings
from accord.core.cluster.node_identity import Peer, peer_of
from accord.core.model.errors import Invalid

SOCKET = "gateway.socket"
"""The gateway listens there if ``gateway.proxy`` takes the connections: in the folder in which both run."""
MARK = b"\0accord/"
"""Begins the name of each connection of ``gateway.proxy`` to the gateway. The client's address follows."""
_END = b"-----END CERTIFICATE-----\n"


class Credentials:
    """The files of one node. Any thread may use them."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.node = folder / "node.pem"
        """The node's private key and its certificate."""
        self.authority = folder / "ca.pem"
        """The certificates of the cluster's authority."""
        self.inner = folder / "nodes.pem"
        """The first of them alone: its certificates are those of judicators and gateways."""
        self.authority_key = folder / "ca.key"
        """The authority's keys; on judicators alone."""
        self.revoked = folder / "revoked.pem"
        """The list of revoked certificates, for etcd and mongod; on judicators alone."""
        self._lock = threading.Lock()
        self._made: dict[str, tuple[object, ssl.SSLContext]] = {}

    @property
    def version(self) -> object:
        """Another one whenever the node has another certificate; None while it has none."""
        return _version(self.node)

    @property
    def served(self) -> object:
        """Another one whenever a server needs to be told of new files."""
        return _version(self.node), _version(self.revoked)

    def client(self) -> ssl.SSLContext:
        """For connections to judicators. Raises OSError where there is no certificate yet."""
        return self._kept("client", self._new_client)

    def server(self) -> ssl.SSLContext:
        """Return the context for connections of others. One without a certificate may only ask for one."""
        return self._kept("server", self._new_server)

    def members(self) -> ssl.SSLContext:
        """For connections of nodes that may reach etcd."""
        return self._kept("members", self._new_members)

    def node_at(self, host: str, port: int, patience: float = 1.0) -> Peer | None:
        """Return the node that serves there, by its certificate; None where none answers."""
        try:
            with (
                socket.create_connection((host, port), patience) as plain,
                self.client().wrap_socket(plain) as secure,
            ):
                return peer_of(secure.getpeercert())
        except OSError:
            return None

    def _kept(self, kind: str, make: Callable[[], ssl.SSLContext]) -> ssl.SSLContext:
        version = self.version
        with self._lock:
            made = self._made.get(kind)
            if made is None or made[0] != version:
                self._made[kind] = made = (version, make())
            return made[1]

    def _new_client(self) -> ssl.SSLContext:
        context = trusting(self.inner.read_text(encoding="ascii"))
        context.load_cert_chain(self.node)
        return context

    def _new_server(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # a session that is taken up again would spare one signature on connections that last for days, and
        # its tickets would lie unread in those that wait for their next call
        context.num_tickets = 0
        context.load_cert_chain(self.node)
        context.load_verify_locations(self.authority)
        context.verify_mode = ssl.CERT_OPTIONAL
        return context

    def _new_members(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.node)
        context.load_verify_locations(self.inner)
        context.verify_mode = ssl.CERT_REQUIRED
        return context

    def install(self, files: Mapping[Path, bytes]) -> None:
        """Write these files, each at once, for nobody else to read."""
        self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        for path, content in files.items():
            new = path.with_name(path.name + ".new")
            new.unlink(missing_ok=True)
            with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            new.replace(path)

    def trust(self, certificates: bytes) -> Mapping[Path, bytes]:
        first, found, _ = certificates.partition(_END)
        if not found:
            raise Invalid("These are no certificates of a cluster's authority.")
        return {self.authority: certificates, self.inner: first + found}


def _version(path: Path) -> object:
    try:
        found = path.stat()
    except FileNotFoundError:
        return None
    return found.st_mtime_ns, found.st_ino


def credentials_of(settings: Settings) -> Credentials | None:
    """Return those of a node; None where it speaks in plain text."""
    if not settings.node.role or not settings.node.tls:
        return None
    return Credentials(folder_of(settings))


def folder_of(settings: Settings) -> Path:
    """Return the folder with a node's certificate and what it knows of its cluster."""
    return Path(settings.data) / "node"


def website_files(settings: Settings) -> tuple[Path, Path]:
    """Return the files with the certificate of the website and its key: those in the settings, or else
    Accord's own.
    """
    site = settings.gateway
    own = Path(settings.data) / "website.pem"
    return Path(site.certificate or own), Path(site.key or site.certificate or own)


def trusting(certificates: str) -> ssl.SSLContext:
    """For connections to judicators whose certificate is of this authority (PEM), and to nobody else.

    Their names are not compared with the address: the authority lets no other node serve, and all judicators
    may do the same. So they are found behind any name, port or translated address.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.load_verify_locations(cadata=certificates)
    return context


def unknown() -> ssl.SSLContext:
    """Return a context for the one question that is put to a stranger: what is the authority?"""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
