"""An HTTP proxy through which sandboxed programs reach the hosts that they are allowed to.

The sandbox has no network except its loopback interface. It creates a listening socket there, and
passes the descriptor to the executor. The proxy runs in the executor: it accepts the program's
connections on that socket, and opens its own connections to the remote hosts. This needs no root,
tap device or firewall. A container gets the same rules without a proxy, from ``container.router``.

A connection must be allowed by two sets of rules: ``host_rules``, which is the administrator's
setting ``sandbox.allowed_hosts``, and ``own_rules``, which further restricts one sandbox.

A program sends either a plain HTTP request, or ``CONNECT`` to open a tunnel. Many sites can share one IP
address, so a program could connect to an allowed name and then ask that server for a forbidden site. Unless
the address itself is allowed, a tunnel must therefore carry either TLS whose server name (SNI) is the
allowed name, or a single HTTP request. The proxy always overwrites the ``Host`` header of the HTTP requests
that it parses.
"""

from __future__ import annotations

import contextlib
import errno
import select
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

import h11
import msgspec

from accord.core.model.errors import Unavailable
from accord.core.model.network import HostRules, NetworkRules, is_network
from accord.system import logs
from accord.system.clock import SystemClock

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
_MAX_CONNECTIONS = 64
"""The most concurrent connections of one sandbox. Further connections wait."""
_SHORTAGE_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
_ACCEPT_RETRY_SECONDS = 0.1
_SETUP_TIMEOUT_SECONDS = 30.0
_IDLE_TIMEOUT_SECONDS = 600.0
_CHUNK_BYTES = 64 << 10
_MAX_HTTP_HEAD_BYTES = 8 << 10
_MAX_CLIENT_HELLO_BYTES = 32 << 10
_TLS_HANDSHAKE_BYTE = b"\x16"
_TLS_UNRECOGNIZED_NAME_ALERT = b"\x15\x03\x03\x00\x02\x02\x70"
_NO_RULES = NetworkRules()
_REPLACED_HEADERS = (b"host", b"connection", b"proxy-connection", b"proxy-authorization")

_log = logs.get_logger("sandbox.egress")


class Refused(Exception):
    """A connection is not made. The proxy sends the message to the program, with status 403."""


class Denied(Refused):
    """A connection is closed without an HTTP response.

    Users turn the network off with their own rules, and a program that checks this would take any
    response, even a 403, for a working network.
    """


class Destination(msgspec.Struct, frozen=True):
    """A host as a program has named it, and the address to which that has resolved."""

    host: str
    port: int
    address: str


class EgressProxy:
    """The proxy of one sandbox. It serves in background threads until ``close`` is called.

    It takes ownership of ``listener_fd``, the listening socket that was created inside the sandbox.
    """

    def __init__(
        self,
        listener_fd: int,
        host_rules: HostRules,
        own_rules: NetworkRules = _NO_RULES,
        reserve_connection: Callable[
            [], contextlib.AbstractContextManager[None]
        ] = contextlib.nullcontext,
    ) -> None:
        self._reserve_connection = reserve_connection
        """Returns a context manager that is entered for the duration of each connection.

        The caller can limit connections with it: if it raises Unavailable, the program gets a 403
        response.
        """
        self._listener = socket.socket(fileno=listener_fd)
        self._host_rules = host_rules
        self.own_rules = own_rules
        self._lock = threading.Lock()
        self._connections: dict[tuple[socket.socket, socket.socket], Destination] = {}
        """The destination of each open connection, keyed by (program's socket, remote host's socket)."""
        self._free_connections = threading.Semaphore(_MAX_CONNECTIONS)
        self._closed = threading.Event()
        threading.Thread(target=self._accept, name="egress", daemon=True).start()

    def restrict(self, own_rules: NetworkRules) -> None:
        """Replace ``own_rules``, and close the open connections that the new rules forbid."""
        with self._lock:
            if own_rules != self.own_rules:
                self.own_rules = own_rules
                self._cut_forbidden_connections()

    def close(self) -> None:
        """Stop accepting connections, and close all open ones."""
        self._closed.set()
        shut_down(self._listener)
        with self._lock:
            self._cut_forbidden_connections()

    def _cut_forbidden_connections(self) -> None:
        for (client, upstream), destination in self._connections.items():
            if not self._allows(destination):
                shut_down(client)
                shut_down(upstream)

    def _allows(self, destination: Destination) -> bool:
        return (
            not self._closed.is_set()
            and self._host_rules.allows(destination.host, destination.port, destination.address)
            and self.own_rules.allows(destination.host, destination.address)
        )

    def _accept(self) -> None:
        with self._listener, contextlib.suppress(OSError):  # the listener was shut down
            while self._free_connections.acquire():
                client = self._next_client()
                threading.Thread(
                    target=self._serve, args=(client,), name="egress", daemon=True
                ).start()

    def _next_client(self) -> socket.socket:
        """Accept the next connection.

        Retries while this process lacks file descriptors or memory, and raises any other OSError.
        """
        while True:
            try:
                return self._listener.accept()[0]
            except OSError as error:
                if error.errno not in _SHORTAGE_ERRNOS or self._closed.is_set():
                    raise
                SystemClock().wait_event(self._closed, _ACCEPT_RETRY_SECONDS)

    def _serve(self, client: socket.socket) -> None:
        try:
            # Either side may disconnect, and the program may send a malformed body.
            with client, contextlib.suppress(OSError, h11.ProtocolError):
                client.settimeout(_SETUP_TIMEOUT_SECONDS)
                try:
                    with self._reserve_connection():
                        self._serve_request(client)
                except (Refused, Unavailable) as error:
                    self._refuse(client, error)
        finally:
            self._free_connections.release()

    def _refuse(self, client: socket.socket, error: Refused | Unavailable) -> None:
        if not isinstance(error, Denied):
            body = f"{error}\n".encode()
            head = b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
            client.sendall(head % len(body) + body)

    def _serve_request(self, client: socket.socket) -> None:
        request, parser = _read_request(client, b"")
        is_tunnel = request.method == b"CONNECT"
        target = request.target.decode("latin-1")
        try:
            url = urlsplit(f"//{target}" if is_tunnel else target)
            port = url.port or 80
        except ValueError as error:
            raise Refused("The request names no valid host.") from error
        if not is_tunnel and url.scheme != "http":  # the request would be sent without encryption
            raise Refused("The proxy forwards only http:// URLs. For HTTPS, use CONNECT.")
        upstream, destination = self._connect(url.hostname or "", port)
        with upstream:
            if is_tunnel:
                client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                self._forward_tunnel(client, upstream, parser.trailing_data[0], destination)
                return
            path = (url.path or "/") + (f"?{url.query}" if url.query else "")
            with self._track(client, upstream, destination):
                _forward_request(client, upstream, parser, _rewrite(request, path, destination))

    def _forward_tunnel(
        self,
        client: socket.socket,
        upstream: socket.socket,
        received: bytes,
        destination: Destination,
    ) -> None:
        """Forward a connection, of which the program has already sent the bytes ``received``."""
        by_address = msgspec.structs.replace(destination, host=destination.address)
        if not self._allows(by_address):
            with self._track(client, upstream, destination):
                _forward_named_tunnel(client, upstream, received, destination)
            return
        # A tunnel to an allowed IP address is not inspected, so it can reach any site at that
        # address. It is recorded under the address, so that it is closed if the rules later allow
        # only the name.
        with self._track(client, upstream, by_address):
            upstream.sendall(received)
            _relay(client, upstream)

    @contextlib.contextmanager
    def _track(
        self, client: socket.socket, upstream: socket.socket, destination: Destination
    ) -> Iterator[None]:
        with self._lock:
            if not self._allows(destination):
                raise ConnectionError("The rules have changed while the proxy connected.")
            self._connections[client, upstream] = destination
        try:
            yield
        finally:
            with self._lock:
                del self._connections[client, upstream]

    def _connect(self, host: str, port: int) -> tuple[socket.socket, Destination]:
        """Resolve ``host`` and connect to the first allowed address that responds.

        Raises Refused if there is none.

        The connection goes to the IP address that was checked. Resolving the name again could yield
        a forbidden address (DNS rebinding).
        """
        reason = (
            "it leads to a private address. An administrator can add that to sandbox.allowed_hosts"
        )
        for address in self._resolve(host, port):
            if self._host_rules.allows(host, port, address):
                try:
                    upstream = socket.create_connection((address, port), _SETUP_TIMEOUT_SECONDS)
                except OSError as error:
                    reason = error.strerror or "it does not respond"
                else:
                    return upstream, Destination(host, port, address)
        _log.info("A connection was refused", extra={"action": "egress_refused", "reason": reason})
        raise Refused(f"{host[:200]} cannot be reached: {reason}.")

    def _check_name(self, host: str, port: int | None) -> None:
        """Raise Refused unless the host may be looked up, for this port or, with None, for any."""
        # A name from a wildcard can carry data to a DNS server, wherever its address turns out to be.
        is_fixed = is_network(host) or self._host_rules.lists_name(host)
        if not self.own_rules.allows_name(host, is_fixed=is_fixed):
            raise Denied(f"The sandbox's own rules deny {host[:200]}.")
        if not self._host_rules.allows_name(host, port):
            subject = host[:200] if port is None else f"{host[:200]}:{port}"
            raise Refused(
                f"{subject} is not allowed. An administrator can add it to sandbox.allowed_hosts."
            )

    def _resolve(self, host: str, port: int | None) -> list[str]:
        """Return the IP addresses of ``host`` that ``own_rules`` allows. Raises Refused if there are none."""
        self._check_name(host, port)
        try:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            raise Refused(f"The name {host[:200]} cannot be resolved.") from error
        addresses = (str(entry[4][0]) for entry in found)
        if allowed := [address for address in addresses if self.own_rules.allows(host, address)]:
            return allowed
        raise Denied(f"The sandbox's own rules deny {host[:200]}.")


def shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):  # the socket is not connected any more
        connection.shutdown(socket.SHUT_RDWR)


def _forward_named_tunnel(
    client: socket.socket, upstream: socket.socket, received: bytes, destination: Destination
) -> None:
    """Forward a tunnel, and ensure that it asks the server only for ``destination.host``.

    ``received`` holds the bytes that the program has already sent through the tunnel.
    """
    received = received or client.recv(4096)
    if not received.startswith(_TLS_HANDSHAKE_BYTE):  # Node.js tunnels plain HTTP too
        request, parser = _read_request(client, received)
        rewritten = _rewrite(request, request.target.decode("latin-1"), destination)
        _forward_request(client, upstream, parser, rewritten)
        return
    server_name, received = _read_server_name(client, received)
    if server_name != destination.host:
        client.sendall(_TLS_UNRECOGNIZED_NAME_ALERT)
        raise Denied(
            f"A TLS connection to {destination.host[:200]} has asked for another server name."
        )
    upstream.sendall(received)
    _relay(client, upstream)


def _read_server_name(client: socket.socket, received: bytes) -> tuple[str, bytes]:
    """Read a TLS ClientHello. Return its server name, or "" if it has none, and all bytes read so far."""
    names = [""]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.sni_callback = lambda _connection, name, _context: names.append(name or "")
    incoming = ssl.MemoryBIO()
    parser = context.wrap_bio(incoming, ssl.MemoryBIO(), server_side=True)
    chunk = received
    while chunk and len(received) <= _MAX_CLIENT_HELLO_BYTES:
        incoming.write(chunk)
        try:
            parser.do_handshake()
        except ssl.SSLWantReadError:
            if len(names) > 1:
                break
        except ssl.SSLError:  # without a certificate, the handshake ends after the ClientHello
            break
        chunk = client.recv(4096)
        received += chunk
    return names[-1].lower(), received


def _read_request(client: socket.socket, received: bytes) -> tuple[h11.Request, h11.Connection]:
    """Return the head of a request that starts with ``received``, and the parser for the rest."""
    parser = h11.Connection(h11.SERVER, max_incomplete_event_size=_MAX_HTTP_HEAD_BYTES)
    if received:
        parser.receive_data(received)
    try:
        while (event := parser.next_event()) is h11.NEED_DATA:
            parser.receive_data(client.recv(4096))
    except h11.RemoteProtocolError as error:
        raise Refused("Only HTTP and TLS are forwarded to a named host.") from error
    if not isinstance(event, h11.Request):
        raise ConnectionError("The program has disconnected.")
    return event, parser


def _rewrite(request: h11.Request, path: str, destination: Destination) -> h11.Request:
    """Return the request to forward, with its ``Host`` set to the destination.

    Raises Refused if it has no absolute path, or has both Content-Length and Transfer-Encoding.
    The server might then read part of the body as a second request (request smuggling).
    """
    names = {name for name, _ in request.headers}
    if not path.startswith("/") or {b"content-length", b"transfer-encoding"} <= names:
        raise Refused("The request needs a path, and only one header for the length of its body.")
    authority = f"[{destination.host}]" if ":" in destination.host else destination.host
    if destination.port != 80:
        authority += f":{destination.port}"
    headers = [(b"Host", authority.encode()), (b"Connection", b"close")]
    headers += [pair for pair in request.headers if pair[0] not in _REPLACED_HEADERS]
    return h11.Request(method=request.method, target=path, headers=headers)


def _forward_request(
    client: socket.socket, upstream: socket.socket, parser: h11.Connection, request: h11.Request
) -> None:
    """Forward one request and its response. Whatever the program sends after that request is dropped."""
    writer = h11.Connection(h11.CLIENT)

    def encode_body(data: bytes) -> bytes:
        if data and parser.their_state is h11.SEND_BODY:
            parser.receive_data(data)
        parts = []
        while parser.their_state is h11.SEND_BODY:
            event = parser.next_event()
            if not isinstance(event, h11.Event):
                break
            parts.append(writer.send(event) or b"")
        return b"".join(parts)

    upstream.sendall(writer.send(request) + encode_body(b""))
    _relay(client, upstream, encode_body)


def _relay(
    client: socket.socket, upstream: socket.socket, filter_sent: Callable[[bytes], bytes] = bytes
) -> None:
    """Copy data in both directions until the remote host closes the connection or it times out.

    The program's bytes pass through ``filter_sent``.
    """
    peers = {client.fileno(): (client, upstream), upstream.fileno(): (upstream, client)}
    poll = select.poll()
    for fd, (source, _) in peers.items():
        source.settimeout(_IDLE_TIMEOUT_SECONDS)
        poll.register(fd, select.POLLIN)
    while upstream.fileno() in peers and (ready := poll.poll(1000 * _IDLE_TIMEOUT_SECONDS)):
        for fd, _ in ready:
            source, target = peers[fd]
            if data := source.recv(_CHUNK_BYTES):
                target.sendall(filter_sent(data) if source is client else data)
            else:
                poll.unregister(fd)
                del peers[fd]
                target.shutdown(socket.SHUT_WR)
