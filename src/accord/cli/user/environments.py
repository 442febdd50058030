"""``accord env``: Python packages and container images that are stored on the server."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from typer import Argument, Option, Typer

from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, Token, Url
from accord.cli.output import print_fields, print_json, print_json_or_table
from accord.client import environments, images
from accord.core.model.errors import Invalid
from accord.core.model.ids import validate_name
from accord.core.model.units import format_size

app = Typer(
    help="Manage environments: Python packages or container images for your programs.",
    no_args_is_help=True,
)

_NAME_ARGUMENT = Argument(help="The name of the environment.")


@app.command()
def create(
    name: Annotated[str, _NAME_ARGUMENT],
    packages: Annotated[
        list[str] | None, Argument(help="Packages, such as numpy or pandas==2.2.")
    ] = None,
    requirements: Annotated[
        list[Path] | None,
        Option("--requirements", "-r", help="A file that lists packages. Can be repeated."),
    ] = None,
    python: Annotated[
        str | None,
        Option(
            help="The Python version, such as 3.12. Default: the local version. If no executor has it, "
            "the interpreter is bundled with the environment."
        ),
    ] = None,
    image: Annotated[
        str | None,
        Option(
            metavar="REFERENCE",
            help="A container image instead of packages: a reference such as python:3.12, "
            "oci-archive:FILE or docker-archive:FILE. Needs skopeo.",
        ),
    ] = None,
    platform: Annotated[
        str | None,
        Option(help="The image's platform: linux/amd64 or linux/arm64. Default: the executors'."),
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Install Python packages or pull an image on this machine, and upload the result to the server.

    Programs with --environment NAME can import the packages, or run inside the image. If the name already
    exists, new tasks get the new environment.

    Examples:
      accord env create sci -r requirements.txt

      accord env create gcc --image gcc:14

      accord run plot.py --environment sci
    """
    install_args = [
        *(packages or ()),
        *(word for file in requirements or () for word in ("-r", str(file))),
    ]
    if bool(image) == bool(install_args or python):
        raise CliError(
            "Name either packages, such as with -r requirements.txt, or an image with --image.",
            EXIT_USAGE,
        )
    if platform and not image:
        raise CliError("--platform is only for --image. Remove it.", EXIT_USAGE)
    try:
        validate_name(name)  # before a long download
    except Invalid as error:
        raise CliError(error.message, EXIT_USAGE) from error

    with connect(url, token) as client:
        if image:
            images.create_image_environment(client, name, image, platform or "")
        else:
            target = environments.detect_target(client, python or environments.LOCAL_PYTHON_VERSION)
            environments.create_environment(client, name, install_args, target)
    print(name)


@app.command()
def show(
    name: Annotated[str, _NAME_ARGUMENT], json: Json = False, url: Url = None, token: Token = None
) -> None:
    """Show an environment. For an image, this includes the languages and variables found in it."""
    with connect(url, token) as client:
        item = next(iter(client.environments(name)), None)
    if item is None:
        raise CliError(f"You have no environment {name!r}. To see yours: accord env list")

    if json:
        print_json(item)
        return

    fields = [
        ("name", name),
        ("digest", f"sha256:{item['sha256']}"),
        ("size", format_size(item["size"])),
        ("python", item["python"]),
    ]
    if image := item["image"]:
        fields += [
            ("image", image["reference"]),
            ("platform", f"linux/{image['architecture']}"),
            ("layers", str(len(image["layers"]))),
            ("languages", ", ".join(image["languages"]) or "none"),
            *(("env", f"{variable}={value}") for variable, value in image["env"].items()),
        ]
    print_fields(fields)


@app.command(name="list")
def list_environments(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List your environments."""
    with connect(url, token) as client:
        items = client.environments()
    rows = [
        (
            item["name"],
            item["image"]["reference"] if item["image"] else "",
            item["python"],
            format_size(item["size"]),
            item["sha256"][:12],
        )
        for item in items
    ]
    print_json_or_table(items, ("name", "image", "python", "size", "digest"), rows, json=json)


@app.command()
def delete(name: Annotated[str, _NAME_ARGUMENT], url: Url = None, token: Token = None) -> None:
    """Delete an environment. Existing tasks that use it are not affected."""
    with connect(url, token) as client:
        client.delete_environment(name)
