"""The API of environments: Python packages that a user's programs find in ``/env``."""

from __future__ import annotations

from flask import Response
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, Field

from accord.core.model.spec import Environment
from accord.core.model.user import Role
from accord.gateway.api.intake.uploads import pending_blobs
from accord.gateway.api.responses import API, answer
from accord.gateway.http.auth import caller, gateway
from accord.gateway.http.errors import ERRORS
from accord.gateway.http.parsing import NoQuery

api = APIBlueprint(
    "environments",
    __name__,
    url_prefix=f"{API}/environments",
    abp_tags=[Tag(name="Environments")],
    abp_responses=ERRORS,
)


class EnvironmentPath(BaseModel):
    """The environment that is meant."""

    name: str = Field(description="Its name.")


class EnvironmentIn(BaseModel):
    """An environment as it is sent."""

    sha256: str = Field(description="The digest of its archive, a tar that was uploaded as a blob.")
    python: str = Field(
        default="", max_length=20, description="The version of Python that it is for, such as 3.11."
    )
    interpreter: bool = Field(
        default=False, description="True if the archive has this Python, as .python/bin/python3."
    )


class EnvironmentOut(BaseModel):
    """An environment."""

    name: str
    python: str
    interpreter: bool
    sha256: str
    size: int = Field(description="Bytes of its archive.")


class EnvironmentsOut(BaseModel):
    """Your environments, by name."""

    items: list[EnvironmentOut]


def _out(one: Environment) -> EnvironmentOut:
    return EnvironmentOut(
        name=one.name,
        python=one.python,
        interpreter=one.interpreter,
        sha256=one.archive.digest,
        size=one.archive.size,
    )


@api.get("", responses={200: EnvironmentsOut})
def index(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List your environments."""
    found = gateway().judicator.environments(caller().user)
    return answer(EnvironmentsOut(items=[_out(one) for one in found.all]))


@api.put("/<name>", responses={200: EnvironmentOut})
def put(path: EnvironmentPath, body: EnvironmentIn) -> Response:
    """Keep an environment, in place of the one that has its name. Tasks that are there keep theirs."""
    caller().need(Role.SUBMITTER)
    user = caller().user
    archive = pending_blobs(user).named(body.sha256, "sha256")
    new = Environment(
        name=path.name, archive=archive, python=body.python, interpreter=body.interpreter
    )
    gateway().judicator.put_environment(user, new)
    return answer(_out(new))


@api.delete("/<name>", responses={204: None})
def delete(path: EnvironmentPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Delete an environment. Tasks that are there keep theirs."""
    caller().need(Role.SUBMITTER)
    gateway().judicator.delete_environment(caller().user, path.name)
    return Response(status=204)
