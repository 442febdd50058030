"""Network access for tasks: it needs the cluster's permission and a guarded executor that offers it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import Invalid
from accord.core.model.policy import Policy
from accord.core.model.result import ErrorClass
from accord.ports.sandbox import Command
from tests.support.builders import make_spec
from tests.support.scripted_sandbox import ScriptedProgram
from tests.support.virtual_cluster import VirtualCluster

WITH_NETWORK = make_spec(network=True)


def guarded(command: Command) -> ScriptedProgram:
    """The guard's probe reaches none of its targets."""
    return ScriptedProgram(stdout=b"tried\n")


def unguarded(command: Command) -> ScriptedProgram:
    return ScriptedProgram(
        stdout=b"".join(a.encode() + b"\n" for a in command.argv[4:]) + b"tried\n"
    )


ACTS = {"/bin/echo": ScriptedProgram(stdout=b"hello\n"), "python3": guarded}


@pytest.fixture
def cluster(tmp_path) -> Iterator[VirtualCluster]:
    instance = VirtualCluster(tmp_path, Policy(network_allowed=True))
    yield instance
    instance.close()


def test_network_is_forbidden_by_default(tmp_path):
    cluster = VirtualCluster(tmp_path)
    with (
        contextlib.closing(cluster),
        pytest.raises(Invalid, match="may not use the network") as raised,
    ):
        cluster.add(spec=WITH_NETWORK)
    assert raised.value.fields["field"] == "network"


def test_task_stays_pending_until_an_executor_offers_network(cluster):
    link = cluster.line()
    cluster.executor(ACTS, link=link)
    link.wait_for(lambda: bool(link.exchanges))  # it has registered
    task_id = cluster.add(spec=WITH_NETWORK)
    assert cluster.judicator.get(task_id).status is Status.PENDING
    assert "No executor has network" in cluster.judicator.explain(task_id)


def test_executor_without_network_rejects_a_network_assignment(cluster):
    link = cluster.line()

    def altered(report, orders):
        sent = tuple(
            msgspec.structs.replace(
                a,
                task=msgspec.structs.replace(
                    a.task, spec=msgspec.structs.replace(a.task.spec, network=True)
                ),
            )
            for a in orders.assign
        )
        return msgspec.structs.replace(orders, assign=sent)

    link.altered = altered
    _, provider = cluster.executor(ACTS, link=link)
    task_id = cluster.add(spec=make_spec())
    provider.wait_for(lambda _: True)
    link.wait_for(lambda: bool(cluster.judicator.get(task_id).task.replicas[0].outcome))
    replica = cluster.judicator.get(task_id).task.replicas[0]
    assert replica.error_class is ErrorClass.INTERNAL_FAIL
    assert "the network is off on this executor" in replica.message
    assert not any(sandbox.network for sandbox in provider.sandboxes)


# -- the guard ---------------------------------------------------------------------------


def test_network_unguarded_setting_skips_the_guard(cluster):
    settings = SandboxSettings(network=True, network_unguarded=True)
    cluster.executor(ACTS | {"python3": unguarded}, sandbox_settings=settings)
    assert status_of(cluster.done(cluster.add(spec=WITH_NETWORK))) is Status.SUCCESS
