"""The folders, files and locks of the data directory."""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
from pathlib import Path

import msgspec

from accord.boot import pidfile
from accord.boot.pidfile import PidFile
from accord.config import Settings

_OTHERS = ("assimilated", "etcd", "executor", "mongodb", "node", "pools", "store")
"""Folders of the data directory that the services make."""


def make_private(folder: Path) -> None:
    """Make a folder that only its owner can open, also where it exists with wider rights.

    A folder that belongs to another account, such as a volume, or that all accounts share, such as /tmp,
    stays as it is.
    """
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    about = folder.stat()
    ours = os.geteuid() in (0, about.st_uid) and not about.st_mode & stat.S_ISVTX
    if ours and about.st_mode & 0o077:
        folder.chmod(about.st_mode & 0o700)


def _shut(path: Path, owner: int) -> None:
    """Take other accounts' rights to a folder or file of that owner.

    Root may do this in a folder of an ordinary user, who must not have it change a file of somebody else by a
    link. So it is done by a descriptor, to whatever that shows.
    """
    with contextlib.suppress(FileNotFoundError):  # a service that runs has removed it
        handle = os.open(path, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            about = os.fstat(handle)
            kind = stat.S_ISDIR(about.st_mode) or stat.S_ISREG(about.st_mode)
            if kind and about.st_uid == owner and about.st_mode & 0o077:
                Path(f"/proc/self/fd/{handle}").chmod(about.st_mode & 0o700)
        finally:
            os.close(handle)


class Layout(msgspec.Struct, frozen=True):
    """The folders and files of one platform."""

    data: Path

    @property
    def run(self) -> Path:
        """Pid files, locks and generated configuration."""
        return self.data / "run"

    @property
    def logs(self) -> Path:
        """One log for each service, and Boot's own."""
        return self.data / "logs"

    def make(self) -> None:
        """Make the folders, and make private what there is: programs, secrets and keys are in it.

        Every command calls this before it opens the store or starts something.
        """
        there = [folder for name in _OTHERS if (folder := self.data / name).is_dir()]
        make_private(self.data)
        owner = os.geteuid() or self.data.stat().st_uid
        for folder in (self.run, self.logs, *there):
            folder.mkdir(exist_ok=True, mode=0o700)
            for path in (folder, *folder.iterdir()):
                _shut(path, owner)

    def pid_file(self, service: str) -> PidFile:
        return PidFile(self.run / f"{service}.pid")

    def lock(self, service: str) -> FileLock:
        return FileLock(self.run / f"{service}.lock")

    def sign(self, service: str) -> Path:
        """Return a file that the service touches every few seconds while it works."""
        return self.run / f"{service}.alive"

    def log(self, service: str) -> Path:
        return self.logs / f"{service}.log"

    def config(self, service: str) -> Path:
        return self.run / f"{service}.json"

    @property
    def address(self) -> Path:
        """The file with the running platform's URL."""
        return self.run / "url"


def set_aside(folder: Path) -> Path:
    """Rename a server's folder, so that it can begin anew. Return the new path."""
    number = 1
    while (kept := folder.with_name(f"former-{number}")).exists():
        number += 1
    return folder.rename(kept)


class FileLock:
    """An exclusive lock on a file, which the kernel frees when the process ends."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._handle: int | None = None

    def acquire(self, *, wait: bool = False) -> bool:
        """Take the lock, where ``wait`` as soon as it is free; whether it was taken."""
        self.release()  # a lock of our own must not be waited for
        handle = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
        except BlockingIOError:
            os.close(handle)
            return False
        except BaseException:
            os.close(handle)
            raise
        self._handle = handle
        return True

    def release(self) -> None:
        """Give it back; may be called twice. The file stays: removing it would split the lock."""
        if self._handle is not None:
            os.close(self._handle)
            self._handle = None


HOST = "127.0.0.1"


class LocalNode(msgspec.Struct, frozen=True):
    """One node of the cluster: its folder, and the settings that it is started with."""

    folder: Path
    settings: Settings

    @property
    def name(self) -> str:
        """As the others know it."""
        return self.settings.node.name

    @property
    def role(self) -> str:
        """``judicator``, ``executor`` or ``gateway``."""
        return self.settings.node.role

    @property
    def layout(self) -> Layout:
        return Layout(self.folder)

    @property
    def boot(self) -> pidfile.Identity | None:
        """Its Boot, where that runs."""
        return self.layout.pid_file("boot").running()

    @property
    def state(self) -> str:
        """``ready``, ``starting`` or ``stopped``."""
        if self.boot is None:
            return "stopped"
        return "ready" if self.layout.address.exists() else "starting"

    @property
    def etcd(self) -> str:
        """``host:port`` at which its etcd serves clients."""
        return f"{self.settings.node.host}:{self.settings.etcd.client_port}"


class Placement:
    """Places the nodes of a cluster: here side by side on this machine."""

    def home(self, name: str, role: str) -> str:  # noqa: ARG002  # others tell them apart
        return HOST

    def within(self, node: LocalNode, argv: list[str]) -> list[str]:  # noqa: ARG002  # see above
        """Return the command that runs ``argv`` where the node belongs."""
        return argv
