"""``accord problem scores``: show each user's score in a problem."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable

from accord.apps.problems.cli_options import (
    Reference,
)
from accord.cli.connection import connect
from accord.cli.options import Json, Token, Url
from accord.cli.output import print_json_or_table, print_table
from accord.client import Score
from accord.core.model.units import pluralize


def scores(name: Reference, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show the score of each user, also by earlier versions of the problem."""
    with connect(url, token) as client:
        problem = client.problem(name)
        user_scores = client.scores(name)
    versions = sorted({number for entry in user_scores for number in entry.versions}, key=int)
    columns = ("user", "score", "attempts", "task", *(f"version {n}" for n in versions))
    has_assignments = bool(problem.assignments)
    if has_assignments:
        columns = ("assignment", *columns)
    is_rejudged = any(entry.previous_max_score is not None for entry in user_scores)
    if is_rejudged:
        columns = (*columns, "before the rejudge")
    rows = [
        (
            *([entry.assignment or ""] if has_assignments else []),
            entry.user,
            _format_score(entry),
            entry.attempts,
            entry.task,
            *(f"{entry.versions[n]:g}" if n in entry.versions else "" for n in versions),
            *([_format_previous_score(entry)] if is_rejudged else []),
        )
        for entry in user_scores
    ]
    print_json_or_table([entry.raw for entry in user_scores], columns, rows, json=json)
    warn_about_outdated_scores(name, user_scores)


def warn_about_outdated_scores(problem: str, user_scores: Iterable[Score]) -> None:
    """Say how many submissions are outdated in a problem, and in each of its assignments."""
    counts = Counter[str]()
    for entry in user_scores:
        counts[entry.assignment or problem] += entry.outdated_submissions
    for reference, count in counts.items():
        warn_about_outdated(reference, count)


def warn_about_outdated(reference: str, count: int) -> None:
    """Say on standard error how to rejudge the outdated submissions, if there are any."""
    if count:
        print(
            f"{reference} has {pluralize(count, 'outdated submission')}, whose old points and maximum "
            f"still count. The problem's owner can rejudge: accord problem rejudge {reference} --wait",
            file=sys.stderr,
        )


def print_changed_scores(user_scores: Iterable[Score]) -> None:
    """Print the scores that rejudging has changed, with what they were before."""
    rows = [
        (entry.assignment or "", entry.user, _format_previous_score(entry), _format_score(entry))
        for entry in user_scores
        if entry.previous_max_score is not None
    ]
    if rows:
        print_table(("assignment", "user", "before", "now"), rows)
    else:
        print("No score has changed.")


def _format_previous_score(entry: Score) -> str:
    if entry.previous_max_score is None:
        return ""
    if entry.previous_score is None:
        return "no score"
    return f"{entry.previous_score:g}/{entry.previous_max_score:g}"


def _format_score(entry: Score) -> str:
    points = "" if entry.score is None else f"{entry.score:g}/{entry.max_score:g}"
    outdated = "outdated" if entry.outdated_submissions else ""
    return " ".join(filter(None, (points, entry.state, outdated)))
