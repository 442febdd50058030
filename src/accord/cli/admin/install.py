"""``accord admin install``: get the third-party programs that a server needs."""

from __future__ import annotations

from typing import Annotated

from typer import Argument

from accord.cli.connection import load_settings, print_progress
from accord.cli.errors import CliError
from accord.cli.options import Config
from accord.programs.locate import (
    BWRAP,
    ETCD,
    MONGOD,
    PROGRAMS,
    describe_defect,
    ensure_program,
    format_version,
    read_version,
)


def install(
    names: Annotated[
        list[str] | None,
        Argument(
            metavar="[PROGRAM]...",
            help="bwrap, etcd or mongod. Default: all three.",
            show_default=False,
        ),
    ] = None,
    config: Config = None,
) -> None:
    """Install bubblewrap, etcd and MongoDB from conda-forge, if this machine lacks them.

    This needs no root. Executors need bwrap. In a cluster, judicators need etcd and mongod.

    Examples:
      accord admin install bwrap

      accord admin install etcd mongod
    """
    if unknown := [name for name in names or () if name not in PROGRAMS]:
        raise CliError(
            f"There is no program {unknown[0]!r}. Choose from: {', '.join(PROGRAMS)}. "
            f"For a language, run: accord language install {unknown[0]}"
        )

    settings = load_settings(config, None, {})
    configured = {
        BWRAP.name: settings.sandbox.bwrap,
        ETCD.name: settings.etcd.program,
        MONGOD.name: settings.mongodb.program,
    }

    for name in names or PROGRAMS:
        program = PROGRAMS[name]
        path = ensure_program(program, configured[name], print_progress)
        version = read_version(path)
        if defect := describe_defect(program, version):
            raise CliError(
                f"{path} is not supported: {defect}. Set {program.setting} to another {name}."
            )
        print(f"{name} {format_version(version)} is at {path}")
