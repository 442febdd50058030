"""The judicator's RPC handler for assignments.

It also resolves the name that a user gives to a target.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from accord.apps.problems.catalog.handler import (
    find_entry,
    find_version,
    problem_not_found,
)
from accord.apps.problems.courses.handler import CourseHandler, find_adjustments
from accord.apps.problems.interface import AssignmentCalls
from accord.apps.problems.model.assignment import (
    Assignment,
    AssignmentChange,
    CourseCopy,
    changed_fields,
    check_assignment,
    copy_assignment,
)
from accord.apps.problems.model.course import (
    Course,
    CourseChange,
    apply_course_change,
    copy_contest,
)
from accord.apps.problems.model.deadlines import NO_ADJUSTMENT
from accord.apps.problems.model.problem import (
    ProblemEntry,
    is_shared_with,
    scoped_name,
    summarize_entry,
)
from accord.apps.problems.model.target import (
    Target,
    Targets,
    assignment_key,
    problem_target,
)
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.serialization import check_constraints
from accord.ports.store import Store

replace = msgspec.structs.replace


class AssignmentHandler(AssignmentCalls):
    """Handles the remote calls that find, change and copy assignments."""

    def __init__(self, store: Store, courses: CourseHandler) -> None:
        self._store = store
        self._courses = courses

    # -- reading -----------------------------------------------------------------------------

    def build_target(self, course: Course, assignment: Assignment) -> Target:
        """Return an assignment with its problem.

        The result is inactive if the problem was deleted, or its owner does not teach the course.
        """
        return Target(
            key=assignment_key(course, assignment),
            entry=self._find_entry(course, assignment)
            or ProblemEntry(
                name=assignment.problem, owner=course.owner, version=0, latest_version=0
            ),
            rules=assignment,
            course=course.name,
            timezone=course.timezone,
            contest=course.contest,
        )

    def _find_entry(self, course: Course, assignment: Assignment) -> ProblemEntry | None:
        entry = find_entry(self._store, assignment.problem)
        if entry is None or not entry.version or not course.is_taught_by(entry.owner):
            return None
        if assignment.branches:
            entry = replace(entry, branches=_merge_branches(entry.branches, assignment.branches))
        if assignment.version in (None, entry.version):
            return summarize_entry(entry)
        version = find_version(self._store, entry.name, assignment.version or 0)
        if version is None:
            return None
        return replace(
            summarize_entry(entry),
            title=version.title,
            version=version.number,
            points=version.case_pack.points,
            case_count=version.case_pack.case_count,
        )

    def find_by_key(self, key: str) -> Target | None:
        """Return the active assignment or the problem whose submissions are stored under ``key``, or None."""
        name, is_assignment, rest = key.partition("/")
        if not is_assignment:
            entry = find_entry(self._store, key)
            return problem_target(entry) if entry and entry.version else None
        course = self._courses.find_course(name)
        if course is None or (assignment := course.find(rest.partition("/")[0])) is None:
            return None
        target = self.build_target(course, assignment)
        return target if target.key == key and target.is_active else None

    def list_assignments(self, course: str, user: str) -> Targets:
        courses = (c for c in self._courses.list_courses(user).items if c.name == course)
        return Targets(
            items=tuple(t for c in courses for t in self._visible(c, c.assignments, UserName(user)))
        )

    def list_all_assignments(self, course: str) -> Targets:
        found = self._courses.get_course(course)
        return Targets(items=tuple(self.build_target(found, a) for a in found.assignments))

    def list_problem_assignments(self, problem: str) -> Targets:
        targets = (
            self.build_target(course, assignment)
            for course in self._courses.list_all_courses().items
            for assignment in course.assignments
            if assignment.problem == problem
        )
        return Targets(items=tuple(target for target in targets if target.is_active))

    def _visible(
        self, course: Course, assignments: tuple[Assignment, ...], user: UserName
    ) -> Iterator[Target]:
        """Yield the assignments that a member or teacher of the course may see, as they apply to
        that user.
        """
        role = course.role_of(user)
        now = self._store.now()
        for assignment in assignments:
            target = self.build_target(course, assignment)
            if role != "student":
                yield replace(target, role=role)
            elif target.is_published(now):
                yield replace(target, adjustment=find_adjustments(self._store, target.key).of(user))

    def find_targets(self, reference: str, user: str) -> Targets:
        viewer = UserName(user)
        courses = self._courses.list_courses(user).items
        course_name, is_assignment, name = reference.rpartition("/")
        entry = None if is_assignment else self._find_problem(name, viewer)
        if entry and entry.owner == viewer:
            return Targets(items=(problem_target(entry),))

        targets: list[Target] = []
        for course in courses:
            if not is_assignment:
                named = tuple(a for a in course.assignments if name in (a.name, a.problem))
            else:
                named = tuple(a for a in course.assignments if a.name == name)
            if not is_assignment or course.name == course_name:
                targets += (t for t in self._visible(course, named, viewer) if t.is_active)

        # If a shared problem is also assigned to the user, only the assignment is returned, so that
        # their submissions count in the course.
        if (
            entry
            and is_shared_with(entry, viewer, self._courses.may_list)
            and all(target.entry.name != entry.name for target in targets)
        ):
            targets.append(problem_target(entry))

        if not targets:
            raise problem_not_found(reference)
        return Targets(items=tuple(targets))

    def get_any_target(self, reference: str, user: str) -> Target:
        course_name, is_assignment, name = reference.rpartition("/")
        if not is_assignment:
            if entry := self._find_problem(name, UserName(user)):
                return problem_target(entry)
        elif assignment := (course := self._courses.get_course(course_name)).find(name):
            target = self.build_target(course, assignment)
            if target.is_active:
                return target
        raise problem_not_found(reference)

    def _find_problem(self, name: str, user: UserName) -> ProblemEntry | None:
        """Return the user's own problem of this name, or else another teacher's, or None.

        The first teacher to use a name gets ``NAME``; later ones get ``NAME@OWNER``.
        """
        entries = (find_entry(self._store, n) for n in (scoped_name(name, user), name))
        own, plain = (entry if entry and entry.version else None for entry in entries)
        return own if own and own.owner == user else plain

    # -- changing ----------------------------------------------------------------------------

    def put_assignment(self, course: str, change: AssignmentChange) -> Target:
        name = change.values.name
        problem = change.values.problem
        check_constraints(change.values)
        if (number := change.values.version) and not find_version(self._store, problem, number):
            raise Invalid(f"The problem {problem} has no version {number}.", field="version")

        def apply(current: Course) -> Course:
            old = current.find(name) or Assignment(name=name, problem=problem)
            if old.problem != problem:
                raise Invalid(
                    f"The assignment {name} has the problem {old.problem}, and keeps it. Choose another "
                    "name, or delete the assignment first.",
                    field="problem",
                )
            updated = check_assignment(replace(old, **changed_fields(change)))
            before, after = (self.build_target(current, a).entry.version for a in (old, updated))
            if 0 < before < after:  # the scores of the versions in between must not come back
                branches = _merge_branches(old.branches, [(after, before)])
                updated = replace(updated, branches=branches)
            return current.with_assignment(updated)

        stored = self._courses.update_course(course, apply)
        return self.build_target(stored, next(a for a in stored.assignments if a.name == name))

    def delete_assignment(self, course: str, name: str) -> None:

        def remove(current: Course) -> Course:
            if current.find(name) is None:
                raise NotFound(f"The course {course} has no assignment {name[:100]}.")
            kept = tuple(a for a in current.assignments if a.name != name)
            return replace(current, assignments=kept)

        self._courses.update_course(course, remove)

    def copy_course(self, course: str, user: str, copy: CourseCopy) -> Course:
        check_constraints(copy)
        source = self._courses.get_course(course)

        now = self._store.now()
        days = copy.shift_days
        zone = source.timezone
        contest = source.contest
        owner = UserName(user) if source.is_taught_by(UserName(user)) else source.owner
        change = CourseChange(
            title=copy.title,
            timezone=zone,
            teachers=(source.owner, *source.teachers),
            assignments=tuple(copy_assignment(a, days, zone) for a in source.assignments),
            contest=contest and copy_contest(contest, days, zone),
        )

        created = self._courses.create_course(
            apply_course_change(Course(name=copy.name, owner=owner, created=now), change)
        )
        self._courses.update_course(course, self._pin_closed_assignments)
        return created

    def _pin_closed_assignments(self, course: Course) -> Course:
        """Pin a course's closed assignments to their current problem versions, so that the new
        term's changes to a problem leave the old grades alone.
        """
        for assignment in course.assignments:
            target = self.build_target(course, assignment)
            if target.is_active and target.deadline(NO_ADJUSTMENT).cutoff <= self._store.now():
                course = course.with_assignment(replace(assignment, version=target.entry.version))
        return course


def _merge_branches(
    branches: Iterable[tuple[int, int]], overrides: Iterable[tuple[int, int]]
) -> tuple[tuple[int, int], ...]:
    return tuple(sorted((dict(branches) | dict(overrides)).items()))
