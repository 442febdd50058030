"""``accord problem``: tests that stay on the platform, and programs that are judged by them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated

from typer import Argument, Exit, Option, Typer

from accord.apps.problems.push import Trial, pushed
from accord.cli.connection import connect, tell
from accord.cli.errors import FAILED, CliError
from accord.cli.options import Json, Language, Text, Token, Url, User, Wait
from accord.cli.output import print_facts, print_found, print_json, print_table, printable
from accord.cli.user.run import exit_code_of, program, score
from accord.cli.user.tasks import await_, show_cases
from accord.client import Client, Problem, Task, read_package
from accord.core.model.units import format_seconds

app = Typer(help="Problems with hidden tests, and what is submitted to them.", no_args_is_help=True)

ProblemName = Annotated[str, Argument(metavar="NAME", help="The name of the problem.")]


@app.command()
def push(
    folder: Annotated[
        Path, Argument(help="A folder with tests: 1.in, 1.ans. Or an ICPC or Kattis package.")
    ],
    name: Annotated[
        str | None, Option(help="The name of the problem. Default: that of the folder.")
    ] = None,
    course: Annotated[
        list[str] | None, Option(help="The people of this course see it. Can be repeated.")
    ] = None,
    everybody: Annotated[bool, Option("--everybody", help="All who can sign in see it.")] = False,
    anyway: Annotated[
        bool, Option("--anyway", help="Use it even if its own programs do not end as they must.")
    ] = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Store a problem, or a new version of it.

    Before it is used, the programs in its folder submissions/ are run, and must end as their folder says:
    accepted/, wrong_answer/, time_limit_exceeded/ or run_time_error/.

    Without --course and --everybody, the same people see it as before. At first this is only you.

    Example: accord problem push two-sum/ --course algorithms
    """
    try:
        package = read_package(folder)
    except ValueError as error:
        raise CliError(str(error)) from error
    for note in package.notes:
        tell(note.removesuffix("."))
    audience = {"courses": course or [], "everybody": everybody} if course or everybody else None
    with connect(url, token) as client:
        name = name or folder.resolve().name
        stored, trials = pushed(client, name, package, audience, anyway=anyway)
        judged = stored and stored.version > 1 and client.scores(name)
    if json and stored:
        print_json(stored.raw)
    elif trials:
        _show_trials(trials)
    if stored is None:
        wrong = next(one for one in trials if not one.passed)
        raise CliError(
            f"The problem was not stored, because {wrong.name} did not end as it must. Correct the "
            "program or the tests, or store it with --anyway."
        )
    if not json:
        number = sum(group["number"] for group in stored.groups)
        points = "1 point" if stored.most_score == 1 else f"{stored.most_score:g} points"
        print(f"{name} version {stored.version}: {number} tests, {points}")
    if judged:
        tell(f"To judge earlier submissions by this version: accord problem rejudge {name}")


def _show_trials(trials: Sequence[Trial]) -> None:
    columns = ("", "program", "must be", "is", "slowest test")
    rows = [
        ("✓" if one.passed else "✗", one.name, one.wanted, one.found, format_seconds(one.slowest))
        for one in trials
    ]
    print_table(columns, rows, yielding="is", overflow="fold")


@app.command(name="list")
def list_(text: Text = None, json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the problems that you can see."""
    with connect(url, token) as client:
        found = list(client.problems(text=text))
    rows = [(p.name, p.title, p.version, f"{p.most_score:g}", p.closes) for p in found]
    columns = ("name", "title", "version", "points", "closes")
    print_found([p.raw for p in found], columns, rows, json=json, yielding="title")


@app.command()
def show(name: ProblemName, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show a problem: its statement, its limits and the tests that everybody sees."""
    with connect(url, token) as client:
        problem = client.problem(name)
    if json:
        print_json(problem.raw)
        return
    facts = [
        ("title", problem.title),
        ("version", problem.version),
        ("points", f"{problem.most_score:g}"),
        ("tests", sum(group["number"] for group in problem.groups)),
        ("languages", ", ".join(problem.languages) or "all"),
        ("time", f"{problem.limits['cpu']:g} s" if "cpu" in problem.limits else ""),
        ("closes", problem.closes),
    ]
    print_facts(facts)
    for heading, text in (("", problem.statement), *_samples(problem)):
        if text:
            print(f"\n{heading}".rstrip(" "))
            print("\n".join(printable(line) for line in text.splitlines()))


def _samples(problem: Problem) -> Iterator[tuple[str, str]]:
    for sample in problem.samples:
        yield f"--- input of {sample['name']}", sample["stdin"] or ""
        yield f"--- output of {sample['name']}", sample["expected"] or ""


@app.command()
def submit(
    name: ProblemName,
    files: Annotated[
        list[Path], Argument(metavar="FILE…", help="A program: a source file, a folder or a .zip.")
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
        begun = [_submitted(client, name, path, language) for path in files]
        done = [await_(client, task.id) for task in begun]
    if json:
        print_json([task.raw for task in done])
    elif len(done) == 1:
        print(" ".join(filter(None, (done[0].id, done[0].status, score(done[0])))))
        show_cases(done[0])
    else:
        rows = [(t.name, t.id, t.status, score(t)) for t in done]
        print_table(("program", "task", "status", "score"), rows, yielding="program")
    codes = [exit_code_of(task) for task in done]
    raise Exit(codes[0] if len(codes) == 1 else FAILED if any(codes) else 0)


def _submitted(client: Client, problem: str, path: Path, language: str | None) -> Task:
    fields = program(str(path), language, None, None)
    given = {field: fields[field] for field in ("source", "archive") if field in fields}
    return client.submit_to(problem, language=fields["language"], name=fields["name"], **given)


@app.command()
def scores(name: ProblemName, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show the score of each user, also by earlier versions of the problem."""
    with connect(url, token) as client:
        problem, found = client.problem(name), client.scores(name)
    versions = sorted({number for one in found for number in one.versions}, key=int)
    columns = ("user", "score", "attempts", "task", *(f"version {n}" for n in versions))
    rows = [
        (
            one.user,
            "" if one.score is None else f"{one.score:g}/{problem.most_score:g}",
            one.attempts,
            one.task,
            *(f"{one.versions[n]:g}" if n in one.versions else "" for n in versions),
        )
        for one in found
    ]
    print_found([one.raw for one in found], columns, rows, json=json)


@app.command()
def rejudge(
    name: ProblemName,
    user: User = None,
    wait: Wait = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Judge submissions again, by the version that is used now.

    Earlier scores stay: accord problem scores shows both.
    """
    with connect(url, token) as client:
        batch = client.rejudge(name, user)
        if wait:
            batch = client.wait_batch(batch.id)
    if json:
        print_json(batch.raw)
    else:
        print(f"{batch.id} {batch.status}, submissions: {batch.total}")


@app.command()
def use(
    name: ProblemName,
    version: Annotated[int, Argument(min=1, help="The version to use.")],
    url: Url = None,
    token: Token = None,
) -> None:
    """Use another version of a problem, for new submissions and for scores."""
    with connect(url, token) as client:
        client.use_problem(name, version)
    print(f"{name} version {version} is used")


@app.command()
def delete(name: ProblemName, url: Url = None, token: Token = None) -> None:
    """Delete a problem with all versions. Its submissions stay."""
    with connect(url, token) as client:
        client.delete_problem(name)
    print(f"{name} deleted")
