"""The server settings for workspaces: ``[workspaces]`` in the configuration."""

from __future__ import annotations

from pathlib import Path

from accord.config import AppSettings, Settings
from accord.core.model.errors import Invalid
from accord.core.scheduling.user_share import DEFAULT_USER_SHARE


class WorkspaceSettings(AppSettings, frozen=True, kw_only=True):
    """Settings of workspaces; see docs/howto/training/workspaces.md."""

    TABLE = "workspaces"
    ROLES = ("executor", "gateway")
    IN_BYTES = ("disk_bytes",)
    IN_SECONDS = ("checkpoint_seconds", "idle_seconds")

    memory_share: float = 0.5
    """The share of an executor's memory that workspaces may reserve. 0: it runs none."""
    memory_overcommit: float = 1.0
    """Above 1, the memory limits of an executor's workspaces may add up to this multiple of its
    ``memory_share``. If they really use more than that share, some are lost. It needs cgroups.
    """
    user_share: float = DEFAULT_USER_SHARE
    """The fraction of an executor's workspace memory, file descriptors, and space and inodes for images
    that one user may reserve, and of a gateway's streams. It applies to the amount that other users have
    not reserved. Set it to 1 on a server with only one user.
    """
    single_user: bool = False
    """Give workspaces only the user root, for an executor that has no range of uids. Changing a file's
    owner then has no effect, and requests for other users are refused.
    """
    copy_files_only: bool = False
    """Let snapshots and forks through E2B's API leave out running processes, unless the request explicitly
    asks for memory. Otherwise they are refused while processes run.
    """
    disk_bytes: int = 10 << 30
    """The maximum size of the files that one workspace adds to its image, in bytes."""
    checkpoint_seconds: float = 0.5
    """After this long without requests or processes, a workspace's files are stored. Changes of over 64 MiB
    wait for at least a minute.
    """
    idle_seconds: float = 600.0
    """After this long without requests, a workspace that is paused or has no processes frees its memory."""
    domain: str = ""
    """The gateway serves a workspace's ports at ``PORT-ID.DOMAIN``, and E2B's API at ``api.DOMAIN``. Use a
    domain that the website does not share. Empty: ports can be reached only with E2B's headers.
    """
    students: tuple[str, ...] = ()
    """The students who may use workspaces: user names, ``course:NAME`` for the tokens that a course has
    issued, or ``*`` for all. Other submitters always may.
    """
    registries: tuple[str, ...] = ()
    """The registries from which images are pulled, such as ``docker.io``, or
    ``docker.io=mirror.example:5000`` for a mirror. Executors pull for workspaces, and gateways for
    autograders.
    """
    registry_credentials: str = ""
    """A file in the format of Docker's ``config.json``, with which an executor pulls private images.
    Everyone who may use its pool can then pull whatever those accounts can read.
    """

    def check(self, settings: Settings) -> None:
        if not self.registry_credentials:
            return
        path = Path(self.registry_credentials).expanduser().resolve()
        visible = ["/usr", *(mount.source for mount in settings.sandbox.mounts)]
        visible += [
            source for language in settings.executor.languages for source in language.mounts
        ]
        for source in visible:
            if path.is_relative_to(Path(source).expanduser().resolve()):
                raise Invalid(
                    f"Programs could read workspaces.registry_credentials, because sandboxes see {source}. "
                    "Move the file."
                )

    @property
    def host_names(self) -> tuple[str, ...]:
        return (f"*.{self.domain}",) if self.domain else ()
