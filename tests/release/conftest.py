"""The release tests: containers, a virtual machine, upgrades, all faults, and the matrices."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.release import docker_engine
from tests.release.scenes import Stage
from tests.system import conftest as system_fixtures

server = system_fixtures.server

_TIER = Path(__file__).parent
_GROUPS = {
    "containers/test_compose.py": "engine",
    "apps/autoscale/test_swarm.py": "engine",
    "apps/docker/test_harnesses.py": "clusters",
    "cluster/test_cluster.py": "clusters",
    "cluster/test_designs.py": "clusters",
    "cluster/test_etcd_upgrade.py": "clusters",
    "cluster/test_joining.py": "clusters",
    "cluster/test_machine_pages.py": "clusters",
    "cluster/test_newest_mongodb.py": "clusters",
    "kubernetes/test_chart.py": "clusters",
    "kubernetes/test_course.py": "clusters",
    "kubernetes/test_maintenance.py": "clusters",
    "kubernetes/test_repository_tasks.py": "clusters",
    "kubernetes/test_training.py": "clusters",
    "faults/test_cluster.py": "clusters",
    "chaos/test_chaos.py": "clusters",
    "cluster/test_readme_cluster.py": "clusters",
    "upgrade/test_upgrade.py": "clusters",
    "platforms/test_bare_machine.py": "clusters",  # as busy as a cluster
    "faults/test_etcd_nodes.py": "servers",
    "faults/test_mongodb.py": "servers",
    "stores/test_mongodb_failover.py": "servers",
    # Groups start before single files. If these long files start last, the other workers idle.
    "languages/test_install.py": "toolchains",
    "grader/test_trainers.py": "trainers",
}
"""Files of a group run one after the other. So the image is built once, and the clusters that run
on the host never compete for two cores, where their elections would time out. Other files go to any worker.
"""


def pytest_itemcollected(item: pytest.Item) -> None:
    if group := _GROUPS.get(item.path.relative_to(_TIER).as_posix()):
        item.add_marker(pytest.mark.xdist_group(group))


_session_resources = ExitStack()


def pytest_sessionfinish() -> None:
    _session_resources.close()


@pytest.fixture(scope="session")
def engine() -> docker_engine.Engine:
    """A Docker engine that has the image of this checkout.

    Deleting its layers can take minutes. As a teardown, that would count against the timeout of whichever
    test runs last.
    """
    return _session_resources.enter_context(docker_engine.open_engine_with_accord())


@pytest.fixture(scope="module")
def stage(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Stage]:
    """See ``tests.release.scenes``."""
    items = [item for item in request.session.items if item.path == request.path]
    running = Stage(items, lambda: tmp_path_factory.mktemp("scene"))
    yield running
    running.end()
