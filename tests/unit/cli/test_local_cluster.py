"""The nodes of a cluster on one machine do not get into each other's way."""

from __future__ import annotations

import os
from collections import Counter
from itertools import count

import pytest

from accord.cli.admin import local_cluster
from accord.cli.admin.join_tokens import write_token_files
from accord.cli.admin.local_cluster import LocalCluster
from accord.core.cluster import join_token
from accord.core.model.errors import Invalid
from accord.tls.authority import create_authority


def test_no_two_nodes_are_given_one_port_though_none_runs(tmp_path, monkeypatch):
    calls = count()

    def free_ports(number: int) -> list[int]:
        first = 19000 + next(calls) // 3  # what nobody listens on yet is offered again
        return [first + n for n in range(number)]

    monkeypatch.setattr(local_cluster, "find_free_ports", free_ports)
    cluster = LocalCluster(tmp_path / "cluster")
    cluster.create_nodes({"judicator": 1, "executor": 2, "gateway": 2}, 19003, None)
    cluster.add("judicator", 0, None)
    cluster.add("gateway", 0, None)
    used: Counter[int] = Counter()
    for node in cluster.nodes():
        etcd, mongodb = node.settings.etcd, node.settings.mongodb
        if node.role == "judicator":
            used.update(
                [etcd.client_port, etcd.peer_port, mongodb.port, node.settings.judicator.port]
            )
        if node.role == "gateway":
            used[node.settings.gateway.port] += 1
    assert max(used.values()) == 1
    assert len(used) == 4 * 2 + 3
    assert cluster.url == "http://127.0.0.1:19003"


def test_other_users_can_read_no_file_of_a_new_node(tmp_path):
    before = os.umask(0o022)
    try:
        cluster = LocalCluster(tmp_path / "cluster")
        cluster.create_nodes({"judicator": 1, "executor": 1, "gateway": 1}, 19003, None)
    finally:
        os.umask(before)
    files = [path for path in cluster.directory.rglob("*") if path.is_file()]
    assert {path.name for path in files} >= {"node.json"}
    assert {path for path in files if path.stat().st_mode & 0o077} == set()


def test_prometheus_finds_each_node_at_a_port_of_its_own(tmp_path, monkeypatch):
    monkeypatch.setenv("ACCORD_EXECUTOR_METRICS_PORT", "7021")
    cluster = LocalCluster(tmp_path / "cluster")
    cluster.create_nodes({"judicator": 2, "executor": 2, "gateway": 1}, 19003, None)
    cluster.add("executor", 0, None)
    ports = [node.settings.executor.metrics_port for node in cluster.nodes("executor")]
    assert ports == [7021, 7022, 7023]
    assert {node.settings.judicator.metrics_port for node in cluster.nodes("judicator")} == {0}


def test_failed_token_file_write_succeeds_on_the_next_try(tmp_path):
    with pytest.raises(Invalid, match="no authority"):
        write_token_files(tmp_path / "node", tmp_path / "tokens")
    create_authority(tmp_path / "node", 0.0)
    write_token_files(tmp_path / "node", tmp_path / "tokens")
    for role in ("executor", "gateway"):
        assert join_token.decode_unverified((tmp_path / "tokens" / role).read_text()).role == role
