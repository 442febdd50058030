"""``--set FIELD=VALUE``: the fields of a task that are too rare for an option of their own."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import parse_duration, parse_size
from accord.client.files.nesting import TooDeep, parse_nested

_OBJECT_FIELDS = ("limits", "env", "requires", "redundancy", "retry", "expected", "interactor")
SETTABLE_FIELDS = (
    *_OBJECT_FIELDS,
    "umask",
    "network",
    "priority",
    "deadline",
    "ttl",
    "assimilate",
    "check",
    "stop_at_failure",
    "total_timeout",
    "max_timeouts",
    "max_initial_timeouts",
)
_TEXT_FIELDS = ("env", "umask")
"""The fields whose values are never JSON: ``umask=77`` is octal."""
_SIZES = ("limits.memory", "limits.output", "limits.file", "limits.disk", "requires.memory")
_DURATIONS = ("limits.wall", "limits.cpu", "deadline", "ttl", "total_timeout")


def parse_assignment(text: str) -> dict[str, Any]:
    """Return ``FIELD=VALUE`` as submission fields. Raises CliError, or BadParameter for a wrong unit.

    The value is JSON, or else text. The server validates it.

    >>> parse_assignment("limits.disk=1K"), parse_assignment("network=true")
    ({'limits': {'disk': 1024}}, {'network': True})
    >>> parse_assignment("redundancy.distinct=none"), parse_assignment("env.N=5")
    ({'redundancy': {'distinct': 'none'}}, {'env': {'N': '5'}})
    """
    path, equals, given = text.partition("=")
    field, *keys = path.split(".")
    if not equals or not all(keys):
        raise CliError("--set must have the form FIELD=VALUE, such as limits.disk=1G.", EXIT_USAGE)
    if field not in SETTABLE_FIELDS:
        choices = ", ".join(sorted(SETTABLE_FIELDS))
        raise CliError(f"--set does not allow {field!r}. Its fields are {choices}.", EXIT_USAGE)
    value = given if field in _TEXT_FIELDS else _parse_value(path, given)
    for key in reversed(keys):
        value = {key: value}
    if field in _OBJECT_FIELDS and not isinstance(value, dict):
        raise CliError(f"Name a part of {field}: --set {field}.NAME=VALUE.", EXIT_USAGE)
    return {field: value}


def _parse_value(path: str, text: str) -> Any:
    if path in _SIZES:
        return parse_size(text)
    if path in _DURATIONS:
        return parse_duration(text)
    try:
        return parse_nested(msgspec.json.decode, text)
    except (msgspec.DecodeError, UnicodeError, TooDeep) as error:
        if text.lstrip().startswith(("{", "[")):
            raise CliError(f"--set {path} is not valid JSON: {error}.", EXIT_USAGE) from error
        return text


def merge_fields(
    first: Mapping[str, Any], second: Mapping[str, Any], prefix: str = ""
) -> dict[str, Any]:
    """Merge submission fields recursively. Raises CliError if they disagree.

    >>> merge_fields({"limits": {"wall": 1}}, {"limits": {"cpu": 2}})
    {'limits': {'wall': 1, 'cpu': 2}}
    """
    merged = dict(first)
    for name, value in second.items():
        existing = merged.setdefault(name, value)
        if isinstance(existing, Mapping) and isinstance(value, Mapping):
            merged[name] = merge_fields(existing, value, f"{prefix}{name}.")
        elif existing != value:
            raise CliError(f"{prefix}{name} is set twice. Remove one of the two.", EXIT_USAGE)
    return merged
