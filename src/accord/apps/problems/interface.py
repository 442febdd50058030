"""The remote calls of problems and courses; see ``ports.calls``."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from accord.apps.problems.course_model import Course, CourseChange, Courses, Enrolment
from accord.apps.problems.model import (
    ProblemEntry,
    ProblemPage,
    ProblemQuery,
    Rejudged,
    Scores,
    Version,
)
from accord.apps.problems.scoreboard import Verdicts
from accord.core.model.ids import TaskId, UserName
from accord.ports.calls import (
    GATEWAYS,
    VISIBLE,
    ThriftService,
    always,
    never,
    remote,
    rpc,
)
from accord.ports.store import ScoresQuery

SERVICE = ThriftService(
    path=Path(__file__).with_name("problems.thrift"),
    name="Problems",
    request_documents={ProblemQuery: 0, ScoresQuery: 0, Version: 0, CourseChange: 3 * 10_000},
    response_documents=(
        Course,
        Courses,
        Enrolment,
        ProblemEntry,
        ProblemPage,
        Rejudged,
        Scores,
        Verdicts,
    ),
)


@remote(SERVICE)
class ProblemCalls(Protocol):
    """Calls by which users work with problems. A gateway decides who may change one."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def put_problem(self, new: Version) -> Version:
        """Store a problem, or the next version of one, which is used from now on; durable. Returns it with
        its number. NameTaken where another owner has or had the name; NotFound for a blob that the owner
        may not name; StorageFull.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def problem(self, name: str, version: int, user: str) -> Version:
        """Return a version of a problem (0: the one that is used), if this user may see it ("": anybody).

        NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def problems(self, query: ProblemQuery) -> ProblemPage:
        """Return a page of problems, by name. Invalid for a bad limit (1 to 1000)."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def use_problem(self, name: str, version: int) -> ProblemEntry:
        """Have another version of a problem used: for submissions from now on, and for scores. NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_problem(self, name: str) -> None:
        """Remove a problem. What was submitted to it stays. NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def scores(self, query: ScoresQuery) -> Scores:
        """Return what counts of the submissions to problems, by user. Reads no results."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        """Return the verdict of each test of at most 100 submissions. Those without a result, or with more
        than 100 tests, are left out.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def rejudge(self, name: str, user: str, batch: str, after: str) -> Rejudged:
        """Judge submissions of a user ("": of all) anew by the version of a problem that is used: at most
        1000 that it has not judged. ``batch`` and ``after`` are what the call before gave, "" at first.
        NotFound.
        """


@remote(SERVICE)
class CourseCalls(Protocol):
    """Calls by which teachers look after their courses. A gateway decides who may change one."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def courses(self, user: str) -> Courses:
        """Return the courses that this user is in or teaches, by name; "": all."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def change_course(self, name: str, user: str, change: CourseChange) -> Course:
        """Change a course, or make one of this user. Invalid for a name that nobody can have, and beyond
        1000 courses or 6 MiB in all, or a quarter of that for one owner.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_course(self, name: str) -> None:
        """Remove a course. Tokens that a course gave work only for people of some course. NotFound."""

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)  # a retry would lose the tokens
    def enrol(self, name: str, user: str, people: Sequence[UserName], again: bool) -> Enrolment:  # noqa: FBT001  # a fact on the wire
        """Add people to a course, which may be new, and give those a token who are new to the platform.

        ``again``: give the others a new one too, in place of their old ones. Invalid where somebody else than
        this course gave them a token.
        """
