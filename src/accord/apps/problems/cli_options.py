"""The arguments that the commands of problems and courses have in common."""

from __future__ import annotations

import datetime
import re
from typing import Annotated

from typer import Argument

from accord.cli.errors import EXIT_USAGE, CliError

ProblemName = Annotated[str, Argument(metavar="NAME", help="The name of the problem.")]
TIME_HELP = "Such as '2026-12-24 18:00', in local time. 'none' removes it."


def parse_time(text: str) -> float | None:
    """Parse a time into seconds since the epoch, and "none" into None. A time without a zone is local.

    A date alone is refused: people disagree on whether it means the start or the end of the day.

    >>> parse_time("1970-01-01 01:00Z"), parse_time("1970-01-01 03:00 UTC+01:00"), parse_time("none")
    (3600.0, 7200.0, None)
    """
    if text == "none":
        return None
    try:
        if ":" in text:
            iso_text = re.sub(" UTC$", "Z", text).replace(" UTC", "")
            return datetime.datetime.fromisoformat(iso_text).timestamp()
    except (ValueError, OverflowError) as error:
        raise CliError(f"{text} is not a time such as '2026-12-24 18:00'.", EXIT_USAGE) from error
    raise CliError(f"{text} has no time of day. Write it as '2026-12-24 18:00'.", EXIT_USAGE)


def format_time(timestamp: str | None) -> str:
    """Format an ISO 8601 time as local time with its zone, such as "2026-12-24 18:00 UTC+01:00".

    ``parse_time`` accepts the result. None becomes an empty string.
    """
    if not timestamp:
        return ""
    local = datetime.datetime.fromisoformat(timestamp).astimezone()
    zone = datetime.timezone(local.utcoffset() or datetime.timedelta())
    return f"{local:%Y-%m-%d %H:%M}{f':{local:%S}' if local.second else ''} {zone}"
