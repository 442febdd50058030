"""The scores of a course as a table: people by problems, or by the tests of one problem."""

from __future__ import annotations

import csv
import io
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from accord.apps.problems.model import ProblemEntry, Score
from accord.core.grading.cases import points_text
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.result import Verdict


class Standing(msgspec.Struct, frozen=True, kw_only=True):
    """One person's scores."""

    user: UserName
    total: float
    scores: tuple[Score | None, ...]
    """One for each problem. None: nothing was submitted."""


class Verdicts(msgspec.Struct, frozen=True, kw_only=True):
    """The verdict of each test that a submission was run with."""

    items: Mapping[TaskId, tuple[Verdict, ...]] = {}


def standings(
    people: Iterable[UserName], problems: Sequence[ProblemEntry], scores: Iterable[Score]
) -> list[Standing]:
    """Return the table, in the order of ``people``."""
    found: defaultdict[UserName, dict[ProblemName, Score]] = defaultdict(dict)
    totals: defaultdict[UserName, float] = defaultdict(float)
    for score in scores:
        user = score.user
        found[user][score.problem] = score
        totals[user] += score.score or 0.0
    names = [problem.name for problem in problems]
    rows = []
    for user in people:
        own, total = found.get(user, {}), totals.get(user, 0.0)
        rows.append(Standing(user=user, total=total, scores=tuple(map(own.get, names))))
    return rows


def as_csv(problems: Sequence[ProblemEntry], rows: Iterable[Standing]) -> str:
    """Return the table as CSV. A cell is empty where there is no verdict."""
    lines = [
        (row.user, *(_points(score) for score in row.scores), points_text(row.total))
        for row in rows
    ]
    return _csv([("user", *(problem.name for problem in problems), "total"), *lines])


def tests_as_csv(number: int, rows: Iterable[Standing], verdicts: Verdicts) -> str:
    """Return the verdicts of one problem's tests as CSV: 1 for a test that was passed, else 0."""
    lines = []
    for row in rows:
        (score,) = row.scores
        ran = verdicts.items.get(score.task, ()) if score else ()
        cells = [str(int(verdict is Verdict.OK)) for verdict in ran] + [""] * (number - len(ran))
        lines.append((row.user, *cells, _points(score)))
    return _csv([("user", *range(1, number + 1), "score"), *lines])


def _points(score: Score | None) -> str:
    return "" if score is None or score.score is None else points_text(score.score)


def _csv(lines: Iterable[Sequence[object]]) -> str:
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(lines)
    return text.getvalue()
