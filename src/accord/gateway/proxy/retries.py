"""Holds the requests of training jobs, and retries them until there is a result.

Such clients count any failed request as a wrong program. The proxy outlives gateway restarts, so it can hide
them. It does so only for a client that the gateway has authenticated and that is still connected, and it
shares its capacity between users.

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
import math
import re
import termios
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from weakref import WeakValueDictionary

import gevent
import gevent.socket
from cachetools import LRUCache, TTLCache
from gevent import socket
from gevent.lock import BoundedSemaphore
from msgspec.structs import replace

from accord.config import GatewaySettings
from accord.gateway.client_info import ClientInfo
from accord.gateway.proxy.connections import (
    SETUP_TIMEOUT_SECONDS,
    ClientConnection,
    SlowClientBudget,
)
from accord.gateway.proxy.fair_slots import FairSlots
from accord.gateway.proxy.messages import (
    LAST_CHUNK,
    ProxyRequest,
    ProxyResponse,
    encode_chunk,
    make_response,
    parse_response,
)
from accord.gateway.proxy.reader import READ_BYTES, MessageReader
from accord.gateway.proxy.upstream import HEALTH_PATH, RETRY_DELAY_SECONDS, open_upstream
from accord.system import logs
from accord.system.clock import SystemClock, SystemIds
from accord.tls.credentials import (
    GATEWAY_SOCKET_NAME,
    PROXY_HELD_HEADER,
    PROXY_KEY_PREFIX,
    PROXY_LOAD_HEADER,
    PROXY_RETRIED_STATUSES,
    PROXY_USER_HEADER,
)

_MAX_RETRY_DELAY_SECONDS = 2.0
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
_IDENTIFY_TIMEOUT_SECONDS = 1.0
"""The time allowed for the gateway to authenticate a request before its body is read. It takes
longer only in an outage. It adds to ``max_silence``, so it must be less than the clients' margin.
"""
_MAX_DROPPED_PROBES = 3
"""How many authentication probes may fail before the request's headers are blamed. The gateway
sends no response if it is killed, or if the headers are malformed. A 500 counts too.
"""
_MAX_RESPONSE_BYTES = 256 << 20
"""Half of the proxy's budget for slow clients, in which the response waits until it is read."""
_MAX_ANONYMOUS_RESPONSE_BYTES = 256 << 10
"""The maximum size of a response to a request that has no authenticated user. Such a response may come
from untrusted code.
"""
_TOO_LARGE_RESPONSE = make_response(
    HTTPStatus.UNPROCESSABLE_ENTITY,
    "The response is too large for this path. Ask for less output, or use another path.",
)
_SEND_TIMEOUT_SECONDS = 60.0
"""The time allowed for a client to read its response."""

_RUN_TIMEOUT_PATTERN = re.compile(rb'"run_timeout"\s*:\s*(\d+(?:\.\d+)?)')
_MIN_SILENCE_SECONDS = 1.0
"""The time that the gateway always gets to refuse a request, so that the refusal keeps its status."""
_MAX_SILENCE_SECONDS = 5.0
"""Half of the default ``run_timeout``. Some clients do not send the timeout that they apply."""
_HELD_AFTER_SECONDS = 10.0
"""From this time after its first failure, a request is reported as held."""
_HELD_LOG_INTERVAL_SECONDS = 60.0
_MAX_TRACKED_REQUESTS = 100_000
_MAX_UNREAD_REQUESTS_PER_PROCESS = 10
"""The most buffered requests that were sent to the gateway and that it has not read yet. The rest of a
burst waits in the proxy, so that other users' requests and page loads do not queue behind it.
"""
_UNREAD_CHECK_SECONDS = 0.005

_ids = SystemIds()
_clock = SystemClock()
_log = logs.get_logger("proxy")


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


class RequestRetrier:
    """Buffers up to ``max_requests`` requests, and sends each to the gateway until it has a result."""

    def __init__(
        self, settings: GatewaySettings, slow_clients: SlowClientBudget, max_requests: int
    ) -> None:
        self._origins = settings.origins
        self._slow_clients = slow_clients
        self._max_requests = max_requests
        self._in_flight = FairSlots(settings.max_held_requests, _GUARANTEED_REQUESTS)
        self._unread = FairSlots(_MAX_UNREAD_REQUESTS_PER_PROCESS * settings.process_count, 1)
        self._buffered_bytes: Counter[str] = Counter()
        self._buffered_requests: Counter[str] = Counter()
        self._users: LRUCache[bytes, str] = LRUCache(_MAX_TRACKED_REQUESTS)
        """The authenticated user, by the ``_digest`` of a request's headers."""
        self._logged_users: TTLCache[str, bool] = TTLCache(
            _MAX_TRACKED_REQUESTS, _HELD_LOG_INTERVAL_SECONDS
        )
        self._probe_locks: WeakValueDictionary[bytes, BoundedSemaphore] = WeakValueDictionary()

    def try_serve(self, client: ClientConnection, request: ProxyRequest) -> bool:
        """Read the request's body, and respond once there is a result. Raises OSError if the client leaves.

        Return False, with the body unread, if the request has no user or no room in the buffer.
        """
        length = request.content_length or 0
        size = len(request.encode()) + length

        user = None
        with (
            suppress(TimeoutError),
            self._slow_clients.wait_for_client(client.host, _IDENTIFY_TIMEOUT_SECONDS),
        ):
            user = self._identify(request, client.info)
        if user == "" or (user and not self._has_buffer_space(user, size)):
            return False

        with self._charge_buffer(user, size):
            body = bytearray()  # appending does not copy
            seconds = SETUP_TIMEOUT_SECONDS + size / _MIN_UPLOAD_BYTES_PER_SECOND
            with self._slow_clients.wait_for_client(client.host, seconds, 0 if user else size):
                for part in client.reader.read_exactly(length):
                    body += part
            client.has_unread_body = False
            rest = self._fetch_response(client, replace(request, body=body), max_silence(body))

        with self._slow_clients.wait_for_client(
            client.host, _SEND_TIMEOUT_SECONDS, len(rest), is_responding=True
        ):
            client.socket.sendall(rest)
        return True

    def _has_buffer_space(self, user: str, size: int) -> bool:
        has_bytes = (
            self._buffered_bytes.total() + size <= _MAX_TOTAL_BUFFERED_BYTES
            or self._buffered_bytes[user] + size <= _GUARANTEED_BUFFERED_BYTES
        )
        return has_bytes and (
            self._buffered_requests.total() < self._max_requests
            or self._buffered_requests[user] < _GUARANTEED_REQUESTS
        )

    @contextmanager
    def _charge_buffer(self, user: str | None, size: int) -> Iterator[None]:
        """Charge a request to its user. An unknown caller is charged to the slow-client budget instead."""
        charged_bytes = Counter({user: size + READ_BYTES} if user else {})
        charged_requests = Counter(charged_bytes.keys())
        self._buffered_bytes += charged_bytes
        self._buffered_requests += charged_requests
        try:
            yield
        finally:
            self._buffered_bytes -= charged_bytes
            self._buffered_requests -= charged_requests

    def add_load_header(self, request: ProxyRequest) -> ProxyRequest:
        """Tell the gateway's health check how many requests are running and pending, and the capacity."""
        slots = self._in_flight
        load = f"{slots.taken_count} {slots.waiting_count} {slots.capacity}"
        return request.with_header(PROXY_LOAD_HEADER, load)

    def _identify(self, request: ProxyRequest, info: ClientInfo) -> str:
        """Return the user of a request, or "" if the gateway rejects its headers.

        Blocks while the gateway cannot tell. The result is remembered without a time limit: it grants
        nothing, because the gateway authenticates every request again.
        """
        probe = _probe_for(request)
        digest = _digest(probe, info)
        lock = self._probe_locks.setdefault(digest, BoundedSemaphore())
        with lock:  # a burst from one client needs one probe
            user = self._users.get(digest) or _probe_user(probe, info)
            if user:
                self._users[digest] = user
        return user

    def _fetch_response(
        self, client: ClientConnection, request: ProxyRequest, silence: float
    ) -> bytes:
        """Wait for the gateway's response, however long it takes, and return what is left to send.

        The client gets a space every ``silence`` seconds. Raises ConnectionError as soon as it
        disconnects.
        """
        key = PROXY_KEY_PREFIX + _ids.random_string()
        # HTTP/1.0 has no chunks. nginx uses that version by default.
        is_chunked = request.version == b"1.1"

        retrier = gevent.spawn(self._retry_until_result, request, key, client.info)
        watcher = gevent.spawn(client.reader.wait_for_disconnect)
        try:
            is_late = not gevent.wait([retrier, watcher], silence, 1)
            if is_late:
                head = self._make_late_head(request, is_chunked=is_chunked)
                client.socket.sendall(client.start_response(request, head, is_delimited=is_chunked))
                while not gevent.wait([retrier, watcher], silence, 1):
                    client.socket.sendall(encode_chunk(b" ") if is_chunked else b" ")

            response = retrier.value
            # Either the client disconnected, or the slow-client budget ended the retries.
            if not isinstance(response, ProxyResponse):
                raise ConnectionError("The client has disconnected.")  # as sendall would

            if not is_late:
                return client.start_response(request, response)
            if response.status != HTTPStatus.OK:
                client.is_reusable = False  # closing is what shows that the body is unfinished
            return _finish_late_response(response, is_chunked=is_chunked)
        finally:
            gevent.killall([retrier, watcher])

    def _make_late_head(self, request: ProxyRequest, *, is_chunked: bool) -> ProxyResponse:
        # Without X-Accel-Buffering, nginx would keep the spaces until it has a buffer full of them.
        headers = [(b"Content-Type", b"application/json"), (b"X-Accel-Buffering", b"no")]
        if is_chunked:
            headers.append((b"Transfer-Encoding", b"chunked"))
        origin = request.header("Origin")
        if origin and origin.decode("latin-1") in self._origins:
            headers.append((b"Access-Control-Allow-Origin", origin))
        return ProxyResponse(status=HTTPStatus.OK, reason=b"OK", headers=tuple(headers))

    def _retry_until_result(
        self, request: ProxyRequest, key: str, info: ClientInfo
    ) -> ProxyResponse:
        probe_digest = _digest(_probe_for(request), info)
        user = self._users.get(probe_digest)
        if user is None:  # the request arrived during an outage
            with self._slow_clients.wait_for_client(info.host, None, len(request.body)):
                user = self._identify(request, info)
        if not user:
            with suppress(OSError):  # the gateway does not listen
                if response := _exchange(request, info):
                    return response
            return make_response(HTTPStatus.BAD_REQUEST)

        if request.header("Idempotency-Key") is None:
            request = request.with_header("Idempotency-Key", key)
        self._in_flight.acquire(user)
        try:
            response = self._send_until_result(request, info, user)
        finally:
            self._in_flight.release(user)

        if response.status == HTTPStatus.UNAUTHORIZED:  # the token was revoked
            self._users.pop(probe_digest, None)
        return response

    def _send_until_result(
        self, request: ProxyRequest, info: ClientInfo, user: str
    ) -> ProxyResponse:
        delays = _retry_delays()
        held_at = math.inf
        while True:
            response = self._send_in_turn(request, info, user)
            if response and response.status not in PROXY_RETRIED_STATUSES:
                return response
            now = _clock.monotonic()
            held_at = min(held_at, now + _HELD_AFTER_SECONDS)
            if now >= held_at:
                self._log_held(user, response)
                if request.header(PROXY_HELD_HEADER) is None:
                    request = request.with_header(PROXY_HELD_HEADER, "1")
            gevent.sleep(next(delays))

    def _log_held(self, user: str, response: ProxyResponse | None) -> None:
        if user not in self._logged_users:
            self._logged_users[user] = True
            cause = f"HTTP {response.status}" if response else "The gateway does not respond."
            extra = {"action": "request_held", "user": user, "cause": cause}
            _log.warning("A request keeps failing, and is held and retried", extra=extra)

    def _send_in_turn(
        self, request: ProxyRequest, info: ClientInfo, user: str
    ) -> ProxyResponse | None:
        """Return the gateway's response, or None if the connection has failed."""
        with suppress(OSError), open_upstream(info) as upstream:
            self._unread.acquire(user)
            try:
                upstream.connect(GATEWAY_SOCKET_NAME)
                upstream.sendall(request.encode())
                _wait_until_read(upstream)
            finally:
                self._unread.release(user)
            return _read_response(upstream, _MAX_RESPONSE_BYTES)
        return None


def _retry_delays() -> Iterator[float]:
    """Yield growing delays in seconds: the request itself may be what makes the gateway fail."""
    delay = RETRY_DELAY_SECONDS
    while True:
        yield delay
        delay = min(1.2 * delay, _MAX_RETRY_DELAY_SECONDS)


def _digest(request: ProxyRequest, info: ClientInfo) -> bytes:
    """Return a key for all that decides who the user is. Without a token, that is the connection."""
    return hashlib.sha256(bytes([info.is_owner]) + request.encode()).digest()


def _finish_late_response(response: ProxyResponse, *, is_chunked: bool) -> bytes:
    """Return the rest of a response that was started with status 200.

    If the gateway has refused the request after all, the body says why, but it is left unfinished, so that no
    client takes it for a result.
    """
    is_result = response.status == HTTPStatus.OK
    if is_chunked:
        chunk = encode_chunk(response.body) if response.body else b""
        return chunk + LAST_CHUNK if is_result else chunk
    # Without chunks, HTTP cannot show that a body is unfinished. The JSON shows it instead.
    return bytes(response.body if is_result else response.body.rstrip()[:-1])


def _probe_for(request: ProxyRequest) -> ProxyRequest:
    """Return a health check with a request's headers. The response names the user."""
    probe = request.without_headers("Content-Length", "Expect").with_header(PROXY_USER_HEADER, "?")
    return replace(probe, method=b"GET", target=HEALTH_PATH, body=b"")


def _probe_user(probe: ProxyRequest, info: ClientInfo) -> str:
    """Send the probe until the gateway decides. Return the user, or "" if there is none."""
    dropped_count = 0
    delays = _retry_delays()
    while True:
        try:
            response = _exchange(probe, info)
        except OSError:  # an outage
            dropped_count = 0
        else:
            if response and response.status not in PROXY_RETRIED_STATUSES:
                return (response.header(PROXY_USER_HEADER) or b"").decode()
            # The probe's own headers may have caused these failures.
            is_dropped = response is None or response.status == HTTPStatus.INTERNAL_SERVER_ERROR
            dropped_count = dropped_count + 1 if is_dropped else 0
        if dropped_count >= _MAX_DROPPED_PROBES:
            return ""
        gevent.sleep(next(delays))


def _exchange(request: ProxyRequest, info: ClientInfo) -> ProxyResponse | None:
    """Return the gateway's response, or None if it sends none. Raises OSError if it does not listen."""
    with open_upstream(info) as upstream:
        upstream.connect(GATEWAY_SOCKET_NAME)
        with suppress(OSError):
            upstream.sendall(request.encode())
            return _read_response(upstream, _MAX_ANONYMOUS_RESPONSE_BYTES)
    return None


def _read_response(upstream: socket.socket, max_bytes: int) -> ProxyResponse | None:
    """Return a whole response, or None if it has no ``Content-Length``. Raises OSError if it is cut off."""
    reader = MessageReader(upstream)
    response = parse_response(reader.read_head())
    if response is None or (length := response.content_length) is None:
        return None
    if length > max_bytes:
        return _TOO_LARGE_RESPONSE
    return replace(response, body=b"".join(reader.read_exactly(length)))


def _wait_until_read(upstream: socket.socket) -> None:
    """Wait until the gateway has read all that was sent to it, or starts to respond.

    A kernel that cannot tell, such as gVisor's, reports no unread bytes or raises OSError.
    """
    with suppress(OSError):
        while any(fcntl.ioctl(upstream, termios.TIOCOUTQ, bytes(4))):
            with suppress(TimeoutError):
                gevent.socket.wait_read(upstream.fileno(), _UNREAD_CHECK_SECONDS)
                return
