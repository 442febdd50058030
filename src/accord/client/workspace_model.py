"""The results and errors of ``WorkspaceClient``. ``apps/workspaces/gateway/api.py`` describes each field."""

from __future__ import annotations

import base64
import dataclasses
import re
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any, Literal, NamedTuple

from accord.client.errors import AccordClientError, Unavailable
from accord.client.model import ApiModel

LossCause = Literal["workspace", "infrastructure", "unknown"]
StreamName = Literal["stdout", "stderr", "terminal"]
SignalScope = Literal["process", "group", "workspace"]
HOST_GATEWAY = "host-gateway"
"""Docker's word for the address at which a container reaches the client's machine."""
HOST_NAME_PATTERN = r"^[A-Za-z0-9_.-]{1,253}$"
MAX_EXTRA_HOSTS = 256
IDLE_LOOP_PATTERN = re.compile(
    r"while (true|:) ?; ?do sleep (inf|infinity|[\d.]+[smhd]?) ?; ?done;?"
    r"|(?P<trap>trap 'exit 0' TERM; )while :; do sleep \d+ & wait \$!; done"
)
"""The scripts for ``sh -c`` that count as an idle command, although they have a child."""
_SIGNAL_EXIT_BASE = 128


class NoRoom(Unavailable):
    """The server works, but has no capacity for the request yet. The request has had no effect."""


class SandboxEnded(Unavailable):
    """The sandbox that the request used has ended. The workspace's next request starts another."""

    retryable = False


class WorkspaceLost(SandboxEnded):
    """The workspace has lost processes or files. Every request fails until it is restored."""

    @property
    def caused_by(self) -> LossCause:
        cause: LossCause = self.document.get("caused_by", "unknown")
        return cause


def refine_error(error: AccordClientError) -> AccordClientError:
    """Return an error of the workspace API as the class of this module that describes it, if any."""
    error_class: type[AccordClientError]
    if error.document.get("lost"):
        error_class = WorkspaceLost
    elif "restarts" in error.document:
        error_class = SandboxEnded
    elif "no_room" in error.document or error.status == HTTPStatus.TOO_MANY_REQUESTS:
        error_class = NoRoom
    else:
        return error
    return error_class(error.message, code=error.code, status=error.status, document=error.document)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Loss(ApiModel):
    """A loss of a workspace's processes, and of its file changes since the last checkpoint."""

    at: str = ""
    reason: str
    caused_by: LossCause


@dataclasses.dataclass(frozen=True, kw_only=True)
class Command(ApiModel):
    """A command or a notebook cell in a workspace. ``outcome`` is empty while it runs."""

    command: str
    is_cell: bool = False
    started: str = ""
    seconds: float = 0.0
    outcome: str = ""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Workspace(ApiModel):
    """A workspace. In a list it has no image, commands or refused hosts, and only its latest loss."""

    id: str
    template: str
    state: Literal["pulling", "running", "idle", "paused", "lost"]
    pull_progress: str = ""
    image: str = ""
    created: str = ""
    expires: str = ""
    memory: int
    metadata: Mapping[str, str]
    executor: str = ""
    single_user: bool
    checkpoint: str = ""
    checkpoint_current: bool
    checkpoint_start_count: int | None = None
    restart_count: int
    restarts: Sequence[Loss]
    commands: Sequence[Command]
    running: Sequence[Command] | None = None
    has_processes: bool | None = None
    refused_hosts: Sequence[str]

    @staticmethod
    def _parse_nested(document: Mapping[str, Any]) -> dict[str, Any]:
        running = document.get("running")
        return {
            "running": None if running is None else [*map(Command.from_json, running)],
            "restarts": [Loss.from_json(loss) for loss in document["restarts"]],
            "commands": [Command.from_json(command) for command in document["commands"]],
        }


@dataclasses.dataclass(frozen=True, kw_only=True)
class ImageConfig(ApiModel):
    """An image's configuration. ``size`` is the bytes of its compressed layers."""

    template: str
    digest: str
    architecture: str
    size: int
    env: Mapping[str, str]
    user: str
    cwd: str
    entrypoint: Sequence[str]
    cmd: Sequence[str]
    stop_signal: str


@dataclasses.dataclass(frozen=True, kw_only=True)
class Build(ApiModel):
    """The build of a snapshot."""

    id: str
    status: Literal["building", "ready", "failed"]
    error: str


@dataclasses.dataclass(frozen=True, kw_only=True)
class End(ApiModel):
    """How a process has ended. It has either an exit code or a signal."""

    exit_code: int | None = None
    signal: int = 0
    timed_out: bool = False
    out_of_memory: bool = False
    refused_hosts: Sequence[str] = ()
    has_other_processes: bool = False

    @property
    def shell_exit_code(self) -> int:
        """The exit code as a shell reports it.

        >>> End(exit_code=3).shell_exit_code, End(signal=9).shell_exit_code
        (3, 137)
        """
        return _SIGNAL_EXIT_BASE + self.signal if self.exit_code is None else self.exit_code


class Chunk(NamedTuple):
    """A piece of a process's output."""

    stream: StreamName
    data: bytes


@dataclasses.dataclass(frozen=True, kw_only=True)
class Output:
    """A part of a process's output. The last part has ``end``."""

    chunks: Sequence[Chunk] = ()
    next_offset: int = 0
    end: End | None = None
    seconds: float | None = None
    """The time that the process has taken so far."""

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> Output:
        chunks = [
            Chunk(chunk["stream"], base64.b64decode(chunk["data"])) for chunk in document["chunks"]
        ]
        end = End.from_json({**document, "chunks": None}) if document["done"] else None
        return cls(
            chunks=chunks, next_offset=document["next_offset"], end=end, seconds=document["seconds"]
        )


@dataclasses.dataclass(frozen=True, kw_only=True)
class Process:
    """A process that has started."""

    workspace: str
    id: str
    pid: int
    generation: int
    start_number: int
    checkpoint_start_count: int | None
    first_output: Output
    """What has arrived with the response to its start."""
    git_timed_out: bool = False
    tunnel: str = ""
