"""A transparent proxy through which sandboxed programs reach the hosts that they are allowed to.

All TCP connections of a sandbox arrive at one listening socket, whatever their address. The proxy runs in
the executor: it accepts them, and opens its own connections to the remote hosts. ``sandbox.router`` adds the
resolver through which a connection gets a host name.

A connection must be allowed by two sets of rules: ``host_rules``, which is the administrator's
setting ``sandbox.allowed_hosts``, and ``own_rules``, which further restricts one sandbox. No rule
allows a port of Accord itself on this machine.

Many sites can share one IP address, so a program could connect to an allowed name and then ask that
server for a forbidden site. Unless the address itself is allowed, a connection must therefore carry either
TLS whose server name (SNI) is the allowed name, or a single HTTP request. The proxy always overwrites the
``Host`` header of the HTTP requests that it parses.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import select
import socket
import ssl
import struct
import termios
import threading
from collections.abc import Callable, Iterator
from functools import partial

import h11
import msgspec

from accord.core.model.errors import Unavailable
from accord.core.model.network import HostRules, NetworkRules, is_network
from accord.sandbox.cpu_throttle import CpuThrottle
from accord.system import logs
from accord.system.clock import SystemClock
from accord.system.own_ports import is_own_port
from accord.system.tunnel import reset_on_close

_MAX_CONNECTIONS = 64
_SANDBOX_BYTES_PER_CONNECTION = 4 << 20
"""A connection takes up to a quarter of this, in buffers and for its thread."""
_SANDBOX_BUFFER_BYTES = 32 << 10
_UPSTREAM_BUFFER_BYTES = 128 << 10
"""Linux doubles these two sizes. Without them, it grows each buffer to many megabytes."""
_SHORTAGE_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
_ACCEPT_RETRY_SECONDS = 0.1
SETUP_TIMEOUT_SECONDS = 30.0
_CLOSE_CHECK_SECONDS = 0.1
_IDLE_TIMEOUT_SECONDS = 600.0
_CHUNK_BYTES = 64 << 10
_HEAD_CHUNK_BYTES = 4 << 10
_MAX_HTTP_HEAD_BYTES = 8 << 10
_MAX_CLIENT_HELLO_BYTES = 32 << 10
_TLS_HANDSHAKE_BYTE = b"\x16"
_TLS_UNRECOGNIZED_NAME_ALERT = b"\x15\x03\x03\x00\x02\x02\x70"
_TCP_STATE_CLOSE = b"\x07"
_REPLACED_HEADERS = (b"host", b"connection", b"proxy-connection", b"proxy-authorization")

_log = logs.get_logger("sandbox.egress")


class Refused(Exception):
    """A connection is not made, or a name is not resolved. The message is for the sandbox's owner.

    Args:
        host: ``HOST`` or ``HOST:PORT`` if ``sandbox.allowed_hosts`` is the reason, and otherwise empty.
        is_requested: True if the sandbox's owner has switched its network off.
        is_timeout: True if the host is allowed, but has not responded.
    """

    def __init__(
        self, message: str, *, host: str = "", is_requested: bool = False, is_timeout: bool = False
    ) -> None:
        super().__init__(message)
        self.host = host
        self.is_requested = is_requested
        self.is_timeout = is_timeout


class Destination(msgspec.Struct, frozen=True):
    """A host as a program has named it, and the address to which that has resolved."""

    host: str
    port: int
    address: str


class RelayLimits(msgspec.Struct, frozen=True):
    """Bounds the work of a proxy, which is outside the sandbox's cgroup."""

    throttle: CpuThrottle
    max_connections: int = _MAX_CONNECTIONS
    """Further connections wait."""
    reserve_connection: Callable[[], contextlib.AbstractContextManager[None]] = (
        contextlib.nullcontext
    )
    """Its result is entered for each connection. If that raises Unavailable, the connection is refused."""


def count_connections(memory_bytes: int) -> int:
    """Return ``max_connections`` for a sandbox with this memory limit.

    Many small sandboxes then cannot make their proxies take more memory than a few large ones.

    >>> count_connections(16 << 20), count_connections(1 << 30)
    (4, 64)
    """
    return min(_MAX_CONNECTIONS, memory_bytes // _SANDBOX_BYTES_PER_CONNECTION)


class EgressProxy:
    """The proxy of one sandbox. It serves in background threads until ``close`` is called.

    Args:
        listener_fd: The listening socket. The proxy takes ownership of it.
        on_refusal: Receives each refusal before the program notices it, from any thread.
    """

    def __init__(
        self,
        listener_fd: int,
        host_rules: HostRules,
        own_rules: NetworkRules,
        limits: RelayLimits,
        on_refusal: Callable[[Refused], None],
    ) -> None:
        self._limits = limits
        self._on_refusal = on_refusal
        self._listener = socket.socket(fileno=listener_fd)
        _limit_buffers(self._listener, _SANDBOX_BUFFER_BYTES)  # its connections inherit them
        self._listener.listen(2 * limits.max_connections)  # waiting connections have buffers too
        self._host_rules = host_rules
        self.own_rules = own_rules
        self._lock = threading.Lock()
        self._connections: dict[tuple[socket.socket, socket.socket], Destination] = {}
        """The destination of each open connection, keyed by (program's socket, remote host's socket)."""
        self._free_connections = threading.Semaphore(limits.max_connections)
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
                self._start_serving(self._next_client())
                self._pause()

    def _start_serving(self, client: socket.socket) -> None:
        """Serve a connection in a new thread. It waits while this process can start none."""
        while not self._closed.is_set():
            try:
                threading.Thread(
                    target=self._serve, args=(client,), name="egress", daemon=True
                ).start()
            except RuntimeError:
                SystemClock().wait_event(self._closed, _ACCEPT_RETRY_SECONDS)
            else:
                return
        client.close()

    def _pause(self) -> None:
        self._limits.throttle.pause(self._closed)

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
            with _closing(client):
                self._serve_client(client)
        finally:
            self._pause()
            self._free_connections.release()

    def _serve_client(self, client: socket.socket) -> None:
        client.settimeout(SETUP_TIMEOUT_SECONDS)
        try:
            with self._reserve_connection(client):
                # Either side may disconnect, and the program may send a malformed body.
                with contextlib.suppress(OSError, h11.ProtocolError):
                    self._forward(client)
                self._wait_until_received(client)
        except (Refused, Unavailable) as error:
            self._on_refusal(error if isinstance(error, Refused) else Refused(error.message))
            reset_on_close(client)  # the program would take any response for the host's own

    def _reserve_connection(
        self, _client: socket.socket
    ) -> contextlib.AbstractContextManager[object]:
        return self._limits.reserve_connection()

    def _find_upstream(self, client: socket.socket) -> tuple[socket.socket, Destination]:
        """Return a connection to the host that a program means. Raises Refused."""
        return self._connect(*client.getsockname())

    def _forward(self, client: socket.socket) -> None:
        upstream, destination = self._find_upstream(client)
        # A connection to an allowed IP address is not inspected, so it can reach any site at that
        # address. It is recorded under the address, so that it is closed if the rules later allow
        # only the name.
        by_address = msgspec.structs.replace(destination, host=destination.address)
        is_inspected = not self._allows(by_address)
        tracked = destination if is_inspected else by_address
        with _closing(upstream), self._track(client, upstream, tracked):
            receive = partial(self._receive_head, client)
            filter_sent = (
                _forward_head(client, receive, upstream, destination) if is_inspected else bytes
            )
            _relay(client, upstream, filter_sent, self._pause)

    def _wait_until_received(self, client: socket.socket) -> None:
        """Wait for the program to take the last bytes. Until then, they count as a connection."""
        for _ in range(round(_IDLE_TIMEOUT_SECONDS / _CLOSE_CHECK_SECONDS)):
            if self._closed.is_set() or not _has_queued_bytes(client):
                return
            self._pause()
            SystemClock().wait_event(self._closed, _CLOSE_CHECK_SECONDS)

    def _receive_head(self, client: socket.socket) -> bytes:
        self._pause()  # a head that arrives byte by byte takes much CPU time to parse
        return client.recv(_HEAD_CHUNK_BYTES)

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
        forbidden_host = host[:200]
        is_timeout = False
        for address in self._resolve(host, port):
            if self._host_rules.allows(host, port, address):
                forbidden_host = ""
                try:
                    upstream = self._open_upstream(address, port)
                except OSError as error:
                    reason = error.strerror or "it does not respond"
                    is_timeout = isinstance(error, TimeoutError)
                else:
                    return upstream, Destination(host, port, address)
        _log.info("A connection was refused", extra={"action": "egress_refused", "reason": reason})
        raise Refused(
            f"{host[:200]} cannot be reached: {reason}.", host=forbidden_host, is_timeout=is_timeout
        )

    def _open_upstream(self, address: str, port: int) -> socket.socket:
        """Connect to an address. Raises OSError.

        It gives up when the proxy is closed. Otherwise short tasks could pile up threads and descriptors.
        """
        # The server would see the executor's account, and take the program for its owner.
        if is_own_port(address, port):
            raise PermissionError(errno.EACCES, f"port {port} belongs to Accord itself")

        with contextlib.ExitStack() as on_failure:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            upstream = on_failure.enter_context(socket.socket(family))
            _limit_buffers(upstream, _UPSTREAM_BUFFER_BYTES)
            upstream.setblocking(False)
            poll = select.poll()
            poll.register(upstream, select.POLLOUT)

            self._raise_if_closed()
            with contextlib.suppress(BlockingIOError):
                upstream.connect((address, port))
            for _ in range(round(SETUP_TIMEOUT_SECONDS / _CLOSE_CHECK_SECONDS)):
                if poll.poll(1000 * _CLOSE_CHECK_SECONDS):
                    break
                self._raise_if_closed()
            else:
                raise TimeoutError
            if code := upstream.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code))

            upstream.settimeout(SETUP_TIMEOUT_SECONDS)
            on_failure.pop_all()
        return upstream

    def _raise_if_closed(self) -> None:
        if self._closed.is_set():
            raise OSError(errno.ECANCELED, os.strerror(errno.ECANCELED))

    def _check_name(self, host: str, port: int | None) -> None:
        """Raise Refused unless the host may be looked up, for this port or, with None, for any."""
        # A name from a wildcard can carry data to a DNS server, wherever its address turns out to be.
        is_fixed = is_network(host) or self._host_rules.lists_name(host)
        if not self.own_rules.allows_name(host, is_fixed=is_fixed):
            raise Refused(
                f"The sandbox's own rules deny {host[:200]}.", is_requested=not self.own_rules.allow
            )
        if not self._host_rules.allows_name(host, port):
            subject = host[:200] if port is None else f"{host[:200]}:{port}"
            raise Refused(
                f"{subject} is not allowed. An administrator can add it to sandbox.allowed_hosts.",
                host=subject,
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
        raise Refused(f"The sandbox's own rules deny {host[:200]}.")


def shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):  # the socket is not connected any more
        connection.shutdown(socket.SHUT_RDWR)


def _limit_buffers(connection: socket.socket, size_bytes: int) -> None:
    for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
        connection.setsockopt(socket.SOL_SOCKET, option, size_bytes)


def _has_queued_bytes(connection: socket.socket) -> bool:
    """Return whether a connection is alive, and its peer has yet to acknowledge data (SIOCOUTQ in tcp(7))."""
    if connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == _TCP_STATE_CLOSE:
        return False
    queued_bytes: int = struct.unpack("i", fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)))[0]
    return queued_bytes > 1  # a FIN counts as one


@contextlib.contextmanager
def _closing(connection: socket.socket) -> Iterator[None]:
    """Close a connection, and reset it if data is left. The kernel would keep that for minutes."""
    with connection:
        try:
            yield
        finally:
            if _has_queued_bytes(connection):
                reset_on_close(connection)


def _forward_head(
    client: socket.socket,
    receive: Callable[[], bytes],
    upstream: socket.socket,
    destination: Destination,
) -> Callable[[bytes], bytes]:
    """Forward the start of a connection, which must ask the server only for ``destination.host``.

    ``receive`` reads from ``client``. Return the filter for the program's further bytes.
    """
    received = receive()
    if not received.startswith(_TLS_HANDSHAKE_BYTE):
        request, parser = _read_request(receive, received)
        return _forward_request(upstream, parser, _rewrite(request, destination))
    server_name, received = _read_server_name(receive, received)
    if server_name != destination.host:
        client.sendall(_TLS_UNRECOGNIZED_NAME_ALERT)
        raise Refused(
            f"A TLS connection to {destination.host[:200]} has asked for another server name."
        )
    upstream.sendall(received)
    return bytes


def _read_server_name(receive: Callable[[], bytes], received: bytes) -> tuple[str, bytes]:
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
        chunk = receive()
        received += chunk
    return names[-1].lower(), received


def _read_request(
    receive: Callable[[], bytes], received: bytes
) -> tuple[h11.Request, h11.Connection]:
    """Return the head of a request that starts with ``received``, and the parser for the rest."""
    parser = h11.Connection(h11.SERVER, max_incomplete_event_size=_MAX_HTTP_HEAD_BYTES)
    if received:
        parser.receive_data(received)
    try:
        while (event := parser.next_event()) is h11.NEED_DATA:
            parser.receive_data(receive())
    except h11.RemoteProtocolError as error:
        raise Refused("Only HTTP and TLS are forwarded to a named host.") from error
    if not isinstance(event, h11.Request):
        raise ConnectionError("The program has disconnected.")
    return event, parser


def _rewrite(request: h11.Request, destination: Destination) -> h11.Request:
    """Return the request to forward, with its ``Host`` set to the destination.

    Raises Refused if it has no absolute path, or has both Content-Length and Transfer-Encoding.
    The server might then read part of the body as a second request (request smuggling).
    """
    names = {name for name, _ in request.headers}
    if not request.target.startswith(b"/") or {b"content-length", b"transfer-encoding"} <= names:
        raise Refused("The request needs a path, and only one header for the length of its body.")
    authority = f"[{destination.host}]" if ":" in destination.host else destination.host
    if destination.port != 80:
        authority += f":{destination.port}"
    headers = [(b"Host", authority.encode()), (b"Connection", b"close")]
    headers += [pair for pair in request.headers if pair[0] not in _REPLACED_HEADERS]
    return h11.Request(method=request.method, target=request.target, headers=headers)


def _forward_request(
    upstream: socket.socket, parser: h11.Connection, request: h11.Request
) -> Callable[[bytes], bytes]:
    """Forward a request's head. Return a filter that passes its body, and drops whatever follows."""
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
    return encode_body


def _relay(
    client: socket.socket,
    upstream: socket.socket,
    filter_sent: Callable[[bytes], bytes],
    pause: Callable[[], None],
) -> None:
    """Copy data in both directions until the remote host closes the connection or it times out.

    The program's bytes pass through ``filter_sent``. ``pause`` is called between chunks.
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
        pause()
