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
import socket
import ssl
import sys
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from typing import Annotated, Protocol
from urllib.parse import urlencode, urljoin, urlsplit

import msgspec
import urllib3
from msgspec.structs import replace
from werkzeug.datastructures import WWWAuthenticate

from accord.apps.workspaces.images.credentials import Login, find_login
from accord.apps.workspaces.images.references import (
    DOCKER_HUB,
    UPLOAD_ADVICE,
    normalize_registry,
    parse_registries,
    refuse_registry,
)
from accord.client.proxies import InvalidProxy, find_proxy, make_basic_auth
from accord.config import is_loopback
from accord.core.model.errors import NotFound, PullFailed
from accord.core.model.failures import exponential_delay
from accord.core.model.ids import Digest
from accord.core.model.images import MAX_IMAGE_DOCUMENT_BYTES, MAX_LAYERS, parse_image
from accord.core.model.network import is_public_address
from accord.core.model.result import Content
from accord.core.model.spec import Image
from accord.ports.clock import Clock

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_ACCEPTED_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
    "*/*",
)
_TIMEOUT_SECONDS = 30.0
_OUTAGE_TIMEOUT_SECONDS = 120.0
"""A pull fails after this long without progress, or after the longer time if the registry asks to wait."""
_RETRY_AFTER_TIMEOUT_SECONDS = 600.0
_MIN_RETRY_SECONDS = 0.2
_MAX_RETRY_SECONDS = 10.0
_MAX_CORRUPT_DOWNLOADS = 4
_MAX_REQUESTS_PER_OBJECT = 8
_MAX_IDLE_CONNECTIONS = 64
_CHUNK_BYTES = 1 << 20
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_MAX_ZSTD_RATIO = 100
_ALWAYS_ALLOWED_ZSTD_BYTES = 16 << 20
_ZSTD_OPTIONS: dict[int, int] = {zstd.DecompressionParameter.window_log_max: 25}
"""The decoder's window takes at most 32 MiB."""


class _Platform(msgspec.Struct):
    os: str
    architecture: str


class _Descriptor(msgspec.Struct, rename="camel", omit_defaults=True):
    media_type: str
    digest: Annotated[str, msgspec.Meta(pattern=r"^sha256:[0-9a-f]{64}\Z")]
    size: Annotated[int, msgspec.Meta(gt=0, le=1 << 40)]
    platform: _Platform | None = None

    @property
    def content(self) -> Content:
        return Content(digest=Digest(self.digest.removeprefix("sha256:")), size=self.size)


class _Index(msgspec.Struct):
    manifests: tuple[_Descriptor, ...] = ()


class _Manifest(msgspec.Struct):
    config: _Descriptor
    layers: Annotated[list[_Descriptor], msgspec.Meta(max_length=MAX_LAYERS)]


class _Token(msgspec.Struct):
    token: str = ""
    access_token: str = ""


class _Outage(Exception):
    """A request may succeed later. ``retry_after`` is the seconds for which the registry asks to wait."""

    def __init__(self, reason: str, retry_after: float = 0.0) -> None:
        super().__init__(reason)
        self.retry_after = retry_after


class _Corrupt(ValueError):
    """A download is not what its digest and size say."""


class _Missing(Exception):
    """The object does not exist, or is private. Registries do not tell which."""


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

    def wait(self, outage: _Outage) -> None:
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
        host = "registry-1.docker.io" if host == DOCKER_HUB else host
        scheme = "http" if is_loopback(urlsplit(f"//{host}").hostname or "") else "https"
        self._base_url = f"{scheme}://{host}/v2/{path}/"
        self._scope = f"repository:{path}:pull"
        self._authorization = ""

    def resolve(
        self, version: str, architecture: str, observer: PullObserver
    ) -> tuple[Image, bytes]:
        """Return the image with this tag or digest, and its manifest.

        Raises NotFound, Invalid or PullFailed.
        """
        read = functools.partial(self._read_document, observer=observer)
        try:
            with _translate_errors(self._name):
                document = read(f"manifests/{version}")
                if entries := msgspec.json.decode(document, type=_Index).manifests:
                    document = read(f"manifests/{_choose_platform(entries, architecture).digest}")
                manifest = msgspec.json.decode(document, type=_Manifest)
                config = read(f"blobs/{manifest.config.digest}")
        except _Missing as error:
            alternative = (
                "the registry rejects the login in workspaces.registry_credentials"
                if self._login
                else "it is private. For workspaces, an administrator can set workspaces.registry_credentials"
            )
            raise NotFound(
                f"The image {self._name} ({version}) does not exist, or {alternative}. {UPLOAD_ADVICE}"
            ) from error

        for layer in manifest.layers:  # as ``download`` delivers them
            layer.media_type = layer.media_type.removesuffix("+zstd")

        own = Content(digest=Digest(hashlib.sha256(document).hexdigest()), size=len(document))
        blobs = {str(d.content.digest): d.content for d in (manifest.config, *manifest.layers)}
        documents = {own: msgspec.json.encode(manifest), manifest.config.content: config}
        image = parse_image(own, "", (), blobs.__getitem__, documents.__getitem__)
        return replace(image, repository=self._name, pulled_count=len(image.layers)), document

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
                "server read it. Push it again, or start from another image."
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
            except _Outage as outage:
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
            raise _Outage("the registry has closed the connection")

    def _read_document(self, path: str, observer: PullObserver) -> bytes:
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
            except _Outage as outage:
                retries.wait(outage)

    @contextlib.contextmanager
    def _open(self, path: str, headers: Mapping[str, str]) -> Iterator[urllib3.BaseHTTPResponse]:
        """Yield a successful response, after any redirects. Raises _Outage, _Missing or ValueError."""
        url = self._base_url + path
        may_authenticate = True
        for _ in range(_MAX_REQUESTS_PER_OBJECT):
            is_registry = urlsplit(url)[:2] == urlsplit(self._base_url)[:2]
            with self._get(url, headers, self._authorization if is_registry else "") as response:
                if location := response.get_redirect_location():
                    url = urljoin(url, location)
                elif response.status == 401 and is_registry and may_authenticate:
                    may_authenticate = False
                    self._authenticate(response.headers.get("WWW-Authenticate"))
                elif (
                    response.status in (401, 403) and not is_registry
                ):  # a signed URL may have expired
                    raise _Outage(f"the registry's storage responds with status {response.status}")
                else:
                    _check_status(response)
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
            with self._get(url, {}, basic if is_realm else "") as response:
                if not (location := response.get_redirect_location()):
                    _check_status(response)
                    return msgspec.json.decode(_read_small_body(response), type=_Token)
            url = urljoin(url, location)
        raise ValueError("the registry redirects too often")

    @contextlib.contextmanager
    def _get(
        self, url: str, headers: Mapping[str, str], authorization: str
    ) -> Iterator[urllib3.BaseHTTPResponse]:
        """Send one request. A network error, also while its body is read, raises _Outage."""
        self._check_target(url)
        all_headers = {"Accept": ", ".join(_ACCEPTED_TYPES), **headers}
        if authorization:
            all_headers["Authorization"] = authorization

        try:
            response = _open_pool(_find_proxy(url)).request(
                "GET",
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
            raise _Outage(f"the connection to the registry fails ({cause!s:.100})") from error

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


def _check_status(response: urllib3.BaseHTTPResponse) -> None:
    reason = f"the registry responds with status {response.status}"
    if response.status in (401, 403, 404):
        raise _Missing
    if response.status in (408, 429) or response.status >= 500:
        raise _Outage(reason, urllib3.Retry().get_retry_after(response) or 0.0)
    if response.status not in (200, 206):
        raise ValueError(reason)


def _read_small_body(response: urllib3.BaseHTTPResponse) -> bytes:
    body = response.read(MAX_IMAGE_DOCUMENT_BYTES)
    if response.read(1):  # this also notices a body that was cut off
        raise ValueError("its manifest or configuration is too large")
    return body


def _choose_platform(entries: Sequence[_Descriptor], architecture: str) -> _Descriptor:
    for entry in entries:
        if entry.platform == _Platform("linux", architecture):
            return entry
    raise ValueError(f"it has no version for linux/{architecture}")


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
            f"The image {name} could not be pulled: {str(error)[:300]}. {UPLOAD_ADVICE}"
        ) from error
