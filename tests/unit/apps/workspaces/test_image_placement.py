"""Which executor gets a workspace with an image."""

import pytest
from msgspec.structs import replace

from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Setup, Workspace
from accord.apps.workspaces.protocol import Update, Updates
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import Digest
from accord.core.model.result import Content
from accord.core.model.spec import Environment, Image
from accord.core.model.user import LOCAL_USER
from tests.support.workspaces import WorkspaceWorld

BASE, OWN = "b" * 8, "c" * 8
LAYERS = (Content(digest=Digest(BASE * 8), size=900), Content(digest=Digest(OWN * 8), size=100))
IMAGE = Image(manifest=LAYERS[0], architecture="amd64", layers=LAYERS)
OFFER = {"max_memory": 1 << 40, "max_image_bytes": 10_000, "registries": ("docker.io",)}


@pytest.fixture
def world(tmp_path):
    created = WorkspaceWorld(tmp_path)
    for name in "xy":
        created.machine(name, "s", image_architecture="amd64")
        created.offer(name, "s", **OFFER)
    return created


def place(world, workspace_id="1", repository="docker.io/a/b"):
    image = replace(IMAGE, repository=repository, pulled_count=2)
    setup = Setup(environment=Environment(name="a", image=image))
    workspace = Workspace(id=workspace_id, user=LOCAL_USER, template="", setup=setup)
    world.judicator.channel.call(WorkspaceCalls.create_workspace, workspace)
    return world.judicator.channel.call(WorkspaceCalls.place_workspace, workspace_id).executor


@pytest.mark.parametrize("names", ["xy", "yx"])
@pytest.mark.parametrize(
    ("better", "worse"),
    [
        ({"layer_ids": BASE}, {"layer_ids": OWN}),
        ({}, {"layer_ids": BASE, "image_bytes_by_user": {LOCAL_USER: 9900}}),
        ({}, {"layer_ids": BASE, "workspace_count": 16}),
        ({"layer_ids": OWN + BASE, "workspace_count": 16}, {"layer_ids": BASE}),
        ({}, {"layer_ids": OWN + BASE, "registries": ()}),
    ],
)
def test_most_bytes_win_unless_the_executor_is_full_or_crowded(world, names, better, worse):
    for name, offer in zip(names, (better, worse), strict=True):
        world.offer(name, **OFFER | offer)
        world.offer(name, **OFFER | offer | {"layer_ids": None})
    assert place(world) == names[0]


def test_rollouts_follow_the_first_before_its_executor_has_reported(world):
    first = place(world)
    world.offer("xy".replace(first, ""), **OFFER | {"layer_ids": BASE})
    assert place(world, "2") == first


def test_executors_that_lack_room_are_tried_in_turn(world):
    names = []
    for generation in (1, 2, 3):
        names.append(place(world))
        update = Update(workspace="1", generation=generation, is_release=True, lacks_room=True)
        world.judicator.channel.call(
            WorkspaceCalls.update_workspaces, names[-1], Updates((update,))
        )
    assert names[0] == names[2] != names[1]


def test_only_an_executor_of_the_pool_that_allows_the_registry_is_asked(world):
    with pytest.raises(Invalid, match=r"lacks ghcr\.io"):
        place(world, repository="ghcr.io/a/b")
    with pytest.raises(Unavailable, match="your pool"):
        world.judicator.channel.call(WorkspaceCalls.choose_resolver, "lab", "docker.io/a/b:1")
