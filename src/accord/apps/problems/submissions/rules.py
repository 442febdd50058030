"""The rules for submissions: visibility, deadlines, contest times and attempts. Only this enforces them.

The judicator consults them whenever a submission is added, cancelled, retried or purged, through whichever
API. A problem's teachers and administrators are exempt.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

import msgspec

from accord.apps.problems.catalog.handler import (
    RESERVATION_PREFIX,
    find_deadline,
    find_entry,
    problem_not_found,
)
from accord.apps.problems.catalog.model import ProblemEntry, courses_with, is_visible, teaches
from accord.apps.problems.courses.handler import CourseHandler
from accord.apps.problems.scoring.model import used_attempts
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import Forbidden, NotFound
from accord.core.model.ids import TaskId, UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.task import Task
from accord.core.model.user import LOCAL_USER, Role
from accord.judicator.state.submissions import Change, SubmissionRules
from accord.judicator.state.versioned import update_value
from accord.ports.store import ScoresQuery, Store

RESERVATION_TTL_SECONDS = 300.0
"""Far longer than a write takes. Only a judicator that crashes leaves a reservation behind."""
_MAX_REPEATED_SUBMISSIONS = 100
"""How many of a user's latest submissions are searched for a repeated idempotency key."""


class _Reservations(msgspec.Struct, frozen=True):
    """The attempts of one user at one problem that are being stored right now."""

    serial: int = 0
    """Rises with each write, so that a compare-and-swap notices a reservation that came and went."""
    expiry_by_task: dict[TaskId, float] = {}


_reservations_decoder = Decoder(_Reservations)


class ProblemRules(SubmissionRules):
    """Implements ``SubmissionRules`` for the problems in the store."""

    def __init__(self, store: Store, courses: CourseHandler) -> None:
        self._store = store
        self._courses = courses

    @contextmanager
    def admit(self, tasks: Sequence[Task], actor: str) -> Iterator[None]:
        groups: defaultdict[tuple[str, UserName], list[Task]] = defaultdict(list)
        for task in tasks:
            if pack := task.spec.case_pack:
                groups[pack.problem, UserName(actor or task.user)].append(task)
        with ExitStack() as reservations:
            for (problem, user), group in groups.items():
                entry = find_entry(self._store, problem)
                if entry is None or user == entry.owner:
                    continue
                try:
                    self._check_open(entry, user)
                    _check_version(entry, group)
                    if entry.max_attempts:
                        reservations.enter_context(self._reserve(entry, user, group))
                except (Forbidden, NotFound):
                    if not (self._is_exempt(entry, user) or self._are_stored(entry, user, group)):
                        raise
            yield

    def check_change(
        self, change: Change, problem: str, actor: UserName, task: Task | None
    ) -> None:
        entry = find_entry(self._store, problem)
        if entry is None or not entry.version:
            return  # there is no score to change, and ``admit`` refuses retries
        reason = self._refusal_reason(change, entry, actor, task)
        if reason and not self._is_exempt(entry, actor):
            raise Forbidden(
                f"Only the teachers of the problem {problem} can {change} this: {reason}."
            )

    def _refusal_reason(
        self, change: Change, entry: ProblemEntry, user: UserName, task: Task | None
    ) -> str:
        now, courses = self._store.now(), self._courses.list_courses(user).items
        deadline = find_deadline(self._store, self._courses, entry, user, courses)
        is_open = (entry.opens or 0) <= now < deadline.cutoff
        if not is_open:
            return "the problem is closed"
        if change is Change.RETRY and task is not None:
            return "" if status_of(task) is Status.FAILED else "submit your program again instead"
        if now >= deadline.due:
            return "the deadline has passed"
        if any(course.contest for course in courses_with(entry, courses)):
            return "every submission counts in a contest"
        if task is not None and task.retry_of:
            return "it judges an earlier submission again"
        return "attempts are limited" if entry.max_attempts and change is not Change.CANCEL else ""

    def _check_open(self, entry: ProblemEntry, user: UserName) -> None:
        now, may_list = self._store.now(), self._courses.may_list
        needs_courses = not is_visible(entry, user, (), now, may_list)
        courses = self._courses.list_courses(user).items if needs_courses else ()
        if not is_visible(entry, user, courses, now, may_list):
            raise problem_not_found(entry.name)
        if now >= find_deadline(self._store, self._courses, entry, user, courses).cutoff:
            raise Forbidden("This problem is closed: nothing more can be submitted to it.")

    def _is_exempt(self, entry: ProblemEntry, user: UserName) -> bool:
        """Return whether the user teaches the problem or is an administrator. Slow, so asked last."""
        if user == LOCAL_USER or teaches(entry, user, self._courses.list_courses(user).items):
            return True
        now = self._store.now()
        return any(
            token.user == user and token.role is Role.ADMIN and token.is_valid(now)
            for token in self._store.tokens()
        )

    def _are_stored(self, entry: ProblemEntry, user: UserName, tasks: Sequence[Task]) -> bool:
        """Return whether the request repeats one that was admitted, so that nothing new will be stored."""
        if not all(task.key for task in tasks):
            return False
        attempts = sorted(self._store.attempts(ScoresQuery(problems=(entry.name,), user=user)))
        latest = self._store.get(
            [attempt.task for attempt in attempts[-_MAX_REPEATED_SUBMISSIONS:]]
        )
        return {task.key for task in tasks} <= {task.key for task in latest.values()}

    @contextmanager
    def _reserve(
        self, entry: ProblemEntry, user: UserName, tasks: Sequence[Task]
    ) -> Iterator[None]:
        """Hold an attempt for each task until it is stored, so that no other request can use it."""
        key = f"{RESERVATION_PREFIX}{entry.name}/{user}"

        def reserve(stored: bytes | None) -> tuple[bytes, list[TaskId]]:
            current, now = _read_reservations(stored), self._store.now()
            held = {task: expiry for task, expiry in current.expiry_by_task.items() if expiry > now}
            query = ScoresQuery(problems=(entry.name,), user=user)
            used, roots = used_attempts(self._store.attempts(query))
            used |= held.keys()
            wanted = [roots.get(t.retry_of, t.retry_of) if t.retry_of else t.id for t in tasks]
            if not used.isdisjoint(wanted):
                raise Forbidden(
                    "This submission already uses an attempt. Submit your program again."
                )
            if len(used) + len(wanted) > (entry.max_attempts or 0):
                raise Forbidden(f"You can submit {entry.max_attempts} programs to this problem.")
            held |= dict.fromkeys(wanted, now + RESERVATION_TTL_SECONDS)
            return encode(_Reservations(current.serial + 1, held)), wanted

        def release(stored: bytes | None) -> tuple[bytes, None]:
            current = _read_reservations(stored)
            held = {task: t for task, t in current.expiry_by_task.items() if task not in reserved}
            return encode(_Reservations(current.serial + 1, held)), None

        reserved = update_value(self._store, key, reserve, subject="attempt")
        try:
            yield
        finally:
            update_value(self._store, key, release, subject="attempt")


def _read_reservations(stored: bytes | None) -> _Reservations:
    return _reservations_decoder(stored) if stored else _Reservations()


def _check_version(entry: ProblemEntry, tasks: Sequence[Task]) -> None:
    if any(task.spec.case_pack and task.spec.case_pack.version != entry.version for task in tasks):
        raise Forbidden(f"The problem {entry.name} has changed. Submit your program again.")
