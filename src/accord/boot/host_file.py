"""Records which host uses a data directory, so that commands on other hosts can leave it alone.

SQLite's write-ahead log needs shared memory. A process on a second host that opens the database over a
network file system can therefore corrupt it, even if it only reads.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from accord.boot.pidfile import read_boot_id
from accord.system.clock import BackgroundLoop, SystemClock
from accord.system.disk import replace_file

_HEARTBEAT_SECONDS = 10.0
HEARTBEAT_TIMEOUT_SECONDS = 90.0
"""A host that has not touched the file for this long counts as dead. It allows for clock skew."""


class Host(msgspec.Struct, frozen=True):
    """A running kernel, and its name."""

    name: str
    boot_id: str


def identify_host() -> Host:
    return Host(socket.gethostname(), read_boot_id())


class HostFile:
    """The file that names the host of a data directory's owner, for as long as that runs."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @contextlib.contextmanager
    def hold(self) -> Iterator[None]:
        """Name this host during the block. Raises OSError."""
        self._touch()
        heartbeat = BackgroundLoop("host", self._touch, SystemClock())
        heartbeat.start()
        try:
            yield
        finally:
            heartbeat.stop()
            self._path.unlink(missing_ok=True)

    def _touch(self) -> float:
        host = identify_host()  # a laptop's name can change with its network
        if self._read() == host:
            os.utime(self._path)  # this needs no free space
        else:
            replace_file(self._path, msgspec.json.encode(host))
        return _HEARTBEAT_SECONDS

    def _read(self) -> Host | None:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=Host)
        except (OSError, msgspec.DecodeError):
            return None

    def find_other_host(self, is_locked: Callable[[], bool]) -> str | None:
        """Return the name of another host on which the owner is running, or None if there is none.

        ``is_locked`` returns whether the owner's lock is held.
        """
        own = identify_host()
        recorded = self._read()
        if recorded is None or recorded == own:
            return None
        if is_locked():
            return recorded.name

        # The lock is reliable after a reboot, and in a new container on the same kernel. But many network
        # file systems keep each host's locks to itself.
        if recorded.name == own.name or recorded.boot_id == own.boot_id:
            return None
        try:
            age = SystemClock().now() - self._path.stat().st_mtime
        except FileNotFoundError:  # the owner has just stopped
            return None
        return recorded.name if age < HEARTBEAT_TIMEOUT_SECONDS else None
