"""A workspace's files cannot take the disk beyond its user's quota."""

import io

import pytest

from accord.client import Client, StorageFull, Unavailable
from accord.client.workspaces import WorkspaceClient
from tests.support.running_server import RunningServer


@pytest.mark.requires("sandbox", "root")
def test_a_refused_checkpoint_is_not_uploaded(tmp_path):
    server = RunningServer(tmp_path / "data", ["--judicator-user-storage=10M"])
    server.start()
    try:
        with Client(server.url) as client:
            digest = client.upload(io.BytesIO(bytes(5 << 20)))["sha256"]
            api = WorkspaceClient(client)
            workspace = api.create(memory=64 << 20).id
            process = api.start(workspace, "head -c 8000000 /dev/urandom > file")
            api.wait(process, lambda *_: None)
            with pytest.raises(StorageFull):
                api.pause(workspace)
            assert {path.stem for path in server.data.glob("store/blobs/*/*/*")} == {digest}
    finally:
        server.stop()


@pytest.mark.requires("sandbox", "root")
def test_a_command_is_not_blamed_if_the_quota_has_no_room_for_its_new_sandbox(tmp_path):
    server = RunningServer(tmp_path / "data", ["--judicator-user-storage=60M"])
    server.start()
    try:
        with Client(server.url) as client:
            api = WorkspaceClient(client)
            paused, running = (api.create(memory=64 << 20).id for _ in range(2))
            api.wait(api.start(paused, "head -c 25M /dev/urandom > file"), lambda *_: None)
            api.pause(paused)
            api.wait(
                api.start(running, "head -c 45M /dev/urandom > file; sleep 1"), lambda *_: None
            )

            api.resume(paused)

            with pytest.raises(Unavailable, match="Pause or delete others"):
                api.start(paused, "true")
    finally:
        server.stop()
