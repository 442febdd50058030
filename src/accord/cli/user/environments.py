"""``accord env``: Python environments that are built locally and stored on the server."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from typer import Argument, Option, Typer

from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, Token, Url
from accord.cli.output import print_json_or_table
from accord.client import environments
from accord.core.model.units import format_size

app = Typer(help="Manage Python environments for your programs.", no_args_is_help=True)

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
    url: Url = None,
    token: Token = None,
) -> None:
    """Install packages locally with uv or pip, and upload them to the server.

    Programs with --environment NAME can import them. If the name already exists, new tasks get the new
    packages.

    Examples:
      accord env create sci -r requirements.txt

      accord run plot.py --environment sci
    """
    install_args = [
        *(packages or ()),
        *(word for file in requirements or () for word in ("-r", str(file))),
    ]
    if not install_args and not python:
        raise CliError("Name packages, or a file that lists them: -r requirements.txt", EXIT_USAGE)
    with connect(url, token) as client:
        target = environments.detect_target(client, python or environments.LOCAL_PYTHON_VERSION)
        environments.create_environment(client, name, install_args, target)
    print(name)


@app.command(name="list")
def list_environments(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List your environments."""
    with connect(url, token) as client:
        items = client.environments()
    rows = [
        (item["name"], item["python"], format_size(item["size"]), item["sha256"][:12])
        for item in items
    ]
    print_json_or_table(items, ("name", "python", "size", "digest"), rows, json=json)


@app.command()
def delete(name: Annotated[str, _NAME_ARGUMENT], url: Url = None, token: Token = None) -> None:
    """Delete an environment. Existing tasks that use it are not affected."""
    with connect(url, token) as client:
        client.delete_environment(name)
