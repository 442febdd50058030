"""``accord problem init`` and ``push``: start a package, verify it and store it as a problem."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

from typer import Argument, Option

from accord.apps.problems.authoring.gradescope import AutograderOptions, apply_options
from accord.apps.problems.authoring.packages.package import read_package
from accord.apps.problems.authoring.services import push_package
from accord.apps.problems.authoring.starter import write_starter_package
from accord.apps.problems.authoring.trials import Trial
from accord.apps.problems.cli_warnings import warn_about_outdated_scores
from accord.cli.connection import connect, print_progress
from accord.cli.errors import CliError
from accord.cli.options import Json, Token, Url
from accord.cli.output import escape_unprintable, print_json, print_table
from accord.core.model.units import format_seconds


def init(
    directory: Annotated[Path, Argument(help="A new or empty directory, named as the problem.")],
) -> None:
    """Write a small working problem to start from.

    Students see the test cases in sample/, but not those in secret/. The programs in submissions/
    check the test cases whenever you push the problem.

    Example: accord problem init two-sum
    """
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise CliError(f"{directory} is not an empty directory. Choose another name.")
    print(*write_starter_package(directory), sep="\n")
    print(f"\nEdit these files, then run: accord problem push {shlex.quote(str(directory))}")


def push(
    directory: Annotated[
        Path,
        Argument(
            help="A directory or zip: tests (1.in, 1.ans), "
            "or a Kattis, DOMjudge, Polygon or Gradescope package."
        ),
    ],
    name: Annotated[
        str | None, Option(help="The name of the problem. Default: the directory name.")
    ] = None,
    course: Annotated[
        list[str] | None, Option(help="Assign it in this course. Can be repeated.")
    ] = None,
    everyone: Annotated[bool, Option("--everyone", help="Show it to all signed-in users.")] = False,
    force: Annotated[
        bool,
        Option("--force", help="Store it even if an example submission gets the wrong verdict."),
    ] = False,
    solution: Annotated[
        Path | None,
        Option(
            exists=True, help="For Gradescope: a correct submission, as a file, directory or zip."
        ),
    ] = None,
    points: Annotated[
        float | None, Option(help="For Gradescope: the full score. Default: the solution's.")
    ] = None,
    base_image: Annotated[
        str | None, Option(help="For Gradescope: the environment or image on which setup.sh runs.")
    ] = None,
    network: Annotated[
        bool, Option("--network", help="For Gradescope: let submissions reach the allowed hosts.")
    ] = False,
    allow_single_user: Annotated[
        bool,
        Option(
            "--allow-single-user", help="For Gradescope: also run where users cannot be switched."
        ),
    ] = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Store a problem, or a new version of it.

    The example programs in submissions/ are run first. Each must get the verdict of its directory:
    accepted/, wrong_answer/, time_limit_exceeded/ or run_time_error/.

    Without --course or --everyone, it stays as visible as it is; a new problem only to you.

    Example: accord problem push two-sum/ --course algorithms
    """
    try:
        package = read_package(directory)
    except ValueError as error:
        raise CliError(str(error)) from error

    options = AutograderOptions(
        points=points,
        solution=solution,
        base_image=base_image,
        network=network or None,
        allow_single_user=allow_single_user or None,
    )
    package = apply_options(package, options)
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
        scores = client.scores(stored.name) if stored and stored.version > 1 else []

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
        tests = "an autograder" if stored.autograder else f"{case_count} tests"
        worth = "1 point" if stored.max_score == 1 else f"{stored.max_score:g} points"
        print(f"{stored.name} version {stored.version}: {tests}, {worth}")
    warn_about_outdated_scores(stored.name, scores)


def _print_trials(trials: Sequence[Trial]) -> None:
    has_scores = any(trial.score not in (None, 0, 1) for trial in trials)
    columns = ["", "program", "must be", "is"]
    if has_scores:
        columns.append("points")
    columns.append("slowest test")
    rows = []
    for trial in trials:
        row = [trial.mark, trial.name, trial.expected, trial.actual]
        if has_scores:
            row.append("" if trial.score is None else f"{trial.score:g}")
        row.append(format_seconds(trial.max_cpu_seconds))
        rows.append(row)
    print_table(columns, rows, shrink_column="is", overflow="fold")
    for trial in trials:
        for line in trial.output.splitlines():
            print(escape_unprintable(line))
