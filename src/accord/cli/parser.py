"""Builds the Typer app from a table of commands, and reports usage errors."""

from __future__ import annotations

import pkgutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import typer

from accord.cli.advice import suggest_command, suggest_option
from accord.cli.commands import DESCRIPTION, CliCommand
from accord.cli.errors import EXIT_UNAVAILABLE, EXIT_USAGE, CliError, print_error
from accord.cli.flags import PlainFlagsCommand, PlainFlagsGroup
from accord.cli.server_extra import has_server_extra, server_extra_hint
from accord.cli.short_help import with_short_help

_ACCEPT_ANYTHING: dict[str, object] = {
    "ignore_unknown_options": True,
    "allow_extra_args": True,
    "help_option_names": [],
}


def build_parser(
    commands: Sequence[CliCommand], nouns: Mapping[str, str], short_help: Mapping[str, str]
) -> typer.Typer:
    """Import the commands, and return the app.

    ``nouns`` has the help of each noun whose verbs are separate entries of ``commands``. ``short_help``
    has the options that ``--help`` describes, by command.
    """
    root = typer.Typer(
        name="accord",
        help=DESCRIPTION,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    root.callback()(lambda: None)  # without it, Typer would run a single command directly
    groups = {"": root}

    def get_group(name: str) -> typer.Typer:
        if name not in groups:
            parent, _, word = name.rpartition(" ")
            groups[name] = typer.Typer(help=nouns[name], no_args_is_help=True)
            get_group(parent).add_typer(groups[name], name=word)
        return groups[name]

    for entry in commands:
        parent, _, word = entry.name.rpartition(" ")
        if entry.needs_server_extra and not has_server_extra():
            get_group(parent).command(word, context_settings=_ACCEPT_ANYTHING)(
                _require_server_extra
            )
        elif isinstance(target := pkgutil.resolve_name(entry.target), typer.Typer):
            get_group(parent).add_typer(target, name=word)
        else:
            get_group(parent).command(word, context_settings=entry.context)(target)
    _set_help_classes(root, short_help)
    return root


def _require_server_extra(context: typer.Context) -> None:
    """Needs the server extra, which is not installed."""
    message = f"'{context.command_path}' needs the server extra. {server_extra_hint()}"
    raise CliError(message, EXIT_UNAVAILABLE)


def _set_help_classes(app: typer.Typer, short_help: Mapping[str, str], *path: str) -> None:
    """Make the help of every command and group show flags without a value type, and keep it short."""
    app.info.cls = PlainFlagsGroup
    for command in app.registered_commands:
        name = command.name or str(getattr(command.callback, "__name__", ""))
        common = short_help.get(" ".join((*path, name)))
        command.cls = with_short_help(common.split()) if common else PlainFlagsCommand
    for group in app.registered_groups:
        if group.typer_instance is not None:
            _set_help_classes(group.typer_instance, short_help, *path, str(group.name))


def run_parser(build_app: Callable[[Sequence[str]], typer.Typer], argv: Sequence[str]) -> int:
    """Run a command, and return its exit code.

    ``build_app`` returns an app that can parse the given arguments, or all commands if given none.
    """
    try:
        code = build_app(argv)(args=list(argv), prog_name="accord", standalone_mode=False)
    except typer.TyperException as error:
        message = error.format_message().replace("Value error, ", "")  # pydantic's prefix
        if message.startswith(("No such command", "Got unexpected extra argument")):
            names = list(_list_commands(typer.main.get_command(build_app(()))))
            if advice := suggest_command(argv, names):
                raise CliError(advice, EXIT_USAGE) from error

        if message:  # empty if the help was shown instead
            context = getattr(error, "ctx", None)  # usage errors carry their command
            hint = f" See: {context.command_path} --help" if context else ""
            if message.startswith("No such option") and context:
                message = _explain_unknown_option(error, context.command)
                if argv[0] in ("run", "submit"):
                    hint = f" The program's own arguments go after --.{hint}"
            print_error(f"{message}{'' if message[-1] in '.!?' else '.'}{hint}")
        return EXIT_USAGE
    except typer.Abort as error:
        raise KeyboardInterrupt from error
    return code if isinstance(code, int) else 0


def _explain_unknown_option(error: Any, command: Any) -> str:
    """Typer's own suggestions are often unrelated, such as --cpu for --input."""
    options = [name for parameter in command.params for name in parameter.opts]
    meant = suggest_option(error.option_name, options)
    return f"No such option: {error.option_name}." + (f" Did you mean {meant}?" if meant else "")


def _list_commands(group: Any, *path: str) -> Iterator[str]:
    """Yield the name of every command that can be run, such as ``batch list``."""
    for word, command in group.commands.items():
        if hasattr(command, "commands"):
            yield from _list_commands(command, *path, word)
        else:
            yield " ".join((*path, word))
