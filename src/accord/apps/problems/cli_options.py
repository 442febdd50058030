"""The arguments that the commands of problems and courses have in common."""

from __future__ import annotations

import datetime
import zoneinfo
from typing import Annotated

from typer import Argument

ProblemName = Annotated[str, Argument(metavar="NAME", help="The name of the problem.")]
Reference = Annotated[
    str, Argument(metavar="NAME", help="A problem, or an assignment as COURSE/NAME.")
]
TIME_HELP = "Such as '2026-12-24 18:00', in the course's time zone. 'none' removes it."


def format_time(timestamp: str | None, zone: str) -> str:
    """Format an ISO 8601 time in a zone, in a form that the server accepts. None gives an empty string.

    >>> format_time("2036-07-01T21:59:59Z", "Europe/Berlin")
    '2036-07-01 23:59:59 UTC+02:00'
    """
    if not timestamp:
        return ""
    local = datetime.datetime.fromisoformat(timestamp).astimezone(zoneinfo.ZoneInfo(zone))
    offset = datetime.timezone(local.utcoffset() or datetime.timedelta())
    return f"{local:%Y-%m-%d %H:%M}{f':{local:%S}' if local.second else ''} {offset}"
