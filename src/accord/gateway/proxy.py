"""The reverse proxy that listens on the gateway's address when HTTPS or an emulated API, such as
SandboxFusion's, is enabled.

It terminates TLS, which the PyPI build of uWSGI cannot. Local clients may use plain HTTP on the same port,
so that no command needs the certificate. Remote plain HTTP requests are redirected to ``https``.

The proxy also outlives gateway restarts. Some clients, such as training jobs, count any failed
request as a wrong program, so it buffers their requests (``retried_paths``) and retries them until
there is a result. It does so only for a client that the gateway has authenticated and that is still
connected, and it shares its capacity between users.

Each such request gets an idempotency key, so that its retries join one task. A new request gets a new key
and runs again. If the client leaves, the proxy disconnects from the gateway, which cancels the task.

Clients also time out if they receive nothing for a while. If a result is late, the proxy therefore
starts a 200 response, and sends spaces until it can send the JSON. JSON parsers skip leading
spaces, whereas some clients fail on the alternative, "100 Continue".

To learn who sent a request before buffering it, the proxy sends the gateway a health check with the same
headers, whose response names the user.
"""

from __future__ import annotations

import fcntl
import hashlib
import itertools
import os
import re
import resource
import termios
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from http import HTTPStatus
from weakref import WeakValueDictionary

import gevent
import gevent.socket
from cachetools import LRUCache
from gevent import socket, ssl
from gevent.lock import BoundedSemaphore
from gevent.pool import Pool
from gevent.server import StreamServer
from msgspec.structs import replace

from accord.config import Settings, is_loopback
from accord.gateway.fair_slots import FairSlots
from accord.gateway.proxy_messages import (
    END_OF_HEAD,
    LAST_CHUNK,
    ProxyRequest,
    ProxyResponse,
    encode_chunk,
    parse_request,
    parse_response,
)
from accord.system import logs
from accord.system.clock import SystemIds
from accord.tls.credentials import (
    GATEWAY_SOCKET_NAME,
    PROXY_KEY_PREFIX,
    PROXY_LOAD_HEADER,
    PROXY_PEER_PREFIX,
    PROXY_USER_HEADER,
    website_files,
)

_SETUP_TIMEOUT_SECONDS = 15.0
"""The time allowed for a client to finish the TLS handshake and send its request; also for a
gateway to start.
"""
_TLS_SHUTDOWN_TIMEOUT_SECONDS = 1.0
_CHUNK_BYTES = 64 << 10
_CONNECTION_OVERHEAD_BYTES = 256 << 10
"""The memory that each connection is charged in addition to its request or response."""
_SLOW_CLIENT_BUDGET_BYTES = 512 << 20
"""The memory budget that is shared by all connections that are waiting for their client."""
_CERTIFICATE_POLL_SECONDS = 30.0
_RETRY_DELAY_SECONDS = 0.2
"""The delay between attempts to connect to the gateway, or to repeat a request."""
_MAX_RETRY_DELAY_SECONDS = 2.0
_TLS_HANDSHAKE_BYTE = b"\x16"
_MIN_UPLOAD_BYTES_PER_SECOND = 256 << 10

_MAX_TOTAL_BUFFERED_BYTES = 1 << 30
"""The most bytes of requests that the proxy buffers. Further requests are passed on unread to the
gateway, and are not retried.
"""
_GUARANTEED_BUFFERED_BYTES = 16 << 20
_GUARANTEED_REQUESTS = 16
"""The buffer space and the number of requests that each user gets even if others have taken the
whole capacity.
"""
_HEALTH_PATH = b"/api/v1/health"
_IDENTIFY_TIMEOUT_SECONDS = 1.0
"""The time allowed for the gateway to authenticate a request before its body is read. It takes
longer only in an outage. It adds to ``max_silence``, so it must be less than the clients' margin.
"""
_MAX_DROPPED_PROBES = 3
"""How many authentication probes may fail before the request's headers are blamed. The gateway
sends no response if it is killed, or if the headers are malformed. A 500 counts too.
"""
_BAD_REQUEST_RESPONSE = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
)
_MAX_RESPONSE_BYTES = _SLOW_CLIENT_BUDGET_BYTES // 2
_MAX_ANONYMOUS_RESPONSE_BYTES = 256 << 10
"""The maximum size of a response to a request that has no authenticated user. Such a response may come
from untrusted code.
"""
_TOO_LARGE_MESSAGE = (
    b"The response is too large for this path. Ask for less output, or use another path."
)
_TOO_LARGE_RESPONSE = b"HTTP/1.1 422 Unprocessable Content\r\nContent-Length: %d\r\n\r\n%s" % (
    len(_TOO_LARGE_MESSAGE),
    _TOO_LARGE_MESSAGE,
)
_SEND_TIMEOUT_SECONDS = 60.0
"""The time allowed for a client to read its response."""

_RUN_TIMEOUT_PATTERN = re.compile(rb'"run_timeout"\s*:\s*(\d+(?:\.\d+)?)')
_MIN_SILENCE_SECONDS = 1.0
"""The time that the gateway always gets to refuse a request, so that the refusal keeps its status."""
_MAX_SILENCE_SECONDS = 5.0
"""Half of the default ``run_timeout``. Some clients do not send the timeout that they apply."""
_RETRYABLE_STATUSES = frozenset({429, 500, 502, 503, 504, 507})
"""The HTTP statuses that are retried. They describe the state of the server, never the outcome of
the program.
"""
_MAX_TRACKED_REQUESTS = 100_000
_MAX_UNREAD_REQUESTS_PER_PROCESS = 10
"""The most buffered requests that were sent to the gateway and that it has not read yet. The rest of a
burst waits in the proxy, so that other users' requests and page loads do not queue behind it.
"""
_UNREAD_CHECK_SECONDS = 0.005

_log = logs.get_logger("gateway")
_ids = SystemIds()
_connection_numbers = itertools.count()


def max_silence(body: bytes | bytearray) -> float:
    """Return the seconds for which the sender of a run request may be left without a byte.

    Clients derive their read timeout from ``run_timeout``. The strictest, SkyRL, adds two seconds.

    >>> max_silence(b'{"code": "1", "compile_timeout": 60, "run_timeout": 3}')
    1.5
    >>> max_silence(b'{"run_timeout": 0.1}'), max_silence(b'{"run_timeout": 600}'), max_silence(b"{}")
    (1.0, 5.0, 5.0)
    """
    match = _RUN_TIMEOUT_PATTERN.search(body)
    seconds = float(match[1]) / 2 if match else _MAX_SILENCE_SECONDS
    return min(max(seconds, _MIN_SILENCE_SECONDS), _MAX_SILENCE_SECONDS)


class SlowClientBudget:
    """A memory budget for connections that are waiting for their client.

    When they exceed ``budget_bytes``, the host that uses the most loses its oldest connection. A client
    therefore cannot lock others out by sending nothing or reading nothing.
    """

    def __init__(self, budget_bytes: int) -> None:
        self._free_bytes = budget_bytes
        self._bytes_by_host: Counter[str] = Counter()
        self._greenlets_by_host: dict[str, dict[gevent.Greenlet, int]] = {}

    @contextmanager
    def wait_for_client(self, host: str, timeout: float | None, size: int = 0) -> Iterator[None]:
        """Charge ``size`` bytes to ``host`` during the block. Raises TimeoutError after ``timeout``
        seconds.
        """
        current = gevent.getcurrent()
        self._greenlets_by_host.setdefault(host, {})[current] = size = (
            size + _CONNECTION_OVERHEAD_BYTES
        )
        self._bytes_by_host[host] += size
        self._free_bytes -= size
        while self._free_bytes < 0:
            [(heaviest_host, _)] = self._bytes_by_host.most_common(1)
            oldest = next(iter(self._greenlets_by_host[heaviest_host]))
            self._release(heaviest_host, oldest)
            oldest.kill(block=False)
        try:
            # Do not raise TimeoutError inside the block: that is an OSError, which code in the block
            # may mistake for a failed socket.
            with gevent.Timeout(timeout, False):
                yield
                return
            raise TimeoutError
        finally:
            self._release(host, current)

    def _release(self, host: str, greenlet: gevent.Greenlet) -> None:
        if size := self._greenlets_by_host.get(host, {}).pop(greenlet, 0):
            self._free_bytes += size
            self._bytes_by_host[host] -= size
            if not self._bytes_by_host[host]:
                del self._bytes_by_host[host], self._greenlets_by_host[host]


class Proxy:
    """Terminates TLS, forwards connections to the gateway, and retries requests to ``retried_paths``."""

    def __init__(self, settings: Settings, retried_paths: Sequence[bytes]) -> None:
        self._settings = settings.gateway
        path_prefixes = {b"", settings.gateway.path_prefix.encode()}
        self._health_targets = {prefix + _HEALTH_PATH for prefix in path_prefixes}
        self._retried_targets = {
            prefix + path for prefix in path_prefixes for path in retried_paths
        }
        self._tls_files = website_files(settings) if settings.gateway.uses_https else ()
        self._tls_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls_context.minimum_version = ssl.TLSVersion.TLSv1_2
        self._loaded_mtimes: list[int] = []
        self._in_flight = FairSlots(settings.gateway.max_held_requests, _GUARANTEED_REQUESTS)
        self._unread = FairSlots(
            _MAX_UNREAD_REQUESTS_PER_PROCESS * settings.gateway.process_count, 1
        )
        self._max_open_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        self._slow_clients = SlowClientBudget(
            min(_SLOW_CLIENT_BUDGET_BYTES, self._max_open_files // 4 * _CONNECTION_OVERHEAD_BYTES)
        )
        self._buffered_bytes: Counter[str] = Counter()
        self._buffered_requests: Counter[str] = Counter()
        self._users: LRUCache[bytes, str] = LRUCache(_MAX_TRACKED_REQUESTS)
        """The authenticated user, by the SHA-256 of a request's headers."""
        self._probe_locks: WeakValueDictionary[bytes, BoundedSemaphore] = WeakValueDictionary()

    def serve(self, hosts: Sequence[str]) -> None:
        """Serve forever. Raises OSError if the TLS certificate cannot be loaded."""
        self._reload_certificate()
        resource.setrlimit(resource.RLIMIT_NOFILE, (self._max_open_files,) * 2)
        pool = Pool(self._max_open_files // 2)  # each has a second connection, to the gateway
        for host in hosts:
            address = host, self._settings.port
            StreamServer(address, self._handle_connection, spawn=pool, backlog=1024).start()
        while True:
            gevent.sleep(_CERTIFICATE_POLL_SECONDS)
            try:
                self._reload_certificate()
            except OSError as error:  # keep using the old certificate
                _log.error(
                    "The new certificate of the website cannot be used",
                    extra={"action": "certificate_failed", "error": str(error)},
                )

    def _reload_certificate(self) -> None:
        mtimes = [path.stat().st_mtime_ns for path in self._tls_files]
        if mtimes != self._loaded_mtimes:
            self._tls_context.load_cert_chain(*self._tls_files)
            self._loaded_mtimes = mtimes

    def _handle_connection(self, client: socket.socket, peer: tuple[str, int]) -> None:
        host = peer[0]
        # OSError: the client disconnected, or the TLS handshake failed.
        with suppress(OSError), ExitStack() as stack:
            with self._slow_clients.wait_for_client(host, _SETUP_TIMEOUT_SECONDS):
                if (connection := self._negotiate(client, host)) is None:
                    return
                received = _read_headers(stack.enter_context(connection))
            if (request := parse_request(received)) is None:  # the gateway may be more lenient
                self._forward(connection, host, received)
            elif request.target in self._health_targets:
                self._forward(connection, host, self._add_load_header(request).encode())
            elif self._is_retried(request):
                self._serve_with_retries(connection, host, request)
            else:
                self._forward(connection, host, received)
            if isinstance(connection, ssl.SSLSocket):
                with self._slow_clients.wait_for_client(host, _TLS_SHUTDOWN_TIMEOUT_SECONDS):
                    connection.unwrap()

    def _is_retried(self, request: ProxyRequest) -> bool:
        length = request.header("Content-Length")
        return (
            bool(self._settings.compat_apis)
            and request.method == b"POST"
            and request.target in self._retried_targets
            and request.header("Transfer-Encoding") is None
            and length is not None
            and int(length) <= self._settings.max_body_bytes
        )

    def _forward(self, client: socket.socket, host: str, received: bytes) -> None:
        """Send ``received`` to the gateway, then relay in both directions until the gateway closes."""
        with _open_upstream(host) as upstream:
            with self._slow_clients.wait_for_client(host, _SETUP_TIMEOUT_SECONDS):
                _connect_to_gateway(upstream)
            upstream.sendall(received)
            uploader = gevent.spawn(_relay_request, client, upstream)
            try:
                while chunk := upstream.recv(_CHUNK_BYTES):
                    # There is no timeout, because a client may stop reading for long, as when its
                    # output goes to a pager.
                    with self._slow_clients.wait_for_client(host, None):
                        client.sendall(chunk)
            finally:
                uploader.kill()

    def _negotiate(self, client: socket.socket, host: str) -> socket.socket | None:
        """Return the socket to read from, wrapped in TLS if needed, or None if the client was redirected."""
        if not self._settings.uses_https:
            return client
        if client.recv(1, socket.MSG_PEEK) == _TLS_HANDSHAKE_BYTE:
            return self._tls_context.wrap_socket(client, server_side=True)
        if is_loopback(host) or host == client.getsockname()[0]:
            return client
        client.sendall(_https_redirect(_read_headers(client)))
        return None

    def _serve_with_retries(self, client: socket.socket, host: str, request: ProxyRequest) -> None:
        """Buffer a request, and respond once there is a result. If it cannot be buffered, forward it."""
        length = int(request.header("Content-Length") or 0)
        size = len(replace(request, body=b"").encode()) + length
        user = None
        with (
            suppress(TimeoutError),
            self._slow_clients.wait_for_client(host, _IDENTIFY_TIMEOUT_SECONDS),
        ):
            user = self._identify(request, host)
        if user == "" or (user and not self._has_buffer_space(user, size)):
            self._forward(client, host, request.encode())
            return
        with self._charge_buffer(user, size):
            body = bytearray(request.body)  # appending does not copy
            seconds = _SETUP_TIMEOUT_SECONDS + size / _MIN_UPLOAD_BYTES_PER_SECOND
            with self._slow_clients.wait_for_client(host, seconds, 0 if user else size):
                while len(body) < length:
                    body += _receive(client)
            request = replace(request, body=body)
            response = self.fetch_response(request, max_silence(body), client, host)
        with self._slow_clients.wait_for_client(host, _SEND_TIMEOUT_SECONDS, len(response)):
            client.sendall(response)

    def _has_buffer_space(self, user: str, size: int) -> bool:
        has_bytes = (
            self._buffered_bytes.total() + size <= _MAX_TOTAL_BUFFERED_BYTES
            or self._buffered_bytes[user] + size <= _GUARANTEED_BUFFERED_BYTES
        )
        return has_bytes and (
            self._buffered_requests.total() < self._max_open_files // 4
            or self._buffered_requests[user] < _GUARANTEED_REQUESTS
        )

    @contextmanager
    def _charge_buffer(self, user: str | None, size: int) -> Iterator[None]:
        """Charge a request to its user. An unknown caller is charged to the slow-client budget instead."""
        charged_bytes = Counter({user: size + _CHUNK_BYTES} if user else {})
        charged_requests = Counter(charged_bytes.keys())
        self._buffered_bytes += charged_bytes
        self._buffered_requests += charged_requests
        try:
            yield
        finally:
            self._buffered_bytes -= charged_bytes
            self._buffered_requests -= charged_requests

    def _add_load_header(self, request: ProxyRequest) -> ProxyRequest:
        """Tell the gateway's health check how many requests are running and pending, and the capacity."""
        slots = self._in_flight
        load = f"{slots.taken_count} {slots.waiting_count} {slots.capacity}"
        return request.with_header(PROXY_LOAD_HEADER, load)

    def _identify(self, request: ProxyRequest, host: str) -> str:
        """Return the user of a request, or "" if the gateway rejects its headers.

        Blocks while the gateway cannot tell. The result is remembered without a time limit: it grants
        nothing, because the gateway authenticates every request again.
        """
        probe = _probe_for(request)
        digest = _digest(probe)
        lock = self._probe_locks.setdefault(digest, BoundedSemaphore())
        with lock:  # a burst from one client needs one probe
            user = self._users.get(digest) or _probe_user(self._add_load_header(probe), host)
            if user:
                self._users[digest] = user
        return user

    def fetch_response(
        self, request: ProxyRequest, silence: float, client: socket.socket, host: str
    ) -> bytes:
        """Wait for the gateway's response, however long it takes, and return what is left to send.

        The client gets a space every ``silence`` seconds. Raises ConnectionError as soon as it
        disconnects.
        """
        key = PROXY_KEY_PREFIX + _ids.random_string()
        # HTTP/1.0 has no chunks. nginx uses that version by default.
        is_chunked = request.version == b"1.1"
        retrier = gevent.spawn(self._retry_until_result, request, key, host)
        watcher = gevent.spawn(_wait_for_disconnect, client)
        try:
            is_late = not gevent.wait([retrier, watcher], silence, 1)
            if is_late:
                client.sendall(self._start_late_response(request, is_chunked=is_chunked))
                while not gevent.wait([retrier, watcher], silence, 1):
                    client.sendall(encode_chunk(b" ") if is_chunked else b" ")
            # Either the client disconnected, or the slow-client budget ended the retries.
            if not isinstance(retrier.value, bytes):
                raise ConnectionError("The client has disconnected.")  # as sendall would
            if is_late:
                return _finish_late_response(retrier.value, is_chunked=is_chunked)
            return retrier.value
        finally:
            gevent.killall([retrier, watcher])

    def _start_late_response(self, request: ProxyRequest, *, is_chunked: bool) -> bytes:
        # Without X-Accel-Buffering, nginx would keep the spaces until it has a buffer full of them.
        head = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nX-Accel-Buffering: no"
        if is_chunked:
            head += b"\r\nTransfer-Encoding: chunked"
        origin = request.header("Origin")
        if origin and origin.decode("latin-1") in self._settings.origins:
            head += b"\r\nAccess-Control-Allow-Origin: " + origin
        return head + b"\r\nConnection: close" + END_OF_HEAD

    def _retry_until_result(self, request: ProxyRequest, key: str, host: str) -> bytes:
        probe_digest = _digest(_probe_for(request))
        user = self._users.get(probe_digest)
        if user is None:  # the request arrived during an outage
            with self._slow_clients.wait_for_client(host, None, len(request.body)):
                user = self._identify(request, host)
        if not user:
            return _exchange(request, host) or _BAD_REQUEST_RESPONSE
        if request.header("Idempotency-Key") is None:
            request = request.with_header("Idempotency-Key", key)
        self._in_flight.acquire(user)
        try:
            delays = _retry_delays()
            while (
                result := _parse_result(received := self._send_in_turn(request, host, user))
            ) is None:
                gevent.sleep(next(delays))
        finally:
            self._in_flight.release(user)
        if result.status == HTTPStatus.UNAUTHORIZED:  # the token was revoked
            self._users.pop(probe_digest, None)
        return received

    def _send_in_turn(self, request: ProxyRequest, host: str, user: str) -> bytes:
        """Return the gateway's response, or as much of it as has arrived before the connection failed."""
        with suppress(OSError), _open_upstream(host) as upstream:
            self._unread.acquire(user)
            try:
                upstream.connect(GATEWAY_SOCKET_NAME)
                upstream.sendall(request.encode())
                _wait_until_read(upstream)
            finally:
                self._unread.release(user)
            return _read_until_closed(upstream, _MAX_RESPONSE_BYTES)
        return b""


def _retry_delays() -> Iterator[float]:
    """Yield growing delays in seconds: the request itself may be what makes the gateway fail."""
    delay = _RETRY_DELAY_SECONDS
    while True:
        yield delay
        delay = min(1.2 * delay, _MAX_RETRY_DELAY_SECONDS)


def _digest(request: ProxyRequest) -> bytes:
    return hashlib.sha256(request.encode()).digest()


def _finish_late_response(received: bytes, *, is_chunked: bool) -> bytes:
    """Return the rest of a response that was started with status 200.

    If the gateway has refused the request after all, the body says why, but it is left unfinished, so that no
    client takes it for a result.
    """
    response = parse_response(received)
    if response is None or not response.body:
        return b""
    is_result = response.status == HTTPStatus.OK
    if is_chunked:
        return encode_chunk(response.body) + (LAST_CHUNK if is_result else b"")
    # Without chunks, HTTP cannot show that a body is unfinished. The JSON shows it instead.
    return bytes(response.body) if is_result else bytes(response.body).rstrip()[:-1]


def _probe_for(request: ProxyRequest) -> ProxyRequest:
    """Return a health check with a request's headers. The response names the user."""
    headers = tuple(
        h for h in request.headers if h[0].lower() not in (b"content-length", b"expect")
    )
    return ProxyRequest(
        method=b"GET", target=_HEALTH_PATH, version=request.version, headers=headers
    )


def _probe_user(probe: ProxyRequest, host: str) -> str:
    """Send the probe until the gateway decides. Return the user, or "" if there is none."""
    dropped_count = 0
    delays = _retry_delays()
    while (result := _parse_result((received := _exchange(probe, host)) or b"")) is None:
        dropped_count = dropped_count + 1 if _is_rejection(received) else 0
        if dropped_count >= _MAX_DROPPED_PROBES:
            return ""
        gevent.sleep(next(delays))
    return (result.header(PROXY_USER_HEADER) or b"").decode()


def _is_rejection(received: bytes | None) -> bool:
    """Return whether the probe's own headers may have made it fail, and not an outage."""
    if received is None:
        return False
    response = parse_response(received)
    return response is None or response.status == HTTPStatus.INTERNAL_SERVER_ERROR


def _open_upstream(host: str) -> socket.socket:
    """Return an unconnected socket whose name tells the gateway the client's address."""
    upstream = socket.socket(socket.AF_UNIX)
    upstream.bind(PROXY_PEER_PREFIX + f"{host}/{os.getpid()}/{next(_connection_numbers)}".encode())
    return upstream


def _exchange(request: ProxyRequest, host: str) -> bytes | None:
    """Return what the gateway sends before it closes the connection, or None if it does not listen."""
    received = None
    with suppress(OSError), _open_upstream(host) as upstream:
        upstream.connect(GATEWAY_SOCKET_NAME)
        received = b""
        upstream.sendall(request.encode())
        received = _read_until_closed(upstream, _MAX_ANONYMOUS_RESPONSE_BYTES)
    return received


def _read_until_closed(upstream: socket.socket, max_bytes: int) -> bytes:
    received = bytearray()
    with suppress(OSError):  # a reset may follow a complete response
        while chunk := upstream.recv(_CHUNK_BYTES):
            received += chunk
            if len(received) > max_bytes:
                return _TOO_LARGE_RESPONSE
    return bytes(received)


def _wait_until_read(upstream: socket.socket) -> None:
    """Wait until the gateway has read all that was sent to it, or starts to respond.

    A kernel that cannot tell, such as gVisor's, reports no unread bytes or raises OSError.
    """
    with suppress(OSError):
        while any(fcntl.ioctl(upstream, termios.TIOCOUTQ, bytes(4))):
            with suppress(TimeoutError):
                gevent.socket.wait_read(upstream.fileno(), _UNREAD_CHECK_SECONDS)
                return


def _parse_result(received: bytes) -> ProxyResponse | None:
    """Return the response, unless it is incomplete or its status is retryable."""
    response = parse_response(received)
    return None if response is None or response.status in _RETRYABLE_STATUSES else response


def _wait_for_disconnect(client: socket.socket) -> None:
    with suppress(OSError):
        while client.recv(_CHUNK_BYTES):
            gevent.sleep(_RETRY_DELAY_SECONDS)  # bytes after the request are discarded, slowly


def _receive(client: socket.socket) -> bytes:
    chunk: bytes = client.recv(_CHUNK_BYTES)
    if not chunk:
        raise ConnectionError("The client has disconnected.")
    return chunk


def _read_headers(client: socket.socket) -> bytes:
    """Read at least to the end of the headers, or one chunk. Raises ConnectionError."""
    received = b""
    while END_OF_HEAD not in received and len(received) < _CHUNK_BYTES:
        received += _receive(client)
    return received


def _https_redirect(received: bytes) -> bytes:
    r"""Return the response that redirects a plain HTTP request to the same URL with ``https``.

    >>> _https_redirect(b"GET /problems HTTP/1.1\r\nHost: lab:7000\r\n\r\n").split(b"\r\n")[1]
    b'Location: https://lab:7000/problems'
    """
    request = parse_request(received)
    if request is None or not request.header("Host") or not request.target.startswith(b"/"):
        return _BAD_REQUEST_RESPONSE
    return (
        b"HTTP/1.1 308 Permanent Redirect\r\nLocation: https://%s%s\r\n"
        b"Content-Length: 0\r\nConnection: close\r\n\r\n" % (request.header("Host"), request.target)
    )


def _connect_to_gateway(upstream: socket.socket) -> None:
    """Retry until connected: the gateway may be restarting."""
    while upstream.connect_ex(GATEWAY_SOCKET_NAME):
        gevent.sleep(_RETRY_DELAY_SECONDS)


def _relay_request(client: socket.socket, upstream: socket.socket) -> None:
    with suppress(OSError):  # either side disconnected
        while chunk := client.recv(_CHUNK_BYTES):
            upstream.sendall(chunk)
    with suppress(OSError):
        upstream.shutdown(socket.SHUT_WR)
