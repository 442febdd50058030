"""The images of workspaces on a server whose disk has 400 MiB and 20,000 inodes."""

import os
import shutil
import subprocess
import tempfile

import pytest

from accord.client import Client, Unavailable
from accord.client.workspaces import WorkspaceClient
from accord.core.model.limits import MIB
from tests.support.command_line import accord
from tests.support.images import build_image, entry
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    require("mounts")
    disk = tmp_path_factory.mktemp("disk")
    options = "size=400m,nr_inodes=20000,mode=755"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", disk], check=True)
    running = RunningServer(disk / "data", ACCORD_WORKSPACES_USER_SHARE="0.2")
    try:
        running.start()
        running.restore()
        yield running
    finally:
        running.stop()
        subprocess.run(["umount", "-l", disk], check=True)


@pytest.fixture
def client(server):
    with Client(server.url) as opened:
        yield opened


def start_workspace(server, api, directory, image_mib):
    """Create a workspace from a new image of this size, and return its ID."""
    image = build_image(directory, [entry("large", b"x" * image_mib * MIB)])
    name = f"image{image_mib}"
    assert accord(server, "env", "create", name, "--image", image).returncode == 0
    return api.create(name, memory=64 * MIB).id


def test_a_user_has_only_a_share_of_the_space_for_images(server, client, tmp_path):
    with pytest.raises(Unavailable, match=r"offers a user .* for images"):
        start_workspace(server, WorkspaceClient(client), tmp_path, 45)


def test_an_unused_image_is_deleted_before_any_workspace_is_ended(server, client, tmp_path):
    api = WorkspaceClient(client)
    api.delete(start_workspace(server, api, tmp_path, 30))
    # Images must leave 80 MiB of this disk free, and workspaces 60 MiB.
    with tempfile.TemporaryFile(dir=server.data) as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(server.data).free - 70 * MIB)
        poll_until(lambda: shutil.disk_usage(server.data).free > 80 * MIB)


@pytest.mark.requires("mounts")
def test_where_writes_cannot_be_limited_a_full_workspace_has_caused_its_loss(tmp_path):
    running = RunningServer(tmp_path / "data", ACCORD_WORKSPACES_DISK_BYTES="20M")
    hide_loop_devices = 'mount --bind /dev/null /dev/loop-control; exec "$@"'
    running.python = ("unshare", "-m", "sh", "-c", hide_loop_devices, "sh", *running.python)
    running.start()
    try:
        with Client(running.url) as client:
            api = WorkspaceClient(client)
            workspace = api.create().id
            process = api.start(workspace, "head -c 30M /dev/zero > large; sleep 600")
            with pytest.raises(Unavailable, match="exceeded the limit of 20") as raised:
                api.wait(process, print)
            assert raised.value.document["caused_by"] == "workspace"
            api.restore(workspace)
            assert api.wait(api.start(workspace, "[ -e large ]"), print).exit_code == 1
    finally:
        running.stop()


def run_in_new_image(server, client, directory, name, files):
    """Run a task in an image with these entries, and return its first replica's error."""
    image = build_image(directory, files)
    assert accord(server, "env", "create", name, "--image", image).returncode == 0
    task_id = client.submit(execute=["true"], environment=name).id
    return client.wait(task_id).raw["replicas"][0]["error"]


def test_a_tasks_image_takes_no_space_that_a_workspace_needs(server, client, tmp_path):
    api = WorkspaceClient(client)
    workspace = api.create(memory=64 * MIB).id
    api.wait(api.start(workspace, "head -c 2M /dev/zero > file"), print)

    # This would leave 40 MiB: enough beside tasks, but not beside a workspace.
    size = shutil.disk_usage(server.data).free - 40 * MIB
    assert (
        run_in_new_image(server, client, tmp_path, "large", [entry("a", bytes(size))]) == "no_space"
    )

    assert api.get(workspace).restarts == []
    api.delete(workspace)


def test_a_tasks_image_has_only_its_users_share_of_the_inodes(server, client, tmp_path):
    count = int(0.7 * (os.statvfs(server.data).f_favail - 4000))
    files = [entry(f"file{number}") for number in range(count)]
    assert run_in_new_image(server, client, tmp_path, "crowded", files) == "no_space"
