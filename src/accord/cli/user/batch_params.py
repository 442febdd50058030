"""Parses the templates and reduce tasks given on the command line."""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.cli.errors import EXIT_USAGE, CliError, print_error
from accord.cli.task_fields import merge_fields
from accord.cli.task_options import TaskFields, TaskOptions
from accord.cli.user.run import detect_language, program_fields, read_file_or_stdin, with_files
from accord.client import spec
from accord.client.files.nesting import parse_nested
from accord.client.files.text import read_text
from accord.client.http.json_values import to_json_value
from accord.client.specs import path_in_sandbox
from accord.core.model.parameters import placeholder_names

_BATCH_FIELDS = frozenset({"after", "on_finish"})
_PROGRAM_FIELDS = ("source", "expected", "cases", "interactor")
"""Fields that can hold source code, whose braces are not placeholders."""


def build_template(file_or_command: str, options: TaskOptions) -> dict[str, Any]:
    """Build a task template from a .json task file, a source file or a shell command, and the options.

    Local files that a shell command mentions are attached. Options that apply to the batch as a whole
    (name, labels, idempotency key, ``after`` and ``on_finish``) are left out. Raises CliError if the
    language of a file is unknown, the JSON is invalid, or it sets a field that an option sets too.
    """
    fields = {name: value for name, value in options.fields.items() if name not in _BATCH_FIELDS}
    limits, env, patterns = (fields.pop(name, {}) for name in ("limits", "env", "outputs"))
    task = _load_program(file_or_command, options)
    if "requires" in fields:  # Merge it, because a language's version is stored under the same key.
        task = merge_fields(task, {"requires": fields.pop("requires")})
    _check_not_set(file_or_command, task, fields)
    if limits:
        task["limits"] = {**task.get("limits", {}), **limits}
    return with_output_patterns(with_secrets(task | to_json_value(fields), env), patterns)


def batch_level_fields(options: TaskOptions) -> TaskFields:
    """Return the submission fields that ``build_template`` leaves to the batch."""
    return {name: value for name, value in options.fields.items() if name in _BATCH_FIELDS}


def _load_program(file_or_command: str, options: TaskOptions) -> dict[str, Any]:
    language = options.language
    stdin = options.stdin
    commands = options.commands
    args = options.args or []
    files = options.files or []

    if file_or_command.endswith(".json") and language is None and not _is_command(file_or_command):
        from_file = read_json_object(file_or_command)
        inputs: dict[str, Any] = {**_stdin_field(stdin), **with_files({}, files), **commands}
        from_options = spec(args=args, **inputs)
        _check_not_set(file_or_command, from_file, from_options)
        return from_file | from_options

    if commands and not os.path.exists(file_or_command):  # noqa: PTH110  # may be too long for Path
        raise CliError(
            "--compile and --execute need a source file, a directory or a .zip file.", EXIT_USAGE
        )
    if (
        commands
        or language is not None
        or (detect_language(file_or_command) and not _is_command(file_or_command))
    ):
        fields = program_fields(file_or_command, language, stdin, args, commands, files=files)
        return spec(**{**fields, "name": ""})

    if names_file(file_or_command):
        raise CliError(f"The language of {file_or_command} is unknown. Specify it with --language.")
    inputs = {
        **_stdin_field(stdin),
        **with_files({}, [*files, *_files_in_command(file_or_command, files)]),
    }
    return spec(execute=file_or_command, args=args, **inputs)


def _files_in_command(command: str, attached: Sequence[Path]) -> Iterator[Path]:
    """Yield the local files that a command mentions. Warn about paths that cannot be attached
    automatically.
    """
    words = shlex.shlex(command, posix=True, punctuation_chars=True)
    words.whitespace_split = True
    words.commenters = ""
    try:
        paths = dict.fromkeys(Path(word) for word in words)
    except ValueError:  # bash accepts quoting that shlex does not
        return

    for path in paths:
        is_user_path = path.is_relative_to(Path.home()) or not path.is_absolute()
        if (
            path in attached
            or path == Path()
            or not is_user_path
            or not (os.path.isdir(path) or names_file(str(path)))  # noqa: PTH112  # may be too long
        ):
            continue

        if path.is_absolute() or ".." in path.parts:
            name = path_in_sandbox(path)
            print_error(f"{path} is not sent. Add --file {path}, and write {name} in the command")
        elif path.is_dir():
            print_error(f"directory {path} is not sent. If the command needs it, add --file {path}")
        else:
            yield path


def _is_command(text: str) -> bool:
    """Return whether the string contains whitespace and is not the name of an existing file."""
    return bool(re.search(r"\s", text)) and not names_file(text)


def names_file(text: str) -> bool:
    """Return whether the text, which may be a command of any length, is the path of a file."""
    return os.path.isfile(text)  # noqa: PTH113  # Path.is_file raises if the text is too long


def _check_not_set(
    file: str, from_file: Mapping[str, Any], from_options: Mapping[str, Any]
) -> None:
    for name in from_options.keys() & from_file.keys():
        raise CliError(
            f"{file} has {name} already. Set it in the file or on the command line, not in both."
        )


def _stdin_field(stdin: str | None) -> dict[str, bytes]:
    return {} if stdin is None else {"stdin": read_file_or_stdin(stdin)}


def read_json_object(file: str) -> dict[str, Any]:
    """Read a JSON object from a file. Raises CliError if the file holds anything else."""
    text = read_text(Path(file))
    try:
        parsed = parse_nested(json.loads, text)
    except ValueError as error:
        raise CliError(f"{file} is not valid JSON: {error}.") from error
    if not isinstance(parsed, dict):
        raise CliError(f"{file} must hold a JSON object, {{…}}.")
    return parsed


def load_reduce_task(file: str | None) -> dict[str, Any] | None:
    """Load the reduce task from a .json task file or a source file."""
    if file is None:
        return None
    if file.endswith(".json"):
        return read_json_object(file)
    return spec(**program_fields(file, None, None, None))


def check_parameters_used(task: Mapping[str, Any], names: Sequence[str]) -> None:
    """Raise CliError if the template does not use every parameter. The message points out a likely typo.

    >>> check_parameters_used({"execute": {"command": "echo {n}"}}, ["n"])
    """
    used = set(placeholder_names(json.dumps({**task, "source": None}, default=repr)))
    without_code = json.dumps({**task, **dict.fromkeys(_PROGRAM_FIELDS)}, default=repr)
    unused = [name for name in names if name not in used]
    unknown = [name for name in placeholder_names(without_code) if name not in names]
    if not unused:
        # Only warn, because the braces may belong to the command, as in awk '{print}'.
        for name in dict.fromkeys(unknown):
            print_error(
                f"{{{name}}} has no parameter, and stays as it is. To fill it: --param {name}=…"
            )
        return
    name = unused[0]
    typo_hint = f" There is {{{unknown[0]}}}, but no parameter {unknown[0]}." if unknown else ""
    suggestion = f"-a '{{{name}}}'" if task.get("language") else f"{{{name}}} in the command"
    raise CliError(
        f"The template does not use the parameter {name}.{typo_hint} Write {suggestion}.",
        EXIT_USAGE,
    )


def with_secrets(task: dict[str, Any], env: Mapping[str, Mapping[str, str]]) -> dict[str, Any]:
    """Return the task with these secret environment variables added.

    >>> with_secrets({"env": {"A": "1"}}, {"T": {"secret": "x"}})
    {'env': {'A': '1', 'T': {'secret': 'x'}}}
    """
    if not env:
        return task
    if "env" in task:
        return {**task, "env": {**task["env"], **env}}
    step = task.get("execute") or {}
    return {**task, "execute": {**step, "env": {**step.get("env", {}), **env}}}


def with_output_patterns(task: dict[str, Any], globs: Sequence[str] | None) -> dict[str, Any]:
    """Return the task with more output file patterns.

    >>> with_output_patterns({"outputs": ["a"]}, ["b"])
    {'outputs': ['a', 'b']}
    """
    return {**task, "outputs": [*task.get("outputs", ()), *globs]} if globs else task
