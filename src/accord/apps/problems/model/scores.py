"""Which submission counts, and what it is worth after the late penalty and manual points.

Rejudging creates new tasks and keeps the old ones. So a submission is a chain of tasks: it has the time
of the first, and the result of the one that fits the active version.

Points belong to the version that awarded them. So every ``Score`` has its own maximum, which pages, exports
and the LMS must use instead of the assignment's.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter

import msgspec

from accord.apps.problems.model.deadlines import (
    Adjustment,
    Adjustments,
    apply_late_penalty,
    count_days_late,
)
from accord.apps.problems.model.problem import ProblemEntry
from accord.apps.problems.model.target import Target
from accord.core.lifecycle.status import OPEN_STATUSES, UNGRADED, Status
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.ports.store import TaskScore

POINTS_DIGITS = 6
"""Points are compared after rounding to this many digits, so that the order of addition does not matter."""
_FRACTION_DIGITS = 12
EXCUSED = "excused"
VOID = "void"


class ScoresQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Selects scores by problem and user."""

    problems: tuple[ProblemName, ...]
    """The keys of the problems or assignments whose scores are selected."""
    user: UserName | None = None
    """The user whose scores are selected, or None for all users."""
    for_student: bool = False
    """If True, withhold the scores that an autograder hides from students."""
    versions: bool = False
    """If True, also return the scores for each problem version."""


class Score(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One user's effective score in one assignment or problem."""

    user: UserName
    problem: ProblemName
    """The key of the assignment or problem."""
    score: float | None = None
    """The score, including the late penalty and the manual points. None if there is no verdict and
    no manual points.
    """
    max_score: float = 0.0
    """The full score of the version that judged the counted submission, or else of the active version.

    It includes the points that the staff award by hand.
    """
    task: TaskId | None = None
    """The submission that counts. None if there are only manual points."""
    version: int | None = None
    """The problem version against which the counted submission was judged."""
    submitted: float | None = None
    """When the counted submission was made, in seconds since the epoch."""
    days_late: int = 0
    """The number of days by which the counted submission was late, rounded up."""
    manual_points: float | None = None
    state: str = ""
    """``hidden`` if an autograder hides the score. ``ungraded`` if the submission that counts ended
    without a result, whatever the manual points. ``excused`` if the student is. ``void`` if all their
    submissions are. ``cancelled`` if the submission that would count was. Otherwise a ``Doubt``, or empty.
    """
    doubted_task: TaskId | None = None
    """The submission that causes the ``Doubt``."""
    attempts: int = 1
    """The number of attempts used. Rejudging does not increase it."""
    versions: Mapping[int, float] = {}
    """The points under each problem version, without penalty or manual points, if requested."""
    outdated_submissions: int = 0
    """How many of the user's submissions are outdated."""
    void_submissions: int = 0
    """How many of the user's submissions a teacher has voided."""
    previous_score: float | None = None
    """What ``score`` would be without the rejudges by the active version."""
    previous_max_score: float | None = None
    """The maximum of ``previous_score``. None if those rejudges changed nothing, and for students."""

    @property
    def has_changed_fraction(self) -> bool:
        """Whether rejudging changed the grade as a fraction. From 2 of 2 to 4 of 4, it did not."""
        if self.previous_max_score is None:
            return False
        if self.score is None or self.previous_score is None:
            return self.score != self.previous_score
        previous = _compute_fraction(self.previous_score, self.previous_max_score)
        return previous != _compute_fraction(self.score, self.max_score)


class ScoreList(msgspec.Struct, frozen=True, kw_only=True):
    """Scores sorted by user, then in the order of the queried problems."""

    items: tuple[Score, ...] = ()


UNCOUNTED_STATUSES = frozenset({"failed", "cancelled"})
"""Submissions with these statuses were not judged, so they use an attempt only if they have points."""
_ABANDONED = "abandoned"
"""Replaces the status of a submission that uses an attempt without having a verdict."""

MaxPoints = Mapping[int, float]
"""The points of all tests, by problem version. It has the version of each task that is being scored."""

Combine = Callable[[Sequence[tuple[TaskScore, float]]], float]
"""A function that adds up the best result of each subtask over a user's submissions to one version.

Each submission comes with the fraction of its points that remains after the late penalty.
"""


def _compute_fraction(points: float, max_points: float) -> float:
    return round(points / (max_points or 1.0), _FRACTION_DIGITS)


def has_full_points(points: float | None, max_points: float) -> bool:
    """Return whether the points reach the maximum, apart from rounding errors."""
    return round((points or 0.0) - max_points, POINTS_DIGITS) >= 0


def is_outdated(submission: TaskScore, entry: ProblemEntry) -> bool:
    """Return whether the task that counts for a submission is from a version that judged differently.

    A submission that was cancelled or abandoned has no result that could be outdated.
    """
    has_no_result = submission.status in (Status.CANCELLED, _ABANDONED)
    return not entry.is_current(submission.version) and not has_no_result


def _ordered_attempts(attempts: Iterable[TaskScore]) -> list[TaskScore]:
    return sorted(
        attempt._replace(status=_ABANDONED, points=None)
        if attempt.status in UNCOUNTED_STATUSES and attempt.points is not None
        else attempt
        for attempt in attempts
    )


def _is_ungraded(attempt: TaskScore) -> bool:
    """Return whether an autograder has run the submission without giving a result."""
    return attempt.points is None and attempt.status == Status.RUN_FAILED


def _uses_attempt(submission: TaskScore, target: Target) -> bool:
    if submission.status == Status.COMPILE_FAILED:
        return target.rules.count_compile_errors
    return submission.status not in UNCOUNTED_STATUSES


def find_free_tasks(attempts: Sequence[TaskScore], target: Target) -> set[TaskId]:
    """Return the tasks of submissions that use no attempt because they first failed to compile.

    Such a submission stays free even if it compiles when it is rejudged.
    """
    if target.rules.count_compile_errors:
        return set()
    free = {a.task for a in attempts if a.status == Status.COMPILE_FAILED and not a.retry_of}
    for retry in sorted(attempt for attempt in attempts if attempt.retry_of):
        if retry.retry_of in free:
            free.add(retry.task)
    return free


def _select_eligible(
    submissions: Sequence[TaskScore],
    target: Target,
    adjustment: Adjustment,
    free: Collection[TaskId],
) -> tuple[Sequence[TaskScore], int]:
    """Return the submissions that may count, and the number of attempts used."""
    valid = [attempt for attempt in submissions if _uses_attempt(attempt, target)]
    used = [attempt.task for attempt in valid if attempt.task not in free]
    if limit := target.max_attempts(adjustment):
        excess = {*used[limit:]}
        valid = [attempt for attempt in valid if attempt.task not in excess]
    return valid or submissions, len(used)


def used_attempts(
    attempts: Sequence[TaskScore], target: Target
) -> tuple[set[TaskId], dict[TaskId, TaskId]]:
    """Return which of one user's submissions use an attempt, and a map from retries to their first task.

    A submission is identified by the id of its first task.
    """
    roots: dict[TaskId, TaskId] = {}
    counted: dict[TaskId, TaskScore] = {}
    entry = target.entry
    for attempt in _ordered_attempts(attempts):
        root = _original_task(attempt, roots)
        if root not in counted or _rank(counted[root], entry) < _rank(attempt, entry):
            counted[root] = attempt
    used = {root for root, attempt in counted.items() if _uses_attempt(attempt, target)}
    return used - find_free_tasks(attempts, target), roots


def compute_scores(
    attempts: Sequence[TaskScore],
    target: Target,
    max_points: MaxPoints,
    adjustments: Adjustments = Adjustments(),
    *,
    versions: bool = False,
    combine: Combine | None = None,
) -> list[Score]:
    """Return the score of each user who has a submission, even a void one, or manual points."""
    attempts = drop_voided(attempts, adjustments)
    by_user = group_submissions(attempts, target.entry)
    by_version = _scores_by_version(attempts, target, max_points, adjustments) if versions else {}
    free = find_free_tasks(attempts, target)
    cancelled = {attempt.task for attempt in attempts if attempt.status == Status.CANCELLED}

    scores = (
        score_submissions(
            user,
            by_user.get(user, ()),
            target,
            max_points,
            adjustments.of(user),
            combine,
            free=free,
            cancelled=cancelled,
        )
        for user in by_user.keys() | adjustments.items.keys()
    )

    return [
        msgspec.structs.replace(score, versions=by_version[score.user])
        if score.user in by_version
        else score
        for score in scores
        if score
    ]


def add_previous_scores(
    scores: Sequence[Score],
    attempts: Sequence[TaskScore],
    active_version: int,
    compute: Callable[[Sequence[TaskScore]], Sequence[Score]],
) -> list[Score]:
    """Return the scores with what they would be if the active version had rejudged nothing.

    ``compute`` is the function that has turned ``attempts`` into ``scores``.
    """
    rejudges = {a.task for a in attempts if a.retry_of and a.version == active_version}
    if not rejudges:
        return list(scores)
    # They are treated as cancelled instead of being left out, because later tasks may refer to them.
    without_rejudges = [
        a._replace(status=Status.CANCELLED, points=None) if a.task in rejudges else a
        for a in attempts
    ]
    previous_by_user = {score.user: score for score in compute(without_rejudges)}
    return [_add_previous_score(score, previous_by_user[score.user]) for score in scores]


def _add_previous_score(score: Score, previous: Score) -> Score:
    if (score.score, score.max_score) == (previous.score, previous.max_score):
        return score
    return msgspec.structs.replace(
        score, previous_score=previous.score, previous_max_score=previous.max_score
    )


def score_submissions(
    user: UserName,
    submissions: Sequence[TaskScore],
    target: Target,
    max_points: MaxPoints,
    adjustment: Adjustment,
    combine: Combine | None,
    *,
    free: Collection[TaskId],
    cancelled: Collection[TaskId] = (),
) -> Score | None:
    """Return a user's score from their submissions, oldest first. None if there is nothing to
    score.

    The best submission has the largest fraction of its own version's points, after its late penalty.
    ``combine`` adds up subtasks from several submissions, which may give a higher score. ``free`` holds
    the tasks that use no attempt, and ``cancelled`` those that were cancelled, even if they use one.
    """
    if adjustment.excused:
        _, used = _select_eligible(submissions, target, adjustment, free)
        return Score(user=user, problem=target.key, attempts=used, state=EXCUSED)

    manual = adjustment.points
    if not submissions:
        without_task = Score(
            user=user,
            problem=target.key,
            score=manual,
            max_score=target.points,
            attempts=0,
            manual_points=manual,
            void_submissions=len(adjustment.voided),
            state=VOID if adjustment.voided else "",
        )
        return without_task if manual is not None or adjustment.voided else None

    due = target.due_time(adjustment)
    zone = target.timezone

    def penalize(points: float, time: float) -> float:
        days = count_days_late(time, due, zone)
        return apply_late_penalty(points, days, target.rules.late_penalty)

    eligible, used = _select_eligible(submissions, target, adjustment, free)
    candidates = [
        attempt._replace(points=penalize(attempt.points, attempt.add_time))
        if attempt.points and attempt.add_time > due
        else attempt
        for attempt in eligible
    ]

    if combine:
        # Each version is combined on its own, because the groups of two versions need not correspond.
        find_first = target.entry.find_first_equivalent
        scored = [attempt for attempt in candidates if attempt.points]
        for version in {find_first(attempt.version) for attempt in scored}:
            parts = [attempt for attempt in scored if find_first(attempt.version) == version]
            combined = combine([(part, penalize(1, part.add_time)) for part in parts])
            candidates.append(max(parts, key=_by_points)._replace(points=combined))

    counted = _counted_submission(candidates, target, max_points)
    points = counted.points
    test_points = target.entry.points if points is None else max_points[counted.version]
    return Score(
        user=user,
        problem=target.key,
        score=points if manual is None else (points or 0.0) + manual,
        max_score=test_points + target.rules.max_manual_points,
        task=counted.task,
        version=counted.version,
        submitted=counted.add_time,
        days_late=count_days_late(counted.add_time, due, zone),
        manual_points=manual,
        attempts=used,
        outdated_submissions=sum(is_outdated(s, target.entry) for s in submissions),
        void_submissions=len(adjustment.voided),
        state=_describe_missing_result(counted, cancelled),
    )


def _describe_missing_result(counted: TaskScore, cancelled: Collection[TaskId]) -> str:
    """Return the state of a score whose submission will get no result, or else an empty string."""
    if counted.status == Status.CANCELLED or counted.task in cancelled:
        return Status.CANCELLED.value
    has_failed = counted.status in (Status.FAILED, _ABANDONED)
    return UNGRADED if has_failed or _is_ungraded(counted) else ""


def collect_judgings(
    attempts: Iterable[TaskScore], entry: ProblemEntry | None
) -> Iterator[tuple[TaskScore, list[TaskScore]]]:
    """Yield for each submission the task that counts, and all of its tasks, oldest first.

    ``entry`` is None for a deleted assignment or problem, whose newest version then counts.
    """
    roots: dict[TaskId, TaskId] = {}
    chains: defaultdict[TaskId, list[TaskScore]] = defaultdict(list)
    for attempt in _ordered_attempts(attempts):
        chains[_original_task(attempt, roots)].append(attempt)
    for chain in chains.values():
        counted = chain[0] if len(chain) == 1 else max(chain, key=lambda a: _rank(a, entry))
        yield counted, chain


def group_submissions(
    attempts: Iterable[TaskScore], entry: ProblemEntry
) -> dict[UserName, list[TaskScore]]:
    """Return each user's submissions, oldest first, each as the task that counts."""
    by_user: defaultdict[UserName, list[TaskScore]] = defaultdict(list)
    for counted, (first, *_) in collect_judgings(attempts, entry):
        submission = counted if counted is first else counted._replace(add_time=first.add_time)
        by_user[counted.user].append(submission)
    return {user: sorted(submissions, key=_by_time) for user, submissions in by_user.items()}


def _original_task(attempt: TaskScore, roots: dict[TaskId, TaskId]) -> TaskId:
    """Return the first task of the attempt's retry chain. Call in task order: ``roots`` records the
    chains.
    """
    if attempt.retry_of is None:
        return attempt.task
    root = roots[attempt.task] = roots.get(attempt.retry_of, attempt.retry_of)
    return root


def map_to_submissions(attempts: Iterable[TaskScore]) -> dict[TaskId, TaskId]:
    """Return for each task the ID of its submission, which is that of the submission's first task."""
    roots: dict[TaskId, TaskId] = {}
    return {attempt.task: _original_task(attempt, roots) for attempt in sorted(attempts)}


def drop_voided(attempts: Sequence[TaskScore], adjustments: Adjustments) -> Sequence[TaskScore]:
    """Return the tasks, except for all that have judged a voided submission."""
    voided = {task for adjustment in adjustments.items.values() for task in adjustment.voided}
    if not voided:
        return attempts
    submissions = map_to_submissions(attempts)
    return [attempt for attempt in attempts if submissions[attempt.task] not in voided]


def _rank_version(number: int, entry: ProblemEntry) -> tuple[bool, int]:
    """Return a key that is highest for the active version, then for the one that it replaced, and so on.

    All other versions follow, oldest first. A push puts its version in front and leaves the rest of this
    order alone, which is why it changes no score.
    """
    return (True, number) if entry.descends_from(number) else (False, -number)


def _rank(
    attempt: TaskScore, entry: ProblemEntry | None
) -> tuple[bool, bool, tuple[bool, int], TaskId]:
    """Return a sort key among the tasks of one submission. The task with the highest key counts."""
    # An autograder's run without points counts too, or an older score would conceal the error.
    return (
        attempt.points is not None or _is_ungraded(attempt),
        attempt.status not in UNCOUNTED_STATUSES,
        _rank_version(attempt.version, entry) if entry else (True, attempt.version),
        attempt.task,
    )


_by_points = attrgetter("points")
_by_time = attrgetter("add_time")


def _counted_submission(
    submissions: Sequence[TaskScore], target: Target, max_points: MaxPoints
) -> TaskScore:
    judged = [attempt for attempt in submissions if attempt.points is not None]
    if target.rules.scoring_submission == "last" or not judged:
        finished = [a for a in submissions if a.points is not None or _is_ungraded(a)]
        return (finished or submissions)[-1]

    def rank(attempt: TaskScore) -> tuple[float, tuple[bool, int]]:
        fraction = _compute_fraction(attempt.points or 0.0, max_points[attempt.version])
        return fraction, _rank_version(attempt.version, target.entry)

    return judged[0] if len(judged) == 1 else max(judged, key=rank)


def _scores_by_version(
    attempts: Sequence[TaskScore], target: Target, max_points: MaxPoints, adjustments: Adjustments
) -> dict[UserName, dict[int, float]]:
    attempts_by_version: defaultdict[int, list[TaskScore]] = defaultdict(list)
    for attempt in _ordered_attempts(attempts):
        if attempt.points is not None:
            attempts_by_version[attempt.version].append(attempt)
    scores: defaultdict[UserName, dict[int, float]] = defaultdict(dict)
    free = find_free_tasks(attempts, target)
    for version, judged in sorted(attempts_by_version.items()):
        for user, submissions in group_submissions(judged, target.entry).items():
            eligible, _ = _select_eligible(submissions, target, adjustments.of(user), free)
            scores[user][version] = _counted_submission(eligible, target, max_points).points or 0.0
    return scores


def select_for_rejudge(attempts: Iterable[TaskScore], version: int) -> list[TaskId]:
    """Return the oldest surviving task of each submission that ``version`` has not judged or queued, in
    order. Cancelled submissions are left out.
    """
    roots: dict[TaskId, TaskId] = {}
    first_tasks: dict[TaskId, TaskId] = {}
    covered = set()
    wanted = set()
    for attempt in sorted(attempts):
        root = _original_task(attempt, roots)
        first_tasks.setdefault(root, attempt.task)
        if attempt.status != "cancelled":
            wanted.add(root)
        needs_another_run = attempt.status in UNCOUNTED_STATUSES or _is_ungraded(attempt)
        if attempt.version == version and not needs_another_run:
            covered.add(root)
    return [task for root, task in first_tasks.items() if root in wanted and root not in covered]


def _may_get_another_result(submission: TaskScore, target: Target) -> bool:
    """Return whether an autograder might grade the same files differently next time.

    That is so if it gave no result. It is also assumed if the assignment has no attempt limit,
    because the autograder may then enforce a rate limit of its own.
    """
    if not target.entry.is_autograder or submission.status in OPEN_STATUSES:
        return False
    return _is_ungraded(submission) or not target.rules.max_attempts


def select_repeatable(submissions: Sequence[TaskScore], target: Target) -> list[TaskId]:
    """Return the tasks whose program would gain nothing from being submitted again, newest first.

    ``submissions`` are those of one user, oldest first.
    """
    tasks = []
    for submission in reversed(submissions):
        if submission.status in (*UNCOUNTED_STATUSES, _ABANDONED):
            continue
        is_current = (
            target.entry.is_current(submission.version) and submission.status != Status.CANCELLING
        )
        if is_current and not _may_get_another_result(submission, target):
            tasks.append(submission.task)
        if target.rules.scoring_submission == "last" and _uses_attempt(submission, target):
            break  # an earlier program must be submitted again in order to count
    return tasks
