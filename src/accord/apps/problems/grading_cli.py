"""The ``accord problem`` commands for deadlines, extensions and manual points."""

from __future__ import annotations

import datetime
import re
from typing import Annotated

from typer import Argument, Option

from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Token, Url, parse_days, without_none
from accord.cli.output import print_fields, print_table

ProblemName = Annotated[str, Argument(metavar="NAME", help="The name of the problem.")]
Student = Annotated[str, Argument(metavar="USER", help="The student's user name.")]
_TIME_HELP = "Such as '2026-12-24 18:00', in local time. 'none' removes it."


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


def deadline(
    name: ProblemName,
    closes: Annotated[str | None, Argument(metavar="[TIME]", help=_TIME_HELP)] = None,
    opens: Annotated[
        str | None, Option(metavar="TIME", help="When students first see the problem.")
    ] = None,
    late_days: Annotated[
        float | None,
        Option(parser=parse_days, metavar="DAYS", help="Accept late submissions for so long."),
    ] = None,
    late_penalty: Annotated[
        float | None, Option(metavar="PERCENT", help="What a late submission loses per day.")
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Show or move a problem's deadline, without a new version. Scores follow at once.

    Example: accord problem deadline two-sum '2026-12-24 18:00' --late-days 3 --late-penalty 10
    """
    times = {"opens": opens, "closes": closes}
    changes = without_none(late_days=late_days, late_penalty=late_penalty) | {
        field: parse_time(text) for field, text in times.items() if text is not None
    }
    with connect(url, token) as client:
        problem = client.change_schedule(name, **changes) if changes else client.problem(name)
        extensions = [
            (a["user"], format_time(a["extension"]))
            for a in client.adjustments(name)
            if a["extension"]
        ]
    late = f"for {problem.late_days:g} days, losing {problem.late_penalty:g}% per day"
    print_fields(
        [
            ("opens", format_time(problem.opens)),
            ("closes", format_time(problem.closes) or "never"),
            ("late", late if problem.late_days else "not accepted"),
        ]
    )
    if extensions:
        print_table(("user", "extension"), extensions)


def extend(
    name: ProblemName,
    user: Student,
    until: Annotated[str, Argument(metavar="TIME", help=_TIME_HELP)],
    url: Url = None,
    token: Token = None,
) -> None:
    """Give one student a later deadline."""
    extension = parse_time(until)
    with connect(url, token) as client:
        stored = client.adjust(name, user, extension=extension)["extension"]
    print(f"{user} has until {format_time(stored)}" if stored else f"{user} has no extension")


def grade(
    name: ProblemName,
    user: Student,
    points: Annotated[
        float | None, Option(help="Points to add to the score. May be negative.")
    ] = None,
    comment: Annotated[str | None, Option(help="A comment that the student sees.")] = None,
    clear: Annotated[bool, Option("--clear", help="Remove the points and the comment.")] = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Give a student manual points and a comment. They replace earlier ones.

    Example: accord problem grade two-sum ada --points 5 --comment 'Clear names.'
    """
    changes = without_none(points=points, comment=comment)
    if bool(changes) == clear:
        raise CliError("Give --points, --comment or both; or only --clear.", EXIT_USAGE)
    with connect(url, token) as client:
        client.adjust(name, user, **(changes or {"points": None, "comment": ""}))
        score = next((entry.score for entry in client.scores(name) if entry.user == user), None)
    print(f"{user} has no score" if score is None else f"{user} has {score:g} points")
