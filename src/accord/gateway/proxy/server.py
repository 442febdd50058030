"""Accepts the clients' connections, and forwards each request to the gateway.

The proxy terminates TLS, which the PyPI build of uWSGI cannot. Local clients may use plain HTTP on the same
port, so that no command needs the certificate. Remote plain HTTP requests are redirected to ``https``.
"""

from __future__ import annotations

import ctypes
import resource
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from http import HTTPStatus

import gevent
from gevent import socket, ssl
from gevent.event import Event
from gevent.lock import Semaphore
from gevent.pool import Pool
from gevent.server import StreamServer

from accord.config import GatewaySettings, Settings, is_loopback
from accord.gateway.client_info import ClientInfo
from accord.gateway.proxy.connections import (
    CONNECTION_OVERHEAD_BYTES,
    IDLE_TIMEOUT_SECONDS,
    SETUP_TIMEOUT_SECONDS,
    ClientConnection,
    KeepAlive,
    SlowClientBudget,
    is_readable,
)
from accord.gateway.proxy.messages import (
    ProxyRequest,
    ProxyResponse,
    has_body,
    make_response,
    parse_request,
    parse_response,
)
from accord.gateway.proxy.reader import MAX_HEAD_BYTES, READ_BYTES, FramingError, MessageReader
from accord.gateway.proxy.retries import RequestRetrier
from accord.gateway.proxy.upstream import HEALTH_PATH, RETRY_DELAY_SECONDS, open_upstream
from accord.system import logs
from accord.system.peers import is_from_owner
from accord.tls.credentials import GATEWAY_SOCKET_NAME, website_files

_CLOSE_TIMEOUT_SECONDS = 1.0
"""The time allowed for a client to read the last response and close its side of the connection."""
_MIN_SLOW_CLIENTS = 2048
"""Memory is budgeted for this many connections that wait for their client, or for half of the streams."""
_MAX_KEPT_CONNECTIONS = 4096
_LISTEN_BACKLOG = 4096
_OWN_DESCRIPTORS = 64
"""For the listeners, the event loop, the log and the certificate."""
_TCP_KEEPALIVE_SECONDS = 60
"""The idle time before the kernel probes a client. Probes find dead clients, and keep a NAT's entry alive."""
_CERTIFICATE_POLL_SECONDS = 30.0
_TLS_HANDSHAKE_BYTE = b"\x16"
_HANDSHAKE_SECONDS = 0.1
"""How long a listener waits for TCP handshakes that have begun. It covers a load balancer's round trip."""
_DRAIN_POLL_SECONDS = 0.05
_SO_ATTACH_FILTER = 26
_DROP_SYN_FILTER = (
    (0x30, 0, 0, 13),  # load the byte of the TCP header that has the flags
    (0x45, 0, 1, 0x02),  # unless SYN is set, skip one instruction
    (0x06, 0, 0, 0),  # drop the packet
    (0x06, 0, 0, 0xFFFFFFFF),  # accept the packet
)
"""A classic BPF program; see socket(7)."""
_CONTINUE_RESPONSE = b"HTTP/1.1 100 Continue\r\n\r\n"
_MALFORMED_RESPONSE = make_response(
    HTTPStatus.BAD_REQUEST,
    "The request is not valid HTTP. Percent-encode the URL, send a Host header, and send either "
    "Content-Length or Transfer-Encoding: chunked.\n",
)
_HEAD_TOO_LARGE_RESPONSE = make_response(
    HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE,
    f"The URL and headers exceed {MAX_HEAD_BYTES >> 10} KiB. Send the data in the body of a POST.\n",
)

_NO_GATEWAY_RESPONSE = make_response(
    HTTPStatus.SERVICE_UNAVAILABLE,
    "The gateway is overloaded or not running, so the request has not started. Send it again.\n",
).with_header("Retry-After", "2")

_log = logs.get_logger("gateway")


def count_slow_clients(settings: GatewaySettings, max_open_files: int) -> int:
    """Return how many connections may wait for their clients at once."""
    stream_count = settings.max_streams * settings.process_count
    return min(max(_MIN_SLOW_CLIENTS, stream_count // 2), max_open_files // 4)


class Proxy:
    """Terminates TLS, forwards requests to the gateway, and retries those to ``retried_paths``."""

    def __init__(self, settings: Settings, retried_paths: Sequence[bytes]) -> None:
        self._settings = settings.gateway
        path_prefixes = {b"", settings.gateway.path_prefix.encode()}
        self._health_targets = {prefix + HEALTH_PATH for prefix in path_prefixes}
        self._retried_targets = {
            prefix + path for prefix in path_prefixes for path in retried_paths
        }

        self._tls_files = website_files(settings) if settings.gateway.uses_https else ()
        self._tls_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls_context.minimum_version = ssl.TLSVersion.TLSv1_2
        self._loaded_mtimes: list[int] = []

        self._max_open_files = max_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        max_slow_clients = count_slow_clients(settings.gateway, max_files)
        self._slow_clients = SlowClientBudget(max_slow_clients * CONNECTION_OVERHEAD_BYTES)
        self._keep_alive = KeepAlive(min(_MAX_KEPT_CONNECTIONS, max_files // 8))
        self._retrier = RequestRetrier(settings.gateway, self._slow_clients, max_files // 4)
        # Each has a second connection, to the gateway. Further clients wait in the listener's backlog.
        self._handlers = Pool((max_files - _OWN_DESCRIPTORS) // 2)

        self._connect_lock = Semaphore()
        self._stop_requested = Event()

    def serve(self, hosts: Sequence[str]) -> None:
        """Serve until ``request_stop``, and return when the accepted requests have their responses.

        Raises OSError if the TLS certificate cannot be loaded.
        """
        self._reload_certificate()
        resource.setrlimit(resource.RLIMIT_NOFILE, (self._max_open_files,) * 2)
        servers = [self._listen(host) for host in hosts]
        while not self._stop_requested.wait(_CERTIFICATE_POLL_SECONDS):
            try:
                self._reload_certificate()
            except OSError as error:  # keep using the old certificate
                _log.error(
                    "The new certificate of the website cannot be used",
                    extra={"action": "certificate_failed", "error": str(error)},
                )
        gevent.sleep(self._settings.shutdown_delay)
        _close_listeners(servers)
        _log.info(
            "The listener is closed, and open requests are being finished",
            extra={"action": "draining", "connections": len(self._handlers)},
        )
        while not self._handlers.join(_DRAIN_POLL_SECONDS):
            self._keep_alive.close_idle()

    def request_stop(self) -> None:
        """Close each connection after its next response, and the listeners after ``shutdown_delay``."""
        self._keep_alive.is_stopping = True
        self._stop_requested.set()

    def _listen(self, host: str) -> StreamServer:
        address = host, self._settings.port
        server = StreamServer(
            address, self._handle_connection, spawn=self._handlers, backlog=_LISTEN_BACKLOG
        )
        server.start()
        # Accepted sockets inherit these options. Without the first, the second part of a response would
        # wait until the client has acknowledged the first.
        server.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        server.socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        server.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _TCP_KEEPALIVE_SECONDS)
        return server

    def _reload_certificate(self) -> None:
        mtimes = [path.stat().st_mtime_ns for path in self._tls_files]
        if mtimes != self._loaded_mtimes:
            self._tls_context.load_cert_chain(*self._tls_files)
            self._loaded_mtimes = mtimes

    def _handle_connection(self, sock: socket.socket, peer: tuple[str, int]) -> None:
        host = peer[0]
        info = ClientInfo(host, not self._settings.needs_tokens and is_from_owner(sock))

        # OSError: the client or the gateway disconnected, or the TLS handshake failed.
        with suppress(OSError), ExitStack() as stack:
            with self._slow_clients.wait_for_client(host, SETUP_TIMEOUT_SECONDS):
                if (negotiated := self._negotiate(sock, host)) is None:
                    return
                client = ClientConnection(stack.enter_context(negotiated), info, self._keep_alive)
                stack.callback(self._keep_alive.release, client)
                self._wait_for_request(client)
                request = _read_request(client)

            while request:
                self._serve_request(client, request)
                if not client.is_reusable or client.reader.has_discarded:
                    break
                with gevent.Timeout(IDLE_TIMEOUT_SECONDS, TimeoutError):
                    self._wait_for_request(client)
                with self._slow_clients.wait_for_client(host, SETUP_TIMEOUT_SECONDS):
                    request = _read_request(client)

            with self._slow_clients.wait_for_client(host, _CLOSE_TIMEOUT_SECONDS):
                _close_gracefully(client.socket)

    def _negotiate(self, sock: socket.socket, host: str) -> socket.socket | None:
        """Return the socket to read from, wrapped in TLS if needed, or None if the client was redirected."""
        if not self._settings.uses_https:
            return sock
        with self._keep_alive.idle(sock):
            first_byte = sock.recv(1, socket.MSG_PEEK)
        if first_byte == _TLS_HANDSHAKE_BYTE:
            return self._tls_context.wrap_socket(sock, server_side=True)
        if is_loopback(host) or host == sock.getsockname()[0]:
            return sock
        sock.sendall(_encode_last(_https_redirect(MessageReader(sock).read_head())))
        return None

    def _wait_for_request(self, client: ClientConnection) -> None:
        with self._keep_alive.idle(client.socket):
            client.reader.wait_for_data()

    def _serve_request(self, client: ClientConnection, request: ProxyRequest) -> None:
        client.has_unread_body = request.is_chunked or bool(request.content_length)
        if request.expects_continue:
            # uWSGI never answers this, so curl would wait for a second before each large upload.
            request = request.without_headers("Expect")
            with self._slow_clients.wait_for_client(client.host, SETUP_TIMEOUT_SECONDS):
                client.socket.sendall(_CONTINUE_RESPONSE)
        if request.target in self._health_targets:
            request = self._retrier.add_load_header(request)
        if not (self._is_retried(request) and self._retrier.try_serve(client, request)):
            self._forward(client, request)

    def _is_retried(self, request: ProxyRequest) -> bool:
        return (
            bool(self._settings.compat_apis)
            and request.method == b"POST"
            and request.target in self._retried_targets
            and (length := request.content_length) is not None
            and length <= self._settings.max_body_bytes
        )

    def _connect(self, upstream: socket.socket) -> bool:
        """Connect to the gateway, which may be busy or restarting. Return False after a timeout."""
        # While the gateway's backlog is full, gevent repeats the attempt without a pause. So one at a time.
        with suppress(gevent.Timeout), gevent.Timeout(SETUP_TIMEOUT_SECONDS), self._connect_lock:
            while upstream.connect_ex(GATEWAY_SOCKET_NAME):
                gevent.sleep(RETRY_DELAY_SECONDS)
            return True
        return False

    def _forward(self, client: ClientConnection, request: ProxyRequest) -> None:
        """Relay the request and the response at the same time. Raises OSError if the response is cut off."""
        with open_upstream(client.info) as upstream:
            if not self._connect(upstream):
                with self._slow_clients.wait_for_client(client.host, SETUP_TIMEOUT_SECONDS):
                    client.socket.sendall(client.start_response(request, _NO_GATEWAY_RESPONSE))
                return

            uploader = gevent.spawn(_relay_request, client, request, upstream)
            gateway = MessageReader(upstream)
            try:
                for part in _read_response(gateway, client, request):
                    # There is no timeout, because a client may stop reading for long, as when its
                    # output goes to a pager.
                    with self._slow_clients.wait_for_client(client.host, None, is_responding=True):
                        client.socket.sendall(part)

                if client.has_unread_body:
                    # The gateway discards the body for a while, so that a client that is still sending
                    # gets to read the response.
                    with suppress(OSError):
                        upstream.recv(1)
            finally:
                uploader.kill()


def _read_request(client: ClientConnection) -> ProxyRequest | None:
    """Return the next request without its body. If it is malformed, respond and return None."""
    try:
        request = parse_request(client.reader.read_head())
    except FramingError:
        client.socket.sendall(_encode_last(_HEAD_TOO_LARGE_RESPONSE))
        return None
    if request is None:
        client.socket.sendall(_encode_last(_MALFORMED_RESPONSE))
    return request


def _encode_last(response: ProxyResponse) -> bytes:
    return response.with_header("Connection", "close").encode()


def _relay_request(
    client: ClientConnection, request: ProxyRequest, upstream: socket.socket
) -> None:
    """Send the request to the gateway. Then pass on the client's disconnect, which may cancel a task."""
    reader = client.reader
    length = request.content_length or 0
    with suppress(OSError):  # either side disconnected, or a chunk is malformed
        if not request.is_chunked and length <= reader.buffered_bytes:
            # The gateway may respond to the head alone, and by then the body must count as read.
            message = request.encode() + b"".join(reader.read_exactly(length))
            client.has_unread_body = False
            upstream.sendall(message)
        else:
            upstream.sendall(request.encode())
            for part in (
                reader.read_chunked() if request.is_chunked else reader.read_exactly(length)
            ):
                upstream.sendall(part)
            client.has_unread_body = False
        reader.wait_for_disconnect()
    with suppress(OSError):
        upstream.shutdown(socket.SHUT_WR)


def _read_response(
    gateway: MessageReader, client: ClientConnection, request: ProxyRequest
) -> Iterator[bytes]:
    """Yield the response for the client in parts. Raises OSError if it is malformed or cut off.

    Bytes beyond its declared end are dropped, so that they cannot pass for the next response.
    """
    response = parse_response(gateway.read_head())
    if response is None:
        raise FramingError("The gateway's response is malformed.")
    length = response.content_length if has_body(request.method, response.status) else 0
    is_delimited = length is not None or response.is_chunked
    head = client.start_response(request, response, is_delimited=is_delimited)
    if length is not None and length <= gateway.buffered_bytes:
        yield head + b"".join(gateway.read_exactly(length))
        return
    yield head
    if length is not None:
        yield from gateway.read_exactly(length)
    elif response.is_chunked:
        yield from gateway.read_chunked()
    else:
        yield from gateway.read_until_closed()


def _close_gracefully(sock: socket.socket) -> None:
    """Wait for the client to close too. Closing with unread data would reset the connection, and the client
    might lose the response.
    """
    if isinstance(sock, ssl.SSLSocket):
        with suppress(ssl.SSLError):  # the client is still sending
            sock.unwrap()
    sock.shutdown(socket.SHUT_WR)
    while sock.recv(READ_BYTES):
        gevent.sleep(0)


def _https_redirect(head: bytes) -> ProxyResponse:
    r"""Return the response that redirects a plain HTTP request to the same URL with ``https``.

    >>> _https_redirect(b"GET /problems HTTP/1.1\r\nHost: lab:7000\r\n\r\n").header("Location")
    b'https://lab:7000/problems'
    """
    request = parse_request(head)
    host = request and request.header("Host")
    if not (request and host and host.isascii() and request.target.startswith(b"/")):
        return _MALFORMED_RESPONSE
    location = b"https://" + host + request.target
    return make_response(HTTPStatus.PERMANENT_REDIRECT).with_header("Location", location.decode())


def _close_listeners(servers: Sequence[StreamServer]) -> None:
    """Stop listening, so that every client is either refused or served.

    Closing a listener resets the connections that it has not accepted yet, and a load balancer cannot
    retry a POST that it has sent. So the kernel first ignores new connections while the others are accepted.
    An ignored client repeats its SYN after a second, and is then refused.
    """
    program = b"".join(struct.pack("HBBI", *instruction) for instruction in _DROP_SYN_FILTER)
    buffer = ctypes.create_string_buffer(program)
    option = struct.pack("HP", len(_DROP_SYN_FILTER), ctypes.addressof(buffer))
    for server in servers:
        with suppress(OSError):  # a kernel without socket filters, such as gVisor's
            server.socket.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, option)
    gevent.sleep(_HANDSHAKE_SECONDS)
    for server in servers:
        while is_readable(server.socket):
            gevent.sleep(_DRAIN_POLL_SECONDS)
        server.close()
