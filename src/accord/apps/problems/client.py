"""The RPC stub that this app's views use to call the judicator."""

from __future__ import annotations

from collections.abc import Sequence

from accord.apps.problems.assignments.model import AssignmentChange, CourseCopy
from accord.apps.problems.assignments.target import Target, Targets
from accord.apps.problems.catalog.model import (
    ProblemEntry,
    ProblemPage,
    ProblemQuery,
    ProblemVersion,
    RejudgeProgress,
)
from accord.apps.problems.courses.model import Course, CourseChange, Courses, Enrollment, Members
from accord.apps.problems.courses.roster import Roster
from accord.apps.problems.interface import (
    SERVICE,
    AssignmentCalls,
    CourseCalls,
    ProblemCalls,
    ScoreCalls,
    SubmissionCalls,
)
from accord.apps.problems.scoring.contest import ContestBoard
from accord.apps.problems.scoring.deadlines import (
    Adjustment,
    AdjustmentChange,
    Adjustments,
)
from accord.apps.problems.scoring.model import ScoreList, SubmissionList
from accord.apps.problems.scoring.scoreboard import Verdicts
from accord.core.model.ids import TaskId, UserName
from accord.gateway.http.auth import current_services
from accord.ports.calls import Channel
from accord.ports.store import ScoresQuery
from accord.rpc.codec import load_service

load_service(SERVICE)  # at import, so that no request waits for it and no two threads race


def problem_client() -> ProblemStub:
    """Return a stub with the restrictions of the current request's caller."""
    return ProblemStub(current_services().judicator.channel)


class ProblemStub(ProblemCalls, AssignmentCalls, SubmissionCalls, ScoreCalls, CourseCalls):
    """Passes each call to ``channel``."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def put_problem(self, new: ProblemVersion) -> ProblemVersion:
        return self._channel.call(ProblemCalls.put_problem, new)

    def get_any_problem(self, name: str, version: int) -> ProblemVersion:
        return self._channel.call(ProblemCalls.get_any_problem, name, version)

    def list_problems(self, query: ProblemQuery, user: str) -> ProblemPage:
        return self._channel.call(ProblemCalls.list_problems, query, user)

    def list_all_problems(self, query: ProblemQuery) -> ProblemPage:
        return self._channel.call(ProblemCalls.list_all_problems, query)

    def activate_version(self, name: str, version: int) -> ProblemEntry:
        return self._channel.call(ProblemCalls.activate_version, name, version)

    def delete_problem(self, name: str) -> None:
        self._channel.call(ProblemCalls.delete_problem, name)

    def scores(self, query: ScoresQuery) -> ScoreList:
        return self._channel.call(ScoreCalls.scores, query)

    def submissions(self, key: str) -> SubmissionList:
        return self._channel.call(ScoreCalls.submissions, key)

    def contest_board(self, name: str, user: str) -> ContestBoard:
        return self._channel.call(ScoreCalls.contest_board, name, user)

    def jury_board(self, name: str) -> ContestBoard:
        return self._channel.call(ScoreCalls.jury_board, name)

    def all_adjustments(self, key: str) -> Adjustments:
        return self._channel.call(ScoreCalls.all_adjustments, key)

    def adjust(self, key: str, user: str, change: AdjustmentChange) -> Adjustment:
        return self._channel.call(ScoreCalls.adjust, key, user, change)

    def verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        return self._channel.call(SubmissionCalls.verdicts, tasks)

    def rejudge(self, keys: Sequence[str], user: str, batch: str, after: str) -> RejudgeProgress:
        return self._channel.call(SubmissionCalls.rejudge, keys, user, batch, after)

    def find_targets(self, reference: str, user: str) -> Targets:
        return self._channel.call(AssignmentCalls.find_targets, reference, user)

    def get_any_target(self, reference: str, user: str) -> Target:
        return self._channel.call(AssignmentCalls.get_any_target, reference, user)

    def list_assignments(self, course: str, user: str) -> Targets:
        return self._channel.call(AssignmentCalls.list_assignments, course, user)

    def list_all_assignments(self, course: str) -> Targets:
        return self._channel.call(AssignmentCalls.list_all_assignments, course)

    def list_problem_assignments(self, problem: str) -> Targets:
        return self._channel.call(AssignmentCalls.list_problem_assignments, problem)

    def put_assignment(self, course: str, change: AssignmentChange) -> Target:
        return self._channel.call(AssignmentCalls.put_assignment, course, change)

    def delete_assignment(self, course: str, name: str) -> None:
        self._channel.call(AssignmentCalls.delete_assignment, course, name)

    def copy_course(self, course: str, user: str, copy: CourseCopy) -> Course:
        return self._channel.call(AssignmentCalls.copy_course, course, user, copy)

    def set_members(self, name: str, members: Members) -> Course:
        return self._channel.call(CourseCalls.set_members, name, members)

    def remove_members(self, name: str, users: Sequence[UserName]) -> Course:
        return self._channel.call(CourseCalls.remove_members, name, users)

    def list_courses(self, user: str) -> Courses:
        return self._channel.call(CourseCalls.list_courses, user)

    def list_all_courses(self) -> Courses:
        return self._channel.call(CourseCalls.list_all_courses)

    def change_course(self, name: str, user: str, change: CourseChange) -> Course:
        return self._channel.call(CourseCalls.change_course, name, user, change)

    def delete_course(self, name: str) -> None:
        self._channel.call(CourseCalls.delete_course, name)

    def roster(self, name: str) -> Roster:
        return self._channel.call(CourseCalls.roster, name)

    def enroll(
        self,
        name: str,
        user: str,
        students: Sequence[UserName],
        reissue: bool,  # noqa: FBT001  # Thrift is positional
        roster: Roster,
    ) -> Enrollment:
        return self._channel.call(CourseCalls.enroll, name, user, students, reissue, roster)
