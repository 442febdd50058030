"""``accord language``: install, list and remove toolchains.

With ``--url``, a command acts on that server only. Otherwise it acts on the user's toolchains on this
machine, and on the user's own server if one is running.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
from typer import Argument, Option, Typer

from accord.cli import local_toolchains
from accord.cli.connection import connect, has_local_server, print_progress
from accord.cli.errors import EXIT_UNAVAILABLE, EXIT_USAGE, CliError
from accord.cli.local_toolchains import LocalToolchain
from accord.cli.options import Json, Token, Url
from accord.cli.output import escape_unprintable, print_json, print_table
from accord.cli.server_extra import has_server_extra, server_extra_hint
from accord.client import Client, NotFound
from accord.client.files.text import read_text
from accord.client.local_server import list_registered_servers
from accord.core.model.errors import Invalid
from accord.core.model.installations import check_same_commands, describe_installation
from accord.core.model.languages import (
    Preset,
    check_names_are_free,
    check_variant,
    parse_definition,
    parse_language,
)
from accord.core.model.result import SHORT_DIGEST_CHARS
from accord.core.model.units import format_size
from accord.core.scheduling.toolchains import pin_key

if TYPE_CHECKING:
    from accord.cli.user.toolchain_builder import BuildRequest

app = Typer(help="Install, list and remove compilers and interpreters.", no_args_is_help=True)


@app.command()
def install(
    names: Annotated[
        list[str],
        Argument(
            metavar="LANGUAGE...",
            help="A language such as cpp or pypy, or a definition FILE.toml. Either may end in @VERSION.",
        ),
    ],
    packages: Annotated[
        list[str] | None,
        Option("--with", metavar="PACKAGE", help="Add a package, such as numpy. Can be repeated."),
    ] = None,
    benchmark_libraries: Annotated[
        bool,
        Option(
            "--benchmark-libraries",
            help="Add the libraries that code benchmarks assume, such as luaunit.",
        ),
    ] = False,
    image: Annotated[
        str | None,
        Option(metavar="REFERENCE", help="Use a container image, such as gcc:14. Needs skopeo."),
    ] = None,
    directory: Annotated[
        Path | None,
        Option(exists=True, file_okay=False, help="Use these files. The programs are in its bin/."),
    ] = None,
    upgrade: Annotated[
        bool, Option("--upgrade", help="Get the newest packages, even if it is installed.")
    ] = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Install languages from conda-forge or Debian. This needs no root and no restart.

    Each toolchain is tested in a sandbox, and every executor then gets it from the server.
    Without --url, the toolchain is also kept on this machine, for accord run without a server and for
    servers that you start later.

    Examples:
      accord language install cpp java@21 pypy

      accord language install python@sci --with numpy --with scipy

      accord language install c@14 --image gcc:14

      accord language install tcl.toml
    """
    _require_server_extra("Installing a language")
    from accord.cli.user.toolchain_builder import BuildRequest

    if len([source for source in (packages, image, directory) if source]) > 1:
        raise CliError("Use only one of --with, --image and --directory.", EXIT_USAGE)
    if benchmark_libraries and (image or directory):
        raise CliError(
            "--benchmark-libraries cannot be added to --image or --directory.", EXIT_USAGE
        )

    requests = []
    for name in names:  # all are checked before the first download
        preset, variant = _parse_name(name)
        request = BuildRequest(
            preset=preset,
            variant=variant,
            extra_packages=packages or (),
            with_benchmark_libraries=benchmark_libraries,
            image=image,
            directory=directory,
        )
        _check_source(request, name)
        requests.append(request)

    with _connect_if_running(url, token) as client:
        for request in requests:
            _install(request, client, keep=url is None, upgrade=upgrade)
        if client is None:
            print_progress(
                "No server is running here. Those that you start will get the toolchains"
            )


def _require_server_extra(action: str) -> None:
    if not has_server_extra():
        message = f"{action} needs Linux and the server extra. {server_extra_hint()}"
        raise CliError(message, EXIT_UNAVAILABLE)


def _connect_if_running(
    url: str | None, token: str | None
) -> AbstractContextManager[Client | None]:
    return connect(url, token) if url is not None or has_local_server() else nullcontext()


def _parse_name(name: str) -> tuple[Preset, str]:
    """Return the language and the variant that an argument of ``install`` names. Raises Invalid."""
    presets = local_toolchains.list_local_presets()
    file, _, variant = (name, "", "") if name.endswith(".toml") else name.rpartition("@")
    if file.endswith(".toml"):
        preset = parse_definition(read_text(Path(file)), file)
        check_names_are_free(preset, presets, file)
    else:
        preset, variant = parse_language(name, lambda: presets)
    if variant or name.endswith("@"):
        check_variant(variant)
    return preset, variant


def _check_source(request: BuildRequest, argument: str) -> None:
    """Raise CliError unless it is known where the toolchain's files come from."""
    recipe = request.preset.install
    if not (request.image or request.directory or request.list_conda_packages() or recipe.debian):
        raise CliError(
            f"{argument}: `install.conda` and `install.debian` name no packages. Add some, or use "
            "--image or --directory."
        )
    is_new_name = request.variant and not request.version and request.variant not in recipe.variants
    if is_new_name and not request.has_own_files:
        known = "".join(f", {variant}" for variant in recipe.variants)
        raise CliError(
            f"{request.preset.name} has no variant {request.variant}. After the @, write a version"
            f"{known}, or a new name together with --with, --image or --directory."
        )


def _install(request: BuildRequest, client: Client | None, *, keep: bool, upgrade: bool) -> None:
    """Install a toolchain on the server if there is one, and with ``keep`` on this machine."""
    from accord.cli.user.toolchain_builder import build_toolchain

    may_reuse = not upgrade and not request.has_own_files
    # This request also refuses those who are not administrators, before the download.
    on_server = (
        [item for item in client.toolchains() if item["name"] == request.name] if client else []
    )
    if may_reuse and on_server and _has_definition(on_server[0]["definition"], request):
        version = escape_unprintable(on_server[0]["version"])
        print(f"{request.name} is already installed: {version}. To replace it, add --upgrade")
        return

    with local_toolchains.open_staging() as staging:
        if keep:
            installed = local_toolchains.list_local_presets().get(request.preset.name)
            check_same_commands(request.preset, installed)

        existing = _find_local(request) if may_reuse else None
        local = existing or build_toolchain(request, staging)
        if client:
            _upload(client, local)
        if keep and not existing:
            local_toolchains.keep_local(local)
        for server in list_registered_servers():
            if server.data_dir:
                local_toolchains.share_archives(Path(server.data_dir))

    toolchain = local.installation.toolchain
    if existing and not client:
        version = escape_unprintable(toolchain.version)
        print(f"{request.name} is already installed: {version}. To replace it, add --upgrade")
    else:
        print(escape_unprintable(f"Installed {toolchain}"), flush=True)


def _has_definition(definition: object, request: BuildRequest) -> bool:
    return definition is None or msgspec.convert(definition, Preset) == request.preset


def _find_local(request: BuildRequest) -> LocalToolchain | None:
    for local in local_toolchains.list_local():
        if local.installation.toolchain.name == request.name:
            is_same = _has_definition(local.installation.definition, request)
            return local if is_same and local.is_intact() else None
    return None


def _upload(client: Client, local: LocalToolchain) -> None:
    installation = local.installation
    toolchain = installation.toolchain
    size = sum(layer.size for layer in toolchain.layers)
    print_progress(f"{toolchain.name}: uploading {format_size(size)}")
    for layer in toolchain.layers:
        client.upload(local.blob_path(layer.digest), sha256=layer.digest)
    client.put_toolchain(toolchain.name, describe_installation(installation))


@app.command(name="list")
def list_languages(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the toolchains that can be used, and the languages that can be installed."""
    with _connect_if_running(url, token) as client:
        listing = client.language_listing() if client else _describe_this_machine()
    if json:
        print_json(listing["items"])
        return
    columns = ("name", "default", "digest", "size", "version")
    rows = [row for language in listing["items"] for row in _toolchain_rows(language)]
    print_table(columns, rows, shrink_column="version")
    if missing := [language["name"] for language in listing["items"] if not language["toolchains"]]:
        print(f"Not installed: {' '.join(missing)}. To add one: accord language install NAME")
    for sentence in listing["differences"]:
        print(escape_unprintable(sentence))


def _toolchain_rows(language: Mapping[str, Any]) -> Iterator[tuple[str, ...]]:
    for toolchain in language["toolchains"]:
        yield (
            toolchain["name"],
            "yes" if toolchain["default"] else "",
            toolchain["digest"][:SHORT_DIGEST_CHARS] or "host",
            format_size(toolchain["size"]) if toolchain["size"] else "",
            toolchain["version"],
        )


def _describe_this_machine() -> Mapping[str, Any]:
    """Return what a server on this machine would list."""
    _require_server_extra("Listing the languages without a server")
    from accord.cli.user.in_process import describe_local_executor
    from accord.gateway.api.languages import languages_out

    installations = local_toolchains.to_installations(local_toolchains.list_local())
    languages = languages_out([describe_local_executor()], installations)
    return {"items": [language.model_dump() for language in languages], "differences": []}


@app.command()
def delete(
    names: Annotated[
        list[str],
        Argument(metavar="TOOLCHAIN...", help="A name such as java@21, or LANGUAGE@DIGEST."),
    ],
    url: Url = None,
    token: Token = None,
) -> None:
    """Delete installed toolchains. Tasks that were already submitted keep theirs.

    A problem that uses one refuses submissions in that language until its owner chooses another.
    """
    with _connect_if_running(url, token) as client:
        for name in names:
            reference = name
            with suppress(Invalid):  # only built-in languages are known here by their aliases
                preset, variant = parse_language(name)
                reference = pin_key(preset.name, variant)

            places = []
            if client:
                with suppress(NotFound):  # it may be only on this machine
                    client.delete_toolchain(reference)
                    places.append("the server")
            if url is None and local_toolchains.remove_local(reference):
                places.append("this machine")

            if not places:
                raise CliError(f"No toolchain {reference} is installed. See: accord language list")
            print(f"Deleted {reference} from {' and '.join(places)}")

        if client is None:
            print_progress(
                "A server that has imported a toolchain keeps it until you delete it there"
            )
