"""When the layers of workspaces and snapshots are deleted."""

import pytest

from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Setup, Snapshot, Workspace
from accord.apps.workspaces.protocol import Update, Updates
from accord.core.lifecycle.blobs import BlobHolder, BlobRecord
from accord.core.model.errors import StorageFull
from accord.core.model.ids import Digest, UserName
from accord.core.model.result import Content
from accord.judicator.daemons.file_deleter import DELETION_DELAY_SECONDS
from tests.support.judicator_harness import JudicatorHarness

ANN = UserName("ann")


def put_layer(world, data):
    digest, size = world.blobs.put([data], ANN)
    return Content(digest=digest, size=size)


def create_workspace(world):
    setup = Setup(layers=(put_layer(world, b"first"),))
    workspace = Workspace(id="w", user=ANN, template="", setup=setup, executor="e", session="s")
    world.judicator.channel.call(WorkspaceCalls.create_workspace, workspace)
    return setup


def count_lasting_blobs(world):
    for _ in range(2):
        world.pass_time(3)
        world.clock.advance(DELETION_DELAY_SECONDS)
    world.pass_time(3)
    return len(list(world.blobs.digests()))


@pytest.mark.parametrize("end", ["deleted", "expired"])
def test_a_workspace_frees_its_storage_when_it_ends(tmp_path, end):
    create_workspace(world := JudicatorHarness(tmp_path))
    if end == "deleted":
        world.judicator.channel.call(WorkspaceCalls.delete_workspace, "w")
    else:
        world.clock.advance(3601)
    assert count_lasting_blobs(world) == 0


def test_a_snapshot_keeps_its_layers_until_it_is_deleted(tmp_path):
    setup = create_workspace(world := JudicatorHarness(tmp_path))
    call = world.judicator.channel.call
    call(WorkspaceCalls.put_snapshot, Snapshot(user=ANN, name="s", id="1", setup=setup))
    call(WorkspaceCalls.delete_workspace, "w")
    assert count_lasting_blobs(world) == 1
    world.blobs.allow(setup.layers[0].digest, ANN)  # as a new workspace would renew it
    call(WorkspaceCalls.delete_snapshot, ANN, "s", "1")
    assert count_lasting_blobs(world) == 0


def test_old_layers_are_deleted_after_their_merge(tmp_path):
    create_workspace(world := JudicatorHarness(tmp_path))
    world.machine("e", "s")
    layers = (put_layer(world, b"merged"),)
    update = Update(workspace="w", generation=0, sequence=1, layers=layers)
    world.judicator.channel.call(WorkspaceCalls.update_workspaces, "e", Updates((update,)))
    assert count_lasting_blobs(world) == 1


def test_a_checkpoint_counts_toward_the_quota(tmp_path):
    create_workspace(world := JudicatorHarness(tmp_path, user_storage=20_000))
    world.machine("e", "s")
    world.work()
    digest, size = world.blobs.put([bytes(20_000)], UserName(""))
    layers = (Content(digest=digest, size=size),)
    update = Update(workspace="w", generation=0, sequence=1, layers=layers)
    with pytest.raises(StorageFull):
        world.judicator.channel.call(WorkspaceCalls.update_workspaces, "e", Updates((update,)))


def test_a_new_layer_is_refused_before_its_upload(tmp_path):
    setup = create_workspace(world := JudicatorHarness(tmp_path, user_storage=20_000))
    world.machine("e", "s")
    world.work()

    def plan(layer):
        update = Update(workspace="w", generation=0, planned_layer=layer)
        world.judicator.channel.call(WorkspaceCalls.update_workspaces, "e", Updates((update,)))

    small = Content(digest=Digest("a" * 64), size=1)
    plan(small)
    with pytest.raises(StorageFull, match="You have stored"):
        plan(Content(digest=small.digest, size=20_000))

    holders = {ANN: BlobHolder(awaits_deletion=True)}
    deleted = BlobRecord(digest=Digest("b" * 64), size=100_000, holders=holders)
    world.store.replace_blob_records({deleted.digest: deleted}, {})
    world.pass_time(3)
    world.judicator.storage(ANN)
    with pytest.raises(StorageFull, match="deleted files"):
        plan(small)
    plan(setup.layers[0])


def test_early_checkpoints_leave_half_of_the_quota_for_other_files(tmp_path):
    create_workspace(world := JudicatorHarness(tmp_path, user_storage=100_000))
    world.machine("e", "s")

    def plan_layer(size, *, is_early):
        layer = Content(digest=Digest("0" * 64), size=size)
        update = Update(workspace="w", generation=0, planned_layer=layer, is_early=is_early)
        world.judicator.channel.call(WorkspaceCalls.update_workspaces, "e", Updates((update,)))

    plan_layer(30_000, is_early=True)
    plan_layer(60_000, is_early=False)
    with pytest.raises(StorageFull):
        plan_layer(60_000, is_early=True)
