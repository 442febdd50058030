"""A command's entry in the table of commands, and the overview that ``accord --help`` prints.

This module imports neither Typer nor a command, so that the overview appears at once.
"""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from typing import NamedTuple

DESCRIPTION = "Accord compiles and runs programs in sandboxes, on one machine or on many."
_OVERVIEW_WIDTH_CHARS = 79
_NAME_COLUMN_CHARS = 12
_HTTP_ONLY_ADMIN_MODULES = ("accord.cli.admin.executors", "accord.cli.admin.status")


class CliCommand(NamedTuple):
    """A command, or a noun with its verbs."""

    name: str
    """The words after ``accord``."""
    target: str
    """A function or a ``typer.Typer``, as ``module:attribute``."""
    context: dict[str, object] | None = None
    """Click's context settings."""

    @property
    def words(self) -> list[str]:
        return self.name.split()

    @property
    def needs_server_extra(self) -> bool:
        """False for the commands that use only HTTP, which work on every platform."""
        module = self.target.partition(":")[0]
        return module.startswith("accord.cli.admin.") and module not in _HTTP_ONLY_ADMIN_MODULES


def select_commands(commands: Sequence[CliCommand], argv: Sequence[str]) -> Sequence[CliCommand]:
    """Return the commands that are needed to parse the arguments of ``accord``."""
    same_noun = [command for command in commands if command.words[:1] == [*argv[:1]]]
    same_verb = [command for command in same_noun if command.words[:2] == [*argv[:2]]]
    is_verb_given = len(argv) > 1
    return (same_verb if is_verb_given else []) or same_noun or commands


def format_overview(common: dict[str, str], others: dict[str, list[str]]) -> str:
    """Return the overview, given summaries by command and the other commands by heading."""
    return "\n".join(
        [
            "Usage: accord VERB [ARGUMENTS], or accord NOUN VERB [ARGUMENTS]",
            f"\n{DESCRIPTION}",
            "\nCommon commands:",
            *(_format_row(name, summary) for name, summary in common.items()),
            "\nMore commands:",
            *(_format_row(heading, " ".join(names)) for heading, names in others.items()),
            "\nMore: accord help COMMAND, accord --help-all and accord version",
        ]
    )


def _format_row(name: str, text: str) -> str:
    return textwrap.fill(
        text,
        _OVERVIEW_WIDTH_CHARS,
        initial_indent=f"  {name}".ljust(_NAME_COLUMN_CHARS),
        subsequent_indent=" " * _NAME_COLUMN_CHARS,
    )
