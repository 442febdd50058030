"""Converts stores from the time when deadlines, attempts and adjustments belonged to problems.

Each problem of a course becomes an assignment with the problem's rules and adjustments, so all scores stay
the same. A problem that had rules for users outside its courses gets a course for them. Every step can be
repeated, and a problem loses its rules last, so a crash or a second judicator does no harm.
"""

from __future__ import annotations

import hashlib
from functools import partial

import msgspec

from accord.apps.problems.assignments.model import RULE_NAMES, Assignment
from accord.apps.problems.assignments.target import assignment_key
from accord.apps.problems.catalog.handler import ENTRY_PREFIX
from accord.apps.problems.catalog.model import Audience, ProblemEntry
from accord.apps.problems.courses.handler import ADJUSTMENTS_PREFIX, COURSE_PREFIX
from accord.apps.problems.courses.model import MAX_MEMBERS, Course
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.user import AUDIT_USER, LOCAL_USER
from accord.judicator.state.versioned import scan_all, update_value
from accord.ports.store import ScoresQuery, Store

OLD_ADJUSTMENTS_PREFIX = "problem-adjustments/"

replace = msgspec.structs.replace


class _OldEntry(msgspec.Struct, frozen=True, kw_only=True):
    opens: float | None = None
    closes: float | None = None
    late_days: float = 0.0
    late_penalty: float = 0.0
    max_attempts: int | None = None
    scoring_submission: str = "best"


class _OldCourse(msgspec.Struct, frozen=True, kw_only=True):
    problems: tuple[ProblemName, ...] = ()


_read_old_entry, _read_old_course = Decoder(_OldEntry), Decoder(_OldCourse)
_read_entry, _read_course = Decoder(ProblemEntry), Decoder(Course)


def migrate(store: Store) -> None:
    """Convert what is left to convert. Writes nothing to a store that is up to date."""
    for record in scan_all(store, COURSE_PREFIX):
        if _read_old_course(record.value).problems:
            update_value(store, record.name, partial(_convert_course, store), subject="course")
    adjusted = {record.name for record in scan_all(store, OLD_ADJUSTMENTS_PREFIX)}
    for record in scan_all(store, ENTRY_PREFIX):
        entry = _read_entry(record.value)
        adjustments_key = OLD_ADJUSTMENTS_PREFIX + entry.name
        has_rules = _read_old_entry(record.value) != _OldEntry() or adjustments_key in adjusted
        if has_rules or entry.audience.courses:
            _convert_problem(store, entry, record.value, has_rules=has_rules)
            update_value(store, adjustments_key, lambda _: (None, None), subject="problem")


def _convert_course(store: Store, stored: bytes | None) -> tuple[bytes | None, None]:
    if stored is None:
        return None, None
    course = _read_course(stored)
    for problem in _read_old_course(stored).problems:
        course = _assign(store, course, problem, store.get_value(ENTRY_PREFIX + problem))
    return encode(course), None


def _assign(store: Store, course: Course, problem: ProblemName, entry: bytes | None) -> Course:
    """Return the course with an assignment of the problem, and copy the adjustments to that."""
    if course.find(problem):
        return course
    rules = _read_old_entry(entry) if entry else _OldEntry()
    assignment = Assignment(
        name=problem,
        problem=problem,
        count_compile_errors=True,
        migrated=True,
        **{name: getattr(rules, name) for name in RULE_NAMES},
    )
    if adjustments := store.get_value(OLD_ADJUSTMENTS_PREFIX + problem):
        store.put_if_absent(ADJUSTMENTS_PREFIX + assignment_key(course, assignment), adjustments)
    return replace(course, assignments=(*course.assignments, assignment))


def _convert_problem(store: Store, entry: ProblemEntry, stored: bytes, *, has_rules: bool) -> None:
    courses = [_read_course(record.value) for record in scan_all(store, COURSE_PREFIX)]
    courses = [course for course in courses if course.is_taught_by(entry.owner)]
    assigning = [course for course in courses if course.find(entry.name)]
    users = [user for c in courses if c.name in entry.audience.courses for user in c.students]
    if has_rules:
        users += entry.audience.users
    if has_rules and entry.audience.everyone:  # those who have a score come first
        users += sorted(a.user for a in store.attempts(ScoresQuery(problems=(entry.name,))))
        users += sorted({user.name for user in store.users()} - {LOCAL_USER, AUDIT_USER})
    served = {entry.owner, *(u for c in assigning for u in (*c.students, *c.teachers, c.owner))}
    students = tuple(user for user in dict.fromkeys(users) if user not in served)[:MAX_MEMBERS]
    if students or (has_rules and not assigning):
        _assign_to_users(store, entry, stored, tuple(sorted(students)))
    # Sharing it would now bypass its rules.
    audience = Audience() if has_rules else replace(entry.audience, courses=())
    store.compare_and_swap(
        ENTRY_PREFIX + entry.name, encode(replace(entry, audience=audience)), stored
    )


def _assign_to_users(
    store: Store, entry: ProblemEntry, old_entry: bytes, students: tuple[UserName, ...]
) -> None:
    """Assign a problem in its owner's course for exactly these students, which is created if needed."""
    name = f"shared-{hashlib.sha256(encode((entry.owner, students))).hexdigest()[:10]}"
    new = Course(
        name=name,
        owner=entry.owner,
        created=0.0,  # keys depend on it, so all judicators must agree
        title=f"Problems shared by {entry.owner}",
        students=students,
    )

    def add(stored: bytes | None) -> tuple[bytes, None]:
        course = _read_course(stored) if stored else new
        return encode(_assign(store, course, entry.name, old_entry)), None

    update_value(store, COURSE_PREFIX + name, add, subject="course")
