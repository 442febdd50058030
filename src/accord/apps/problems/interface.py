"""The calls that the gateway makes to the judicator for problems and courses.

A call that filters its result for a ``user`` does so for every value of that argument, even an
empty one. Unfiltered data has separate calls, such as ``list_all_problems``. ``ports.calls``
defines the decorators.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from accord.apps.problems.model.assignment import MAX_ASSIGNMENTS, AssignmentChange, CourseCopy
from accord.apps.problems.model.contest import ContestBoard
from accord.apps.problems.model.course import (
    MAX_MEMBERS,
    MAX_TABLE_CELLS,
    Course,
    CourseChange,
    Courses,
    Enrollment,
    Members,
)
from accord.apps.problems.model.deadlines import (
    Adjustment,
    AdjustmentChange,
    Adjustments,
)
from accord.apps.problems.model.problem import (
    DuplicateSearch,
    LanguageChoices,
    ProblemEntry,
    ProblemPage,
    ProblemQuery,
    ProblemVersion,
    RejudgeProgress,
)
from accord.apps.problems.model.roster import Roster
from accord.apps.problems.model.scoreboard import Verdicts
from accord.apps.problems.model.scores import ScoreList, ScoresQuery
from accord.apps.problems.model.submissions import SubmissionList, SubmissionPage, SubmissionQuery
from accord.apps.problems.model.target import Target, Targets
from accord.core.model.ids import TaskId, UserName
from accord.ports.calls import GATEWAYS, VISIBLE, ThriftService, always, never, remote, rpc

SERVICE = ThriftService(
    path=Path(__file__).with_name("problems.thrift"),
    name="Problems",
    revision=3,
    request_documents={
        ProblemQuery: 0,
        ScoresQuery: 0,
        SubmissionQuery: 0,
        ProblemVersion: 0,
        CourseChange: 3 * MAX_MEMBERS + 30 * MAX_ASSIGNMENTS,
        AssignmentChange: 0,
        CourseCopy: 0,
        Members: 10 * MAX_MEMBERS,
        AdjustmentChange: 0,
        Roster: MAX_TABLE_CELLS + 6 * MAX_MEMBERS,
    },
    response_documents=(
        Adjustment,
        Adjustments,
        ContestBoard,
        LanguageChoices,
        Course,
        Courses,
        DuplicateSearch,
        Enrollment,
        ProblemEntry,
        ProblemPage,
        RejudgeProgress,
        ScoreList,
        SubmissionList,
        SubmissionPage,
        Target,
        Targets,
        Verdicts,
    ),
)


@remote(SERVICE)
class ProblemCalls(Protocol):
    """RPCs for problems. The gateway authorizes changes."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def put_problem(self, new: ProblemVersion) -> ProblemVersion:
        """Durably store a new problem or version, make it active, and return it with its version number.

        It is named ``NAME@OWNER`` if another owner has or had the name. Raises NotFound for a blob that the
        owner cannot access, Invalid for an exam that no executor can protect, and StorageFull.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def get_any_problem(self, name: str, version: int) -> ProblemVersion:
        """Return a version (0: the active one) by the problem's unique name. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_problems(self, query: ProblemQuery, user: str) -> ProblemPage:
        """Return a page of the problems that ``user`` may see, sorted by name.

        Raises Invalid unless the limit is between 1 and 1000.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_all_problems(self, query: ProblemQuery) -> ProblemPage:
        """Return a page of all problems, sorted by name, regardless of who may see them."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_language_choices(self, name: str, version: int) -> LanguageChoices:
        """Return the languages that a version of a problem offers, with their toolchains. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def activate_version(self, name: str, version: int) -> ProblemEntry:
        """Make a version active for new submissions and for scoring. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_problem(self, name: str) -> None:
        """Delete a problem but keep its submissions. Raises NotFound."""


@remote(SERVICE)
class AssignmentCalls(Protocol):
    """RPCs for assignments.

    The gateway authorizes changes.
    """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def find_targets(self, reference: str, user: str) -> Targets:
        """Return the assignments and problems that a name may refer to for ``user``.

        Raises NotFound if they may see none.

        A name without a course means the user's own problem, if they have one of that name.
        Otherwise it matches their assignments, by the assignment's or the problem's name, and a
        problem that is shared with them.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def get_any_target(self, reference: str, user: str) -> Target:
        """Return a target, regardless of who may see it.

        If ``user`` has their own problem of that name, it is preferred. Raises NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_assignments(self, course: str, user: str) -> Targets:
        """Return the assignments that ``user`` may see, in order.

        Staff also get inactive ones, whose problem was deleted or whose problem's owner does not teach
        the course.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_all_assignments(self, course: str) -> Targets:
        """Return all assignments of a course, in order. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_problem_assignments(self, problem: str) -> Targets:
        """Return the active assignments of a problem, in all courses."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def put_assignment(self, course: str, change: AssignmentChange) -> Target:
        """Create or update an assignment. Raises NotFound for the course, or Invalid."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_assignment(self, course: str, name: str) -> None:
        """Remove an assignment, but keep its submissions, extensions and manual points. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)  # a retry would find the name taken
    def copy_course(self, course: str, user: str, copy: CourseCopy) -> Course:
        """Create a course with the assignments of another, and invite its teachers.

        The closed assignments of the original stop following new versions of their problems. Raises
        NotFound, NameTaken or Invalid.
        """


@remote(SERVICE)
class SubmissionCalls(Protocol):
    """RPCs for submissions. The gateway authorizes them."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        """Return the per-case verdicts of up to 100 submissions.

        Submissions without a result, or with more than 100 test cases, are omitted.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def student_verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        """Return ``verdicts`` without the submissions whose version of the problem shows only the score."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_superseded_tasks(self, keys: Sequence[str], user: str) -> list[TaskId]:
        """Return a user's tasks in these problems or assignments for whose submission another task counts."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def find_duplicate(self, key: str, user: str, program: str) -> DuplicateSearch:
        """Search a user's latest 100 submissions for one whose language and source have the digest
        ``program`` (from ``hash_program``).

        Only a submission to the problem version now in use, and that can still count, is a
        duplicate. Raises NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE, needs_leader=always)
    def rejudge(self, keys: Sequence[str], user: str, batch: str, after: str) -> RejudgeProgress:
        """Rejudge up to 1000 submissions of ``user`` ("" for all users) that the current version
        has not judged. ``keys`` name the assignments or problems, which must all use the same
        problem version.

        ``batch`` and ``after`` come from the previous response, and are "" in the first call. Raises
        NotFound.
        """


@remote(SERVICE)
class ScoreCalls(Protocol):
    """RPCs for scores. The gateway authorizes them."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def scores(self, query: ScoresQuery) -> ScoreList:
        """Return the effective scores in the queried assignments or problems, by user.

        If the query names no user, only students are included.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def search_submissions(self, query: SubmissionQuery) -> SubmissionPage:
        """Return a page of submissions, including those of users who are not students."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_user_submissions(self, key: str, user: str) -> SubmissionList:
        """Return one user's submissions, oldest first, including hidden scores. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def submissions(self, key: str) -> SubmissionList:
        """Return the students' submissions, each once however often it was rejudged. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def contest_board(self, name: str, user: str) -> ContestBoard:
        """Return a contest's scoreboard as a participant sees it.

        Raises NotFound if the course is not a contest, or the user is not in it.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def jury_board(self, name: str) -> ContestBoard:
        """Return a contest's scoreboard as its staff see it.

        It includes the verdicts of the last minutes, which are hidden from participants. Raises
        NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def all_adjustments(self, key: str) -> Adjustments:
        """Return all students' extensions, extra attempts and manual points in an assignment.

        Raises NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def adjust(self, key: str, user: str, change: AdjustmentChange) -> Adjustment:
        """Change a student's extension, extra attempts, manual points or comment in an assignment.

        Raises NotFound, StorageFull, or Invalid if the user is not a student of the course or a
        value would have no effect.
        """


@remote(SERVICE)
class CourseCalls(Protocol):
    """RPCs for courses. The gateway authorizes changes."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_courses(self, user: str) -> Courses:
        """Return the courses that ``user`` attends, assists or teaches, sorted by name."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_all_courses(self) -> Courses:
        """Return all courses, sorted by name."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def change_course(self, name: str, user: str, change: CourseChange) -> Course:
        """Update a course, or create it with ``user`` as its owner.

        Raises Invalid for a malformed name, or above 1000 courses or 6 MiB in total (a quarter of that per
        owner).
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_course(self, name: str) -> None:
        """Delete a course. Its tokens are revoked. Raises NotFound, or Invalid if it has a pool."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def set_members(self, name: str, members: Members) -> Course:
        """Add or update students and assistants, without issuing tokens.

        A name that another teacher created stands for the separate user ``NAME@OWNER``.

        Raises NotFound, StorageFull or Invalid.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def remove_members(self, name: str, users: Sequence[UserName]) -> Course:
        """Remove students and assistants, and revoke the course's tokens for them. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def roster(self, name: str) -> Roster:
        """Return the columns that a course's class lists had for its students."""

    @rpc(callers=GATEWAYS, retry=never, visibility=VISIBLE)  # a retry would lose the tokens
    def enroll(
        self,
        name: str,
        user: str,
        students: Sequence[UserName],
        reissue: bool,  # noqa: FBT001  # Thrift is positional
        roster: Roster,
    ) -> Enrollment:
        """Add members to a course, creating it if needed, and issue tokens to new users.

        ``roster`` has their rows of the class list, by the names in ``students``.

        A name that another teacher created stands for ``NAME@OWNER``. With ``reissue``, also
        replace the tokens of existing users. Raises Invalid if that concerns a user whom the
        course's owner did not create, or if a co-teacher requests it for a user who also attends a
        course that they do not teach. Also raises Invalid above the owner's quota of users.
        """
