"""The stored state of workspaces and snapshots, and its rules."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from accord.core.model.ids import Digest, UserName
from accord.core.model.limits import MIB
from accord.core.model.network import NetworkRules
from accord.core.model.result import Content
from accord.core.model.spec import Environment

DEFAULT_MEMORY_BYTES = 512 * MIB
MIN_MEMORY_BYTES = 16 * MIB
DEFAULT_TIMEOUT_SECONDS = 300.0
MAX_TIMEOUT_SECONDS = 7 * 86400.0
PAUSED_TTL_SECONDS = 30 * 86400.0
MAX_HISTORY_ENTRIES = 50
"""Of the commands and of the restarts that a workspace remembers."""
_OWNER_KEY_CHARS = 8
_MAX_LAYERS, _MAX_LOADED_LAYERS = 32, 16
_MAX_SMALL_LAYERS, _SMALL_MERGE_BYTES = 4, 64 << 10
"""Rewriting this much costs less than a restart's requests for the separate layers."""


class Setup(msgspec.Struct, frozen=True, kw_only=True):
    """What a workspace starts from. Pausing, forking, a snapshot and a build all keep just this."""

    environment: Environment | None = None
    """An image, or packages on the executor's toolchains. None for only those toolchains."""
    layers: tuple[Content, ...] = ()
    """The changes to it, the oldest first. Those that are inline are compressed with zlib."""
    env: Mapping[str, str] = {}
    user: str = "user"
    """Selects ``HOME``. All processes have the uid 0 of the sandbox."""
    cwd: str = ""
    """Empty for the user's home."""
    start_commands: tuple[str, ...] = ()
    """If given, one that a new workspace runs in the background, and one that succeeds once it is ready."""
    memory: int = DEFAULT_MEMORY_BYTES
    cpus: int = 0
    """0 for all of the executor's."""

    @property
    def blobs(self) -> Iterator[Digest]:
        contents = (*(self.environment.contents if self.environment else ()), *self.layers)
        return (content.digest for content in contents if content.inline is None)


class Expiry(enum.StrEnum):
    """What happens to a workspace when its time is up."""

    KILL = "kill"
    FREEZE = "freeze"
    """It is paused. Its processes are suspended, for as long as an idle workspace keeps its sandbox."""
    STOP = "stop"
    """It is paused, and its processes are killed."""


class Restart(msgspec.Struct, frozen=True, kw_only=True):
    """A loss of all processes, and of file changes that were not yet acknowledged, that nobody asked for."""

    at: float
    reason: str


class CommandRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A command that has ended, for display."""

    id: str
    text: str
    started_at: float
    seconds: float
    outcome: str


class Workspace(msgspec.Struct, frozen=True, kw_only=True):
    """A workspace. All of its mutable state is this document, which changes by compare-and-swap."""

    id: str
    user: UserName
    secret: str
    """Grants access to its files and processes, for clients that send no other credentials."""
    template: str
    setup: Setup
    metadata: Mapping[str, str] = {}
    network: bool = False
    """Whether it may reach the hosts in ``sandbox.allowed_hosts``."""
    network_rules: NetworkRules = NetworkRules()
    has_private_ports: bool = False
    on_timeout: Expiry = Expiry.KILL
    resumes_on_request: bool = False
    timeout: float = DEFAULT_TIMEOUT_SECONDS
    created_at: float = 0.0
    expires_at: float = 0.0
    on_expiry: Expiry = Expiry.KILL
    """``on_timeout``, except after an explicit pause, which is an expiry at that moment."""
    generation: int = 0
    """Counts its sandboxes. Only the latest one can commit."""
    executor: str = ""
    """Empty while it has no sandbox."""
    session: str = ""
    """Identifies the executor's process."""
    commit_count: int = 0
    restart_count: int = 0
    restarts: tuple[Restart, ...] = ()
    commands: tuple[CommandRecord, ...] = ()

    @property
    def deleted_at(self) -> float:
        return self.expires_at + (0.0 if self.on_expiry is Expiry.KILL else PAUSED_TTL_SECONDS)

    def is_paused(self, now: float) -> bool:
        return now >= self.expires_at

    def release(self, now: float, restart_reason: str) -> Workspace:
        """Return it without a sandbox. A reason makes that a restart."""
        released = replace(self, executor="", session="")
        if not restart_reason:
            return released
        restarts = (*self.restarts, Restart(at=now, reason=restart_reason))[-MAX_HISTORY_ENTRIES:]
        return replace(released, restarts=restarts, restart_count=self.restart_count + 1)


class Deadline(msgspec.Struct, frozen=True, kw_only=True):
    """A change of when a workspace's time is up."""

    seconds: float
    pause: Expiry | None = None
    """Replaces ``on_timeout`` until it is resumed."""
    only_extends: bool = False


def move_deadline(workspace: Workspace, deadline: Deadline, now: float) -> Workspace:
    """Return the workspace with a new deadline. One in the future resumes it."""
    expires_at = now + deadline.seconds
    if deadline.only_extends:
        expires_at = max(expires_at, workspace.expires_at)
    return replace(
        workspace, expires_at=expires_at, on_expiry=deadline.pause or workspace.on_timeout
    )


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A ``Setup`` under a name. Several can have the same name: the latest one with a tag counts."""

    user: UserName
    name: str
    id: str
    tags: tuple[str, ...] = ("default",)
    setup: Setup = Setup()
    source: str = ""
    """The workspace that it was taken from."""
    created_at: float = 0.0
    expires_at: float | None = None
    """Set until its build has succeeded."""
    error: str = ""
    log: tuple[tuple[float, str], ...] = ()
    """The times and lines of its build."""

    @property
    def is_ready(self) -> bool:
        return self.expires_at is None


class Workspaces(msgspec.Struct, frozen=True):
    """Summaries, without layers, variables or history. The newest comes first."""

    items: tuple[Workspace, ...]
    now: float


class Snapshots(msgspec.Struct, frozen=True):
    """The newest comes first."""

    items: tuple[Snapshot, ...]


def owner_key(user: UserName) -> str:
    """Return the start of the IDs of a user's workspaces, so that listing them needs no index."""
    return hashlib.sha256(user.encode()).hexdigest()[:_OWNER_KEY_CHARS]


def count_inline_bytes(layers: Sequence[Content]) -> int:
    return sum(len(layer.inline or b"") for layer in layers)


def choose_merge(sizes: Sequence[int], loaded_count: int, used_bytes: int) -> int:
    """Return the first layer that the next commit replaces, or their number if it replaces none.

    A sandbox can merge all layers, or those after the ``loaded_count`` that it started with. A large layer
    is rewritten only once as much has been written after it.

    >>> choose_merge([10, 10], 0, 20), choose_merge([900 * MIB, *[10] * 31], 0, 900 * MIB)
    (2, 1)
    >>> choose_merge([900 * MIB] * 3, 0, 900 * MIB), choose_merge([10] * 32, 20, 320)
    (0, 0)
    >>> choose_merge([10] * 4, 2, 40), choose_merge([MIB, *[10] * 4], 1, MIB)
    (0, 1)
    """
    is_mostly_garbage = sum(sizes) > 2 * used_bytes + 16 * MIB
    if is_mostly_garbage or (len(sizes) >= _MAX_LAYERS and loaded_count >= _MAX_LOADED_LAYERS):
        return 0
    candidates = range(loaded_count, len(sizes))
    first: int
    for first in (0, *candidates):
        if len(sizes) - first >= _MAX_SMALL_LAYERS and sum(sizes[first:]) <= _SMALL_MERGE_BYTES:
            return first
    if len(sizes) < _MAX_LAYERS:
        return len(sizes)
    return next((n for n in candidates if sizes[n] <= sum(sizes[n + 1 :]) + MIB), loaded_count)
