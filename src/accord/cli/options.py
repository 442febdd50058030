"""Value parsers, and options that several commands have. Task options are in ``task_options``."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

from typer import Argument, BadParameter, Option

from accord.cli.errors import EXIT_USAGE, CliError
from accord.client.credentials import read_saved_url
from accord.client.files.nesting import parse_nested
from accord.client.files.text import read_text
from accord.core.model import units
from accord.core.model.limits import MIN_LIMITS


def parse_size(text: str) -> int:
    """Return a size, such as 256M, in bytes. Raises BadParameter."""
    try:
        return int(units.parse_size(text))
    except ValueError as error:
        raise BadParameter(str(error)) from error


def parse_memory(text: str) -> int:
    """Return a memory limit in bytes. Raises BadParameter, also for a number that lacks its unit."""
    size = parse_size(text)
    if text.isdecimal() and 0 < size < MIN_LIMITS.memory:
        raise BadParameter(f"{text} needs a unit, as in {text}{'G' if size < 16 else 'M'}.")
    return size


def parse_duration(text: str | float, unit: str = "s") -> float:
    """Return a duration, such as 2m, in ``unit``.

    Raises BadParameter. ``text`` is a number if Typer passes the option's default.
    """
    try:
        return units.parse_duration(str(text), unit)
    except ValueError as error:
        raise BadParameter(str(error)) from error


def parse_minutes(text: str | float) -> float:
    """Return a duration in minutes, which is also the unit of a bare number. Raises BadParameter."""
    return parse_duration(text, "min")


def parse_whole_minutes(text: str) -> int:
    """Return a duration in whole minutes, for an option that cannot hold fractions. Raises BadParameter."""
    if not (minutes := round(parse_minutes(text), 9)).is_integer():
        raise BadParameter(f"{text!r} is not a whole number of minutes.")
    return int(minutes)


def parse_days(text: str) -> float:
    """Return a duration in days, which is also the unit of a bare number. Raises BadParameter."""
    return parse_duration(text, "d")


def parse_labels(values: list[str] | None) -> dict[str, str]:
    """Parse KEY:VALUE labels. Raises CliError if one is malformed.

    >>> parse_labels(["app:sweep", "when:10:30"])
    {'app': 'sweep', 'when': '10:30'}
    """
    parts = [label.partition(":") for label in values or ()]
    if not all(key and colon for key, colon, _ in parts):
        raise CliError("A label must have the form KEY:VALUE.")
    return {key: value for key, _, value in parts}


def secrets_from_environment(names: list[str] | None) -> dict[str, dict[str, str]]:
    """Read the named environment variables as task secrets. Raises CliError if one is not set."""
    missing = [name for name in names or () if name not in os.environ]
    if missing:
        raise CliError(f"The variable {missing[0]} is not set. Export it first.")
    return {name: {"secret": os.environ[name]} for name in names or ()}


def parse_typed_object(option: str, text: str, types: Sequence[str]) -> dict[str, Any]:
    """Parse an option value that is a type name, a JSON object or the path of a .json file.

    Raises CliError for anything else.

    >>> parse_typed_object("--compare", "tokens", ["tokens"])
    {'type': 'tokens'}
    >>> parse_typed_object("--compare", '{"type": "numbers"}', [])
    {'type': 'numbers'}
    """
    if text in types:
        return {"type": text}
    example = '{"type": "numbers", "rel": 1e-9}'
    hint = f"Give a type ({', '.join(types)}), JSON such as '{example}', or a .json file."
    if not text.lstrip().startswith("{") and not text.endswith(".json"):
        raise CliError(f"{option} does not allow {text!r}. {hint}", EXIT_USAGE)
    try:
        parsed = parse_nested(json.loads, read_text(Path(text)) if text.endswith(".json") else text)
    except ValueError as error:
        raise CliError(f"{option} is not valid JSON: {error}. {hint}", EXIT_USAGE) from error
    if not isinstance(parsed, dict):
        raise CliError(f"{option} must be a JSON object. {hint}", EXIT_USAGE)
    return parsed


def without_none(**values: Any) -> dict[str, Any]:
    """Return the keyword arguments that are not None.

    >>> without_none(user="ada", since=None)
    {'user': 'ada'}
    """
    return {name: value for name, value in values.items() if value is not None}


# -- options of many commands ----------------------------------------------------------------


def _default_to_saved_url(url: str | None) -> str | None:
    return url or read_saved_url()


Url = Annotated[
    str | None,
    Option(
        envvar="ACCORD_URL",
        callback=_default_to_saved_url,
        help="The URL of the server.",
        show_default=False,
    ),
]
Token = Annotated[
    str | None, Option(envvar="ACCORD_TOKEN", help="Your API token, if the server requires one.")
]
Reconnect = Annotated[
    float,
    Option(
        envvar="ACCORD_RECONNECT_SECONDS",
        parser=parse_duration,
        metavar="TIME",
        help="How long to wait for a server that has stopped responding, as during a restart.",
    ),
]
DEFAULT_RECONNECT_SECONDS = 3600.0
Json = Annotated[bool, Option("--json", help="Print JSON.")]
Data = Annotated[
    Path | None,
    Option(
        envvar="ACCORD_DATA",
        metavar="DIR",
        help="The data directory. Default: $XDG_DATA_HOME/accord.",
        show_default=False,
    ),
]
UnsafeNoSandbox = Annotated[
    bool,
    Option(
        "--unsafe-no-sandbox",
        help="Run programs without a sandbox. They can then do everything that you can.",
    ),
]
NO_SANDBOX_SETTINGS: Mapping[str, Any] = {"sandbox": {"backend": "unsafe-none"}}
"""What ``--unsafe-no-sandbox`` sets."""
Config = Annotated[
    Path | None,
    Option(
        "--config", envvar="ACCORD_CONFIG_FILE", metavar="FILE", help="A TOML file with settings."
    ),
]
TaskId = Annotated[str, Argument(help="The task id, an id prefix, or 'last'.")]
TaskOrBatchId = Annotated[
    str, Argument(metavar="ID", help="The id of a task or batch, an id prefix, or 'last'.")
]
Wait = Annotated[bool, Option("--wait", "-w", help="Wait until it is done.")]
Quiet = Annotated[bool, Option("--quiet", "-q", help="Do not show progress.")]
OutputPath = Annotated[
    Path | None, Option("--output", "-o", help="The file to write. Default: stdout.")
]
Labels = Annotated[list[str] | None, Option(metavar="KEY:VALUE", help="A label. Can be repeated.")]
Language = Annotated[
    str | None,
    Option(
        "--language",
        "-l",
        metavar="NAME",
        help="The language, such as python or python@3.11. Default: from the file name.",
    ),
]
UserFilter = Annotated[str | None, Option(help="Filter by user.")]
Since = Annotated[str | None, Option(help="Only those submitted at this time or later (ISO 8601).")]
SearchText = Annotated[
    str | None, Option("--search", help="Filter by name substring or id prefix.")
]
Limit = Annotated[int, Option("--limit", "-n", min=1, help="The maximum number of items to list.")]
