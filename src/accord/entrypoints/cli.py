"""The commands, put together."""

from __future__ import annotations

import copy
import sys
from collections.abc import Callable, Mapping
from typing import Annotated

import typer

from accord import __version__, logs
from accord.apps.chaos import cli
from accord.apps.compat import cli as mcp
from accord.apps.problems import cli as problem
from accord.apps.problems import course_cli
from accord.cli.admin import backup, cluster, doctor, executors, node, up, users
from accord.cli.errors import USAGE, complain
from accord.cli.user import batch, certificates, download, environments, tasks
from accord.cli.user import run as running
from accord.cli.user.map import map_

app = typer.Typer(
    name="accord",
    help="Accord compiles and runs programs in boxes, on one machine or on many.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)


def _version(value: bool) -> None:  # typer's callback
    if value:
        print(f"accord {__version__}")
        raise typer.Exit


@app.callback()
def _root(
    _: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Show the version.")
    ] = False,
) -> None:
    pass


def _show_version() -> None:
    """Show the version."""
    print(f"accord {__version__}")


_COMMANDS: Mapping[str, Mapping[str, typer.Typer | Callable[..., None]]] = {
    "Programs": {
        "run": running.run,
        "map": map_,
        "submit": tasks.submit,
        "list": tasks.list_,
        "show": tasks.show,
        "logs": tasks.logs,
        "get": download.get,
        "cancel": tasks.cancel,
        "retry": tasks.retry,
        "purge": executors.purge,
        "storage": executors.storage,
        "batch": batch.app,
        "dead": tasks.dead,
        "env": environments.app,
        "mcp": mcp.mcp,
        "problem": problem.app,
        "course": course_cli.app,
    },
    "The platform": {
        "up": up.up,
        "join": node.join,
        "doctor": doctor.doctor,
        "health": up.health,
        "executors": executors.executors,
        "judicators": executors.judicators,
        "backup": backup.backup,
        "restore": backup.restore,
        "maintain": up.maintain,
        "version": _show_version,
        "token": users.tokens,
        "user": users.users,
    },
    "Clusters": {
        "leave": node.leave,
        "recover": node.recover,
        "chaos": cli.chaos,
        "cluster": cluster.app,
        "node": node.app,
        "scaling": executors.pools,
    },
    "Certificates": {
        "certificate": certificates.certificate,
        "key": certificates.key,
        "verify": certificates.verify,
    },
    "": {"tasks": tasks.list_},
}
"""The commands as ``accord --help`` groups them. Those without a group are not shown."""
_CONTEXTS: Mapping[object, dict[str, object]] = {
    up.up: {"ignore_unknown_options": True, "allow_extra_args": True},
    node.join: node.ANY,
}
"""Of commands that take every setting as an option."""

for _group, _commands in _COMMANDS.items():
    for _name, _command in _commands.items():
        if isinstance(_command, typer.Typer):
            app.add_typer(_command, name=_name, rich_help_panel=_group)
        else:
            context = _CONTEXTS.get(_command)
            app.command(_name, rich_help_panel=_group, hidden=not _group, context_settings=context)(
                _command
            )


def run() -> int:
    """Run a command of this process's arguments; returns its exit code."""
    logs.quiet()
    try:
        code = with_only(sys.argv[1:2])(prog_name="accord", standalone_mode=False)
    except typer.TyperException as error:
        return _misused(error)
    except typer.Abort as error:
        raise KeyboardInterrupt from error
    return code if isinstance(code, int) else 0


def with_only(names: list[str]) -> typer.Typer:
    """The application with the command of that name alone, or all of it where there is no such command.

    typer builds the options of every command that it knows, which takes longer than most commands.
    """
    chosen = copy.copy(app)
    chosen.registered_groups = [group for group in app.registered_groups if group.name in names]
    chosen.registered_commands = [
        command for command in app.registered_commands if command.name in names
    ]
    return chosen if chosen.registered_groups or chosen.registered_commands else app


def _misused(error: typer.TyperException) -> int:
    context = getattr(error, "ctx", None)  # usage errors know the command that they are about
    message = error.format_message().replace("Value error, ", "")  # as pydantic begins them
    if message and message[-1] not in ".!?":
        message += "."
    where = f" See: {context.command_path} --help" if context else ""
    if message:  # none where the help was shown instead
        complain(f"{message}{where}")
    return USAGE
