"""Read scores and change adjustments, with the access rights of the current caller.

The HTTP API and the website both use these functions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from accord.apps.problems.assignments.services import visible_assignments
from accord.apps.problems.catalog.services import (
    caller_grades,
    get_graded_assignment,
    list_related_targets,
)
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.services import caller_grades_course
from accord.apps.problems.forms import parse_times
from accord.apps.problems.model.contest import ContestBoard
from accord.apps.problems.model.course import Course
from accord.apps.problems.model.deadlines import (
    NO_ADJUSTMENT,
    Adjustment,
    AdjustmentChange,
    Adjustments,
)
from accord.apps.problems.model.doubts import Doubt
from accord.apps.problems.model.roster import Roster
from accord.apps.problems.model.scoreboard import Scoreboard, Verdicts, standings
from accord.apps.problems.model.scores import POINTS_DIGITS, Score, ScoresQuery
from accord.apps.problems.model.submissions import Submission
from accord.apps.problems.model.target import Target
from accord.apps.problems.scoring import exports
from accord.apps.problems.scoring.schemas import ScoreOut, ScoresOut
from accord.core.lifecycle.status import UNGRADED
from accord.core.model.errors import Forbidden, NotFound
from accord.core.model.ids import TaskId, UserName
from accord.core.model.result import Verdict
from accord.core.model.serialization import check_constraints
from accord.gateway.http.auth import current_caller
from accord.gateway.http.fairness import run_in_thread

VERDICTS_PAGE_SIZE = 100
"""The most submissions that one ``verdicts`` call accepts."""


def scores_out(target: Target) -> ScoresOut:
    """Return the caller's own score, or all scores for staff.

    A problem's owner also gets the scores in all assignments of the problem.
    """
    user = None if caller_grades(target) else current_caller().user
    targets = {related.key: related for related in list_related_targets(target)}
    query = ScoresQuery(
        problems=tuple(targets), user=user, versions=True, for_student=user is not None
    )

    items = []
    for score in problem_client().scores(query).items:
        scored = targets[score.problem]
        items.append(
            ScoreOut.from_sources(
                score,
                assignment=scored.reference if scored.course else None,
                versions={str(number): points for number, points in score.versions.items()},
            )
        )

    return ScoresOut(
        problem=target.entry.name,
        version=target.entry.version,
        max_score=target.points,
        items=items,
    )


def list_scores(target: Target) -> Sequence[Score]:
    """Return everyone's score. The caller must be staff."""
    return problem_client().scores(ScoresQuery(problems=(target.key,))).items


def count_outdated(targets: Iterable[Target]) -> list[tuple[Target, int]]:
    """Return each target with its number of outdated submissions. The caller must be staff."""
    return [(t, sum(score.outdated_submissions for score in list_scores(t))) for t in targets]


def list_rejudged_scores(target: Target) -> list[Score]:
    """Return the scores that the active version's rejudges have changed. The caller must be staff."""
    return [score for score in list_scores(target) if score.previous_max_score is not None]


def list_scores_above_maximum(target: Target) -> list[Score]:
    """Return the scores that manual points have raised above the maximum. The caller must be staff."""
    if not target.course:
        return []
    scores = list_scores(target)
    return [
        s
        for s in scores
        if s.manual_points and round((s.score or 0) - s.max_score, POINTS_DIGITS) > 0
    ]


def list_ungraded_scores(target: Target) -> list[Score]:
    """Return the scores whose counting submission has no result. The caller must be staff."""
    scores = list_scores(target)
    return [score for score in scores if score.state == UNGRADED]


def list_misjudged_scores(target: Target) -> list[Score]:
    """Return the scores with a submission that the tests could not judge. The caller must be staff."""
    failures = (Doubt.CHECKER_FAILED, Doubt.UNSUPPORTED)
    return [score for score in list_scores(target) if score.state in failures]


def visible_adjustments(target: Target, *, is_staff: bool) -> Adjustments:
    """Return the adjustments in an assignment: all for its staff, and otherwise the caller's own."""
    if is_staff and target.course:
        return problem_client().all_adjustments(target.key)
    own = target.adjustment
    return Adjustments(items={} if own == NO_ADJUSTMENT else {current_caller().user: own})


def save_adjustment(reference: str, user: str, fields: Mapping[str, Any]) -> Adjustment:
    """Change fields of a student's adjustment as the caller. Raises NotFound, Forbidden or Invalid."""
    target = get_graded_assignment(reference)
    values = Adjustment(**parse_times(fields, target.timezone))
    # Check the ranges first, because a huge number could not be sent to the judicator.
    check_constraints(values)
    change = AdjustmentChange(fields=tuple(fields), values=values)
    return problem_client().adjust(target.key, user, change)


def list_scored_assignments(course: Course, name: str) -> list[Target]:
    """Return the active assignments that the caller may see, or only the named one. Raises NotFound."""
    targets = [t for t in visible_assignments(course) if t.is_active and name in ("", t.name)]
    if name and not targets:
        raise NotFound(f"The course {course.name} has no assignment {name[:100]}.")
    return targets


def visible_roster(course: Course) -> Roster:
    """Return the class list, which is empty for students."""
    return problem_client().roster(course.name) if caller_grades_course(course) else Roster()


def _select_students(course: Course, section: str) -> tuple[UserName, ...]:
    if not section:
        return course.students
    if not caller_grades_course(course):
        raise Forbidden("Only teachers and assistants can choose a section. Remove 'section'.")
    roster = visible_roster(course)
    students = tuple(u for u in course.students if roster.profile_of(u).section == section)
    if not students:
        raise NotFound(f"The course {course.name} has no students in the section {section[:100]}.")
    return students


def build_scoreboard(course: Course, problem: str = "", section: str = "") -> Scoreboard:
    """Return all scores for staff, and the caller's own otherwise.

    Raises NotFound if the course lacks the assignment ``problem``, or the ``section``.
    """
    user = None if caller_grades_course(course) else current_caller().user
    problems = list_scored_assignments(course, problem)
    students = _select_students(course, section)
    query = ScoresQuery(
        problems=tuple(target.key for target in problems), user=user, for_student=user is not None
    )
    scores = problem_client().scores(query).items if problems else ()
    rows = standings(students if user is None else [user], problems, scores)
    return Scoreboard(problems=problems, rows=rows)


def fetch_contest_board(course: Course, section: str = "") -> ContestBoard:
    """Return a contest's scoreboard as the caller may see it.

    ``section`` selects the rows of one section's students, who keep their overall ranks.
    """
    students = {*_select_students(course, section)}
    if not caller_grades_course(course):
        return problem_client().contest_board(course.name, current_caller().user)
    board = problem_client().jury_board(course.name)
    return msgspec.structs.replace(board, rows=tuple(r for r in board.rows if r.user in students))


def fetch_ranking(course: Course, section: str) -> ContestBoard:
    """Return a contest's scoreboard for export, in which ``user`` is the name that the caller may see."""
    board = fetch_contest_board(course, section)
    caller = current_caller().user
    rows = (
        row if row.user == caller else msgspec.structs.replace(row, user=UserName(row.name))
        for row in board.rows
    )
    return msgspec.structs.replace(board, rows=tuple(rows))


def fetch_verdicts(board: Scoreboard) -> Verdicts:
    """Return the per-case verdicts of the submissions in a scoreboard."""
    tasks = [score.task for row in board.rows for score in row.scores if score and score.task]
    by_task: dict[TaskId, tuple[Verdict | None, ...]] = {}
    for start in range(0, len(tasks), VERDICTS_PAGE_SIZE):
        by_task.update(problem_client().verdicts(tasks[start : start + VERDICTS_PAGE_SIZE]).items)
    return Verdicts(items=by_task)


def build_csv(course: Course, problem: str, section: str) -> str:
    roster = visible_roster(course)
    is_staff = caller_grades_course(course)
    if course.contest and not problem:
        ranking = fetch_ranking(course, section)
        return run_in_thread(partial(exports.contest_csv, ranking, roster))
    board = build_scoreboard(course, problem, section)
    if problem:
        return run_in_thread(partial(exports.verdicts_csv, board, roster, fetch_verdicts(board)))
    adjustments = {t.name: visible_adjustments(t, is_staff=is_staff) for t in board.problems}
    return run_in_thread(partial(exports.scores_csv, board, roster, adjustments))


def iter_course_submissions(
    course: Course, problems: list[Target]
) -> Iterator[tuple[str, Submission, bool]]:
    """Yield the students' submissions, each with whether it counts."""
    if course.contest:
        cells = (cell for row in fetch_contest_board(course).rows for cell in row.cells)
        counted = {cell.task for cell in cells if cell and cell.score is not None}
    else:
        counted = {s.task for row in build_scoreboard(course).rows for s in row.scores if s}
    for problem in problems:
        for submission in problem_client().submissions(problem.key).items:
            yield problem.name, submission, submission.judging.task in counted
