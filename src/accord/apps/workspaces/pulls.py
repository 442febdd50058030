"""Pulls an image for a build, as the OCI distribution specification describes.

Anyone can publish an image, so nothing in one is trusted. Its blobs come only from its registry, whatever
``urls`` they name. They stream into the user's storage, whose quota applies to each chunk. The gateway sends
no credentials of its own, because every user could then pull what those can read.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import re
import socket
import sys
import urllib.request
from collections.abc import Callable, Iterator
from typing import IO, Annotated, cast
from urllib.parse import unquote, urlencode, urljoin, urlsplit

import msgspec
import urllib3
from werkzeug.datastructures import WWWAuthenticate

from accord.apps.workspaces.settings import WorkspaceSettings
from accord.config import is_loopback
from accord.core.model.errors import Invalid
from accord.core.model.ids import Digest, UserName
from accord.core.model.images import MAX_IMAGE_DOCUMENT_BYTES, MAX_LAYERS, parse_image
from accord.core.model.network import is_public_address
from accord.core.model.result import Content
from accord.core.model.spec import Image
from accord.gateway.api.blobs import BlobUpload
from accord.gateway.http.auth import Services

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_REFERENCE_PATTERN = re.compile(
    r"(?:([\w.-]+(?:\.[\w-]+|:\d+)|localhost)/)?(\w[\w.-]*(?:/\w[\w.-]*)*)"
    r"(?::(\w[\w.-]*))?(?:@(sha256:[0-9a-f]{64}))?",
    re.ASCII,
)
_MAX_REFERENCE_CHARS = 500
_MANIFEST_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
_TIMEOUT_SECONDS = 60.0
_MAX_REQUESTS_PER_OBJECT = 8
_CHUNK_BYTES = 256 << 10
_MAX_ZSTD_RATIO = 100
_ALWAYS_ALLOWED_ZSTD_BYTES = 16 << 20
_ZSTD_OPTIONS: dict[int, int] = {zstd.DecompressionParameter.window_log_max: 25}
"""The decoder's window takes at most 32 MiB."""
_UPLOAD_ADVICE = "You can upload it instead: accord env create NAME --image REFERENCE"
_DigestText = Annotated[str, msgspec.Meta(pattern=r"^sha256:[0-9a-f]{64}\Z")]


class Reference(msgspec.Struct, frozen=True):
    """The name of an image. ``version`` is a tag or a digest."""

    registry: str
    repository: str
    version: str


class _Platform(msgspec.Struct):
    os: str
    architecture: str


class _Descriptor(msgspec.Struct, rename="camel", omit_defaults=True):
    media_type: str
    digest: _DigestText
    size: int
    platform: _Platform | None = None


class _Index(msgspec.Struct):
    manifests: tuple[_Descriptor, ...] = ()


class _Manifest(msgspec.Struct, rename="camel"):
    schema_version: int
    config: _Descriptor
    layers: Annotated[list[_Descriptor], msgspec.Meta(max_length=MAX_LAYERS)]


class _Token(msgspec.Struct):
    token: str = ""
    access_token: str = ""


def parse_reference(text: str) -> Reference | None:
    """Return the parts of an image's name, or None if it is malformed.

    >>> parse_reference("debian")
    Reference(registry='docker.io', repository='library/debian', version='latest')
    >>> parse_reference("localhost:5000/a/b:1").registry, parse_reference("a/../b")
    ('localhost:5000', None)
    """
    if len(text) > _MAX_REFERENCE_CHARS:
        return None
    if (match := _REFERENCE_PATTERN.fullmatch(text.removeprefix("docker://"))) is None:
        return None
    registry = match[1] or "docker.io"
    repository = match[2]
    if registry == "docker.io" and "/" not in repository:
        repository = f"library/{repository}"
    return Reference(registry, repository, match[4] or match[3] or "latest")


class _Repository:
    """Reads from one repository. Raises Invalid if ``registries``, the setting, does not allow it."""

    def __init__(self, reference: Reference, registries: tuple[str, ...]) -> None:
        entries = (entry.partition("=") for entry in registries)
        sources = {registry: mirror or registry for registry, _, mirror in entries}
        if reference.registry not in sources:
            raise Invalid(
                f"This server pulls no images from {reference.registry}. Ask an administrator to add it "
                f"to workspaces.registries. {_UPLOAD_ADVICE}"
            )
        self._listed_hosts = {source.partition("/")[0] for source in sources.values()}
        host, _, path = f"{sources[reference.registry]}/{reference.repository}".partition("/")
        host = "registry-1.docker.io" if host == "docker.io" else host
        scheme = "http" if is_loopback(urlsplit(f"//{host}").hostname or "") else "https"
        self._base_url = f"{scheme}://{host}/v2/{path}/"
        self._scope = f"repository:{path}:pull"
        self._token = ""

    def open(self, path: str) -> IO[bytes]:
        """Return the body at a path, which may be a whole URL. Raises what ``_translate_errors`` handles."""
        url = urljoin(self._base_url, path)
        may_authenticate = url != path
        for _ in range(_MAX_REQUESTS_PER_OBJECT):
            self._check_target(url)
            is_registry = urlsplit(url)[:2] == urlsplit(self._base_url)[:2]
            headers = {"Accept": ", ".join((*_MANIFEST_TYPES, "*/*")), "Connection": "close"}
            if is_registry and self._token:
                headers["Authorization"] = f"Bearer {self._token}"
            response = _send_get(url, headers)
            if response.status == 200:
                return cast("IO[bytes]", response)
            response.close()
            if location := response.get_redirect_location():
                url = urljoin(url, location)
            elif response.status == 401 and is_registry and may_authenticate:
                may_authenticate = False
                self._authenticate(response.headers.get("WWW-Authenticate"))
            elif response.status in (401, 403, 404):
                raise ValueError("it does not exist, or it is private")
            else:
                raise ValueError(f"the registry responds with status {response.status}")
        raise ValueError("the registry redirects too often")

    def read_document(self, path: str) -> bytes:
        """Return a small body. If the path ends with a digest, the body has that digest."""
        with self.open(path) as body:
            document = body.read(MAX_IMAGE_DOCUMENT_BYTES + 1)
        if len(document) > MAX_IMAGE_DOCUMENT_BYTES:
            raise ValueError("its manifest or configuration is too large")
        if path.partition("/sha256:")[2] not in ("", hashlib.sha256(document).hexdigest()):
            raise ValueError("its manifest or configuration has the wrong digest")
        return document

    def _authenticate(self, header: str | None) -> None:
        """Get the token that the registry gives to anonymous clients."""
        challenge = WWWAuthenticate.from_header(header)
        if challenge is None or challenge.type != "bearer":
            raise ValueError("the registry needs a password")
        realm = urljoin(self._base_url, challenge.get("realm"))
        query = urlencode({"service": challenge.get("service") or "", "scope": self._scope})
        self._token = ""
        document = self.read_document(f"{realm}{'&' if '?' in realm else '?'}{query}")
        response = msgspec.json.decode(document, type=_Token)
        self._token = response.token or response.access_token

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


def _send_get(url: str, headers: dict[str, str]) -> urllib3.BaseHTTPResponse:
    """Send one request, through ``https_proxy`` if that is set. Redirects are left to the caller."""
    manager = urllib3.PoolManager()
    proxy_url = urllib.request.getproxies().get("https")
    if (
        proxy_url
        and url.startswith("https:")
        and not urllib.request.proxy_bypass(urlsplit(url).netloc)
    ):
        credentials = unquote(urllib3.util.parse_url(proxy_url).auth or "") or None
        manager = urllib3.ProxyManager(
            proxy_url, proxy_headers=urllib3.make_headers(proxy_basic_auth=credentials)
        )
    return manager.request(
        "GET",
        url,
        headers=headers,
        timeout=_TIMEOUT_SECONDS,
        retries=urllib3.Retry(3, respect_retry_after_header=False),
        redirect=False,
        preload_content=False,
        decode_content=False,
    )


@contextlib.contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except (
        OSError,
        EOFError,
        ValueError,
        RecursionError,
        urllib3.exceptions.HTTPError,
        msgspec.DecodeError,
        zstd.ZstdError,
    ) as error:
        raise Invalid(
            f"The image could not be pulled: {str(error)[:300]}. {_UPLOAD_ADVICE}"
        ) from error


class _LimitedReader(io.RawIOBase):
    """Hashes a stream, and raises Invalid once it exceeds ``max_bytes``. Each read calls ``check_wanted``."""

    def __init__(self, stream: IO[bytes], max_bytes: int, check_wanted: Callable[[], None]) -> None:
        self._stream = stream
        self._remaining = max_bytes
        self._check_wanted = check_wanted
        self.sha256 = hashlib.sha256()

    def read(self, size: int = _CHUNK_BYTES) -> bytes:
        self._check_wanted()
        with _translate_errors():
            data = self._stream.read(size)
            self._remaining -= len(data)
            if self._remaining < 0:
                raise ValueError("a layer is larger than its manifest says, or expands too much")
        self.sha256.update(data)
        return data


class Pull:
    """Copies one image into a user's storage. ``check_wanted`` is called often, and raises to cancel."""

    def __init__(
        self,
        services: Services,
        user: UserName,
        reference: Reference,
        check_wanted: Callable[[], None],
    ) -> None:
        self._services = services
        self._user = user
        self._version = reference.version
        self._check_wanted = check_wanted
        self._repository = _Repository(
            reference, WorkspaceSettings.of(services.settings).registries
        )
        self._blobs: dict[str, Content] = {}

    def run(self, name: str, architecture: str) -> Image:
        """Return the image, with ``name`` as its reference. Raises Invalid or StorageFull."""
        with _translate_errors():
            manifest = self._fetch_manifest(architecture)
            config = self._repository.read_document(f"blobs/{manifest.config.digest}")
            manifest.layers = [self._copy_layer(layer) for layer in manifest.layers]
        encoded = msgspec.json.encode(manifest)
        stored = self._store(io.BytesIO(encoded), len(encoded))
        self._store(io.BytesIO(config), len(config))
        return parse_image(
            stored,
            name,
            (),
            self._blobs.__getitem__,
            lambda blob: encoded if blob == stored else config,
        )

    def _fetch_manifest(self, architecture: str) -> _Manifest:
        document = self._repository.read_document(f"manifests/{self._version}")
        if entries := msgspec.json.decode(document, type=_Index).manifests:
            wanted = [
                entry for entry in entries if entry.platform == _Platform("linux", architecture)
            ]
            if not wanted:
                raise ValueError(f"it has no version for linux/{architecture}")
            document = self._repository.read_document(f"manifests/{wanted[0].digest}")
        return msgspec.json.decode(document, type=_Manifest)

    def _copy_layer(self, layer: _Descriptor) -> _Descriptor:
        """Store a layer, and return its descriptor. zstd is decompressed: few executors can read it."""
        digest = Digest(layer.digest.removeprefix("sha256:"))
        is_zstd = layer.media_type.endswith("zstd")
        if not is_zstd and self._services.judicator.blob_size_for(digest, self._user) == layer.size:
            self._blobs[digest] = Content(digest=digest, size=layer.size)
            return layer
        with self._repository.open(f"blobs/{layer.digest}") as body:
            if not is_zstd:
                self._store(body, layer.size, digest)
                return layer
            compressed = _LimitedReader(body, layer.size, self._check_wanted)
            # The manifest may overstate the size, but the registry's header does not.
            size = min(layer.size, getattr(body, "length_remaining", None) or layer.size)
            with zstd.ZstdFile(compressed, options=_ZSTD_OPTIONS) as tar:
                max_bytes = _ALWAYS_ALLOWED_ZSTD_BYTES + _MAX_ZSTD_RATIO * size
                blob = self._store(cast("IO[bytes]", tar), max_bytes)
        if compressed.sha256.hexdigest() != digest:
            raise ValueError("a layer has the wrong digest")
        return _Descriptor(
            "application/vnd.oci.image.layer.v1.tar", f"sha256:{blob.digest}", blob.size
        )

    def _store(self, stream: IO[bytes], max_bytes: int, digest: Digest | None = None) -> Content:
        name = self._services.ids.random_string()
        upload = BlobUpload(self._services.judicator, self._user, digest, name)
        upload.write(
            _LimitedReader(stream, max_bytes, self._check_wanted).read, 0, self._check_wanted
        )
        blob = upload.commit()
        self._blobs[blob.digest] = blob
        return blob
