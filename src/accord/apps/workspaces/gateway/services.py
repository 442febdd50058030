"""The gateway's operations on workspaces and snapshots, shared by its APIs and the website.

A ``Setup`` holds what a template stands for: an image, layers of file changes, and defaults for
commands. A ``Session`` sends one request's calls to a workspace.
"""

from __future__ import annotations

import contextlib
import re
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from flask import request
from msgspec.structs import replace
from werkzeug.exceptions import GatewayTimeout, TooManyRequests

from accord.apps.workspaces.gateway import access
from accord.apps.workspaces.gateway.call_queue import QueuedChannel
from accord.apps.workspaces.gateway.image_finder import ImageFinder
from accord.apps.workspaces.gateway.session import (
    Session,
    WorkspaceGone,
    check_variables,
    shell_argv,
)
from accord.apps.workspaces.gateway.waiting_client import WaitingClient
from accord.apps.workspaces.images.references import parse_reference
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import (
    BUILD_CACHE_NAME,
    MAX_TIMEOUT_SECONDS,
    MIN_MEMORY_BYTES,
    DeadlineChange,
    Expiry,
    Setup,
    Snapshot,
    Snapshots,
    Workspace,
    WorkspaceQuery,
    Workspaces,
    owner_key,
)
from accord.apps.workspaces.protocol import Measure, Refresh, Usage
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.core.model.errors import Invalid, NotDone, NotFound, NotSupported
from accord.core.model.ids import UserName
from accord.core.model.network import ALL_ADDRESSES, NetworkRules
from accord.core.model.serialization import encode
from accord.core.model.spec import Environment
from accord.core.model.units import format_size
from accord.core.model.user import Role
from accord.core.scheduling.user_share import count_available
from accord.gateway.api.abandoned import is_client_disconnected
from accord.gateway.buffers import REQUEST_MEMORY
from accord.gateway.http.auth import Services, current_caller, current_services
from accord.gateway.http.slow_clients import MARK_STREAM_KEY
from accord.sandbox.guest.container.accounts import DEFAULT_USER

DEFAULT_TEMPLATES = ("base", "code-interpreter-v1")
"""The template names that work without a snapshot or an environment of that name.

They then select the environment configured for the E2B API, or else the executor's own compilers
and interpreters.
"""
NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
MAX_SNAPSHOT_PAGE_SIZE = 1000
_ID_RANDOM_CHARS = 24
_MAX_METADATA_BYTES = 2048
_MAX_METADATA_KEYS = 64
_READY_TIMEOUT_SECONDS = 300.0
_UNCHARGED_BYTES = 32 << 10
"""The limit on requests allows each this much for its workspace's record, and again for its body."""
MAX_WORKSPACE_PAGE_SIZE = 1000
_CREATION_STREAM_SHARE = 0.75
"""Creations stop at this part of a user's streams. Those that wait for room would otherwise keep the user's
workspaces from finishing, and so from making that room.
"""
_open_streams: Counter[str] = Counter()
_streams_lock = threading.Lock()


def open_session(workspace_id: str, *, is_reading: bool = False, generation: int = 0) -> Session:
    """Return a session for one of the caller's workspaces. Administrators may open any workspace.

    ``is_reading`` skips the check that the caller may use workspaces. A nonzero ``generation`` ties
    the session to the workspace's sandbox with that serial number. Raises NotFound or Forbidden.
    """
    caller = current_caller()
    services = current_services()
    if not is_reading:
        access.require_permission()
    workspace = fetch_workspace(services, workspace_id)
    if workspace.user != caller.user and not caller.admin:
        raise _describe_missing(workspace_id)

    session = Session(services, workspace, generation)
    session.client = WaitingClient(services.clock)
    return session


def delete_workspace(workspace_id: str) -> None:
    """Delete the caller's workspace, even if they have lost the permission to use it. Raises NotFound."""
    current_caller().require_role(Role.SUBMITTER)
    open_session(workspace_id, is_reading=True).delete()


def fetch_workspace(services: Services, workspace_id: str) -> Workspace:
    """Return a workspace without checking who owns it. Raises WorkspaceGone."""
    try:
        if NAME_PATTERN.fullmatch(workspace_id):
            return QueuedChannel(services, workspace_id).call(
                WorkspaceCalls.get_workspace, workspace_id
            )
    except NotFound as error:
        raise _describe_missing(workspace_id) from error
    raise _describe_missing(workspace_id)


def could_be_visible(workspace_id: str) -> bool:
    """Return whether an ID has the form of a workspace's that the caller may see."""
    caller = current_caller()
    own_key = owner_key(caller.user)
    if len(workspace_id) != len(own_key) + _ID_RANDOM_CHARS:
        return False
    return caller.admin or workspace_id.startswith(own_key)


def _describe_missing(workspace_id: str) -> WorkspaceGone:
    return WorkspaceGone(
        f"The workspace {workspace_id[:64]} was not found. It may have timed out. "
        "See: accord workspace list"
    )


def list_workspace_page(
    cursor: str,
    limit: int = MAX_WORKSPACE_PAGE_SIZE,
    *,
    metadata: Iterable[tuple[str, str]] = (),
    is_ascending: bool = False,
    has_all_users: bool = False,
) -> Workspaces:
    """Return summaries of the caller's workspaces, by default the newest first."""
    user = current_caller().user
    query = WorkspaceQuery(
        user=None if has_all_users else user,
        limit=limit,
        cursor=cursor,
        metadata=(*metadata,),
        is_ascending=is_ascending,
    )
    channel = QueuedChannel(current_services(), owner_key(user))
    return channel.call(WorkspaceCalls.list_workspaces, query)


@contextlib.contextmanager
def hold_stream(user: UserName, *, is_creating: bool = False) -> Iterator[None]:
    """Count the current request as a long-lived stream during the block.

    Streams have their own limit, so that they do not use up the gateway's capacity for short
    requests. ``is_creating`` marks a request for a further workspace, or for its image. Raises
    TooManyRequests if the user has too many.
    """
    settings = current_services().settings
    capacity = settings.gateway.max_streams
    user_share = WorkspaceSettings.of(settings).user_share
    if is_creating:
        user_share = _CREATION_STREAM_SHARE * min(1.0, user_share)

    with _streams_lock:
        if count_available(capacity, user_share, _open_streams, user) <= 0:
            raise TooManyRequests(
                "Too many of your requests to workspaces are open.", retry_after=2
            )
        _open_streams[user] += 1
    try:
        request.environ.get(MARK_STREAM_KEY, lambda: None)()
        yield
    finally:
        with _streams_lock:
            _open_streams[user] -= 1
            if not _open_streams[user]:
                del _open_streams[user]


def reserve_memory(user: UserName, size: int) -> contextlib.ExitStack:
    """Charge a request's bytes to the user until the result is closed, unless few. Raises OverBudget."""
    return REQUEST_MEMORY.reserve(user, max(0, size - _UNCHARGED_BYTES))


@contextlib.contextmanager
def hold_session(session: Session) -> Iterator[None]:
    """Count the current request as a stream, and charge its memory to the user during the block.

    The charge is the size of the workspace's record, which the session keeps in memory. Raises
    TooManyRequests or OverBudget.
    """
    size = len(encode(session.workspace))
    with hold_stream(session.payer), reserve_memory(session.payer, size):
        yield


# -- creating --------------------------------------------------------------------------------


def check_timeout(seconds: float) -> float:
    """Return a timeout unchanged. Raises Invalid if it is out of range."""
    if not 0 <= seconds <= MAX_TIMEOUT_SECONDS:
        raise Invalid(
            f"A timeout must be between 0 and {MAX_TIMEOUT_SECONDS:.0f} seconds.", field="timeout"
        )
    return seconds


def check_connected(_progress: str = "") -> None:
    """Raise GatewayTimeout if the client of the current request has stopped waiting."""
    if is_client_disconnected():
        raise GatewayTimeout


def create_workspace(
    services: Services,
    user: UserName,
    template: str,
    setup: Setup,
    on_pull: Callable[[str], None] = check_connected,
    **fields: Any,
) -> Session:
    """Store a workspace and start it.

    ``fields`` are those of ``Workspace``, and ``on_pull`` is as in ``Session``. If it fails to start, it is
    deleted again.
    """
    fields.setdefault("has_private_ports", True)
    workspace = Workspace(
        id=owner_key(user) + services.ids.random_string()[:_ID_RANDOM_CHARS],
        user=user,
        template=template,
        setup=setup,
        **fields,
    )
    _check_workspace(workspace, services.settings.caps.memory)

    created = QueuedChannel(services, workspace.id).call(WorkspaceCalls.create_workspace, workspace)
    session = Session(services, created)
    session.on_pull = on_pull

    with contextlib.ExitStack() as on_failure:
        on_failure.callback(session.delete)
        with reserve_memory(user, len(encode(created))):
            session.call(Measure(), Usage)
            _run_start_commands(session)
        session.move_deadline(DeadlineChange(seconds=workspace.timeout))
        on_failure.pop_all()
    return session


def _check_workspace(workspace: Workspace, max_memory: int) -> None:
    check_timeout(workspace.timeout)
    if workspace.setup.memory > max_memory:
        raise Invalid(
            f"A workspace can have {max_memory >> 20} MiB of memory (caps.memory). Ask for less.",
            field="memory",
        )
    if workspace.setup.memory < MIN_MEMORY_BYTES:
        raise Invalid(
            f"A workspace needs at least {MIN_MEMORY_BYTES >> 20} MiB of memory.", field="memory"
        )
    metadata = workspace.metadata
    if len(metadata) > _MAX_METADATA_KEYS or len(encode(metadata)) > _MAX_METADATA_BYTES:
        raise Invalid(
            f"Metadata can have {_MAX_METADATA_KEYS} keys, and {format_size(_MAX_METADATA_BYTES)} in all.",
            field="metadata",
        )
    check_variables(workspace.setup.env)


def _run_start_commands(session: Session) -> None:
    start_command, ready_command = session.workspace.setup.start_commands or ("", "")
    if start_command:
        session.abandon(session.start(shell_argv(start_command), text=start_command))
    if ready_command:
        loop = f"until (\n{ready_command}\n); do sleep 0.5; done"
        end, output = session.run(loop, 500, timeout=_READY_TIMEOUT_SECONDS)
        if end.exit_code != 0:
            raise Invalid(f"The template did not become ready: {output.decode('utf-8', 'replace')}")


def find_setup(services: Services, user: UserName, template: str) -> Setup:
    """Return the setup of a template.

    ``template`` names a snapshot, as ``NAME``, ``NAME:TAG`` or ``NAME:ID``, or an environment.
    Raises NotFound.
    """
    name, _, tag = template.partition(":")
    for snapshot in list_snapshots(services, user, name) if NAME_PATTERN.fullmatch(name) else ():
        if snapshot.is_ready and (tag or "default") in (*snapshot.tags, snapshot.id):
            return services.judicator.channel.call(
                WorkspaceCalls.get_snapshot, user, name, snapshot.id
            ).setup
    default_name = services.settings.gateway.compat_environment("e2b")
    names = [template, *([default_name] if default_name and template in DEFAULT_TEMPLATES else [])]
    for name in filter(NAME_PATTERN.fullmatch, names):
        for environment in services.judicator.find_environments(user, name, "").all:
            return make_setup(environment, is_default=template in DEFAULT_TEMPLATES)
    if template in DEFAULT_TEMPLATES and not default_name:
        return Setup()
    raise NotFound(
        f"The template {names[-1][:200]} does not exist. Name an image with its tag, such as debian:12, "
        "take a snapshot, or create an environment of that name: accord env create NAME --image REFERENCE",
        field="template",
    )


def find_setup_or_image(
    services: Services, user: UserName, template: str, images: ImageFinder
) -> Setup:
    """Like ``find_setup``, but also for an image's reference. Raises the errors of ``images`` too.

    A reference needs a tag, a digest or a slash, so that a mistyped template is not taken for an image.
    """
    try:
        return find_setup(services, user, template)
    except NotFound as missing:
        name = template.partition(":")[0]
        may_be_template = "/" not in template and NAME_PATTERN.fullmatch(name)
        reference = parse_reference(template)
        if not reference or (
            may_be_template and (name == template or list_snapshots(services, user, name))
        ):
            raise
        try:
            return make_setup(images.resolve(reference))
        except (Invalid, NotFound) as error:
            if not may_be_template:
                raise
            message = f"The template {template} does not exist. {error.message}"
            raise NotFound(message, field="template") from missing


def find_request_setup(template: str) -> Setup:
    """Call ``find_setup_or_image`` for the current request, which may have to wait for a registry."""
    services = current_services()
    user = current_caller().user
    with hold_stream(user, is_creating=True):
        return find_setup_or_image(
            services, user, template, ImageFinder(services, user, (), check_connected)
        )


def find_request_image(name: str) -> tuple[str, Setup]:
    """Return a template for an image, and its setup. A registry's image is named by its digest.

    Like a local tag in Docker, the caller's environment or snapshot of that name comes first.
    """
    services = current_services()
    user = current_caller().user
    template = name.removesuffix(":latest")
    with contextlib.suppress(NotFound):
        if (setup := find_setup(services, user, template)).image:
            return template, setup
    if (reference := parse_reference(name)) is None:
        raise Invalid("This is not an image's reference, such as debian:12.", field="name")
    with hold_stream(user, is_creating=True):
        finder = ImageFinder(services, user, (), check_connected)
        environment = finder.resolve(reference)
        if environment.image and environment.image.command is None:  # version 0.5 has pulled it
            environment = finder.resolve(reference, skips_cache=True)
    image = environment.image
    template = image.pinned_reference if image and image.repository else environment.name
    return template, make_setup(environment)


def make_setup(environment: Environment, *, is_default: bool = False) -> Setup:
    """Return the setup for an environment. As in Docker, an image's ``USER`` and ``WORKDIR`` apply.

    Without a ``USER``, commands run as root. If the environment replaces a default template
    (``is_default``), they run as the account that E2B's clients expect instead. They then start in its
    home, because it may not be allowed to write to the ``WORKDIR``.
    """
    if (image := environment.image) is None:
        return Setup(environment=environment)
    return Setup(
        environment=environment,
        user=image.user or (DEFAULT_USER if is_default else "root"),
        cwd="" if is_default and not image.user else image.working_dir,
        is_lost_at_memory_limit=not is_default,
    )


def customize(setup: Setup, env: Mapping[str, str], memory: int | None, cpus: int | None) -> Setup:
    """Return a template's setup with the variables, memory and CPUs that a request asks for."""
    if memory:
        setup = replace(setup, memory=memory, is_lost_at_memory_limit=False)
    if cpus:
        setup = replace(setup, cpus=cpus, cpu_quota=0.0)
    return replace(setup, env={**setup.env, **env})


def set_network_rules(session: Session, rules: NetworkRules) -> None:
    """Replace a running workspace's network rules, and return once its sandbox is subject to them."""
    services = current_services()
    workspace = session.workspace
    if workspace.is_paused(services.clock.now()):
        raise NotDone("The workspace is paused. Resume it first.")
    if not workspace.network and rules != NetworkRules(deny=(ALL_ADDRESSES,)):
        raise Invalid("The workspace was created without a network. Create one that has it.")
    services.judicator.channel.call(WorkspaceCalls.set_network_rules, workspace.id, rules)
    # A sandbox that is still starting may have read the old rules. The first call waits for it to
    # start, and the second makes it read the rules again.
    session.call(Measure(), Usage)
    session.call(Refresh(), type(None))


# -- pausing, forks and snapshots ------------------------------------------------------------


def pause(session: Session, *, keeps_processes: bool) -> None:
    """Pause a workspace, and return once its files are stored."""
    if session.workspace.executor:
        usage = session.call(Measure(), Usage)
        if usage.can_freeze or not usage.has_processes:
            # Save before pausing, so that the workspace keeps running if its files cannot be
            # stored.
            session.checkpoint()
        elif keeps_processes:
            raise NotSupported(
                "The workspace's executor has no cgroups, so it cannot suspend processes. End them first, "
                "or pause without keeping the memory."
            )
    session.move_deadline(
        DeadlineChange(seconds=0.0, pause=Expiry.FREEZE if keeps_processes else Expiry.STOP)
    )
    session.checkpoint()


def restore(session: Session) -> None:
    """Restart a workspace that has lost processes or files from its last stored files.

    Its template's start command runs again.
    """
    workspace = session.workspace
    if not workspace.is_lost:
        raise Invalid("The workspace is not lost, so there is nothing to restore.")
    channel = current_services().judicator.channel
    session.workspace = channel.call(
        WorkspaceCalls.restore_workspace, workspace.id, workspace.loss_count
    )
    session.move_deadline(DeadlineChange(seconds=workspace.timeout, only_extends=True))
    _run_start_commands(session)


def capture_setup(session: Session, *, needs_memory: bool) -> Setup:
    """Store a workspace's current files, and return a setup from which a copy can start.

    Processes and shared memory cannot be copied. If the workspace has any, the result says that it lacks
    them. With ``needs_memory``, this raises NotSupported or NotDone instead.
    """
    state = session.workspace.describe_state(current_services().clock.now())
    has_memory = False
    if state == "running":
        usage = session.call(Measure(), Usage)
        has_memory = usage.has_processes or usage.has_memory_objects
    elif state == "paused" and session.workspace.executor:
        if needs_memory:
            raise NotDone("The workspace is paused with its processes. Resume it first.")
        has_memory = not session.workspace.is_checkpoint_current

    if has_memory and needs_memory:
        raise NotSupported(
            "Only files can be copied, and this workspace has running processes, code contexts or shared "
            "memory. End them first, or take a snapshot without memory. If your client cannot ask for "
            "that, create the sandbox with the metadata accord.copies=files, or start the server with "
            "--workspaces-copy-files-only."
        )

    session.checkpoint()
    setup = session.workspace.setup
    return replace(
        setup,
        lacks_memory=setup.lacks_memory or has_memory,
        last_shared_layer=setup.layers[-1].digest if setup.layers else "",
    )


def fork(session: Session, setup: Setup, timeout: float | None) -> Session:
    """Start a new workspace from ``setup``, with the owner and options of the session's workspace."""
    original = session.workspace
    names = (
        "courses",
        "metadata",
        "network",
        "network_rules",
        "has_private_ports",
        "on_timeout",
        "resumes_on_request",
    )
    fields = {name: getattr(original, name) for name in names}
    fields["timeout"] = original.timeout if timeout is None else timeout
    return create_workspace(current_services(), original.user, original.template, setup, **fields)


def take_snapshot(session: Session, name: str, *, needs_memory: bool) -> Snapshot:
    """Store a workspace's files under ``NAME`` or ``NAME:TAG``, or under a new name if that is empty."""
    services = current_services()
    snapshot_id = services.ids.random_string()[:20]
    name, tags = parse_name(name or snapshot_id)
    snapshot = Snapshot(
        user=session.workspace.user,
        name=name,
        id=snapshot_id,
        tags=tags or ("default",),
        setup=capture_setup(session, needs_memory=needs_memory),
        source=session.workspace.id,
        created_at=services.clock.now(),
    )
    services.judicator.channel.call(WorkspaceCalls.put_snapshot, snapshot)
    return snapshot


def parse_name(text: str) -> tuple[str, tuple[str, ...]]:
    """Return the name and the tags in ``NAME`` or ``NAME:TAG``. Raises Invalid."""
    name, *tags = text.split(":", 1)
    if not all(map(NAME_PATTERN.fullmatch, (name, *tags))):
        raise Invalid(
            "A name or a tag has up to 128 letters, digits, dots, hyphens and underscores.",
            field="name",
        )
    return name, (*tags,)


def list_snapshots(services: Services, user: UserName, name: str) -> Sequence[Snapshot]:
    """Return summaries of the user's snapshots with this name, the newest first."""
    channel = QueuedChannel(services, owner_key(user))
    return channel.call(WorkspaceCalls.list_snapshots, user, name).items


def list_snapshot_page(cursor: str, limit: int, matches: Callable[[Snapshot], bool]) -> Snapshots:
    """Return up to ``limit`` of the caller's snapshots that match, by name.

    Only one page of the store is searched, so even an empty result can have a next page.
    """
    page = current_services().judicator.channel.call(
        WorkspaceCalls.list_snapshot_page, current_caller().user, cursor, MAX_SNAPSHOT_PAGE_SIZE
    )
    found = tuple(filter(matches, page.items))
    return Snapshots(found[:limit], found[limit - 1].cursor if len(found) > limit else page.next)


def find_snapshot(
    services: Services, user: UserName, name: str, snapshot_id: str
) -> Snapshot | None:
    """Return a snapshot with its setup and log, or None if it does not exist."""
    if not NAME_PATTERN.fullmatch(snapshot_id):
        return None
    try:
        return services.judicator.channel.call(WorkspaceCalls.get_snapshot, user, name, snapshot_id)
    except NotFound:
        return None


def delete_snapshots(template: str) -> None:
    """Delete the caller's snapshots with this name, or this name and tag.

    Raises NotFound if there are none.
    """
    services = current_services()
    user = current_caller().user
    (name, _, tag) = template.partition(":")
    found = list_snapshots(services, user, name) if NAME_PATTERN.fullmatch(name) else ()
    found = [snapshot for snapshot in found if not tag or tag in (*snapshot.tags, snapshot.id)]
    if not found:
        raise NotFound(f"There is no snapshot {template[:200]}.")
    if not tag:
        _delete_cached_steps(services, user, name, found)
    for snapshot in found:
        services.judicator.channel.call(
            WorkspaceCalls.delete_snapshot, user, snapshot.name, snapshot.id
        )


def _delete_cached_steps(
    services: Services, user: UserName, name: str, builds: Sequence[Snapshot]
) -> None:
    """Delete the cached steps of one template's builds, unless another template has used them since."""
    documents = (find_snapshot(services, user, name, build.id) for build in builds)
    for key in {key for build in documents if build for key in build.cache_keys}:
        entry = find_snapshot(services, user, BUILD_CACHE_NAME, key)
        if entry is not None and name in entry.tags:
            services.judicator.channel.call(WorkspaceCalls.delete_snapshot, user, entry.name, key)
