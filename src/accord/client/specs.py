"""Builds JSON task specs from sources, commands and bytes."""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from typing import Any

UploadRef = Mapping[str, str]
"""The return value of ``Client.upload``, accepted in place of content."""
Source = str | bytes | UploadRef | Mapping[str, str | bytes | UploadRef]
"""One file's content, or several files by path."""

EnvValue = str | Mapping[str, str]
"""An environment variable's value. ``{"secret": value}`` is masked in responses."""
Step = str | Sequence[str] | Mapping[str, Any]
"""A bash script, a program with its arguments, or the API's object with ``command``, ``limits`` and so on."""


def spec(
    source: Source | None = None,
    *,
    archive: bytes | UploadRef | None = None,
    data: bytes | UploadRef | None = None,
    stdin: str | bytes | UploadRef | None = None,
    **options: Any,
) -> dict[str, Any]:
    """Build a task spec for a batch. Takes the arguments of ``Client.submit``, except ``key``.

    >>> spec("print({n})", language="python", limits={"wall": 10})
    {'language': 'python', 'source': 'print({n})', 'limits': {'wall': 10}}
    >>> spec(compile={"command": "make", "limits": {"wall": 9}}, execute={"command": "./a"}, args=["b"])
    {'compile': {'command': 'make', 'limits': {'wall': 9}}, 'execute': {'args': ['b'], 'command': './a'}}
    """
    document = build_task_body(source, **options)
    if archive is not None:
        document["source"] = {**document.get("source", {}), "zip": _encode_base64(archive)}
    if data is not None:
        document["data"] = _encode_base64(data)
    if stdin is not None:
        document["stdin"] = _encode_content(stdin)
    return document


def build_task_body(
    source: Source | None = None,
    *,
    language: str | None = None,
    args: Sequence[str] = (),
    env: Mapping[str, EnvValue] | None = None,
    compile: Step | None = None,  # noqa: A002  # the API's name
    execute: Step | None = None,
    limits: Mapping[str, float] | None = None,
    name: str = "",
    labels: Mapping[str, str] | None = None,
    priority: int = 0,
    outputs: Sequence[str] = (),
    redundancy: Mapping[str, Any] | None = None,
    **extra_fields: Any,
) -> dict[str, Any]:
    """Build a task spec without ``archive``, ``data`` and ``stdin``."""
    step: dict[str, Any] = {}
    if args:
        step["args"] = list(args)
    if env:
        step["env"] = dict(env)
    given = _encode_step(execute) or {}
    if twice := sorted(step.keys() & given.keys()):
        raise ValueError(f"{twice[0]} is given both by itself and in execute. Remove one.")
    step |= given
    document: dict[str, Any] = {
        "language": language,
        "source": _encode_source(source),
        "compile": _encode_step(compile),
        "execute": step or None,
        "limits": dict(limits) if limits else None,
        "name": name or None,
        "labels": dict(labels) if labels else None,
        "priority": priority or None,
        "outputs": list(outputs) or None,
        "redundancy": dict(redundancy) if redundancy else None,
        **{field: to_json_value(value) for field, value in extra_fields.items()},
    }
    return {field: value for field, value in document.items() if value is not None}


def _encode_content(value: str | bytes | UploadRef) -> str | UploadRef:
    """Encode content for JSON: valid UTF-8 as a string, other bytes as base64."""
    if not isinstance(value, bytes):
        return value
    try:
        return value.decode("utf-8")
    except UnicodeDecodeError:
        return _encode_base64(value)


def to_json_value(value: Any) -> Any:
    """Convert a value to JSON types recursively, encoding bytes as text or base64."""
    if isinstance(value, bytes):
        return _encode_content(value)
    if isinstance(value, Mapping):
        return {key: to_json_value(item) for key, item in value.items()}
    return [to_json_value(item) for item in value] if isinstance(value, list | tuple) else value


def _encode_base64(value: bytes | UploadRef) -> UploadRef:
    return {"base64": base64.b64encode(value).decode()} if isinstance(value, bytes) else value


def _encode_source(source: Source | None) -> Any:
    if source is None:
        return None
    if isinstance(source, str | bytes) or source.keys() == {"sha256"}:
        return _encode_content(source)  # type: ignore[arg-type]  # the key marks an upload reference
    return {"files": {path: _encode_content(data) for path, data in source.items()}}


def _encode_step(step: Step | None) -> dict[str, Any] | None:
    if step is None:
        return None
    if isinstance(step, Mapping):
        return dict(to_json_value(step))
    return {"command": step if isinstance(step, str) else list(step)}
