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
    max_total: float
    """The sum of the scores' own maximums. A problem without a score adds that of its active version."""
    scores: tuple[Score | None, ...]
    """The user's score in each problem, or None where nothing was submitted."""


class Scoreboard(msgspec.Struct, frozen=True, kw_only=True):
    """The scores of a course as one user may see them."""

    problems: list[Target]
    rows: list[Standing]

    def count_outdated(self) -> list[tuple[Target, int]]:
        """Return each problem with its number of outdated submissions."""
        return [
            (target, sum(s.outdated_submissions for row in self.rows if (s := row.scores[index])))
            for index, target in enumerate(self.problems)
        ]


class Verdicts(msgspec.Struct, frozen=True, kw_only=True):
    """The per-case verdicts of submissions, by task."""

    items: Mapping[TaskId, tuple[Verdict | None, ...]] = {}
    """The verdict of each test case, by task. It is None for a test case that was skipped."""


def standings(
    students: Iterable[UserName], problems: Sequence[Target], scores: Iterable[Score]
) -> list[Standing]:
    """Return the table, in the order of ``students``."""
    scores_by_user: defaultdict[UserName, dict[ProblemName, Score]] = defaultdict(dict)
    for score in scores:
        scores_by_user[score.user][score.problem] = score
    rows = []
    for user in students:
        own = tuple(scores_by_user[user].get(problem.key) for problem in problems)
        total = sum(score.score or 0.0 for score in own if score)
        max_total = sum(
            score.max_score if score else problem.points
            for score, problem in zip(own, problems, strict=True)
        )
        rows.append(Standing(user=user, total=float(total), max_total=float(max_total), scores=own))
    return rows
