"""Read scores and change deadlines and adjustments as the caller. The API and the pages share this."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from accord.apps.problems.catalog.model import ProblemEntry, ProblemQuery, ProblemVersion
from accord.apps.problems.catalog.services import (
    caller_teaches_problem,
    get_taught_problem,
    list_visible_problems,
)
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.model import Course
from accord.apps.problems.courses.roster import Roster
from accord.apps.problems.courses.services import caller_teaches_course
from accord.apps.problems.forms import parse_times
from accord.apps.problems.scoring import exports
from accord.apps.problems.scoring.contest import ContestBoard
from accord.apps.problems.scoring.deadlines import (
    Adjustment,
    AdjustmentChange,
    Adjustments,
    Schedule,
    ScheduleChange,
)
from accord.apps.problems.scoring.model import ExportedSubmission, Score
from accord.apps.problems.scoring.scoreboard import Scoreboard, Verdicts, standings
from accord.core.model.errors import NotFound
from accord.core.model.ids import ProblemName, TaskId
from accord.core.model.result import Verdict
from accord.gateway.http.auth import current_caller
from accord.gateway.http.fairness import run_in_thread
from accord.ports.store import ScoresQuery

VERDICTS_PAGE_SIZE = 100
"""The most submissions that one ``verdicts`` call accepts."""


def visible_scores(version: ProblemVersion) -> tuple[Score, ...]:
    """Return the scores in a problem: the caller's own, or all for its teachers."""
    user = None if caller_teaches_problem(version) else current_caller().user
    query = ScoresQuery(problems=(version.name,), user=user, versions=True)
    return problem_client().scores(query).items


def visible_adjustments(version: ProblemVersion) -> Adjustments:
    """Return the adjustments in a problem: the caller's own, or all for its teachers."""
    if caller_teaches_problem(version):
        return problem_client().all_adjustments(version.name)
    return problem_client().adjustments(version.name, current_caller().user)


def save_schedule(name: str, fields: Mapping[str, Any]) -> None:
    """Change fields of a problem's schedule as the caller. Raises NotFound, Forbidden or Invalid."""
    change = ScheduleChange(fields=tuple(fields), values=Schedule(**parse_times(fields)))
    problem_client().change_schedule(get_taught_problem(name).name, change)


def save_adjustment(name: str, user: str, fields: Mapping[str, Any]) -> Adjustment:
    """Change fields of a student's adjustment as the caller. Raises NotFound, Forbidden or Invalid."""
    change = AdjustmentChange(fields=tuple(fields), values=Adjustment(**parse_times(fields)))
    return problem_client().adjust(get_taught_problem(name).name, user, change)


def list_course_problems(course: Course, problem: str) -> list[ProblemEntry]:
    """Return the course's problems that the caller may see, or only ``problem``. Raises NotFound."""
    names = tuple(ProblemName(name) for name in course.problems if problem in {"", name})
    query = ProblemQuery(names=names, limit=1000)
    visible = list_visible_problems(query).items if names else ()
    problems = [entry for entry in visible if course.is_taught_by(entry.owner)]
    if problem and not problems:
        raise NotFound(f"The course {course.name} has no problem {problem[:100]}.")
    return problems


def build_scoreboard(course: Course, problem: str = "") -> Scoreboard:
    """Return all scores for teachers, and the caller's own otherwise.

    Raises NotFound if ``problem`` is not in the course.
    """
    user = None if caller_teaches_course(course) else current_caller().user
    problems = list_course_problems(course, problem)
    query = ScoresQuery(problems=tuple(entry.name for entry in problems), user=user)
    scores = problem_client().scores(query).items if problems else ()
    students = course.students if user is None else [user]
    return Scoreboard(problems=problems, rows=standings(students, problems, scores))


def fetch_contest_board(course: Course) -> ContestBoard:
    """Return a contest's scoreboard as the caller may see it."""
    if caller_teaches_course(course):
        return problem_client().jury_board(course.name)
    return problem_client().contest_board(course.name, current_caller().user)


def fetch_verdicts(board: Scoreboard) -> Verdicts:
    """Return the per-case verdicts of the submissions in a scoreboard."""
    tasks = [score.task for row in board.rows for score in row.scores if score and score.task]
    by_task: dict[TaskId, tuple[Verdict | None, ...]] = {}
    for start in range(0, len(tasks), VERDICTS_PAGE_SIZE):
        by_task.update(problem_client().verdicts(tasks[start : start + VERDICTS_PAGE_SIZE]).items)
    return Verdicts(items=by_task)


def build_csv(course: Course, problem: str) -> str:
    teaches, client = caller_teaches_course(course), problem_client()
    roster = client.roster(course.name) if teaches else Roster()
    if course.contest and not problem:
        return run_in_thread(partial(exports.contest_csv, fetch_contest_board(course), roster))
    board = build_scoreboard(course, problem)
    if problem:
        return run_in_thread(partial(exports.verdicts_csv, board, roster, fetch_verdicts(board)))
    fetch = (
        client.all_adjustments
        if teaches
        else partial(client.adjustments, user=current_caller().user)
    )
    adjustments = {entry.name: fetch(entry.name) for entry in board.problems}
    return run_in_thread(partial(exports.scores_csv, board, roster, adjustments))


def iter_course_submissions(
    course: Course, problems: list[ProblemEntry]
) -> Iterator[tuple[ProblemName, ExportedSubmission, bool]]:
    """Yield the students' submissions, each with whether it counts."""
    students = {*course.students}
    if course.contest:
        cells = (cell for row in fetch_contest_board(course).rows for cell in row.cells)
        counted = {cell.task for cell in cells if cell and cell.score is not None}
    else:
        counted = {s.task for row in build_scoreboard(course).rows for s in row.scores if s}
    for problem in problems:
        for submission in problem_client().submissions(problem.name).items:
            if submission.user in students:
                yield problem.name, submission, submission.task in counted
