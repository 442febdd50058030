"""A client for registries, as the OCI distribution specification describes them.

Anyone can publish an image, so nothing in one is trusted. Its blobs come only from its registry, whatever
``urls`` they name. Credentials go only to the registry and to its token service, and
follow no redirect to another host.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import io
import itertools
import re
import socket
import ssl
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from typing import Protocol
from urllib.parse import urlencode, urljoin, urlsplit

import msgspec
import urllib3
from compression import zstd
from msgspec.structs import replace
from werkzeug.datastructures import WWWAuthenticate

from accord.apps.workspaces.images.credentials import Login, find_login
from accord.apps.workspaces.images.explanations import extract_explanation
from accord.apps.workspaces.images.manifests import MANIFEST_TYPES, find_manifest
from accord.apps.workspaces.images.references import (
    DOCKER_HUB,
    UPLOAD_ADVICE,
    normalize_registry,
    parse_registries,
    refuse_registry,
)
from accord.client.http.proxies import InvalidProxy, find_proxy, make_basic_auth
from accord.config import is_loopback
from accord.core.model.backoff import exponential_delay
from accord.core.model.errors import NotFound, PullFailed
from accord.core.model.ids import Digest
from accord.core.model.images import MAX_IMAGE_DOCUMENT_BYTES, parse_image
from accord.core.model.network import is_public_address
from accord.core.model.result import Content
from accord.core.model.spec import Image
from accord.ports.clock import Clock

_ACCEPTED_TYPES = (*MANIFEST_TYPES, "*/*")
_DIGEST_PATTERN = re.compile(r"sha256:[0-9a-f]{64}")
_TIMEOUT_SECONDS = 30.0
_OUTAGE_TIMEOUT_SECONDS = 120.0
"""A pull fails after this long without progress, or after the longer time if the registry asks to wait."""
_RETRY_AFTER_TIMEOUT_SECONDS = 600.0
_MIN_RETRY_SECONDS = 0.2
_MAX_RETRY_SECONDS = 10.0
_MAX_CORRUPT_DOWNLOADS = 4
_MAX_REQUESTS_PER_OBJECT = 8
_MAX_IDLE_CONNECTIONS = 64
_MAX_ERROR_BODY_BYTES = 64 << 10
_MAX_REASON_CHARS = 500
_CHUNK_BYTES = 1 << 20
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_MAX_ZSTD_RATIO = 100
_ALWAYS_ALLOWED_ZSTD_BYTES = 16 << 20
_ZSTD_OPTIONS: dict[int, int] = {zstd.DecompressionParameter.window_log_max: 25}
"""The decoder's window takes at most 32 MiB."""


class _Token(msgspec.Struct):
    token: str = ""
    access_token: str = ""


class Outage(Exception):
    """A request may succeed later. ``retry_after`` is the seconds for which the registry asks to wait."""

    def __init__(self, reason: str, retry_after: float = 0.0) -> None:
        super().__init__(reason)
        self.retry_after = retry_after


class _Corrupt(ValueError):
    """A download is not what its digest and size say."""


class _Missing(Exception):
    """The object does not exist, or is private. Registries do not tell which."""

    def __init__(self, explanation: str) -> None:
        super().__init__(explanation)
        self.quotation = f' The registry says: "{explanation}".' if explanation else ""
        """A sentence to append to another one, or empty."""


class PullObserver(Protocol):
    """Hears how a pull advances. Its methods may raise to cancel the pull."""

    def note_received(self, layer: Content, size: int, /) -> None:
        """Hear that the first ``size`` bytes of a layer have arrived."""

    def wait(self, seconds: float, reason: str, /) -> None:
        """Wait before a retry."""


class _Retries:
    """The waits between the failures of one download."""

    def __init__(self, observer: PullObserver, clock: Clock) -> None:
        self._observer = observer
        self._clock = clock
        self.note_progress()

    def note_progress(self) -> None:
        self._advanced_at = self._clock.monotonic()
        self._failures = 0

    def wait(self, outage: Outage) -> None:
        """Wait for the next attempt. Raises ValueError if that would be too late."""
        self._failures += 1
        delay = exponential_delay(self._failures, _MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS)
        delay = max(delay, outage.retry_after)
        timeout = _RETRY_AFTER_TIMEOUT_SECONDS if outage.retry_after else _OUTAGE_TIMEOUT_SECONDS
        if self._clock.monotonic() + delay > self._advanced_at + timeout:
            when = f"in {outage.retry_after:.0f} s" if outage.retry_after else "later"
            raise ValueError(f"{outage}. Try again {when}") from outage
        self._observer.wait(delay, str(outage))


class Repository:
    """Reads from the repository REGISTRY/PATH. Thread-safe.

    Creating it raises Invalid unless ``registries``, the setting, allows it.
    """

    def __init__(
        self, name: str, registries: Sequence[str], logins: Mapping[str, Login], clock: Clock
    ) -> None:
        self._name = name
        self._clock = clock
        sources = parse_registries(registries)
        registry, _, path = name.partition("/")
        if registry not in sources:
            raise refuse_registry(registry)
        self._listed_hosts = {source.partition("/")[0] for source in sources.values()}
        host, _, path = f"{sources[registry]}/{path}".partition("/")
        self._login = find_login(logins, f"{normalize_registry(host)}/{path}")
        self.account = f"{self._login.username if self._login else ''}@{sources[registry]}"
        """Who downloads from where. Repositories with the same account have the same permissions."""
        password = self._login.password if self._login else ""
        self.access_key = hashlib.sha256(repr((name, self.account, password)).encode()).hexdigest()
        """Identifies the repository, its mirror and the login, including the password."""
        host = "registry-1.docker.io" if host == DOCKER_HUB else host
        scheme = "http" if is_loopback(urlsplit(f"//{host}").hostname or "") else "https"
        self._base_url = f"{scheme}://{host}/v2/{path}/"
        self._scope = f"repository:{path}:pull"
        self._authorization = ""

    def resolve(
        self,
        version: str,
        architecture: str,
        observer: PullObserver,
        *,
        retries_outages: bool = True,
    ) -> tuple[Image, tuple[bytes, ...]]:
        """Return the image with this tag or digest, and its indexes followed by its manifest.

        Raises NotFound, Invalid or PullFailed. Without ``retries_outages``, it also raises Outage.
        """
        read = functools.partial(
            self._read_document, observer=observer, retries_outages=retries_outages
        )
        try:
            with _translate_errors(self._name):
                found = find_manifest(version, architecture, read)
        except _Missing as error:
            raise self._describe_missing(version, error) from error

        manifest = found.manifest
        document = found.documents[-1]
        for layer in manifest.layers:  # as ``download`` delivers them
            layer.media_type = layer.media_type.removesuffix("+zstd")

        own = Content(digest=Digest(hashlib.sha256(document).hexdigest()), size=len(document))
        blobs = {str(d.content.digest): d.content for d in (manifest.config, *manifest.layers)}
        documents = {own: msgspec.json.encode(manifest), manifest.config.content: found.config}
        image = parse_image(own, "", (), blobs.__getitem__, documents.__getitem__)
        image = replace(image, repository=self._name, pulled_count=len(image.layers))
        return image, found.documents

    def find_digest(self, tag: str) -> str | None:
        """Return the digest that a tag stands for, or None if a HEAD request does not tell.

        Docker Hub does not count this as a pull. Raises NotFound, PullFailed, or Outage without a retry.
        """
        try:
            with self._open(f"manifests/{tag}", {}, "HEAD") as response:
                digest = response.headers.get("Docker-Content-Digest", "")
        except _Missing as error:
            raise self._describe_missing(tag, error) from error
        except (ValueError, RecursionError, msgspec.DecodeError):
            return None  # the registry may lack HEAD. Any other cause also fails ``resolve``
        return digest if _DIGEST_PATTERN.fullmatch(digest) else None

    def _describe_missing(self, version: str, error: _Missing) -> NotFound:
        alternative = (
            "the registry rejects the login in workspaces.registry_credentials"
            if self._login
            else "it is private. For workspaces, an administrator can set workspaces.registry_credentials"
        )
        return NotFound(
            f"The image {self._name} ({version}) does not exist, or {alternative}.{error.quotation} "
            f"{UPLOAD_ADVICE}"
        )

    def download[T](
        self,
        image: Image,
        layer: Content,
        save: Callable[[Iterator[bytes]], T],
        observer: PullObserver,
    ) -> T:
        """Pass a layer's chunks to ``save``, and return its result. Raises PullFailed.

        If the layer is corrupt, the chunks end with an exception, and ``save`` is called again. zstd is
        decompressed, because few Pythons can read it in a sandbox.
        """

        def attempt() -> T:
            with contextlib.closing(self._stream(layer, observer)) as chunks:
                return save(_expand_zstd(chunks, layer.size))

        try:
            with _translate_errors(image.pinned_reference):
                return _retry_corrupt(attempt, observer)
        except _Missing as error:
            raise PullFailed(
                f"The registry no longer has the image {image.pinned_reference}, or no longer lets this "
                f"server read it.{error.quotation} Push it again, or start from another image."
            ) from error

    def _stream(self, layer: Content, observer: PullObserver) -> Generator[bytes]:
        """Yield a blob's chunks, resuming after each failure."""
        retries = _Retries(observer, self._clock)
        digest = hashlib.sha256()
        size = 0
        while size < layer.size:
            try:
                for chunk in self._read_from(layer, size):
                    if (size := size + len(chunk)) > layer.size:
                        raise _Corrupt("a layer is larger than its manifest says")
                    digest.update(chunk)
                    observer.note_received(layer, size)
                    yield chunk
                    retries.note_progress()
            except Outage as outage:
                retries.wait(outage)
        if digest.hexdigest() != layer.digest:
            raise _Corrupt("a layer has the wrong digest")

    def _read_from(self, layer: Content, offset: int) -> Iterator[bytes]:
        headers = {"Range": f"bytes={offset}-"} if offset else {}
        with self._open(f"blobs/sha256:{layer.digest}", headers) as response:
            position = offset if response.status == 206 else 0  # ranges are optional
            if response.length_remaining not in (None, layer.size - position):
                raise _Corrupt("a layer has another size than its manifest says")
            while chunk := response.read1(_CHUNK_BYTES):
                if new := chunk[max(0, offset - position) :]:
                    yield new
                position += len(chunk)
        if position < layer.size:
            raise Outage("the registry has closed the connection")

    def _read_document(self, path: str, observer: PullObserver, *, retries_outages: bool) -> bytes:
        """Return a small body. If the path ends with a digest, the body has that digest."""

        def read() -> bytes:
            with self._open(path, {}) as response:
                document = _read_small_body(response)
            announced = response.headers.get("Docker-Content-Digest", "")
            expected = path.partition("/sha256:")[2] or announced.partition("sha256:")[2]
            if expected not in ("", hashlib.sha256(document).hexdigest()):
                raise _Corrupt("its manifest or configuration has the wrong digest")
            return document

        retries = _Retries(observer, self._clock)
        while True:
            try:
                return _retry_corrupt(read, observer)
            except Outage as outage:
                if not retries_outages:
                    raise
                retries.wait(outage)

    @contextlib.contextmanager
    def _open(
        self, path: str, headers: Mapping[str, str], method: str = "GET"
    ) -> Iterator[urllib3.BaseHTTPResponse]:
        """Yield a successful response, after any redirects. Raises Outage, _Missing or ValueError."""
        url = self._base_url + path
        may_authenticate = True
        for _ in range(_MAX_REQUESTS_PER_OBJECT):
            is_registry = urlsplit(url)[:2] == urlsplit(self._base_url)[:2]
            authorization = self._authorization if is_registry else ""
            with self._request(method, url, headers, authorization) as response:
                if location := response.get_redirect_location():
                    url = urljoin(url, location)
                elif response.status == 401 and is_registry and may_authenticate:
                    may_authenticate = False
                    self._authenticate(response.headers.get("WWW-Authenticate"))
                elif (
                    response.status in (401, 403) and not is_registry
                ):  # a signed URL may have expired
                    raise Outage(f"the registry's storage responds with status {response.status}")
                elif response.status == 501 and method == "HEAD":
                    raise ValueError("the registry does not implement HEAD")
                else:
                    # The storage's errors may repeat a signed URL.
                    self._check_status(response, may_quote=is_registry)
                    yield response
                    return
        raise ValueError("the registry redirects too often")

    def _authenticate(self, header: str | None) -> None:
        """Answer the registry's challenge. Without a login, most registries give an anonymous token."""
        basic = self._login.authorization if self._login else ""
        challenge = WWWAuthenticate.from_header(header)
        if challenge is None or challenge.type != "bearer":
            self._authorization = basic
            return
        realm = urljoin(self._base_url, challenge.get("realm"))
        if basic and urlsplit(realm).scheme not in ("https", urlsplit(self._base_url).scheme):
            raise ValueError("the registry asks for its password without HTTPS")
        query = urlencode({"service": challenge.get("service") or "", "scope": self._scope})
        reply = self._fetch_token(f"{realm}{'&' if '?' in realm else '?'}{query}", basic)
        if not (token := reply.token or reply.access_token).isprintable():
            raise ValueError("the registry's token is malformed")  # urllib3's error would quote it
        self._authorization = f"Bearer {token}"

    def _fetch_token(self, realm_url: str, basic: str) -> _Token:
        url = realm_url
        for _ in range(_MAX_REQUESTS_PER_OBJECT):
            is_realm = urlsplit(url)[:2] == urlsplit(realm_url)[:2]
            with self._request("GET", url, {}, basic if is_realm else "") as response:
                if not (location := response.get_redirect_location()):
                    self._check_status(response, may_quote=is_realm)
                    return msgspec.json.decode(_read_small_body(response), type=_Token)
            url = urljoin(url, location)
        raise ValueError("the registry redirects too often")

    def _check_status(self, response: urllib3.BaseHTTPResponse, *, may_quote: bool) -> None:
        """Raise _Missing, Outage or ValueError unless the response is successful."""
        if response.status in (200, 206):
            return

        explanation = self._read_explanation(response) if may_quote else ""
        if response.status in (401, 403, 404):
            raise _Missing(explanation)

        reason = f"the registry responds with status {response.status}"
        if explanation:
            reason += f' ("{explanation}")'
        if response.status in (408, 429) or response.status >= 500:
            raise Outage(reason, _read_retry_after(response))
        raise ValueError(reason)

    def _read_explanation(self, response: urllib3.BaseHTTPResponse) -> str:
        try:
            body = response.read(_MAX_ERROR_BODY_BYTES)
        except urllib3.exceptions.HTTPError:
            return ""  # a body that is cut off must not turn a refusal into an outage

        authorizations = [self._authorization]
        passwords = []
        if self._login:
            authorizations.append(self._login.authorization)
            passwords.append(self._login.password)
        tokens = [authorization.partition(" ")[2] for authorization in authorizations]
        return extract_explanation(body, [*passwords, *tokens])

    @contextlib.contextmanager
    def _request(
        self, method: str, url: str, headers: Mapping[str, str], authorization: str
    ) -> Iterator[urllib3.BaseHTTPResponse]:
        """Send one request. A network error, also while its body is read, raises Outage."""
        self._check_target(url)
        all_headers = {"Accept": ", ".join(_ACCEPTED_TYPES), **headers}
        if authorization:
            all_headers["Authorization"] = authorization

        try:
            response = _open_pool(_find_proxy(url)).request(
                method,
                url,
                headers=all_headers,
                timeout=_TIMEOUT_SECONDS,
                retries=False,
                redirect=False,
                preload_content=False,
                decode_content=False,
            )
            try:
                yield response
            finally:
                response.close()  # closes the connection only if the body was not read completely
                response.release_conn()
        except urllib3.exceptions.HTTPError as error:
            cause = error.__cause__ or error
            if any(isinstance(inner, ssl.SSLCertVerificationError) for inner in error.args):
                raise ValueError(f"the registry's certificate is not trusted: {error}") from error
            raise Outage(f"the connection to the registry fails ({cause!s:.100})") from error

    def _check_target(self, url: str) -> None:
        """Raise ValueError unless the URL is a listed registry's, or is HTTPS to a public host.

        Requiring HTTPS defeats DNS rebinding: if the name later resolves to a private address, the
        server there has no certificate for it.
        """
        parts = urllib3.util.parse_url(url)  # the same parser as for the request
        if parts.netloc in self._listed_hosts and parts.scheme in ("http", "https"):
            return
        try:
            found = socket.getaddrinfo((parts.host or "").strip("[]"), 443, type=socket.SOCK_STREAM)
        except socket.gaierror:  # an outbound proxy may still know the name
            found = []
        if parts.scheme != "https" or not all(is_public_address(str(e[4][0])) for e in found):
            raise ValueError(
                f"the registry refers to {parts.netloc!s:.100}, which is neither a public HTTPS host nor "
                "in workspaces.registries"
            )


def _find_proxy(url: str) -> urllib3.util.Url | None:
    try:
        return find_proxy(urllib3.util.parse_url(url)) if url.startswith("https:") else None
    except InvalidProxy as error:
        raise PullFailed(
            f"No image can be pulled until an administrator corrects the server's environment. {error}"
        ) from error


@functools.cache
def _open_pool(proxy: urllib3.util.Url | None) -> urllib3.PoolManager:
    tls = ssl.create_default_context()
    if proxy is None:
        return urllib3.PoolManager(maxsize=_MAX_IDLE_CONNECTIONS, ssl_context=tls)
    return urllib3.ProxyManager(
        proxy._replace(auth=None).url,
        proxy_headers=make_basic_auth("Proxy-Authorization", proxy),
        maxsize=_MAX_IDLE_CONNECTIONS,
        ssl_context=tls,
    )


def _read_retry_after(response: urllib3.BaseHTTPResponse) -> float:
    """Return the seconds for which the registry asks to wait, or 0 if it names no valid time."""
    try:
        return urllib3.Retry().get_retry_after(response) or 0.0
    except urllib3.exceptions.InvalidHeader:
        return 0.0


def _read_small_body(response: urllib3.BaseHTTPResponse) -> bytes:
    body = response.read(MAX_IMAGE_DOCUMENT_BYTES)
    if response.read(1):  # this also notices a body that was cut off
        raise ValueError("its manifest or configuration is too large")
    return body


def _retry_corrupt[T](download: Callable[[], T], observer: PullObserver) -> T:
    for failures in range(1, _MAX_CORRUPT_DOWNLOADS):
        try:
            return download()
        except (_Corrupt, zstd.ZstdError) as error:
            observer.wait(exponential_delay(failures, 1.0, _MAX_RETRY_SECONDS), str(error))
    return download()


class _ChunkReader(io.RawIOBase):
    """A file that has these chunks."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._current = io.BytesIO()

    def read(self, size: int = -1) -> bytes:
        while not (data := self._current.read(size)) and (chunk := next(self._chunks, b"")):
            self._current = io.BytesIO(chunk)
        return data


def _expand_zstd(chunks: Iterator[bytes], size: int) -> Iterator[bytes]:
    """Yield the chunks of a layer of ``size`` bytes, decompressed if they start as zstd does."""
    head = b""
    while len(head) < len(_ZSTD_MAGIC) and (more := next(chunks, b"")):
        head += more
    chunks = itertools.chain([head], chunks)
    if not head.startswith(_ZSTD_MAGIC):
        yield from chunks
        return
    with zstd.ZstdFile(_ChunkReader(chunks), options=_ZSTD_OPTIONS) as tar:
        while data := tar.read(_CHUNK_BYTES):
            if tar.tell() > _ALWAYS_ALLOWED_ZSTD_BYTES + _MAX_ZSTD_RATIO * size:
                raise ValueError("a layer expands too much")
            yield data


@contextlib.contextmanager
def _translate_errors(name: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, EOFError, RecursionError, msgspec.DecodeError, zstd.ZstdError) as error:
        raise PullFailed(
            f"The image {name} could not be pulled: {str(error)[:_MAX_REASON_CHARS]}. {UPLOAD_ADVICE}"
        ) from error
