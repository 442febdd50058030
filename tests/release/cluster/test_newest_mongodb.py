"""A cluster on conda-forge's newest MongoDB, each node in its own network namespace, and what it logs."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from accord.programs.locate import parse_version
from tests.support.chaos import network
from tests.support.chaos.cli import running_cluster
from tests.support.chaos.nodes import RECOVERY_TIMEOUT_SECONDS, ChaosCluster
from tests.support.command_line import accord
from tests.support.conda_programs import install_for_tests
from tests.support.requirements import skip_missing_dependency
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(900)


def read_warnings(machines: ChaosCluster, *arguments: str) -> list[dict[str, Any]]:
    directory: Path = machines.cluster.nodes()[0].data_dir.parent
    options = ["--dir", str(directory), "--level", "warning", "--lines", "1000", "--json"]
    result = accord(None, "cluster", "logs", *arguments, *options)
    assert result.returncode == 0, result.stderr
    return [json.loads(line) for line in result.stdout.splitlines()]


@pytest.fixture(scope="module")
def started(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[ChaosCluster, list[dict[str, Any]]]]:
    """The cluster, and the warnings of its start."""
    if reason := network.probe_namespaces():
        skip_missing_dependency(reason)
    mongod = install_for_tests("mongodb-newest", "mongodb >=8.2") / "mongod"
    counts = {"judicator": 3, "executor": 1, "gateway": 1}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ACCORD_MONGODB_PROGRAM", str(mongod))
        with running_cluster(
            tmp_path_factory.mktemp("machines"), counts, ["disk", "toolchain"]
        ) as machines:
            yield machines, read_warnings(machines)


def test_every_member_is_shown_with_its_version_and_tasks_run(started):
    machines, _ = started
    machines.wait_healthy()

    def read_versions() -> list[str] | None:
        versions = [s.version for s in machines.client.servers() if s.kind == "mongodb"]
        return versions if len(versions) == 3 and all(versions) else None

    versions = poll_until(read_versions, 60.0, "every member responds")
    assert min(map(parse_version, versions)) >= (8, 2)
    assert machines.client.run(execute=["/bin/echo", "hello"]).stdout == "hello\n"


def test_a_healthy_start_logs_few_warnings(started):
    _, warnings = started
    assert len(warnings) < 30, warnings  # a slow disk or an election is worth one


def test_the_loss_and_the_return_of_a_node_are_logged(started):
    machines, _ = started
    cluster, victim = machines.cluster, machines.wait_for_leader("mongodb")
    witness = next(name for name in machines.judicators if name != victim)
    known = len(read_warnings(machines, witness))

    def wait_for_lines(*beginnings: str) -> None:
        def are_logged() -> bool:
            messages = [line["message"] for line in read_warnings(machines, witness)[known:]]
            return all(any(m.startswith(text) for m in messages) for text in beginnings)

        poll_until(are_logged, RECOVERY_TIMEOUT_SECONDS, f"{witness} logs {beginnings}")

    titles = ("Judicator", "MongoDB member", "etcd member")
    cluster.kill(cluster.node(victim))
    wait_for_lines("The MongoDB primary is now", *(f"{t} {victim} is down" for t in titles))
    machines.start()
    wait_for_lines(*(f"{title} {victim} is back" for title in titles))
