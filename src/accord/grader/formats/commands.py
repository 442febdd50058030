"""Reads a test that is a command."""

from __future__ import annotations

import shlex

from accord.core.model.languages import language_from_suffix
from accord.grader import python_source
from accord.grader.errors import DataError
from accord.grader.formats.encodings import convert
from accord.grader.formats.files import read_reply_path
from accord.grader.formats.limits import add_interpreter_memory, read_limit
from accord.grader.formats.scripts import list_entry_points
from accord.grader.formats.sources import ProblemSource
from accord.grader.replies.extraction import Target, extract_code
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
        target=Target(language=language, names=_list_names(source, language)),
        seconds=read_limit(source, "time_limit") or _TIMEOUT_SECONDS,
        memory_bytes=add_interpreter_memory(read_limit(source, "memory_limit")),
    )


def _list_names(source: ProblemSource, language: str) -> tuple[str, ...]:
    """Return what a Python reply defines. That tells its code from an example of how to use it."""
    if language.partition("@")[0] != "python":
        return ()
    if expressions := list_entry_points(source.row):
        return tuple(map(read_entry_name, expressions))
    codes = (extract_code(solution, Target()).text for solution in source.solutions)
    return tuple(sorted(python_source.list_definitions(next(codes, ""))))
