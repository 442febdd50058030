"""Score tables of a course: users by problem, or users by test case of one problem."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from accord.apps.problems.model.scores import Score
from accord.apps.problems.model.target import Target
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.result import Verdict


class Standing(msgspec.Struct, frozen=True, kw_only=True):
    """One user's row of the scoreboard."""

    user: UserName
    total: float
    scores: tuple[Score | None, ...]
    """The user's score in each problem, or None where nothing was submitted."""


class Scoreboard(msgspec.Struct, frozen=True, kw_only=True):
    """The scores of a course as one user may see them."""

    problems: list[Target]
    rows: list[Standing]


class Verdicts(msgspec.Struct, frozen=True, kw_only=True):
    """The per-case verdicts of submissions, by task."""

    items: Mapping[TaskId, tuple[Verdict | None, ...]] = {}
    """The verdict of each test case, by task. It is None for a test case that was skipped."""


def standings(
    students: Iterable[UserName], problems: Sequence[Target], scores: Iterable[Score]
) -> list[Standing]:
    """Return the table, in the order of ``students``."""
    scores_by_user: defaultdict[UserName, dict[ProblemName, Score]] = defaultdict(dict)
    totals: defaultdict[UserName, float] = defaultdict(float)
    for score in scores:
        user = score.user
        scores_by_user[user][score.problem] = score
        totals[user] += score.score or 0.0
    names = [problem.key for problem in problems]
    rows = []
    for user in students:
        user_scores = scores_by_user.get(user, {})
        total = totals.get(user, 0.0)
        rows.append(Standing(user=user, total=total, scores=tuple(map(user_scores.get, names))))
    return rows
