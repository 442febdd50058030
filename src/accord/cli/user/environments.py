"""``accord env``: Python packages, installed here and kept on the platform for programs."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from typer import Argument, Option, Typer

from accord.cli.connection import connect
from accord.cli.errors import USAGE, CliError
from accord.cli.options import Json, Token, Url
from accord.cli.output import print_found
from accord.client import environments
from accord.core.model.units import format_size

app = Typer(help="Keep Python packages for your programs.", no_args_is_help=True)

_NAME = Argument(help="The name of the environment.")


@app.command()
def create(
    name: Annotated[str, _NAME],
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
            help="The version of Python, such as 3.12. Default: yours. If no executor has it, the "
            "environment brings it along."
        ),
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Install packages here with uv or pip, and keep them on the platform.

    Programs with --environment NAME can import them. If the name is taken already, new tasks get the new
    packages.

    Examples:
      accord env create sci -r requirements.txt

      accord run plot.py --environment sci
    """
    wanted = [
        *(packages or ()),
        *(word for file in requirements or () for word in ("-r", str(file))),
    ]
    if not wanted and not python:
        raise CliError("Name packages, or a file that lists them: -r requirements.txt", USAGE)
    with connect(url, token) as client:
        target = environments.target_of(client, python or environments.OWN_VERSION)
        environments.create(client, name, wanted, target)
    print(name)


@app.command(name="list")
def list_(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List your environments."""
    with connect(url, token) as client:
        found = client.environments()
    rows = [
        (one["name"], one["python"], format_size(one["size"]), one["sha256"][:12]) for one in found
    ]
    print_found(found, ("name", "python", "size", "digest"), rows, json=json)


@app.command()
def delete(name: Annotated[str, _NAME], url: Url = None, token: Token = None) -> None:
    """Delete an environment. Tasks that have it keep it."""
    with connect(url, token) as client:
        client.delete_environment(name)
