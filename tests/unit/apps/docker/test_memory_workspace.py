"""The workspace in memory, on which the other tests here run, behaves like a real one."""

from types import SimpleNamespace

import pytest

from tests.support.memory.workspaces import MemoryClient, MemoryServer
from tests.support.suites.workspace_suite import WorkspaceSuite


class TestMemoryWorkspace(WorkspaceSuite):
    @pytest.fixture
    def backend(self):
        server = MemoryServer()
        return SimpleNamespace(
            client=MemoryClient(server),
            wait_for_checkpoint=lambda _workspace: server.take_checkpoint(),
            kill_executor=lambda _workspace: server.kill_executor(),
        )
