"""The executor probes real ports to verify that networked sandboxes cannot reach them."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from accord.config import SandboxSettings
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import SandboxError
from accord.core.model.policy import Policy
from accord.executor.network_guard import check_firewall
from accord.ports.sandbox import Command
from tests.support.scripted_sandbox import ScriptedProgram, ScriptedSandboxProvider
from tests.support.virtual_cluster import VirtualCluster
from tests.unit.executor.test_network import ACTS, WITH_NETWORK, unguarded

NETWORK_ENABLED = SandboxSettings(network=True)
UIDS = range(200_000, 200_002)


@pytest.fixture
def cluster(tmp_path) -> Iterator[VirtualCluster]:
    cluster = VirtualCluster(tmp_path, Policy(network_allowed=True))
    yield cluster
    cluster.close()


def test_network_task_runs_on_an_executor_that_allows_network(cluster):
    cluster.executor(ACTS, name="off", data="off")
    _, provider = cluster.executor(ACTS, name="on", data="on", sandbox_settings=NETWORK_ENABLED)
    task = cluster.done(cluster.add(spec=WITH_NETWORK))
    assert status_of(task) is Status.SUCCESS
    assert [r.executor for r in task.replicas] == ["on"]
    assert provider.sandboxes[-1].network


def test_task_gets_no_network_unless_requested(cluster):
    _, provider = cluster.executor(ACTS, sandbox_settings=NETWORK_ENABLED)
    cluster.done(cluster.add())
    assert not provider.sandboxes[-1].network


def test_executor_does_not_start_if_sandboxes_reach_loopback(cluster):
    executor, _ = cluster.executor(
        ACTS | {"python3": unguarded}, sandbox_settings=NETWORK_ENABLED, start=False
    )
    with pytest.raises(SandboxError, match="reach this machine's loopback"):
        executor.start()
    assert cluster.judicator.executors() == []


def test_probe_that_cannot_run_fails_the_check():
    with pytest.raises(SandboxError, match="python3 did not run"):
        check_firewall(
            ScriptedSandboxProvider({"python3": ScriptedProgram(exit_code=127)}), (), UIDS
        )


def test_remote_judicator_is_probed_and_must_be_reachable():
    probed: list[str] = []

    def record_probe(command: Command) -> ScriptedProgram:
        probed.extend(command.argv[4:])
        return ScriptedProgram(stdout=b"tried\n")

    with socket.create_server(("0.0.0.0", 0)) as listener:  # noqa: S104  # an address that is no loopback
        address = f"0.0.0.0:{listener.getsockname()[1]}"
        check_firewall(
            ScriptedSandboxProvider({"python3": record_probe}), (address, "127.0.0.1:7001"), UIDS
        )
        assert probed[1:] == [address]
        assert probed[0].startswith("127.0.0.1:")
    with pytest.raises(SandboxError, match="does not respond"):
        check_firewall(ScriptedSandboxProvider({"python3": record_probe}), (address,), UIDS)
