"""The warnings that the commands of problems and courses have in common."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable

from accord.client import Score
from accord.core.model.units import pluralize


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
        print(  # noqa: T201  # print_progress would add a period to the command
            f"{reference} has {pluralize(count, 'outdated submission')}, whose old points and maximum "
            f"still count. The problem's owner can rejudge: accord problem rejudge {reference} --wait",
            file=sys.stderr,
        )
