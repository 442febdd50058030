"""An executor's pulls into its cache: who shares a layer, and how the room is bounded."""

from __future__ import annotations

import gzip
import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from accord.apps.workspaces.executor.pulls import Puller
from accord.apps.workspaces.executor.shares import ImageShares
from accord.apps.workspaces.images.references import Reference
from accord.apps.workspaces.model import Setup, Workspace
from accord.apps.workspaces.protocol import NoRoom, Resolve
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.config import SandboxSettings
from accord.core.model.errors import PullFailed, TooLarge
from accord.core.model.limits import MIB
from accord.core.model.spec import Environment
from accord.executor.stopping import Stopped
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.integration.executor import test_environments
from tests.support.fake_registry import ARCHITECTURE, digest_of, run_fake_registry, stall
from tests.support.images import entry, hard_link, make_tar
from tests.support.requirements import require
from tests.support.uids import FIRST_UID
from tests.support.waiting import poll_until

provider = test_environments.provider
machine = test_environments.machine


def make_layer(name: str, data: bytes = b"") -> bytes:
    return gzip.compress(make_tar([entry(name, data)]), 1, mtime=0)


BASE = make_layer("base")


class Node:
    """A cache of which a user may hold half of what others leave."""

    def __init__(self, machine, registry, max_bytes=8 * MIB):
        machine.restart(max_bytes)
        self.machine = machine
        self.registry = registry
        self.credentials = machine.directory / "config.json"
        self.credentials.write_text("{}")
        settings = WorkspaceSettings(
            registries=(registry.address,),
            registry_credentials=str(self.credentials),
            user_share=0.5,
        )
        shares = ImageShares(lambda: machine.cache.capacity, max_bytes)
        self.puller = Puller(settings, shares, machine.cache._inputs, SystemClock())

    def publish(self, *layers):
        reference = Reference(self.registry.address, "a", self.registry.publish("latest", *layers))
        image = self.puller.resolve(Resolve(reference=reference), ARCHITECTURE)
        return Environment(name="a", image=image)

    def hold(self, image, user="ann", pool="", on_wait=lambda _: None):
        workspace = Workspace(id="w", user=user, pool=pool, template="", setup=Setup())
        return self.puller.hold(self.machine.cache, image, workspace, on_wait)

    def use(self, image, *arguments, **options):
        """Return the names of the files in the image's last layer."""
        with self.hold(image, *arguments, **options) as root:
            return sorted(path.name for path in Path(root.directory, root.layers[-1]).iterdir())

    def count_downloads(self, layer):
        return len(self.registry.downloads[digest_of(layer)])


@pytest.fixture
def node(machine):
    with run_fake_registry() as registry:
        yield Node(machine, registry)


def test_layers_are_downloaded_in_parallel_and_each_once(node):
    layers = [make_layer(name) for name in "ab"]
    images = [node.publish(BASE, layer) for layer in layers]
    node.registry.faults[digest_of(BASE)] = [stall]
    with ThreadPoolExecutor(8) as pool:
        names = pool.map(node.use, images * 4, ["ann"] * 4 + ["bob"] * 4)
        poll_until(lambda: all(map(node.count_downloads, layers)))
        node.registry.may_continue.set()
    assert [*names] == [["a"], ["b"]] * 4
    assert [*map(node.count_downloads, [BASE, *layers])] == [1, 1, 1]
    assert node.puller.shares.list_reserved() == {}
    assert sorted(node.machine.cache.list_layer_ids(9)) == sorted(
        digest_of(x)[7:15] for x in [BASE, *layers]
    )


def test_a_pull_outlives_a_request_that_gives_up(node):
    def give_up(describe):
        assert describe() == f"Pulling a: 0 bytes of {len(BASE)} bytes."
        raise Stopped

    image = node.publish(BASE)
    node.registry.faults[digest_of(BASE)] = [stall]
    with pytest.raises(Stopped):
        node.use(image, on_wait=give_up)
    node.puller.cancel_unwanted()
    node.registry.may_continue.set()
    assert (node.use(image), node.count_downloads(BASE)) == (["base"], 1)


def test_a_digest_reaches_no_uploaded_layer(node):
    node.machine.acquire_image(BASE, make_layer("top"))
    image = node.publish(BASE)
    del node.registry.files[digest_of(BASE)]
    with pytest.raises(PullFailed, match=f"no longer has the image {image.image.pinned_reference}"):
        node.use(image)


def test_a_cached_layer_is_only_for_its_pool_and_its_account(node):
    login = {"username": "team", "password": "example"}
    node.credentials.write_text(json.dumps({"auths": {node.registry.address: login}}))
    node.use(image := node.publish(BASE), "ann", "lab")
    del node.registry.files[digest_of(BASE)]
    assert node.use(image, "bob", "lab") == ["base"]
    with pytest.raises(PullFailed):
        node.use(image, "ann", "other")
    node.credentials.write_text("{}")
    with pytest.raises(PullFailed):
        node.use(image, "ann", "lab")


def test_a_download_in_progress_counts_toward_its_users_share(node):
    first, second = (make_layer(name, os.urandom(5 * MIB // 4)) for name in "ab")
    node.registry.faults[digest_of(first)] = [stall]
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(node.registry.may_continue.set)
        pool.submit(node.use, node.publish(first))
        poll_until(lambda: node.count_downloads(first))
        with pytest.raises(NoRoom, match="your share"):
            node.use(node.publish(second))
        assert node.count_downloads(second) == 0
        assert node.use(node.publish(second), "bob") == ["b"]


def test_an_image_without_room_waits_without_further_downloads_and_then_evicts(node):
    layers = [make_layer(name, bytes(3 * MIB)) for name in "abc"]
    first, second, third = map(node.publish, layers)
    with node.hold(first):
        for _ in range(2):
            with pytest.raises(NoRoom):
                node.use(second)
        assert node.count_downloads(layers[1]) == 1
    assert (node.use(second), node.use(third)) == (["b"], ["c"])
    assert len(node.machine.list_files("layers")) == 2


def test_an_image_that_does_not_fit_the_disk_is_downloaded_once(node, monkeypatch):
    image = node.publish(layer := make_layer("a", bytes(3 * MIB)))
    disk = SimpleNamespace(f_blocks=MIB, f_bavail=2 * MIB, f_frsize=1, f_files=MIB, f_favail=MIB)
    statvfs = os.statvfs
    monkeypatch.setattr(
        os, "statvfs", lambda p: disk if str(p).endswith("environments") else statvfs(p)
    )
    node.machine.restart(8 * MIB)
    for _ in range(2):
        with pytest.raises(NoRoom, match="disk"):
            node.use(image)
    assert node.count_downloads(layer) == 1


@pytest.fixture
def small_node(tmp_path):
    """A node whose layers may take 2,400 inodes, and a user's 1,200."""
    require("mounts")
    subprocess.run(["mount", "-t", "tmpfs", "-o", "nr_inodes=7000", "small", tmp_path], check=True)
    try:
        # A provider sees only the mounts that are older than itself.
        own = LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)
        with closing(own), run_fake_registry() as registry:
            yield Node(test_environments.Machine(own, tmp_path), registry, 1000 * MIB)
    finally:
        subprocess.run(["umount", "--lazy", tmp_path], check=True)


def make_files(directory, count):
    return make_tar([entry(f"{directory}/{number}") for number in range(count)])


def test_a_user_leaves_inodes_for_another(small_node):
    node = small_node
    with node.hold(node.publish(make_files("a", 1000))):
        with pytest.raises(NoRoom, match="your share of the inodes"):
            node.use(node.publish(make_files("b", 500)))
        assert node.use(node.publish(make_files("c", 500)), "bob") == ["c"]


def test_whiteouts_count_for_the_inodes_that_they_really_take(small_node):
    node = small_node
    opaque = make_layer("a/.wh..wh..opq")
    assert node.use(node.publish(make_files("a", 500), opaque)) == ["a"]

    with pytest.raises(NoRoom, match="inodes"):
        node.use(node.publish(make_files("a", 800), opaque))
    assert node.machine.list_files("staging") == []
    assert node.machine.cache.disk.inode_shares.list_reserved() == {}


def test_idle_layers_make_room_for_inodes_also_after_a_restart(small_node):
    node = small_node
    for name in "abcd":
        assert node.use(node.publish(make_files(name, 900))) == [name]
        node.machine.restart(1000 * MIB)
    assert len(node.machine.list_files("layers")) == 2


def test_links_cannot_take_an_image_beyond_the_share(node):
    copy = make_tar([hard_link("copy", "a")])
    assert node.use(node.publish(make_layer("a", bytes(MIB // 2)), copy)) == ["a", "copy"]
    with pytest.raises(TooLarge, match="environment_bytes"):
        node.use(node.publish(make_layer("a", bytes(3 * MIB)), copy))
    assert node.machine.list_files("staging") == []
