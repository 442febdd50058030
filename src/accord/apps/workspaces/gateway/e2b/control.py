"""E2B's control API: sandboxes, snapshots and templates. It authenticates like the rest of Accord."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Annotated, Any
from urllib.parse import parse_qsl, quote, unquote

import msgspec
from flask import Blueprint, Response, after_this_request, request
from msgspec.structs import replace
from werkzeug.exceptions import HTTPException

from accord.apps.workspaces.gateway import access, builds, services
from accord.apps.workspaces.gateway.e2b.common import (
    ENVD_VERSION,
    UPLOAD_PATH,
    UPLOADS_NAME,
    Body,
    describe_error,
    error_response,
    format_time,
    parse_body,
    release_request,
)
from accord.apps.workspaces.gateway.session import Session
from accord.apps.workspaces.images.references import UPLOAD_ADVICE
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import (
    DEFAULT_MEMORY_BYTES,
    DEFAULT_TIMEOUT_SECONDS,
    DeadlineChange,
    Expiry,
    Setup,
    Snapshot,
    Workspace,
)
from accord.apps.workspaces.protocol import Measure, NoRoom, Usage
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.core.model.errors import AccordError, Invalid, NotDone, NotFound, NotSupported
from accord.core.model.limits import MIB
from accord.core.model.network import ALL_ADDRESSES, NetworkRules
from accord.gateway.api.responses import plain_json_response
from accord.gateway.http.auth import current_caller, current_services

blueprint = Blueprint("e2b", __name__)
blueprint.teardown_request(release_request)
_OWN_METADATA_KEYS = (
    "accord.caused_by",
    "accord.lost",
    "accord.memory",
    "accord.refused_hosts",
    "accord.restarts",
    "accord.users",
)
"""The keys that Accord adds to a sandbox's metadata."""
_UPLOAD_TTL_SECONDS = 86400.0
_HARBOR_METADATA_KEY = "harbor.trial_name"
_MAX_HARBOR_WAIT_SECONDS = 30.0
"""Harbor fails a trial whose request takes 60 s, but asks again if there is no room. The pull goes on."""
_Size = Annotated[int, msgspec.Meta(ge=0, le=1 << 30)]
_memory_field: Any = msgspec.field(default=None, name="memoryMB")


@blueprint.errorhandler(AccordError)
@blueprint.errorhandler(HTTPException)
def _handle_error(error: AccordError | HTTPException) -> Response:
    return error_response(*describe_error(error))


def _leave_retry_to_harbor(response: Response) -> Response:
    """Keep E2B's SDK from retrying a 429. Its attempts share one timeout, so Harbor would only see that."""
    if response.status_code == 429:
        response.headers["Should-Retry"] = "false"
    return response


# -- sandboxes -------------------------------------------------------------------------------


class _Egress(Body):
    allow_out: tuple[str, ...] = ()
    deny_out: tuple[str, ...] = ()

    def to_rules(self, *, allows_internet: bool) -> NetworkRules:
        """Return the validated rules. Raises Invalid."""
        deny = self.deny_out if allows_internet else (ALL_ADDRESSES,)
        rules = NetworkRules(allow=self.allow_out, deny=deny)
        rules.check()
        return rules


class _Network(_Egress):
    allow_public_traffic: bool = True


class _NetworkUpdate(_Egress):
    allow_internet_access: bool = msgspec.field(default=True, name="allow_internet_access")


class _AutoResume(Body):
    enabled: bool = False


class _NewSandbox(Body):
    template_id: str = msgspec.field(name="templateID")
    timeout: float = DEFAULT_TIMEOUT_SECONDS
    cpu_count: _Size | None = None
    memory_mb: _Size | None = _memory_field
    auto_pause: bool = False
    auto_pause_memory: bool = True
    auto_resume: _AutoResume | None = None
    secure: bool = True
    """Whether the sandbox requires its access token. In Accord it always does."""
    allow_internet_access: bool = msgspec.field(default=True, name="allow_internet_access")
    network: _Network | None = None
    metadata: dict[str, str] = msgspec.field(default_factory=dict)
    env_vars: dict[str, str] = msgspec.field(default_factory=dict)
    mcp: dict[str, Any] | None = None
    """The MCP options, which need no action: the client starts the template's MCP gateway itself."""


class _Timeout(Body):
    timeout: float | None = None
    memory: bool | None = None


class _Copy(Body):
    name: str = ""
    memory: bool | None = None
    count: Annotated[int, msgspec.Meta(ge=1, le=100)] = 1
    timeout: float | None = None

    def needs_memory(self, session: Session) -> bool:
        """Return whether the request wants processes and shared memory copied, and not only files.

        That is E2B's default, and older clients cannot ask for anything else. The sandbox's metadata or
        the server's settings can therefore change the default.
        """
        if self.memory is not None:
            return self.memory
        if session.workspace.metadata.get("accord.copies") == "files":
            return False
        return not WorkspaceSettings.of(current_services().settings).copy_files_only


def _describe_metadata(workspace: Workspace) -> dict[str, str]:
    metadata = dict(workspace.metadata)
    if workspace.is_lost:
        metadata["accord.lost"] = workspace.losses[-1].reason
        metadata["accord.caused_by"] = workspace.losses[-1].caused_by
    if workspace.loss_count:
        metadata["accord.restarts"] = str(workspace.loss_count)
    if workspace.refused_hosts:
        metadata["accord.refused_hosts"] = ",".join(workspace.refused_hosts)
    if workspace.setup.lacks_memory:
        metadata["accord.memory"] = "not copied"
    if workspace.is_single_user:
        metadata["accord.users"] = "root only"
    return metadata


def _describe(workspace: Workspace) -> dict[str, Any]:
    """Return a sandbox's details, with the caller's credentials for it."""
    details = {
        **_summarize(workspace),
        "network": {
            "allowPublicTraffic": not workspace.has_private_ports,
            "allowOut": workspace.network_rules.allow,
            "denyOut": workspace.network_rules.deny if workspace.network else [ALL_ADDRESSES],
        },
    }
    if grant := access.issue_grant(workspace.id):
        details |= {"envdAccessToken": grant.secret, "trafficAccessToken": grant.port_token}
    return details


def _summarize(workspace: Workspace) -> dict[str, Any]:
    context = current_services()
    domain = WorkspaceSettings.of(context.settings).domain
    port = request.host.partition(":")[2]
    if domain and port.isdigit():
        domain = f"{domain}:{port}"

    return {
        "sandboxID": workspace.id,
        "templateID": workspace.template,
        "clientID": "accord",
        "envdVersion": ENVD_VERSION,
        **({"domain": domain} if domain else {}),
        "startedAt": format_time(workspace.created_at),
        "endAt": format_time(workspace.expires_at),
        # These two say when a paused sandbox is deleted, which is never.
        "expiresAt": None,
        "pausedRetentionSeconds": None,
        "state": "paused" if workspace.is_paused(context.clock.now()) else "running",
        "cpuCount": workspace.setup.cpus,
        "memoryMB": workspace.setup.memory // MIB,
        "diskSizeMB": WorkspaceSettings.of(context.settings).disk_bytes // MIB,
        "metadata": _describe_metadata(workspace),
        "lifecycle": {
            "onTimeout": "kill" if workspace.on_timeout is Expiry.KILL else "pause",
            "autoResume": workspace.resumes_on_request,
        },
    }


@blueprint.post("/sandboxes")
@blueprint.post("/v2/sandboxes")
def create() -> Response:
    """Create a sandbox. With internet access, it can reach only the hosts in ``sandbox.allowed_hosts``."""
    access.require_permission()
    body = parse_body(_NewSandbox)
    context = current_services()
    user = current_caller().user
    network = body.network or _Network()
    for key in body.metadata.keys() & _OWN_METADATA_KEYS:
        raise Invalid(f"Accord sets {key} itself. Leave it out of the metadata.")
    deadline = context.clock.monotonic() + _MAX_HARBOR_WAIT_SECONDS
    if is_harbor := _HARBOR_METADATA_KEY in body.metadata:
        after_this_request(_leave_retry_to_harbor)

    def check_waiting(progress: str) -> None:
        services.check_connected()
        if is_harbor and context.clock.monotonic() > deadline:
            raise NoRoom(progress)

    setup = services.find_request_setup(body.template_id)
    on_pause = Expiry.FREEZE if body.auto_pause_memory else Expiry.STOP
    with services.hold_stream(user, is_creating=True):
        session = services.create_workspace(
            context,
            user,
            body.template_id,
            services.customize(setup, body.env_vars, (body.memory_mb or 0) * MIB, body.cpu_count),
            check_waiting,
            timeout=body.timeout,
            metadata=body.metadata,
            # Always enable the network, because rules that deny everything can be changed later.
            network=True,
            network_rules=network.to_rules(allows_internet=body.allow_internet_access),
            has_private_ports=not network.allow_public_traffic,
            on_timeout=on_pause if body.auto_pause else Expiry.KILL,
            resumes_on_request=(body.auto_resume or _AutoResume()).enabled,
        )
    return plain_json_response(_describe(session.workspace), 201)


@blueprint.get("/sandboxes")
@blueprint.get("/v2/sandboxes")
def list_sandboxes() -> Response:
    """List the caller's sandboxes."""
    get = request.args.get
    # The client encodes each key and value once more than a query needs.
    pairs = parse_qsl("&".join(request.args.getlist("metadata")))
    metadata = {unquote(unquote(key)): unquote(unquote(value)) for key, value in pairs}
    states = (get("state") or ("running,paused" if "/v2/" in request.path else "running")).split(
        ","
    )
    after = _parse_time(get("startedAfter", "1970-01-01T00:00:00Z"))

    def matches(item: dict[str, Any]) -> bool:
        template = item["templateID"]
        return (
            item["state"] in states
            and metadata.items() <= item["metadata"].items()
            and get("template", template) in (template, template.partition(":")[0])
            and _parse_time(item["startedAt"]) >= after
        )

    # Take one more than a page, to know whether there is another.
    limit = min(_read_page_limit(), services.MAX_WORKSPACE_PAGE_SIZE)
    workspaces = _scan_workspaces(get("nextToken", ""), is_ascending=get("order") == "asc")
    found = [*itertools.islice((w for w in workspaces if matches(_summarize(w))), limit + 1)]

    response = plain_json_response([*map(_summarize, found[:limit])])
    if len(found) > limit:
        response.headers["X-Next-Token"] = found[limit - 1].cursor
    return response


def _scan_workspaces(cursor: str | None, *, is_ascending: bool) -> Iterator[Workspace]:
    while cursor is not None:
        page = services.list_workspace_page(cursor, is_ascending=is_ascending)
        yield from page.items
        cursor = page.next


def _parse_time(text: str) -> float:
    try:
        return datetime.fromisoformat(text).timestamp()
    except (ValueError, OverflowError) as error:
        raise Invalid("A time must be as RFC 3339 has it.") from error


def _read_page_limit() -> int:
    return max(1, request.args.get("limit", 100, type=int))


def _paginate(items: Sequence[tuple[str, Any]]) -> Response:
    """Respond with the requested page of (sort key, item) pairs. A page's token is its first item's key."""
    token = request.args.get("nextToken")
    limit = _read_page_limit()
    ordered = sorted(items, key=lambda item: item[0], reverse=True)
    rest = [item for item in ordered if not token or item[0] <= token]
    response = plain_json_response([item for _, item in rest[:limit]])
    if len(rest) > limit:
        response.headers["X-Next-Token"] = rest[limit][0]
    return response


@blueprint.get("/sandboxes/<sandbox_id>")
def show(sandbox_id: str) -> Response:
    """Describe a sandbox.

    Raises an error if it has unexpectedly lost its processes or files, because E2B has no state for
    that.
    """
    session = services.open_session(sandbox_id, is_reading=True)
    session.check_not_lost()
    return plain_json_response(_describe(session.workspace))


@blueprint.delete("/sandboxes/<sandbox_id>")
def kill(sandbox_id: str) -> Response:
    """Delete a sandbox."""
    services.delete_workspace(sandbox_id)
    return Response(status=204)


@blueprint.post("/sandboxes/<sandbox_id>/resume")
@blueprint.post("/sandboxes/<sandbox_id>/connect")
@blueprint.post("/v2/sandboxes/<sandbox_id>/connect")
def connect(sandbox_id: str) -> Response:
    """Resume a sandbox if it is paused. This never shortens its time."""
    session = services.open_session(sandbox_id)
    body = parse_body(_Timeout)
    was_paused = session.workspace.is_paused(current_services().clock.now())
    if was_paused and body.memory is False:
        session.move_deadline(DeadlineChange(seconds=0.0, pause=Expiry.STOP))
    seconds = services.check_timeout(
        DEFAULT_TIMEOUT_SECONDS if body.timeout is None else body.timeout
    )
    session.move_deadline(DeadlineChange(seconds=seconds, only_extends=True))
    return plain_json_response(_describe(session.workspace), 201 if was_paused else 200)


@blueprint.post("/sandboxes/<sandbox_id>/timeout")
def set_timeout(sandbox_id: str) -> Response:
    """Set the seconds that a running sandbox has left."""
    session = services.open_session(sandbox_id)
    seconds = parse_body(_Timeout).timeout
    if seconds is None or session.workspace.is_paused(current_services().clock.now()):
        raise Invalid("Only a running sandbox can get a timeout, and the request must have one.")
    session.move_deadline(DeadlineChange(seconds=services.check_timeout(seconds)))
    return Response(status=204)


@blueprint.put("/sandboxes/<sandbox_id>/network")
def update_network(sandbox_id: str) -> Response:
    """Replace a sandbox's network rules. Open connections that the new rules deny are cut."""
    session = services.open_session(sandbox_id)
    body = parse_body(_NetworkUpdate)
    with services.hold_session(session):
        services.set_network_rules(
            session, body.to_rules(allows_internet=body.allow_internet_access)
        )
    return Response(status=204)


@blueprint.post("/sandboxes/<sandbox_id>/pause")
def pause(sandbox_id: str) -> Response:
    """Pause a sandbox.

    Its memory stays on its executor, so its processes do not survive the loss of that executor.
    """
    session = services.open_session(sandbox_id)
    if session.workspace.is_paused(current_services().clock.now()):
        raise NotDone("The sandbox is already paused.")
    with services.hold_session(session):
        services.pause(session, keeps_processes=parse_body(_Timeout).memory is not False)
    return Response(status=204)


@blueprint.post("/sandboxes/<sandbox_id>/fork")
def fork(sandbox_id: str) -> Response:
    """Create copies of a sandbox that has no processes."""
    session = services.open_session(sandbox_id)
    body = parse_body(_Copy)
    results = []
    with services.hold_session(session):
        setup = services.capture_setup(session, needs_memory=body.needs_memory(session))
        for _ in range(body.count):
            try:
                results.append(
                    {"sandbox": _describe(services.fork(session, setup, body.timeout).workspace)}
                )
            except AccordError as error:
                results.append(
                    {"error": dict(zip(("code", "message"), describe_error(error), strict=True))}
                )
    return plain_json_response(results, 201)


@blueprint.get("/sandboxes/<sandbox_id>/metrics")
def show_metrics(sandbox_id: str) -> Response:
    """Return the current usage, if that lies in the requested time. Accord keeps no history of it."""
    session = services.open_session(sandbox_id)
    now = current_services().clock.now()
    session.check_not_lost()
    start, end = (request.args.get(name, now, type=float) for name in ("start", "end"))
    if not start - 5 <= now <= end + 5 or session.workspace.describe_state(now) != "running":
        return plain_json_response([])
    with services.hold_session(session):
        usage = session.call(Measure(has_disk=True), Usage)
    sample = {"timestamp": format_time(now), "timestampUnix": int(now), "cpuCount": usage.cpus}
    sample |= {
        "cpuUsedPct": 100 * usage.cpu_load,
        "diskUsed": usage.disk,
        "diskTotal": usage.max_disk,
    }
    sample |= {"memUsed": usage.memory, "memTotal": session.workspace.setup.memory, "memCache": 0}
    return plain_json_response([sample])


# -- snapshots -------------------------------------------------------------------------------


def _describe_snapshot(snapshot: Snapshot) -> dict[str, Any]:
    names = [f"{snapshot.name}:{tag}" for tag in snapshot.tags]
    return {"snapshotID": f"{snapshot.name}:{snapshot.id}", "names": names}


@blueprint.post("/sandboxes/<sandbox_id>/snapshots")
def create_snapshot(sandbox_id: str) -> Response:
    """Store the files of a sandbox."""
    session = services.open_session(sandbox_id)
    body = parse_body(_Copy)
    with services.hold_session(session):
        snapshot = services.take_snapshot(
            session, body.name, needs_memory=body.needs_memory(session)
        )
    return plain_json_response(_describe_snapshot(snapshot), 201)


@blueprint.get("/snapshots")
def list_snapshots() -> Response:
    """List a page of the caller's snapshots."""
    get = request.args.get

    def matches(snapshot: Snapshot) -> bool:
        return bool(snapshot.source) and get("sandboxID", snapshot.source) == snapshot.source

    if (name := get("name")) is not None:
        return _paginate(
            [
                (format_time(snapshot.created_at), _describe_snapshot(snapshot))
                for snapshot in filter(matches, _find_snapshots(name.partition(":")[0]))
                if name in (snapshot.name, *_describe_snapshot(snapshot)["names"])
            ]
        )
    page = services.list_snapshot_page(get("nextToken", ""), _read_page_limit(), matches)
    response = plain_json_response([*map(_describe_snapshot, page.items)])
    if page.next:
        response.headers["X-Next-Token"] = page.next
    return response


@blueprint.delete("/templates/<template_id>")
def delete_template(template_id: str) -> Response:
    """Delete a template or a snapshot."""
    services.delete_snapshots(template_id)
    return Response(status=204)


# -- templates -------------------------------------------------------------------------------


class _NewTemplate(Body):
    name: str = ""
    alias: str = ""
    tags: Annotated[tuple[str, ...], msgspec.Meta(max_length=16)] = ()
    cpu_count: _Size | None = None
    memory_mb: _Size | None = _memory_field
    min_free_disk_mb: _Size = 0


class _Step(Body):
    type: str
    args: tuple[str, ...] = ()
    files_hash: str = ""
    force: bool | None = None
    force_upload: bool | None = None
    resolve_symlinks: bool | None = None
    gzip: bool | None = None


class _Recipe(Body):
    from_image: str | None = None
    from_image_registry: dict[str, Any] | None = None
    from_template: str | None = None
    force: bool | None = None
    steps: Annotated[tuple[_Step, ...], msgspec.Meta(max_length=1000)] = ()
    start_cmd: str | None = None
    ready_cmd: str | None = None


def _find_snapshots(name: str) -> Sequence[Snapshot]:
    if not services.NAME_PATTERN.fullmatch(name):
        return ()
    return services.list_snapshots(current_services(), current_caller().user, name)


def _find_snapshot(name: str, snapshot_id: str) -> Snapshot | None:
    return services.find_snapshot(current_services(), current_caller().user, name, snapshot_id)


def _find_build(name: str, build_id: str) -> Snapshot:
    if services.NAME_PATTERN.fullmatch(name) and (snapshot := _find_snapshot(name, build_id)):
        return snapshot
    raise NotFound("The build was not found. One that does not succeed is deleted.")


def _put(snapshot: Snapshot) -> None:
    current_services().judicator.channel.call(WorkspaceCalls.put_snapshot, snapshot)


def _list_usable_builds(name: str) -> list[Snapshot]:
    """Return a template's builds that are ready or running, newest first."""
    now = current_services().clock.now()
    return [
        snapshot
        for snapshot in _find_snapshots(name)
        if snapshot.is_ready or (snapshot.log and not builds.describe_failure(snapshot, now))
    ]


@blueprint.get("/templates/aliases/<name>")
def show_alias(name: str) -> Response:
    """Tell whether a template exists.

    With a tag of its own, it exists from the start of its build: Harbor's other trials ask for its ID in
    order to wait for that build. Clients without tags would start a sandbox at once.
    """
    if all("default" in snapshot.tags for snapshot in _list_usable_builds(name)):
        services.find_setup(current_services(), current_caller().user, name)
    return plain_json_response({"templateID": name, "public": False})


@blueprint.get("/templates/<name>/tags")
def list_tags(name: str) -> Response:
    """List a template's tags, each with its latest build that has not failed."""
    usable = _list_usable_builds(name)
    if not usable:
        raise NotFound(f"The template {name[:200]} was not found.")
    tags = {
        tag: {"tag": tag, "buildID": snapshot.id, "createdAt": format_time(snapshot.created_at)}
        for snapshot in reversed(usable)
        for tag in snapshot.tags
    }
    return plain_json_response([*tags.values()])


@blueprint.post("/v3/templates")
def create_template() -> Response:
    """Create a pending build. Later requests upload its files and start it."""
    access.require_permission()
    body = parse_body(_NewTemplate)
    context = current_services()
    name, tags = services.parse_name(body.name or body.alias)
    tags += tuple(services.parse_name(f"{name}:{tag}")[1][0] for tag in body.tags)
    if body.min_free_disk_mb * MIB > WorkspaceSettings.of(context.settings).disk_bytes:
        raise Invalid(
            "A sandbox gets less disk here. An administrator can raise workspaces.disk_bytes."
        )

    now = context.clock.now()
    build_id = context.ids.random_string()
    snapshot = Snapshot(
        user=current_caller().user,
        name=name,
        id=f"{build_id[:8]}-{build_id[8:12]}-{build_id[12:16]}-{build_id[16:20]}-{build_id[20:]}",
        tags=tags or ("default",),
        setup=Setup(
            memory=(body.memory_mb or 0) * MIB or DEFAULT_MEMORY_BYTES,
            is_lost_at_memory_limit=not body.memory_mb,
            cpus=body.cpu_count or 0,
        ),
        created_at=now,
        expires_at=now + _UPLOAD_TTL_SECONDS,
    )
    _put(snapshot)

    names = {"names": [name], "aliases": [name], "tags": snapshot.tags}
    return plain_json_response(
        {"templateID": name, "buildID": snapshot.id, "public": False, **names}, 202
    )


@blueprint.get("/templates/<_name>/files/<files_hash>")
def offer_upload(_name: str, files_hash: str) -> Response:
    """Return whether a build's archive is already stored, and a URL to which to upload it.

    The URL contains a secret, so the upload needs no token.
    """
    access.require_permission()
    context = current_services()
    user = current_caller().user
    upload_id = services.parse_name(files_hash)[0]
    upload = _find_snapshot(UPLOADS_NAME, upload_id) or Snapshot(
        user=user, name=UPLOADS_NAME, id=upload_id
    )
    source = access.get_request_source()
    if upload.tags[1:] != (source,):
        upload = replace(upload, tags=(context.ids.random_string(), source))
    _put(replace(upload, expires_at=context.clock.now() + _UPLOAD_TTL_SECONDS))
    gateway = context.settings.gateway
    scheme = "https" if gateway.uses_https and request.host.startswith("api.") else request.scheme
    base = gateway.external_url.rstrip("/") or f"{scheme}://{request.host}"
    url = f"{base}{UPLOAD_PATH}{quote(user, safe='')}/{upload.id}/{upload.tags[0]}"
    return plain_json_response({"present": bool(upload.setup.layers), "url": url}, 201)


@blueprint.post("/v2/templates/<name>/builds/<build_id>")
def start_build(name: str, build_id: str) -> Response:
    """Start a pending build with the steps in the request."""
    access.require_permission()
    snapshot = _find_build(name, build_id)
    body = parse_body(_Recipe)
    if snapshot.log:
        raise Invalid("This build has been started already.")
    if body.from_image_registry:
        raise NotSupported(
            "Accord does not take your credentials for a registry. Leave them out, and ask an administrator "
            f"to add them to workspaces.registry_credentials. {UPLOAD_ADVICE}"
        )

    commands = (body.start_cmd or "", body.ready_cmd or "")
    recipe = builds.Recipe(
        image=body.from_image or "",
        template=body.from_template or services.DEFAULT_TEMPLATES[0],
        steps=[_convert_step(step) for step in body.steps],
        start_commands=commands if any(commands) else (),
        skips_cache=bool(body.force),
    )
    builds.Build(current_services(), snapshot, recipe, access.get_request_source()).start()
    return Response(status=202)


def _convert_step(step: _Step) -> builds.BuildStep:
    if step.type not in ("RUN", "COPY", "ENV", "WORKDIR", "USER"):
        raise NotSupported(f"A build cannot have the step {step.type[:50]}.")
    archive = None
    if step.type == "COPY":
        upload = _find_snapshot(UPLOADS_NAME, step.files_hash)
        if upload is None or not upload.setup.layers:
            raise Invalid("The files of a COPY step have not been uploaded.")
        archive = upload.setup.layers[0]
    return builds.BuildStep(
        kind=step.type, args=step.args, archive=archive, skips_cache=bool(step.force)
    )


@blueprint.get("/templates/<name>/builds/<build_id>/status")
def show_build(name: str, build_id: str) -> Response:
    """Return a build's status and log."""
    snapshot = _find_build(name, build_id)
    failure = builds.describe_failure(snapshot, current_services().clock.now())
    unfinished = "building" if snapshot.log else "waiting"
    if failure:
        unfinished = "error"
    lines = snapshot.log[max(0, request.args.get("logsOffset", 0, type=int)) :]
    return plain_json_response(
        {
            "templateID": name,
            "buildID": build_id,
            "status": "ready" if snapshot.is_ready else unfinished,
            "logs": [],
            "logEntries": [
                {"timestamp": format_time(at), "level": "info", "message": m} for at, m in lines
            ],
            **({"reason": {"message": failure}} if failure else {}),
        }
    )


@blueprint.route("/sandboxes/<_sandbox_id>/<path:_rest>", methods=["GET", "POST", "PUT"])
@blueprint.route("/templates/<path:_rest>", methods=["GET", "POST", "PATCH"])
@blueprint.route("/templates", methods=["GET", "POST"])
@blueprint.route("/volumes", methods=["GET", "POST"])
@blueprint.route("/secrets", methods=["GET", "POST"])
def refuse(**_: str) -> Response:
    """Say that a call is not supported. A 404 would mean that the sandbox is gone."""
    call = f"{request.method} {request.path[:100]}"
    return error_response(501, f"Accord does not support this call of E2B's API: {call}")
