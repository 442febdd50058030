"""The executors of other pools have no influence on the build of an image."""

from __future__ import annotations

import pytest

from accord.apps.workspaces.gateway.build_cache import BuildCache, derive_key
from accord.apps.workspaces.gateway.builds import Build, Recipe
from accord.apps.workspaces.gateway.services import find_setup, list_snapshots
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Setup, Snapshot
from accord.core.model.limits import MIB
from accord.core.model.user import LOCAL_USER
from tests.support import pools
from tests.support.site import Site
from tests.support.waiting import poll_until
from tests.unit.judicator.test_pools import upload


def wait_for_build(site: Site, name: str) -> Snapshot:
    def read() -> Snapshot:
        return list_snapshots(site.app.extensions["accord"], LOCAL_USER, name)[0]

    poll_until(lambda: read().is_ready or read().error, 20, "the build ends")
    return site.judicator.channel.call(WorkspaceCalls.get_snapshot, LOCAL_USER, name, read().id)


def build(site: Site, name: str, courses: tuple[str, ...]) -> Snapshot:
    snapshot = Snapshot(user=LOCAL_USER, name=name, id="1", expires_at=site.store.now() + 60)
    site.judicator.channel.call(WorkspaceCalls.put_snapshot, snapshot)
    recipe = Recipe(image="", template="base", steps=(), start_commands=(), courses=courses)
    Build(site.app.extensions["accord"], snapshot, recipe, "").start()
    return wait_for_build(site, name)


@pytest.mark.parametrize(("kind", "assignee"), [("course", "algo"), ("user", LOCAL_USER)])
def test_build_does_not_reuse_the_layers_of_another_pool(
    site: Site, kind: str, assignee: str
) -> None:
    services = site.app.extensions["accord"]
    pools.join(site.judicator, "shared")
    forged = Setup(layers=(upload(site.judicator, b"a forged /bin/sh", LOCAL_USER),))
    key = derive_key("", find_setup(services, LOCAL_USER, "base"))
    BuildCache(services, LOCAL_USER, "homework").put(key, forged)
    assert build(site, "homework", ()).setup.layers == forged.layers

    pools.assign(site.judicator, "exam", assignee, kind)
    exam = build(site, "final", ("algo",))
    assert not exam.setup.layers
    assert "no executor in pool exam" in exam.error


def test_memory_of_a_build_fits_its_pool(site: Site) -> None:
    pools.assign(site.judicator, "exam", "algo", "course")
    pools.join(site.judicator, "shared", memory=1 << 40)
    pools.join(site.judicator, "small", "exam", memory=1024 * MIB)
    archive = upload(site.judicator, b"tests", LOCAL_USER).digest
    body = {"image": "not an image", "archive": archive, "directory": "/a", "script": "true"}
    response = site.post(
        "/api/v1/snapshots/final/builds", json=body, headers={"Accord-Courses": "algo"}
    )
    assert response.status_code == 202
    assert wait_for_build(site, "final").setup.memory <= 1024 * MIB
