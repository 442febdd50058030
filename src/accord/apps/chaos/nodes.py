"""Run a local cluster's nodes as simulated machines, and inject faults into them."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Protocol

import psutil

from accord.apps.chaos.invariants import History
from accord.apps.chaos.network import Network, run_tool
from accord.boot.data_dir import LocalNode, NodePlacement
from accord.boot.process_tree import list_processes
from accord.client import AccordClientError, Client
from accord.clock import poll_until
from accord.core.model.errors import Unavailable

RECOVERY_TIMEOUT_SECONDS = 180.0
"""The cluster must run tasks again within this time after any fault."""
SERVER_PROCESS_NAMES = {"etcd": "etcd", "mongodb": "mongod"}
CLOCK_SKEW_SCRIPT = """
import os, time
right = time.time
time.time = lambda: right() + float(os.environ["OTHER_CLOCK"])
"""
"""Installed as sitecustomize.py, so Python runs it at startup. The monotonic clock is unaffected."""
SMALL_DISKS = {"executor": ("executor", "24m"), "judicator": ("mongodb", "900m")}
"""For the last node of each role: the directory to mount as a tmpfs, and its size."""
_HISTORY_EVENT_PATTERN = re.compile('"(term_started|claimed|result_accepted)"')


class IsolatedPlacement(NodePlacement):
    """Gives each node its own network namespace, if there is a ``network``, and an optional clock skew."""

    def __init__(self, network: Network | None) -> None:
        self.network = network
        self.clock_offsets: dict[str, int] = {}
        """Clock offsets in seconds, by node. They apply from the node's next start."""

    def host_for(self, name: str, role: str) -> str:
        """Return the node's IP address. Gateways use the host's address on the bridge."""
        if self.network is None:
            return super().host_for(name, role)
        return self.network.bridge_address if role == "gateway" else self.network.ensure_host(name)

    def wrap_command(self, node: LocalNode, argv: list[str]) -> list[str]:
        """Wrap a command so that it runs in the node's namespace and with its clock offset."""
        if node.name in self.clock_offsets:
            clock = node.data_dir / "clock"
            clock.mkdir(exist_ok=True)
            (clock / "sitecustomize.py").write_text(CLOCK_SKEW_SCRIPT, encoding="ascii")
            path = os.pathsep.join([str(clock), os.environ.get("PYTHONPATH", "")])
            argv = [
                "env",
                f"PYTHONPATH={path}",
                f"OTHER_CLOCK={self.clock_offsets[node.name]}",
                *argv,
            ]
        if self.network is None or node.role == "gateway":
            return argv
        return ["nsenter", f"--net={self.network.namespace_path(node.name)}", *argv]


class ClusterControl(Protocol):
    """Starts and stops the nodes of a local cluster."""

    @property
    def url(self) -> str:
        """The first gateway's URL."""

    def nodes(self, role: str = "") -> list[LocalNode]:
        """Return all nodes, or those of a role, by role and number."""

    def node(self, name: str) -> LocalNode:
        """Return the node of that name."""

    def start(self, nodes: Iterable[LocalNode]) -> None:
        """Start those that are stopped; returns when all of them work."""

    def stop(self, nodes: Iterable[LocalNode]) -> None:
        """Stop these; returns when nothing of them is left."""

    def kill(self, node: LocalNode, only: str | None = None) -> int:
        """Kill everything of a node at once; how many processes that were."""


def probe_small_disks() -> str:
    """Try to mount a tmpfs. Return why that fails, or an empty string if it works."""
    if os.geteuid() != 0:
        return "small disks need root"
    with tempfile.TemporaryDirectory(prefix="accord-") as directory:
        try:
            _mount_tmpfs(Path(directory), "1m")
            run_tool("umount", directory)
        except (Unavailable, FileNotFoundError) as error:
            return f"no small disks here: {error}"
    return ""


def _mount_tmpfs(directory: Path, size: str) -> None:
    run_tool("mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "accord-chaos", str(directory))


class ChaosCluster:
    """A local cluster with fault injection. With ``disks``, some nodes get small disks that can be filled."""

    def __init__(
        self, cluster: ClusterControl, placement: IsolatedPlacement, *, disks: bool
    ) -> None:
        self.cluster = cluster
        self.placement = placement
        self.judicators = [node.name for node in cluster.nodes("judicator")]
        self.executors = [node.name for node in cluster.nodes("executor")]
        self.client = Client(cluster.url, timeout=10)
        self._disk_specs = SMALL_DISKS if disks else {}
        self._disks: dict[str, Path] = {}

    def _mount_disks(self) -> None:
        for role, (name, size) in self._disk_specs.items():
            node = self.cluster.nodes(role)[-1]
            directory = node.data_dir / name
            directory.mkdir(mode=0o700)
            _mount_tmpfs(directory, size)
            self._disks[node.name] = directory

    @property
    def network(self) -> Network:
        """The nodes' network. Raises Unavailable if they have no network namespaces."""
        if self.placement.network is None:
            raise Unavailable("These nodes have no network of their own.")
        return self.placement.network

    def start(self) -> None:
        """Start all stopped nodes, and wait until the cluster is healthy."""
        if not self._disks:
            self._mount_disks()
        self.cluster.start(self.cluster.nodes())
        self.wait_healthy()

    def stop(self) -> None:
        """Stop all nodes and unmount the small disks. The nodes' directories are kept."""
        with contextlib.ExitStack() as cleanup:
            for disk in self._disks.values():
                cleanup.callback(run_tool, "umount", "-l", str(disk))
            cleanup.callback(self._kill_all)
            cleanup.callback(self.client.close)
            if self.placement.network:
                self.placement.network.heal()
            self.cluster.stop(self.cluster.nodes())

    def _kill_all(self) -> None:
        for node in self.cluster.nodes():
            self.cluster.kill(node)

    def wait_healthy(self) -> None:
        """Wait until all judicators, database members and executors are up. Raises TimeoutError."""
        poll_until(
            self._is_healthy, RECOVERY_TIMEOUT_SECONDS, "every node is back and does its work"
        )

    def _is_healthy(self) -> bool:
        try:
            judicators, servers = self.client.judicators(), self.client.servers()
            online = [e for e in self.client.executors() if e.state == "online"]
        except AccordClientError:
            return False
        expected = len(self.judicators)
        server_health = [server.healthy for server in servers]
        return (
            [judicator.error for judicator in judicators] == [""] * expected
            and server_health == [True] * 2 * expected
            and len(online) == len(self.executors)
        )

    def wait_for_leader(self, kind: str) -> str:
        """Return the node that leads ``judicator``, ``mongodb`` or ``etcd``, waiting until there is one."""

        def find_leader() -> str | None:
            try:
                if kind == "judicator":
                    return next((j.name for j in self.client.judicators() if j.leader), None)
                servers = self.client.servers()
            except AccordClientError:
                return None
            return next((s.name for s in servers if s.kind == kind and s.leader), None)

        return (
            poll_until(find_leader, RECOVERY_TIMEOUT_SECONDS, f"there is a leader of {kind}") or ""
        )

    def pids(self, name: str, service: str) -> list[int]:
        """Return the PIDs of a service, waiting until it runs."""
        process_name = SERVER_PROCESS_NAMES.get(service, "")

        def find_pids() -> list[int]:
            running = list_processes(self.cluster.node(name), service)
            return [p.pid for p in running if not process_name or _process_name(p) == process_name]

        return poll_until(find_pids, 30.0, f"{service} of {name} runs")

    def kill(self, name: str, service: str) -> None:
        """SIGKILL to every process of a service."""
        for pid in self.pids(name, service):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    @contextlib.contextmanager
    def freeze(self, name: str, service: str) -> Iterator[None]:
        """Suspend all processes of a service for the duration of the context."""
        pids = self.pids(name, service)
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)

    @contextlib.contextmanager
    def partition(self, name: str, *, etcd_only: bool = False) -> Iterator[None]:
        """Cut a node off from the judicators, or only from their etcd, for the duration of the context."""
        others = [
            self.cluster.node(judicator) for judicator in self.judicators if judicator != name
        ]
        members = [self.cluster.node(name), *others] if etcd_only else []
        etcds = [node.settings.etcd for node in members]
        ports = [port for etcd in etcds for port in (etcd.client_port, etcd.peer_port)]
        self.network.partition(name, [node.name for node in others], ports)
        try:
            yield
        finally:
            self.network.heal()

    @contextlib.contextmanager
    def fill_disk(self, name: str) -> Iterator[None]:
        """Keep the node's small disk full for the duration of the context."""
        filler = self._disks[name] / "filler"
        with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while True:
                file.write(bytes(1 << 20))
        with filler.open("ab", buffering=0) as file, contextlib.suppress(OSError):
            while True:  # fill the remainder
                file.write(bytes(512))
        try:
            yield
        finally:
            filler.unlink()

    @contextlib.contextmanager
    def skew_clock(self, name: str, offset_seconds: int) -> Iterator[None]:
        """Restart the node with a skewed clock, and again with the correct clock on exit."""
        node = self.cluster.node(name)
        for offsets in ({name: offset_seconds}, {}):
            self.cluster.stop([node])
            self.placement.clock_offsets = dict(offsets)
            self.cluster.start([node])
            if offsets:
                yield

    def add_log_events(self, history: History) -> None:
        """Add the claims, stored results and leader terms from the judicators' logs to ``history``."""
        for name in self.judicators:
            for record in self._read_log_events(name):
                action = record.get("action")
                if action == "term_started":
                    history.terms.append((record["term"], name))
                elif record.get("task") not in history.tasks:
                    continue
                elif action == "claimed":
                    history.claims.append((record["task"], record["replica"], record["executor"]))
                elif action == "result_accepted":
                    history.stored_results.append((record["task"], record["replica"]))

    def _read_log_events(self, name: str) -> Iterator[dict[str, Any]]:
        directory = self.cluster.node(name).layout.log_dir
        for path in sorted(directory.glob("judicator.log*")):
            for line in path.read_text(encoding="utf-8", errors="replace").splitlines():
                if _HISTORY_EVENT_PATTERN.search(line):  # avoid parsing irrelevant lines
                    with contextlib.suppress(ValueError):  # truncated when a process was killed
                        yield json.loads(line)


def _process_name(process: psutil.Process) -> str:
    try:
        return process.name()
    except psutil.NoSuchProcess:
        return ""
