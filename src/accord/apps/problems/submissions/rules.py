"""The rules for submissions: visibility, deadlines, contest times and attempts.

Only this module enforces them. The judicator consults it whenever a submission is added, cancelled,
retried or purged, through whichever API. A problem's owner, a course's teachers and assistants, and
administrators are exempt.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

import msgspec

from accord.apps.problems.assignments.handler import AssignmentHandler
from accord.apps.problems.catalog.handler import (
    RESERVATION_PREFIX,
    find_entry,
    problem_not_found,
)
from accord.apps.problems.courses.handler import CourseHandler, find_adjustments
from accord.apps.problems.model.deadlines import Adjustment
from accord.apps.problems.model.problem import (
    ProblemEntry,
    is_shared_with,
    read_record,
)
from accord.apps.problems.model.scores import drop_voided, used_attempts
from accord.apps.problems.model.target import Target
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import Forbidden, NotFound
from accord.core.model.ids import TaskId, UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import ProblemRef
from accord.core.model.task import Task
from accord.core.model.user import LOCAL_USER, Role
from accord.judicator.records.submissions import Change, SubmissionRules
from accord.judicator.records.versioned import update_value
from accord.ports.store import Store

RESERVATION_TTL_SECONDS = 300.0
"""How long an attempt stays reserved while its submission is stored. This is far longer than a
write takes. Only a judicator that crashes leaves a reservation behind.
"""
_MAX_REPEATED_SUBMISSIONS = 100
"""How many of a user's latest submissions are searched for a repeated idempotency key."""


class _Reservations(msgspec.Struct, frozen=True):
    """The attempts of one user at one assignment that are being stored right now."""

    serial: int = 0
    """A counter that rises with each write, so that a compare-and-swap notices a reservation that
    came and went.
    """
    expiry_by_task: dict[TaskId, float] = {}


_reservations_decoder = Decoder(_Reservations)


class ProblemRules(SubmissionRules):
    """Decides whether a user may add or change a submission to a stored problem."""

    def __init__(
        self, store: Store, courses: CourseHandler, assignments: AssignmentHandler
    ) -> None:
        self._store = store
        self._courses = courses
        self._assignments = assignments

    @contextmanager
    def admit(self, tasks: Sequence[Task], actor: str) -> Iterator[None]:
        groups: defaultdict[tuple[str, UserName, bool], list[Task]] = defaultdict(list)
        for task in tasks:
            if (problem := task.spec.problem) is None:
                continue
            by_staff = bool(read_record(task.spec).submitted_by) and task.retry_of is None
            user = UserName(task.user if by_staff else actor or task.user)
            if user != problem.access.owner:
                groups[problem.submitted_to, user, by_staff].append(task)

        with ExitStack() as reservations:
            for (key, user, by_staff), group in groups.items():
                target = self._assignments.find_by_key(key)
                if target is None:
                    # The assignment or problem was deleted.
                    if "/" in key or find_entry(self._store, key):
                        raise problem_not_found(key.rpartition("/")[0] or key)
                    continue

                adjustment = find_adjustments(self._store, target.key).of(user)
                try:
                    self._check_open(target, user, adjustment, by_staff=by_staff)
                    _check_version(target.entry, group)
                    if limit := target.max_attempts(adjustment):
                        reservations.enter_context(self._reserve(target, user, group, limit))
                except (Forbidden, NotFound):
                    if not (self._is_exempt(target, user) or self._are_stored(target, user, group)):
                        raise
            yield

    def check_change(
        self, change: Change, problem: str, actor: UserName, task: Task | None
    ) -> None:
        target = self._assignments.find_by_key(problem)
        if target is None:  # there is no score to change, and ``admit`` refuses retries
            return
        if change is Change.PURGE and task and task.user != actor:
            reason = "it is not yours"
            is_allowed = self._is_exempt(target, actor, assistants=False)
        else:
            reason = self._refusal_reason(change, target, actor, task)
            is_allowed = not reason or self._is_exempt(target, actor)
        if not is_allowed:
            raise Forbidden(f"Only the teachers of {target.reference} can {change} this: {reason}.")

    def check_test_run(self, task: Task, problem: str, actor: UserName) -> None:
        target = self._assignments.find_by_key(problem)
        if target and self._is_exempt(target, actor):
            return
        if not (
            target and self._has_access(target, actor) and target.is_published(self._store.now())
        ):
            raise problem_not_found(problem.rpartition("/")[0] or problem)
        _check_version(target.entry, [task])

    def has_course(self, name: str) -> bool:
        return self._courses.find_course(name) is not None

    def check_pool_access(self, course: str, actor: UserName, *, is_retry: bool) -> None:
        found = self._courses.find_course(course)
        if found is None and not is_retry:  # a push creates its course last
            return
        is_member = found is not None and (actor in found.students or found.has_staff(actor))
        if not (is_member or self._is_admin(actor)):
            raise Forbidden(
                "This would run on executors that are reserved for a course, and only its members may "
                "use them. Ask the course's teacher to add you, or for a copy of the problem."
            )

    def uses_problem(self, course: str, problem: ProblemRef) -> bool:
        found = self._courses.find_course(course)
        return (
            found is not None
            and found.is_taught_by(problem.access.owner)
            and any(assignment.problem == problem.name for assignment in found.assignments)
        )

    def must_keep(self, task: Task) -> bool:
        """Return whether a submission must be kept, which is so while its course exists.

        This includes submissions to a removed assignment, because it may be added again.
        """
        problem = task.spec.problem
        if problem is None or not problem.assignment:
            return False
        course = self._courses.find_course(problem.course)
        return course is not None and course.created <= task.add_time

    def _refusal_reason(
        self, change: Change, target: Target, user: UserName, task: Task | None
    ) -> str:
        now = self._store.now()
        adjustment = find_adjustments(self._store, target.key).of(user)
        if adjustment.voided and (task is None or (task.retry_of or task.id) in adjustment.voided):
            return "a teacher has voided a submission"

        deadline = target.deadline(adjustment)
        if (
            not (self._has_access(target, user) and target.is_published(now))
            or now >= deadline.cutoff
        ):
            return "it is closed"

        if change is Change.RETRY and task is not None:
            return "" if status_of(task) is Status.FAILED else "submit your program again instead"

        if now >= deadline.due:
            return "the deadline has passed"
        if target.contest:
            return "every submission counts in a contest"
        if task is not None and task.retry_of:
            return "it judges an earlier submission again"
        if target.entry.is_autograder and change is Change.PURGE:
            return "the autograder may count earlier submissions"
        is_limited = target.rules.max_attempts and change is not Change.CANCEL
        return "attempts are limited" if is_limited else ""

    def _has_access(self, target: Target, user: UserName) -> bool:
        """Return whether the user is a student of the course.

        For a problem outside any course, return whether it is shared with the user.
        """
        if not target.course:
            entry = find_entry(self._store, target.key)
            return entry is not None and is_shared_with(entry, user, self._courses.may_list)
        course = self._courses.get_course(target.course)
        return user in course.students and self._courses.may_list(course.owner, user)

    def _check_open(
        self, target: Target, user: UserName, adjustment: Adjustment, *, by_staff: bool
    ) -> None:
        now = self._store.now()
        # Staff may submit for a student at any time, except in a contest, which ranks only the
        # submissions within its times.
        is_timed = not by_staff or target.contest is not None
        if not self._has_access(target, user) or (is_timed and not target.is_published(now)):
            raise problem_not_found(target.reference)
        if is_timed and now >= target.deadline(adjustment).cutoff:
            raise Forbidden("This assignment is closed. A teacher can grant an extension.")

    def _is_exempt(self, target: Target, user: UserName, *, assistants: bool = True) -> bool:
        """Return whether the user is staff or an administrator."""
        is_staff = user == target.entry.owner or any(
            course.name == target.course
            and (course.has_staff(user) if assistants else course.is_taught_by(user))
            for course in self._courses.list_courses(user).items
        )
        return is_staff or self._is_admin(user)

    def _is_admin(self, user: UserName) -> bool:
        now = self._store.now()
        return user == LOCAL_USER or any(
            token.role is Role.ADMIN and token.is_valid(now)
            for token in self._store.tokens_of([user])
        )

    def _are_stored(self, target: Target, user: UserName, tasks: Sequence[Task]) -> bool:
        """Return whether the request repeats one that was admitted, so that nothing new will be stored."""
        if not all(task.key for task in tasks):
            return False
        attempts = sorted(self._store.task_scores([target.key], user=user))
        latest = self._store.get(
            [attempt.task for attempt in attempts[-_MAX_REPEATED_SUBMISSIONS:]]
        )
        return {task.key for task in tasks} <= {task.key for task in latest.values()}

    @contextmanager
    def _reserve(
        self, target: Target, user: UserName, tasks: Sequence[Task], limit: int
    ) -> Iterator[None]:
        """Hold an attempt for each task until it is stored, so that no other request can use it."""
        key = f"{RESERVATION_PREFIX}{target.entry.name}/{target.key}/{user}"

        def reserve(stored: bytes | None) -> tuple[bytes, list[TaskId]]:
            current = _read_reservations(stored)
            now = self._store.now()
            held = {task: expiry for task, expiry in current.expiry_by_task.items() if expiry > now}

            attempts = self._store.task_scores([target.key], user=user)
            adjustments = find_adjustments(self._store, target.key)
            used, roots = used_attempts(drop_voided(attempts, adjustments), target)
            used |= held.keys()

            wanted = [roots.get(t.retry_of, t.retry_of) if t.retry_of else t.id for t in tasks]
            if not used.isdisjoint(wanted):
                raise Forbidden(
                    "This submission already uses an attempt. Submit your program again."
                )
            if len(used) + len(wanted) > limit:
                raise Forbidden(
                    f"{user} can submit {limit} program{'' if limit == 1 else 's'} to this assignment. "
                    "A teacher can grant an extra attempt."
                )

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
    # An equivalent version is not enough: it may show more of the tests, or allow other languages.
    if any(task.spec.problem and task.spec.problem.version != entry.version for task in tasks):
        raise Forbidden(f"The problem {entry.name} has changed. Submit your program again.")
