"""The images that a run has pulled.

A pull only resolves the tag to a digest. The layers go to the executor that later runs the container.
"""

from __future__ import annotations

import hashlib
import re

from accord.apps.docker.errors import Missing, PullFailed, Refused, Unsupported
from accord.apps.docker.gateway import PERMANENT_ERRORS, Gateway
from accord.client import AccordClientError, NotFound
from accord.client.workspace_model import ImageConfig
from accord.core.model.images import IMAGE_ARCHITECTURES

_HUB_PREFIX_PATTERN = re.compile(r"^((index\.)?docker\.io/)?(library/(?!.*/))?")
_MIN_ID_CHARS = 4


class Image(ImageConfig):
    """An image, as Docker identifies it."""

    @property
    def id(self) -> str:
        # A snapshot has the manifest of its base image.
        return "sha256:" + hashlib.sha256(f"{self.template} {self.digest}".encode()).hexdigest()

    def check_platform(self, platform: str) -> None:
        """Raise Unsupported unless the image is for this ``OS/ARCHITECTURE/VARIANT``, or that is empty."""
        parts = {IMAGE_ARCHITECTURES.get(part, part) for part in platform.lower().split("/")[:2]}
        if not parts <= {"", "linux", self.architecture}:
            raise Unsupported(
                f"the platform {platform} on this server",
                f"Its executors run the image for linux/{self.architecture}. Ask for that.",
            )


class Images:
    """The table of images by name. Each method changes it in one step, so threads can share it."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._by_name: dict[str, Image] = {}

    def pull(self, name: str, platform: str) -> Image:
        """Raises Missing, Refused or PullFailed."""
        name = normalize_name(name)
        try:
            image = Image.from_json(self._gateway.call(lambda client: client.get_image(name)).raw)
        except NotFound as error:
            raise Missing(f"No such image: {name}. {error.message}") from error
        except PERMANENT_ERRORS as error:
            raise Refused(f"Cannot pull {name}. {error.message}") from error
        except AccordClientError as error:
            raise PullFailed(f"Cannot pull {name}. {error.message}") from error
        image.check_platform(platform)
        self._by_name[name] = image
        return image

    def find(self, name: str) -> Image:
        """Return a pulled image by its name, or by the start of its ID. Raises Missing."""
        if image := self._by_name.get(normalize_name(name)):
            return image
        prefix = name.removeprefix("sha256:")
        for image in self.list_all():
            if len(prefix) >= _MIN_ID_CHARS and image.id.startswith(f"sha256:{prefix}"):
                return image
        raise Missing(f"No such image: {name}")

    def list_all(self) -> list[Image]:
        return list({image.id: image for image in self._by_name.copy().values()}.values())

    def list_names(self, image: Image) -> list[str]:
        return [name for name, other in self._by_name.copy().items() if other == image]

    def remove(self, name: str) -> list[str]:
        """Forget a name, or all names of an ID, and return them. Executors evict layers themselves."""
        names = self.list_names(self.find(name))
        if normalize_name(name) in names:
            names = [normalize_name(name)]
        for removed in names:
            self._by_name.pop(removed, None)
        return names


def normalize_name(name: str) -> str:
    """Return a reference as Docker displays it.

    >>> normalize_name("docker.io/library/debian"), normalize_name("localhost:5000/a")
    ('debian:latest', 'localhost:5000/a:latest')
    """
    name = _HUB_PREFIX_PATTERN.sub("", name)
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"
