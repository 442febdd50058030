"""Machines join ``accord up`` with one command, each in its own network namespace if available."""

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

from accord.cli.admin.launcher import find_free_ports
from accord.cli.connection import is_reachable
from accord.client import Client, spec
from accord.core.cluster import join_token
from tests.support.chaos.network import Network, probe_namespaces, run_tool
from tests.support.command_line import accord
from tests.support.paths import ROOT
from tests.support.running_server import RunningServer, clean_env
from tests.support.waiting import poll_until

GUIDE = ROOT / "docs" / "howto" / "administration" / "migrate-to-cluster.md"
TASK_COUNT = 150
LARGE_INPUT = "x" * 300_000
"""Too large to be inlined in a task document, so it is transferred as a blob."""
ECHO_PROGRAM = "import sys, time; time.sleep(0.1); print(sys.argv[1], sys.stdin.read())"


class JoinedMachine:
    """Another machine. ``space`` is its network namespace, if it has one."""

    def __init__(self, directory: Path, number: int, space: str = "") -> None:
        self._argv = ["nsenter", f"--net={space}"] if space else []
        self._argv += [sys.executable, "-m", "accord", "node", "join"]
        self._data = directory
        self.log_path = directory.with_suffix(".log")
        self._uid = str(410_000 + 10_000 * number)
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *arguments: str) -> None:
        argv = [*self._argv, *arguments, "--data", str(self._data), "--executor-slots", "1"]
        env = clean_env(ACCORD_EXECUTOR_FIRST_UID=self._uid)
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(argv, stdout=log, stderr=log, env=env)

    def kill(self) -> None:
        """As if its power had failed."""
        if self.process is not None:
            boot = psutil.Process(self.process.pid)
            for process in (boot, *boot.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):  # programs come and go
                    process.kill()
            self.process.wait()

    def is_listening(self) -> bool:
        """Return whether others could open a connection to it."""
        assert self.process is not None
        boot = psutil.Process(self.process.pid)
        connections = []
        for item in (boot, *boot.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                connections += item.net_connections("inet")
        return any(item.status == psutil.CONN_LISTEN for item in connections)


@pytest.fixture
def network() -> Iterator[Network | None]:
    """A virtual network, or None if unavailable: then all machines share the host's."""
    bridge = None if probe_namespaces() else Network()
    yield bridge
    if bridge:
        bridge.remove()


@pytest.fixture
def machines(tmp_path: Path, network: Network | None) -> Iterator[list[JoinedMachine]]:
    joined = []
    for number, name in enumerate(("one", "two")):
        if network:
            network.ensure_host(name)
        joined.append(
            JoinedMachine(tmp_path / name, number, network.namespace_path(name) if network else "")
        )
    yield joined
    for machine in joined:
        if machine.process is not None and machine.process.poll() is None:
            machine.process.terminate()
            machine.process.wait(60)


@pytest.fixture
def laptop(
    tmp_path: Path, network: Network | None, machines: list[JoinedMachine]
) -> Iterator[RunningServer]:
    (port,) = find_free_ports(1)
    host = network.bridge_address if network else "127.0.0.1"
    options = ["--join", "--judicator-port", str(port), "--address", host, "--slots", "1"]
    running = RunningServer(tmp_path / "accord", options)
    running.start()
    yield running
    running.stop()


def address_in(token: str) -> tuple[str, str]:
    """Return the host and the port to which a join token leads."""
    host, _, port = join_token.decode_unverified(token).judicators[0].rpartition(":")
    return host, port


def count_online(client: Client) -> int:
    return sum(executor.state == "online" for executor in client.executors())


@pytest.mark.timeout(900)
def test_machines_join_and_vanish_during_a_batch_and_nothing_is_lost(
    laptop: RunningServer, machines: list[JoinedMachine], network: Network | None
) -> None:
    first = machines[0]
    template = spec(ECHO_PROGRAM, language="python", stdin=LARGE_INPUT, args=["{n}"])

    with Client(laptop.url) as client:
        assert not join_token.decode_unverified(laptop.join).reusable
        first.start(laptop.join)
        created = accord(None, "token", "create", "--node", "executor", "--data", str(laptop.data))
        machines[1].start(created.stdout.decode().strip())
        poll_until(lambda: count_online(client) == 3, 240, description="three machines work")

        assert not first.is_listening()
        assert first.process is not None
        assert laptop.join not in psutil.Process(first.process.pid).cmdline()
        batch = client.create_batch(template=template, parameters={"n": {"range": [0, TASK_COUNT]}})

        def tasks_by_executor() -> Counter[str]:
            return Counter(
                t.raw["executor"] for t in client.list(batch=batch.id, status=["success"])
            )

        poll_until(
            lambda: len(tasks_by_executor()) == 3, 240, description="all three have run tasks"
        )

        first.kill()
        laptop.kill("judicator")
        if network:  # the other one gets another address
            space = Path(network.namespace_path("two")).name
            run_tool("ip", "-n", space, "addr", "flush", "dev", "eth0")
            run_tool(
                "ip",
                "-n",
                space,
                "addr",
                "add",
                network.bridge_address.replace(".254", ".77/24"),
                "dev",
                "eth0",
            )
        first.start()  # it needs no token any more

        result = client.wait_batch(batch.id, 240)
        assert (result.status, result.counts["success"]) == ("done", TASK_COUNT)
        lines = [(line["stdout"] or "").split(" ")[0] for line in client.batch_results(batch.id)]
        assert lines == [str(n) for n in range(TASK_COUNT)]
        poll_until(lambda: count_online(client) == 3, 60, description="all three are back")


class GuideRunner:
    """Runs the guide's commands on this machine, with j1.lab mapped to it and free ports."""

    def __init__(self, laptop: RunningServer, directory: Path) -> None:
        etcd, peer, mongodb, between, self.port = find_free_ports(5)
        host, judicator = address_in(laptop.join)
        self._env = clean_env(XDG_DATA_HOME=str(laptop.data.parent))
        self._ports: dict[str, dict[str, str | int]] = {
            "node run judicator": {
                "ACCORD_JUDICATOR_PORT": judicator,
                "ACCORD_ETCD_CLIENT_PORT": etcd,
                "ACCORD_ETCD_PEER_PORT": peer,
                "ACCORD_MONGODB_PORT": mongodb,
            },
            "node run gateway": {"ACCORD_GATEWAY_PORT": self.port},
        }
        self._words = {
            "~/.local/share": str(laptop.data.parent),
            "~": str(directory),
            "j1.lab": host,
            "2479": str(between),
        }
        self._folder = directory
        self._token = ""
        self.nodes: list[subprocess.Popen[bytes]] = []

    def follow(self, command: str, token_variable: str) -> None:
        for word, meant in self._words.items():
            command = command.replace(word, meant)
        argv = [sys.executable, "-m", "accord", *shlex.split(command)]
        for kind, ports in self._ports.items():
            if command.startswith(kind):
                env = self._env | {name: str(port) for name, port in ports.items()}
                if token_variable:
                    env[token_variable] = self._token
                self.nodes.append(subprocess.Popen(argv, env=env, cwd=self._folder))
                poll_until(
                    (Path(argv[-1]) / "run" / "url").exists, 240, description=f"{kind} works"
                )
                return
        result = subprocess.run(
            argv, env=self._env, cwd=self._folder, capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, f"accord {command}: {result.stderr}"
        if command.startswith("token"):
            self._token = result.stdout.strip()

    def stop(self) -> None:
        for node in reversed(self.nodes):
            node.terminate()
            node.wait(120)


@pytest.mark.timeout(1200)
def test_server_migrates_to_a_cluster_as_the_guide_describes(
    laptop: RunningServer, machines: list[JoinedMachine], tmp_path: Path
) -> None:
    machines[0].start(laptop.join)
    with Client(laptop.url) as client:
        before = client.run("echo before", language="bash").id
        poll_until(lambda: count_online(client) == 2, 240, description="the other machine works")
    laptop.stop()
    blocks = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL)
    commands = re.findall(r"(?:(\w+)=TOKEN )?accord (.+)", "".join(blocks))
    runner = GuideRunner(laptop, tmp_path)
    try:
        for token_variable, command in commands:
            if not command.startswith("node run executor"):  # the joined machine does the work
                runner.follow(command, token_variable)
        with Client(f"http://127.0.0.1:{runner.port}") as client:
            poll_until(lambda: is_reachable(client), 240, description="the website works")
            assert client.get(before).stdout == "before\n"
            assert client.run("echo after", language="bash", timeout=240).stdout == "after\n"
    finally:
        runner.stop()
