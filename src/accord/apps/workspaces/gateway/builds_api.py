"""The HTTP API for building a container image from a base image, some files and a script.

``accord problem push`` uses it for Gradescope autograders. A build runs in the background, and its
result is a snapshot, which can also be saved as an environment.
"""

from __future__ import annotations

from typing import Literal

from flask import Response
from msgspec.structs import replace
from pydantic import BaseModel, ConfigDict, Field

from accord.apps.workspaces.gateway import access, builds, services
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Setup, Snapshot
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.core.model.errors import Invalid, NotFound
from accord.core.scheduling.executor import select_pool_executors
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.auth import (
    Services,
    current_caller,
    current_services,
    read_request_courses,
)
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import NoQuery

_BUILD_MEMORY_BYTES = 2 << 30
"""The memory limit of a build, if an executor offers that much.

It is above the default for workspaces, which is too low for package managers such as conda.
"""
_MEMORY_STEP_BYTES = 128 << 20

api = api_blueprint("builds", "Workspaces", f"{API_PREFIX}/snapshots/<name>/builds")


class BuildsPath(BaseModel):
    """Identifies the snapshot that is built."""

    name: str


class BuildPath(BuildsPath):
    """Identifies a build."""

    build_id: str


class BuildIn(BaseModel):
    """A build that copies files into an image, and then runs a script as root."""

    model_config = ConfigDict(extra="forbid")

    image: str = Field(
        min_length=1, max_length=200, description="One of your environments, or an image reference."
    )
    archive: str = Field(description="The SHA-256 of an uploaded tar archive.")
    directory: str = Field(max_length=1000, description="Where the archive is unpacked.")
    script: str = Field(max_length=100_000, description="The shell script.")


class BuildOut(BaseModel):
    """The state of a build."""

    id: str
    status: Literal["building", "ready", "failed"]
    error: str = Field(description="Why the build has failed. Empty if it has not.")
    log: list[str]


class BuildEnvironmentIn(BaseModel):
    """The name of the environment under which a build's image is saved."""

    model_config = ConfigDict(extra="forbid")

    name: str


def _choose_memory(context: Services, pool: str) -> int:
    """Return a build's memory limit in bytes. It fits into a user's share of the pool's largest executor."""
    settings = WorkspaceSettings.of(context.settings)
    executors = select_pool_executors(context.judicator.executors(), pool)
    sizes = [executor.info.memory for executor in executors]
    share = int(max(sizes, default=0) * settings.memory_share * min(1.0, settings.user_share))
    share -= share % _MEMORY_STEP_BYTES
    return min(share or _BUILD_MEMORY_BYTES, _BUILD_MEMORY_BYTES, context.settings.caps.memory)


def _describe_build(snapshot: Snapshot) -> BuildOut:
    error = builds.describe_failure(snapshot, current_services().clock.now())
    status: Literal["building", "ready", "failed"] = "failed" if error else "building"
    if snapshot.is_ready:
        status = "ready"
    return BuildOut(
        id=snapshot.id, status=status, error=error, log=[line for _, line in snapshot.log]
    )


def _get_build(path: BuildPath) -> Snapshot:
    access.require_permission()
    name, _ = services.parse_name(path.name)
    snapshot = services.find_snapshot(
        current_services(), current_caller().user, name, path.build_id
    )
    if snapshot is None:
        raise NotFound("This build does not exist, or has been deleted. Build again.")
    return snapshot


@api.post("", responses={202: BuildOut}, operation_id="start_build")
def start(path: BuildsPath, body: BuildIn) -> Response:
    """Start a build. The result of an identical earlier build is reused."""
    access.require_permission()
    context = current_services()
    user = current_caller().user
    name, tags = services.parse_name(path.name)
    archive = new_pending_blobs(user).resolve_digest(body.archive, "archive")

    environments = context.judicator.find_environments(user, body.image, "").all
    is_environment = any(environment.image for environment in environments)
    recipe = builds.Recipe(
        image="" if is_environment else body.image,
        template=body.image,
        steps=[
            builds.BuildStep(kind="USER", args=("root",)),
            builds.BuildStep(kind="COPY", args=(".", body.directory), archive=archive),
            builds.BuildStep(kind="RUN", args=(body.script,)),
        ],
        start_commands=(),
        is_for_tasks=True,
        courses=read_request_courses(),
    )

    pool = context.judicator.pool_assignments().find_pool(user, recipe.courses)
    snapshot = Snapshot(
        user=user,
        name=name,
        id=context.ids.random_string(),
        tags=tags or ("default",),
        setup=Setup(memory=_choose_memory(context, pool)),
        created_at=context.clock.now(),
        expires_at=context.clock.now() + builds.LEASE_SECONDS,
    )

    context.judicator.channel.call(WorkspaceCalls.put_snapshot, snapshot)
    builds.Build(context, snapshot, recipe, access.get_request_source()).start()
    return json_response(_describe_build(snapshot), 202)


@api.get("/<build_id>", responses={200: BuildOut}, operation_id="get_build")
def show(path: BuildPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Return a build's status and log."""
    return json_response(_describe_build(_get_build(path)))


@api.post("/<build_id>/environment", responses={204: None}, operation_id="save_build_environment")
def save_as_environment(path: BuildPath, body: BuildEnvironmentIn) -> Response:
    """Save a finished build's image as an environment, so that tasks can run in it.

    An existing environment of that name is replaced.
    """
    setup = _get_build(path).setup
    if setup.environment is None or setup.layers:
        raise Invalid(
            "This build has no image. Wait until it is ready, or build on an image with fewer layers."
        )
    environment = replace(setup.environment, name=body.name)
    current_services().judicator.put_environment(current_caller().user, environment)
    return Response(status=204)
