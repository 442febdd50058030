"""Local nodes whose etcd members discover each other. Each has its own loopback address."""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
from pathlib import Path
from typing import Any, Self

import psutil

from accord.boot import etcd
from accord.boot.child_server import ServerProcess
from accord.boot.process_tree import wait_for_processes
from accord.cli.admin.launcher import find_free_ports
from accord.config import Settings, dump, load
from accord.core.model.errors import Unavailable
from tests.support.etcd_server import find_etcd
from tests.support.waiting import poll_until

_MAIN = Path(__file__).with_name("etcd_node.py")


class Node:
    """A node's etcd service, as a process."""

    def __init__(self, directory: Path, names: Path, settings: Settings) -> None:
        self.directory = directory
        self.name = settings.node.name
        self.host = settings.node.host
        self.settings = settings
        self.etcd = etcd.local_client(settings)
        self.lines: list[dict[str, Any]] = []
        self._names = names
        self._server: ServerProcess | None = None
        directory.mkdir()

    @property
    def process(self) -> psutil.Process:
        assert self._server
        return psutil.Process(self._server.pid)

    @property
    def exit_code(self) -> int | None:
        assert self._server
        return self._server.exit_code

    def start(self) -> None:
        """Start it, also again on its data."""
        config = self.directory / "settings.json"
        config.write_text(dump(self.settings), encoding="utf-8")
        self._server = ServerProcess(
            [sys.executable, _MAIN, config, self._names], self._record_line
        )

    def _record_line(self, line: bytes) -> None:
        with (self.directory / "log").open("ab") as log:
            log.write(line + b"\n")
        self.lines.append(json.loads(line) if line.startswith(b"{") else {"raw": line.decode()})

    def has_logged(self, action: str) -> bool:
        return any(line.get("action") == action for line in self.lines)

    def freeze_at(self, action: str) -> None:
        """Have it frozen, with its etcd, the moment that it logs that."""
        (self.directory / "freeze").write_text(action)

    def is_frozen(self) -> bool:
        return (self.directory / "freeze.done").exists() and (
            self.process.status() == psutil.STATUS_STOPPED
        )

    def thaw(self) -> None:
        for process in [*self.process.children(), self.process]:
            process.resume()

    def kill(self) -> None:
        """Kill the service; the kernel then kills its etcd."""
        assert self._server
        children = self.process.children()
        self._server.kill()
        wait_for_processes(children, timeout=10)

    def stop(self) -> None:
        """As Boot does."""
        if self._server and self._server.exit_code is None:
            self.process.send_signal(signal.SIGCONT)
            self._server.stop(20)

    def ready(self) -> bool:
        return etcd.is_ready(self.settings)

    def cluster(self) -> tuple[int, frozenset[str]] | None:
        """Return its cluster's id and the voters' names, or None if it has no working cluster."""
        try:
            if not self.ready():
                return None
            voters = frozenset(m.name for m in self.etcd.members() if not m.learner)
            return self.etcd.status().cluster, voters
        except Unavailable:
            return None


class Nodes:
    """A set of nodes, and the host name that resolves to them. Stops them on exit."""

    def __init__(self, directory: Path) -> None:
        find_etcd()
        self.directory = directory
        self.all: dict[str, Node] = {}
        self._net = "127.{}.{}".format(*(1 + byte % 254 for byte in os.urandom(2)))
        self.client_port, self.peer_port = find_free_ports(2)
        self._names = directory / "names.json"
        self._listed: list[str] = []
        self.show()

    def show(self, *nodes: Node) -> None:
        """Add these nodes to the addresses that ``judicators`` resolves to."""
        self._write_names([*self._listed, *(node.host for node in nodes)])

    def hide(self, node: Node) -> None:
        """Remove this node from the addresses that ``judicators`` resolves to."""
        self._write_names([host for host in self._listed if host != node.host])

    def _write_names(self, listed: list[str]) -> None:
        self._listed = listed
        new = self._names.with_suffix(".new")
        new.write_text(json.dumps({"judicators": sorted(listed)}))
        new.replace(self._names)

    def host(self, number: int) -> str:
        return f"{self._net}.{number}"

    def add(
        self, number: int, name: str = "", role: str = "judicator", **etcd_settings: Any
    ) -> Node:
        """A node that is not started yet."""
        name = name or f"n{number}"
        values = {
            "data": str(self.directory / f"{name}-{number}"),
            "node": {"name": name, "host": self.host(number), "role": role, "tls": False},
            "etcd": {"client_port": self.client_port, "peer_port": self.peer_port, **etcd_settings},
        }
        node = Node(Path(str(values["data"])), self._names, load(None, {}, values))
        self.all[f"{name}-{number}"] = node
        return node

    def initial_members(self, count: int) -> list[Node]:
        """Start ``count`` nodes that bootstrap from an explicit member list."""
        members = [f"n{n}={self.host(n)}:{self.peer_port}" for n in range(1, count + 1)]
        nodes = [self.add(n, members=members) for n in range(1, count + 1)]
        for node in nodes:
            node.start()
        self.wait_one_cluster(nodes)
        return nodes

    def wait_one_cluster(self, nodes: list[Node], seconds: float = 120) -> None:
        """Wait until exactly these nodes are the members of one working cluster."""
        names = frozenset(node.name for node in nodes)

        def has_converged() -> bool:
            clusters = {node.cluster() for node in nodes}
            converged = (
                len(clusters) == 1 and (only := clusters.pop()) is not None and only[1] == names
            )
            return converged or threading.Event().wait(0.2)  # asking costs them time too

        def describe() -> str:
            return f"{sorted(names)} are one cluster; logs are below {self.directory}"

        poll_until(has_converged, seconds, describe())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.all.values():
            node.stop()
