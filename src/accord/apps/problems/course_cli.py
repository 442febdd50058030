"""``accord course``: manage courses, their members' tokens, and their scores."""

from __future__ import annotations

import csv
import io
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated

from typer import Argument, Option, Typer

from accord.apps.problems.course_model import extract_user_names, parse_roster
from accord.cli.connection import connect, print_progress
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, Token, Url
from accord.cli.output import print_json, print_json_or_table, print_table

app = Typer(help="Courses: students, their problems and scores.", no_args_is_help=True)

CourseName = Annotated[str, Argument(metavar="NAME", help="The name of the course.")]


@app.command()
def add(
    name: CourseName,
    users: Annotated[
        list[str] | None, Argument(metavar="[USER]...", help="Students to add, by user name.")
    ] = None,
    from_: Annotated[
        Path | None,
        Option("--from", help="A CSV roster with a user, login, email or name column."),
    ] = None,
    title: Annotated[str | None, Option(help="The title of the course.")] = None,
    problem: Annotated[
        list[str] | None,
        Option(help="A problem of the course. Repeat it for several, in their order."),
    ] = None,
    teacher: Annotated[
        list[str] | None, Option(help="Another teacher to invite. Can be repeated.")
    ] = None,
    reissue: Annotated[
        bool, Option("--reissue", help="Issue new tokens and revoke the old ones.")
    ] = False,
    output: Annotated[
        Path | None, Option("--output", "-o", help="Write the tokens to this file instead.")
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Add members to a course, creating it if needed.

    Prints the new tokens as CSV with the columns user, token and link. Tokens cannot be shown again. Users
    who already have a token do not get another.

    Examples:
      accord course add algorithms --from class.csv -o tokens.csv

      accord course add algorithms --problem two-sum --problem sorting
    """
    if output and output.exists():
        raise CliError(f"{output} already exists. Choose another file.", EXIT_USAGE)
    rows: list[dict[str, str]] = [{"user": user} for user in users or ()]
    if from_:
        rows += parse_roster(from_.read_text(encoding="utf-8-sig"))
    students = extract_user_names(rows)
    fields = {"title": title, "problems": problem, "teachers": teacher}
    with connect(url, token) as client:
        client.update_course(
            name, **{key: value for key, value in fields.items() if value is not None}
        )
        added = client.add_students(name, students, reissue_tokens=reissue) if students else ()
    for person in added:
        if person["user"] != person["listed_as"]:
            print_progress(
                f"Another teacher's course has the name {person['listed_as']}, so your student is "
                f"{person['user']}"
            )
    if teacher:
        print_progress(f"New teachers must accept: accord course accept {name}")
    issued = {person["listed_as"]: person for person in added if person["token"]}
    token_rows = [
        {**row, **{k: v for k, v in issued[user].items() if k != "listed_as"}}
        for row, user in zip(rows, students, strict=True)
        if user in issued
    ]
    if token_rows:
        _write_tokens(token_rows, output)
    print_progress(f"{name}: {len(students)} students added, {len(token_rows)} new tokens")


def _write_tokens(rows: Sequence[Mapping[str, str | None]], output: Path | None) -> None:
    """Print the roster rows with their tokens as CSV, or write them to a new file with mode 0600."""
    text = io.StringIO()
    writer = csv.DictWriter(text, rows[0], lineterminator="\n", restval="")
    writer.writeheader()
    writer.writerows(rows)
    if output is None:
        print(text.getvalue(), end="")
        return
    with os.fdopen(os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        file.write(text.getvalue())


@app.command()
def accept(name: CourseName, url: Url = None, token: Token = None) -> None:
    """Accept an invitation to teach a course. Its teachers will see all of the problems that you add."""
    with connect(url, token) as client:
        client.accept_course(name)
    print(f"You teach {name}")


@app.command(name="list")
def list_courses(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List your courses."""
    with connect(url, token) as client:
        courses = client.courses()
    rows = [
        (
            course["name"],
            course["title"],
            len(course["students"] or ()),
            " ".join(course["problems"]),
        )
        for course in courses
    ]
    print_json_or_table(courses, ("name", "title", "students", "problems"), rows, json=json)


@app.command()
def scores(
    name: CourseName,
    problem: Annotated[
        str, Option(help="Show the tests of this problem, instead of all problems.")
    ] = "",
    as_csv: Annotated[bool, Option("--csv", help="Print CSV, for spreadsheets.")] = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Show the scores: users by problem, or by test case of one problem.

    Example: accord course scores algorithms --csv > scores.csv
    """
    with connect(url, token) as client:
        if json:
            print_json(client.course_scores(name, problem))
            return
        table = client.course_scores_csv(name, problem)
    if as_csv:
        print(table, end="")
        return
    header, *rows = csv.reader(io.StringIO(table))
    print_table(header, rows)


@app.command()
def delete(name: CourseName, url: Url = None, token: Token = None) -> None:
    """Delete a course. Its members' submissions are kept.

    The tokens that it issued are revoked.
    """
    with connect(url, token) as client:
        client.delete_course(name)
    print(f"{name} deleted")
