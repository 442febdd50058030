"""A cluster keeps its data when its etcd goes from 3.4 to the image's 3.5."""

from __future__ import annotations

import pytest

from accord.programs.locate import ETCD, find_program, parse_version, read_version
from tests.support.chaos import network
from tests.support.chaos.cli import running_cluster
from tests.support.chaos.nodes import ChaosCluster
from tests.support.debian import unpack_packages
from tests.support.requirements import skip_missing_dependency
from tests.support.waiting import poll_until

pytestmark = [
    pytest.mark.timeout(900),
    pytest.mark.requires("etcd", "mongod", "mmdebstrap", "x86-64"),
]


def list_etcd_series(machines: ChaosCluster) -> list[tuple[int, ...]]:
    versions = [server.version for server in machines.client.servers() if server.kind == "etcd"]
    return [parse_version(version or "")[:2] for version in versions]


@pytest.mark.parametrize("restarts", [[[0], [1], [2]], [[0, 1, 2]]], ids=["in turn", "together"])
def test_a_cluster_survives_the_upgrade_and_then_a_failover(
    tmp_path_factory, monkeypatch, restarts
):
    if reason := network.probe_namespaces():
        skip_missing_dependency(reason)
    old = find_program(ETCD)
    if read_version(old)[:2] != (3, 4):
        pytest.skip("the machine's etcd is not 3.4")
    packages = tmp_path_factory.mktemp("etcd") / "root"
    unpack_packages("trixie", "amd64", packages, "etcd-server")
    program = packages.with_name("etcd")
    program.symlink_to(old)
    monkeypatch.setenv("ACCORD_ETCD_PROGRAM", str(program))

    counts = {"judicator": 3, "executor": 1, "gateway": 1}
    with running_cluster(
        tmp_path_factory.mktemp("machines"), counts, ["disk", "toolchain"]
    ) as machines:
        cluster, client = machines.cluster, machines.client
        before = client.run(execute=["/bin/echo", "before"])

        program.unlink()
        program.symlink_to(packages / "usr/bin/etcd")
        for indexes in restarts:
            cluster.stop([cluster.node(machines.judicators[index]) for index in indexes])
            machines.start()
        poll_until(lambda: list_etcd_series(machines) == [(3, 5)] * 3, 60.0, "all members run 3.5")

        cluster.kill(cluster.node(machines.wait_for_leader("etcd")))
        machines.start()
        assert client.get(before.id).stdout == "before\n"
        assert client.run(execute=["/bin/echo", "after"]).stdout == "after\n"
