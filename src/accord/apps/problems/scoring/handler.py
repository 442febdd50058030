"""The judicator's RPC handler for scores, contest scoreboards, extensions and manual points.

Scores are never stored. They are computed from the index of submissions, and cached per problem for as long
as its submissions, entry and adjustments stay the same.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from functools import partial
from operator import attrgetter
from typing import Any, TypeVar

import msgspec
from cachetools import LRUCache

from accord.apps.problems.catalog.handler import (
    ADJUSTMENTS_PREFIX,
    decode_adjustments,
    find_adjustments,
    find_entry,
    problem_not_found,
)
from accord.apps.problems.catalog.model import ProblemEntry, courses_with, summarize_entry
from accord.apps.problems.courses.handler import CourseHandler
from accord.apps.problems.courses.model import Contest, Courses
from accord.apps.problems.interface import ScoreCalls
from accord.apps.problems.scoring.contest import (
    ContestBoard,
    ContestCell,
    compute_cells,
    rank_participants,
)
from accord.apps.problems.scoring.deadlines import (
    Adjustment,
    AdjustmentChange,
    Adjustments,
    changed_fields,
    compute_deadline,
    schedule_of,
)
from accord.apps.problems.scoring.model import (
    Score,
    ScoreList,
    SubmissionList,
    compute_scores,
    group_submissions,
    list_submissions,
)
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName, validate_name
from accord.core.model.serialization import check_constraints, encode
from accord.core.model.units import format_size
from accord.judicator.context import JudicatorContext
from accord.judicator.state.versioned import update_value
from accord.ports.store import ScoresQuery

MAX_ADJUSTMENTS_BYTES = 3 << 20
"""The adjustments of a problem must fit in one RPC response."""
_MAX_CACHE_ENTRIES = 1000

T = TypeVar("T")
replace = msgspec.structs.replace


class ScoreHandler(ScoreCalls):
    """Implements ``ScoreCalls``."""

    def __init__(self, context: JudicatorContext, courses: CourseHandler) -> None:
        self._courses = courses
        self._store = context.store
        self._storage = context.storage
        self._lock = threading.Lock()
        self._cache: LRUCache[Hashable, tuple[object, Any]] = LRUCache(_MAX_CACHE_ENTRIES)
        """Results for one problem, each with the inputs that it was computed from."""

    def _cached(
        self, key: Hashable, entry: ProblemEntry, mark: object, compute: Callable[[Adjustments], T]
    ) -> T:
        """Call ``compute`` unless the problem's entry, adjustments and attempt ``mark`` are unchanged."""
        adjustments = find_adjustments(self._store, entry.name)
        with self._lock:
            inputs, cached = (mark, entry, adjustments), self._cache.get(key)
        if cached is None or cached[0] != inputs:
            cached = inputs, compute(adjustments)
            with self._lock:
                self._cache[key] = cached
        result: T = cached[1]
        return result

    def scores(self, query: ScoresQuery) -> ScoreList:
        marks = self._store.attempt_fingerprints(query.problems)
        scores = []
        for name in query.problems:
            if entry := find_entry(self._store, name):
                single = replace(query, problems=(name,))
                compute = partial(self._compute_scores, single, entry)
                scores += self._cached(single, entry, marks.get(name), compute)
        return ScoreList(items=tuple(sorted(scores, key=attrgetter("user"))))

    def _compute_scores(
        self, query: ScoresQuery, entry: ProblemEntry, adjustments: Adjustments
    ) -> list[Score]:
        selected = adjustments if query.user is None else _select(adjustments, query.user)
        return compute_scores(self._store.attempts(query), entry, selected, versions=query.versions)

    def submissions(self, name: str) -> SubmissionList:
        entry = self._get_entry(name)
        attempts = self._store.attempts(ScoresQuery(problems=(entry.name,)))
        by_user = group_submissions(attempts, entry.version)
        return list_submissions(by_user, entry, find_adjustments(self._store, name))

    def contest_board(self, name: str, user: str) -> ContestBoard:
        return self._build_board(name, self._courses.list_courses(user), jury=False)

    def jury_board(self, name: str) -> ContestBoard:
        return self._build_board(name, self._courses.list_all_courses(), jury=True)

    def _build_board(self, name: str, courses: Courses, *, jury: bool) -> ContestBoard:
        course = next((course for course in courses.items if course.name == name), None)
        if course is None or (contest := course.contest) is None:
            raise NotFound(f"There is no contest {name[:100]}, or you are not in it.")
        now = self._store.now()
        entries = [
            entry
            for problem in course.problems
            if (entry := find_entry(self._store, problem))
            and entry.version
            and course.is_taught_by(entry.owner)
            and (jury or max(contest.starts, entry.opens or 0) <= now)
        ]
        marks = self._store.attempt_fingerprints([entry.name for entry in entries])
        columns = [
            self._cached(
                (entry.name, contest, jury),
                entry,
                marks.get(entry.name),
                partial(self._compute_cells, contest, entry, jury=jury),
            )
            for entry in entries
        ]
        return ContestBoard(
            contest=contest,
            frozen=not jury and contest.freezes <= now,
            problems=tuple(map(summarize_entry, entries)),
            rows=rank_participants(contest, course.students, columns),
        )

    def _compute_cells(
        self, contest: Contest, entry: ProblemEntry, adjustments: Adjustments, *, jury: bool
    ) -> dict[UserName, ContestCell]:
        attempts = self._store.attempts(ScoresQuery(problems=(entry.name,)))
        return compute_cells(contest, entry, attempts, adjustments, jury=jury)

    # -- adjustments -------------------------------------------------------------------------

    def adjustments(self, name: str, user: str) -> Adjustments:
        return _select(find_adjustments(self._store, name), user)

    def all_adjustments(self, name: str) -> Adjustments:
        return find_adjustments(self._store, name)

    def adjust(self, name: str, user: str, change: AdjustmentChange) -> Adjustment:
        entry, student = self._get_entry(name), UserName(validate_name(user, "user"))
        check_constraints(change.values)
        self._check_adjustment(entry, student, change.values)
        self._storage.charge(entry.owner, len(encode(change.values)))

        def apply(stored: bytes | None) -> tuple[bytes, Adjustment]:
            items = dict(decode_adjustments(stored).items)
            adjustment = replace(items.pop(student, Adjustment()), **changed_fields(change))
            if adjustment != Adjustment():
                items[student] = adjustment
            document = encode(Adjustments(items=items))
            if len(document) > MAX_ADJUSTMENTS_BYTES:
                raise Invalid(
                    f"The comments on one problem can have {format_size(MAX_ADJUSTMENTS_BYTES)} in total. "
                    "Shorten some.",
                    field="comment",
                )
            return document, adjustment

        return update_value(self._store, ADJUSTMENTS_PREFIX + name, apply, subject="problem")

    def _check_adjustment(self, entry: ProblemEntry, user: UserName, values: Adjustment) -> None:
        """Raise Invalid for a misspelled user, or an extension that would have no effect."""
        if values == Adjustment():
            return
        courses = courses_with(entry, self._courses.list_courses(user).items)
        if not (
            courses
            or user in entry.audience.users
            or (entry.audience.everyone and any(u.name == user for u in self._store.users()))
        ):
            raise Invalid(
                f"{user} is not a student of the problem {entry.name}. "
                "Check that their course has the problem, and use the full user name from its scores.",
                field="user",
            )
        ends = [course.contest.ends for course in courses if course.contest]
        due = min([compute_deadline(schedule_of(entry), None).due, *ends])
        unchanged = find_adjustments(self._store, entry.name).extension_of(user)
        if values.extension not in (None, unchanged) and (values.extension or 0) <= due:
            raise Invalid(
                "An extension must be later than the problem's deadline. Choose a later time, or set "
                "the deadline first.",
                field="extension",
            )

    def _get_entry(self, name: str) -> ProblemEntry:
        entry = find_entry(self._store, name)
        if entry is None or not entry.version:
            raise problem_not_found(name)
        return entry


def _select(adjustments: Adjustments, user: str) -> Adjustments:
    """Return the adjustments of one user."""
    own = adjustments.items.get(UserName(user))
    return Adjustments(items={UserName(user): own} if own else {})
