"""A workspace's checkpoints cannot take the disk beyond its user's quota."""

import io

import pytest

from accord.client import Client, StorageFull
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
