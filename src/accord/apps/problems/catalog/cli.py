"""The ``accord problem`` commands that list, show, activate and delete problems."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Annotated

from typer import Argument

from accord.apps.problems.cli_options import ProblemName, Reference
from accord.apps.problems.cli_warnings import warn_about_outdated_scores
from accord.cli.connection import connect, print_progress
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, SearchText, Token, Url
from accord.cli.output import (
    escape_unprintable,
    print_fields,
    print_json,
    print_json_or_table,
    print_table,
)
from accord.client import Problem
from accord.core.model.result import ToolchainInfo


def list_problems(
    text: SearchText = None, json: Json = False, url: Url = None, token: Token = None
) -> None:
    """List the problems that you can see."""
    with connect(url, token) as client:
        problems = list(client.problems(search=text))
    rows = [(p.name, p.title, p.version, f"{p.max_score:g}") for p in problems]
    columns = ("name", "title", "version", "points")
    print_json_or_table([p.raw for p in problems], columns, rows, json=json, shrink_column="title")


def show(name: Reference, json: Json = False, url: Url = None, token: Token = None) -> None:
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
        ("assignments", ", ".join(problem.assignments) or problem.assignment or ""),
        ("attachments", ", ".join(problem.attachments)),
    ]
    print_fields(facts)

    for heading, text in (("", problem.statement), *_sample_sections(problem)):
        if text:
            print(f"\n{heading}".rstrip(" "))
            print("\n".join(escape_unprintable(line) for line in text.splitlines()))


def _sample_sections(problem: Problem) -> Iterator[tuple[str, str]]:
    for sample in problem.samples:
        name = sample["name"]
        yield f"--- arguments of {name}", shlex.join(sample["args"])
        for path, text in sample["files"].items():
            shown = "(too large to show)" if text is None else text or "(empty)"
            yield f"--- file {escape_unprintable(path)} of {name}", shown
        yield f"--- input of {name}", sample["stdin"] or ""
        yield f"--- output of {name}", sample["expected"] or ""
        yield f"--- exit code of {name}", str(sample["exit_code"] or "")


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
        warn_about_outdated_scores(name, client.scores(name))


def toolchain(
    name: ProblemName,
    changes: Annotated[
        list[str] | None,
        Argument(
            metavar="[LANGUAGE=VERSION]...",
            help="A language's toolchain: a version, a variant such as pypy, a digest, or 'default'.",
        ),
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Show the toolchains that judge a problem, or choose others in a new version of it.

    Example: accord problem toolchain two-sum cpp=16 python=pypy java=default
    """
    if not all("=" in change for change in changes or ()):
        raise CliError("Write each change as LANGUAGE=VERSION, such as python=pypy.", EXIT_USAGE)
    toolchains = dict(change.split("=", 1) for change in changes or ())
    with connect(url, token) as client:
        problem = (
            client.set_problem_toolchains(name, toolchains) if changes else client.problem(name)
        )
    rows = []
    for choice in problem.raw["language_choices"]:
        state = "pinned" if choice["pinned"] else "not used yet"
        described = str(ToolchainInfo(**choice["toolchain"]))
        rows.append((choice["language"], state if choice["available"] else "gone", described))
    print_table(
        ("language", "state", "toolchain"), rows, shrink_column="toolchain", overflow="fold"
    )
    if changes:
        print_progress(f"To judge earlier submissions with them: accord problem rejudge {name}")


def delete(name: ProblemName, url: Url = None, token: Token = None) -> None:
    """Delete a problem with all versions. Its submissions stay."""
    with connect(url, token) as client:
        client.delete_problem(name)
    print(f"{name} deleted")
