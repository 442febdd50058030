"""The layout and locks of the data directory."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import msgspec

from accord.boot import pidfile
from accord.boot.errors import AlreadyRunning, BootError
from accord.boot.host_file import HEARTBEAT_TIMEOUT_SECONDS, HostFile
from accord.boot.pidfile import PidFile
from accord.config import Settings, format_address
from accord.system.linux_constants import O_PATH
from accord.system.locks import FileLock

_SERVICE_SUBDIRS = ("assimilated", "etcd", "executor", "mongodb", "node", "store")
"""Subdirectories that the services create."""


def make_private_dir(directory: Path) -> None:
    """Create a directory that only its owner can access, or tighten the permissions of an existing one.

    A directory that belongs to another user (a volume) or is shared by all users (/tmp) is left unchanged.
    """
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    info = directory.stat()
    is_ours = os.geteuid() in (0, info.st_uid) and not info.st_mode & stat.S_ISVTX
    if is_ours and info.st_mode & 0o077:
        directory.chmod(info.st_mode & 0o700)


def _restrict_to_owner(path: Path, owner: int) -> None:
    """Remove group and other permissions from a file or directory that belongs to the uid ``owner``.

    Root may run this in an ordinary user's directory. Using an O_NOFOLLOW descriptor keeps that user from
    redirecting the chmod with a symlink.
    """
    with contextlib.suppress(FileNotFoundError):  # a running service removed it
        fd = os.open(path, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            info = os.fstat(fd)
            is_file_or_dir = stat.S_ISDIR(info.st_mode) or stat.S_ISREG(info.st_mode)
            if is_file_or_dir and info.st_uid == owner and info.st_mode & 0o077:
                Path(f"/proc/self/fd/{fd}").chmod(info.st_mode & 0o700)
        finally:
            os.close(fd)


class DataLayout(msgspec.Struct, frozen=True):
    """The paths within one data directory."""

    root: Path

    @property
    def run_dir(self) -> Path:
        """The directory for pid files, locks and generated configuration."""
        return self.root / "run"

    @property
    def log_dir(self) -> Path:
        """The directory with each service's log, and Boot's own."""
        return self.root / "logs"

    def create_dirs(self) -> None:
        """Create the directories and make existing ones private: they hold programs, secrets and keys.

        Every command calls this before it opens the store or starts a service.
        """
        existing = [
            directory for name in _SERVICE_SUBDIRS if (directory := self.root / name).is_dir()
        ]
        try:
            make_private_dir(self.root)
        except OSError as error:  # a container's user may have no home directory
            message = f"{self.root} cannot be created: {error.strerror}."
            raise BootError(f"{message} Choose another with --data or ACCORD_DATA.") from error
        owner = os.geteuid() or self.root.stat().st_uid
        # An executor may be running, and its sandboxes read this directory with their own uids.
        libraries = self.root / "executor" / "libraries"
        for directory in (self.run_dir, self.log_dir, *existing):
            directory.mkdir(exist_ok=True, mode=0o700)
            for path in (directory, *directory.iterdir()):
                if path != libraries:
                    _restrict_to_owner(path, owner)
        for service in ("judicator", "gateway", "proxy"):
            self.service_dir(service).mkdir(exist_ok=True, mode=0o700)

    @contextlib.contextmanager
    def claim(self) -> Iterator[None]:
        """Create the directories, and make this process their only owner within the context.

        Enter it before changing anything that a running server uses: certificates, logs,
        configuration, the store's schema. Raises AlreadyRunning.
        """
        self.check_host()
        self.create_dirs()
        lock = self.lock("boot")
        pid_file = self.pid_file("boot")
        if not lock.acquire():
            pid = owner.pid if (owner := pid_file.read_if_alive()) else None
            raise AlreadyRunning(
                f"Accord is already running in {self.root} (pid {pid or 'unknown'}). "
                f"Stop it with: kill {pid or 'PID'}, or choose another directory with --data."
            )
        try:
            self.url_file.unlink(missing_ok=True)  # stale if the last owner was killed
            if identity := pidfile.identify_process(os.getpid()):
                pid_file.write(identity)
            with self._host_file.hold():
                yield
        finally:
            self.url_file.unlink(missing_ok=True)
            pid_file.clear()
            lock.release()

    @property
    def _host_file(self) -> HostFile:
        return HostFile(self.run_dir / "host")

    def check_host(self) -> None:
        """Raise AlreadyRunning if another host has claimed the directory. Call it before you open SQLite."""
        if host := self._host_file.find_other_host(self.lock("boot").is_held):
            raise AlreadyRunning(
                f"Accord is running in {self.root} on the host {host}, and access from another host can "
                f"corrupt its database. Run this command on {host}. If that host has crashed, try again "
                f"in {HEARTBEAT_TIMEOUT_SECONDS:.0f} seconds."
            )

    def service_dir(self, service: str) -> Path:
        """Return the directory for a service's socket. The service may own it, unlike ``run_dir``."""
        return self.run_dir / f"{service}.d"

    def pid_file(self, service: str) -> PidFile:
        return PidFile(self.run_dir / f"{service}.pid")

    def lock(self, service: str) -> FileLock:
        return FileLock(self.run_dir / f"{service}.lock")

    def heartbeat_file(self, service: str) -> Path:
        """Return the file that a healthy service touches every few seconds."""
        return self.run_dir / f"{service}.alive"

    @property
    def isolation_warning_file(self) -> Path:
        """The file with the warning about weak isolation.

        It is written by the executor before its first heartbeat, for the command that started it.
        """
        return self.root / "executor" / "isolation_warning.txt"

    def read_isolation_warning(self) -> str:
        """Return why the executor's isolation is weak, without a final period; empty if it is not."""
        path = self.isolation_warning_file
        return path.read_text(encoding="utf-8").rstrip(".") if path.exists() else ""

    def log_file(self, service: str) -> Path:
        return self.log_dir / f"{service}.log"

    def config_file(self, service: str) -> Path:
        """Return the file that Boot writes a service's settings to."""
        return self.run_dir / f"{service}.settings.json"

    @property
    def url_file(self) -> Path:
        """The file that holds the running server's URL."""
        return self.run_dir / "url"


def move_aside(directory: Path) -> Path:
    """Rename a server's data directory to ``former-N`` so that it starts empty. Return the new path."""
    number = 1
    while (backup := directory.with_name(f"former-{number}")).exists():
        number += 1
    return directory.rename(backup)


LOOPBACK_HOST = "127.0.0.1"


class LocalNode(msgspec.Struct, frozen=True):
    """A cluster node on this machine: its data directory and its settings."""

    data_dir: Path
    settings: Settings

    @property
    def name(self) -> str:
        """The node's name in the cluster."""
        return self.settings.node.name

    @property
    def role(self) -> str:
        """The node's role: ``judicator``, ``executor`` or ``gateway``."""
        return self.settings.node.role

    @property
    def layout(self) -> DataLayout:
        return DataLayout(self.data_dir)

    @property
    def boot_process(self) -> pidfile.ProcessIdentity | None:
        """The node's Boot process, or None if it is not running."""
        return self.layout.pid_file("boot").read_if_alive()

    @property
    def state(self) -> str:
        """The node's state: ``ready``, ``starting`` or ``stopped``."""
        if self.boot_process is None:
            return "stopped"
        return "ready" if self.layout.url_file.exists() else "starting"

    @property
    def etcd_address(self) -> str:
        """The ``host:port`` on which the node's etcd serves clients."""
        return format_address(self.settings.node.host, self.settings.etcd.client_port)


class NodePlacement:
    """Decides where the nodes of a cluster run. By default, all run directly on this machine."""

    def host_for(self, name: str, role: str) -> str:  # noqa: ARG002  # used by subclasses
        return LOOPBACK_HOST

    def wrap_command(self, node: LocalNode, argv: list[str]) -> list[str]:  # noqa: ARG002  # used by subclasses
        """Return a command that runs ``argv`` in the node's environment."""
        return argv
