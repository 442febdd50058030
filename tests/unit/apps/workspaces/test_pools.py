"""A workspace and its files stay in its pool."""

import pytest

from accord.apps.workspaces.interface import RelayCalls, WorkspaceCalls
from accord.apps.workspaces.model import Setup, Workspace
from accord.apps.workspaces.protocol import Host, Update, Updates
from accord.core.model.errors import Forbidden, Invalid, NotRegistered, Unavailable
from accord.core.model.user import LOCAL_USER
from tests.support.judicator_helpers import FakeExecutor
from tests.support.pools import assign, connect, join
from tests.support.workspaces import WorkspaceWorld
from tests.unit.judicator.test_pools import upload


@pytest.fixture
def world(tmp_path):
    world = WorkspaceWorld(tmp_path)
    add_host(world, "e", "")
    return world


def add_host(world, name, pool, **offer):
    join(world.judicator, name, pool, registration="s")
    world.offer(name, **offer)


def test_workspace_runs_only_in_its_pool(world):
    assign(world.judicator, "agents", LOCAL_USER)
    with pytest.raises(Invalid, match="no executor in pool agents"):
        world.place()
    add_host(world, "own", "agents", max_memory=1 << 29)
    assert world.place().executor == "own"


def test_dedicated_pool_gets_only_the_builds_of_its_course(world):
    assign(world.judicator, "exam", "algo", "course")
    add_host(world, "exam", "exam", max_memory=1 << 40)
    assert world.place().executor == "e"
    build = Workspace(id="b", user=LOCAL_USER, template="", setup=Setup(), courses=("algo",))
    world.judicator.channel.call(WorkspaceCalls.create_workspace, build)
    assert world.judicator.channel.call(WorkspaceCalls.place_workspace, "b").executor == "exam"


def test_live_workspace_leaves_its_executor_when_its_user_is_assigned(world):
    world.place()
    world.update(sequence=1)
    add_host(world, "own", "agents")
    assign(world.judicator, "agents", LOCAL_USER)
    assert not world.update(sequence=2)
    assert "assignments of pools" in world.read().losses[0].reason
    world.restore()
    assert world.place().executor == "own"


def test_checkpoint_can_name_only_the_uploads_of_its_pool(world):
    world.place()
    executor = connect(world.judicator, "e")
    exam_output = upload(connect(world.judicator, "x", "exam"), b"output")
    own_problem = upload(world.judicator, b"hidden cases", LOCAL_USER)
    for foreign in (exam_output, own_problem):
        assert not world.update(sequence=1, layers=(foreign,))
        with pytest.raises(Forbidden):
            executor.read_blob(foreign.digest, 0, 9)
    assert world.update(sequence=1, layers=(upload(executor, b"layer"),))


def test_executor_cannot_make_an_offer_for_another(world):
    offer = Host(name="other", session="s", max_memory=1 << 40)
    with pytest.raises(Forbidden):
        connect(world.judicator, "e").channel.call(RelayCalls.poll_calls, "e", offer, 0.0)


def test_certificate_does_not_get_the_trust_of_an_executor_without_one(tmp_path):
    """The record is that of the judicator's own executor, or was stored by an earlier version."""
    world = WorkspaceWorld(tmp_path)
    executor = FakeExecutor(world.judicator, "e", registration="s")
    executor.hello()
    world.offer("e")
    workspace = world.place()
    secret = upload(connect(world.judicator, "x", "exam"), b"output")
    executor.judicator = connect(world.judicator, "e")
    update = Update(
        workspace=workspace.id, generation=workspace.generation, sequence=1, layers=(secret,)
    )
    with pytest.raises(Unavailable):
        executor.judicator.channel.call(WorkspaceCalls.update_workspaces, "e", Updates((update,)))
    with pytest.raises(NotRegistered):
        executor.poll()
    executor.hello()
    assert not world.update(sequence=1, layers=(secret,))
    assert world.update(sequence=1, layers=(upload(executor.judicator, b"layer"),))
