"""The judicator's RPC handler for scores, contest scoreboards, extensions and manual points.

Scores are never stored. They are computed from the index of submissions, and cached per assignment for as
long as its submissions, rules, students and adjustments stay the same.
"""

from __future__ import annotations

import functools
import heapq
import math
import threading
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import partial
from operator import attrgetter
from typing import Any

import msgspec
from cachetools import LRUCache

from accord.apps.problems.assignments.handler import AssignmentHandler
from accord.apps.problems.catalog.handler import (
    find_version,
    problem_not_found,
)
from accord.apps.problems.courses.handler import (
    ADJUSTMENTS_PREFIX,
    CourseHandler,
    decode_adjustments,
    find_adjustments,
)
from accord.apps.problems.interface import ScoreCalls
from accord.apps.problems.model.assignment import changed_fields
from accord.apps.problems.model.contest import (
    ContestBoard,
    ContestCell,
    choose_public_names,
    compute_cells,
    rank_participants,
)
from accord.apps.problems.model.course import Contest, Courses
from accord.apps.problems.model.deadlines import (
    NO_ADJUSTMENT,
    Adjustment,
    AdjustmentChange,
    Adjustments,
)
from accord.apps.problems.model.problem import (
    GroupSummary,
)
from accord.apps.problems.model.scores import (
    EXCUSED,
    Combine,
    MaxPoints,
    Score,
    ScoreList,
    ScoresQuery,
    add_previous_scores,
    compute_scores,
    drop_voided,
    group_submissions,
    has_full_points,
    map_to_submissions,
)
from accord.apps.problems.model.submissions import (
    Judging,
    Submission,
    SubmissionList,
    SubmissionPage,
    SubmissionQuery,
    describe_judging,
    list_submissions,
    reveal_score,
    reveal_status,
)
from accord.apps.problems.model.subtasks import GroupPoints, combine_subtasks
from accord.apps.problems.model.target import Target
from accord.apps.problems.scoring.doubts import DoubtFinder
from accord.core.lifecycle.status import TaskSummary, result_of, summarize_for_staff, summary_of
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.core.model.ids import TaskId, UserName, validate_name
from accord.core.model.serialization import check_constraints, encode
from accord.core.model.units import format_size
from accord.judicator.context import JudicatorContext
from accord.judicator.records.versioned import update_value
from accord.ports.store import TaskScore

MAX_ADJUSTMENTS_BYTES = 3 << 20
"""The size limit of an assignment's adjustments.

They must fit in one RPC response.
"""
_TASKS_PER_READ = 100
_MAX_CACHE_ENTRIES = 1000
_MAX_CACHED_RESULTS = 100_000

replace = msgspec.structs.replace


class ScoreHandler(ScoreCalls):
    """Handles the remote calls for scores, scoreboards and adjustments."""

    def __init__(
        self, context: JudicatorContext, courses: CourseHandler, assignments: AssignmentHandler
    ) -> None:
        self._assignments = assignments
        self._courses = courses
        self._store = context.store
        self._storage = context.storage
        self._doubts = DoubtFinder(context.store)
        self._lock = threading.Lock()
        self._cache: LRUCache[Hashable, tuple[object, Any]] = LRUCache(_MAX_CACHE_ENTRIES)
        """Results for one target, each with the inputs that it was computed from."""
        self._group_points: LRUCache[TaskId, GroupPoints] = LRUCache(_MAX_CACHED_RESULTS)
        """The points per test group of judged submissions, which never change."""
        self._score_visibilities: LRUCache[TaskId, str] = LRUCache(_MAX_CACHED_RESULTS)
        """When students may see the score of each graded submission, which never changes."""
        self._max_points: LRUCache[tuple[str, int], float] = LRUCache(_MAX_CACHED_RESULTS)
        """The points of all tests, by problem and version, which never change."""

    def get_target(self, key: str) -> Target:
        """Return an active assignment or a problem. Raises NotFound."""
        if (target := self._assignments.find_by_key(key)) is None:
            raise problem_not_found(key)
        return target

    def _students_of(self, target: Target) -> tuple[UserName, ...]:
        return self._courses.get_course(target.course).students if target.course else ()

    def read_attempts(self, target: Target, user: UserName | None) -> list[TaskScore]:
        """Return the tasks of one user, or else those of the course's students or of a problem's users."""
        attempts = self._store.task_scores([target.key], user=user)
        if user is not None or not target.course:
            return attempts
        students = {*self._students_of(target)}
        return [attempt for attempt in attempts if attempt.user in students]

    def _cached[T](self, key: Hashable, target: Target, compute: Callable[[Adjustments], T]) -> T:
        """Return the result of ``compute``, cached until the target or its tasks, students or
        adjustments change.
        """
        adjustments = find_adjustments(self._store, target.key)
        marks = self._store.task_score_fingerprints((target.key,))
        inputs = (marks, target, adjustments, self._students_of(target))
        with self._lock:
            cached = self._cache.get(key)
        if cached is None or cached[0] != inputs:
            cached = inputs, compute(adjustments)
            with self._lock:
                self._cache[key] = cached
        result: T = cached[1]
        return result

    def scores(self, query: ScoresQuery) -> ScoreList:
        scores = []
        for key in query.problems:
            if target := self._assignments.find_by_key(key):
                single = replace(query, problems=(key,))
                computed = self._cached(
                    single, target, partial(self._compute_scores, single, target)
                )
                hidden = (
                    self._list_users_with_hidden_scores(target, query.user)
                    if query.for_student
                    else ()
                )
                scores += [
                    _hide(score, target)
                    if score.user in hidden and score.state != EXCUSED
                    else score
                    for score in computed
                ]
        return ScoreList(items=tuple(sorted(scores, key=attrgetter("user"))))

    def _list_users_with_hidden_scores(
        self, target: Target, user: UserName | None
    ) -> frozenset[UserName]:
        """Return the users who have a submission whose score an autograder still hides from them."""
        if not target.entry.is_autograder:
            return frozenset()

        def list_visibilities(adjustments: Adjustments) -> dict[UserName, set[str]]:
            attempts = drop_voided(self.read_attempts(target, user), adjustments)
            by_user = group_submissions(attempts, target.entry)
            return {
                name: {
                    self._read_score_visibility(s.task) for s in submissions if s.points is not None
                }
                for name, submissions in by_user.items()
            }

        visibilities = self._cached(("visibilities", target.key, user), target, list_visibilities)
        adjustments = find_adjustments(self._store, target.key)
        now = self._store.now()
        return frozenset(
            name
            for name, used in visibilities.items()
            if not used <= target.list_released(adjustments.of(name), now)
        )

    def _read_score_visibility(self, task_id: TaskId) -> str:
        with self._lock:
            visibility = self._score_visibilities.get(task_id)
        if visibility is None:
            task = self._store.get([task_id]).get(task_id)
            result = result_of(task) if task else None
            visibility = result.score_visibility if result else "after_published"
            with self._lock:
                self._score_visibilities[task_id] = visibility
        return visibility

    def _compute_scores(
        self, query: ScoresQuery, target: Target, adjustments: Adjustments
    ) -> list[Score]:
        users = self._students_of(target) if query.user is None else [query.user]
        attempts = self.read_attempts(target, query.user)
        compute = partial(
            compute_scores,
            target=target,
            max_points=self._read_max_points(target, attempts),
            adjustments=_select(adjustments, users),
            combine=self._make_combiner(target),
        )
        scores = compute(attempts, versions=query.versions)
        if query.for_student:  # an autograder may have hidden the previous score
            return scores
        scores = self._add_doubts(scores, drop_voided(attempts, adjustments), target)
        return add_previous_scores(scores, attempts, target.entry.version, compute)

    def _add_doubts(
        self, scores: Sequence[Score], attempts: Sequence[TaskScore], target: Target
    ) -> list[Score]:
        by_user = group_submissions(attempts, target.entry)
        counted = []
        rivals: list[TaskScore] = []
        for score in scores:
            submissions = () if score.state else by_user.get(score.user, ())
            own = [submission for submission in submissions if submission.task == score.task]
            counted += own
            points = (score.score or 0.0) - (score.manual_points or 0.0)
            if not has_full_points(points, score.max_score - target.rules.max_manual_points):
                rivals += own if target.rules.scoring_submission == "last" else submissions

        doubts = self._doubts.find(target, counted, rivals)
        return [
            replace(score, state=doubt[0], doubted_task=doubt[1])
            if (doubt := doubts.get(score.user))
            else score
            for score in scores
        ]

    def _read_max_points(self, target: Target, attempts: Iterable[TaskScore]) -> MaxPoints:
        tasks = {attempt.version: attempt.task for attempt in attempts}
        return {
            version: self._read_version_points(target, version, task)
            for version, task in tasks.items()
        }

    def _read_version_points(self, target: Target, version: int, task_id: TaskId) -> float:
        """Return the points of all tests of a version, from one of its tasks.

        The version's own document is gone if the problem was deleted and then pushed again. Raises
        Unavailable if the task has just been deleted.
        """
        key = (target.entry.name, version)
        with self._lock:
            points = self._max_points.get(key)
        if points is None:
            task = self._store.get([task_id]).get(task_id)
            if task is None or task.spec.case_pack is None:
                raise Unavailable("A submission was deleted while its score was read. Try again.")
            points = task.spec.case_pack.points
            with self._lock:
                self._max_points[key] = points
        return points

    def _make_combiner(self, target: Target) -> Combine | None:
        """Return the function that combines the best result of each subtask, or None if the target
        is not scored that way.
        """
        if not target.combines_subtasks:
            return None

        @functools.cache
        def read_groups(number: int) -> Sequence[GroupSummary]:
            version = find_version(self._store, target.entry.name, number)
            return version.groups if version else ()

        def combine(submissions: Sequence[tuple[TaskScore, float]]) -> float:
            first, _ = submissions[0]
            if len(submissions) == 1 or len(groups := read_groups(first.version)) <= 1:
                return -math.inf
            results = [(self._read_group_points(a.task), fraction) for a, fraction in submissions]
            return combine_subtasks(groups, results)

        return combine

    def _read_group_points(self, task_id: TaskId) -> GroupPoints:
        with self._lock:
            points = self._group_points.get(task_id)
        if points is None:
            task = self._store.get([task_id]).get(task_id)
            points = result.group_points if task and (result := result_of(task)) else {}
            with self._lock:
                self._group_points[task_id] = points
        return points

    def submissions(self, key: str) -> SubmissionList:
        return self._list_submissions(key, None)

    def list_user_submissions(self, key: str, user: str) -> SubmissionList:
        return self._list_submissions(key, UserName(user))

    def _list_submissions(self, key: str, user: UserName | None) -> SubmissionList:
        target = self.get_target(key)
        attempts = self.read_attempts(target, user)
        adjustments = find_adjustments(self._store, key)
        items = self._describe_submissions(attempts, target, adjustments, for_student=False)
        return SubmissionList(items=tuple(items))

    def search_submissions(self, query: SubmissionQuery) -> SubmissionPage:
        targets = filter(None, map(self._assignments.find_by_key, query.problems))
        found = [s for target in targets for s in self._select_submissions(query, target)]
        if query.task:
            found = [submission for submission in found if submission.has_task(query.task)]
        older = (s for s in found if query.cursor is None or s.id < query.cursor)
        page = heapq.nlargest(query.limit + 1, older, key=attrgetter("id"))
        items = self._add_summaries(page[: query.limit], for_student=query.for_student)
        has_next = len(page) > query.limit
        return SubmissionPage(
            items=tuple(items), total=len(found), next=page[-2].id if has_next else None
        )

    def _select_submissions(self, query: SubmissionQuery, target: Target) -> list[Submission]:
        def compute(adjustments: Adjustments) -> list[Submission]:
            attempts = self._store.task_scores([target.key], user=query.user)
            return self._describe_submissions(
                attempts, target, adjustments, for_student=query.for_student
            )

        if query.user is None and not query.for_student:
            return self._cached(("submissions", target.key), target, compute)
        return compute(find_adjustments(self._store, target.key))

    def _describe_submissions(
        self,
        attempts: Sequence[TaskScore],
        target: Target,
        adjustments: Adjustments,
        *,
        for_student: bool,
    ) -> list[Submission]:
        now = self._store.now()
        max_points = self._read_max_points(target, attempts)

        def describe(attempt: TaskScore) -> Judging:
            shows_score = True
            if for_student and target.entry.is_autograder and attempt.points is not None:
                released = target.list_released(adjustments.of(attempt.user), now)
                visibility = self._read_score_visibility(attempt.task)
                shows_score = visibility in (released if target.is_published(now) else {"visible"})
            return describe_judging(
                attempt,
                max_points[attempt.version],
                shows_score=shows_score,
                is_autograder=target.entry.is_autograder,
            )

        return list_submissions(attempts, target, adjustments, describe)

    def _add_summaries(
        self, page: Sequence[Submission], *, for_student: bool
    ) -> Iterator[tuple[Submission, TaskSummary]]:
        for start in range(0, len(page), _TASKS_PER_READ):
            part = page[start : start + _TASKS_PER_READ]
            tasks = self._store.get([submission.judging.task for submission in part])
            for submission in part:
                if task := tasks.get(submission.judging.task):
                    shows_score = submission.judging.points is not None
                    shown = reveal_score(task) if shows_score else task
                    if for_student:
                        yield submission, summary_of(shown)
                    else:
                        yield reveal_status(submission, task), summarize_for_staff(shown)

    def contest_board(self, name: str, user: str) -> ContestBoard:
        return self._build_board(name, self._courses.list_courses(user), jury=False)

    def jury_board(self, name: str) -> ContestBoard:
        return self._build_board(name, self._courses.list_all_courses(), jury=True)

    def _build_board(self, name: str, courses: Courses, *, jury: bool) -> ContestBoard:
        course = next((course for course in courses.items if course.name == name), None)
        if course is None or (contest := course.contest) is None:
            raise NotFound(f"There is no contest {name[:100]}, or you are not in it.")
        now = self._store.now()
        assigned = (self._assignments.build_target(course, a) for a in course.assignments)
        targets = [t for t in assigned if (t.is_active if jury else t.is_published(now))]
        columns = []
        for target in targets:
            compute = partial(self._compute_cells, contest, target, jury=jury)
            cells = self._cached((target.key, jury), target, compute)
            hidden = () if jury else self._list_users_with_hidden_scores(target, None)
            columns.append({user: cell for user, cell in cells.items() if user not in hidden})

        names = {} if jury else choose_public_names(course, self._courses.roster(name))
        rows = rank_participants(contest, course.students, columns)
        return ContestBoard(
            contest=contest,
            frozen=not jury and contest.freezes <= now,
            problems=tuple(targets),
            rows=tuple(replace(row, name=names.get(row.user, row.user)) for row in rows),
        )

    def _compute_cells(
        self, contest: Contest, target: Target, adjustments: Adjustments, *, jury: bool
    ) -> dict[UserName, ContestCell]:
        attempts = self.read_attempts(target, None)
        combine = self._make_combiner(target)
        max_points = self._read_max_points(target, attempts)
        cells = compute_cells(
            contest, target, attempts, max_points, adjustments, jury=jury, combine=combine
        )
        if not jury:
            return cells

        by_user = group_submissions(drop_voided(attempts, adjustments), target.entry)
        counted = []
        rivals: list[TaskScore] = []
        for user, cell in cells.items():
            submissions = by_user.get(user, ())
            counted += [submission for submission in submissions if submission.task == cell.task]
            if not has_full_points(cell.score, cell.max_score):
                rivals += submissions
            elif contest.ranking == "icpc":  # the rejections have cost penalty time
                rivals += [s for s in submissions if s.add_time <= (cell.submitted or 0)]

        for user, (doubt, task) in self._doubts.find(target, counted, rivals).items():
            cells[user] = replace(cells[user], state=doubt, doubted_task=task)
        return cells

    # -- adjustments -------------------------------------------------------------------------

    def all_adjustments(self, key: str) -> Adjustments:
        target = self.get_target(key)
        return _select(find_adjustments(self._store, key), self._students_of(target))

    def adjust(self, key: str, user: str, change: AdjustmentChange) -> Adjustment:
        target = self.get_target(key)
        student = UserName(validate_name(user, "user"))
        check_constraints(change.values)
        self._check_adjustment(target, student, change.values)
        if change.values.voided:
            voided = self._identify_submissions(target, student, change.values.voided)
            change = replace(change, values=replace(change.values, voided=voided))
        owner = self._courses.get_course(target.course).owner
        self._storage.charge(owner, len(encode(change.values)))

        def apply(stored: bytes | None) -> tuple[bytes, Adjustment]:
            items = dict(decode_adjustments(stored).items)
            adjustment = replace(items.pop(student, Adjustment()), **changed_fields(change))
            if adjustment != Adjustment():
                items[student] = adjustment
            document = encode(Adjustments(items=items))
            if len(document) > MAX_ADJUSTMENTS_BYTES:
                raise Invalid(
                    f"The comments on one assignment can have {format_size(MAX_ADJUSTMENTS_BYTES)} in total. "
                    "Shorten some.",
                    field="comment",
                )
            return document, adjustment

        return update_value(self._store, ADJUSTMENTS_PREFIX + key, apply, subject="assignment")

    def _identify_submissions(
        self, target: Target, user: UserName, tasks: Sequence[TaskId]
    ) -> tuple[TaskId, ...]:
        """Return the submissions that these tasks have judged. Raises Invalid for any other task."""
        # One that is void already may have been purged since.
        known = {task: task for task in find_adjustments(self._store, target.key).of(user).voided}
        known |= map_to_submissions(self.read_attempts(target, user))
        for task in tasks:
            if task not in known:
                raise Invalid(
                    f"{task[:100]} is not a submission of {user} to {target.reference}. Use its full ID.",
                    field="voided",
                )
        return tuple(sorted({known[task] for task in tasks}))

    def _check_adjustment(self, target: Target, user: UserName, values: Adjustment) -> None:
        """Raise Invalid for a misspelled user, or a value that would have no effect."""
        if user not in self._students_of(target):
            raise Invalid(
                f"{user} is not a student of the course {target.course}. Use the full user name "
                "from its scores.",
                field="user",
            )
        current = find_adjustments(self._store, target.key).of(user)
        due = target.deadline(NO_ADJUSTMENT).due
        if values.extension not in (None, current.extension) and (values.extension or 0) <= due:
            raise Invalid(
                "An extension must be later than the assignment's deadline. Choose a later time, or "
                "set the deadline first.",
                field="extension",
            )
        if values.extra_attempts > current.extra_attempts and not target.rules.max_attempts:
            raise Invalid(
                "This assignment has unlimited attempts. Set its max_attempts first.",
                field="extra_attempts",
            )


def _hide(score: Score, target: Target) -> Score:
    """Return the score without its points and its task, which would reveal the best submission."""
    return Score(
        user=score.user,
        problem=score.problem,
        max_score=target.points,
        attempts=score.attempts,
        state="hidden",
    )


def _select(adjustments: Adjustments, users: Iterable[UserName]) -> Adjustments:
    """Return the adjustments of these users."""
    return Adjustments(items={u: adjustments.items[u] for u in users if u in adjustments.items})
