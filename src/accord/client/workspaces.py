"""A client for workspaces.

The ``accord`` commands use this client and Accord's own HTTP API. Users' programs use E2B's client.
"""

from __future__ import annotations

import base64
import contextlib
import copy
import json
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Literal, Self, TypedDict, Unpack
from urllib.parse import quote

from accord.client.api import Client
from accord.client.errors import AccordClientError
from accord.client.workspace_model import (
    Build,
    End,
    ImageConfig,
    Output,
    Process,
    SignalScope,
    StreamName,
    Workspace,
    refine_error,
)

_BUILD_POLL_SECONDS = 0.5
_PROGRESS_INTERVAL_SECONDS = 5.0
_START_SECONDS = 3600.0
"""The timeout for starting a workspace. The first workspace on an executor waits for its image."""
_READ_SECONDS = 60.0
LONG_READ_WAIT_SECONDS = 30.0
"""The longest that a read may wait for output. Long waits cost the server far less than short ones."""
WAITED_HEADER = "Accord-Waited"
"""The response header with the seconds for which a request to a process has waited for no outage."""
_RETRY_DELAYS_SECONDS = (0.5,) * 60


class WorkspaceOptions(TypedDict, total=False):
    """The options of a new workspace. Sizes are in bytes, and times in seconds."""

    timeout: float
    on_timeout: Literal["kill", "pause"]
    memory: int | None
    lost_at_memory_limit: bool
    cpus: float | None
    processes: int | None
    cwd: str
    env: Mapping[str, str]
    metadata: Mapping[str, str]
    network: bool
    tunnel: bool
    extra_hosts: Sequence[tuple[str, str]]
    keeps_complete_checkpoint: bool


class ProcessOptions(TypedDict, total=False):
    """The options of a new process. ``wait`` is the seconds to wait for its first output."""

    user: str
    cwd: str
    env: Mapping[str, str]
    timeout: float
    stdin: bool
    idle: bool
    terminal: tuple[int, int] | None
    wait: float


class WorkspaceClient:
    """A client of the workspace API. Thread-safe. Workspaces are named by their IDs.

    All methods raise AccordClientError, including its subclasses in ``workspace_model``.
    """

    def __init__(self, client: Client) -> None:
        self._http = client._http  # The private transport is shared within the client package.
        self._key: str | None = None
        self._extra_seconds = _START_SECONDS
        self._restart_count: int | None = None
        self.waited_seconds = 0.0
        """For a copy with a key: the part of its latest response's delay that no outage has caused."""

    def copy_with_key(
        self, key: str, extra_seconds: float, restart_count: int | None = None
    ) -> Self:
        """Return a client for one request, which the caller retries itself with this idempotency key.

        ``extra_seconds`` is added to the timeout. No process starts if the workspace has been lost more
        than ``restart_count`` times.
        """
        other = copy.copy(self)
        other._key = key
        other._extra_seconds = extra_seconds
        other._restart_count = restart_count
        return other

    # -- workspaces --------------------------------------------------------------------------

    def create(self, template: str = "base", **options: Unpack[WorkspaceOptions]) -> Workspace:
        """Return a new workspace, once it runs."""
        return Workspace.from_json(self._send("POST", "workspaces", template=template, **options))

    @contextlib.contextmanager
    def report_pulls(self, template: str, report: Callable[[str], None]) -> Iterator[None]:
        """During the block, let another thread pass the progress of a template's pull to ``report``."""
        done = threading.Event()

        def watch() -> None:
            with contextlib.suppress(AccordClientError):  # the block's own request reports it
                while not done.wait(_PROGRESS_INTERVAL_SECONDS):
                    texts = (w.pull_progress for w in self.list_all() if w.template == template)
                    if text := next(filter(None, texts), ""):
                        report(text)

        threading.Thread(target=watch, daemon=True).start()
        try:
            yield
        finally:
            done.set()

    def get(self, workspace: str) -> Workspace:
        return Workspace.from_json(self._send("GET", "workspaces", workspace))

    def list_all(self, metadata: Mapping[str, str] = {}) -> list[Workspace]:
        """Return the caller's workspaces that have this metadata, the newest first."""
        pairs = [f"{key}:{value}" for key, value in metadata.items()]
        workspaces: list[Workspace] = []
        cursor = ""
        while True:
            page = self._send("GET", "workspaces", metadata=pairs, cursor=cursor)
            workspaces += map(Workspace.from_json, page["items"])
            if not (cursor := page["next"]):
                return workspaces

    def delete(self, workspace: str) -> None:
        self._send("DELETE", "workspaces", workspace)

    def pause(self, workspace: str, *, keep_processes: bool = False) -> Workspace:
        """Store the files, and free the memory unless the processes are kept."""
        return self._change(workspace, "pause", keep_processes=keep_processes)

    def resume(self, workspace: str, timeout: float | None = None) -> Workspace:
        """Set a new timeout in seconds, by default the first one. That also ends a pause."""
        return self._change(workspace, "resume", timeout=timeout)

    def restore(self, workspace: str) -> Workspace:
        """Let a lost workspace continue from its last checkpoint."""
        return self._change(workspace, "restore")

    def fork(self, workspace: str) -> Workspace:
        """Return a new workspace with the same files."""
        return self._change(workspace, "fork")

    def _change(self, workspace: str, action: str, **fields: object) -> Workspace:
        return Workspace.from_json(self._send("POST", "workspaces", workspace, action, **fields))

    # -- images and snapshots ----------------------------------------------------------------

    def get_image(self, name: str) -> ImageConfig:
        """Look up a reference, an environment or a snapshot, without pulling its layers."""
        return ImageConfig.from_json(self._send("GET", "images", name=name))

    def create_snapshot(self, workspace: str, name: str) -> None:
        self._send("POST", "workspaces", workspace, "snapshots", name=name)

    def delete_snapshot(self, name: str) -> None:
        self._send("DELETE", "snapshots", name)

    def build(
        self, snapshot: str, *, image: str, archive: str, directory: str, script: str
    ) -> Build:
        """Unpack an uploaded archive into an image and run a script. Return once that has ended."""
        path = "snapshots", snapshot, "builds"
        fields = {"image": image, "archive": archive, "directory": directory, "script": script}
        build = Build.from_json(self._send("POST", *path, **fields))

        while build.status == "building":
            self._http.sleep(_BUILD_POLL_SECONDS)
            build = Build.from_json(self._send("GET", *path, build.id))
        return build

    def save_build(self, snapshot: str, build: Build, environment: str) -> None:
        """Store a build's image as an environment."""
        path = "snapshots", snapshot, "builds", build.id, "environment"
        self._send("POST", *path, name=environment)

    # -- processes ---------------------------------------------------------------------------

    def start(
        self, workspace: str, command: str | Sequence[str], **options: Unpack[ProcessOptions]
    ) -> Process:
        """Start a line for a shell, or a program with its arguments."""
        return self._start(workspace, "processes", command=command, **options)

    def connect(self, workspace: str, port: int, data: bytes, *, wait: float = 0.0) -> Process:
        """Start a process whose streams are a TCP connection to a port, and send the first bytes."""
        return self._start(workspace, "connections", port=port, data=_encode(data), wait=wait)

    def pack(self, workspace: str, path: str, *, has_content: bool, wait: float = 0.0) -> Process:
        """Start a process that prints a path's status as a line of JSON, and then its tar archive."""
        action = "pack" if has_content else "stat"
        return self._start(workspace, "archives", action=action, path=path, wait=wait)

    def unpack(self, workspace: str, path: str, *, owner: str, keep_types: bool) -> Process:
        """Start a process that extracts its input, a tar archive, into a directory."""
        fields = {"action": "unpack", "path": path, "owner": owner, "keep_types": keep_types}
        return self._start(workspace, "archives", **fields)

    def _start(self, workspace: str, kind: str, **fields: object) -> Process:
        path = "workspaces", workspace, kind
        started = self._send("POST", *path, restart_count=self._restart_count, **fields)

        output = Output.from_json(started["output"]) if started["output"] else Output()
        return Process(
            workspace=workspace,
            id=started["id"],
            pid=started["pid"],
            generation=started["generation"],
            start_number=started["start_number"],
            checkpoint_start_count=started["checkpoint_start_count"],
            first_output=output,
            git_timed_out=started["git_timed_out"],
            tunnel=started["tunnel"] or "",
        )

    def read(self, process: Process, offset: int, wait: float = LONG_READ_WAIT_SECONDS) -> Output:
        """Return the output from an offset on, or none after at most ``wait`` seconds."""
        return Output.from_json(self._call_process("GET", process, offset=offset, wait=wait))

    def shorten_reads(self, process: Process) -> None:
        """Make the reads that other threads have sent return within a few seconds."""
        self._call_process("POST", process, shorten_reads=True)

    def wait(self, process: Process, write: Callable[[StreamName, bytes], object]) -> End:
        """Pass each piece of a process's output to ``write``, and return how the process has ended."""
        reader = self.copy_with_key(process.id, _READ_SECONDS)
        output = process.first_output
        while True:
            for chunk in output.chunks:
                write(*chunk)
            if output.end:
                return output.end
            output = reader._read_despite_outage(process, output.next_offset)

    def _read_despite_outage(self, process: Process, offset: int) -> Output:
        for delay in _RETRY_DELAYS_SECONDS:
            try:
                return self.read(process, offset)
            except AccordClientError as error:
                if not error.retryable:
                    raise
            self._http.sleep(delay)
        return self.read(process, offset)

    def write(self, process: Process, data: bytes) -> None:
        """Send input. Raises Invalid if the process does not take it."""
        self._call_process("POST", process, data=_encode(data))

    def write_some(self, process: Process, data: bytes) -> int:
        """Send as much input as the process reads within a few seconds, and return that many bytes."""
        return int(self._call_process("POST", process, data=_encode(data), partial=True)["written"])

    def close_input(self, process: Process) -> None:
        self._call_process("POST", process, close=True)

    def send_signal(self, process: Process, number: int, scope: SignalScope = "group") -> None:
        self._call_process("POST", process, signal=number, signal_scope=scope)

    def resize(self, process: Process, rows: int, columns: int) -> None:
        self._call_process("POST", process, terminal=(rows, columns))

    def _call_process(self, method: str, process: Process, **fields: object) -> Any:
        path = "workspaces", process.workspace, "processes", process.id
        return self._send(method, *path, **fields)

    def _send(self, method: str, *parts: str, **fields: object) -> Any:
        """Send a request to the path ``/api/v1/PART/PART``. Return the response's JSON, if it has any."""
        try:
            response = self._http.request(
                method,
                "/api/v1/" + "/".join(quote(part, safe="") for part in parts),
                idempotent=method == "GET" and self._key is None,
                extra_time=self._extra_seconds,
                headers={"Idempotency-Key": self._key} if self._key else {},
                json=fields if method == "POST" else None,
                params=None if method == "POST" else fields,
            )
        except AccordClientError as error:
            raise refine_error(error) from error.__cause__
        self.waited_seconds = float(response.headers.get(WAITED_HEADER, 0))
        return json.loads(response.content) if response.content else None


def _encode(data: bytes) -> str:
    return base64.b64encode(data).decode()
