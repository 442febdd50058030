"""etcd is led to members that have moved."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress

import pytest

from accord.boot.etcd.discovery import Peers
from accord.boot.etcd.paths import EtcdLocation
from accord.boot.etcd.readdress import MemberProxy
from accord.clock import SystemClock
from accord.config import EtcdSettings
from accord.core.cluster.etcd_bootstrap import EtcdMember
from accord.tls.authority import Authority
from accord.tls.credentials import Credentials
from tests.support.certified import certified
from tests.support.clock import FakeClock

FORMER = "10.255.255.1:2380"


class Member:
    """Answers each connection by TLS with the name of the node."""

    def __init__(self, credentials: Credentials) -> None:
        self._context = credentials.members()
        self._name = credentials.folder.name.encode()
        self._listening = socket.create_server(("127.0.0.1", 0))
        self.address = "{}:{}".format(*self._listening.getsockname())
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            try:
                plain = self._listening.accept()[0]
            except OSError:  # closed
                return
            with (
                suppress(OSError),  # who only wanted to know who is there has gone
                self._context.wrap_socket(plain, server_side=True) as secure,
            ):
                secure.sendall(self._name)

    def close(self) -> None:
        self._listening.shutdown(socket.SHUT_RDWR)
        self._listening.close()


@pytest.fixture
def nodes(tmp_path) -> Iterator[tuple[Credentials, list[Member]]]:
    """One node's credentials, and the two others that serve."""
    authority = Authority.make(SystemClock().now())
    one, *others = (certified(authority, tmp_path, "judicator", name) for name in "abc")
    members = [Member(other) for other in others]
    yield one, members
    for member in members:
        member.close()


def test_a_connection_to_a_former_address_ends_at_the_node_that_was_there(nodes, tmp_path):
    own, members = nodes
    folder = tmp_path / "etcd"
    folder.mkdir()
    location = EtcdLocation(
        name="a", host="127.0.0.1", client_port=1, peer_port=1, folder=folder, credentials=own
    )
    location.remember(
        [EtcdMember(id=1, name="c", peers=(f"https://{FORMER}",), clients=(), learner=False)]
    )
    told = EtcdSettings(members=tuple(f"x={member.address}" for member in members))
    others = Peers(location, told, lambda _: [], member=True)
    proxy = MemberProxy(location, own, others, FakeClock())
    try:
        assert proxy.place_of(FORMER) == members[1].address
        assert proxy.place_of("10.255.255.2:2380") == "10.255.255.2:2380"
        assert _through(proxy, own.client()) == b"c"
    finally:
        proxy.close()


def _through(proxy: MemberProxy, context: ssl.SSLContext) -> bytes:
    host, _, port = proxy.env["HTTPS_PROXY"].removeprefix("http://").partition(":")
    with socket.create_connection((host, int(port)), 10) as plain:
        plain.sendall(f"CONNECT {FORMER} HTTP/1.1\r\nHost: {FORMER}\r\n\r\n".encode())
        assert plain.recv(100).startswith(b"HTTP/1.1 200")
        with context.wrap_socket(plain) as secure:
            return secure.recv(1)
