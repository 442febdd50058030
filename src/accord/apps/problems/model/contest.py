"""Rank the participants of a contest, by the ICPC rules or by points.

The ICPC rules are those of the Contest Control System specification ("Scoring"): most problems solved, then
least penalty time, then the earliest last solution. Times are rounded down to minutes, and a program that
does not compile costs nothing.

During the freeze, new verdicts are hidden from the participants' scoreboard.
"""

from __future__ import annotations

import math
import string
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from accord.apps.problems.model.course import Contest, Course
from accord.apps.problems.model.deadlines import Adjustments
from accord.apps.problems.model.roster import Roster
from accord.apps.problems.model.scores import (
    POINTS_DIGITS,
    UNCOUNTED_STATUSES,
    Combine,
    MaxPoints,
    drop_voided,
    find_free_tasks,
    group_submissions,
    has_full_points,
    is_outdated,
    score_submissions,
)
from accord.apps.problems.model.target import Target
from accord.core.lifecycle.status import OPEN_STATUSES, Status
from accord.core.model.ids import TaskId, UserName
from accord.ports.store import TaskScore


class ContestCell(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One participant's result in one problem."""

    attempts: int
    """The number of judged submissions. Under the ICPC rules, only those up to the first accepted one."""
    pending: int
    """The number of submissions that are being judged, or whose verdict the freeze hides."""
    score: float | None = None
    """The points, or under the ICPC rules 1 if the problem is solved. None if there is no result."""
    submitted: float | None = None
    """When the submission that counts was made, in seconds since the epoch."""
    task: TaskId | None = None
    """The submission that counts, or else the latest. None in the view that participants get."""
    max_score: float = 1.0
    """The maximum of ``score``, in the version that judged the submission."""
    outdated_submissions: int = 0
    """How many of the submissions are outdated. 0 in the view that participants get."""
    state: str = ""
    """A ``Doubt``, or empty. Empty in the view that participants get."""
    doubted_task: TaskId | None = None
    """The submission that causes the ``Doubt``."""


class ContestRow(msgspec.Struct, frozen=True, array_like=True):
    """One participant's row."""

    rank: int
    """The participant's rank, starting at 1. Participants who tie have the same rank."""
    user: UserName
    score: float
    """The total points, or the number of problems solved."""
    penalty: int
    """The penalty time in minutes. It is 0 in a ranking by points."""
    cells: tuple[ContestCell | None, ...]
    """The participant's result in each problem, or None where nothing was submitted."""
    name: str = ""
    """What the scoreboard shows instead of ``user``, which may be an email address."""


class ContestBoard(msgspec.Struct, frozen=True, kw_only=True):
    """A contest's scoreboard, best first."""

    contest: Contest
    frozen: bool
    """Whether verdicts are withheld from this view."""
    problems: tuple[Target, ...]
    rows: tuple[ContestRow, ...]

    def count_outdated(self) -> list[tuple[Target, int]]:
        """Return each problem with its number of outdated submissions."""
        return [
            (
                target,
                sum(cell.outdated_submissions for row in self.rows if (cell := row.cells[index])),
            )
            for index, target in enumerate(self.problems)
        ]


def contest_minute(contest: Contest, time: float) -> int:
    """Return the whole minutes since the start."""
    return int((time - contest.starts) // 60)


def compute_cells(
    contest: Contest,
    target: Target,
    attempts: Sequence[TaskScore],
    max_points: MaxPoints,
    adjustments: Adjustments,
    *,
    jury: bool,
    combine: Combine | None = None,
) -> dict[UserName, ContestCell]:
    """Return each user's result in one problem.

    Verdicts from the freeze are included only if ``jury`` is set, which is the staff's view.
    """
    hidden_from = math.inf if jury else contest.freezes
    attempts = drop_voided(attempts, adjustments)
    submissions_by_user = group_submissions(attempts, target.entry)
    free = find_free_tasks(attempts, target)

    cells = {}
    for user in submissions_by_user.keys() | adjustments.items.keys():
        if adjustments.of(user).excused:
            continue

        end = max(contest.ends, adjustments.of(user).extension or 0)
        submissions = [
            submission
            for submission in submissions_by_user.get(user, ())
            if contest.starts <= submission.add_time < end
            and submission.status not in UNCOUNTED_STATUSES
        ]
        judged = [
            s for s in submissions if s.add_time < hidden_from and s.status not in OPEN_STATUSES
        ]

        if contest.ranking == "icpc":
            cell = _icpc_cell(max_points, submissions, judged)
        else:
            score = score_submissions(
                user, judged, target, max_points, adjustments.of(user), combine, free=free
            )
            pending = len(submissions) - len(judged)
            cell = (
                ContestCell(
                    len(judged), pending, score.score, score.submitted, score.task, score.max_score
                )
                if score
                else ContestCell(0, pending, max_score=target.points)
            )

        if not submissions and cell.score is None:
            continue
        if jury:
            outdated = sum(is_outdated(submission, target.entry) for submission in submissions)
            cells[user] = msgspec.structs.replace(cell, outdated_submissions=outdated)
        else:
            cells[user] = msgspec.structs.replace(cell, task=None)
    return cells


def _icpc_cell(
    max_points: MaxPoints, submissions: Sequence[TaskScore], judged: Sequence[TaskScore]
) -> ContestCell:
    tries = [submission for submission in judged if submission.status != Status.COMPILE_FAILED]
    for number, submission in enumerate(tries, 1):
        is_accepted = submission.status == Status.SUCCESS
        if is_accepted and has_full_points(submission.points, max_points[submission.version]):
            return ContestCell(number, 0, 1, submission.add_time, submission.task)
    latest = submissions[-1].task if submissions else None
    return ContestCell(len(tries), len(submissions) - len(judged), task=latest)


def rank_participants(
    contest: Contest, users: Iterable[UserName], columns: Sequence[Mapping[UserName, ContestCell]]
) -> tuple[ContestRow, ...]:
    """Return the rows, best first. ``columns`` has the cells of each problem."""
    results = []
    for user in users:
        cells = tuple([column.get(user) for column in columns])
        score = 0.0
        penalty = 0
        last_minute = 0
        for cell in cells:
            if cell and cell.score:
                score += cell.score
                if contest.ranking == "icpc":
                    minute = contest_minute(contest, cell.submitted or 0)
                    penalty += minute + (cell.attempts - 1) * contest.penalty_minutes
                    last_minute = max(last_minute, minute)
        results.append(((-round(score, POINTS_DIGITS), penalty, last_minute), user, cells))
    rank_by_result: dict[tuple[float, int, int], int] = {}
    return tuple(
        ContestRow(rank_by_result.setdefault(result, place), user, 0 - result[0], result[1], cells)
        for place, (result, user, cells) in enumerate(sorted(results), 1)
    )


def choose_public_names(course: Course, roster: Roster) -> dict[UserName, str]:
    """Return a different name for each participant, none of which has an email address."""
    names = {}
    for user in course.students:
        listed = user.removesuffix(f"@{course.owner}")  # another teacher's course had that name
        name = roster.profile_of(user).name if "@" in listed else listed
        names[user] = "" if "@" in name else name

    counts = Counter(names.values())
    return {
        user: name if name and counts[name] == 1 else f"{name or 'Participant'} ({number})"
        for number, (user, name) in enumerate(names.items(), 1)
    }


def problem_label(index: int) -> str:
    """Return the letters of the problem at an index.

    >>> problem_label(0), problem_label(25), problem_label(26)
    ('A', 'Z', 'AA')
    """
    quotient, remainder = divmod(index, len(string.ascii_uppercase))
    return (problem_label(quotient - 1) if quotient else "") + string.ascii_uppercase[remainder]
