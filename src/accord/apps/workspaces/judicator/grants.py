"""Stores the grants of workspaces, and pauses the workspaces of users who have lost all access.

Grants are stored apart from the workspace, so that authenticating a request does not load the workspace,
and no executor learns a secret.
"""

from __future__ import annotations

import contextlib

from accord.apps.workspaces.grants import Grant, Grants, SignedAddress
from accord.apps.workspaces.interface import GrantCalls, WorkspaceCalls
from accord.apps.workspaces.judicator.handler import WORKSPACE_PREFIX, scan_workspaces
from accord.apps.workspaces.model import DeadlineChange, Expiry
from accord.core.model.errors import NotFound
from accord.core.model.serialization import Decoder, encode
from accord.core.model.user import LOCAL_USER, Role
from accord.judicator.extension import Kernel
from accord.judicator.records.versioned import cas_attempts, scan_all
from accord.ports.store import KeyValueStore

_GRANTS_PREFIX = "workspace-grants/"
_MAX_GRANTS_PER_WORKSPACE = 8
_decode_grants = Decoder(Grants)


class GrantHandler(GrantCalls):
    """Handles the remote calls that add and list grants, and that find the workspace of a signed URL."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store

    def add_grant(self, workspace_id: str, grant: Grant) -> Grant:
        key = _GRANTS_PREFIX + workspace_id
        for _ in cas_attempts("workspace"):
            stored = self._store.get_value(key)
            grants = _decode_grants(stored).items if stored else ()
            for existing in grants:
                if existing.source == grant.source:
                    return existing
            kept = (*grants, grant)[-_MAX_GRANTS_PER_WORKSPACE:]
            if self._store.compare_and_swap(key, encode(Grants(kept)), stored):
                break
        return grant

    def list_grants(self, workspace_id: str) -> Grants:
        stored = self._store.get_value(_GRANTS_PREFIX + workspace_id)
        return _decode_grants(stored) if stored else Grants()

    def find_signer(self, address: SignedAddress) -> str:
        for entry in scan_all(self._store, _GRANTS_PREFIX):
            if any(map(address.is_signed_by, _decode_grants(entry.value).items)):
                return entry.name.removeprefix(_GRANTS_PREFIX)
        return ""


class EndLostAccess:
    """Pauses the workspaces of users without a valid token, and deletes the grants of deleted workspaces."""

    name = "end_lost_workspace_access"
    interval_seconds = 60.0

    def __init__(self, kernel: Kernel, workspaces: WorkspaceCalls) -> None:
        self._store = kernel.context.store
        self._accounts = kernel.accounts
        self._workspaces = workspaces

    def run(self, now: float) -> int:
        """Do one pass. Return 0, because no work is left over."""
        for entry in scan_all(self._store, _GRANTS_PREFIX):
            workspace_id = entry.name.removeprefix(_GRANTS_PREFIX)
            if self._store.get_value(WORKSPACE_PREFIX + workspace_id) is None:
                self._store.compare_and_swap(entry.name, None, entry.value)

        owners = {
            workspace.id: workspace.user
            for workspace in scan_workspaces(self._store)
            if workspace.executor and not workspace.is_paused(now)
        }
        removed = set(owners.values()) - {LOCAL_USER}
        for token in self._store.tokens() if removed else ():
            is_candidate = token.user in removed and token.role.includes(Role.SUBMITTER)
            if is_candidate and self._accounts.authenticate(token.hash):
                removed.remove(token.user)

        pause = DeadlineChange(seconds=0.0, pause=Expiry.FREEZE)
        for workspace_id, user in owners.items():
            if user in removed:
                with contextlib.suppress(NotFound):  # it has just been deleted
                    self._workspaces.move_workspace_deadline(workspace_id, pause)
        return 0
