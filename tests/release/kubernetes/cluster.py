"""A Kubernetes cluster of three real nodes (see ``nodes.sh``), and the commands that use it."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.release.kubernetes import images
from tests.support.conda_programs import install_for_tests
from tests.support.helm import install_helm
from tests.support.paths import ROOT
from tests.support.requirements import require
from tests.support.running_server import clean_env

KUBERNETES_VERSION = "1.34"
NODE_NUMBERS = (1, 2, 3)
MACHINE_ADDRESS = "10.24.0.2"
"""Where pods reach the machine that runs the tests."""
COMMAND_TIMEOUT_SECONDS = 1200
_NODES_SCRIPT = Path(__file__).with_name("nodes.sh")
_CONTENT_DIR = "state/n1/containerd/io.containerd.content.v1.content/blobs/sha256"


class Cluster:
    """The cluster that runs in a directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.env = clean_env(
            K8S=str(directory),
            KUBECONFIG=str(directory / "state" / "config"),
            KUBECACHEDIR=str(directory / "cache"),
            PATH=f"{install_helm().parent}:{directory}/tools/bin:{os.environ['PATH']}",
        )
        """The environment in which ``kubectl`` and ``helm`` use this cluster."""

    def try_run(self, *argv: str | Path, given: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command in the repository's root, with ``given`` as its input."""
        return subprocess.run(
            argv,
            env=self.env,
            cwd=ROOT,
            input=given,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_SECONDS,
            check=False,
        )

    def run(self, *argv: str | Path, given: str = "") -> str:
        """Run a command and return its stdout. Fails the test with its output on error."""
        result = self.try_run(*argv, given=given)
        assert result.returncode == 0, f"{argv}: {result.stdout[-4000:]}{result.stderr[-4000:]}"
        return result.stdout.strip()

    def control(self, *arguments: str | int | Path) -> str:
        """Run a command of ``nodes.sh``."""
        return self.run(_NODES_SCRIPT, *map(str, arguments))

    def load_image(self, tag: str, package: Path = ROOT / "src" / "accord") -> None:
        """Give every node the image ``accord:TAG``, which has this source of the package."""
        listing = [line.split() for line in self.control("ctr", 1, "images", "list").splitlines()]
        name, _, digest, *_ = next(row for row in listing if row[0].endswith(images.BASE_IMAGE))
        manifest = self._read_blob(digest)
        archive = self.directory / f"{tag}.tar"
        images.write_derived_image(
            archive,
            name.replace(images.BASE_IMAGE, f"accord:{tag}"),
            manifest,
            self._read_blob(manifest["config"]["digest"]),
            images.pack_source(package, self.directory / "sources" / tag),
        )
        for number in NODE_NUMBERS:
            self.control("ctr", number, "images", "import", "--local", archive)
        archive.unlink()

    def _read_blob(self, digest: str) -> Any:
        return json.loads((self.directory / _CONTENT_DIR / digest.partition(":")[2]).read_bytes())


@contextmanager
def open_cluster() -> Iterator[Cluster]:
    """Yield a new cluster, or the running one in the directory ``TESTS_KUBERNETES_DIR``.

    If that directory has none, one is started there and left running.
    """
    require("root", "cgroup v1", "etcd", "busybox", "iptables", "jq", "openssl", "curl")
    if kept := os.environ.get("TESTS_KUBERNETES_DIR"):
        cluster = Cluster(Path(kept))
        if not (cluster.directory / "state").exists():
            _start(cluster)
        yield cluster
        return
    # a short name: the paths of its sockets have at most 108 characters
    cluster = Cluster(Path(tempfile.mkdtemp(prefix="ack", dir="/tmp")))
    try:
        _start(cluster)
        yield cluster
    finally:
        if (cluster.directory / "state").exists():
            cluster.control("down")
        shutil.rmtree(cluster.directory)


def _start(cluster: Cluster) -> None:
    assert not Path("/run/netns/k8s0").exists(), "A cluster runs already. Set TESTS_KUBERNETES_DIR."
    specs = [f"kubernetes-{part} {KUBERNETES_VERSION}.*" for part in ("client", "node", "server")]
    programs = install_for_tests(f"kubelets-{KUBERNETES_VERSION}", *specs, "cni-plugins", "runc")
    cluster.directory.mkdir(exist_ok=True)
    tools = cluster.directory / "tools"
    tools.unlink(missing_ok=True)
    tools.symlink_to(programs.parent)
    cluster.control("tools")
    archive = cluster.directory / "base.tar"
    if not archive.exists():
        images.build_base_image(archive)
    cluster.control("up", len(NODE_NUMBERS), archive)
