"""Nodes that are started just as the files for Kubernetes say find each other, and are one cluster.

No container engine is needed: each has a network, a host name and a list of names of its own, as an engine
would give it.
"""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from accord.apps.chaos.network import Network, missing, run
from accord.boot.data_dir import Layout
from tests.support.absent import absent
from tests.support.platforms import Site, clean_env
from tests.support.waiting import until
from tests.system.containers.test_deploy import pods

NAMES = ("judicator-0", "judicator-1", "judicator-2")
_INSIDE = """
hostname "$0" && mount --bind "$1" /etc/hosts && mount --bind "$2" /etc/resolv.conf && shift 2 && exec "$@"
"""


class Container:
    """One machine of the network, with its name, what names stand for there, and its name server."""

    def __init__(
        self, network: Network, name: str, hosts: Path, resolver: Path, folder: Path
    ) -> None:
        self.name = name
        self._folder = folder
        self._prefix = ["nsenter", f"--net={network.space(name)}", "unshare", "--mount", "--uts"]
        self._prefix += ["sh", "-c", _INSIDE, name, str(hosts), str(resolver)]
        self._prefix += [sys.executable, "-m", "accord"]

    def start(self, arguments: list[str], env: dict[str, str]) -> subprocess.Popen[bytes]:
        """Run the image's program there."""
        self._folder.mkdir(exist_ok=True)
        with (self._folder / "said").open("ab") as said:
            return subprocess.Popen(
                [*self._prefix, *arguments], env=self._env(env), stdout=said, stderr=said
            )

    def is_ready(self) -> bool:
        """Whether its node has come up."""
        return Layout(self._folder / "data").address.exists()

    def accord(self, *arguments: str) -> str:
        """What a command prints there."""
        argv = [*self._prefix, *arguments]
        return subprocess.run(
            argv, env=self._env({}), stdout=subprocess.PIPE, text=True, check=True
        ).stdout

    def works(self) -> bool:
        """What its health check says."""
        return "works" in self.accord("health")

    def _env(self, env: dict[str, str]) -> dict[str, str]:
        return clean_env(ACCORD_DATA=str(self._folder / "data"), **env)


@pytest.fixture
def network() -> Iterator[Network]:
    """Of this test alone."""
    why = missing()
    if why:
        absent(why)
    made = Network()
    yield made
    made.remove()


@pytest.fixture
def resolver(network, tmp_path) -> Iterator[Path]:
    """Names a server that never answers, as at a site without internet."""
    network.address(NAMES[0])  # there is a bridge from now on
    path = tmp_path / "resolv.conf"
    path.write_text(f"nameserver {network.outside}\n", encoding="ascii")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind((network.outside, 53))
        yield path


def of_pod(name: str) -> tuple[list[str], dict[str, str]]:
    """Arguments and variables of the pod of that name."""
    (container,) = dict(pods())[name.partition("-")[0]]["containers"]
    env = {one["name"]: one.get("value", name) for one in container["env"]}
    filled = {key: value.replace("$(ACCORD_NODE_NAME)", name) for key, value in env.items()}
    return container["args"], filled


@pytest.mark.timeout(900)
def test_judicators_in_pods_find_each_other_also_by_other_addresses(network, resolver, tmp_path):
    addresses = [network.address(one) for one in NAMES]
    hosts = tmp_path / "hosts"

    def write_hosts(*gone: str) -> None:
        lines = ["127.0.0.1 localhost"]
        for name, address in zip(NAMES, addresses, strict=True):
            if name not in gone:
                lines.append(f"{address} judicator {name}.judicator")
        hosts.write_text("\n".join(lines) + "\n", encoding="ascii")

    write_hosts()
    containers = [Container(network, one, hosts, resolver, tmp_path / one) for one in NAMES]
    made = ["cluster", "init", "--data", "authority", "--tokens", "tokens"]
    subprocess.run(
        [sys.executable, "-m", "accord", *made], cwd=tmp_path, env=clean_env(), check=True
    )
    given = {"ACCORD_NODE_AUTHORITY": str(tmp_path / "authority" / "node")}
    with together(containers, given):
        token = containers[0].accord("token", "create", "--user", "ada", "--role", "admin").strip()
    # an engine that is started again gives addresses anew: here each gets that of another one
    addresses.append(addresses.pop(0))
    for one, address in zip(NAMES, addresses, strict=True):
        space = Path(network.space(one)).name
        run("ip", "-n", space, "addr", "flush", "dev", "eth0")
        run("ip", "-n", space, "addr", "add", f"{address}/24", "dev", "eth0")
    write_hosts()
    gateway = Container(network, "gateway-0", hosts, resolver, tmp_path / "gateway")
    site = Site()
    site.url = f"http://{network.address(gateway.name)}:7000"
    joining = {"ACCORD_NODE_JOIN": str(tmp_path / "tokens" / "gateway")}
    with together(containers, given), together([gateway], joining):
        assert "ada" in containers[1].accord("token", "list")
        run("ip", "-n", Path(network.space(NAMES[2])).name, "link", "set", "eth0", "down")
        write_hosts(NAMES[2])
        told = gateway.accord("judicators", "--url", site.url, "--token", token)
        assert all(name in told for name in NAMES[:2])
        assert "unreachable" in told


@contextmanager
def together(containers: list[Container], given: dict[str, str]) -> Iterator[None]:
    """All of them, started at once and working until the ``with`` ends."""
    started: list[subprocess.Popen[bytes]] = []
    try:
        for container in containers:
            arguments, env = of_pod(container.name)
            started.append(container.start(arguments, env | given))
        for container in containers:
            until(container.is_ready, 120.0, f"{container.name} is ready")
        assert all(container.works() for container in containers)
        yield
    finally:
        for process in started:  # all at once: the last two could not hand over to anybody
            process.terminate()
        for process in started:
            process.wait()
