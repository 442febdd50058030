"""What a gateway asks of a workspace's executor. Judicators relay it in memory, without reading it.

All state is on the executor, so a call may be sent again through another judicator. The executor performs
a call with the same ID only once, and a call names the generation of the sandbox that it is for.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping

import msgspec

from accord.apps.workspaces.model import CommandRecord, Expiry
from accord.core.model.network import NetworkRules
from accord.core.model.result import Content

MAX_CHUNK_BYTES = 256 << 10
"""Of a process's input or output in one call."""
READ_WAIT_SECONDS = 3.0


class _Operation(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """What a call performs."""


class Start(_Operation, frozen=True, kw_only=True):
    """Start a process, and return its ``ProcessInfo``."""

    argv: tuple[str, ...]
    """For a helper, its name and its arguments as a JSON list; see ``guest.helpers``."""
    cwd: str
    env: Mapping[str, str] = {}
    is_helper: bool = False
    commits: bool = True
    """Whether the workspace's file changes are stored before its end is reported."""
    has_stdin: bool = False
    terminal: tuple[int, int] | None = None
    """Rows and columns."""
    timeout: float = 0.0
    """Seconds after which it is killed, or 0."""
    tag: str = ""
    """If a running process has the same tag, that one is returned instead."""
    is_internal: bool = False
    """True if a gateway has started it for its own purposes."""
    is_visitor: bool = False
    """True if the process connects an anonymous client to a public port."""
    text: str = ""
    """How it appears in the workspace's history. If empty, it does not."""


class Read(_Operation, frozen=True, kw_only=True):
    """Return ``Output``, after waiting briefly if there is none."""

    process: str
    offset: int


class TakeLines(_Operation, frozen=True, kw_only=True):
    """Return as ``Output`` the complete lines since the last such call, without waiting."""

    process: str


class Control(_Operation, frozen=True, kw_only=True):
    """Act on a process, in the order of the fields."""

    process: str | int
    """Its ID or its pid."""
    terminal: tuple[int, int] | None = None
    data: bytes = b""
    closes_stdin: bool = False
    signal: int = 0
    """For its process group."""
    detaches: bool = False
    """Nobody reads its output any more, so it must not wait for that."""


class ListProcesses(_Operation, frozen=True, kw_only=True):
    """Return the ``ProcessInfo`` of each running process, except for helpers."""


class Commit(_Operation, frozen=True, kw_only=True):
    """Store the file changes, and return ``Usage``."""

    merges_all: bool = False


class Measure(_Operation, frozen=True, kw_only=True):
    """Return ``Usage``."""


class Refresh(_Operation, frozen=True, kw_only=True):
    """Read the workspace's document again, and return once the sandbox is in line with it."""


Operation = Start | Read | TakeLines | Control | ListProcesses | Commit | Measure | Refresh


class ProcessInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A process. ``offset`` is where its next output will be."""

    id: str
    pid: int
    offset: int
    start: Start


class End(msgspec.Struct, frozen=True, kw_only=True):
    """How a process has ended."""

    exit_code: int | None = None
    signal: int | None = None
    timed_out: bool = False

    def describe(self) -> str:
        if self.timed_out:
            return "timed out"
        return f"signal {self.signal}" if self.exit_code is None else f"exit code {self.exit_code}"


class Output(msgspec.Struct, frozen=True, kw_only=True):
    """A part of a process's output. ``end`` comes with the last part."""

    chunks: tuple[tuple[str, bytes], ...]
    """Each with its stream: ``stdout``, ``stderr`` or ``terminal``."""
    next_offset: int
    end: End | None = None


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """What a workspace uses, and may use. Sizes are in bytes."""

    memory: int
    disk: int
    max_disk: int
    cpus: int
    cpu_load: float
    """The share of these CPUs that it has used recently."""
    has_processes: bool


class FileInfo(msgspec.Struct, frozen=True, kw_only=True):
    """What the helpers tell of a file."""

    path: str
    mode: int
    size: int
    modified_at: float
    link_target: str
    xattrs: Mapping[str, str]


class FileEvent(msgspec.Struct, frozen=True, kw_only=True):
    """A change in a watched directory."""

    kind: str
    """``create``, ``write``, ``remove``, ``rename`` or ``chmod``."""
    name: str
    info: FileInfo | None


class Call(msgspec.Struct, frozen=True, kw_only=True):
    """An encoded ``Operation`` on its way to an executor."""

    id: str
    executor: str
    session: str
    workspace: str
    generation: int
    operation: bytes


class Outcome(enum.StrEnum):
    """What has become of a call."""

    DONE = "done"
    FAILED = "failed"
    """The operation raised an error."""
    PENDING = "pending"
    """The executor may have it. Send it again for the result."""
    NOT_STARTED = "not_started"
    """This attempt has had no effect."""
    LOST = "lost"
    """The sandbox has ended while the operation ran."""


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The response to a call."""

    id: str
    outcome: Outcome
    result: bytes = b""
    error_code: str = ""
    message: str = ""


class Calls(msgspec.Struct, frozen=True):
    """The calls that an executor receives at once."""

    items: tuple[Call, ...]


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """An executor's offer to run workspaces."""

    name: str
    session: str
    architecture: str
    cores: int
    max_memory: int
    """The bytes that all of its workspaces may reserve."""
    free_memory: int
    slots_by_user: Mapping[str, float] = {}
    """The memory that users' workspaces reserve, in slots' shares of the machine."""


class Hosts(msgspec.Struct, frozen=True):
    """The hosts that one judicator has heard from recently."""

    items: tuple[Host, ...]


class Update(msgspec.Struct, frozen=True, kw_only=True):
    """An executor's news of a workspace. It is ignored unless the generation is the latest one."""

    workspace: str
    generation: int
    commit_count: int = 0
    layers: tuple[Content, ...] = ()
    """They count only with a higher ``commit_count`` than the stored one, so a late copy is harmless."""
    commands: tuple[CommandRecord, ...] = ()
    is_release: bool = False
    restart_reason: str = ""


class Updates(msgspec.Struct, frozen=True):
    """What an executor reports at once."""

    items: tuple[Update, ...]


class Lease(msgspec.Struct, frozen=True, kw_only=True):
    """Permission to keep a workspace's sandbox."""

    seconds_left: float
    on_expiry: Expiry
    network_rules: NetworkRules = NetworkRules()


class Leases(msgspec.Struct, frozen=True):
    """By workspace. A sandbox without one must be destroyed."""

    items: Mapping[str, Lease]
