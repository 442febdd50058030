"""What a judicator keeps of the hosts that workspaces were refused."""

import pytest

from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.judicator.refusals import describe_refusals, record_refusals
from accord.apps.workspaces.model import MAX_REFUSED_HOSTS
from accord.core.model.user import LOCAL_USER
from accord.ports.judicator import ADMINISTRATORS
from tests.support import pools
from tests.support.workspaces import WorkspaceWorld


@pytest.fixture
def world(tmp_path):
    created = WorkspaceWorld(tmp_path)
    created.add_host()
    created.place()
    return created


def test_a_refusal_is_logged_once_and_outlasts_its_workspace_for_an_hour(world, caplog):
    for _ in range(2):
        world.update(refused_hosts=("a.test",), allows_no_hosts=True)
    assert caplog.text.count("refused a connection") == 1
    world.judicator.channel.call(WorkspaceCalls.delete_workspace, "w")
    warning = world.judicator.ping().private_warnings[LOCAL_USER]
    assert "a.test" in warning
    assert "no host is allowed" in warning
    world.clock.advance(3601)
    assert describe_refusals(world.store) == {}


def test_a_workspace_keeps_its_first_hosts_and_the_status_the_latest(world):
    hosts = tuple(f"{number}.test" for number in range(100))
    world.update(refused_hosts=hosts)
    assert world.read().refused_hosts == hosts[:MAX_REFUSED_HOSTS]
    world.clock.advance(1)
    record_refusals(world.store, world.read(), ["new.test"], allows_no_hosts=False)
    warning = describe_refusals(world.store)[ADMINISTRATORS]
    assert warning.count(".test") == MAX_REFUSED_HOSTS
    assert "new.test" in warning


def test_an_executor_of_another_pool_learns_no_refused_hosts(world):
    world.update(refused_hosts=("a.test",))
    assert "a.test" in repr(world.judicator.ping())
    assert "a.test" not in repr(pools.connect(world.judicator, "other", "lab").ping())
