"""The API for languages, and for the toolchains that administrators install."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from typing import Annotated, Any, Literal

import msgspec
from flask import Response, g
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, Field

from accord.core.model.errors import Invalid
from accord.core.model.images import MAX_LAYERS, parse_env
from accord.core.model.installations import (
    Installation,
    Installations,
    complete_toolchain,
    describe_installation,
)
from accord.core.model.languages import Preset, convert_definition, parse_language
from accord.core.model.result import MAX_VERSION_CHARS, SHORT_DIGEST_CHARS
from accord.core.model.spec import Toolchain
from accord.core.model.user import Role
from accord.core.scheduling.executor import Executor, own_executors, toolchain_language
from accord.core.scheduling.matching import accepts_work
from accord.core.scheduling.toolchains import ToolchainChooser, describe_host_differences
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.parsing import NoQuery

api = APIBlueprint(
    "languages",
    __name__,
    url_prefix=API_PREFIX,
    abp_tags=[Tag(name="Languages")],
    abp_responses=ERROR_RESPONSES,
)


class OfferedToolchainOut(BaseModel):
    """A toolchain that tasks can use."""

    name: str = Field(description="The language, or LANGUAGE@VARIANT.")
    version: str
    digest: str = Field(
        default="",
        description="The SHA-256 of the toolchain's files. Empty for an executor's own toolchain.",
    )
    size: int = Field(default=0, description="The size of its archives, in bytes.")
    packages: list[str] = Field(
        default=[], description="The exact packages that it was built from."
    )
    default: bool = Field(description="Whether tasks that name no version can get it.")


class LanguageOut(BaseModel):
    """A language and the executors that support it."""

    name: str
    title: str
    file: str = Field(description="The file name given to a single-file source.")
    compiled: bool = Field(description="Whether its programs have a compile step.")
    executors: dict[str, str] = Field(
        description="The language's versions on each online executor."
    )
    architecture: str = Field(
        description="The CPU architecture of most executors, such as x86_64. Empty if there is no executor."
    )
    toolchains: list[OfferedToolchainOut]


class LanguagesOut(BaseModel):
    """All languages that have a definition."""

    items: list[LanguageOut]
    differences: list[str] = Field(
        description="A sentence for each language whose version differs between executors."
    )


class ToolchainPath(BaseModel):
    """Identifies installed toolchains."""

    name: str = Field(max_length=100, description="The toolchain's name, such as cpp or java@21.")


class InstallationIn(BaseModel):
    """A toolchain as accord language install builds it."""

    version: str = Field(
        max_length=MAX_VERSION_CHARS,
        description="The line that the language's version command prints.",
    )
    architecture: Literal["amd64", "arm64"]
    layers: list[str] = Field(
        min_length=1, max_length=MAX_LAYERS, description="The SHA-256 of each uploaded tar archive."
    )
    env: dict[str, str] = Field(description="Its environment variables, with PATH.")
    image_shell: Literal["", "sh", "bash"] = Field(
        default="",
        description="The shell of an image. If empty, the one layer is mounted at /toolchains/LANGUAGE.",
    )
    packages: list[Annotated[str, Field(max_length=1000)]] = Field(default=[], max_length=1000)
    definition: dict[str, Any] | None = Field(
        default=None, description="The fields of the language's definition, unless it is built in."
    )


class InstallationOut(InstallationIn):
    """An installed toolchain."""

    name: str
    digest: str


class InstallationsOut(BaseModel):
    """The installed toolchains, the newest first."""

    items: list[InstallationOut]


def current_installations() -> Installations:
    """Return the server's installed toolchains. Raises Unauthenticated without a valid token."""
    current_caller()
    return read_installations()


def read_installations() -> Installations:
    """Return the server's installed toolchains, whoever asks. They are read once per request."""
    if "installations" not in g:
        g.installations = current_services().judicator.list_toolchains()
    installations: Installations = g.installations
    return installations


def find_language(text: str) -> tuple[Preset, str]:
    """Return the language and the version that a user has named on this server. Raises Invalid."""
    return parse_language(text, lambda: current_installations().presets)


def languages_out(executors: Sequence[Executor], installations: Installations) -> list[LanguageOut]:
    """Return each language with its toolchains and online executors.

    Volunteers' machines are left out.
    """
    online = [executor for executor in own_executors(executors) if accepts_work(executor)]
    chooser = ToolchainChooser(installations.toolchains, lambda: executors, "none")
    languages = []
    for name, preset in sorted(installations.presets.items()):
        installed = [entry for entry in installations.offered if entry.toolchain.language == name]
        versions = {e.name: ", ".join(_list_versions(e, name, installed)) for e in online}
        machines = [e.info.os.rpartition(" ")[2] for e in online if versions[e.name]]
        languages.append(
            LanguageOut(
                name=name,
                title=preset.title,
                file=preset.file,
                compiled=bool(preset.compile),
                executors={executor: text for executor, text in versions.items() if text},
                architecture=statistics.mode(machines or [""]),
                toolchains=_list_toolchains(name, installed, online, chooser),
            )
        )
    return languages


def list_executor_languages(executor: Executor) -> dict[str, str]:
    """Return the version of each toolchain that an executor can run, by name.

    An installed toolchain is named ``LANGUAGE@DIGEST`` if the executor's own or a newer one has its name.
    """
    versions = dict(executor.info.languages)
    for toolchain in current_installations().toolchains:
        if _can_run(executor, toolchain):
            by_digest = f"{toolchain.language}@{toolchain.digest[:SHORT_DIGEST_CHARS]}"
            versions[by_digest if toolchain.name in versions else toolchain.name] = (
                toolchain.version
            )
    return dict(sorted(versions.items()))


def _can_run(executor: Executor, toolchain: Toolchain) -> bool:
    info = executor.info
    has_architecture = toolchain.architecture == info.toolchain_architecture
    return has_architecture and bool(info.image_architecture or not toolchain.image_shell)


def _list_host_toolchains(executor: Executor, language: str) -> list[tuple[str, str]]:
    toolchains = executor.info.languages.items()
    return [(name, version) for name, version in toolchains if toolchain_language(name) == language]


def _list_versions(
    executor: Executor, language: str, installed: Sequence[Installation]
) -> list[str]:
    """Return the versions that a task can get on an executor by asking for their number."""
    versions = [
        toolchain.version
        for toolchain in (entry.toolchain for entry in installed)
        if _can_run(executor, toolchain) and not toolchain.is_named_variant
    ]
    return versions + [version for _, version in _list_host_toolchains(executor, language)]


def _list_toolchains(
    language: str,
    installed: Sequence[Installation],
    executors: Sequence[Executor],
    chooser: ToolchainChooser,
) -> list[OfferedToolchainOut]:
    default = chooser.select(language, "")
    offered = [
        OfferedToolchainOut(
            name=entry.toolchain.name,
            version=entry.toolchain.version,
            digest=entry.toolchain.digest,
            size=sum(layer.size for layer in entry.toolchain.layers),
            packages=list(entry.packages),
            default=entry.toolchain.info == default,
        )
        for entry in installed
    ]

    default_host_name = default.name if default and not default.digest else None
    on_hosts = {
        pair for executor in executors for pair in _list_host_toolchains(executor, language)
    }
    return offered + [
        OfferedToolchainOut(name=name, version=version, default=name == default_host_name)
        for name, version in sorted(on_hosts)
    ]


def _installation_out(installation: Installation) -> InstallationOut:
    toolchain = installation.toolchain
    fields = describe_installation(installation)
    return InstallationOut(name=toolchain.name, digest=toolchain.digest, **fields)


@api.get("/languages", responses={200: LanguagesOut}, operation_id="list_languages")
def languages(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List the languages, each with its toolchains and the executors that run it."""
    current_caller().require_role(Role.READER)
    executors = current_services().judicator.executors()
    installations = current_installations()
    return json_response(
        LanguagesOut(
            items=languages_out(executors, installations),
            differences=describe_host_differences(executors, installations.toolchains),
        )
    )


@api.get("/toolchains", responses={200: InstallationsOut}, operation_id="list_toolchains")
def index(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List the installed toolchains with their files. Only for administrators."""
    current_caller().require_role(Role.ADMIN)
    items = [_installation_out(installation) for installation in current_installations().all]
    return json_response(InstallationsOut(items=items))


@api.put("/toolchains/<name>", responses={200: InstallationOut}, operation_id="put_toolchain")
def put(path: ToolchainPath, body: InstallationIn) -> Response:
    """Install a toolchain for all users.

    An earlier toolchain of this name is kept for the tasks that already use it.
    """
    current_caller().require_role(Role.ADMIN)
    if len(body.layers) > 1 and not body.image_shell:
        raise Invalid("Only an image has several layers. Set image_shell.", field="layers")

    user = current_caller().user
    blobs = new_pending_blobs(user)
    toolchain = Toolchain(
        name=path.name,
        version=body.version,
        architecture=body.architecture,
        layers=tuple(blobs.resolve_digest(digest, "layers") for digest in body.layers),
        env=parse_env([f"{name}={value}" for name, value in body.env.items()]),
        image_shell=body.image_shell,
    )

    definition = None
    if body.definition is not None:
        definition = convert_definition(body.definition, "definition")
    installation = Installation(
        toolchain=complete_toolchain(toolchain, definition),
        packages=tuple(body.packages),
        definition_json=msgspec.json.encode(definition),
    )

    current_services().judicator.put_toolchain(user, installation)
    return json_response(_installation_out(installation))


@api.delete("/toolchains/<name>", responses={204: None}, operation_id="delete_toolchain")
def delete(path: ToolchainPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Remove the toolchains of a name, or one as LANGUAGE@DIGEST. Existing tasks keep theirs."""
    current_caller().require_role(Role.ADMIN)
    current_services().judicator.delete_toolchain(path.name)
    return Response(status=204)
