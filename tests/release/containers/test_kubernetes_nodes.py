"""Nodes started as the Kubernetes manifests specify find each other and form one cluster. No container
engine is needed: each gets its own network namespace, host name and hosts file.
"""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from accord.boot.data_dir import DataLayout
from tests.release.containers.test_deploy import pods
from tests.support.chaos.network import Network, probe_namespaces, run_tool
from tests.support.requirements import skip_missing_dependency
from tests.support.running_server import GatewayClient, clean_env
from tests.support.waiting import poll_until

NAMES = ("judicator-0", "judicator-1", "judicator-2")
_INSIDE = """
hostname "$0" && mount --bind "$1" /etc/hosts && mount --bind "$2" /etc/resolv.conf && shift 2 && exec "$@"
"""


class Container:
    """One machine on the network, with its own host name, hosts file and resolver."""

    def __init__(
        self, network: Network, name: str, hosts: Path, resolver: Path, directory: Path
    ) -> None:
        self.name = name
        self._folder = directory
        self._prefix = [
            "nsenter",
            f"--net={network.namespace_path(name)}",
            "unshare",
            "--mount",
            "--uts",
        ]
        self._prefix += ["sh", "-c", _INSIDE, name, str(hosts), str(resolver)]
        self._prefix += [sys.executable, "-m", "accord"]

    def start(self, arguments: list[str], env: dict[str, str]) -> subprocess.Popen[bytes]:
        """Run the image's program there."""
        self._folder.mkdir(exist_ok=True)
        with (self._folder / "node.log").open("ab") as log:
            return subprocess.Popen(
                [*self._prefix, *arguments], env=self._env(env), stdout=log, stderr=log
            )

    def is_ready(self) -> bool:
        """Whether its node has come up."""
        return DataLayout(self._folder / "data").url_file.exists()

    def accord(self, *arguments: str) -> str:
        """What a command prints there."""
        argv = [*self._prefix, *arguments]
        return subprocess.run(
            argv, env=self._env({}), stdout=subprocess.PIPE, text=True, check=True
        ).stdout

    def is_healthy(self) -> bool:
        """Run its health check."""
        try:
            return "works" in self.accord("node", "status", "--local")
        except subprocess.CalledProcessError:
            return False

    def _env(self, env: dict[str, str]) -> dict[str, str]:
        return clean_env(ACCORD_DATA=str(self._folder / "data"), **env)


@pytest.fixture
def network() -> Iterator[Network]:
    """A virtual network for this test only."""
    reason = probe_namespaces()
    if reason:
        skip_missing_dependency(reason)
    bridge = Network()
    yield bridge
    bridge.remove()


@pytest.fixture
def resolver(network, tmp_path) -> Iterator[Path]:
    """A resolv.conf whose name server never responds, as at a site without internet access."""
    network.ensure_host(NAMES[0])  # there is a bridge from now on
    path = tmp_path / "resolv.conf"
    path.write_text(f"nameserver {network.bridge_address}\n", encoding="ascii")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind((network.bridge_address, 53))
        yield path


def pod_command(name: str) -> tuple[list[str], dict[str, str]]:
    """Arguments and variables of the pod of that name."""
    (container,) = dict(pods())[name.partition("-")[0]]["containers"]
    env = {variable["name"]: variable.get("value", name) for variable in container["env"]}
    filled = {key: value.replace("$(ACCORD_NODE_NAME)", name) for key, value in env.items()}
    return container["args"], filled


@pytest.mark.timeout(900)
def test_judicators_in_pods_find_each_other_after_address_changes(network, resolver, tmp_path):
    addresses = [network.ensure_host(pod) for pod in NAMES]
    hosts = tmp_path / "hosts"

    def write_hosts(*gone: str) -> None:
        lines = ["127.0.0.1 localhost"]
        for name, address in zip(NAMES, addresses, strict=True):
            if name not in gone:
                lines.append(f"{address} judicator {name}.judicator")
        hosts.write_text("\n".join(lines) + "\n", encoding="ascii")

    write_hosts()
    containers = [Container(network, pod, hosts, resolver, tmp_path / pod) for pod in NAMES]
    init_argv = ["cluster", "init", "--data", "authority", "--tokens", "tokens"]
    subprocess.run(
        [sys.executable, "-m", "accord", *init_argv], cwd=tmp_path, env=clean_env(), check=True
    )
    extra_env = {"ACCORD_NODE_AUTHORITY": str(tmp_path / "authority" / "node")}
    with run_containers(containers, extra_env):
        token = containers[0].accord("token", "create", "--user", "ada", "--role", "admin").strip()
    # an engine that is started again reassigns addresses: here each node gets another's
    addresses.append(addresses.pop(0))
    for pod, address in zip(NAMES, addresses, strict=True):
        space = Path(network.namespace_path(pod)).name
        run_tool("ip", "-n", space, "addr", "flush", "dev", "eth0")
        run_tool("ip", "-n", space, "addr", "add", f"{address}/24", "dev", "eth0")
    write_hosts()
    gateway = Container(network, "gateway-0", hosts, resolver, tmp_path / "gateway")
    site = GatewayClient()
    site.url = f"http://{network.ensure_host(gateway.name)}:7000"
    joining = {"ACCORD_NODE_JOIN": str(tmp_path / "tokens" / "gateway")}
    with run_containers(containers, extra_env), run_containers([gateway], joining):
        assert "ada" in containers[1].accord("token", "list")
        run_tool(
            "ip", "-n", Path(network.namespace_path(NAMES[2])).name, "link", "set", "eth0", "down"
        )
        write_hosts(NAMES[2])

        def shows_the_loss() -> bool:
            try:
                output = gateway.accord("status", "--url", site.url, "--token", token)
            except subprocess.CalledProcessError:  # users are affected until the failover ends
                return False
            return "unreachable" in output and all(name in output for name in NAMES[:2])

        poll_until(shows_the_loss, 90.0, "the other judicators report the loss")


@contextmanager
def run_containers(containers: list[Container], extra_env: dict[str, str]) -> Iterator[None]:
    """Start all containers at once and keep them running for the ``with`` block."""
    started: list[subprocess.Popen[bytes]] = []
    try:
        for container in containers:
            arguments, env = pod_command(container.name)
            started.append(container.start(arguments, env | extra_env))
        for container in containers:
            poll_until(container.is_ready, 120.0, f"{container.name} is ready")
        for container in containers:
            poll_until(container.is_healthy, 60.0, f"{container.name} is healthy")
        yield
    finally:
        for process in started:  # all at once: the last two could not hand over to anybody
            process.terminate()
        for process in started:
            process.wait()
