"""Version 0.1 had no assignments: deadlines, adjustments and submissions belonged to problems.

Each problem of a course becomes an assignment with the problem's rules, and gets the submissions of the
course's students. So all scores stay the same. A problem that had rules for users outside its courses
gets a course for them. So do its former students, from whom that course hides it.

Version 0.2 made the same assignments, and marked them as ``migrated``, but left the submissions with the
problem. Later versions did not count those.
"""

from __future__ import annotations

import hashlib
import itertools
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from accord.core.model.errors import Corrupt
from accord.core.model.ids import ProblemName, TaskId, encode_ulid
from accord.core.model.serialization import encode
from accord.core.model.task import Task
from accord.core.model.user import AUDIT_USER, LOCAL_USER
from accord.ports.store import Store
from accord.stores.old_formats.courses import (
    ADJUSTMENTS_PREFIX,
    COURSE_PREFIX,
    ENTRY_PREFIX,
    VERSION_PREFIX,
    find_assignment,
    make_assignment_key,
)
from accord.stores.old_formats.values import (
    Document,
    delete_value,
    read_document,
    report_damage,
    rewrite_document,
    scan_documents,
)
from accord.stores.rewriting import Replacement, RewritableStore

_OLD_ADJUSTMENTS_PREFIX = "problem-adjustments/"
_DEFAULT_RULES = {
    "opens": None,
    "closes": None,
    "late_days": 0.0,
    "late_penalty": 0.0,
    "max_attempts": None,
    "scoring_submission": "best",
}
_MAX_STUDENTS = 10_000
_TASKS_PER_WRITE = 100


# -- assignments -----------------------------------------------------------------------------


def create_assignments(store: Store) -> None:
    """Convert the courses, and then the problems. A problem loses its rules last, so this can be repeated."""
    for name, course in scan_documents(store, COURSE_PREFIX):
        if "problems" in course:
            rewrite_document(store, name, partial(_assign_own_problems, store))

    for name, entry in scan_documents(store, ENTRY_PREFIX):
        if "max_attempts" in entry or entry["audience"]["courses"]:
            rewrite_document(store, name, partial(_convert_entry, store))
        delete_value(store, _OLD_ADJUSTMENTS_PREFIX + entry["name"])


def _assign_own_problems(store: Store, course: Document) -> None:
    for problem in course.pop("problems", ()):
        entry = read_document(store, ENTRY_PREFIX + problem) or {"name": problem}
        _assign(store, entry, course)


def _assign(store: Store, entry: Document, course: Document, *, is_former: bool = False) -> None:
    """Add an assignment of the problem to the course, and copy the adjustments to it."""
    problem = entry["name"]
    if find_assignment(course, problem):
        return

    assignment = {
        "name": problem,
        "problem": problem,
        "count_compile_errors": True,
        "migrated": True,
    }
    assignment |= _read_rules(entry) | ({"hidden": True, "former": True} if is_former else {})
    if adjustments := store.get_value(_OLD_ADJUSTMENTS_PREFIX + problem):
        store.put_if_absent(
            ADJUSTMENTS_PREFIX + make_assignment_key(course, assignment), adjustments
        )
    course.setdefault("assignments", []).append(assignment)


def _read_rules(entry: Document) -> Document:
    """Return the rules that differ from the defaults."""
    rules = {name: entry.get(name, default) for name, default in _DEFAULT_RULES.items()}
    return {name: value for name, value in rules.items() if value != _DEFAULT_RULES[name]}


def _convert_entry(store: Store, entry: Document) -> None:
    """Give a course to the users who have none with this problem, and remove the problem's rules."""
    has_adjustments = store.get_value(_OLD_ADJUSTMENTS_PREFIX + entry["name"]) is not None
    has_rules = has_adjustments or bool(_read_rules(entry))
    owner = entry["owner"]
    courses = [c for _, c in scan_documents(store, COURSE_PREFIX) if owner in _list_teachers(c)]
    assigning = [course for course in courses if find_assignment(course, entry["name"])]

    served = {owner, *(user for c in assigning for user in (*c["students"], *_list_teachers(c)))}
    users = dict.fromkeys(_list_audience(store, entry, courses, has_rules=has_rules))
    students = sorted([user for user in users if user not in served][:_MAX_STUDENTS])
    former = _list_former_students(store, entry, served | {*users})
    if students or (has_rules and not assigning and not former):
        _assign_to_users(store, entry, students)
    if former and (has_rules or assigning):
        _assign_to_users(store, entry, former, is_former=True)

    # Whoever a problem is shared with now submits without any rules.
    entry["audience"]["courses"] = []
    if has_rules:
        entry["audience"] |= {"everyone": False, "users": []}
    _remove_rules(entry)


def _list_teachers(course: Document) -> list[str]:
    return [course["owner"], *course["teachers"]]


def _list_audience(
    store: Store, entry: Document, courses: Sequence[Document], *, has_rules: bool
) -> Iterator[str]:
    """Yield the users who need an assignment of the problem. Those who have a score come early."""
    audience = entry["audience"]
    for course in courses:
        if course["name"] in audience["courses"]:
            yield from course["students"]
    if has_rules:
        yield from audience["users"]
    if has_rules and audience["everyone"]:
        yield from sorted(score.user for score in store.task_scores([entry["name"]]))
        yield from sorted({user.name for user in store.users()} - {LOCAL_USER, AUDIT_USER})


def _list_former_students(store: Store, entry: Document, served: set[str]) -> list[str]:
    """Return the users who have a score, but may no longer see the problem."""
    if entry["audience"]["everyone"]:
        return []
    adjustments = read_document(store, _OLD_ADJUSTMENTS_PREFIX + entry["name"]) or {"items": {}}
    users = {score.user for score in store.task_scores([entry["name"]])} | {*adjustments["items"]}
    return sorted(users - served - {*entry["audience"]["users"], LOCAL_USER})[:_MAX_STUDENTS]


def _assign_to_users(
    store: Store, entry: Document, students: list[str], *, is_former: bool = False
) -> None:
    """Assign a problem in its owner's course for exactly these students, which is created if needed."""
    owner = entry["owner"]
    kind, title = (
        ("former", "Former students of") if is_former else ("shared", "Problems shared by")
    )
    name = f"{kind}-{hashlib.sha256(encode((owner, students))).hexdigest()[:10]}"
    course = {
        "name": name,
        "owner": owner,
        "created": 0.0,  # keys depend on it, so a repetition must get the same time
        "title": f"{title} {owner}",
        "students": students,
        "teachers": [],
    }
    store.put_if_absent(COURSE_PREFIX + name, encode(course))
    rewrite_document(
        store, COURSE_PREFIX + name, partial(_assign, store, entry, is_former=is_former)
    )


def _remove_rules(document: Document) -> None:
    for name in (*_DEFAULT_RULES, "version_schedule"):
        document.pop(name, None)


# -- submissions -----------------------------------------------------------------------------


class _Target(NamedTuple):
    """An assignment in which the old submissions to its problem count."""

    key: str
    course: str
    students: frozenset[str]
    since: float
    """Earlier submissions do not count. In seconds since the epoch."""
    has_former_students: bool


def move_submissions(
    store: RewritableStore, read_task: Callable[[bytes], Task], after: str
) -> Iterator[str]:
    """Move the submissions to their assignments, for each problem after ``after``. Yield its name."""
    targets = _find_targets(store)
    for problem in sorted(name for name in targets if name > after):
        tasks_by_user = defaultdict(list)
        for score in store.task_scores([ProblemName(problem)]):
            tasks_by_user[score.user].append(score.task)

        for user, ids in tasks_by_user.items():
            own_targets = [target for target in targets[problem] if user in target.students]
            if any(target.has_former_students for target in own_targets):
                own_targets = targets[problem]  # so that they count if the student returns
            if own_targets:
                _move_tasks(store, _read_tasks(store, read_task, ids), own_targets)
        yield problem


def _find_targets(store: Store) -> dict[str, list[_Target]]:
    """Return the migrated assignments by problem, that of the oldest course first."""
    versions = (version for _, version in scan_documents(store, VERSION_PREFIX))
    old_problems = {version["name"] for version in versions if "max_attempts" in version}
    courses = [course for _, course in scan_documents(store, COURSE_PREFIX)]

    targets = defaultdict(list)
    for course in sorted(courses, key=lambda course: course["created"]):
        for assignment in course.get("assignments", ()):
            problem = assignment["problem"]
            if assignment.get("migrated"):
                since = 0.0
            elif problem in old_problems and _looks_migrated(assignment):
                # From 0.3 on, each change to a course dropped the mark. A copy of the course for a later
                # term looks the same, but must not count what a student had submitted before it.
                since = course["created"]
            else:
                continue

            entry = read_document(store, ENTRY_PREFIX + problem)
            if entry and entry["owner"] in _list_teachers(course):  # or else it is not active
                key = make_assignment_key(course, assignment)
                students = frozenset(course["students"])
                is_former = "former" in assignment
                targets[problem].append(_Target(key, course["name"], students, since, is_former))
    return targets


def _looks_migrated(assignment: Document) -> bool:
    return assignment["name"] == assignment["problem"] and "count_compile_errors" in assignment


def _read_tasks(
    store: RewritableStore, read_task: Callable[[bytes], Task], ids: Sequence[TaskId]
) -> list[Replacement[Task]]:
    """Return the tasks that can be read, oldest first."""
    tasks = []
    for page in itertools.batched(ids, _TASKS_PER_WRITE):
        for task_id, document in store.read_task_documents(page):
            try:
                tasks.append(Replacement(read_task(document), document))
            except Corrupt as error:
                report_damage(f"task {task_id}", error)
    return sorted(tasks, key=lambda stored: stored.value.id)


def _move_tasks(
    store: RewritableStore, tasks: Sequence[Replacement[Task]], targets: Sequence[_Target]
) -> None:
    """Move one student's tasks for one problem. A submission that counted in several courses is copied."""
    counting: dict[TaskId | None, Sequence[_Target]] = {}
    for task, _ in tasks:
        if task.retry_of in counting:  # a rejudge follows its submission
            counting[task.id] = counting[task.retry_of]
        elif task.spec.problem and "variant" not in task.spec.problem.record:  # before 0.3
            counting[task.id] = [target for target in targets if task.add_time >= target.since]

    for target in {target for found in counting.values() for target in found}:
        rewrite_document(
            store, COURSE_PREFIX + target.course, partial(_keep_contest_scores, target.key)
        )

    # Newest first, so that after a crash each remaining rejudge still finds its submission.
    moved = [stored for stored in reversed(tasks) if counting.get(stored.value.id)]
    for page in itertools.batched(moved, _TASKS_PER_WRITE):
        replacements = []
        for task, document in page:
            first, *others = counting[task.id]
            replacements.append(Replacement(_submit_to(task, first.key), document))
            replacements += [Replacement(_copy_task(task, other.key), None) for other in others]
        store.rewrite_tasks(replacements)


def _keep_contest_scores(key: str, course: Document) -> None:
    for assignment in course["assignments"]:
        if make_assignment_key(course, assignment) == key:
            _count_whole_submissions(course, assignment)


def _count_whole_submissions(course: Document, assignment: Document) -> None:
    if course.get("contest") and course["contest"]["ranking"] == "points":
        assignment["combines_subtasks"] = False


def _submit_to(task: Task, key: str) -> Task:
    problem = task.spec.problem and replace(task.spec.problem, assignment=key)
    return replace(task, spec=replace(task.spec, problem=problem))


def _copy_task(task: Task, key: str) -> Task:
    return replace(
        _submit_to(task, key),
        id=_derive_id(task.id, key),
        retry_of=task.retry_of and _derive_id(task.retry_of, key),
        key=None,
        batch=None,
        retried_by=None,
        has_dependents=False,
    )


def _derive_id(task_id: TaskId, key: str) -> TaskId:
    """Return an ID with the same time and the same index in a batch, so that the copies keep their order."""
    digest = hashlib.sha256(f"{task_id[:19]} {key}".encode()).digest()
    return TaskId(task_id[:10] + encode_ulid(int.from_bytes(digest[:16]))[-9:] + task_id[19:])


# -- what is left once the submissions have moved --------------------------------------------


def finish_course(course: Document) -> None:
    course.pop("migrated_problems", None)
    for assignment in course.get("assignments", ()):
        assignment.pop("former", None)
        if assignment.pop("migrated", False):
            _count_whole_submissions(course, assignment)


def convert_version(store: Store, version: Document) -> None:
    """Remove the rules from a problem's version."""
    if "max_attempts" not in version:
        return
    _remove_rules(version)
    # A rollback restores the version's audience, who would then submit without the rules.
    if entry := read_document(store, ENTRY_PREFIX + version["name"]):
        version["audience"] = entry["audience"]
