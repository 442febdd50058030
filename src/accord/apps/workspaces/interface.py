"""The remote calls of workspaces."""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

from accord.apps.workspaces.grants import Grant, Grants, SignedAddress
from accord.apps.workspaces.model import (
    DeadlineChange,
    Snapshot,
    Snapshots,
    Workspace,
    WorkspaceCounts,
    WorkspaceQuery,
    Workspaces,
)
from accord.apps.workspaces.protocol import (
    MAX_CALL_BYTES,
    Call,
    Calls,
    Host,
    Hosts,
    Leases,
    Placement,
    Reply,
    Updates,
)
from accord.core.model.ids import UserName
from accord.core.model.network import NetworkRules
from accord.ports.calls import (
    GATEWAYS,
    HIDDEN,
    JUDICATORS,
    VISIBLE,
    Callers,
    ThriftService,
    always,
    never,
    remote,
    rpc,
)

SERVICE = ThriftService(
    path=Path(__file__).with_name("workspaces.thrift"),
    name="Workspaces",
    revision=5,
    request_documents=dict.fromkeys(
        (
            Workspace,
            WorkspaceQuery,
            DeadlineChange,
            NetworkRules,
            Grant,
            SignedAddress,
            Snapshot,
            Call,
            Reply,
            Host,
            Updates,
        ),
        50_000,
    ),
    max_bytes_by_document=dict.fromkeys((Call, Reply), MAX_CALL_BYTES),
    response_documents=(
        Grants,
        Workspaces,
        WorkspaceCounts,
        Snapshots,
        Calls,
        Hosts,
        Leases,
        Placement,
    ),
)
_OWN_EXECUTORS = JUDICATORS | Callers.EXECUTOR
"""Only the cluster's own executors run workspaces, because nothing could check a volunteer's results."""


@remote(SERVICE)
class WorkspaceCalls(Protocol):
    """The calls on the documents of workspaces and snapshots. The gateway checks who owns them."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def create_workspace(self, workspace: Workspace) -> Workspace:
        """Store a new workspace, unless its ID exists. Raises Invalid or StorageFull.

        Its first deadline is in an hour, which leaves time to fetch its image. Once it runs, the
        caller sets the real timeout with ``move_workspace_deadline``.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def get_workspace(self, workspace_id: str) -> Workspace:
        """Return a workspace. If its executor has been lost, that is recorded first.

        Raises NotFound, also for a workspace that was killed at its timeout.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_workspaces(self, query: WorkspaceQuery) -> Workspaces:
        """Return a page of workspaces."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def count_workspaces(self) -> WorkspaceCounts:
        """Return the totals for the metrics."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def move_workspace_deadline(self, workspace_id: str, deadline: DeadlineChange) -> Workspace:
        """Change a workspace's timeout, which can also pause or resume it. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def set_network_rules(self, workspace_id: str, rules: NetworkRules) -> None:
        """Replace a workspace's network rules.

        Its executor gets them with its next update. Raises NotFound.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_workspace(self, workspace_id: str) -> None:
        """Delete a workspace, if it exists."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def place_workspace(self, workspace_id: str) -> Workspace:
        """Return the workspace, after giving it an executor if it needs one and one has room.

        A paused or lost workspace gets none. Raises NotFound, or Invalid if no executor could ever run it.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def choose_resolver(self, pool: str, reference: str) -> Host:
        """Return the executor that resolves an image's reference for a pool, and so caches the result.

        Raises Invalid if the pool's executors do not allow the registry, and Unavailable if it has none now.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def restore_workspace(self, workspace_id: str, loss_count: int) -> Workspace:
        """Let a lost workspace continue from its checkpoint. Raises NotFound.

        Nothing changes if it has been lost again since the caller saw this ``loss_count``.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def put_snapshot(self, snapshot: Snapshot) -> None:
        """Create or replace the snapshot with this name and ID. Raises Invalid or StorageFull."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_snapshots(self, user: UserName, name: str) -> Snapshots:
        """Return the user's snapshots with this name, the newest first."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_snapshot_page(self, user: UserName, cursor: str, limit: int) -> Snapshots:
        """Return up to ``limit`` of the user's snapshots, by name. The first page's cursor is empty.

        Cached steps and uploads, whose names start with a dot, are left out.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def get_snapshot(self, user: UserName, name: str, snapshot_id: str) -> Snapshot:
        """Return a whole snapshot. Raises NotFound."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def delete_snapshot(self, user: UserName, name: str, snapshot_id: str) -> None:
        """Delete a snapshot, if it exists."""

    @rpc(callers=_OWN_EXECUTORS, retry=always, visibility=HIDDEN)
    def open_workspace(self, executor: str, workspace_id: str, generation: int) -> Placement:
        """Return a workspace, and let the executor read its blobs.

        Raises NotFound unless this generation is the executor's.
        """

    @rpc(callers=_OWN_EXECUTORS, retry=always, visibility=HIDDEN)
    def update_workspaces(self, executor: str, updates: Updates) -> Leases:
        """Store an executor's reports durably, and return how long it may keep each workspace.

        Raises StorageFull if a checkpoint exceeds its user's quota.
        """


@remote(SERVICE)
class GrantCalls(Protocol):
    """The calls on grants.

    The gateway checks whether the token or login that requested a grant is still valid.
    """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def add_grant(self, workspace_id: str, grant: Grant) -> Grant:
        """Return the grant with the same source, or else store this one.

        A workspace keeps only its eight newest grants.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def list_grants(self, workspace_id: str) -> Grants:
        """Return a workspace's grants. A workspace that does not exist may have none."""

    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def find_signer(self, address: SignedAddress) -> str:
        """Return the ID of the workspace whose grant has signed the URL, or "" if there is none."""


@remote(SERVICE)
class RelayCalls(Protocol):
    """Carries calls from gateways to executors, which open no port."""

    @rpc(
        callers=GATEWAYS,
        retry=never,
        visibility=VISIBLE,
        is_multiplexed=True,
        affinity=lambda call, _wait: call.executor,
    )
    def relay_call(self, call: Call, wait: float) -> Reply:
        """Pass a call to its executor, through another judicator if necessary."""

    @rpc(callers=JUDICATORS, retry=never, visibility=HIDDEN, is_multiplexed=True)
    def deliver_call(self, call: Call, wait: float) -> Reply:
        """Pass a call to an executor that polls this judicator."""

    @rpc(callers=JUDICATORS, retry=always, visibility=HIDDEN)
    def list_hosts(self) -> Hosts:
        """Return the executors that poll this judicator."""

    @rpc(callers=_OWN_EXECUTORS, retry=always, visibility=HIDDEN)
    def poll_calls(self, executor: str, host: Host, wait: float) -> Calls:
        """Return the calls for an executor as soon as there are any."""

    @rpc(callers=_OWN_EXECUTORS, retry=always, visibility=HIDDEN)
    def send_reply(self, executor: str, reply: Reply) -> None:
        """Complete a call, if it is still waiting."""
