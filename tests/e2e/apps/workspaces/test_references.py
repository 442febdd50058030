"""Workspaces that start from an image's reference."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from accord.client import AccordClientError, Client, Invalid, NotFound
from accord.client.workspaces import WorkspaceClient
from tests.support.fake_registry import digest_of, run_fake_registry, stall
from tests.support.images import busybox_layer, entry, make_tar
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

NAME = "swebench/sweb.eval.x86_64.scikit-learn_1776_scikit-learn-10297"


@pytest.fixture(scope="module")
def registry():
    with run_fake_registry() as server:
        yield server


@pytest.fixture(scope="module")
def api(tmp_path_factory, registry):
    require("uid range")
    server = RunningServer(
        tmp_path_factory.mktemp("references") / "data",
        ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry.address}",
        ACCORD_WORKSPACES_USER_SHARE="1",
        ACCORD_EXECUTOR_ENVIRONMENT_BYTES="16M",
    )
    server.start()
    server.restore()
    with Client(server.url) as client:
        yield WorkspaceClient(client)
    server.stop()


def publish(registry, tag, size=0):
    """Return the digests of a new image's manifest and of its own layer."""
    layer = make_tar([entry("tag", tag), entry("data", os.urandom(size + 8))])
    return registry.publish(tag, make_tar(busybox_layer()), layer), digest_of(layer)


def create(api, template):
    return api.create(template, memory=32 << 20)


def read_tag(api, workspace):
    output = bytearray()
    api.wait(api.start(workspace, "cat /tag"), lambda _, data: output.extend(data))
    return output.decode()


def test_rollouts_share_one_lookup_and_one_pull_whose_progress_they_show(api, registry):
    manifest, layer = publish(registry, "shared")
    registry.faults[layer] = [stall]

    def list_progress():
        items = api.list_all()
        return [item.pull_progress for item in items if item.state == "pulling"]

    with ThreadPoolExecutor(4) as pool:
        created = pool.map(create, [api] * 4, [f"{NAME}:shared"] * 4)
        progress = poll_until(list_progress)
        registry.may_continue.set()
    assert progress[0].startswith(f"Pulling docker.io/{NAME}:shared: ")
    for workspace in (*created, create(api, f"{NAME}@{manifest}")):
        assert (workspace.state, workspace.image) == (
            "running",
            f"docker.io/{NAME}@{manifest}",
        )
        assert read_tag(api, workspace.id) == "shared"
    assert (len(registry.downloads["shared"]), len(registry.downloads[layer])) == (1, 1)


def test_a_workspace_keeps_its_digest_and_says_when_the_registry_has_lost_it(api, registry):
    manifest, layer = publish(registry, "old", 5 << 20)
    workspace = create(api, f"{NAME}:old").id
    api.pause(workspace)
    publish(registry, "evicting", 5 << 20)
    api.delete(create(api, f"{NAME}:evicting").id)
    registry.files["old"] = registry.files["evicting"]
    lost = registry.files.pop(layer)
    api.resume(workspace)
    with pytest.raises(AccordClientError, match=f"no longer has the image .*@{manifest}"):
        read_tag(api, workspace)
    registry.files[layer] = lost
    assert read_tag(api, workspace) == "old"


@pytest.mark.parametrize(
    ("template", "error", "message"),
    [
        ("debian", NotFound, "Name an image with its tag"),
        (f"{NAME}:missing", NotFound, "does not exist, or it is private"),
        ("localhost:1/a/b", Invalid, "pulls no images from localhost:1"),
    ],
)
def test_a_wrong_reference_is_explained(api, template, error, message):
    with pytest.raises(error, match=message):
        create(api, template)
