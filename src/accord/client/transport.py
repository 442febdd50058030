"""HTTP: requests with repeats, and answers as JSON or as errors by class.

Whatever can be repeated safely is repeated while the gateway is away. httpx is imported with the first
call, since that is slow.
"""

from __future__ import annotations

import base64
import hashlib
import io
import json
import math
import os
import threading
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import IO, TYPE_CHECKING, Any, TypeVar

from accord.client.errors import AccordClientError, Unavailable, Unreachable, from_document
from accord.client.model import Batch, Task

if TYPE_CHECKING:
    import ssl

    import httpx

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


def _trusted(url: str) -> ssl.SSLContext | bool:
    """Return the certificates to trust: those of ``SSL_CERT_FILE``, else those that are widely known."""
    file = os.environ.get("SSL_CERT_FILE")
    import ssl  # with httpx

    if url.startswith("http://"):  # none: to read them takes as long as ten tasks
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    return ssl.create_default_context(cafile=file) if file else True


class Transport:
    """A connection to one gateway. May be used from several threads."""

    def __init__(self, url: str, token: str | None, timeout: float) -> None:
        self.url = url.rstrip("/")
        self._token = token
        self._timeout = timeout
        self._client: httpx.Client | None = None
        self._lock = threading.Lock()

    def _http(self) -> httpx.Client:
        with self._lock:
            if self._client is None:
                import httpx

                headers = {"Authorization": f"Bearer {self._token}"} if self._token else {}
                self._client = httpx.Client(
                    base_url=self.url,
                    headers=headers,
                    timeout=self._timeout,
                    trust_env=False,
                    transport=self._connections(verify=_trusted(self.url)),
                )
            return self._client

    def _connections(self, **options: Any) -> httpx.BaseTransport:
        """Return what sends the requests."""
        import httpx

        return httpx.HTTPTransport(**options)

    @property
    def held(self) -> float:
        """The seconds for which one waiting call is held."""
        return HELD

    def pause(self, seconds: float) -> None:
        """Wait before the next attempt."""
        threading.Event().wait(seconds)

    def close(self) -> None:
        """Close its connections; may be called twice."""
        with self._lock:
            if self._client is not None:
                self._client.close()
                self._client = None

    def request(
        self,
        method: str,
        path: str,
        *,
        repeat: bool,
        extra_time: float = 0.0,
        expected: int = 200,
        **options: Any,
    ) -> httpx.Response:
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
    ) -> httpx.Response:
        client = self._http()
        with _as_ours(self.url):
            response = client.request(method, path, timeout=self._timeout + extra_time, **options)
        if not response.is_success and response.status_code != expected:
            raise _error_of(response)
        if warning := response.headers.get("Accord-Warning"):
            warnings.warn(warning, stacklevel=5)  # where a program calls the client
        return response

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
        return None if response.is_success else int(response.headers.get("Upload-Offset", 0))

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
            return response.json()
        except ValueError as error:
            message = f"{self.url} is not an Accord platform: its answer is not JSON."
            raise AccordClientError(message, status=response.status_code) from error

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

    @contextmanager
    def stream(self, path: str, **options: Any) -> Iterator[httpx.Response]:
        client = self._http()
        with _as_ours(self.url), client.stream("GET", path, **options) as response:
            if not response.is_success:
                response.read()
                raise _error_of(response)
            yield response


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


@contextmanager
def _as_ours(url: str) -> Iterator[None]:
    import httpx

    try:
        yield
    except httpx.InvalidURL as error:
        raise AccordClientError(f"{url} is not a valid address: {error}.") from error
    except httpx.UnsupportedProtocol as error:
        raise AccordClientError(f"{url} is not an address that begins with http://.") from error
    except httpx.HTTPError as error:
        reason = str(error) or type(error).__name__
        raise Unreachable(f"No answer from {url}: {reason}.") from error


def _error_of(response: httpx.Response) -> AccordClientError:
    try:
        document = response.json()
    except (json.JSONDecodeError, UnicodeDecodeError):
        document = {}
    return from_document(response.status_code, document if isinstance(document, dict) else {})
