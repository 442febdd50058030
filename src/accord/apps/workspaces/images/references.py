"""The names of images, and the registries that an administrator allows."""

from __future__ import annotations

import re
from collections.abc import Iterable

import msgspec

from accord.core.model.errors import Invalid

DOCKER_HUB = "docker.io"
UPLOAD_ADVICE = "You can upload it instead: accord env create NAME --image REFERENCE"
_DOCKER_HUB_ALIASES = ("index.docker.io", "registry-1.docker.io")
_REFERENCE_PATTERN = re.compile(
    r"(?:([\w.-]+(?:\.[\w-]+|:\d+)|localhost)/)?(\w[\w.-]*(?:/\w[\w.-]*)*)"
    r"(?::(\w[\w.-]*))?(?:@(sha256:[0-9a-f]{64}))?",
    re.ASCII,
)
_MAX_REFERENCE_CHARS = 500


class Reference(msgspec.Struct, frozen=True):
    """The name of an image. ``version`` is a tag or a digest."""

    registry: str
    path: str
    version: str

    @property
    def repository(self) -> str:
        return f"{self.registry}/{self.path}"

    def __str__(self) -> str:
        return f"{self.repository}{'@' if ':' in self.version else ':'}{self.version}"


def parse_reference(text: str) -> Reference | None:
    """Return the parts of an image's name, or None if it is malformed.

    >>> str(parse_reference("debian"))
    'docker.io/library/debian:latest'
    >>> parse_reference("localhost:5000/a/b:1").registry, parse_reference("a/../b")
    ('localhost:5000', None)
    """
    if len(text) > _MAX_REFERENCE_CHARS:
        return None
    if (match := _REFERENCE_PATTERN.fullmatch(text.removeprefix("docker://"))) is None:
        return None
    registry = normalize_registry(match[1] or DOCKER_HUB)
    path = match[2]
    if registry == DOCKER_HUB and "/" not in path:
        path = f"library/{path}"
    return Reference(registry, path, match[4] or match[3] or "latest")


def normalize_registry(host: str) -> str:
    return DOCKER_HUB if host in _DOCKER_HUB_ALIASES else host


def parse_registries(entries: Iterable[str]) -> dict[str, str]:
    """Return where each registry of the setting ``workspaces.registries`` is read, as HOST or HOST/PATH.

    >>> parse_registries(["ghcr.io", "docker.io=mirror.example/hub"])
    {'ghcr.io': 'ghcr.io', 'docker.io': 'mirror.example/hub'}
    """
    pairs = (entry.partition("=") for entry in entries)
    return {normalize_registry(registry): mirror or registry for registry, _, mirror in pairs}


def refuse_registry(registry: str) -> Invalid:
    return Invalid(
        f"This server pulls no images from {registry}. Ask an administrator to add it to "
        f"workspaces.registries, on the executors and the gateways. {UPLOAD_ADVICE}"
    )
