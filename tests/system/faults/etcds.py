"""Nodes whose etcds find each other, on this machine: each has an address of its own."""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
from pathlib import Path
from typing import Any, Self

import msgspec
import psutil

from accord.boot import etcd
from accord.boot.child_server import ServerProcess
from accord.cli.admin.launcher import free_ports
from accord.config import Settings, load
from accord.core.model.errors import Unavailable
from tests.support.etcds import program
from tests.support.waiting import until

_MAIN = Path(__file__).with_name("etcd_node.py")


class Node:
    """A node's etcd service, as a process."""

    def __init__(self, folder: Path, names: Path, settings: Settings) -> None:
        self.folder = folder
        self.name = settings.node.name
        self.host = settings.node.host
        self.settings = settings
        self.etcd = etcd.client(settings)
        self.lines: list[dict[str, Any]] = []
        self._names = names
        self._server: ServerProcess | None = None
        folder.mkdir()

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
        config = self.folder / "settings.json"
        config.write_bytes(msgspec.json.encode(self.settings))
        self._server = ServerProcess([sys.executable, _MAIN, config, self._names], self._hear)

    def _hear(self, line: bytes) -> None:
        with (self.folder / "log").open("ab") as log:
            log.write(line + b"\n")
        self.lines.append(json.loads(line) if line.startswith(b"{") else {"raw": line.decode()})

    def did(self, action: str) -> bool:
        """Whether it logged that."""
        return any(line.get("action") == action for line in self.lines)

    def freeze_at(self, action: str) -> None:
        """Have it frozen, with its etcd, the moment that it logs that."""
        (self.folder / "freeze").write_text(action)

    def is_frozen(self) -> bool:
        return (self.folder / "freeze.done").exists() and (
            self.process.status() == psutil.STATUS_STOPPED
        )

    def thaw(self) -> None:
        for process in [*self.process.children(), self.process]:
            process.resume()

    def kill(self) -> None:
        """With its etcd, which the kernel sees to."""
        assert self._server
        children = self.process.children()
        self._server.kill()
        psutil.wait_procs(children, timeout=10)

    def stop(self) -> None:
        """As Boot does."""
        if self._server and self._server.exit_code is None:
            self.process.send_signal(signal.SIGCONT)
            self._server.stop(20)

    def ready(self) -> bool:
        return etcd.ready(self.settings)

    def cluster(self) -> tuple[int, frozenset[str]] | None:
        """The id of its cluster and the voters' names; None where it has none that works."""
        try:
            if not self.ready():
                return None
            voters = frozenset(m.name for m in self.etcd.members() if not m.learner)
            return self.etcd.status().cluster, voters
        except Unavailable:
            return None


class Nodes:
    """Some nodes, and the name that lists their addresses; ended with the ``with``."""

    def __init__(self, folder: Path) -> None:
        program()
        self.folder = folder
        self.all: dict[str, Node] = {}
        self._net = "127.{}.{}".format(*(1 + byte % 254 for byte in os.urandom(2)))
        self.client_port, self.peer_port = free_ports(2)
        self._names = folder / "names.json"
        self._listed: list[str] = []
        self.show()

    def show(self, *nodes: Node) -> None:
        """From now on the name ``judicators`` stands for these too."""
        self._write_names([*self._listed, *(node.host for node in nodes)])

    def hide(self, node: Node) -> None:
        """It no longer stands for that one."""
        self._write_names([host for host in self._listed if host != node.host])

    def _write_names(self, listed: list[str]) -> None:
        self._listed = listed
        new = self._names.with_suffix(".new")
        new.write_text(json.dumps({"judicators": sorted(listed)}))
        new.replace(self._names)

    def host(self, number: int) -> str:
        return f"{self._net}.{number}"

    def add(self, number: int, name: str = "", role: str = "judicator", **given: Any) -> Node:
        """A node that is not started yet."""
        name = name or f"n{number}"
        values = {
            "data": str(self.folder / f"{name}-{number}"),
            "node": {"name": name, "host": self.host(number), "role": role, "tls": False},
            "etcd": {"client_port": self.client_port, "peer_port": self.peer_port, **given},
        }
        node = Node(Path(str(values["data"])), self._names, load(None, {}, values))
        self.all[f"{name}-{number}"] = node
        return node

    def initial_members(self, count: int) -> list[Node]:
        """So many that begin together by an explicit list, started."""
        members = [f"n{n}={self.host(n)}:{self.peer_port}" for n in range(1, count + 1)]
        nodes = [self.add(n, members=members) for n in range(1, count + 1)]
        for node in nodes:
            node.start()
        self.wait_one_cluster(nodes)
        return nodes

    def wait_one_cluster(self, nodes: list[Node], seconds: float = 120) -> None:
        """Until they all, and nobody else, are the members of one cluster that works."""
        names = frozenset(node.name for node in nodes)

        def are_one() -> bool:
            found = {node.cluster() for node in nodes}
            one = len(found) == 1 and (only := found.pop()) is not None and only[1] == names
            return one or threading.Event().wait(0.2)  # asking costs them time too

        def where() -> str:
            return f"{sorted(names)} are one cluster; logs are below {self.folder}"

        until(are_one, seconds, where())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.all.values():
            node.stop()
