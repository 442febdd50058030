"""Score tables of a course: users by problem, or users by test case of one problem."""

from __future__ import annotations

import csv
import io
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from accord.apps.problems.model import ProblemEntry, Score
from accord.core.grading.cases import format_points
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.result import Verdict


class Standing(msgspec.Struct, frozen=True, kw_only=True):
    """One user's row of the scoreboard."""

    user: UserName
    total: float
    scores: tuple[Score | None, ...]
    """One for each problem. None: nothing was submitted."""


class Verdicts(msgspec.Struct, frozen=True, kw_only=True):
    """The per-case verdicts of submissions, by task."""

    items: Mapping[TaskId, tuple[Verdict, ...]] = {}


def standings(
    students: Iterable[UserName], problems: Sequence[ProblemEntry], scores: Iterable[Score]
) -> list[Standing]:
    """Return the table, in the order of ``students``."""
    scores_by_user: defaultdict[UserName, dict[ProblemName, Score]] = defaultdict(dict)
    totals: defaultdict[UserName, float] = defaultdict(float)
    for score in scores:
        user = score.user
        scores_by_user[user][score.problem] = score
        totals[user] += score.score or 0.0
    names = [problem.name for problem in problems]
    rows = []
    for user in students:
        user_scores, total = scores_by_user.get(user, {}), totals.get(user, 0.0)
        rows.append(Standing(user=user, total=total, scores=tuple(map(user_scores.get, names))))
    return rows


def scores_csv(problems: Sequence[ProblemEntry], rows: Iterable[Standing]) -> str:
    """Return the scoreboard as CSV. A cell is empty if there is no verdict."""
    lines = [
        (row.user, *(_format_score(score) for score in row.scores), format_points(row.total))
        for row in rows
    ]
    return _to_csv([("user", *(problem.name for problem in problems), "total"), *lines])


def verdicts_csv(case_count: int, rows: Iterable[Standing], verdicts: Verdicts) -> str:
    """Return one problem's per-case verdicts as CSV: 1 for a passed test case, otherwise 0."""
    lines = []
    for row in rows:
        (score,) = row.scores
        case_verdicts = verdicts.items.get(score.task, ()) if score else ()
        cells = [str(int(verdict is Verdict.OK)) for verdict in case_verdicts] + [""] * (
            case_count - len(case_verdicts)
        )
        lines.append((row.user, *cells, _format_score(score)))
    return _to_csv([("user", *range(1, case_count + 1), "score"), *lines])


def _format_score(score: Score | None) -> str:
    return "" if score is None or score.score is None else format_points(score.score)


def _to_csv(lines: Iterable[Sequence[object]]) -> str:
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(lines)
    return text.getvalue()
