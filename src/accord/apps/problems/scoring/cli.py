"""The ``accord problem`` commands that show scores and rejudge."""

from __future__ import annotations

from collections.abc import Iterable

from accord.apps.problems.cli_options import (
    Reference,
)
from accord.apps.problems.cli_warnings import warn_about_outdated_scores
from accord.cli.connection import connect
from accord.cli.options import Json, Token, Url, UserFilter, Wait
from accord.cli.output import print_json, print_json_or_table, print_table
from accord.client import Score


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


def rejudge(
    name: Reference,
    user: UserFilter = None,
    wait: Wait = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Rejudge submissions with the active version.

    With --wait, it lists the scores that have changed. So does accord problem scores.
    """
    with connect(url, token) as client:
        batch = client.rejudge(name, user)
        if wait:
            batch = client.wait_batch(batch.id)
        if json:
            print_json(batch.raw)
            return
        print(f"{batch.id} {batch.status}, submissions: {batch.total}")
        if wait:
            scores = client.scores(name)
            _print_changed_scores(entry for entry in scores if not user or entry.user == user)
            warn_about_outdated_scores(name, scores)


def _print_changed_scores(user_scores: Iterable[Score]) -> None:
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
