"""The RPC stub that this app's views use to call the judicator."""

from __future__ import annotations

from accord.apps.lti.interface import SERVICE, LtiCalls
from accord.gateway.http.auth import current_services
from accord.ports.stub import Stub
from accord.rpc.codec import load_service

# Load the service at import time, so that no request waits for it and no two threads race.
load_service(SERVICE)


def lti_client() -> LtiStub:
    """Return a stub that uses the current request's channel to the judicator."""
    return LtiStub.for_channel(current_services().judicator.channel)


class LtiStub(Stub, LtiCalls):
    """Sends this app's calls to a judicator."""
