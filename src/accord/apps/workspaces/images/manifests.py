"""Finds the manifest for one architecture, as the OCI image specification describes it (image-index.md).

An index may contain further indexes, and its entries need not name a platform. Anyone can publish one, so
the search is bounded.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

import msgspec

from accord.core.model.ids import Digest
from accord.core.model.images import MAX_LAYERS
from accord.core.model.result import Content

MANIFEST_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
_CONFIG_TYPES = (
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
)
MAX_INDEX_DEPTH = 4
MAX_FOLLOWED_ENTRIES = 16
"""Of all indexes of one image together. A registry may count each as a pull."""


class _Platform(msgspec.Struct):
    os: str = ""
    architecture: str = ""


class _Descriptor(msgspec.Struct, rename="camel", omit_defaults=True):
    media_type: str
    digest: Annotated[str, msgspec.Meta(pattern=r"^sha256:[0-9a-f]{64}\Z")]
    size: Annotated[int, msgspec.Meta(gt=0, le=1 << 40)]
    platform: _Platform | None = None

    @property
    def content(self) -> Content:
        return Content(digest=Digest(self.digest.removeprefix("sha256:")), size=self.size)


class _Index(msgspec.Struct):
    manifests: tuple[_Descriptor, ...] | None = None
    """None if the document is not an index."""


class Manifest(msgspec.Struct):
    """The blobs of an image for one platform."""

    config: _Descriptor
    layers: Annotated[list[_Descriptor], msgspec.Meta(max_length=MAX_LAYERS)]


class FoundManifest(msgspec.Struct, frozen=True):
    """The result of ``find_manifest``."""

    documents: tuple[bytes, ...]
    """The indexes that lead to the manifest, the outermost first, and then the manifest itself."""
    manifest: Manifest
    config: bytes


def find_manifest(version: str, architecture: str, read: Callable[[str], bytes]) -> FoundManifest:
    """Return the manifest that a tag or digest stands for on Linux with this architecture.

    ``read`` takes a path below the repository's URL. Raises ValueError, msgspec's DecodeError, and the
    errors of ``read``.
    """
    search = _Search(_Platform("linux", architecture), read)
    found = search.visit((read(f"manifests/{version}"),), must_check_config=False)
    if found is None:
        raise ValueError(f"it has no version for linux/{architecture}")
    return found


class _Search:
    """One depth-first search through an image's indexes."""

    def __init__(self, platform: _Platform, read: Callable[[str], bytes]) -> None:
        self._platform = platform
        self._read = read
        self._followed_count = 0

    def visit(
        self, documents: tuple[bytes, ...], *, must_check_config: bool
    ) -> FoundManifest | None:
        """Search from the last of ``documents``. Return None if it has nothing for the platform."""
        entries = msgspec.json.decode(documents[-1], type=_Index).manifests
        if entries is None:
            return self._read_image(documents, must_check_config=must_check_config)
        if len(documents) > MAX_INDEX_DEPTH:
            raise ValueError(f"its indexes are nested more than {MAX_INDEX_DEPTH} deep")

        # The specification says to ignore other media types.
        known = [entry for entry in entries if entry.media_type in MANIFEST_TYPES]
        matching = [entry for entry in known if entry.platform == self._platform]
        unlabelled = [entry for entry in known if entry.platform in (None, _Platform())]

        for entry in (*matching, *unlabelled):
            self._followed_count += 1
            if self._followed_count > MAX_FOLLOWED_ENTRIES:
                raise ValueError(
                    f"the first {MAX_FOLLOWED_ENTRIES} entries of its index have no version for "
                    f"linux/{self._platform.architecture}"
                )

            document = self._read(f"manifests/{entry.digest}")
            is_unlabelled = entry.platform != self._platform
            if found := self.visit((*documents, document), must_check_config=is_unlabelled):
                return found
        return None

    def _read_image(
        self, documents: tuple[bytes, ...], *, must_check_config: bool
    ) -> FoundManifest | None:
        # An entry without a platform may be for another one, or may be an artifact such as a signature.
        try:
            manifest = msgspec.json.decode(documents[-1], type=Manifest)
        except msgspec.ValidationError:
            if must_check_config:
                return None
            raise
        if must_check_config and manifest.config.media_type not in _CONFIG_TYPES:
            return None

        config = self._read(f"blobs/{manifest.config.digest}")
        if must_check_config and msgspec.json.decode(config, type=_Platform) != self._platform:
            return None
        return FoundManifest(documents, manifest, config)
