"""The collector deletes no file of any kind of object, and all of them once the objects are gone."""

from __future__ import annotations

import shutil

import pytest

from accord.client import Client
from accord.config import Settings
from accord.core.model.ids import Digest
from accord.judicator.daemons.file_deleter import CollectBlobs
from accord.judicator.handlers.environments import REFERENCE_READERS
from accord.judicator.records.dependency_files import DeleteUnusedFileLists
from accord.stores.factory import open_storage
from accord.system.clock import SystemClock
from tests.support.blob_holders import HOLDERS, make_text, upload
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

DAY_SECONDS = 86400


def collect(server: RunningServer) -> set[Digest]:
    """Stop the server, collect as if days had passed, and return the blobs that are left."""
    server.stop()
    with open_storage(Settings(data=str(server.data))) as (store, blobs):
        store.index_values(REFERENCE_READERS)
        before = {*blobs.digests()}
        collector = CollectBlobs(store, blobs, SystemClock(), DAY_SECONDS, (), lambda: False)
        collector.repair(before, store.now())
        later = store.now() + 3 * DAY_SECONDS
        DeleteUnusedFileLists(store).run(later)
        while collector.run(later):
            pass
        left = {*blobs.digests()}
        # This also finds the loss of a file that no step reads.
        for kind, document in store.dump():
            lost = [digest for digest in before - left if digest.encode() in document]
            assert not lost, f"A {kind} names deleted blobs: {document[:200]!r}"
    return left


@pytest.mark.requires("sandbox", "root", "busybox")
@pytest.mark.timeout(600)
def test_every_holder_keeps_its_blobs_until_it_is_deleted(tmp_path):
    server = RunningServer(tmp_path / "data", ["--slots", "2"])
    server.start()
    try:
        with Client(server.url) as client:
            unused = upload(client, make_text())["sha256"]
            holders = [holder(client) for holder in HOLDERS]
            for steps in holders:
                next(steps)
            assert unused not in collect(server)

            # The caches would hide a loss. The file instance_key stays, or the executor would count
            # as another one with the same name until its old lease has ended.
            for directory in server.data.glob("executor/*/"):
                shutil.rmtree(directory)
            server.start()
            for steps in holders:
                next(steps)
                assert not [*steps]
            poll_until(lambda: not client.count(), description="the batch's tasks are deleted")
            assert not collect(server)
    finally:
        server.stop()
