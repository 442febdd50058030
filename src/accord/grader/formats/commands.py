"""Reads a test that is a command."""

from __future__ import annotations

import shlex

from msgspec.structs import replace

from accord.core.model.languages import language_from_suffix
from accord.grader import python_source
from accord.grader.errors import DataError
from accord.grader.formats.encodings import convert
from accord.grader.formats.files import read_reply_path
from accord.grader.formats.limits import add_interpreter_memory, read_limit
from accord.grader.formats.scripts import list_entry_points
from accord.grader.formats.sources import ProblemSource
from accord.grader.replies.extraction import Target, extract_code, mentions_main
from accord.grader.tasks.kinds.base import read_language
from accord.grader.tasks.kinds.command import CommandTests
from accord.grader.tasks.script_analysis import read_entry_name

_TIMEOUT_SECONDS = 180.0
"""The limit of Aider's benchmark, which includes compiling."""


def read_command(source: ProblemSource) -> CommandTests:
    """Read a script for bash, or the words of one command. Raises DataError."""
    row = source.row
    if not isinstance(script := source.value, str):
        script = shlex.join(convert(script, list[str], "test_command"))

    if not (reply_path := read_reply_path(row)):
        raise DataError(
            "It has a test_command, so it needs a reply_file: the name that the reply gets."
        )
    if not (success_text := row.get_text("success_text")):
        raise DataError(
            "It has a test_command, so it needs a success_text, which the command prints only if the "
            "tests pass. Otherwise a reply could pass by exiting."
        )

    if row.get("setup"):
        raise DataError("It has a test_command, which does not use a setup. Put that into a file.")

    name = row.get_text("language") or language_from_suffix(reply_path) or source.options.language
    if not name:
        raise DataError(
            f"The language of its reply_file {reply_path} is not known. Add a field language."
        )
    language = read_language(name)

    return CommandTests(
        script=script.replace("\r\n", "\n"),
        success_text=success_text,
        reply_path=reply_path,
        target=_describe_target(source, language, reply_path),
        seconds=read_limit(source, "time_limit") or _TIMEOUT_SECONDS,
        memory_bytes=add_interpreter_memory(read_limit(source, "memory_limit")),
    )


def _describe_target(source: ProblemSource, language: str, reply_path: str) -> Target:
    """Return what tells a reply's code from an example of how to use it."""
    target = Target(language=language)
    solution = extract_code(source.solutions[0], target).text if source.solutions else ""
    if target.base_language != "python":
        # Without a solution, a command that needs the reply to be a program usually names it so.
        return replace(target, has_main=mentions_main(solution or reply_path))

    names = set(map(read_entry_name, list_entry_points(source.row)))
    names = names or {name for file in source.files.all.values() for name in file.reply_names}
    return replace(target, names=tuple(sorted(names or python_source.list_definitions(solution))))
