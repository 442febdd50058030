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
from accord.boot.process import BOOT_PID_ENV_VAR
from accord.boot.process_tree import wait_for_processes
from accord.cli.admin.launcher import find_free_ports
from accord.config import Settings, load
from accord.core.model.errors import AccordError
from accord.stores.etcd.client import EtcdClient
from accord.stores.mongodb.client import (
    Client,
    MongoMember,
    connect,
    load_shared_key,
    member_statuses,
    registered_members,
)
from tests.support.etcd_server import EtcdServer
from tests.support.running_server import clean_env
from tests.support.waiting import poll_until

TIMEOUT_SECONDS = 150.0
"""Enough for a busy machine."""
_LAUNCHER = """
import json, runpy, sys
from accord.boot.mongodb import service
for name, value in json.loads(sys.argv[1]).items():
    assert hasattr(service, name)
    setattr(service, name, value)
sys.argv = sys.argv[2:]
runpy.run_module(sys.argv[0], run_name="__main__")
"""
"""Like ``python -m``, but first shortens timeouts of the service."""


class MongodbNode:
    """One node. ``process`` is the service, and mongod is its child."""

    def __init__(
        self, directory: Path, name: str, etcd_port: int, together: str, **constants: float
    ) -> None:
        self.name = name
        first = [f"{member}=127.0.0.1:{n}" for n, member in enumerate(together, start=1)]
        chosen: dict[str, Any] = {
            "data": str(directory / name),
            "node": {"role": "judicator", "name": name, "host": "127.0.0.1", "tls": False},
            "etcd": {"client_port": etcd_port, "members": first},
            "mongodb": {"port": find_free_ports(1)[0]},
        }
        self._constants = constants
        self.config = directory / f"{name}.json"
        self._config_values = chosen
        self._configure()
        self.log = directory / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None

    def _configure(self) -> None:
        self.config.write_text(json.dumps(self._config_values))
        self.settings: Settings = load(self.config, {}, {})
        self.address = MongodLocation.from_settings(self.settings).address

    def move(self) -> None:
        """Give it another address, from its next start."""
        self._config_values["mongodb"]["port"] = find_free_ports(1)[0]
        self._configure()

    def start(self, *main: str) -> None:
        """Start the service, by another module's main where that is given."""
        main = main or ("accord", "serve", "mongodb", "--config")
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [
                    sys.executable,
                    "-c",
                    _LAUNCHER,
                    json.dumps(self._constants),
                    *main,
                    str(self.config),
                ],
                stderr=log,
                env=clean_env(**{BOOT_PID_ENV_VAR: str(os.getpid())}),
            )

    @property
    def ready(self) -> bool:
        """As Boot sees it."""
        return mongodb.is_ready(self.settings)

    def mongod(self) -> psutil.Process:
        """The child."""
        assert self.process
        service = psutil.Process(self.process.pid)
        return poll_until(
            lambda: next(iter(service.children()), None), TIMEOUT_SECONDS, "mongod runs"
        )

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """End the service, and wait until mongod is gone too; its exit code."""
        assert self.process
        children = (
            psutil.Process(self.process.pid).children() if self.process.poll() is None else []
        )
        self.process.send_signal(number)
        code = self.process.wait(TIMEOUT_SECONDS)
        assert not wait_for_processes(children, TIMEOUT_SECONDS), "mongod outlives its service"
        return code

    def log_entries(self, action: str) -> list[dict[str, Any]]:
        """Return the log entries with this action."""
        lines = [json.loads(line) for line in self.log.read_text().splitlines() if line[:1] == "{"]
        return [line for line in lines if line.get("action") == action]


class MongodbNodes:
    """Several nodes on this machine, and their etcd."""

    def __init__(self, directory: Path) -> None:
        self._folder = directory
        directory.mkdir(parents=True, exist_ok=True)
        self._server = EtcdServer(directory)
        self._port = int(self._server.address.rpartition(":")[2])
        self.etcd = EtcdClient(self._server.address)
        self.nodes: dict[str, MongodbNode] = {}
        self._cached_client: Client | None = None

    def place(self, names: str, together: str = "", **constants: Any) -> list[MongodbNode]:
        """More nodes, not started yet; ``together`` are those that expect each other."""
        new = [MongodbNode(self._folder, name, self._port, together, **constants) for name in names]
        self.nodes |= {node.name: node for node in new}
        return new

    def add(self, names: str, **constants: Any) -> list[MongodbNode]:
        """More nodes, started at once."""
        new = self.place(names, **constants)
        for node in new:
            node.start()
        return new

    def client(self) -> Client:
        """As a judicator connects."""
        return connect(list(registered_members(self.etcd).values()), load_shared_key(self.etcd, ""))

    def members(self) -> Sequence[MongoMember]:
        """Return the members; empty if they do not respond."""
        try:
            if self._cached_client is None:
                self._cached_key = load_shared_key(self.etcd, "")
                self._cached_client = self.client()
            return member_statuses(self._cached_client, self._cached_key)
        except ConfigurationError:  # nobody is registered yet
            return []
        except AccordError:
            self._forget_client()  # others may have been registered since
            return []

    def _forget_client(self) -> None:
        if self._cached_client:
            self._cached_client.close()
            self._cached_client = None

    def revive(self) -> None:
        """Start what has ended, as Boot does."""
        for node in self.nodes.values():
            if node.process and node.process.poll() is not None:
                node.start()

    def await_members(self, names: str, seconds: float = TIMEOUT_SECONDS) -> Sequence[MongoMember]:
        """Wait until these are the members, one is primary, and the others follow it."""

        def healthy_members() -> Sequence[MongoMember] | None:
            members = self.members()
            states = sorted(m.state for m in members)
            if sorted(m.name for m in members) != sorted(names):
                return None
            return members if states == ["primary", *["secondary"] * (len(names) - 1)] else None

        return poll_until(healthy_members, seconds, f"members {names}")

    def primary(self) -> MongodbNode:
        """The node whose member takes writes."""
        members = poll_until(
            lambda: [m for m in self.members() if m.state == "primary"], TIMEOUT_SECONDS, "primary"
        )
        return self.nodes[members[0].name]

    def close(self) -> None:
        """End all."""
        self._forget_client()
        for node in self.nodes.values():
            if node.process and node.process.poll() is None:
                node.process.kill()
                node.process.wait()
        self.etcd.close()
        self._server.stop()
