"""The nodes of a cluster on this machine as if each were a machine, and what can be done to them."""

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
from accord.apps.chaos.network import Network, run
from accord.boot.data_dir import LocalNode, Placement
from accord.boot.process_tree import processes
from accord.client import AccordClientError, Client
from accord.clock import until
from accord.core.model.errors import Unavailable

PATIENCE = 180.0
"""Seconds within which work flows again after any harm."""
SERVERS = {"etcd": "etcd", "mongodb": "mongod"}
OTHER_CLOCK = """
import os, time
right = time.time
time.time = lambda: right() + float(os.environ["OTHER_CLOCK"])
"""
"""Python runs it at each start, as sitecustomize.py. The monotonic clock stays right."""
SMALL = {"executor": ("executor", "24m"), "judicator": ("mongodb", "900m")}
"""Of the last node of each of these roles: the folder that is a disk of its own, and its size."""
_TOLD = re.compile('"(term_began|claimed|taken)"')


class Apart(Placement):
    """Nodes with networks of their own where there is one to put them in, and perhaps another clock."""

    def __init__(self, network: Network | None) -> None:
        self.network = network
        self.clocks: dict[str, int] = {}
        """Seconds by which a node's clock is ahead, from its next start on."""

    def home(self, name: str, role: str) -> str:
        """Return an address in the network; a gateway's is the one that is outside."""
        if self.network is None:
            return super().home(name, role)
        return self.network.outside if role == "gateway" else self.network.address(name)

    def within(self, node: LocalNode, argv: list[str]) -> list[str]:
        """In the node's namespace, and by its clock."""
        if node.name in self.clocks:
            clock = node.folder / "clock"
            clock.mkdir(exist_ok=True)
            (clock / "sitecustomize.py").write_text(OTHER_CLOCK, encoding="ascii")
            path = os.pathsep.join([str(clock), os.environ.get("PYTHONPATH", "")])
            argv = ["env", f"PYTHONPATH={path}", f"OTHER_CLOCK={self.clocks[node.name]}", *argv]
        if self.network is None or node.role == "gateway":
            return argv
        return ["nsenter", f"--net={self.network.space(node.name)}", *argv]


class ClusterControl(Protocol):
    """Whoever has made the nodes."""

    @property
    def url(self) -> str:
        """The address of the first gateway's site."""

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


def no_disks() -> str:
    """Return the reason why nodes cannot have disks of their own here; empty if they can. It is tried."""
    if os.geteuid() != 0:
        return "small disks need root"
    with tempfile.TemporaryDirectory(prefix="accord-") as folder:
        try:
            _mount(Path(folder), "1m")
            run("umount", folder)
        except (Unavailable, FileNotFoundError) as error:
            return f"no small disks here: {error}"
    return ""


def _mount(folder: Path, size: str) -> None:
    run("mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "accord-chaos", str(folder))


class Machines:
    """A cluster that was made in those ``places`` and does not run yet. ``disks``: some nodes get small
    ones.
    """

    def __init__(self, cluster: ClusterControl, places: Apart, *, disks: bool) -> None:
        self.cluster = cluster
        self.places = places
        self.judicators = [node.name for node in cluster.nodes("judicator")]
        self.executors = [node.name for node in cluster.nodes("executor")]
        self.client = Client(cluster.url, timeout=10)
        self._small = SMALL if disks else {}
        self._disks: dict[str, Path] = {}

    def _add_disks(self) -> None:
        for role, (name, size) in self._small.items():
            node = self.cluster.nodes(role)[-1]
            folder = node.folder / name
            folder.mkdir(mode=0o700)
            _mount(folder, size)
            self._disks[node.name] = folder

    @property
    def network(self) -> Network:
        """That of the nodes. Raises Unavailable where they have none of their own."""
        if self.places.network is None:
            raise Unavailable("These nodes have no network of their own.")
        return self.places.network

    def start(self) -> None:
        """Start all nodes that do not run; returns when work can flow."""
        if not self._disks:
            self._add_disks()
        self.cluster.start(self.cluster.nodes())
        self.wait_whole()

    def stop(self) -> None:
        """Stop everything, and remove the small disks. The nodes' folders stay."""
        with contextlib.ExitStack() as ending:
            for disk in self._disks.values():
                ending.callback(run, "umount", "-l", str(disk))
            ending.callback(self._kill_all)
            ending.callback(self.client.close)
            if self.places.network:
                self.places.network.heal()
            self.cluster.stop(self.cluster.nodes())

    def _kill_all(self) -> None:
        for node in self.cluster.nodes():
            self.cluster.kill(node)

    def wait_whole(self) -> None:
        """Wait until every node, member and executor is there and work can flow. Raises TimeoutError."""
        until(self._whole, PATIENCE, "every node is back and does its work")

    def _whole(self) -> bool:
        try:
            judicators, servers = self.client.judicators(), self.client.servers()
            online = [e for e in self.client.executors() if e.state == "online"]
        except AccordClientError:
            return False
        wanted = len(self.judicators)
        works = [server.works for server in servers]
        return (
            len(judicators) == wanted
            and works == [True] * 2 * wanted
            and len(online) == len(self.executors)
        )

    def leads(self, kind: str) -> str:
        """Return the node that leads among ``judicator``, ``mongodb`` or ``etcd``, as soon as one does."""

        def found() -> str | None:
            try:
                if kind == "judicator":
                    return next((j.name for j in self.client.judicators() if j.leader), None)
                servers = self.client.servers()
            except AccordClientError:
                return None
            return next((s.name for s in servers if s.kind == kind and s.leads), None)

        return until(found, PATIENCE, f"there is a leader of {kind}") or ""

    def pids(self, name: str, service: str) -> list[int]:
        """Return the processes that do the work of a service, as soon as it runs."""
        wanted = SERVERS.get(service, "")

        def found() -> list[int]:
            running = processes(self.cluster.node(name), service)
            return [p.pid for p in running if not wanted or _name(p) == wanted]

        return until(found, 30.0, f"{service} of {name} runs")

    def kill(self, name: str, service: str) -> None:
        """SIGKILL to every process of a service."""
        for pid in self.pids(name, service):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    @contextlib.contextmanager
    def frozen(self, name: str, service: str) -> Iterator[None]:
        """Everything of a service stands still meanwhile."""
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
    def cut(self, name: str, *, etcd_only: bool = False) -> Iterator[None]:
        """A node does not reach the other judicators meanwhile, or only not their etcd."""
        others = [self.cluster.node(one) for one in self.judicators if one != name]
        members = [self.cluster.node(name), *others] if etcd_only else []
        etcds = [node.settings.etcd for node in members]
        ports = [port for etcd in etcds for port in (etcd.client_port, etcd.peer_port)]
        self.network.cut(name, [node.name for node in others], ports)
        try:
            yield
        finally:
            self.network.heal()

    @contextlib.contextmanager
    def full(self, name: str) -> Iterator[None]:
        """The small disk of that node is full meanwhile."""
        filler = self._disks[name] / "filler"
        with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while True:
                file.write(bytes(1 << 20))
        with filler.open("ab", buffering=0) as file, contextlib.suppress(OSError):
            while True:  # what a whole piece did not fit into
                file.write(bytes(512))
        try:
            yield
        finally:
            filler.unlink()

    @contextlib.contextmanager
    def clock_off(self, name: str, by: int) -> Iterator[None]:
        """The node starts again with another clock, and at the end with the right one."""
        node = self.cluster.node(name)
        for clocks in ({name: by}, {}):
            self.cluster.stop([node])
            self.places.clocks = dict(clocks)
            self.cluster.start([node])
            if clocks:
                yield

    def tell(self, history: History) -> None:
        """Add what the judicators' logs say of the tasks of that history, and of their terms."""
        for name in self.judicators:
            for line in self._log(name):
                action = line.get("action")
                if action == "term_began":
                    history.terms.append((line["term"], name))
                elif line.get("task") not in history.tasks:
                    continue
                elif action == "claimed":
                    history.claims.append((line["task"], line["number"], line["executor"]))
                elif action == "taken":
                    history.taken.append((line["task"], line["number"]))

    def _log(self, name: str) -> Iterator[dict[str, Any]]:
        folder = self.cluster.node(name).layout.logs
        for path in sorted(folder.glob("judicator.log*")):
            for text in path.read_text(encoding="utf-8", errors="replace").splitlines():
                if _TOLD.search(text):  # most lines tell of something else
                    with contextlib.suppress(ValueError):  # cut off where a process was killed
                        yield json.loads(text)


def _name(process: psutil.Process) -> str:
    try:
        return process.name()
    except psutil.NoSuchProcess:
        return ""
