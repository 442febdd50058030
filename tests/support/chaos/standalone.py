"""``accord up`` with the interface of a local cluster, so that the same faults can be injected into it."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from accord.boot.data_dir import LOOPBACK_HOST, DataLayout, LocalNode
from accord.cli.admin.launcher import find_free_ports
from accord.cli.admin.local_cluster import LocalCluster
from accord.config import dump, load

_NAME = "server"


class StandaloneServer(LocalCluster):
    """Its one node has every role."""

    boot_command = ("up",)

    def nodes(self, role: str = "") -> list[LocalNode]:
        settings = load(self.directory / _NAME / "node.json", {}, {})
        node = replace(settings.node, name=_NAME, role="executor")  # needs neither etcd nor MongoDB
        return [LocalNode(self.directory / _NAME, replace(settings, node=node))]

    def node(self, name: str) -> LocalNode:
        return self.nodes()[0]

    def create_nodes(
        self,
        counts: Mapping[str, int],
        port: int,
        config: Path | None,
    ) -> None:
        directory = self.directory / _NAME
        overrides = {
            "data": str(directory),
            "gateway": {"host": LOOPBACK_HOST, "port": port or find_free_ports(3)[0]},
            "node": {"name": _NAME},
            "executor": {"slots": 4},  # as many as the default cluster has
        }
        DataLayout(directory).create_dirs()
        (directory / "node.json").write_text(dump(load(config, os.environ, overrides)), "utf-8")
