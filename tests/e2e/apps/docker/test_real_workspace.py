"""A real workspace passes the same suite as the one in memory."""

from types import SimpleNamespace

import pytest

from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.suites.workspace_suite import WorkspaceSuite
from tests.support.waiting import poll_until


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    require("uid range")
    running = RunningServer(tmp_path_factory.mktemp("workspace") / "data")
    running.start()
    yield running
    running.stop()


class TestRealWorkspace(WorkspaceSuite):
    @pytest.fixture
    def backend(self, server):
        def kill_executor(workspace):
            server.wait_replaced("executor", server.kill("executor"))
            poll_until(lambda: client.get(workspace).state != "running", 60)

        with Client(server.url) as http:
            client = WorkspaceClient(http)
            yield SimpleNamespace(
                client=client,
                wait_for_checkpoint=lambda name: poll_until(
                    lambda: client.get(name).checkpoint_current
                ),
                kill_executor=kill_executor,
            )
