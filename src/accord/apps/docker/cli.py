"""``accord docker``: run a program whose Docker containers are workspaces."""

from __future__ import annotations

import os
from typing import Annotated

from typer import Argument, Exit, Option

from accord.apps.docker.config import Options
from accord.cli.connection import connect
from accord.cli.errors import CliError
from accord.cli.options import Token, Url, parse_memory


def docker(
    command: Annotated[list[str], Argument(help="A program that uses Docker, and its arguments.")],
    memory: Annotated[
        str,
        Option(
            metavar="SIZE", help="The limit of a container that sets none. Reaching it is a loss."
        ),
    ] = "4G",
    ignore_cap_add: Annotated[
        bool,
        Option(
            "--ignore-cap-add",
            help="Run containers without the capabilities that they add. Tests that need those fail.",
        ),
    ] = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a program whose Docker containers are your workspaces.

    It exits with the program's code, or with 69 if a container was lost.

    Examples:
      accord docker -- docker run --rm debian:12 echo hello
    """
    if os.name != "posix":
        raise CliError("accord docker needs Unix sockets. On Windows, run it in WSL.")
    from accord.apps.docker.run import run_command  # POSIX only

    options = Options(default_memory_bytes=parse_memory(memory), ignores_cap_add=ignore_cap_add)
    with connect(url, token) as client:
        raise Exit(run_command(command, client, token or os.environ.get("ACCORD_TOKEN"), options))
