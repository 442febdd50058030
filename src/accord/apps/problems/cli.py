"""``accord problem``: manage problems with hidden test cases, and submit to them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated

from typer import Argument, Exit, Option, Typer

from accord.apps.problems import grading_cli
from accord.apps.problems.grading_cli import format_time
from accord.apps.problems.push import push_package
from accord.apps.problems.trials import Trial
from accord.cli.connection import connect, print_progress
from accord.cli.errors import EXIT_FAILURE, CliError
from accord.cli.options import Json, Language, SearchText, Token, Url, UserFilter, Wait
from accord.cli.output import (
    escape_unprintable,
    print_fields,
    print_json,
    print_json_or_table,
    print_table,
)
from accord.cli.user.run import exit_code_of, format_score, program_fields
from accord.cli.user.tasks import print_cases, wait_for_task
from accord.client import Client, Problem, Task, read_package
from accord.core.model.units import format_seconds

app = Typer(
    help="Manage problems with hidden test cases, and submit to them.", no_args_is_help=True
)

ProblemName = Annotated[str, Argument(metavar="NAME", help="The name of the problem.")]


@app.command()
def push(
    directory: Annotated[
        Path,
        Argument(
            help="A directory or zip: tests (1.in, 1.ans), or a Kattis, DOMjudge or Polygon package."
        ),
    ],
    name: Annotated[
        str | None, Option(help="The name of the problem. Default: the directory name.")
    ] = None,
    course: Annotated[
        list[str] | None, Option(help="Show it to this course's members. Can be repeated.")
    ] = None,
    everyone: Annotated[bool, Option("--everyone", help="Show it to all signed-in users.")] = False,
    force: Annotated[
        bool,
        Option("--force", help="Store it even if an example submission gets the wrong verdict."),
    ] = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Store a problem, or a new version of it.

    The example programs in submissions/ are run first. Each must get the verdict of its directory:
    accepted/, wrong_answer/, time_limit_exceeded/ or run_time_error/.

    Without --course or --everyone, the audience is unchanged. A new problem is visible only to you.

    Example: accord problem push two-sum/ --course algorithms
    """
    try:
        package = read_package(directory)
    except ValueError as error:
        raise CliError(str(error)) from error
    for note in package.notes:
        print_progress(note.removesuffix("."))
    audience = {"courses": course or [], "everyone": everyone} if course or everyone else None
    if audience is None and "audience" in package.problem:
        print_progress(f"accord.yaml shows the problem to {package.problem['audience']!r}")
    with connect(url, token) as client:
        name = name or (directory.resolve().name if directory.is_dir() else directory.stem)
        stored, trials = push_package(
            client, name, package, audience, force=force, report=print_progress
        )
        has_submissions = stored and stored.version > 1 and client.scores(name)
    if json and stored:
        print_json(stored.raw)
    elif trials:
        _print_trials(trials)
    for trial in trials:
        if trial.warning:
            print_progress(f"{trial.name}: {trial.warning}")
    if stored is None:
        failed = next(trial for trial in trials if not trial.passed)
        raise CliError(
            f"The problem was not stored, because {failed.name} got an unexpected verdict. Fix the "
            "program or the tests, or store it with --force."
        )
    if not json:
        case_count = sum(group["case_count"] for group in stored.groups)
        points = "1 point" if stored.max_score == 1 else f"{stored.max_score:g} points"
        closes = f", closes {format_time(stored.closes)}" if stored.closes else ""
        print(f"{name} version {stored.version}: {case_count} tests, {points}{closes}")
    if has_submissions:
        print_progress(
            f"To judge earlier submissions by this version: accord problem rejudge {name}"
        )


def _print_trials(trials: Sequence[Trial]) -> None:
    has_scores = any(trial.score not in (None, 0, 1) for trial in trials)
    columns = ("", "program", "must be", "is", *(["points"] * has_scores), "slowest test")
    rows = [
        (
            "✓" if trial.passed else "✗",
            trial.name,
            trial.expected,
            trial.actual,
            *(["" if trial.score is None else f"{trial.score:g}"] * has_scores),
            format_seconds(trial.max_cpu_seconds),
        )
        for trial in trials
    ]
    print_table(columns, rows, shrink_column="is", overflow="fold")


@app.command(name="list")
def list_problems(
    text: SearchText = None, json: Json = False, url: Url = None, token: Token = None
) -> None:
    """List the problems that you can see."""
    with connect(url, token) as client:
        problems = list(client.problems(search=text))
    rows = [
        (p.name, p.title, p.version, f"{p.max_score:g}", format_time(p.closes)) for p in problems
    ]
    columns = ("name", "title", "version", "points", "closes")
    print_json_or_table([p.raw for p in problems], columns, rows, json=json, shrink_column="title")


@app.command()
def show(name: ProblemName, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show a problem's statement, limits and sample test cases."""
    with connect(url, token) as client:
        problem = client.problem(name)
    if json:
        print_json(problem.raw)
        return
    facts = [
        ("title", problem.title),
        ("version", problem.version),
        ("points", f"{problem.max_score:g}"),
        ("tests", sum(group["case_count"] for group in problem.groups)),
        ("languages", ", ".join(problem.languages) or "all"),
        ("time", f"{problem.limits['cpu']:g} s" if "cpu" in problem.limits else ""),
        ("closes", format_time(problem.closes)),
        ("attachments", ", ".join(problem.attachments)),
    ]
    print_fields(facts)
    for heading, text in (("", problem.statement), *_sample_sections(problem)):
        if text:
            print(f"\n{heading}".rstrip(" "))
            print("\n".join(escape_unprintable(line) for line in text.splitlines()))


def _sample_sections(problem: Problem) -> Iterator[tuple[str, str]]:
    for sample in problem.samples:
        yield f"--- input of {sample['name']}", sample["stdin"] or ""
        yield f"--- output of {sample['name']}", sample["expected"] or ""


@app.command()
def submit(
    name: ProblemName,
    files: Annotated[
        list[Path],
        Argument(metavar="FILE…", help="A program: a source file, a directory or a .zip."),
    ],
    language: Language = None,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Submit programs to a problem, wait, and show their scores.

    Each file is a program. The exit code is that of accord run, or 1 if one of several programs failed.

    Example: accord problem submit two-sum main.py
    """
    with connect(url, token) as client:
        submitted = [_submit_file(client, name, path, language) for path in files]
        done = [wait_for_task(client, task.id) for task in submitted]
    if json:
        print_json([task.raw for task in done])
    elif len(done) == 1:
        print(" ".join(filter(None, (done[0].id, done[0].status, format_score(done[0])))))
        print_cases(done[0])
    else:
        rows = [(t.name, t.id, t.status, format_score(t)) for t in done]
        print_table(("program", "task", "status", "score"), rows, shrink_column="program")
    codes = [exit_code_of(task) for task in done]
    raise Exit(codes[0] if len(codes) == 1 else EXIT_FAILURE if any(codes) else 0)


def _submit_file(client: Client, problem: str, path: Path, language: str | None) -> Task:
    fields = program_fields(str(path), language, None, None)
    source_fields = {field: fields[field] for field in ("source", "archive") if field in fields}
    if "source" in source_fields and fields["name"]:  # included code may import it by this name
        source_fields["source"] = {fields["name"]: fields["source"]}
    return client.submit_to(
        problem, language=fields["language"], name=fields["name"], **source_fields
    )


@app.command()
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


@app.command()
def rejudge(
    name: ProblemName,
    user: UserFilter = None,
    wait: Wait = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Rejudge submissions with the active version.

    Earlier scores are kept: accord problem scores shows both.
    """
    with connect(url, token) as client:
        batch = client.rejudge(name, user)
        if wait:
            batch = client.wait_batch(batch.id)
    if json:
        print_json(batch.raw)
    else:
        print(f"{batch.id} {batch.status}, submissions: {batch.total}")


for _command in (grading_cli.deadline, grading_cli.extend, grading_cli.grade):
    app.command()(_command)


@app.command()
def activate(
    name: ProblemName,
    version: Annotated[int, Argument(min=1, help="The version to use.")],
    url: Url = None,
    token: Token = None,
) -> None:
    """Activate another version of a problem, for new submissions and for scores."""
    with connect(url, token) as client:
        client.activate_problem_version(name, version)
    print(f"{name} version {version} is active")


@app.command()
def delete(name: ProblemName, url: Url = None, token: Token = None) -> None:
    """Delete a problem with all versions. Its submissions stay."""
    with connect(url, token) as client:
        client.delete_problem(name)
    print(f"{name} deleted")
