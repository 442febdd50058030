"""The addresses and the files of a node's etcd."""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import msgspec

from accord.config import Settings, is_loopback, misconfigured
from accord.core.cluster.etcd_bootstrap import EtcdMember, InitialMember
from accord.stores.etcd.client import Etcd
from accord.tls.credentials import Credentials, credentials_of

MEMBER_ROLE = "judicator"
"""The nodes of this role are etcd's members."""
_EVERYWHERE = "0.0.0.0"  # noqa: S104  # the other nodes must reach it

_remembered = msgspec.json.Decoder(list[EtcdMember])


class EtcdLocation(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses of a node's etcd, and its folder."""

    name: str
    host: str
    """By which the other nodes reach it."""
    client_port: int
    peer_port: int
    folder: Path
    credentials: Credentials | None = None
    """This node's; without them etcd speaks in plain text."""

    @classmethod
    def of(cls, settings: Settings, host: str = "") -> EtcdLocation:
        """As the settings say; ``host`` where they leave it open."""
        node = settings.node
        reachable = node.host or host or socket.gethostname()
        return cls(
            name=node.name or socket.gethostname(),
            host=reachable if node.role == MEMBER_ROLE else "127.0.0.1",
            client_port=settings.etcd.client_port,
            peer_port=settings.etcd.peer_port,
            folder=Path(settings.data) / "etcd",
            credentials=credentials_of(settings),
        )

    @property
    def listen(self) -> str:
        """The address that it listens on: a loopback one alone, else all of the machine."""
        if not is_loopback(self.host):
            return _EVERYWHERE
        return "127.0.0.1" if self.host == "localhost" else self.host.strip("[]")

    @property
    def local(self) -> str:
        """``host:port`` by which programs on this machine reach it as clients."""
        return f"{bracketed(self._near)}:{self.client_port}"

    @property
    def local_peer(self) -> str:
        """The URL by which this machine reaches it as other members do."""
        return self.url(self._near, self.peer_port)

    @property
    def _near(self) -> str:
        return "127.0.0.1" if self.listen == _EVERYWHERE else self.listen

    @property
    def peer(self) -> str:
        return self.url(self.host, self.peer_port)

    @property
    def spelled_otherwise(self) -> str | None:
        """The URL for other members in another form; None where the host is no IPv4 address."""
        try:
            return self.url(f"::ffff:{ipaddress.IPv4Address(self.host)}", self.peer_port)
        except ipaddress.AddressValueError:
            return None

    @property
    def client(self) -> str:
        return self.url(self.host, self.client_port)

    def url(self, host: str, port: int) -> str:
        """Of an etcd of this cluster, as etcd and those who ask it want it."""
        scheme = "https" if self.credentials else "http"
        return f"{scheme}://{bracketed(host)}:{port}"

    def etcd(self, address: str = "") -> Etcd:
        return Etcd(address or self.local, credentials=self.credentials)

    def etcds(self, addresses: Iterable[str]) -> Iterator[Etcd]:
        """Yield a client of the etcd at each ``host:port``, and close it when it is the next one's turn."""
        for address in addresses:
            with contextlib.closing(self.etcd(address)) as etcd:
                yield etcd

    @property
    def initial_member(self) -> InitialMember:
        """This node as one that may begin a cluster."""
        return InitialMember(name=self.name, peer=self.peer)

    def bind(self, port: int, setting: str) -> socket.socket:
        """Return a socket that listens there. Raises Invalid, which names the ``setting``."""
        try:
            if self.listen != _EVERYWHERE:
                family = socket.AF_INET6 if ":" in self.listen else socket.AF_INET
                return socket.create_server((self.listen, port), family=family)
            if socket.has_dualstack_ipv6():
                return socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
            return socket.create_server(("", port))
        except OSError as error:
            raise misconfigured(
                f"etcd cannot use port {port} of {self.listen}: {error.strerror}. Stop the program that "
                f"uses it (Debian's etcd: systemctl disable --now etcd), or set {setting}."
            ) from error

    @property
    def data(self) -> Path:
        """The directory that etcd itself writes."""
        return self.folder / "data"

    @property
    def has_data(self) -> bool:
        """True if etcd ever wrote there what must not be lost."""
        return any(self.data.glob("member/wal/*.wal"))

    @property
    def left(self) -> Path:
        """The file that says that this node is to leave its cluster."""
        return self.folder / "left"

    @property
    def alone(self) -> Path:
        """The file that says that all other members are gone for good."""
        return self.folder / "alone"

    def remembered(self) -> Sequence[EtcdMember]:
        """Return the members as they were last seen; none where nothing is known."""
        with contextlib.suppress(OSError, msgspec.DecodeError, msgspec.ValidationError):
            return _remembered.decode(self._members.read_bytes())
        return []

    @property
    def former(self) -> EtcdMember | None:
        """This node as the members last knew it; None where they never did."""
        return next((m for m in self.remembered() if m.name == self.name and m.peers), None)

    def remember(self, members: Sequence[EtcdMember]) -> None:
        """Keep them for a start at which nobody else knows the way."""
        new = self._members.with_suffix(".new")
        new.write_bytes(msgspec.json.encode(members))
        new.replace(self._members)

    @property
    def _members(self) -> Path:
        return self.folder / "members.json"


def bracketed(host: str) -> str:
    """Return a host as URLs have it.

    >>> bracketed("::1"), bracketed("example.org")
    ('[::1]', 'example.org')
    """
    try:
        return f"[{ipaddress.IPv6Address(host)}]"
    except ipaddress.AddressValueError:
        return host


def address_of(url: str) -> str:
    """``host:port`` of a URL.

    >>> address_of("http://10.0.0.1:2379")
    '10.0.0.1:2379'
    """
    return url.partition("://")[2].rstrip("/")


def host_of(url: str) -> str:
    """Return the host of a URL.

    >>> host_of("http://[::1]:2380")
    '::1'
    """
    return address_of(url).rpartition(":")[0].strip("[]")


def clients_of(members: Sequence[EtcdMember]) -> list[str]:
    """``host:port`` of all that serve clients and vote, in order."""
    return sorted(address_of(url) for m in members if not m.learner for url in m.clients)
