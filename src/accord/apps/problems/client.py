"""The RPC stub that this app's views use to call the judicator."""

from __future__ import annotations

from accord.apps.problems.interface import (
    SERVICE,
    AssignmentCalls,
    CourseCalls,
    ProblemCalls,
    ScoreCalls,
    SubmissionCalls,
)
from accord.gateway.http.auth import current_services
from accord.ports.stub import Stub
from accord.rpc.codec import load_service

# Load the service at import time, so that no request waits for it and no two threads race.
load_service(SERVICE)


def problem_client() -> ProblemStub:
    """Return a stub that uses the current request's channel to the judicator.

    For teachers and course members, that channel removes details of the machines from responses.
    """
    return ProblemStub.for_channel(current_services().judicator.channel)


class ProblemStub(Stub, ProblemCalls, AssignmentCalls, SubmissionCalls, ScoreCalls, CourseCalls):
    """Sends this app's calls to a judicator."""
