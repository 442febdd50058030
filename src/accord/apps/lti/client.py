"""The RPC stub that this app's views use to call the judicator."""

from __future__ import annotations

from accord.apps.lti.interface import SERVICE, Connections, DeepLinkResponse, LaunchResult, LtiCalls
from accord.gateway.http.auth import current_services
from accord.ports.calls import Channel
from accord.rpc.codec import load_service

load_service(SERVICE)  # at import, so that no request waits for it and no two threads race


def lti_client() -> LtiStub:
    """Return a stub with the restrictions of the current request's caller."""
    return LtiStub(current_services().judicator.channel)


class LtiStub(LtiCalls):
    """Passes each call to ``channel``."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def accept_launch(self, id_token: str, state: str, login_hash: str) -> LaunchResult:
        return self._channel.call(LtiCalls.accept_launch, id_token, state, login_hash)

    def choose_assignment(
        self, ticket: str, course: str, assignment: str, launch_url: str
    ) -> DeepLinkResponse:
        return self._channel.call(
            LtiCalls.choose_assignment, ticket, course, assignment, launch_url
        )

    def list_connections(self, user: str) -> Connections:
        return self._channel.call(LtiCalls.list_connections, user)

    def resync_connection(self, connection_id: str, user: str) -> None:
        self._channel.call(LtiCalls.resync_connection, connection_id, user)

    def delete_connection(self, connection_id: str, user: str) -> None:
        self._channel.call(LtiCalls.delete_connection, connection_id, user)

    def tool_keys(self) -> str:
        return self._channel.call(LtiCalls.tool_keys)

    def rotate_tool_key(self) -> None:
        self._channel.call(LtiCalls.rotate_tool_key)
