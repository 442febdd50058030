"""Which layers a build makes, and which workspaces it needs. A command here is the size of its changes."""

import os
import threading
from functools import partial

import pytest
from msgspec.structs import replace

from accord.apps.workspaces.gateway import builds
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Setup, Snapshot, Workspace
from accord.apps.workspaces.protocol import End
from accord.core.model.images import MAX_LAYERS
from accord.core.model.spec import Environment, Image
from accord.core.model.user import LOCAL_USER
from tests.support.waiting import poll_until
from tests.unit.apps.workspaces.test_build_pools import wait_for_build
from tests.unit.judicator.test_pools import upload


class FakeSession:
    def __init__(self, builder, _services, user, template, setup, *_, **__):
        self.workspace = Workspace(id="w", user=user, template=template, setup=setup)
        self.builder = builder
        self.size = 0
        builder.started.append(setup)

    def run(self, command, *_, **__):
        if command.isdigit():
            self.size = int(command)
            self.builder.commands.append(self.size)
            if self.builder.commands == [self.builder.blocked_command]:
                assert self.builder.may_continue.wait(20)
        return End(exit_code=0), b""

    def checkpoint(self, *, merges_all):
        setup = self.workspace.setup
        kept, merged = ((), setup.layers) if merges_all else (setup.layers, ())
        layer = self.builder.make_layer(self.size + sum(layer.size for layer in merged))
        self.workspace = replace(self.workspace, setup=replace(setup, layers=(*kept, layer)))
        self.size = 0

    def delete(self):
        pass


class Builder:
    def __init__(self, site):
        self.site = site
        self.started = []
        self.commands = []
        self.blocked_command = None
        self.may_continue = threading.Event()
        self.set_base(1)

    def make_layer(self, size):
        return upload(self.site.judicator, os.urandom(size), LOCAL_USER)

    def put(self, name, **fields):
        snapshot = Snapshot(user=LOCAL_USER, name=name, id="1", **fields)
        self.site.judicator.channel.call(WorkspaceCalls.put_snapshot, snapshot)
        return snapshot

    def set_base(self, layer_count):
        layer = self.make_layer(1)
        image = Image(manifest=layer, architecture="amd64", layers=(layer,) * layer_count)
        self.put("image", setup=Setup(environment=Environment(name="image", image=image)))

    def start(self, name, *sizes):
        steps = [builds.BuildStep(kind="RUN", args=(str(size),)) for size in sizes]
        recipe = builds.Recipe(image="", template="image", steps=steps, start_commands=())
        snapshot = self.put(name, expires_at=self.site.store.now() + 60)
        builds.Build(self.site.app.extensions["accord"], snapshot, recipe, "").start()

    def wait(self, name):
        snapshot = wait_for_build(self.site, name)
        assert (snapshot.error, snapshot.setup.layers) == ("", ())
        assert snapshot.setup.environment
        return [layer for layer in snapshot.setup.environment.layers if layer.size > 1]

    def build(self, name, *sizes):
        self.start(name, *sizes)
        return self.wait(name)


@pytest.fixture
def builder(site, monkeypatch):
    builder = Builder(site)
    monkeypatch.setattr(builds, "create_workspace", partial(FakeSession, builder))
    monkeypatch.setattr(builds, "_MIN_LAYER_BYTES", 100)
    return builder


def test_small_steps_need_no_layer_or_workspace_of_their_own(builder):
    assert [layer.size for layer in builder.build("a", 10, 10, 100, 10, 10)] == [120, 20]
    assert len(builder.started) == 2


def test_cached_steps_are_shared_and_not_copied_into_the_workspace(builder):
    assert builder.build("a", 100, 10)[0] == builder.build("b", 100, 20)[0]
    assert not builder.started[-1].layers


def test_the_last_layer_of_an_image_holds_all_remaining_steps(builder):
    builder.set_base(MAX_LAYERS - 2)
    assert [layer.size for layer in builder.build("a", 100, 200, 300)] == [100, 500]


def test_concurrent_builds_run_a_common_step_once(builder):
    builder.blocked_command = 100
    builder.start("a", 100, 10)
    poll_until(lambda: builder.commands)
    builder.start("b", 100, 20)
    builder.build("unrelated", 30)
    builder.may_continue.set()
    assert builder.wait("a")[0] == builder.wait("b")[0]
    assert builder.commands.count(100) == 1


def test_a_build_continues_from_the_step_that_another_process_finished_first(builder):
    builder.blocked_command = 50
    builder.start("a", 50, 60)
    poll_until(lambda: builder.commands)
    builds._turns.clear()
    faster = builder.build("b", 50)
    builder.may_continue.set()
    builder.wait("a")
    assert [*builder.started[-1].layers] == faster


def test_deleting_a_template_makes_its_steps_run_again(builder):
    first = builder.build("a", 100)
    builder.site.call("DELETE", "/api/v1/snapshots/a")
    assert builder.build("a", 100) != first
