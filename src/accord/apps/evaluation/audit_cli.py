"""``accord dataset audit``: find the problems that would give wrong rewards."""

from __future__ import annotations

import itertools
import textwrap
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec.structs import replace
from typer import Argument, Option

from accord.apps.evaluation import common
from accord.apps.evaluation.audit import Flaws, find_flaws
from accord.apps.evaluation.filtering import check_formats, write_rows
from accord.apps.evaluation.statements import REPAIRABLE_FLAWS, advise_repair, find_suspicions
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, Quiet, Token, Url
from accord.cli.output import escape_unprintable, print_fields, print_json
from accord.cli.progress import ProgressDisplay, ProgressState, create_progress_display
from accord.core.model.units import pluralize
from accord.grader.errors import DataError, MissingField, locate_errors
from accord.grader.formats.documents import ROWS_ROLE, read_documents
from accord.grader.formats.fields import USUAL_NAMES, Row
from accord.grader.formats.problems import read_id, read_problem
from accord.grader.session import Session
from accord.grader.tasks.problem import MAX_TRIED_SOLUTIONS, Problem
from accord.grader.trials.decisions import DECLARED_FLAWS, Flaw
from accord.system.clock import SystemClock

_MAX_LISTED_PROBLEMS = 10
_MAX_LINE_CHARS = 300
_EXPLANATIONS = {
    Flaw.CANNOT_RUN: "The tests cannot be read or run.",
    Flaw.SOLUTION_FAILS: "The problem's own solution fails.",
    Flaw.SOME_SOLUTIONS_FAIL: "Some solutions fail. If several answers are right, add a checker.",
    Flaw.EMPTY_PASSES: "An empty program passes.",
    Flaw.WRONG_PASSES: "The checker accepts a wrong output.",
    Flaw.CONSTANT_PASSES: "A constant answer passes.",
    Flaw.NOT_ISOLATED: "The tests cannot be isolated, so a reply could cheat.",
    Flaw.NO_SOLUTION: "Nothing shows that the tests can be passed.",
    Flaw.MISSING_TESTS: "The row has only a part of the tests, so wrong replies can pass.",
    Flaw.ANY_CASE: "A suspicion: the statement allows any letter case.",
    Flaw.SEVERAL_ANSWERS: "A suspicion: the statement allows several answers.",
    Flaw.TOLERANCE: "A suspicion: the statement allows a larger error in numbers.",
    Flaw.INTERACTIVE: "A field or the statement says so. Its tests are then only transcripts.",
}


class _Finding(msgspec.Struct, frozen=True, omit_defaults=True):
    row: int
    """The row's position in the data set, from 0."""
    id: str
    flaws: Flaws
    advice: str | None = None
    """How to repair the row, if its statement allows more than its tests."""


def audit(
    problems: Annotated[Path, Argument(help="A file or directory with a data set's problems.")],
    output: Annotated[
        Path | None,
        Option(
            "--output", "-o", metavar="FILE", help="Write the data set without the bad problems."
        ),
    ] = None,
    keep: Annotated[
        list[Flaw] | None,
        Option(metavar="FLAW", help="A flaw to accept, such as not_isolated. May be repeated."),
    ] = None,
    drop: Annotated[
        list[Flaw] | None,
        Option(
            metavar="FLAW",
            help="A flaw to count as bad. Only no_solution is otherwise accepted.",
        ),
    ] = None,
    max_solutions: Annotated[
        int | None,
        Option(
            metavar="N",
            min=MAX_TRIED_SOLUTIONS,
            help="How many solutions of each problem to run. Default: all.",
        ),
    ] = None,
    field: common.FieldOptions = None,
    checkers: common.Checkers = None,
    files: common.Files = None,
    compare: common.Compare = None,
    language: common.Language = None,
    wall: common.Wall = None,
    memory: common.Memory = None,
    environment: common.Environment = None,
    quiet: Quiet = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Find the problems of a data set that would give wrong rewards.

    Each problem's own solutions must pass. An empty program and a constant answer must fail.

    Statements are searched for signs that the tests reject right answers. Such problems count as bad too.

    Example: accord dataset audit train.jsonl --output clean.jsonl
    """
    options = common.build_task_options(wall, memory, environment)
    read_options = common.parse_read_options(options, checkers, compare, language, files=files)
    paths = common.parse_fields(field, [role for role in USUAL_NAMES if role != "sample_id"])
    common.require_file(problems)
    if output:
        common.check_output(output, [problems])
        check_formats(problems, output)
    accepted = _choose_accepted(keep or (), drop or ())

    def audit_rows(session: Session) -> list[_Finding]:
        rows = (
            (place, Row(document, paths, paths.get("reply") or ""))
            for place, document in read_documents(problems, paths.get(ROWS_ROLE))
        )
        read = partial(
            read_problem,
            store=session.store,
            options=read_options,
            max_solutions=max_solutions,
        )
        progress = create_progress_display(SystemClock(), quiet=quiet)
        return _audit_all(session, _read_problems(rows, read), progress)

    with common.open_session(url, token, options) as session:
        findings = common.repeat_if_uploads_are_lost(
            session, [problems], partial(audit_rows, session)
        )
        is_kept = [finding.flaws.keys() <= accepted for finding in findings]
        if output:
            write_rows(problems, paths.get(ROWS_ROLE), is_kept, output)

    if json:
        flawed = msgspec.to_builtins([finding for finding in findings if finding.flaws])
        print_json({"problems": len(findings), "usable": sum(is_kept), "flawed": flawed})
        return

    _print_flaws(findings)
    usable = f"{sum(is_kept):,} of {pluralize(len(findings), 'problem')}"
    lines = [("usable", usable)]
    kept_flaws = {
        flaw for finding in itertools.compress(findings, is_kept) for flaw in finding.flaws
    }
    if reported := sorted(kept_flaws - set(keep or ())):
        lines.append(("kept", f"those with {', '.join(reported)}. To remove them: --drop FLAW"))
    suspected = {*REPAIRABLE_FLAWS, *DECLARED_FLAWS} - accepted
    if removed := sorted({flaw for finding in findings for flaw in finding.flaws} & suspected):
        lines.append(("not usable", f"those with {', '.join(removed)}. To keep them: --keep FLAW"))
    print_fields([*lines, *([("written", str(output))] if output else [])])


def _choose_accepted(keep: Collection[Flaw], drop: Collection[Flaw]) -> set[Flaw]:
    """Return the flaws that a usable problem may have. Raises CliError."""
    if both := set(keep) & set(drop):
        raise CliError(f"{min(both)} is given to both --keep and --drop. Remove one.", EXIT_USAGE)
    return {Flaw.NO_SOLUTION, *keep} - set(drop)


def _read_problems(
    rows: Iterator[tuple[str, Row]], read: Callable[[Row], Problem]
) -> Iterator[tuple[Problem | None, _Finding]]:
    """Yield each row's problem if it can be read, and what is known about it without running it."""
    for position, (place, row) in enumerate(rows):
        with locate_errors(place):
            try:
                problem = read(row)
                suspicions = find_suspicions(row, problem.tests)
                advice = advise_repair(suspicions, problem.tests)
                yield problem, _Finding(position, problem.id, suspicions, advice)
            except DataError as error:
                if position == 0 and isinstance(error, MissingField):  # so an option is missing
                    raise
                yield None, _Finding(position, read_id(row), {Flaw.CANNOT_RUN: str(error)})


def _audit_all(
    session: Session, items: Iterator[tuple[Problem | None, _Finding]], progress: ProgressDisplay
) -> list[_Finding]:
    findings: list[_Finding] = []
    state = partial(ProgressState, status="problems")
    try:
        while batch := list(itertools.islice(items, common.PROBLEMS_PER_ROUND)):
            done = len(findings)
            progress.update(state(total=done + len(batch), finished=done, total_is_final=False))
            flaws = iter(find_flaws(session, [problem for problem, _ in batch if problem]))
            findings += [
                replace(finding, flaws=finding.flaws | next(flaws)) if problem else finding
                for problem, finding in batch
            ]
    finally:
        progress.finish(state(total=len(findings), finished=len(findings)) if findings else None)
    return findings


def _print_flaws(findings: Sequence[_Finding]) -> None:
    for flaw, explanation in _EXPLANATIONS.items():
        affected = [finding for finding in findings if flaw in finding.flaws]
        if not affected:
            continue
        print(f"{flaw}: {pluralize(len(affected), 'problem')}. {explanation}")
        for finding in affected[:_MAX_LISTED_PROBLEMS]:
            line = f"{finding.id or f'row {finding.row}'}: {finding.flaws[flaw]}"
            print(f"  {escape_unprintable(textwrap.shorten(line, _MAX_LINE_CHARS))}")
            if finding.advice and flaw in REPAIRABLE_FLAWS:
                print(f"    {finding.advice}")
        if len(affected) > _MAX_LISTED_PROBLEMS:
            print(f"  and {len(affected) - _MAX_LISTED_PROBLEMS:,} more, which --json lists")
        print()
