"""Builds JSON task specs from sources, commands and bytes."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Unpack

from accord.client.json_values import encode_base64, to_builtin, to_json_value
from accord.client.options import Source, TaskOptions

_OMITTED_IF_EMPTY = ("args", "env", "limits", "name", "labels", "priority", "outputs", "redundancy")


def spec(source: Source | None = None, **options: Unpack[TaskOptions]) -> dict[str, object]:
    """Build a task spec for a batch. Takes the arguments of ``Client.submit``, except ``key`` and ``wait``.

    Raises Invalid if a value cannot be sent, OSError if a ``Path`` cannot be read, and ValueError if
    ``args`` or ``env`` is also given in ``execute``.

    >>> spec("print({n})", language="python", limits={"wall": 10})
    {'source': 'print({n})', 'language': 'python', 'limits': {'wall': 10}}
    >>> spec(compile={"command": "make", "limits": {"wall": 9}}, execute={"command": "./a"}, args=["b"])
    {'compile': {'command': 'make', 'limits': {'wall': 9}}, 'execute': {'args': ['b'], 'command': './a'}}
    """
    if isinstance(source, Path):
        source = _name_file(source, options)
    fields: dict[str, Any] = {"source": _wrap_files(to_builtin(source)), **options}
    archive = _encode_zip(fields.pop("archive", None))
    fields = to_json_value(fields | {"data": _encode_zip(fields.get("data"))})
    document = {
        name: value
        for name, value in fields.items()
        if value or (value is not None and name not in _OMITTED_IF_EMPTY)
    }
    if archive is not None:
        zip_field = {"zip": to_json_value(archive, ("source", "zip"))}
        document["source"] = {**document.get("source", {}), **zip_field}
    if "compile" in document:
        document["compile"] = _wrap_command(document["compile"])
    step = {name: document.pop(name) for name in ("args", "env") if name in document}
    given = _wrap_command(document.pop("execute", {}))
    if twice := sorted(step.keys() & given.keys()):
        raise ValueError(f"{twice[0]} is given both by itself and in execute. Remove one.")
    if step or given:
        document["execute"] = step | given
    return document


def place_source(file: Path, compile_command: str, run_command: str) -> str:
    """Return the path in the sandbox at which a user's own commands expect a source file.

    >>> [place_source(Path("src/q.c"), command, "./p") for command in ("cc src/*.c", "make", "cc q.c")]
    ['src/q.c', 'src/q.c', 'q.c']
    """
    if file.anchor or ".." in file.parts:
        return file.name
    commands = f"{compile_command} {run_command}"
    directory = re.escape(file.parts[0])
    names_directory = file.as_posix() in commands or re.search(
        rf"(?<![\w-]){directory}/|(cd|-m|-C|find) (\./)?{directory}\b", commands
    )
    names_file = _has_word(commands, file.name) or f"*{file.suffix}" in commands
    # Such a command, like make, finds the file in its own way, as it does outside the sandbox.
    is_build_tool = compile_command and run_command and not names_file
    return file.as_posix() if names_directory or is_build_tool else file.name


def _name_file(file: Path, options: TaskOptions) -> Source:
    """Return a source with the file's own name, unless the commands need the language's usual one."""
    compile_command = _read_command(options.get("compile"))
    run_command = _read_command(options.get("execute"))
    commands = f"{compile_command} {run_command}"
    if _has_word(commands.lower(), f"main{file.suffix}") and not _has_word(commands, file.name):
        return file
    if _refers_to(commands, file) or (compile_command and run_command):
        return {place_source(file, compile_command, run_command): file}
    return file


def _read_command(step: object) -> str:
    return str(_wrap_command(step).get("command") or "")


def _refers_to(commands: str, file: Path) -> bool:
    return _has_word(commands, file.stem) or f"*{file.suffix}" in commands


def _has_word(commands: str, word: str) -> bool:
    return bool(re.search(rf"(?<![\w-]){re.escape(word)}(?!\w)", commands.replace("\\ ", " ")))


def _wrap_files(source: object) -> object:
    has_files = isinstance(source, Mapping) and source.keys() != {"sha256"}
    return {"files": source} if has_files else source


def _encode_zip(archive: object) -> object:
    return encode_base64(archive) if isinstance(archive, bytes) else archive


def _wrap_command(step: object) -> dict[str, object]:
    return step if isinstance(step, dict) else {"command": step}
