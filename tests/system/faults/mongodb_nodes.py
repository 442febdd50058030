"""Nodes that run the mongodb service and nothing else, on one real etcd."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import psutil
from pymongo.errors import ConfigurationError

from accord.boot import mongodb
from accord.boot.mongodb import MongodLocation
from accord.boot.process import PARENT
from accord.cli.admin.launcher import free_ports
from accord.config import Settings, load
from accord.core.model.errors import AccordError
from accord.stores.etcd.client import Etcd
from accord.stores.mongodb.client import (
    Client,
    MongoMember,
    connect,
    members_of,
    registered,
    shared_key,
)
from tests.support.etcds import EtcdServer
from tests.support.platforms import clean_env
from tests.support.waiting import until

PATIENT = 150.0
"""Seconds; enough where the machine has much else to do."""


class MongodbNode:
    """One node. ``run`` is the service's process, whose child mongod is."""

    def __init__(
        self, folder: Path, name: str, etcd_port: int, together: str, **changes: Any
    ) -> None:
        self.name = name
        first = [f"{one}=127.0.0.1:{n}" for n, one in enumerate(together, start=1)]
        chosen: dict[str, Any] = {
            "data": str(folder / name),
            "node": {"role": "judicator", "name": name, "host": "127.0.0.1", "tls": False},
            "etcd": {"client_port": etcd_port, "members": first},
            "mongodb": {"port": free_ports(1)[0], **changes},
        }
        self.config = folder / f"{name}.json"
        self._chosen = chosen
        self._configure()
        self.log = folder / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None

    def _configure(self) -> None:
        self.config.write_text(json.dumps(self._chosen))
        self.settings: Settings = load(self.config, {}, {})
        self.address = MongodLocation.of(self.settings).address

    def move(self) -> None:
        """Give it another address, from its next start."""
        self._chosen["mongodb"]["port"] = free_ports(1)[0]
        self._configure()

    def start(self, *main: str) -> None:
        """Start the service, by another module's main where that is given."""
        main = main or ("accord", "serve", "mongodb", "--config")
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", *main, str(self.config)],
                stderr=log,
                env=clean_env(**{PARENT: str(os.getpid())}),
            )

    @property
    def ready(self) -> bool:
        """As Boot sees it."""
        return mongodb.ready(self.settings)

    def mongod(self) -> psutil.Process:
        """The child."""
        assert self.process
        service = psutil.Process(self.process.pid)
        return until(lambda: next(iter(service.children()), None), PATIENT, "mongod runs")

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """End the service, and wait until mongod is gone too; its exit code."""
        assert self.process
        children = (
            psutil.Process(self.process.pid).children() if self.process.poll() is None else []
        )
        self.process.send_signal(number)
        code = self.process.wait(PATIENT)
        assert not psutil.wait_procs(children, PATIENT)[1], "mongod outlives its service"
        return code

    def said(self, action: str) -> list[dict[str, Any]]:
        """What it logged of that kind."""
        lines = [json.loads(line) for line in self.log.read_text().splitlines() if line[:1] == "{"]
        return [line for line in lines if line.get("action") == action]


class MongodbNodes:
    """Several nodes on this machine, and their etcd."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        folder.mkdir(parents=True, exist_ok=True)
        self._server = EtcdServer(folder)
        self._port = int(self._server.address.rpartition(":")[2])
        self.etcd = Etcd(self._server.address)
        self.nodes: dict[str, MongodbNode] = {}
        self._lasting: Client | None = None

    def place(self, names: str, together: str = "", **changes: Any) -> list[MongodbNode]:
        """More nodes, not started yet; ``together`` are those that expect each other."""
        new = [MongodbNode(self._folder, name, self._port, together, **changes) for name in names]
        self.nodes |= {node.name: node for node in new}
        return new

    def add(self, names: str, **changes: Any) -> list[MongodbNode]:
        """More nodes, started at once."""
        new = self.place(names, **changes)
        for node in new:
            node.start()
        return new

    def client(self) -> Client:
        """As a judicator connects."""
        return connect(list(registered(self.etcd).values()), shared_key(self.etcd, ""))

    def members(self) -> Sequence[MongoMember]:
        """The members, none where they do not answer."""
        try:
            if self._lasting is None:
                self._lasting = self.client()
            return members_of(self._lasting)
        except ConfigurationError:  # nobody is registered yet
            return []
        except AccordError:
            self._forget_client()  # others may have been registered since
            return []

    def _forget_client(self) -> None:
        if self._lasting:
            self._lasting.close()
            self._lasting = None

    def revive(self) -> None:
        """Start what has ended, as Boot does."""
        for node in self.nodes.values():
            if node.process and node.process.poll() is not None:
                node.start()

    def await_members(self, names: str, seconds: float = PATIENT) -> Sequence[MongoMember]:
        """Wait until these are the members, one is primary, and the others follow it."""

        def whole() -> Sequence[MongoMember] | None:
            found = self.members()
            states = sorted(m.state for m in found)
            if sorted(m.name for m in found) != sorted(names):
                return None
            return found if states == ["primary", *["secondary"] * (len(names) - 1)] else None

        return until(whole, seconds, f"members {names}")

    def primary(self) -> MongodbNode:
        """The node whose member takes writes."""
        found = until(
            lambda: [m for m in self.members() if m.state == "primary"], PATIENT, "primary"
        )
        return self.nodes[found[0].name]

    def close(self) -> None:
        """End all."""
        self._forget_client()
        for node in self.nodes.values():
            if node.process and node.process.poll() is None:
                node.process.kill()
                node.process.wait()
        self.etcd.close()
        self._server.stop()
