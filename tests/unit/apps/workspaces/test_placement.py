"""When a workspace loses its executor."""

import pytest

from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.judicator.handler import ABSENCE_SECONDS, WorkspaceHandler
from accord.apps.workspaces.judicator.relay import Relay
from accord.apps.workspaces.model import Setup, Workspace
from accord.apps.workspaces.protocol import Host
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import UserName
from accord.core.scheduling.executor import ExecutorState
from accord.judicator.extension import JudicatorExtension
from accord.ports.calls import HandlerChannel
from tests.support.judicator_harness import JudicatorHarness


class Cluster:
    """A workspace whose executor has lost the lease of its tasks, and can poll a second judicator."""

    def __init__(self, directory):
        world = JudicatorHarness(directory)
        self.clock, self.is_registry_down = world.clock, False
        self._peer = Relay(self.clock, dict, lambda _: None)
        self.peers = {"peer": HandlerChannel([self._peer])}
        world.new_judicator([self._extend])
        world.machine("e", "s")
        world.pass_time(20)
        assert world.executor("e").state is ExecutorState.LOST
        self._handler.create_workspace(
            Workspace(
                id="w",
                user=UserName("ann"),
                secret="",
                template="",
                setup=Setup(),
                generation=1,
                executor="e",
                session="s",
            )
        )

    def _extend(self, kernel):
        relay = Relay(self.clock, self._list_peers, lambda _: None)
        self._handler = WorkspaceHandler(kernel.context, relay)
        return JudicatorExtension()

    def _list_peers(self):
        if self.is_registry_down:
            raise Unavailable
        return self.peers

    def poll(self, session):
        host = Host(
            name="e", session=session, architecture="", cores=1, max_memory=1, free_memory=1
        )
        self._peer.poll_calls("e", host, 0.0)

    def count_restarts(self, after_seconds=0.0):
        self.clock.advance(after_seconds)
        return self._handler.place_workspace("w").restart_count


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path)


def test_an_executor_without_a_lease_keeps_its_workspaces_only_while_it_polls(cluster):
    cluster.poll("s")
    assert cluster.count_restarts() == 0
    assert cluster.count_restarts(after_seconds=5) == 1


def test_an_executor_that_may_poll_a_failing_judicator_gets_time_to_move(cluster):
    cluster.peers["peer"] = HandlerChannel([])
    assert [cluster.count_restarts(ABSENCE_SECONDS / 2) for _ in range(3)] == [0, 0, 1]


def test_a_successor_is_noticed_at_once_even_while_the_registry_is_down(cluster):
    cluster.poll("s")
    assert cluster.count_restarts() == 0
    cluster.is_registry_down = True
    cluster.poll("next")
    assert cluster.count_restarts(after_seconds=1) == 1


def test_a_new_workspace_is_refused_if_no_known_executor_runs_images(tmp_path):
    world = JudicatorHarness(tmp_path)
    call = world.judicator.channel.call
    workspace = Workspace(id="w", user=UserName("ann"), secret="", template="", setup=Setup())
    call(WorkspaceCalls.create_workspace, workspace)
    world.machine()
    with pytest.raises(Invalid, match="No executor can run workspaces"):
        call(WorkspaceCalls.place_workspace, "w")
    world.machine("starting", image_architecture="amd64")
    assert not call(WorkspaceCalls.place_workspace, "w").executor
