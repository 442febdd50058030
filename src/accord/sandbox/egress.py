"""Lets a sandbox that has only its loopback interface reach named hosts, through an HTTP proxy.

The sandbox creates a listening socket and hands it out. The proxy accepts on it outside the sandbox, so
this needs no root, tap device or firewall.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import select
import socket
import threading
from collections.abc import Sequence
from urllib.parse import urlsplit

import h11

from accord import logs
from accord.clock import SystemClock

PROXY_PORT = 3128
PROXY_VARIABLES = {
    spelling: value
    for name, value in {
        "http_proxy": f"http://127.0.0.1:{PROXY_PORT}",
        "https_proxy": f"http://127.0.0.1:{PROXY_PORT}",
        "no_proxy": "localhost,127.0.0.1,::1",
    }.items()
    for spelling in (name, name.upper())
}
_DEFAULT_PORTS = (80, 443)
_NAT64_NETWORK = ipaddress.ip_network("64:ff9b::/96")
"""A router translates these to the IPv4 address in their last four bytes."""
_MAX_CONNECTIONS = 64
"""Per sandbox. Further ones wait."""
_SHORTAGE_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
_ACCEPT_RETRY_SECONDS = 0.1
_SETUP_TIMEOUT_SECONDS, _IDLE_TIMEOUT_SECONDS = 30.0, 600.0
_CHUNK_BYTES = 256 << 10
_REPLACED_HEADERS = (b"host", b"connection", b"proxy-connection", b"proxy-authorization")

_log = logs.get_logger("sandbox.egress")


class _Refused(Exception):
    """The message is for the program."""


class HostRules:
    """The setting ``sandbox.allowed_hosts``.

    >>> rules = HostRules(["*.example.org", "mirror:3142", "10.1.0.0/16"])
    >>> [rules.allows_name(*t) for t in [("a.example.org", 443), ("a.example.org", 22), ("mirror", 3142)]]
    [True, False, True]
    >>> [rules.allows_address(a) for a in ("10.1.2.3", "10.2.0.1", "::ffff:127.0.0.1", "93.184.215.14")]
    [True, False, False, True]
    >>> [rules.allows_address(f"64:ff9b::{a}") for a in ("10.2.0.1", "93.184.215.14")]
    [False, True]
    """

    def __init__(self, entries: Sequence[str]) -> None:
        self._networks, self._names = [], []
        for entry in entries:
            try:
                self._networks.append(ipaddress.ip_network(entry))
            except ValueError:
                name, _, port = entry.lower().partition(":")
                self._names.append((name, (port,) if port else tuple(map(str, _DEFAULT_PORTS))))

    def allows_name(self, host: str, port: int) -> bool:
        return any(
            str(port) in ports and (host.endswith(name[1:]) if name[:2] == "*." else host == name)
            for name, ports in self._names
        )

    def allows_address(self, text: str) -> bool:
        """Return whether an allowed name may lead there: a public address, or one that is listed."""
        address = ipaddress.ip_address(text)
        address = getattr(address, "ipv4_mapped", None) or address
        if address in _NAT64_NETWORK:
            address = ipaddress.ip_address(address.packed[-4:])
        is_public = address.is_global and not address.is_multicast
        return is_public or any(address in network for network in self._networks)


class EgressProxy:
    """Serves one sandbox until ``close``. It takes over the descriptor of a listening socket."""

    def __init__(self, listener_fd: int, rules: HostRules) -> None:
        self._listener, self._rules = socket.socket(fileno=listener_fd), rules
        self._free_connections = threading.Semaphore(_MAX_CONNECTIONS)
        self._closed = threading.Event()
        threading.Thread(target=self._accept, name="egress", daemon=True).start()

    def close(self) -> None:
        """Stop accepting. The open connections end with the sandbox's processes."""
        self._closed.set()
        with contextlib.suppress(OSError):  # the sandbox has sent something else
            self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with self._listener, contextlib.suppress(OSError):  # it was shut down
            while self._free_connections.acquire():
                client = self._next_client()
                threading.Thread(
                    target=self._serve, args=(client,), name="egress", daemon=True
                ).start()

    def _next_client(self) -> socket.socket:
        """Wait for a connection, also while descriptors or memory are short. Raises OSError."""
        while True:
            try:
                return self._listener.accept()[0]
            except OSError as error:
                if error.errno not in _SHORTAGE_ERRNOS or self._closed.is_set():
                    raise
                SystemClock().wait_event(self._closed, _ACCEPT_RETRY_SECONDS)

    def _serve(self, client: socket.socket) -> None:
        try:
            with client, contextlib.suppress(OSError):  # either side has disconnected
                client.settimeout(_SETUP_TIMEOUT_SECONDS)
                try:
                    upstream = self._open_upstream(client)
                except _Refused as error:
                    body = f"{error}\n".encode()
                    head = (
                        b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
                    )
                    client.sendall(head % len(body) + body)
                    return
                with upstream:
                    _relay(client, upstream)
        finally:
            self._free_connections.release()

    def _open_upstream(self, client: socket.socket) -> socket.socket:
        request, rest = _read_request(client)
        is_tunnel, target = request.method == b"CONNECT", request.target.decode("latin-1")
        try:
            url = urlsplit(f"//{target}" if is_tunnel else target)
            host, port = url.hostname or "", url.port or 80
        except ValueError as error:
            raise _Refused("The request names no valid host.") from error
        upstream = self._connect(host, port)
        if is_tunnel:
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        else:
            path = url._replace(scheme="", netloc="").geturl() or "/"
            lines = [
                b"%s %s HTTP/1.1" % (request.method, path.encode("latin-1")),
                b"Connection: close",
            ]
            lines += [f"Host: {host}{f':{port}' * (port != 80)}".encode()]
            lines += [
                b"%s: %s" % pair for pair in request.headers if pair[0] not in _REPLACED_HEADERS
            ]
            rest = b"\r\n".join([*lines, b"", rest])
        upstream.sendall(rest)
        return upstream

    def _connect(self, host: str, port: int) -> socket.socket:
        """Connect to the very address that was checked, so that the name cannot change in between."""
        if not self._rules.allows_name(host, port):
            raise _Refused(
                f"{host[:200]}:{port} is not allowed. An administrator can add it to sandbox.allowed_hosts."
            )
        try:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            raise _Refused(f"The name {host[:200]} cannot be resolved.") from error
        reason = (
            "it leads to a private address. An administrator can add that to sandbox.allowed_hosts"
        )
        for address in filter(self._rules.allows_address, (str(entry[4][0]) for entry in found)):
            try:
                return socket.create_connection((address, port), _SETUP_TIMEOUT_SECONDS)
            except OSError as error:
                reason = error.strerror or "it does not respond"
        _log.info("A connection was refused", extra={"action": "egress_refused", "reason": reason})
        raise _Refused(f"{host[:200]} cannot be reached: {reason}.")


def _read_request(client: socket.socket) -> tuple[h11.Request, bytes]:
    """Return the head of a request, and the bytes after it."""
    parser = h11.Connection(h11.SERVER, max_incomplete_event_size=8192)
    try:
        while (event := parser.next_event()) is h11.NEED_DATA:
            parser.receive_data(client.recv(4096))
    except h11.RemoteProtocolError as error:
        raise _Refused("This is an HTTP proxy, and that was no HTTP request.") from error
    if not isinstance(event, h11.Request):
        raise ConnectionError("The program has disconnected.")
    return event, parser.trailing_data[0]


def _relay(client: socket.socket, upstream: socket.socket) -> None:
    peers = {client.fileno(): (client, upstream), upstream.fileno(): (upstream, client)}
    poll = select.poll()
    for fd, (source, _) in peers.items():
        source.settimeout(_IDLE_TIMEOUT_SECONDS)
        poll.register(fd, select.POLLIN)
    while upstream.fileno() in peers and (ready := poll.poll(1000 * _IDLE_TIMEOUT_SECONDS)):
        for fd, _ in ready:
            source, target = peers[fd]
            if data := source.recv(_CHUNK_BYTES):
                target.sendall(data)
            else:
                poll.unregister(fd)
                del peers[fd]
                target.shutdown(socket.SHUT_WR)
