"""Lead etcd to members that have moved.

etcd keeps the addresses of its members in its data, and can change them only while a majority works. So a
member that has moved connects through this proxy, which knows the nodes by their certificates, until each
has written its new address into the data.
"""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Any

from accord import logs
from accord.boot.etcd.discovery import Peers, ask
from accord.boot.etcd.paths import EtcdLocation, address_of
from accord.core.cluster.etcd_bootstrap import EtcdCluster
from accord.ports.clock import Clock
from accord.tls.credentials import Credentials

CONNECT = 2.0
"""Seconds to connect."""
LOOKED = 2.0
"""Seconds for which it is known who is where: etcd tries to connect several times a second."""
_LONGEST_LINE = 4096
_CHUNK = 1 << 16

_log = logs.get("etcd")


class _Server(ThreadingTCPServer):
    daemon_threads = True

    def handle_error(self, _request: object, client_address: object) -> None:
        """Log it alone: etcd connects again."""
        extra = {"action": "broken", "by": str(client_address)}
        _log.debug("A connection to a member ended", extra=extra, exc_info=True)


class MemberProxy:
    """An HTTP proxy for this node's etcd, until ``close``. It serves connections by TLS alone (CONNECT)."""

    def __init__(
        self, location: EtcdLocation, credentials: Credentials, others: Peers, clock: Clock
    ) -> None:
        self._location = location
        self._credentials = credentials
        self._others = others
        self._clock = clock
        self._lock = threading.Lock()
        self._places: Mapping[str, str] = {}
        self._looked_at = float("-inf")
        self._server = _Server(("127.0.0.1", 0), self._handler())
        self._thread = threading.Thread(
            target=self._server.serve_forever, args=(0.1,), name="moved", daemon=True
        )
        self._thread.start()

    @property
    def env(self) -> Mapping[str, str]:
        """The variables by which etcd uses it."""
        host, port = self._server.server_address[:2]
        # it also connects to itself, at the address on which it listens
        return {"HTTPS_PROXY": f"http://{host!s}:{port}", "NO_PROXY": "0.0.0.0,::"}

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()

    def place_of(self, address: str) -> str:
        """Return where the member is now that etcd knows at ``address``; the same where nobody can tell."""
        answer = ask(self._location, self._location.local_peer)
        known = answer.members if isinstance(answer, EtcdCluster) else self._location.remembered()
        names = {address_of(peer): member.name for member in known for peer in member.peers}
        return self._look().get(names.get(address, ""), address)

    def _look(self) -> Mapping[str, str]:
        """Return where the nodes are, by name."""
        with self._lock:
            if self._clock.monotonic() - self._looked_at >= LOOKED:
                places = [address_of(peer) for peer in self._others.known()]
                with ThreadPoolExecutor(max(1, len(places)), "look") as threads:
                    found = zip(places, threads.map(self._name_at, places), strict=True)
                    self._places = {name: place for place, name in found if name}
                self._looked_at = self._clock.monotonic()
            return self._places

    def _name_at(self, place: str) -> str:
        found = self._credentials.node_at(*_parted(place))
        return found.name if found else ""

    def _handler(self) -> type[StreamRequestHandler]:
        proxy = self

        class Handler(StreamRequestHandler):
            timeout = None

            def handle(self) -> None:
                """Connect, then hand on what either end sends."""
                asked = self.rfile.readline(_LONGEST_LINE).split()
                while self.rfile.readline(_LONGEST_LINE).strip():
                    """The headers say nothing of use."""
                if len(asked) != 3 or asked[0] != b"CONNECT":
                    self.wfile.write(b"HTTP/1.1 405 Method Not Allowed\r\n\r\n")
                    return
                place = proxy.place_of(asked[1].decode())
                with socket.create_connection(_parted(place), CONNECT) as there:
                    there.settimeout(None)
                    self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                    _hand_on(self.connection, there)

        return Handler


def _parted(place: str) -> tuple[str, int]:
    host, _, port = place.rpartition(":")
    return host.strip("[]"), int(port)


def _hand_on(one: Any, other: Any) -> None:
    """Send each what the other one sends, until either ends."""
    ends = {one: other, other: one}
    while True:
        for end in select.select(list(ends), (), ())[0]:
            sent = end.recv(_CHUNK)
            if not sent:
                return
            ends[end].sendall(sent)
