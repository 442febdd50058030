"""HTTP requests to the API: retries, resumable uploads and streams, and paging.

Idempotent requests are retried while the gateway is unreachable or unavailable.
"""

from __future__ import annotations

import copy
import functools
import hashlib
import json
import math
import os
import threading
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import IO, TYPE_CHECKING, Any, TypeVar
from urllib.parse import urlencode

from accord.client.errors import (
    AccordClientError,
    StorageFull,
    Unavailable,
    Unreachable,
    Unschedulable,
    hide_password,
    parse_error,
)
from accord.client.http.json_values import to_json_value
from accord.client.model import Batch, Task

if TYPE_CHECKING:
    from urllib3 import BaseHTTPResponse

    from accord.client.http.connections import Body, GatewayPool

RETRY_DELAYS_SECONDS = (0.1, 0.2, 0.4, 0.8, 1.6, 2.0, 2.0, 2.0)
"""The delays between retries of a request: about nine seconds in total, to outlast a restart of the
gateway.
"""
_OUTAGE_RETRY_SECONDS = 2.0
_MAX_STORAGE_WAIT_SECONDS = 360.0
"""How long an upload waits for the user's deleted files to leave the disk, which takes five minutes."""
LONG_POLL_SECONDS = 30.0
"""How long the gateway may hold one request that waits for a result."""

_CHUNK_BYTES = 1 << 20
_MIN_STORE_BYTES_PER_SECOND = 10 << 20
"""The slowest rate at which a gateway stores a received blob. It extends an upload's timeout."""

MAX_REQUEST_BYTES = 4 << 20
"""The gateway's limit for a JSON request body."""

T = TypeVar("T")
_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


@dataclass(frozen=True)
class Response:
    """A response with its complete body."""

    status: int
    headers: Mapping[str, str]
    content: bytes

    @property
    def text(self) -> str:
        return self.content.decode("utf-8", "replace")


COURSES_HEADER = "Accord-Courses"
"""The header with which a teacher names the courses whose hidden test cases a request's work has."""

_PROBLEM_TYPE_PREFIX = "urn:accord:error:"
_confirmed_urls: set[str] = set()
"""The URLs at which Accord has responded. Clients share them, because many last for only one call."""


class Transport:
    """Sends requests to one gateway. Thread-safe and picklable. ``timeout`` is in seconds."""

    def __init__(self, url: str, token: str | None, timeout: float) -> None:
        self.url = url.rstrip("/")
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._timeout = float(timeout)
        self.outage_seconds = 0.0
        """How long requests are retried, if that is longer than ``RETRY_DELAYS_SECONDS``."""
        self.on_outage: Callable[[], None] | None = None
        self.is_unsandboxed = False

    def __getstate__(self) -> dict[str, object]:
        """Leave out the connections. A copy opens its own."""
        state = {name: value for name, value in vars(self).copy().items() if name != "_pool"}
        return {**state, "is_confirmed": self.url in _confirmed_urls}

    def __setstate__(self, state: dict[str, Any]) -> None:
        if state.pop("is_confirmed", False):
            _confirmed_urls.add(state["url"])
        vars(self).update(state)

    def copy_for_courses(self, courses: Iterable[str]) -> Transport:
        """Return a transport on the same connections whose work runs in the pool of these courses."""
        other = copy.copy(self)
        other._pool = self._pool
        other._headers = {**self._headers, COURSES_HEADER: ",".join(courses)}
        return other

    def retry_delays(self) -> Iterator[float]:
        """Yield the seconds to wait before each retry of one request."""
        yield from RETRY_DELAYS_SECONDS
        waited = sum(RETRY_DELAYS_SECONDS)
        if waited < self.outage_seconds and self.on_outage:
            self.on_outage()
        while waited < self.outage_seconds:
            yield _OUTAGE_RETRY_SECONDS
            waited += _OUTAGE_RETRY_SECONDS

    @functools.cached_property
    def _pool(self) -> GatewayPool:
        # Imported on first use: urllib3 is slow to import, and some commands send no request.
        from accord.client.http.connections import GatewayPool

        return GatewayPool(self.url)

    @property
    def long_poll_seconds(self) -> float:
        return LONG_POLL_SECONDS

    def sleep(self, seconds: float) -> None:
        """Wait before the next attempt."""
        threading.Event().wait(seconds)

    def close(self) -> None:
        """Close all connections. Idempotent."""
        self._pool.close()

    def request(
        self,
        method: str,
        path: str,
        *,
        idempotent: bool,
        extra_time: float = 0.0,
        expected: int = 200,
        **options: Any,
    ) -> Response:
        """Send a request. An ``idempotent`` one is retried.

        ``extra_time`` is added to the timeout, in seconds. Raises an AccordClientError unless the status
        is 2xx or ``expected``.
        """
        # Before the first attempt, because a generator can be read only once.
        options |= {name: to_json_value(options.get(name)) for name in ("json", "params")}
        options["is_retried"] = idempotent
        # A proxy's 404 means that nothing has reached Accord, so any change can be sent again.
        is_repeatable_change = method != "GET" and isinstance(options.get("content"), bytes | None)
        delays = self.retry_delays()
        waited_seconds = 0.0
        while True:
            try:
                return self._request_once(method, path, extra_time, expected, options)
            except StorageFull as error:
                if not idempotent:
                    raise
                waited_seconds += self._wait_for_storage(error, waited_seconds)
            except (Unreachable, Unavailable) as error:
                may_repeat = idempotent or (is_repeatable_change and error.status == 404)
                if not may_repeat or (delay := next(delays, None)) is None:
                    raise
                self.sleep(delay)

    def _wait_for_storage(self, error: StorageFull, waited_seconds: float) -> float:
        """Sleep as the server has asked, and return the seconds. Raises ``error`` if waiting is no use."""
        pause = error.document.get("retry_after")
        if not pause or waited_seconds >= _MAX_STORAGE_WAIT_SECONDS:
            raise error
        if not waited_seconds:
            warnings.warn(f"An upload is waiting. {error.message}", stacklevel=4)
        self.sleep(pause)
        return float(pause)

    def _request_once(
        self, method: str, path: str, extra_time: float, expected: int, options: Mapping[str, Any]
    ) -> Response:
        with self._open(method, path, extra_time, **options) as stream:
            response = Response(stream.status, stream.headers, stream.read())
        self.is_unsandboxed |= response.headers.get("X-Accord-Isolation") == "none"
        self._check_status(response, expected)
        if warning := response.headers.get("Accord-Warning"):
            warnings.warn(warning, stacklevel=5)  # the line that called the client
        return response

    def _check_status(self, response: Response, expected: int = 200) -> None:
        """Raise an AccordClientError unless the status is 2xx, or Accord itself has sent ``expected``."""
        status = response.status
        if status < 300:
            if response.headers.get("Content-Type", "").startswith("application/json"):
                _confirmed_urls.add(self.url)
            return
        document = _parse_error_document(response.content)
        if _is_own_error(response, document):
            _confirmed_urls.add(self.url)
        elif status == 404 or status >= 500:
            raise self._explain_foreign_error(status)
        if status == 429 and (pause := response.headers.get("Retry-After", "")).isdecimal():
            document = {"retry_after": int(pause), **document}
        if status != expected:
            raise parse_error(status, document)

    def _explain_foreign_error(self, status: int) -> AccordClientError:
        url = hide_password(self.url)
        if self.url in _confirmed_urls or status in (502, 503, 504):
            message = f"A proxy at {url} cannot reach Accord: HTTP status {status}."
            return Unavailable(message, status=status)
        message = (
            f"{url} is not an Accord server: it responds with HTTP status {status}. Check the URL."
        )
        return AccordClientError(message, status=status)

    def _open(
        self,
        method: str,
        path: str,
        extra_time: float = 0.0,
        *,
        params: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        json: object = None,
        content: Body = None,
        is_retried: bool = False,
    ) -> AbstractContextManager[BaseHTTPResponse]:
        all_headers = {**self._headers, **(headers or {})}
        if json is not None:
            content = _encode(json).encode()
            all_headers["Content-Type"] = "application/json"
        target = f"{path}?{_encode_query(params)}" if params else path
        return self._pool.request(
            method,
            target,
            all_headers,
            content,
            self._timeout + float(extra_time),
            is_retried=is_retried,
        )

    def upload(self, content: IO[bytes], digest: str = "", *, temporary: bool = False) -> str:
        """Upload the rest of a file, unless the gateway has it already. Return its SHA-256."""
        origin = content.tell()
        if not digest:
            hasher = hashlib.sha256()
            while chunk := content.read(_CHUNK_BYTES):
                hasher.update(chunk)
            digest = hasher.hexdigest()
        size = content.seek(0, os.SEEK_END) - origin
        path = f"/api/v1/blobs/{digest}" + ("?temporary=true" if temporary else "")

        waited_seconds = 0.0
        previous_offset = -1
        delays = self.retry_delays()
        while (offset := self._upload_offset(path)) is not None:
            # Only failures without progress use up the retries.
            if offset > previous_offset:
                delays = self.retry_delays()
            previous_offset = offset

            # If only the response was lost, resend the last byte: a range cannot be empty.
            start = max(0, min(offset, size - 1))
            content.seek(origin + start)
            try:
                self._upload_from(path, content, start, size)
            except StorageFull as error:
                waited_seconds += self._wait_for_storage(error, waited_seconds)
            except (Unreachable, Unavailable):
                if (delay := next(delays, None)) is None:
                    raise
                self.sleep(delay)
            else:
                break
        return digest

    def renew_upload(self, digest: str) -> bool:
        return self._upload_offset(f"/api/v1/blobs/{digest}") is None

    def _upload_offset(self, path: str) -> int | None:
        """Return the number of bytes of a blob that the gateway has, or None if it is complete."""
        response = self.request("HEAD", path, idempotent=True, expected=404)
        return None if response.status != 404 else int(response.headers.get("Upload-Offset", 0))

    def _upload_from(self, path: str, content: IO[bytes], start: int, size: int) -> None:
        headers = {"Content-Length": str(size - start)}
        if start:
            headers["Content-Range"] = f"bytes {start}-{size - 1}/{size}"
        self.request(
            "PUT",
            path,
            idempotent=False,
            extra_time=size / _MIN_STORE_BYTES_PER_SECOND,
            headers=headers,
            content=iter(lambda: content.read(_CHUNK_BYTES), b""),
        )

    def json(self, method: str, path: str, *, idempotent: bool = False, **options: Any) -> Any:
        response = self.request(method, path, idempotent=idempotent, **options)
        try:
            return json.loads(response.content)
        except ValueError as error:
            message = (
                f"{hide_password(self.url)} is not an Accord server: its response is not JSON."
            )
            raise AccordClientError(message, status=response.status) from error

    def resume_stream(
        self, resume: Callable[[], Iterator[T]], is_last: Callable[[T], bool]
    ) -> Iterator[T]:
        """Yield the items of a stream up to the last one, calling ``resume`` after each disconnect."""
        delays = self.retry_delays()
        while True:
            try:
                for item in resume():
                    delays = self.retry_delays()
                    yield item
                    if is_last(item):
                        return
            except (Unreachable, Unavailable):
                if (delay := next(delays, None)) is None:
                    raise
                self.sleep(delay)
            else:
                self.sleep(next(delays, RETRY_DELAYS_SECONDS[-1]))

    def download(self, path: str, file: IO[bytes], **options: Any) -> None:
        """Write a response of any size to a file. Raises an AccordClientError.

        The request is retried until the response has begun.
        """
        delays = self.retry_delays()
        has_begun = False
        while not has_begun:
            try:
                with self._open("GET", path, **options) as response:
                    if response.status >= 300:
                        self._check_status(
                            Response(response.status, response.headers, response.read())
                        )
                    has_begun = True
                    while chunk := response.read(_CHUNK_BYTES):
                        file.write(chunk)
            except (Unreachable, Unavailable):
                if has_begun or (delay := next(delays, None)) is None:
                    raise
                self.sleep(delay)

    def lines(self, path: str, **options: Any) -> Iterator[str]:
        """Yield the lines of a stream as they arrive, for ``resume_stream``. Raises an AccordClientError."""
        from accord.client.http.connections import iter_lines

        with self._open("GET", path, is_retried=True, **options) as response:
            if response.status >= 300:
                self._check_status(Response(response.status, response.headers, response.read()))
            yield from iter_lines(response)


TaskOrBatch = TypeVar("TaskOrBatch", Task, Batch)


def wait_until_done(
    http: Transport,
    read: Callable[[str, float], TaskOrBatch],
    resource_id: str,
    timeout: float | None,
) -> TaskOrBatch:
    """Long-poll until a task or batch is done. Raises TimeoutError after ``timeout`` seconds."""
    remaining = math.inf if timeout is None else float(timeout)
    while True:
        wait_seconds = max(0.0, min(http.long_poll_seconds, remaining))
        current = read(resource_id, wait_seconds)
        if current.done:
            return current
        check_schedulable(current)
        resource_id = current.id  # the alias "last" may mean a newer one later
        remaining -= wait_seconds
        if remaining <= 0:
            raise TimeoutError(f"{type(current).__name__} {resource_id} is still {current.status}.")


def check_schedulable(current: Task | Batch) -> None:
    """Raise Unschedulable if no known executor or pool can run the task, or the batch's next task."""
    if current.unschedulable:
        if not isinstance(current, Task):
            message = f"{current.unschedulable} This holds up batch {current.id}."
        elif current.results_differ:
            message = f"{current.unschedulable} Task {current.id} is undecided."
        else:
            message = f"Task {current.id} cannot run. {current.unschedulable}"
        raise Unschedulable(message, code="unschedulable", document={"id": current.id})


def new_idempotency_key() -> str:
    """Return a random idempotency key."""
    return os.urandom(16).hex()


def paginate(
    http: Transport, path: str, limit: int | None, filters: Mapping[str, Any]
) -> Iterator[Mapping[str, Any]]:
    """Yield the items of a list, fetched page by page."""
    query = {k: v for k, v in to_json_value(filters).items() if v not in (None, "", [])}
    remaining = limit
    while remaining is None or remaining > 0:
        size = 100 if remaining is None else min(100, remaining)
        page = http.json("GET", path, idempotent=True, params={**query, "limit": size})
        yield from page["items"]
        remaining = None if remaining is None else remaining - len(page["items"])
        if not page.get("next"):
            return
        query["cursor"] = page["next"]


def _encode_query(params: Mapping[str, Any]) -> str:
    """Encode query parameters in the format that the gateway parses.

    >>> _encode_query({"label": ["a:b", "c d"], "failed": True, "until": None})
    'label=a%3Ab&label=c+d&failed=true&until='
    """
    pairs: list[tuple[str, object]] = []
    for name, value in params.items():
        items = value if isinstance(value, list | tuple) else [value]
        for item in items:
            if isinstance(item, bool):
                pairs.append((name, str(item).lower()))
            else:
                pairs.append((name, "" if item is None else item))
    return urlencode(pairs)


def _parse_error_document(content: bytes) -> Mapping[str, Any]:
    try:
        document = json.loads(content)
    except ValueError:
        return {}
    return document if isinstance(document, dict) else {}


def _is_own_error(response: Response, document: Mapping[str, Any]) -> bool:
    """Return whether an error is Accord's problem document, or an error of its MCP endpoint."""
    if not response.content:  # the response to HEAD
        return response.headers.get("Content-Type") == "application/problem+json"
    return str(document.get("type")).startswith(_PROBLEM_TYPE_PREFIX) or "jsonrpc" in document
