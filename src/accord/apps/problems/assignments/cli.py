"""``accord course assignment``: the problems of a course, with their deadlines and attempts."""

from __future__ import annotations

from typing import Annotated, Any

from typer import Argument, Option, Typer

from accord.apps.problems.cli_options import TIME_HELP, format_time
from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, Token, Url, parse_days, without_none
from accord.cli.output import print_fields, print_json, print_json_or_table, print_table
from accord.client import Assignment
from accord.core.model.units import pluralize

app = Typer(help="A course's problems: deadlines, attempts and extensions.", no_args_is_help=True)


def _check_reference(text: str) -> str:
    if not all(text.partition("/")):
        raise CliError(
            "Name the course and the assignment in one word, such as algo/hw1.", EXIT_USAGE
        )
    return text


AssignmentName = Annotated[
    str, Argument(metavar="COURSE/NAME", help="The assignment.", callback=_check_reference)
]


def _given_fields(**options: Any) -> dict[str, Any]:
    """Return the options that were given. The word "none" becomes None, which clears a field."""
    return {k: None if v == "none" else v for k, v in options.items() if v is not None}


@app.command(name="set")
def put_assignment(
    name: AssignmentName,
    problem: Annotated[str | None, Option(help="The problem. Default: NAME.")] = None,
    title: Annotated[
        str | None, Option(help="The title that students see. Default: the problem's.")
    ] = None,
    opens: Annotated[str | None, Option(metavar="TIME", help="When students first see it.")] = None,
    closes: Annotated[str | None, Option(metavar="TIME", help=f"The deadline. {TIME_HELP}")] = None,
    late_days: Annotated[
        float | None,
        Option(
            parser=parse_days,
            metavar="DAYS",
            help="Accept submissions for this many days after the deadline.",
        ),
    ] = None,
    late_penalty: Annotated[
        float | None,
        Option(
            metavar="PERCENT",
            help="The percentage of its points that a late submission loses per day.",
        ),
    ] = None,
    max_attempts: Annotated[
        str | None,
        Option(metavar="NUMBER", help="The number of attempts per student. 'none' is unlimited."),
    ] = None,
    max_manual_points: Annotated[
        float | None,
        Option(metavar="POINTS", help="Points awarded by hand. They add to the maximum."),
    ] = None,
    count_compile_errors: Annotated[
        bool | None,
        Option(
            "--count-compile-errors/--free-compile-errors",
            help="Whether a compile error uses an attempt. Default: no.",
        ),
    ] = None,
    scoring_submission: Annotated[
        str | None, Option(metavar="best|last", help="The submission that counts. Default: best.")
    ] = None,
    hidden: Annotated[
        bool | None, Option("--hidden/--visible", help="Hide it from students, or show it.")
    ] = None,
    grades_published: Annotated[
        bool | None,
        Option(
            "--publish-grades/--unpublish-grades",
            help="Show the scores and tests that an autograder hides until grades are published.",
        ),
    ] = None,
    problem_version: Annotated[
        str | None,
        Option(
            metavar="NUMBER",
            help="Always judge with this version of the problem. 'none' follows the active version.",
        ),
    ] = None,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Assign a problem, or change an assignment's rules. Existing scores change immediately.

    Example: accord course assignment set algo/hw1 --problem two-sum --closes '2026-12-24 18:00'
    """
    fields = without_none(problem=problem, title=title) | _given_fields(
        opens=opens,
        closes=closes,
        late_days=late_days,
        late_penalty=late_penalty,
        max_attempts=max_attempts,
        max_manual_points=max_manual_points,
        count_compile_errors=count_compile_errors,
        scoring_submission=scoring_submission,
        hidden=hidden,
        grades_published=grades_published,
        version=problem_version,
    )
    with connect(url, token) as client:
        assignment = client.put_assignment(name, **fields)
    _print_assignment(assignment, json=json)


@app.command()
def show(name: AssignmentName, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show an assignment's rules, and its extensions, extra attempts and manual points."""
    with connect(url, token) as client:
        assignment = client.assignment(name)
        adjustments = client.adjustments(name) if assignment.active and not json else ()
    _print_assignment(assignment, json=json)
    rows = [
        (
            entry["user"],
            format_time(entry["extension"], assignment.timezone),
            entry["extra_attempts"] or "",
            "" if entry["points"] is None else f"{entry['points']:g}",
            "yes" if entry["excused"] else "",
            len(entry["voided"]) or "",
        )
        for entry in adjustments
    ]
    if rows:
        print_table(
            ("user", "extension", "extra attempts", "manual points", "excused", "void"), rows
        )


def _print_assignment(assignment: Assignment, *, json: bool) -> None:
    if json:
        print_json(assignment.raw)
        return
    zone = assignment.timezone
    late = f"until {format_time(assignment.late_until, zone)}, losing {assignment.late_penalty:g}% per day"
    version = f", version {assignment.version}" if assignment.version else ""
    print_fields(
        [
            ("problem", assignment.problem + version),
            ("points", f"{assignment.max_score:g} ({assignment.max_manual_points:g} by hand)"),
            ("time zone", zone),
            ("opens", _describe_opening(assignment)),
            ("closes", format_time(assignment.closes, zone) or "never"),
            ("late", late if assignment.late_until != assignment.closes else "not accepted"),
            ("attempts", assignment.max_attempts or "unlimited"),
            ("counts", f"the {assignment.scoring_submission} submission"),
        ]
    )


def _describe_opening(assignment: Assignment) -> str:
    if not assignment.active:
        return "inactive"
    return "hidden" if assignment.hidden else format_time(assignment.opens, assignment.timezone)


@app.command(name="list")
def list_assignments(
    course: Annotated[
        str | None, Argument(help="The course's name. Default: all of your courses.")
    ] = None,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """List assignments with their deadlines."""
    with connect(url, token) as client:
        names = [course] if course else [entry["name"] for entry in client.courses()]
        items = [assignment for name in names for assignment in client.assignments(name)]
    rows = [
        (
            f"{a.course}/{a.name}",
            a.title,
            f"{a.max_score:g}",
            _describe_opening(a),
            format_time(a.closes, a.timezone),
        )
        for a in items
    ]
    columns = ("assignment", "title", "points", "opens", "closes")
    print_json_or_table([a.raw for a in items], columns, rows, json=json, shrink_column="title")


@app.command()
def adjust(
    name: AssignmentName,
    user: Annotated[str, Argument(metavar="USER", help="The student's user name.")],
    extension: Annotated[
        str | None, Option(metavar="TIME", help=f"Their own deadline. {TIME_HELP}")
    ] = None,
    extra_attempts: Annotated[
        int | None, Option(min=0, help="The total number of extra attempts for this student.")
    ] = None,
    points: Annotated[
        str | None,
        Option(metavar="NUMBER", help="Points to add to the score, or 'none'. May be negative."),
    ] = None,
    comment: Annotated[str | None, Option(help="A comment that the student sees.")] = None,
    excused: Annotated[
        bool | None,
        Option("--excused/--not-excused", help="Leave the assignment out of their total."),
    ] = None,
    void: Annotated[
        list[str] | None,
        Option(
            metavar="TASK",
            help="Void a submission: it gives no score and uses no attempt. 'none' restores all.",
        ),
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Give one student a later deadline, extra attempts, manual points or a comment.

    It also excuses them, or voids submissions. Each option but --void replaces the value that the
    student had before.

    Example: accord course assignment adjust algorithms/two-sum ada --points 5 --comment 'Clear names.'
    """
    changes = without_none(comment=comment, extra_attempts=extra_attempts, excused=excused)
    changes |= _given_fields(extension=extension, points=points)
    if not changes and not void:
        raise CliError(
            "Give --extension, --extra-attempts, --points, --comment, --excused or --void.",
            EXIT_USAGE,
        )

    with connect(url, token) as client:
        if void:
            earlier = [
                task for a in client.adjustments(name) if a["user"] == user for task in a["voided"]
            ]
            added = [client.get(task).id for task in void if task != "none"]
            changes["voided"] = added if "none" in void else earlier + added
        stored = client.adjust(name, user, **changes)
        entry = next((entry for entry in client.scores(name) if entry.user == user), None)
        assignment = client.assignment(name)

    score = entry.score if entry else None
    facts = ["no score" if score is None else f"{score:g} points"]
    if stored["extra_attempts"] and assignment.max_attempts:
        facts.append(f"{assignment.max_attempts + stored['extra_attempts']} attempts in total")
    if stored["extension"]:
        facts.append(f"until {format_time(stored['extension'], assignment.timezone)}")
    if stored["voided"]:
        facts.append(pluralize(len(stored["voided"]), "void submission"))
    if stored["excused"]:
        facts.append("is excused")
    print(f"{user} has {', and '.join(facts)}")

    if entry and score is not None and round(score - entry.max_score, 6) > 0:
        print(
            f"That is above the maximum of {entry.max_score:g}, where an LMS may cut it off. To raise "
            f"the maximum: accord course assignment set {name} --max-manual-points POINTS"
        )


@app.command()
def delete(name: AssignmentName, url: Url = None, token: Token = None) -> None:
    """Remove an assignment from its course. Its problem and submissions stay."""
    with connect(url, token) as client:
        client.delete_assignment(name)
    print(f"{name} deleted")
