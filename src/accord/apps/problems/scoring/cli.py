"""The ``accord problem`` commands for scores, deadlines, extensions and manual points."""

from __future__ import annotations

from typing import Annotated

from typer import Argument, Option

from accord.apps.problems.cli_options import TIME_HELP, ProblemName, format_time, parse_time
from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, Token, Url, parse_days, without_none
from accord.cli.output import print_fields, print_json_or_table, print_table

Student = Annotated[str, Argument(metavar="USER", help="The student's user name.")]


def deadline(
    name: ProblemName,
    closes: Annotated[str | None, Argument(metavar="[TIME]", help=TIME_HELP)] = None,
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


def adjust(
    name: ProblemName,
    user: Student,
    extension: Annotated[
        str | None, Option(metavar="TIME", help=f"Their own deadline. {TIME_HELP}")
    ] = None,
    points: Annotated[
        float | None, Option(help="Points to add to the score. May be negative.")
    ] = None,
    comment: Annotated[str | None, Option(help="A comment that the student sees.")] = None,
    clear: Annotated[bool, Option("--clear", help="Remove the points and the comment.")] = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Give one student a later deadline, manual points or a comment. They replace earlier ones.

    Example: accord problem adjust two-sum ada --points 5 --comment 'Clear names.'
    """
    changes = without_none(points=points, comment=comment)
    if extension is not None:
        changes["extension"] = parse_time(extension)
    if bool(changes) == clear:
        raise CliError("Give --extension, --points or --comment; or only --clear.", EXIT_USAGE)
    with connect(url, token) as client:
        stored = client.adjust(name, user, **(changes or {"points": None, "comment": ""}))
        score = next((entry.score for entry in client.scores(name) if entry.user == user), None)
    until = f", and until {format_time(stored['extension'])}" if stored["extension"] else ""
    print(f"{user} has {'no score' if score is None else f'{score:g} points'}{until}")


def scores(name: ProblemName, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show the score of each user, also by earlier versions of the problem."""
    with connect(url, token) as client:
        problem, user_scores = client.problem(name), client.scores(name)
    versions = sorted({number for entry in user_scores for number in entry.versions}, key=int)
    columns = ("user", "score", "attempts", "task", *(f"version {n}" for n in versions))
    rows = [
        (
            entry.user,
            "" if entry.score is None else f"{entry.score:g}/{problem.max_score:g}",
            entry.attempts,
            entry.task,
            *(f"{entry.versions[n]:g}" if n in entry.versions else "" for n in versions),
        )
        for entry in user_scores
    ]
    print_json_or_table([entry.raw for entry in user_scores], columns, rows, json=json)
