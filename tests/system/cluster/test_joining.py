"""Machines join ``accord up`` by one command: in networks of their own, where this machine can have some."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from accord.apps.chaos.network import Network, missing, run
from accord.cli.admin.launcher import free_ports
from accord.cli.connection import answers
from accord.client import Client, spec
from accord.core.cluster import join_token
from tests.support.paths import ROOT
from tests.support.platforms import RunningPlatform, clean_env
from tests.support.waiting import until

GUIDE = ROOT / "docs" / "howto" / "grow.md"
TASKS = 150
LARGE = "x" * 300_000
"""More than lies in the document of a task: it comes and goes as a file."""
COUNT = "import sys, time; time.sleep(0.1); print(sys.argv[1], sys.stdin.read())"


class Joined:
    """Another machine. ``space`` is its network, if it has one."""

    def __init__(self, folder: Path, number: int, space: str = "") -> None:
        self._argv = ["nsenter", f"--net={space}"] if space else []
        self._argv += [sys.executable, "-m", "accord", "join"]
        self._data = folder
        self.said = folder.with_suffix(".said")
        self._uid = str(410_000 + 10_000 * number)
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *arguments: str) -> None:
        argv = [*self._argv, *arguments, "--data", str(self._data), "--executor-slots", "1"]
        env = clean_env(ACCORD_EXECUTOR_FIRST_UID=self._uid)
        with self.said.open("wb") as said:
            self.process = subprocess.Popen(argv, stdout=said, stderr=said, env=env)

    def kill(self) -> None:
        """As if its power had failed."""
        if self.process is not None:
            boot = psutil.Process(self.process.pid)
            for one in (boot, *boot.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):  # programs come and go
                    one.kill()
            self.process.wait()

    def listens(self) -> bool:
        """Return whether others could open a connection to it."""
        assert self.process is not None
        boot = psutil.Process(self.process.pid)
        found = []
        for one in (boot, *boot.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                found += one.net_connections("inet")
        return any(one.status == psutil.CONN_LISTEN for one in found)


@pytest.fixture
def network() -> Iterator[Network | None]:
    """None where this machine cannot have one: then all share its own."""
    made = None if missing() else Network()
    yield made
    if made:
        made.remove()


@pytest.fixture
def machines(tmp_path: Path, network: Network | None) -> Iterator[list[Joined]]:
    found = []
    for number, name in enumerate(("one", "two")):
        if network:
            network.address(name)
        found.append(Joined(tmp_path / name, number, network.space(name) if network else ""))
    yield found
    for one in found:
        if one.process is not None and one.process.poll() is None:
            one.process.terminate()
            one.process.wait(60)


@pytest.fixture
def laptop(
    tmp_path: Path, network: Network | None, machines: list[Joined]
) -> Iterator[RunningPlatform]:
    (port,) = free_ports(1)
    host = network.outside if network else "127.0.0.1"
    options = ["--join", "--judicator-port", str(port), "--address", host, "--slots", "1"]
    running = RunningPlatform(tmp_path / "accord", options)
    running.start()
    yield running
    running.stop()


def address_in(token: str) -> tuple[str, str]:
    """Return the host and the port to which a join token leads."""
    host, _, port = join_token.read(token).judicators[0].rpartition(":")
    return host, port


def online(client: Client) -> int:
    return sum(one.state == "online" for one in client.executors())


@pytest.mark.timeout(900)
def test_machines_join_and_vanish_during_a_batch_and_nothing_is_lost(
    laptop: RunningPlatform, machines: list[Joined], network: Network | None
) -> None:
    one = machines[0]
    template = spec(COUNT, language="python", stdin=LARGE, args=["{n}"])
    with Client(laptop.url) as client:
        for machine in machines:
            machine.start(laptop.join)
        until(lambda: online(client) == 3, 240, what="three machines work")
        assert not one.listens()
        batch = client.create_batch(template=template, parameters={"n": {"range": [0, TASKS]}})

        def taking_part() -> Counter[str]:
            return Counter(
                t.raw["executor"] for t in client.list(batch=batch.id, status=["success"])
            )

        until(lambda: len(taking_part()) == 3, 240, what="all three have run tasks")
        one.kill()
        laptop.kill("judicator")
        if network:  # the other one gets another address
            space = Path(network.space("two")).name
            run("ip", "-n", space, "addr", "flush", "dev", "eth0")
            run(
                "ip",
                "-n",
                space,
                "addr",
                "add",
                network.outside.replace(".254", ".77/24"),
                "dev",
                "eth0",
            )
        one.start()  # it needs no token any more
        done = client.wait_batch(batch.id, 240)
        assert (done.status, done.counts["success"]) == ("done", TASKS)
        lines = [line["stdout"].split(" ")[0] for line in client.batch_results(batch.id)]
        assert lines == [str(n) for n in range(TASKS)]
        until(lambda: online(client) == 3, 60, what="all three are back")


class Mover:
    """Follows the guide on this machine. What it calls j1.lab is here, on free ports."""

    def __init__(self, laptop: RunningPlatform, folder: Path) -> None:
        etcd, peer, mongodb, between, self.port = free_ports(5)
        host, judicator = address_in(laptop.join)
        self._env = clean_env(XDG_DATA_HOME=str(laptop.data.parent))
        self._ports: dict[str, dict[str, str | int]] = {
            "node judicator": {
                "ACCORD_JUDICATOR_PORT": judicator,
                "ACCORD_ETCD_CLIENT_PORT": etcd,
                "ACCORD_ETCD_PEER_PORT": peer,
                "ACCORD_MONGODB_PORT": mongodb,
            },
            "node gateway": {"ACCORD_GATEWAY_PORT": self.port},
        }
        self._words = {
            "~/.local/share": str(laptop.data.parent),
            "~": str(folder),
            "j1.lab": host,
            "2479": str(between),
        }
        self._folder = folder
        self.nodes: list[subprocess.Popen[bytes]] = []

    def follow(self, command: str) -> None:
        for word, meant in self._words.items():
            command = command.replace(word, meant)
        argv = [sys.executable, "-m", "accord", *shlex.split(command)]
        for kind, ports in self._ports.items():
            if command.startswith(kind):
                env = self._env | {name: str(port) for name, port in ports.items()}
                self.nodes.append(subprocess.Popen(argv, env=env, cwd=self._folder))
                until((Path(argv[-1]) / "run" / "url").exists, 240, what=f"{kind} works")
                return
        done = subprocess.run(
            argv, env=self._env, cwd=self._folder, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"accord {command}: {done.stderr}"
        if command.startswith("token"):
            self._words["TOKEN"] = done.stdout.strip()

    def stop(self) -> None:
        for node in reversed(self.nodes):
            node.terminate()
            node.wait(120)


@pytest.mark.timeout(1200)
def test_all_of_it_moves_to_a_cluster_as_the_guide_says(
    laptop: RunningPlatform, machines: list[Joined], tmp_path: Path
) -> None:
    machines[0].start(laptop.join)
    with Client(laptop.url) as client:
        before = client.run("echo before", language="bash").id
        until(lambda: online(client) == 2, 240, what="the other machine works")
    laptop.stop()
    blocks = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL)
    commands = re.findall(r"accord (.+)", "".join(blocks))
    mover = Mover(laptop, tmp_path)
    try:
        for command in commands:
            if not command.startswith("node executor"):  # who joined before does the work
                mover.follow(command)
        with Client(f"http://127.0.0.1:{mover.port}") as client:
            until(lambda: answers(client), 240, what="the website works")
            assert client.get(before).stdout == "before\n"
            assert client.run("echo after", language="bash", timeout=240).stdout == "after\n"
    finally:
        mover.stop()
