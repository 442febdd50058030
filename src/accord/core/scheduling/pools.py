"""Which pool a piece of work belongs to, and which pool's work an executor takes.

An administrator assigns users and courses to pools. A pool with assignments is *dedicated*: it runs only
that work. If it loses its last one, it stays dedicated and runs nothing, until an administrator *opens* it.
All other work is *shared* among the remaining executors. ``matching.is_in_pool`` compares the two sides.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName
from accord.core.model.task import NewTask, Task
from accord.core.scheduling.executor import Executor

SHARED = ""
"""Stands for the pool of work that is assigned to none."""


class AssigneeKind(enum.StrEnum):
    """What can be assigned to a pool."""

    USER = "user"
    COURSE = "course"


class PoolChange(msgspec.Struct, frozen=True, kw_only=True):
    """A request to assign a user or course to a pool, or to end that assignment."""

    pool: str
    kind: AssigneeKind
    name: str
    is_assigned: bool = True
    is_forced: bool = False
    """True to accept a pool, user or course that does not exist yet."""


class PoolAssignments(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The pool of each assigned user and course."""

    users: Mapping[str, str] = {}
    courses: Mapping[str, str] = {}
    revision: int = 0
    """The number of changes so far."""
    applied_revision: int = 0
    """The latest revision after which all unfinished tasks have been moved to their pools."""
    closed: tuple[str, ...] = ()
    """The pools that have lost their last assignment, and have not been opened since."""

    @property
    def assigned_pools(self) -> frozenset[str]:
        return frozenset((*self.users.values(), *self.courses.values()))

    @property
    def dedicated_pools(self) -> frozenset[str]:
        return self.assigned_pools.union(self.closed)

    def select(self, kind: AssigneeKind) -> Mapping[str, str]:
        return self.users if kind is AssigneeKind.USER else self.courses

    def find_pool(self, user: UserName, courses: Sequence[str] = ()) -> str:
        """Return the pool of a user's work that has the hidden test cases of these courses.

        The first course with a pool decides, and otherwise the user.

        >>> assignments = PoolAssignments(users={"ada": "lab"}, courses={"cs101": "exam"})
        >>> assignments.find_pool("ada"), assignments.find_pool("ada", ["art", "cs101"])
        ('lab', 'exam')
        """
        for course in courses:
            if course in self.courses:
                return self.courses[course]
        return self.users.get(user, SHARED)

    def find_task_pool(self, task: Task | NewTask) -> str:
        """Return the pool in which a task must run.

        A submission follows its course even if that has no pool. Otherwise a user who controls the
        executors of their own pool could read the tests of every course that they take.
        """
        problem = task.spec.problem
        if problem and problem.course:
            return self.courses.get(problem.course, SHARED)
        audited_user = task.audited_user if isinstance(task, Task) else None
        return self.find_pool(audited_user or task.user, task.courses)

    def find_task_course(self, task: Task) -> str:
        """Return the course in whose pool a task must run, or an empty string."""
        problem = task.spec.problem
        courses = (problem.course,) if problem and problem.course else task.courses
        return next((course for course in courses if course in self.courses), "")

    def place_task(self, task: Task) -> Task:
        """Return the task in its pool, or ``task`` itself if it is there already."""
        pool = self.find_task_pool(task)
        return task if pool == task.pool else replace(task, pool=pool)

    def mark_executor(self, executor: Executor) -> Executor:
        """Return the executor with the right ``is_dedicated``, or ``executor`` itself if it has that."""
        pool = executor.info.pool
        is_dedicated = bool(pool) and (
            pool in self.closed or pool in self.courses.values() or pool in self.users.values()
        )
        if is_dedicated == executor.is_dedicated:
            return executor
        return replace(executor, is_dedicated=is_dedicated)

    def apply(self, change: PoolChange) -> PoolAssignments:
        """Return the assignments after a change."""
        pools = {
            name: pool for name, pool in self.select(change.kind).items() if name != change.name
        }
        if change.is_assigned:
            pools[change.name] = change.pool
        if pools == self.select(change.kind):
            return self

        if change.kind is AssigneeKind.USER:
            changed = replace(self, users=pools)
        else:
            changed = replace(self, courses=pools)
        return changed.keep_dedicated(self.dedicated_pools)

    def keep_dedicated(self, pools: Collection[str]) -> PoolAssignments:
        """Return the next revision, in which those of the pools that have no assignment are closed."""
        closed = {*self.closed, *pools} - self.assigned_pools
        return replace(self, closed=tuple(sorted(closed)), revision=self.revision + 1)

    def open(self, pool: str) -> PoolAssignments:
        """Return the assignments in which a pool takes shared work. Raises Invalid if it has some."""
        if pool in self.assigned_pools:
            raise Invalid(
                f"Pool {pool} still has assignments. End them first: accord executor pool unassign {pool}",
                field="pool",
            )
        if pool not in self.closed:
            return self
        closed = tuple(name for name in self.closed if name != pool)
        return replace(self, closed=closed, revision=self.revision + 1)


def describe_executors(pool: str) -> str:
    """Return the words that follow "executor" to limit it to those that take a pool's work."""
    return f"in pool {pool}" if pool else "for work that is not assigned to a pool"


def explain_closed_pools(before: PoolAssignments, after: PoolAssignments) -> str:
    """Return a warning about the pools that have lost their last assignment, or an empty string."""
    return " ".join(
        f"Pool {pool} has no assignment left, so its executors run nothing. To give them everyone's work, "
        f"first remove any credentials that not everyone may use, and run: accord executor pool open {pool}"
        for pool in after.closed
        if pool not in before.closed
    )


def explain_empty_pool(pool: str) -> str:
    """Say that no executor takes the work of a pool, and how to get one."""
    option = f" --pool {pool}" if pool else ""
    return (
        f"There is no executor {describe_executors(pool)}, and no other may run this. An administrator "
        f"can add one with a token from: accord token create --node executor{option} --data DIR"
    )
