"""The API for environments: Python packages or OCI images that a user's programs run with."""

from __future__ import annotations

from flask import Response
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, Field

from accord.core.model.errors import Invalid
from accord.core.model.images import MAX_IMAGE_DOCUMENT_BYTES, languages_in, parse_image
from accord.core.model.result import Content
from accord.core.model.spec import Environment, Image
from accord.core.model.user import Role
from accord.gateway.api.intake.contents import PendingBlobs
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.parsing import NoQuery

api = APIBlueprint(
    "environments",
    __name__,
    url_prefix=f"{API_PREFIX}/environments",
    abp_tags=[Tag(name="Environments")],
    abp_responses=ERROR_RESPONSES,
)


class EnvironmentPath(BaseModel):
    """Identifies an environment."""

    name: str = Field(description="The environment's name.")


class ImageIn(BaseModel):
    """Details of an uploaded image that its manifest does not contain."""

    reference: str = Field(default="", max_length=500, description="Where it was pulled from.")
    commands: list[str] = Field(
        default=[],
        max_length=50_000,
        description="The names of the programs on its PATH. They decide which languages it has.",
    )


class EnvironmentIn(BaseModel):
    """An environment to store."""

    sha256: str = Field(
        description="The digest of an uploaded blob: a tar archive of packages, or an image's manifest."
    )
    image: ImageIn | None = Field(
        default=None,
        description="Given for an OCI image, whose configuration and layers must be uploaded too.",
    )
    python: str = Field(
        default="", max_length=20, description="The Python version it is built for, such as 3.11."
    )
    interpreter: bool = Field(
        default=False,
        description="Whether the archive includes the interpreter, as .python/bin/python3.",
    )


class ImageOut(BaseModel):
    """An environment's image."""

    reference: str = Field(description="Where it was pulled from.")
    architecture: str = Field(description="The CPU architecture: amd64 or arm64.")
    layers: list[str] = Field(description="The SHA-256 of each layer, the lowest first.")
    env: dict[str, str] = Field(description="The image's environment variables.")
    languages: list[str] = Field(description="The languages whose programs are on its PATH.")


class EnvironmentOut(BaseModel):
    """An environment."""

    name: str
    python: str = Field(description="The Python version.")
    interpreter: bool = Field(description="Whether the archive includes the interpreter.")
    sha256: str = Field(description="The SHA-256 of the archive, or of the image's manifest.")
    size: int = Field(description="The size of the archive or the layers as uploaded, in bytes.")
    image: ImageOut | None = Field(description="The environment's image. Null for Python packages.")


class EnvironmentsOut(BaseModel):
    """Your environments, by name."""

    items: list[EnvironmentOut]
    next: str | None = Field(description="The cursor of the next page; null on the last.")


class EnvironmentsQuery(NoQuery):
    """Selects one environment, or a page."""

    name: str = Field(default="", max_length=200, description="Only the one with this name.")
    cursor: str = Field(default="", max_length=200, description="The previous page's 'next'.")


def _environment_out(environment: Environment) -> EnvironmentOut:
    return EnvironmentOut(
        name=environment.name,
        python=environment.python,
        interpreter=environment.interpreter,
        sha256=environment.contents[0].digest,
        size=sum(layer.size for layer in environment.layers),
        image=_image_out(environment.image) if environment.image else None,
    )


def _image_out(image: Image) -> ImageOut:
    return ImageOut(
        reference=image.reference,
        architecture=image.architecture,
        layers=[layer.digest for layer in image.layers],
        env=dict(image.env),
        languages=languages_in(image),
    )


def _read_image(blobs: PendingBlobs, manifest: Content, given: ImageIn) -> Image:
    def read_document(blob: Content) -> bytes:
        with blobs.download(blob, MAX_IMAGE_DOCUMENT_BYTES, "image") as file:
            return file.read()

    return parse_image(
        manifest,
        given.reference,
        given.commands,
        lambda digest: blobs.resolve_digest(digest, "image"),
        read_document,
    )


@api.get("", responses={200: EnvironmentsOut}, operation_id="list_environments")
def index(query: EnvironmentsQuery) -> Response:
    """List your environments, a page at a time."""
    page = current_services().judicator.find_environments(
        current_caller().user, query.name, query.cursor
    )
    return json_response(EnvironmentsOut(items=[*map(_environment_out, page.all)], next=page.next))


@api.put("/<name>", responses={200: EnvironmentOut}, operation_id="put_environment")
def put(path: EnvironmentPath, body: EnvironmentIn) -> Response:
    """Create or replace an environment. Existing tasks keep the one they were submitted with."""
    current_caller().require_role(Role.SUBMITTER)
    user = current_caller().user
    if body.image and body.interpreter:
        raise Invalid("interpreter is only for packages. Remove it.", field="interpreter")
    blobs = new_pending_blobs(user)
    blob = blobs.resolve_digest(body.sha256, "sha256")
    environment = Environment(
        name=path.name,
        archive=None if body.image else blob,
        image=_read_image(blobs, blob, body.image) if body.image else None,
        python=body.python,
        interpreter=body.interpreter,
    )
    current_services().judicator.put_environment(user, environment)
    return json_response(_environment_out(environment))


@api.delete("/<name>", responses={204: None}, operation_id="delete_environment")
def delete(path: EnvironmentPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Delete an environment. Existing tasks keep the one they were submitted with."""
    current_caller().require_role(Role.SUBMITTER)
    current_services().judicator.delete_environment(current_caller().user, path.name)
    return Response(status=204)
