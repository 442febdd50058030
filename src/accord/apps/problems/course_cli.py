"""``accord course``: people with their tokens, problems in an order, and scores."""

from __future__ import annotations

import csv
import io
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated

from typer import Argument, Option, Typer

from accord.apps.problems.course_model import table_of, users_in
from accord.cli.connection import connect, tell
from accord.cli.errors import USAGE, CliError
from accord.cli.options import Json, Token, Url
from accord.cli.output import print_found, print_json, print_table

app = Typer(help="Courses: people, their problems and scores.", no_args_is_help=True)

CourseName = Annotated[str, Argument(metavar="NAME", help="The name of the course.")]


@app.command()
def add(
    name: CourseName,
    users: Annotated[
        list[str] | None, Argument(metavar="[USER]...", help="People to add, by user name.")
    ] = None,
    from_: Annotated[
        Path | None,
        Option(
            "--from", help="A table of people (CSV). Its column user, login, email or name counts."
        ),
    ] = None,
    title: Annotated[str | None, Option(help="The title of the course.")] = None,
    problem: Annotated[
        list[str] | None,
        Option(help="A problem of the course. Repeat it for several, in their order."),
    ] = None,
    teacher: Annotated[list[str] | None, Option(help="Another teacher. Can be repeated.")] = None,
    again: Annotated[
        bool, Option("--again", help="They lost their tokens: make new ones. The old ones end.")
    ] = False,
    output: Annotated[
        Path | None, Option("--output", "-o", help="Write the tokens to this file instead.")
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Add people to a course, or make a new course.

    Prints the table of all who get a token, with the columns user, token and link. Tokens cannot be shown
    again. Whoever has one already gets no other.

    Examples:
      accord course add algorithms --from class.csv -o tokens.csv

      accord course add algorithms --problem two-sum --problem sorting
    """
    if output and output.exists():
        raise CliError(f"{output} is there already. Choose another file.", USAGE)
    rows: list[dict[str, str]] = [{"user": user} for user in users or ()]
    if from_:
        rows += table_of(from_.read_text(encoding="utf-8-sig"))
    people = users_in(rows)
    fields = {"title": title, "problems": problem, "teachers": teacher}
    with connect(url, token) as client:
        client.change_course(
            name, **{key: value for key, value in fields.items() if value is not None}
        )
        added = client.add_people(name, people, again=again) if people else ()
    new = {one["user"]: one for one in added if one["token"]}
    made = [{**row, **new[user]} for row, user in zip(rows, people, strict=True) if user in new]
    if made:
        _write(made, output)
    tell(f"{name}: {len(people)} people added, {len(made)} new tokens")


def _write(made: Sequence[Mapping[str, str | None]], output: Path | None) -> None:
    """Print what was known of people with their tokens as CSV, or write it for nobody else to read."""
    text = io.StringIO()
    writer = csv.DictWriter(text, made[0], lineterminator="\n", restval="")
    writer.writeheader()
    writer.writerows(made)
    if output is None:
        print(text.getvalue(), end="")
        return
    with os.fdopen(os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        file.write(text.getvalue())


@app.command(name="list")
def list_courses(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List your courses."""
    with connect(url, token) as client:
        found = client.courses()
    rows = [
        (one["name"], one["title"], len(one["people"] or ()), " ".join(one["problems"]))
        for one in found
    ]
    print_found(found, ("name", "title", "people", "problems"), rows, json=json)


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
    """Show the scores: people by problems, or by the tests of one problem.

    Example: accord course scores algorithms --csv > scores.csv
    """
    with connect(url, token) as client:
        if json:
            print_json(client.course_scores(name, problem))
            return
        table = client.course_table(name, problem)
    if as_csv:
        print(table, end="")
        return
    head, *rows = csv.reader(io.StringIO(table))
    print_table(head, rows)


@app.command()
def delete(name: CourseName, url: Url = None, token: Token = None) -> None:
    """Delete a course. What its people submitted stays.

    Their tokens work only if they are in another course.
    """
    with connect(url, token) as client:
        client.delete_course(name)
    print(f"{name} deleted")
