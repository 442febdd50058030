"""The API for environments: sets of Python packages that a user's programs find in ``/env``."""

from __future__ import annotations

from flask import Response
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, Field

from accord.core.model.spec import Environment
from accord.core.model.user import Role
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.parsing import NoQuery
from accord.gateway.http.routing import LazyApiBlueprint

api = LazyApiBlueprint(
    "environments",
    __name__,
    url_prefix=f"{API_PREFIX}/environments",
    abp_tags=[Tag(name="Environments")],
    abp_responses=ERROR_RESPONSES,
)


class EnvironmentPath(BaseModel):
    """Identifies an environment."""

    name: str = Field(description="The environment's name.")


class EnvironmentIn(BaseModel):
    """An environment to store."""

    sha256: str = Field(description="The digest of its archive, a tar that was uploaded as a blob.")
    python: str = Field(
        default="", max_length=20, description="The Python version it is built for, such as 3.11."
    )
    interpreter: bool = Field(
        default=False,
        description="Whether the archive includes the interpreter, as .python/bin/python3.",
    )


class EnvironmentOut(BaseModel):
    """An environment."""

    name: str
    python: str = Field(description="The Python version.")
    interpreter: bool = Field(description="Whether the archive includes the interpreter.")
    sha256: str = Field(description="The SHA-256 of the archive.")
    size: int = Field(description="The size of the archive, in bytes.")


class EnvironmentsOut(BaseModel):
    """Your environments, by name."""

    items: list[EnvironmentOut]


def _environment_out(environment: Environment) -> EnvironmentOut:
    return EnvironmentOut(
        name=environment.name,
        python=environment.python,
        interpreter=environment.interpreter,
        sha256=environment.archive.digest,
        size=environment.archive.size,
    )


@api.get("", responses={200: EnvironmentsOut}, operation_id="list_environments")
def index(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List your environments."""
    environments = current_services().judicator.environments(current_caller().user)
    return json_response(
        EnvironmentsOut(items=[_environment_out(environment) for environment in environments.all])
    )


@api.put("/<name>", responses={200: EnvironmentOut}, operation_id="put_environment")
def put(path: EnvironmentPath, body: EnvironmentIn) -> Response:
    """Create or replace an environment. Existing tasks keep the one they were submitted with."""
    current_caller().require_role(Role.SUBMITTER)
    user = current_caller().user
    archive = new_pending_blobs(user).resolve_digest(body.sha256, "sha256")
    environment = Environment(
        name=path.name, archive=archive, python=body.python, interpreter=body.interpreter
    )
    current_services().judicator.put_environment(user, environment)
    return json_response(_environment_out(environment))


@api.delete("/<name>", responses={204: None}, operation_id="delete_environment")
def delete(path: EnvironmentPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Delete an environment. Existing tasks keep the one they were submitted with."""
    current_caller().require_role(Role.SUBMITTER)
    current_services().judicator.delete_environment(current_caller().user, path.name)
    return Response(status=204)
