"""HTTP: requests with repeats, and answers as JSON or as errors by class.

Whatever can be repeated safely is repeated while the gateway is away.
"""

from __future__ import annotations

import base64
import functools
import hashlib
import io
import json
import math
import os
import threading
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import IO, TYPE_CHECKING, Any, NamedTuple, TypeVar
from urllib.parse import urlencode

from accord.client.errors import AccordClientError, Unavailable, Unreachable, parse_error
from accord.client.model import Batch, Task

if TYPE_CHECKING:
    from http.client import HTTPMessage, HTTPResponse

    from accord.client.connections import Body, Connections

PAUSES = (0.1, 0.2, 0.4, 0.8, 1.6, 2.0, 2.0, 2.0)
"""Seconds between the attempts of a call that may be repeated: about nine in all."""
HELD = 30.0
"""Seconds for which one waiting call is held."""

_PIECE = 1 << 20
_STORED = 10 << 20
"""Bytes that a gateway stores in a second at least, once it has them all."""

LARGEST_REQUEST = 4 << 20
"""Bytes of a document that a gateway takes."""
_LONGEST_DOCUMENT = LARGEST_REQUEST // 2
_LONGEST_TEXT = 32 << 10
"""Characters. Only contents may be longer, and those may be uploaded."""
_SHORT_TEXT = 200
"""Characters of a content that are no more than its digest and a request would be."""
_OF_CASES = ("stdin", "expected")

T = TypeVar("T")
_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


class Answer(NamedTuple):
    """The whole answer to a request."""

    status: int
    headers: HTTPMessage
    content: bytes

    @property
    def text(self) -> str:
        return self.content.decode("utf-8", "replace")


class Transport:
    """A connection to one gateway. May be used from several threads."""

    def __init__(self, url: str, token: str | None, timeout: float) -> None:
        self.url = url.rstrip("/")
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._timeout = timeout

    @functools.cached_property
    def _connections(self) -> Connections:
        from accord.client.connections import Connections

        return Connections(self.url)

    @property
    def held(self) -> float:
        """The seconds for which one waiting call is held."""
        return HELD

    def pause(self, seconds: float) -> None:
        """Wait before the next attempt."""
        threading.Event().wait(seconds)

    def close(self) -> None:
        """Close its connections; may be called twice."""
        self._connections.close()

    def request(
        self,
        method: str,
        path: str,
        *,
        repeat: bool,
        extra_time: float = 0.0,
        expected: int = 200,
        **options: Any,
    ) -> Answer:
        """Make a call. Raises an AccordClientError unless it succeeds or has the ``expected`` status."""
        for pause in (*PAUSES, None):
            try:
                return self._once(method, path, extra_time, expected, options)
            except (Unreachable, Unavailable):
                if not repeat or pause is None:
                    raise
                self.pause(pause)
        raise Unreachable(f"No platform answers at {self.url}.")

    def _once(
        self, method: str, path: str, extra_time: float, expected: int, options: Mapping[str, Any]
    ) -> Answer:
        with self._exchange(method, path, extra_time, **options) as response:
            answer = Answer(response.status, response.headers, response.read())
        if answer.status >= 300 and answer.status != expected:
            raise _error_of(answer.status, answer.content)
        if warning := answer.headers.get("Accord-Warning"):
            warnings.warn(warning, stacklevel=5)  # where a program calls the client
        return answer

    def _exchange(
        self,
        method: str,
        path: str,
        extra_time: float = 0.0,
        *,
        params: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        json: object = None,
        content: Body = None,
    ) -> AbstractContextManager[HTTPResponse]:
        sent = {**self._headers, **(headers or {})}
        if json is not None:
            content, sent["Content-Type"] = _encode(json).encode(), "application/json"
        target = f"{path}?{_query(params)}" if params else path
        return self._connections.exchange(method, target, sent, content, self._timeout + extra_time)

    def upload(self, content: IO[bytes]) -> str:
        """Upload what ``content`` holds, unless it is there. Return its SHA-256."""
        begin = content.tell()
        hasher = hashlib.sha256()
        while piece := content.read(_PIECE):
            hasher.update(piece)
        digest, size = hasher.hexdigest(), content.tell() - begin
        path = f"/api/v1/blobs/{digest}"
        sent, attempt = -1, 0
        while (there := self._received(path)) is not None:
            sent, attempt = there, attempt + 1 if there <= sent else 0
            # Where only the answer was lost, the last byte goes again.
            start = max(0, min(there, size - 1))
            content.seek(begin + start)
            try:
                self._send(path, content, start, size)
            except (Unreachable, Unavailable):
                if attempt >= len(PAUSES):
                    raise
                self.pause(PAUSES[attempt])
            else:
                break
        return digest

    def fitting(self, document: dict[str, Any]) -> dict[str, Any]:
        """Return the document of a request, without its large texts if it is too long: they are uploaded."""
        if len(json.dumps(document)) <= _LONGEST_DOCUMENT:
            return document
        sent: dict[str, Any] = self.without_texts(document)
        if "cases" in sent and len(json.dumps(sent)) > _LONGEST_DOCUMENT:
            sent["cases"] = [self._without_contents(case) for case in sent["cases"]]
        return sent

    def _without_contents(self, case: dict[str, Any]) -> dict[str, Any]:
        """Return a case of thousands, of which even short contents are too long together."""
        return {
            name: self.without_texts(value, _SHORT_TEXT) if name in _OF_CASES else value
            for name, value in case.items()
        }

    def without_texts(self, value: Any, longest: int = _LONGEST_TEXT) -> Any:
        """Return a document in whose place of large texts is what stands for them: they are uploaded."""
        if isinstance(value, Mapping):
            if value.keys() == {"base64"} and len(value["base64"]) > longest:
                return self._uploaded(base64.b64decode(value["base64"]))
            return {key: self.without_texts(inner, longest) for key, inner in value.items()}
        if isinstance(value, list | tuple):
            return [self.without_texts(inner, longest) for inner in value]
        if isinstance(value, str) and len(value) > longest:
            return self._uploaded(value.encode())
        return value

    def _uploaded(self, content: bytes) -> dict[str, str]:
        return {"sha256": self.upload(io.BytesIO(content))}

    def _received(self, path: str) -> int | None:
        """Return the number of bytes that the gateway has of a blob; None: all."""
        response = self.request("HEAD", path, repeat=True, expected=404)
        return None if response.status != 404 else int(response.headers.get("Upload-Offset", 0))

    def _send(self, path: str, content: IO[bytes], start: int, size: int) -> None:
        headers = {"Content-Length": str(size - start)}
        if start:
            headers["Content-Range"] = f"bytes {start}-{size - 1}/{size}"
        self.request(
            "PUT",
            path,
            repeat=False,
            extra_time=size / _STORED,
            headers=headers,
            content=iter(lambda: content.read(_PIECE), b""),
        )

    def json(self, method: str, path: str, *, repeat: bool = False, **options: Any) -> Any:
        response = self.request(method, path, repeat=repeat, **options)
        try:
            return json.loads(response.content)
        except ValueError as error:
            message = f"{self.url} is not an Accord platform: its answer is not JSON."
            raise AccordClientError(message, status=response.status) from error

    def lasting(
        self, go_on: Callable[[], Iterator[T]], is_last: Callable[[T], bool]
    ) -> Iterator[T]:
        """Yield the pieces of a stream up to the last one; ``go_on`` continues after a lost connection."""
        attempt = 0
        while True:
            try:
                for found in go_on():
                    attempt = 0
                    yield found
                    if is_last(found):
                        return
            except (Unreachable, Unavailable):
                if attempt >= len(PAUSES):
                    raise
            self.pause(PAUSES[min(attempt, len(PAUSES) - 1)])
            attempt += 1

    def lines(self, path: str, **options: Any) -> Iterator[str]:
        """Yield the lines of a stream as they come. Raises an AccordClientError."""
        with self._exchange("GET", path, **options) as response:
            if response.status >= 300:
                raise _error_of(response.status, response.read())
            yield from self._connections.lines_of(response)


Awaited = TypeVar("Awaited", Task, Batch)


def waited(
    http: Transport, read: Callable[[str, float], Awaited], id_: str, timeout: float | None
) -> Awaited:
    """Return a task or batch at its end. Raises TimeoutError after ``timeout`` seconds."""
    left = math.inf if timeout is None else timeout
    while True:
        held = max(0.0, min(http.held, left))
        found = read(id_, held)
        if found.done:
            return found
        id_ = found.id  # "last" may be another one by now
        left -= held
        if left <= 0:
            raise TimeoutError(f"{type(found).__name__} {id_} is still {found.status}.")


def fresh_key() -> str:
    """Return an idempotency key that nobody has."""
    return base64.b32encode(os.urandom(20)).decode()


def listed(
    http: Transport, path: str, limit: int | None, filters: Mapping[str, Any]
) -> Iterator[Mapping[str, Any]]:
    """Yield the items of a list, fetched page by page."""
    query = {k: v for k, v in filters.items() if v not in (None, "", ())}
    left = limit
    while left is None or left > 0:
        size = 100 if left is None else min(100, left)
        page = http.json("GET", path, repeat=True, params={**query, "limit": size})
        yield from page["items"]
        left = None if left is None else left - len(page["items"])
        if not page.get("next"):
            return
        query["cursor"] = page["next"]


def _query(params: Mapping[str, Any]) -> str:
    """Return parameters as the gateway reads them.

    >>> _query({"label": ["a:b", "c d"], "failed": True, "until": None})
    'label=a%3Ab&label=c+d&failed=true&until='
    """
    pairs = [
        (name, str(one).lower() if isinstance(one, bool) else "" if one is None else one)
        for name, value in params.items()
        for one in (value if isinstance(value, list | tuple) else [value])
    ]
    return urlencode(pairs)


def _error_of(status: int, content: bytes) -> AccordClientError:
    try:
        document = json.loads(content)
    except ValueError:
        document = {}
    return parse_error(status, document if isinstance(document, dict) else {})
