"""The mongodb service of a judicator's node. It does without pymongo, which would cost Boot much memory."""

from __future__ import annotations

import os
import platform
import threading
from pathlib import Path

import msgspec

from accord.boot.pidfile import PidFile, identify
from accord.config import Settings, address, is_loopback, misconfigured

LEAST_CACHE = 0.25
"""GiB; mongod takes no less."""


class MongodLocation(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses of a node's mongod, and its folder."""

    name: str
    """The node's."""
    host: str
    """By which the other nodes reach it."""
    port: int
    folder: Path

    @classmethod
    def of(cls, settings: Settings) -> MongodLocation:
        if settings.mongodb.cache < LEAST_CACHE:
            raise misconfigured(f"mongodb.cache must be at least {LEAST_CACHE}.")
        return cls(
            name=settings.node.name or platform.node(),
            host=settings.node.host or platform.node(),
            port=settings.mongodb.port,
            folder=Path(settings.data) / "mongodb",
        )

    @property
    def address(self) -> str:
        return address(self.host.strip("[]"), self.port)

    @property
    def local(self) -> str:
        """``host:port`` for this machine."""
        return self.address if is_loopback(self.host) else f"127.0.0.1:{self.port}"

    @property
    def ready(self) -> PidFile:
        """Names the service's process once its mongod belongs to the cluster's replica set."""
        return PidFile(self.folder / "ready")

    def tell_ready(self) -> None:
        own = identify(os.getpid())
        if own and self.ready.read() != own:
            self.ready.write(own)

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @property
    def key(self) -> Path:
        return self.folder / "key"

    def prepare(self, key: str) -> None:
        """Make the folders, and the key file that nobody else may read, else mongod refuses it."""
        self.data.mkdir(parents=True, exist_ok=True, mode=0o700)
        new = self.key.with_suffix(".new")
        new.unlink(missing_ok=True)
        with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            file.write(key)
        new.replace(self.key)
        self.ready.clear()


def run(settings: Settings, stop: threading.Event) -> None:
    """Run the node's mongod until ``stop``. Raises Invalid for wrong settings, Unavailable where it ended."""
    from accord.boot.mongodb import service

    service.run(settings, stop)


def ready(settings: Settings) -> bool:
    """Return whether ``run``, in another process, has mongod in the cluster's replica set, with a primary."""
    return MongodLocation.of(settings).ready.running() is not None
