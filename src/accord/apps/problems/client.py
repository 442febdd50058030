"""The stub by which the app's views call the judicator."""

from __future__ import annotations

from collections.abc import Sequence

from accord.apps.problems.course_model import Course, CourseChange, Courses, Enrolment
from accord.apps.problems.interface import SERVICE, CourseCalls, ProblemCalls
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
from accord.gateway.http.auth import gateway
from accord.ports.calls import Channel
from accord.ports.store import ScoresQuery
from accord.rpc.codec import load_service

load_service(SERVICE)  # at import, so that no request waits for it and no two threads race


def problem_client() -> ProblemStub:
    """Return a stub with the restrictions of the current request's caller."""
    return ProblemStub(gateway().judicator.channel)


class ProblemStub(ProblemCalls, CourseCalls):
    """Passes each call to ``channel``."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def put_problem(self, new: Version) -> Version:
        return self._channel.call(ProblemCalls.put_problem, new)

    def problem(self, name: str, version: int, user: str) -> Version:
        return self._channel.call(ProblemCalls.problem, name, version, user)

    def problems(self, query: ProblemQuery) -> ProblemPage:
        return self._channel.call(ProblemCalls.problems, query)

    def use_problem(self, name: str, version: int) -> ProblemEntry:
        return self._channel.call(ProblemCalls.use_problem, name, version)

    def delete_problem(self, name: str) -> None:
        self._channel.call(ProblemCalls.delete_problem, name)

    def scores(self, query: ScoresQuery) -> Scores:
        return self._channel.call(ProblemCalls.scores, query)

    def verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        return self._channel.call(ProblemCalls.verdicts, tasks)

    def rejudge(self, name: str, user: str, batch: str, after: str) -> Rejudged:
        return self._channel.call(ProblemCalls.rejudge, name, user, batch, after)

    def courses(self, user: str) -> Courses:
        return self._channel.call(CourseCalls.courses, user)

    def change_course(self, name: str, user: str, change: CourseChange) -> Course:
        return self._channel.call(CourseCalls.change_course, name, user, change)

    def delete_course(self, name: str) -> None:
        self._channel.call(CourseCalls.delete_course, name)

    def enrol(self, name: str, user: str, people: Sequence[UserName], again: bool) -> Enrolment:  # noqa: FBT001  # a fact on the wire
        return self._channel.call(CourseCalls.enrol, name, user, people, again)
