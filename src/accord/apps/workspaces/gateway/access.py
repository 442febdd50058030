"""Who may use workspaces: every submitter except students, unless ``workspaces.students`` names them."""

from __future__ import annotations

from accord.apps.workspaces.gateway.call_queue import QueuedChannel
from accord.apps.workspaces.grants import Grant
from accord.apps.workspaces.interface import GrantCalls
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.core.model.errors import Forbidden
from accord.core.model.user import Role, hash_token
from accord.gateway.http.auth import (
    Services,
    current_caller,
    current_services,
    request_secret,
)


def has_permission(services: Services, source: str) -> bool:
    """Return whether the token or login with the SHA-256 ``source`` may use workspaces now.

    An empty source stands for the local user of a server without tokens.
    """
    if not source:
        return not services.settings.gateway.needs_tokens
    token = services.lookup_token(source)
    if token is None or not token.role.includes(Role.SUBMITTER):
        return False
    if not token.student and not token.group:
        return True
    names = {"*", token.user, f"course:{token.group}" if token.group else token.user}
    return not names.isdisjoint(WorkspaceSettings.of(services.settings).students)


def get_request_source() -> str:
    """Return the SHA-256 of the request's token or login, or "" if it needs none. Raises Unauthenticated."""
    current_caller()
    secret = request_secret()
    return hash_token(secret) if secret else ""


def may_use_workspaces() -> bool:
    """Return whether the caller may create workspaces and run commands in them."""
    return has_permission(current_services(), get_request_source())


def require_permission() -> None:
    """Raise Forbidden unless the caller may use workspaces."""
    current_caller().require_role(Role.SUBMITTER)
    if not may_use_workspaces():
        raise Forbidden(
            "Students cannot use workspaces. Ask an administrator to add you to workspaces.students."
        )


def issue_grant(workspace_id: str) -> Grant | None:
    """Return the caller's credentials for a workspace that they own, or None if they may not use it."""
    services = current_services()
    source = get_request_source()
    if not has_permission(services, source):
        return None
    grant = Grant(source=source, secret=services.ids.random_string())
    return QueuedChannel(services, workspace_id).call(GrantCalls.add_grant, workspace_id, grant)
