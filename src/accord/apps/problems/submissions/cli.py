"""The ``accord problem`` command that submits programs."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from typer import Argument, Exit, Option

from accord.apps.problems.cli_options import Reference
from accord.apps.problems.gradescope.terminal import print_report, upload_files
from accord.cli.connection import connect
from accord.cli.errors import EXIT_FAILURE, EXIT_USAGE, CliError
from accord.cli.options import Json, Language, Token, Url
from accord.cli.output import print_json, print_table
from accord.cli.user.run import exit_code_of, format_score, program_fields
from accord.cli.user.tasks import print_cases, wait_for_task
from accord.client import Client, Task


def submit(
    name: Reference,
    files: Annotated[
        list[Path],
        Argument(metavar="FILE…", help="A program: a source file, a directory or a .zip."),
    ],
    language: Language = None,
    student: Annotated[
        str | None, Option("--for", metavar="USER", help="Submit for one of your students.")
    ] = None,
    test_run: Annotated[
        bool, Option("--test-run", help="Run only the visible tests. This uses no attempt.")
    ] = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Submit programs to a problem or an assignment, wait, and show their scores.

    Each file is a program, but for a Gradescope autograder all files are one submission.
    The exit code is that of accord run, or 1 if one of several programs failed.

    Example: accord problem submit two-sum main.py
    """
    if Path(name).is_file() and not files[0].exists():
        raise CliError(
            f"Name the problem first: accord problem submit {files[0]} {name}", EXIT_USAGE
        )

    with connect(url, token) as client:
        has_autograder = client.problem(name).autograder
        if has_autograder:
            source = upload_files(client, files)
            submitted = [
                client.submit_to(name, language=language, user=student, test_run=test_run, **source)
            ]
        else:
            submitted = [
                _submit_file(client, name, path, language, student, test_run=test_run)
                for path in files
            ]

        done = [wait_for_task(client, task.id) for task in submitted]
        if has_autograder and not json:
            print_report(client, done[0])
            raise Exit(exit_code_of(done[0]))

    if json:
        print_json([task.raw for task in done])
    elif len(done) == 1:
        print(" ".join(filter(None, (done[0].id, done[0].display_status, format_score(done[0])))))
        print_cases(done[0])
    else:
        rows = [(t.name, t.id, t.display_status, format_score(t)) for t in done]
        print_table(("program", "task", "status", "score"), rows, shrink_column="program")

    codes = [exit_code_of(task) for task in done]
    if len(codes) == 1:
        raise Exit(codes[0])
    raise Exit(EXIT_FAILURE if any(codes) else 0)


def _submit_file(
    client: Client,
    problem: str,
    path: Path,
    language: str | None,
    student: str | None,
    *,
    test_run: bool,
) -> Task:
    fields = program_fields(str(path), language, None, None)
    source_fields = {field: fields[field] for field in ("source", "archive") if field in fields}
    # Keep the file name, because the problem's own code may import the file by that name.
    if "source" in source_fields and fields["name"]:
        source_fields["source"] = {fields["name"]: fields["source"]}
    return client.submit_to(
        problem,
        language=language or fields["language"],
        name=fields["name"],
        user=student,
        test_run=test_run,
        **source_fields,
    )
