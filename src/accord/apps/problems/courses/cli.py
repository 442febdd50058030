"""``accord course``: manage courses, their members' tokens, and their scores."""

from __future__ import annotations

import csv
import io
import os
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Any, cast

from typer import Argument, Option, Typer

from accord.apps.problems.cli_options import format_time
from accord.apps.problems.cli_warnings import warn_about_outdated
from accord.apps.problems.model.class_lists import extract_user_names, read_class_list
from accord.cli.connection import connect, print_progress
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, Token, Url, parse_whole_minutes, without_none
from accord.cli.output import print_fields, print_json, print_json_or_table, print_table
from accord.cli.terminal import ProgramOutput
from accord.client import Client
from accord.client.options import ContestOptions
from accord.client.responses import Scoreboard
from accord.core.model.spreadsheets import format_csv
from accord.core.model.units import pluralize

_ROSTER_SUFFIXES = (".csv", ".tsv", ".txt", ".xls", ".xlsx", ".ods")

app = Typer(help="Courses and contests: students, their problems and scores.", no_args_is_help=True)
member_app = Typer(help="A course's students and assistants.", no_args_is_help=True)
app.add_typer(member_app, name="member")

CourseName = Annotated[str, Argument(metavar="COURSE", help="The name of the course.")]
MemberName = Annotated[str, Argument(help="The member's user name.")]
Title = Annotated[str | None, Option(help="The title of the course.")]
Timezone = Annotated[
    str | None, Option(help="The time zone of deadlines, such as Europe/Berlin. At first, yours.")
]
Problems = Annotated[
    list[str] | None,
    Option(
        help="The whole list of assignments. Repeat it for each assignment or problem, in order."
    ),
]
Teachers = Annotated[list[str] | None, Option(help="Another teacher to invite. Can be repeated.")]


@app.command()
def create(
    name: CourseName,
    title: Title = None,
    timezone: Timezone = None,
    problem: Problems = None,
    teacher: Teachers = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Create a course.

    Example: accord course create algorithms --timezone Europe/Berlin
    """
    fields = without_none(title=title, timezone=timezone, problems=problem, teachers=teacher)
    with connect(url, token) as client:
        if any(course["name"] == name for course in client.courses()):
            raise CliError(f"The course {name} already exists. To change it: accord course set")
        course = _update_course(client, name, fields)
    print(f"{name} created, with times in {course['timezone']}.")
    print(f"To add students: accord course member add {name} --from CLASS.csv")


@app.command(name="set")
def set_course(
    name: CourseName,
    title: Title = None,
    timezone: Timezone = None,
    problem: Problems = None,
    teacher: Teachers = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Change a course.

    Example: accord course set algorithms --problem two-sum --problem sorting
    """
    fields = without_none(title=title, timezone=timezone, problems=problem, teachers=teacher)
    if not fields:
        raise CliError("There is nothing to set. See: accord course set --help", EXIT_USAGE)
    with connect(url, token) as client:
        _find_course(client, name)
        _update_course(client, name, fields)
    print(f"{name} changed")


def _update_course(client: Client, name: str, fields: Mapping[str, Any]) -> Mapping[str, Any]:
    course = client.update_course(name, **fields)
    if "teachers" in fields:
        print_progress(f"New teachers must accept: accord course accept {name}")
    return course


def _find_course(client: Client, name: str) -> Mapping[str, Any]:
    """Return one of the user's courses. Raises CliError, so that a misspelled name creates none."""
    for course in client.courses():
        if course["name"] == name:
            return course
    raise CliError(f"You have no course {name}. To create it: accord course create {name}")


@app.command()
def show(name: CourseName, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show a course's title, teachers and assignments."""
    with connect(url, token) as client:
        course = _find_course(client, name)
    if json:
        print_json(course)
        return
    print_fields(
        [
            ("name", course["name"]),
            ("title", course["title"]),
            ("time zone", course["timezone"]),
            ("teachers", " ".join(course["teachers"] or ())),
            ("students", len(course["students"] or ()) or None),
            ("assignments", " ".join(course["problems"])),
        ]
    )


@member_app.command()
def add(
    name: CourseName,
    users: Annotated[
        list[str] | None, Argument(metavar="[USER]...", help="Students to add, by user name.")
    ] = None,
    from_: Annotated[
        Path | None,
        Option(
            "--from",
            metavar="FILE",
            help="A class list as CSV, from Moodle, Canvas or a spreadsheet.",
        ),
    ] = None,
    assistants: Annotated[
        bool, Option("--assistants", help="Add these users as assistants, not as students.")
    ] = False,
    reissue: Annotated[
        bool, Option("--reissue", help="Issue new tokens and revoke the old ones.")
    ] = False,
    output: Annotated[
        Path | None, Option("--output", "-o", help="Write the tokens to this file instead.")
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Add students or assistants to a course.

    Prints the new tokens as CSV with the columns user, token and link. Tokens cannot be shown again. Users
    who already have a token do not get another.

    Example: accord course member add algorithms --from class.csv -o tokens.csv
    """
    if output and output.exists():
        raise CliError(f"{output} already exists. Choose another file.", EXIT_USAGE)
    if files := [user for user in users or () if Path(user).suffix.lower() in _ROSTER_SUFFIXES]:
        raise CliError(f"To add the students of a class list, use: --from {files[0]}", EXIT_USAGE)

    rows: list[dict[str, str]] = [{"user": user} for user in users or ()]
    if from_:
        class_list = read_class_list(from_.read_bytes(), str(from_))
        rows += class_list.rows
        if class_list.rows:
            print_progress(class_list.note.removesuffix("."))
    students = extract_user_names(rows)
    if not students:
        raise CliError("Name the users to add, or give a class list with --from.", EXIT_USAGE)

    with connect(url, token) as client:
        _find_course(client, name)
        role = "assistant" if assistants else None
        added = client.add_students(name, students, reissue_tokens=reissue, rows=rows, role=role)
    for person in added:
        if person["user"] != person["listed_as"]:
            print_progress(
                f"Another teacher's course has the name {person['listed_as']}, so your student is "
                f"{person['user']}"
            )

    issued = {person["listed_as"]: person for person in added if person["token"]}
    token_rows: list[dict[str, Any]] = [
        {
            **row,
            **{k: v for k, v in issued[user].items() if k != "listed_as"},
        }
        for row, user in zip(rows, students, strict=True)
        if user in issued
    ]
    if token_rows:
        _write_tokens(token_rows, output)

    members = pluralize(len(students), "assistant" if assistants else "student")
    print_progress(f"{name}: {members} added, {pluralize(len(token_rows), 'new token')}")


def _write_tokens(rows: Sequence[Mapping[str, str | None]], output: Path | None) -> None:
    """Print the roster rows with their tokens as CSV, or write them to a new file with mode 0600."""
    columns = dict.fromkeys(column for row in rows for column in row)
    table = format_csv([columns, *([row.get(column) for column in columns] for row in rows)])
    if output is None:
        _print_csv(table)
        return
    with os.fdopen(
        os.open(output, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8"
    ) as file:
        file.write(table)


def _print_csv(table: str) -> None:
    """Print CSV that has names which students have chosen."""
    ProgramOutput("stdout", keeps_styles=False).write(table.encode(), is_last=True)


@member_app.command(name="list")
def list_members(
    name: CourseName, json: Json = False, url: Url = None, token: Token = None
) -> None:
    """List the students and assistants."""
    with connect(url, token) as client:
        _print_members(client.course_members(name), json=json)


@member_app.command(name="set")
def set_member(
    name: CourseName,
    user: MemberName,
    full_name: Annotated[
        str | None, Option("--name", help="The member's name, such as 'Ada Lovelace'.")
    ] = None,
    section: Annotated[str | None, Option(help="Their section or tutorial group.")] = None,
    role: Annotated[str | None, Option(metavar="student|assistant", help="Their role.")] = None,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Change a member's name, section or role."""
    changes = without_none(name=full_name, section=section, role=role)
    if not changes:
        raise CliError("There is nothing to set. Add --name, --section or --role.", EXIT_USAGE)
    with connect(url, token) as client:
        _print_members([client.update_member(name, user, **changes)], json=json)


def _print_members(people: Sequence[Mapping[str, Any]], *, json: bool) -> None:
    columns = ("user", "name", "section", "role")
    print_json_or_table(people, columns, [[p[c] for c in columns] for p in people], json=json)


@member_app.command(name="delete")
def delete_member(name: CourseName, user: MemberName, url: Url = None, token: Token = None) -> None:
    """Remove a student or an assistant from a course. Their submissions are kept."""
    with connect(url, token) as client:
        client.remove_member(name, user)
    print(f"{user} removed")


@app.command()
def copy(
    name: CourseName,
    new_name: Annotated[str, Argument(metavar="NEW", help="The name of the new course.")],
    shift_days: Annotated[int, Option(help="Move all dates by so many days. 364 is 52 weeks.")],
    title: Annotated[str, Option(help="The title of the new course.")] = "",
    url: Url = None,
    token: Token = None,
) -> None:
    """Copy a course to a new term: its assignments with shifted dates, but no members or scores.

    Example: accord course copy algorithms algorithms-2027 --shift-days 364
    """
    with connect(url, token) as client:
        course = client.copy_course(name, new_name, shift_days=shift_days, title=title)
    print(f"{new_name} created, assignments: {len(course['problems'])}")
    if course["invited"]:
        print_progress(
            f"{', '.join(course['invited'])} must accept: accord course accept {new_name}"
        )


@app.command()
def accept(name: CourseName, url: Url = None, token: Token = None) -> None:
    """Accept an invitation to teach a course. Its teachers will see all of the problems that you add."""
    with connect(url, token) as client:
        client.accept_course(name)
    print(f"You teach {name}")


@app.command()
def contest(
    name: CourseName,
    starts: Annotated[
        str | None,
        Option(
            metavar="TIME", help="The start, such as '2026-12-24 18:00', in the course's time zone."
        ),
    ] = None,
    ends: Annotated[str | None, Option(metavar="TIME", help="When submissions end.")] = None,
    ranking: Annotated[
        str | None, Option(metavar="icpc|points", help="How to rank. Default: icpc.")
    ] = None,
    penalty: Annotated[
        int | None,
        Option(
            parser=parse_whole_minutes,
            metavar="MINUTES",
            help="The ICPC penalty in minutes for a rejected submission. Default: 20.",
        ),
    ] = None,
    freeze: Annotated[
        int | None,
        Option(
            parser=parse_whole_minutes,
            metavar="MINUTES",
            help="Hide the verdicts of the last minutes. 0 reveals them.",
        ),
    ] = None,
    remove: Annotated[bool, Option("--remove", help="Make it an ordinary course again.")] = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Make a course a contest, or show or change its rules. The course is created if needed.

    Example: accord course contest finals --starts '2026-12-24 10:00' --ends '2026-12-24 15:00' --freeze 60
    """
    changes = without_none(
        starts=starts,
        ends=ends,
        ranking=ranking,
        penalty_minutes=penalty,
        freeze_minutes=freeze,
    )
    if remove and changes:
        raise CliError("--remove takes no other options. Leave them out.", EXIT_USAGE)

    with connect(url, token) as client:
        course: Mapping[str, Any] = next((c for c in client.courses() if c["name"] == name), {})
        current = course.get("contest") or {}
        if not current and (remove or not (starts and ends)):
            raise CliError(f"{name} is no contest. Give --starts and --ends.", EXIT_USAGE)
        if changes or remove:
            rules = None if remove else cast(ContestOptions, current | changes)
            course = client.update_course(name, contest=rules)
            current = course["contest"]

    if current:
        times = {
            field: format_time(current[field], course["timezone"]) for field in ("starts", "ends")
        }
        print_fields((current | times).items())
    else:
        print(f"{name} is no longer a contest")


@app.command()
def export(
    name: CourseName,
    output: Annotated[
        Path | None, Option("--output", "-o", help="The new file. Default: COURSE.zip.")
    ] = None,
    problem: Annotated[str, Option(help="Only the submissions to this assignment.")] = "",
    url: Url = None,
    token: Token = None,
) -> None:
    """Download all submissions of the course's students as one zip archive."""
    output = output or Path(f"{name}.zip")
    if output.exists():
        raise CliError(f"{output} already exists. Choose another file.", EXIT_USAGE)
    with connect(url, token) as client, ExitStack() as on_failure:
        with output.open("xb") as file:
            on_failure.callback(output.unlink)
            client.export_submissions(name, file, problem)
        on_failure.pop_all()
        _warn_about_outdated(client.course_scores(name, problem))
    print(output)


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
    print_json_or_table(courses, ("name", "title", "students", "assignments"), rows, json=json)


@app.command()
def scores(
    name: CourseName,
    problem: Annotated[
        str, Option(help="Show the tests of this assignment, instead of all assignments.")
    ] = "",
    section: Annotated[str, Option(help="Only the students of this section.")] = "",
    as_csv: Annotated[bool, Option("--csv", help="Print CSV, for spreadsheets.")] = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Show the scores or a contest's ranking: users by problem, or by test case of one problem.

    The CSV also has the class list's columns, submission times, manual points and comments.

    Example: accord course scores algorithms --csv > scores.csv
    """
    with connect(url, token) as client:
        board = client.course_scores(name, problem, section)
        _warn_about_outdated(board)
        if json:
            print_json(board)
            return
        table = client.course_scores_csv(name, problem, section)
    if as_csv:
        _print_csv(table)
        return
    header, *rows = csv.reader(io.StringIO(table))
    # Hide detail columns such as "hw1 submitted", which are those with a space in the heading.
    shown = [i for i in range(header.index("user"), len(header)) if " " not in header[i]]
    print_table(
        [header[i] for i in shown], [[_format_cell(header, row, i) for i in shown] for row in rows]
    )


def _format_cell(header: list[str], row: list[str], index: int) -> str:
    """Return a cell of the scores' CSV. A score with outdated submissions gets its maximum and a mark."""
    cells = dict(zip(header, row, strict=True))
    # The table of one assignment has a single score, and no prefix in the names of its columns.
    is_single_score = header[index] == "score" and "max points" in cells
    prefix = "" if is_single_score else f"{header[index]} "
    text = row[index]
    if text and cells.get(f"{prefix}outdated submissions", "") not in ("", "0"):
        text += f"/{cells[f'{prefix}max points']} outdated"
    return f"{text} {cells.get(f'{prefix}state', '')}".strip()


def _warn_about_outdated(board: Scoreboard) -> None:
    for column in board["problems"]:
        warn_about_outdated(f"{board['course']}/{column['name']}", column["outdated_submissions"])


@app.command()
def delete(name: CourseName, url: Url = None, token: Token = None) -> None:
    """Delete a course. Its members' submissions are kept.

    The tokens that it issued are revoked.
    """
    with connect(url, token) as client:
        client.delete_course(name)
    print(f"{name} deleted")
