"""All remote calls, those of the apps included, and their Thrift messages."""

from __future__ import annotations

from accord.apps.autoscale.interface import PoolCalls
from accord.apps.lti.interface import LtiCalls
from accord.apps.oidc.interface import OwnTokenCalls, SignInCalls
from accord.apps.problems.interface import (
    AssignmentCalls,
    CourseCalls,
    ProblemCalls,
    ScoreCalls,
    SubmissionCalls,
)
from accord.ports.calls import remote_calls_of
from accord.ports.judicator import Judicator
from accord.rpc import dispatch
from accord.rpc.methods import methods_by_name

PROTOCOLS: tuple[type, ...] = (
    Judicator,
    ProblemCalls,
    AssignmentCalls,
    SubmissionCalls,
    ScoreCalls,
    CourseCalls,
    PoolCalls,
    SignInCalls,
    OwnTokenCalls,
    LtiCalls,
)
CALLS = [call for protocol in PROTOCOLS for call in remote_calls_of(protocol)]
SERVICES = list(dict.fromkeys(call.service for call in CALLS))
METHODS = methods_by_name(CALLS)


def parse(message: bytes) -> dispatch.RpcRequest:
    """Parse a request as a server with all apps does."""
    return dispatch.parse_request(message, METHODS)
