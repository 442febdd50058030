"""Builds JSON task specs from sources, commands and bytes."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Unpack

from accord.client.http.json_values import encode_base64, to_builtin, to_json_value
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
    steps = (_wrap_command(options.get(name)) for name in ("compile", "execute"))
    if isinstance(source, Path) and any(step.get("command") for step in steps):
        source = {path_in_sandbox(source).as_posix(): source}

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


def path_in_sandbox(path: Path) -> Path:
    """Return a local path relative to the current directory, or its last part if it is outside.

    >>> [path_in_sandbox(Path(path)).as_posix() for path in ("./data/a.csv", "../other/b.csv")]
    ['data/a.csv', 'b.csv']
    """
    absolute = Path(os.path.abspath(path))  # noqa: PTH100  # a link keeps its own name
    # The shell's $PWD may lead through a link, but Path.cwd() never does.
    for candidate in (absolute, absolute.parent.resolve() / absolute.name):
        if candidate.is_relative_to(Path.cwd()):
            return candidate.relative_to(Path.cwd())
    return Path(absolute.name)


def _wrap_files(source: object) -> object:
    has_files = isinstance(source, Mapping) and source.keys() != {"sha256"}
    return {"files": source} if has_files else source


def _encode_zip(archive: object) -> object:
    return encode_base64(archive) if isinstance(archive, bytes) else archive


def _wrap_command(step: object) -> dict[str, object]:
    return step if isinstance(step, dict) else {"command": step}
