"""``accord docker``: run a program whose Docker containers are workspaces."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Annotated

from typer import Argument, Exit, Option

from accord.apps.docker.config import MAX_PORT, Options
from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Token, Url, parse_memory

_PORT_RANGE_PATTERN = re.compile(r" *([0-9]{1,5})(?:-([0-9]{1,5}))? *")


def docker(
    command: Annotated[
        list[str] | None, Argument(help="A program that uses Docker, and its arguments.")
    ] = None,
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
    forward: Annotated[
        list[str] | None,
        Option(
            metavar="PORTS",
            help="Let containers reach these ports of your loopback address at host.docker.internal, "
            "such as 8000 or 8000,9000-9100. May be repeated.",
        ),
    ] = None,
    records: Annotated[
        Path | None,
        Option(
            metavar="FILE",
            help="Append each loss, refusal, move, recovery and delay to this file, as a line of JSON. "
            "Default: beside the socket.",
        ),
    ] = None,
    fail_fast: Annotated[
        bool,
        Option(
            "--fail-fast",
            help="End at the first loss or refusal that the container's own programs did not cause.",
        ),
    ] = False,
    no_moves: Annotated[
        bool,
        Option("--no-moves", help="Lose a container instead of moving it, or repeating its calls."),
    ] = False,
    socket: Annotated[
        Path | None,
        Option(metavar="PATH", help="Listen here. Without a program, do so until stopped."),
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a program whose Docker containers are your workspaces.

    It exits with the program's code. A loss turns that into 69, and so does a refusal if it is 0.

    Examples:
      accord docker -- docker run --rm debian:12 echo hello

      accord docker --forward 8000 -- python train.py

      accord docker --socket ~/docker.sock
    """
    if os.name != "posix":
        raise CliError("accord docker needs Unix sockets. On Windows, run it in WSL.")
    if not command and not socket:
        raise CliError("Name a program to run after --, or a --socket to serve.", EXIT_USAGE)
    from accord.apps.docker.run import run_daemon  # POSIX only

    options = Options(
        default_memory_bytes=parse_memory(memory),
        ignores_cap_add=ignore_cap_add,
        forwarded_ports=tuple(ports for text in forward or () for ports in parse_port_ranges(text)),
        fails_fast=fail_fast,
        allows_moves=not no_moves,
        socket_path=socket,
        records_path=records,
    )
    token = token or os.environ.get("ACCORD_TOKEN")
    with connect(url, token) as client:
        raise Exit(run_daemon(command or (), client, token, options))


def parse_port_ranges(text: str) -> list[range]:
    """Read a value of ``--forward``. Raises CliError.

    >>> parse_port_ranges("80,9000-9002")
    [range(80, 81), range(9000, 9003)]
    """
    ranges = []
    for part in text.split(","):
        match = _PORT_RANGE_PATTERN.fullmatch(part)
        ports = range(int(match[1]), int(match[2] or match[1]) + 1) if match else range(0)
        if not ports or ports[0] < 1 or ports[-1] > MAX_PORT:
            raise CliError(
                f"--forward needs ports from 1 to {MAX_PORT}, as in 8000 or 9000-9100, not '{part}'.",
                EXIT_USAGE,
            )
        ranges.append(ports)
    return ranges
