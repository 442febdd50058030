"""The HTTP API for workspaces and snapshots."""

from __future__ import annotations

import base64
import contextlib
import math
import shlex
from collections.abc import Iterator
from typing import Annotated, Literal

from flask import Response, after_this_request, request
from msgspec.structs import asdict, replace
from pydantic import Base64Bytes, BaseModel, ConfigDict, Field, IPvAnyAddress
from werkzeug.exceptions import RequestEntityTooLarge

from accord.apps.workspaces.gateway import access, services
from accord.apps.workspaces.gateway.session import Session, shell_argv
from accord.apps.workspaces.model import (
    DEFAULT_TIMEOUT_SECONDS,
    MAX_PROCESSES,
    MAX_TIMEOUT_SECONDS,
    DeadlineChange,
    Expiry,
    LossCause,
    Workspace,
    add_commands,
)
from accord.apps.workspaces.protocol import (
    LONG_READ_WAIT_SECONDS,
    READ_WAIT_SECONDS,
    TUNNEL_ID,
    End,
    Output,
    ProcessInfo,
    Read,
    SignalScope,
)
from accord.client.workspace_model import HOST_NAME_PATTERN, MAX_EXTRA_HOSTS
from accord.client.workspaces import WAITED_HEADER
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.units import format_size
from accord.core.model.user import Role
from accord.gateway.api.abandoned import is_client_disconnected
from accord.gateway.api.documents import format_timestamp
from accord.gateway.api.intake.uploads import idempotency_key
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.auth import (
    current_caller,
    current_services,
    make_token_check,
    trade_upload_slot,
)
from accord.gateway.http.errors import api_blueprint, error_response
from accord.gateway.http.parsing import NoQuery, open_body
from accord.gateway.http.slow_clients import IS_STOPPING_KEY

api = api_blueprint("workspaces", "Workspaces", API_PREFIX)
FILES_PATH_PATTERN = f"{API_PREFIX}/workspaces/[^/]+/files"
Timeout = Annotated[float, Field(ge=0, le=MAX_TIMEOUT_SECONDS)]
TerminalSize = tuple[Annotated[int, Field(ge=1, le=1000)], Annotated[int, Field(ge=1, le=1000)]]
ExtraHost = tuple[
    Annotated[str, Field(pattern=HOST_NAME_PATTERN)], Literal["host-gateway"] | IPvAnyAddress
]


class _Body(BaseModel):
    model_config = ConfigDict(extra="forbid")


class WorkspacePath(BaseModel):
    """Identifies a workspace."""

    workspace_id: str


class ProcessPath(WorkspacePath):
    """Identifies a process."""

    process_id: str


class SnapshotPath(BaseModel):
    """Identifies the snapshots with a name, or with a name and a tag."""

    name: str


class WorkspaceIn(_Body):
    """A workspace to create."""

    template: str = Field(
        "base",
        description="A snapshot, an environment or an image. 'base' has the executor's own programs.",
    )
    timeout: Timeout = Field(
        DEFAULT_TIMEOUT_SECONDS, description="The workspace's lifetime, in seconds."
    )
    on_timeout: Literal["kill", "pause"] = "kill"
    memory: int | None = Field(
        None, ge=1, le=1 << 50, description="The memory limit in bytes. Default: the template's."
    )
    lost_at_memory_limit: bool | None = Field(
        None,
        description="Whether reaching the memory limit is a loss. Default: for an image, without 'memory'.",
    )
    cpus: float | None = Field(
        None, ge=0.01, le=4096, description="The limit on CPU time, in cores."
    )
    processes: int | None = Field(
        None, ge=1, le=MAX_PROCESSES, description="The limit on processes and threads."
    )
    cwd: str | None = Field(
        None,
        max_length=4096,
        pattern=r"^/[^\x00]*$",
        description="The default directory. It is created if necessary.",
    )
    env: dict[str, str] = {}
    metadata: dict[str, str] = {}
    network: bool = Field(
        False, description="Whether it may reach the hosts in sandbox.allowed_hosts."
    )
    tunnel: bool = Field(
        False,
        description="Whether its connections to host-gateway go to you, as for accord docker --forward. "
        "It needs 'network'.",
    )
    extra_hosts: list[ExtraHost] = Field(
        [],
        max_length=MAX_EXTRA_HOSTS,
        description="Pairs of a name and an address for its /etc/hosts. It needs an image.",
    )
    keeps_complete_checkpoint: bool = Field(
        False,
        description="Whether a loss of its processes leaves the last checkpoint that was taken without any, "
        "instead of the latest files. From that one you can repeat your commands.",
    )


class LossOut(BaseModel):
    """A loss of the processes, and of the file changes since the last checkpoint."""

    at: str | None
    reason: str
    caused_by: LossCause = Field(
        description="workspace: its own programs exceeded a limit. infrastructure: they did not."
    )


class RunningCommandOut(BaseModel):
    """A command or a notebook cell that has started."""

    command: str = Field(description="Its first 200 characters.")
    is_cell: bool
    started: str | None
    seconds: float = Field(description="The time that it has taken.")


class CommandOut(RunningCommandOut):
    """A command or a notebook cell that has ended."""

    outcome: str


class WorkspaceOut(BaseModel):
    """A workspace. In a list it has no image, commands or refused hosts, and only its latest loss."""

    id: str
    user: str
    template: str
    state: Literal["pulling", "running", "idle", "paused", "lost"] = Field(
        description="idle: the next request starts it. lost: requests fail until it is restored."
    )
    pull_progress: str = Field(
        description="How far the pull of its image is, in the state pulling."
    )
    image: str | None = Field(
        description="The reference by digest, if its image is in a registry. It is null in lists."
    )
    created: str | None
    expires: str | None = Field(description="When it is killed or paused, or when it was paused.")
    memory: int
    metadata: dict[str, str]
    executor: str | None = Field(
        description="The executor that runs it. Null if it is not running, and for teachers and students."
    )
    single_user: bool = Field(description="Whether root is its only user.")
    checkpoint: str | None = Field(description="When its files were last stored.")
    checkpoint_current: bool = Field(
        description="Whether it would survive the loss of its executor."
    )
    checkpoint_start_count: int | None = Field(
        description="The start_number of the last process that the checkpoint holds. Null if the checkpoint "
        "is incomplete, because the workspace had processes or shared memory."
    )
    restart_count: int = Field(description="How often it has been lost.")
    restarts: list[LossOut] = Field(description="The latest losses.")
    commands: list[CommandOut] = Field(description="The latest commands that have ended.")
    running: list[RunningCommandOut] | None = Field(
        default=None,
        description="What runs now, the oldest first. Only a GET of this workspace has it, and only if its "
        "executor responds.",
    )
    has_processes: bool | None = Field(
        default=None,
        description="Whether it has any process, also in the background. Null if 'running' is.",
    )
    refused_hosts: list[str] = Field(
        description="The first 20 hosts that sandbox.allowed_hosts denied it, as HOST or HOST:PORT."
    )


class WorkspacesOut(BaseModel):
    """A page of your workspaces, the newest first."""

    items: list[WorkspaceOut]
    next: str | None = Field(description="The cursor of the next page; null on the last.")


class WorkspacesQuery(NoQuery):
    """Selects a page of workspaces."""

    cursor: str = Field(default="", max_length=300, description="The previous page's 'next'.")
    limit: int = Field(
        default=services.MAX_WORKSPACE_PAGE_SIZE, ge=1, le=services.MAX_WORKSPACE_PAGE_SIZE
    )
    metadata: list[Annotated[str, Field(pattern=":", max_length=2048)]] = Field(
        default=[], max_length=64, description="key:value; may be repeated."
    )

    def split_metadata(self) -> list[tuple[str, str]]:
        """Return the keys and values that a workspace must have."""
        return [(key, value) for key, _, value in (text.partition(":") for text in self.metadata)]


class PauseIn(_Body):
    """How to pause."""

    keep_processes: bool = Field(
        False,
        description="Suspend the processes instead of ending them, for at most workspaces.idle_seconds.",
    )


class TimeoutIn(_Body):
    """A new timeout."""

    timeout: Timeout | None = Field(
        None,
        description="The new lifetime, in seconds from now. Default: the one given at creation.",
    )


class SnapshotIn(_Body):
    """A snapshot to take."""

    name: str = Field(
        description="The snapshot's name, as NAME or NAME:TAG. New workspaces can start from it."
    )


class SnapshotOut(BaseModel):
    """A snapshot."""

    name: str
    tags: list[str]
    created: str | None


class SnapshotsOut(BaseModel):
    """A page of your snapshots, by name."""

    items: list[SnapshotOut]
    next: str | None = Field(description="The cursor of the next page; null on the last.")


class SnapshotsQuery(NoQuery):
    """Selects a page of snapshots."""

    cursor: str = Field(default="", max_length=300, description="The previous page's 'next'.")


class ImageQuery(NoQuery):
    """Names an image."""

    name: str = Field(
        min_length=1, max_length=500, description="A reference, an environment or a snapshot."
    )


class ImageConfigOut(BaseModel):
    """An image's configuration."""

    template: str = Field(
        description="What to create a workspace from. It does not follow a registry's tag."
    )
    digest: str = Field(description="The SHA-256 of its manifest.")
    architecture: str
    size: int = Field(description="The bytes of its compressed layers.")
    env: dict[str, str]
    user: str
    cwd: str
    entrypoint: list[str]
    cmd: list[str]
    stop_signal: str


class _StartIn(_Body):
    wait: float = Field(
        0,
        ge=0,
        le=READ_WAIT_SECONDS,
        description="The seconds to wait for output, to save a request.",
    )
    restart_count: int | None = Field(
        None,
        ge=0,
        description="Fail if the workspace has been lost more often, even if it has been restored since.",
    )


class ConnectionIn(_StartIn):
    """A TCP connection to open."""

    port: int = Field(ge=1, le=65535)
    data: Base64Bytes = Field(b"", max_length=4096, description="The first bytes to send.")


class ArchiveIn(_StartIn):
    """A tar archive to read or write, as root."""

    action: Literal["stat", "pack", "unpack"] = Field(
        description="stat prints a line of JSON about the path. pack prints that line, and then an archive. "
        "unpack extracts its input into the path."
    )
    path: str = Field(max_length=4096, pattern=r"^/[^\x00]*$")
    owner: str = Field(
        "", max_length=200, description="The owner of unpacked files. Default: the archive's."
    )
    keep_types: bool = Field(
        False, description="Fail if a directory would replace a file, or a file a directory."
    )


class ProcessIn(_StartIn):
    """A command to start."""

    command: (
        Annotated[str, Field(max_length=100_000)] | Annotated[list[str], Field(min_length=1)]
    ) = Field(
        description="A command line, which runs in bash, or in sh if there is no bash. A list is a program "
        "and its arguments. That gets no variables but 'env' and HOME, and waits up to 15 minutes for a "
        "reader of its output.",
    )
    user: str = Field(
        "", description="USER or USER:GROUP, as names or numbers. Default: the template's."
    )
    cwd: str = ""
    env: dict[str, str] = {}
    timeout: Timeout = Field(0, description="The seconds after which it is killed, or 0.")
    stdin: bool = Field(False, description="Whether you will send input.")
    idle: bool = Field(
        False,
        description="Whether it is sleep, tail or a shell that only waits, and that you start again if its "
        "sandbox ends. Until it gets input, it does not keep the workspace from moving.",
    )
    terminal: TerminalSize | None = Field(
        None, description="The rows and columns of a terminal for it."
    )


class OutputQuery(NoQuery):
    """Where to continue."""

    offset: int = Field(0, ge=0, le=1 << 60, description="The previous response's next_offset.")
    wait: float = Field(
        READ_WAIT_SECONDS,
        ge=0,
        le=LONG_READ_WAIT_SECONDS,
        description="The most seconds to wait for output. A long wait costs the server far less.",
    )


class ChunkOut(BaseModel):
    """A piece of output."""

    stream: Literal["stdout", "stderr", "terminal"]
    data: str = Field(description="The bytes, in base64.")


class OutputOut(BaseModel):
    """A part of a process's output, and its exit status once it is done."""

    chunks: list[ChunkOut]
    next_offset: int
    done: bool
    exit_code: int | None
    signal: int | None
    timed_out: bool
    out_of_memory: bool = Field(
        description="Whether a process was killed at the memory limit meanwhile, or since the last command."
    )
    refused_hosts: list[str] = Field(
        description="Once it is done: the first 20 hosts that the workspace was refused meanwhile."
    )
    has_other_processes: bool = Field(
        description="Once it is done: whether the workspace still had a process that is not idle."
    )
    seconds: float | None = Field(
        description="The time that it has taken so far, including the wait for children that keep its output."
    )


class ProcessOut(BaseModel):
    """A process that has started."""

    id: str
    pid: int
    generation: int = Field(
        description="The serial number of the workspace's sandbox that runs it."
    )
    start_number: int = Field(
        description="Its place among the workspace's processes, from 1. A stat or a pack has the previous "
        "process's number. After a restore, the numbers go on from the checkpoint's."
    )
    checkpoint_start_count: int | None = Field(
        description="The workspace's, just before the start."
    )
    git_timed_out: bool = Field(
        description="Whether its sandbox ran out of time while it refreshed the checkpoint's git indexes."
    )
    tunnel: str | None = Field(
        description="The ID under which its sandbox's tunnel is read and written like a process, if any."
    )
    output: OutputOut | None = Field(description="Its first output, if the request has 'wait'.")


class InputOut(BaseModel):
    """The result of a partial write."""

    written: int = Field(description="The bytes that were sent. Send the rest again, with 'close'.")


class InputIn(_Body):
    """What to send to a process."""

    data: Base64Bytes = Field(b"", max_length=256 << 10)
    close: bool = Field(False, description="Close its standard input afterwards.")
    partial: bool = Field(
        False, description="Send only what the process reads within three seconds."
    )
    signal: int = Field(0, ge=0, le=64)
    signal_scope: SignalScope = Field("group", description="Which processes get the signal.")
    terminal: TerminalSize | None = Field(None, description="The new rows and columns.")
    shorten_reads: bool = Field(
        False,
        description="End the requests that have waited for its output for over three seconds.",
    )


class WorkspaceFileQuery(NoQuery):
    """Names a file."""

    path: str = Field(min_length=1, max_length=4096)


def workspace_out(workspace: Workspace) -> WorkspaceOut:
    """Return a workspace as the caller may see it."""
    commands = [
        CommandOut(
            command=c.text,
            is_cell=c.is_cell,
            started=format_timestamp(c.started_at),
            seconds=c.seconds,
            outcome=c.outcome,
        )
        for c in workspace.commands
    ]

    image = workspace.setup.image
    return WorkspaceOut(
        id=workspace.id,
        user=workspace.user,
        template=workspace.template,
        state=workspace.describe_state(current_services().clock.now()),
        pull_progress=workspace.pull_progress,
        image=image.pinned_reference if image and image.repository else None,
        created=format_timestamp(workspace.created_at),
        expires=format_timestamp(workspace.expires_at),
        memory=workspace.setup.memory,
        metadata=dict(workspace.metadata),
        executor=workspace.executor or None if current_caller().sees_machines else None,
        single_user=bool(workspace.is_single_user),
        checkpoint=format_timestamp(workspace.checkpoint_at),
        checkpoint_current=workspace.is_checkpoint_current,
        checkpoint_start_count=workspace.checkpoint_start_count,
        restart_count=workspace.loss_count,
        restarts=[
            LossOut(at=format_timestamp(loss.at), reason=loss.reason, caused_by=loss.caused_by)
            for loss in workspace.losses
        ],
        commands=commands,
        refused_hosts=[*workspace.refused_hosts],
    )


def live_workspace_out(session: Session) -> WorkspaceOut:
    """Return a workspace with what runs in it, which only its executor knows."""
    workspace = session.workspace
    if (commands := session.list_commands()) is None:
        return workspace_out(workspace)

    history = add_commands(workspace.commands, *commands.ended)
    document = workspace_out(replace(workspace, commands=history))
    document.has_processes = commands.has_processes

    now = current_services().clock.now()
    document.running = [
        RunningCommandOut(
            command=command.text,
            is_cell=command.is_cell,
            started=format_timestamp(command.started_at),
            seconds=max(0.0, now - command.started_at),
        )
        for command in commands.running
    ]
    return document


def _open_process(path: ProcessPath) -> tuple[Session, str]:
    generation, _, process_id = path.process_id.partition("-")
    if not (
        generation.isascii() and generation.isdigit() and len(generation) < 10 and int(generation)
    ):
        raise NotFound("There is no such process.")
    return _open_metered(path.workspace_id, int(generation)), process_id


def _open_for_start(path: WorkspacePath, body: _StartIn) -> Session:
    session = _open_metered(path.workspace_id)
    if body.restart_count is not None:
        session.expect_loss_count(body.restart_count)
    return session


def _open_metered(workspace_id: str, generation: int = 0) -> Session:
    """Return a session, and let the response say for how long the request has merely waited for a program."""
    session = services.open_session(workspace_id, generation=generation)

    @after_this_request
    def add_header(response: Response) -> Response:
        response.headers[WAITED_HEADER] = f"{session.outages.count_waited_seconds():.3f}"
        return response

    return session


@api.post("/workspaces", responses={201: WorkspaceOut}, operation_id="create_workspace")
def create(body: WorkspaceIn) -> Response:
    """Create a workspace, and return once it runs."""
    access.require_permission()
    context = current_services()
    user = current_caller().user
    if body.tunnel and not body.network:
        raise Invalid("A tunnel needs a network.", field="tunnel")
    # IPv6 allows any text as a scope, which would end up in /etc/hosts.
    if any("%" in str(address) for _, address in body.extra_hosts):
        raise Invalid("An address cannot have a scope.", field="extra_hosts")

    setup = services.customize(
        services.find_request_setup(body.template), body.env, body.memory, None
    )
    setup = replace(setup, **body.model_dump(include={"processes", "cwd"}, exclude_none=True))
    if body.lost_at_memory_limit is not None:
        setup = replace(setup, is_lost_at_memory_limit=body.lost_at_memory_limit)
    if body.cpus:
        setup = replace(
            setup, cpus=math.ceil(body.cpus), cpu_quota=body.cpus if body.cpus % 1 else 0.0
        )

    fields = body.model_dump(
        include={"timeout", "metadata", "network", "keeps_complete_checkpoint"}
    )
    fields["has_tunnel"] = body.tunnel
    fields["extra_hosts"] = tuple((name, str(address)) for name, address in body.extra_hosts)
    on_timeout = Expiry.KILL if body.on_timeout == "kill" else Expiry.STOP
    with services.hold_stream(user, is_creating=True):
        session = services.create_workspace(
            context, user, body.template, setup, on_timeout=on_timeout, **fields
        )
    return json_response(workspace_out(session.workspace), 201)


@api.get("/workspaces", responses={200: WorkspacesOut}, operation_id="list_workspaces")
def index(query: WorkspacesQuery) -> Response:
    """List your workspaces."""
    page = services.list_workspace_page(query.cursor, query.limit, metadata=query.split_metadata())
    return json_response(WorkspacesOut(items=[*map(workspace_out, page.items)], next=page.next))


@api.get("/workspaces/<workspace_id>", responses={200: WorkspaceOut}, operation_id="get_workspace")
def show(path: WorkspacePath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Return a workspace, with what runs in it now, and its latest commands and losses."""
    session = services.open_session(path.workspace_id, is_reading=True)
    return json_response(live_workspace_out(session))


@api.delete("/workspaces/<workspace_id>", responses={204: None}, operation_id="delete_workspace")
def delete(path: WorkspacePath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Kill a workspace, and delete its files. Its snapshots stay."""
    services.delete_workspace(path.workspace_id)
    return Response(status=204)


@api.post(
    "/workspaces/<workspace_id>/pause",
    responses={200: WorkspaceOut},
    operation_id="pause_workspace",
)
def pause(path: WorkspacePath, body: PauseIn) -> Response:
    """Store the files and free the memory. A paused workspace stays until it is deleted."""
    session = services.open_session(path.workspace_id)
    session.check_not_lost()
    if not session.workspace.is_paused(current_services().clock.now()):
        with services.hold_session(session):
            services.pause(session, keeps_processes=body.keep_processes)
    return json_response(workspace_out(session.workspace))


@api.post(
    "/workspaces/<workspace_id>/resume",
    responses={200: WorkspaceOut},
    operation_id="resume_workspace",
)
def resume(path: WorkspacePath, body: TimeoutIn) -> Response:
    """Set a new timeout, which also resumes a paused workspace."""
    session = services.open_session(path.workspace_id)
    session.move_deadline(
        DeadlineChange(seconds=session.workspace.timeout if body.timeout is None else body.timeout)
    )
    return json_response(workspace_out(session.workspace))


@api.post(
    "/workspaces/<workspace_id>/restore",
    responses={200: WorkspaceOut},
    operation_id="restore_workspace",
)
def restore(path: WorkspacePath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Let a lost workspace continue from its last checkpoint, without its processes."""
    session = services.open_session(path.workspace_id)
    with services.hold_session(session):
        services.restore(session)
    return json_response(workspace_out(session.workspace))


@api.post(
    "/workspaces/<workspace_id>/fork", responses={201: WorkspaceOut}, operation_id="fork_workspace"
)
def fork(path: WorkspacePath, body: TimeoutIn) -> Response:
    """Create a workspace with the same files, but none of the processes."""
    session = services.open_session(path.workspace_id)
    with services.hold_session(session):
        copy = services.fork(
            session, services.capture_setup(session, needs_memory=False), body.timeout
        )
    return json_response(workspace_out(copy.workspace), 201)


@api.post(
    "/workspaces/<workspace_id>/snapshots",
    responses={201: SnapshotOut},
    operation_id="create_snapshot",
)
def snapshot(path: WorkspacePath, body: SnapshotIn) -> Response:
    """Store the files under a name."""
    session = services.open_session(path.workspace_id)
    with services.hold_session(session):
        taken = services.take_snapshot(session, body.name, needs_memory=False)
    return json_response(
        SnapshotOut(
            name=taken.name, tags=[*taken.tags], created=format_timestamp(taken.created_at)
        ),
        201,
    )


@api.get("/images", responses={200: ImageConfigOut}, operation_id="get_image")
def show_image(query: ImageQuery) -> Response:
    """Look up an image, without pulling its layers."""
    access.require_permission()
    template, setup = services.find_request_image(query.name)
    if (image := setup.image) is None or image.command is None:
        raise Invalid(
            f"The entry point of {template} is unknown: an earlier version stored the image, or its "
            "command exceeds 16 KiB. Delete that environment or snapshot, or create it again."
        )
    return json_response(
        ImageConfigOut(
            template=template,
            digest=image.manifest.digest,
            architecture=image.architecture,
            size=sum(layer.size for layer in (*image.layers, *setup.layers)),
            env={**image.env, **setup.env},
            user=image.user if setup.user == (image.user or "root") else setup.user,
            cwd=setup.cwd,
            **asdict(image.command),
        )
    )


@api.get("/snapshots", responses={200: SnapshotsOut}, operation_id="list_snapshots")
def list_snapshots(query: SnapshotsQuery) -> Response:
    """List your snapshots, including the templates that you have built."""
    current_caller().require_role(Role.READER)
    page = services.list_snapshot_page(
        query.cursor, services.MAX_SNAPSHOT_PAGE_SIZE, lambda s: s.is_ready
    )
    items = [
        SnapshotOut(name=s.name, tags=[*s.tags], created=format_timestamp(s.created_at))
        for s in page.items
    ]
    return json_response(SnapshotsOut(items=items, next=page.next))


@api.delete("/snapshots/<name>", responses={204: None}, operation_id="delete_snapshot")
def delete_snapshot(path: SnapshotPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Delete snapshots. Workspaces that started from them are not affected."""
    services.delete_snapshots(path.name)
    return Response(status=204)


@api.post(
    "/workspaces/<workspace_id>/processes",
    responses={201: ProcessOut},
    operation_id="start_process",
)
def start_process(path: WorkspacePath, body: ProcessIn) -> Response:
    """Start a command. After a 503, it may or may not have run.

    For five minutes, a request with the same body and Idempotency-Key header returns the same process. If
    the workspace has moved since it ran, the status is 409.
    """
    options = body.model_dump(include={"user", "cwd", "env", "timeout", "terminal"})
    if isinstance(body.command, str):
        options.update(argv=shell_argv(body.command), text=body.command)
    else:
        options.update(
            argv=body.command, text=shlex.join(body.command), is_direct=True, is_streamed=True
        )
    with _hold_idempotent(_open_for_start(path, body)) as session:
        process = session.start(has_stdin=body.stdin, is_idle=body.idle, **options)
        return _describe_start(session, process, body.wait)


@api.errorhandler(RequestEntityTooLarge)
def _handle_large_request(_error: RequestEntityTooLarge) -> Response:
    """Report a command that is too large as invalid. For a start, ``too_large`` means a full workspace."""
    if request.endpoint != f"{api.name}.{start_process.__name__}":
        detail = (
            f"The request can have {format_size(request.max_content_length or 0)}. Send input in "
            f"several requests, or write it to a file: PUT {API_PREFIX}/workspaces/ID/files?path=PATH."
        )
        return error_response(413, "too_large", detail)
    detail = "The command's arguments and variables are too large. Write them to a file."
    return error_response(422, "invalid", detail, {"field": "command"})


@api.post(
    "/workspaces/<workspace_id>/connections",
    responses={201: ProcessOut},
    operation_id="open_connection",
)
def open_connection(path: WorkspacePath, body: ConnectionIn) -> Response:
    """Start a process whose input and output are a connection to a port of the workspace."""
    with _hold_idempotent(_open_for_start(path, body)) as session:
        process = session.start_helper("connect", body.port, has_stdin=True, is_streamed=True)
        with contextlib.suppress(Invalid):  # nothing listens, as its output says
            session.control(process.id, data=body.data)
        return _describe_start(session, process, body.wait)


@api.post(
    "/workspaces/<workspace_id>/archives", responses={201: ProcessOut}, operation_id="open_archive"
)
def open_archive(path: WorkspacePath, body: ArchiveIn) -> Response:
    """Start a process that packs or unpacks files. If it fails, its exit code is Linux's error number."""
    with _hold_idempotent(_open_for_start(path, body)) as session:
        session.file_user = "root"
        if body.action == "unpack":
            process = session.start_helper(
                "unpack", body.path, body.owner, body.keep_types, has_stdin=True
            )
        else:
            process = session.start_helper(
                "pack", body.path, body.action == "pack", is_streamed=True
            )
        return _describe_start(session, process, body.wait)


@contextlib.contextmanager
def _hold_idempotent(session: Session) -> Iterator[Session]:
    session.idempotency_key = idempotency_key(request)
    trade_upload_slot()
    with services.hold_session(session):
        yield session


def _describe_start(session: Session, process: ProcessInfo, wait: float) -> Response:
    output = None
    if wait:
        output = _describe_output(
            session.call(Read(process=process.id, offset=0, wait=wait), Output)
        )
    process_id = f"{session.generation}-{process.id}"
    started = ProcessOut(
        id=process_id,
        pid=process.pid,
        generation=session.generation,
        start_number=process.start_number,
        checkpoint_start_count=session.workspace.checkpoint_start_count,
        git_timed_out=process.has_git_timed_out,
        tunnel=f"{session.generation}-{TUNNEL_ID}" if session.workspace.has_tunnel else None,
        output=output,
    )
    return json_response(started, 201)


@api.get(
    "/workspaces/<workspace_id>/processes/<process_id>",
    responses={200: OutputOut},
    operation_id="read_process",
)
def read_process(path: ProcessPath, query: OutputQuery) -> Response:
    """Return a process's output, after waiting for some.

    If the process's sandbox has ended, the status is 503 and the error has the field ``restarts``. It also
    has ``lost`` and ``caused_by`` if the workspace has to be restored.
    """
    session, process_id = _open_process(path)
    is_stopping = request.environ.get(IS_STOPPING_KEY, lambda: False)
    check_token = make_token_check()

    with services.hold_session(session):
        output = session.read(
            process_id, query.offset, query.wait, lambda: is_client_disconnected() or is_stopping()
        )
    if query.wait > READ_WAIT_SECONDS:
        check_token()
    return json_response(_describe_output(output))


def _describe_output(output: Output) -> OutputOut:
    chunks = [
        {"stream": stream, "data": base64.b64encode(data).decode()}
        for stream, data in output.chunks
    ]
    fields = {
        "chunks": chunks,
        "next_offset": output.next_offset,
        "done": output.end is not None,
        "seconds": output.seconds,
    }
    return OutputOut.model_validate(fields | asdict(output.end or End()))


@api.post(
    "/workspaces/<workspace_id>/processes/<process_id>",
    responses={200: InputOut, 204: None},
    operation_id="write_process",
)
def write_process(path: ProcessPath, body: InputIn) -> Response:
    """Send input or a signal to a process, or resize its terminal. An Idempotency-Key makes a retry safe."""
    session, process_id = _open_process(path)
    with _hold_idempotent(session):
        written = session.control(
            process_id,
            data=body.data,
            may_write_part=body.partial,
            closes_stdin=body.close,
            shortens_reads=body.shorten_reads,
            **body.model_dump(include={"signal", "signal_scope", "terminal"}),
        )
    return json_response(InputOut(written=written)) if body.partial else Response(status=204)


@api.get(
    "/workspaces/<workspace_id>/files", responses={200: None}, operation_id="read_workspace_file"
)
def read_file(path: WorkspacePath, query: WorkspaceFileQuery) -> Response:
    """Return a file's content."""
    session = services.open_session(path.workspace_id)
    with contextlib.ExitStack() as stack:
        stack.enter_context(services.hold_session(session))
        size, chunks = session.read_file(session.resolve(query.path))
        release_stream = stack.pop_all().close
    headers = {
        "Content-Disposition": "attachment",
        **({"Content-Length": str(size)} if size else {}),
    }
    response = Response(chunks, content_type="application/octet-stream", headers=headers)
    response.call_on_close(release_stream)
    return response


@api.put(
    "/workspaces/<workspace_id>/files", responses={204: None}, operation_id="write_workspace_file"
)
def write_file(path: WorkspacePath, query: WorkspaceFileQuery) -> Response:
    """Write the request's body to a file, creating its directory. Only the disk limits its size."""
    session = services.open_session(path.workspace_id)
    with services.hold_session(session), open_body(request, current_services().clock) as read:
        session.run_helper("write", session.resolve(query.path), stdin=iter(read, b""))
    return Response(status=204)
