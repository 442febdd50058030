"""A judicator with one workspace, whose executors the test controls."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from accord.apps.workspaces.interface import RelayCalls, WorkspaceCalls
from accord.apps.workspaces.model import Setup, Workspace
from accord.apps.workspaces.protocol import Host, Update, Updates
from accord.core.model.user import LOCAL_USER
from tests.support.judicator_harness import JudicatorHarness


class WorkspaceWorld(JudicatorHarness):
    """Has the workspace "w" of the local user, which is not placed yet."""

    def __init__(self, directory: Path, **settings: Any) -> None:
        super().__init__(directory, **settings)
        workspace = Workspace(id="w", user=LOCAL_USER, template="", setup=Setup())
        self.judicator.channel.call(WorkspaceCalls.create_workspace, workspace)

    def add_host(self, name: str = "e", session: str = "s", **offer: Any) -> None:
        """Register an executor, or a new process of it, which offers to run workspaces."""
        self.machine(name, session)
        self.offer(name, session, **offer)

    def offer(self, name: str = "e", session: str = "s", **offer: Any) -> None:
        host = Host(name=name, session=session, **{"max_memory": 1 << 30, **offer})
        self.judicator.channel.call(RelayCalls.poll_calls, name, host, 0.0)

    def place(self) -> Workspace:
        return self.judicator.channel.call(WorkspaceCalls.place_workspace, "w")

    def read(self) -> Workspace:
        return self.judicator.channel.call(WorkspaceCalls.get_workspace, "w")

    def restore(self, loss_count: int = 1) -> Workspace:
        return self.judicator.channel.call(WorkspaceCalls.restore_workspace, "w", loss_count)

    def update(self, generation: int = 1, **fields: Any) -> bool:
        """Send an update as the executor "e", and return whether that gets a lease."""
        updates = Updates((Update(workspace="w", generation=generation, **fields),))
        return (
            "w" in self.judicator.channel.call(WorkspaceCalls.update_workspaces, "e", updates).items
        )
