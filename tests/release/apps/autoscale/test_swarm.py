"""The stack of ``deploy/`` and the scaler for Docker Swarm, on a real engine: a Swarm of one machine."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from accord.client import AccordClientError, Client
from tests.release.docker_engine import DEPLOY, Engine
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(2400)  # the first waits for the image
TIMEOUT_SECONDS = 300.0
POOL = {"name": "more", "scaler": "swarm", "target": "accord_executor", "maximum": 1, "cooldown": 5}
JUDICATOR = "accord_judicator"


def single_host_stack(generated: Path, socket: Path) -> dict[str, Any]:
    """Return the stack file adapted to judicators on one host: names, volumes and a simultaneous update.
    ``generated`` holds the files that the stack expects next to ``deploy/``.
    """
    definition: dict[str, Any] = yaml.safe_load((DEPLOY / "docker-stack.yml").read_text("utf-8"))
    for secret in definition["secrets"].values():
        secret["file"] = secret["file"].replace("..", str(generated))
    judicator, gateway, executor = (
        definition["services"][name] for name in ("judicator", "gateway", "executor")
    )
    judicator["hostname"] = "judicator-{{.Task.Slot}}"
    definition["volumes"]["judicator"] = {"name": "judicator-{{.Task.Slot}}"}
    judicator["deploy"]["placement"]["max_replicas_per_node"] = 3
    judicator["deploy"]["update_config"] = {"parallelism": 0, "order": "stop-first"}
    judicator["environment"]["ACCORD_SCALING_POOLS"] = json.dumps([POOL])
    judicator["volumes"].append(f"{socket}:/var/run/docker.sock")
    executor["deploy"]["replicas"] = 0
    gateway["deploy"]["replicas"] = 1
    # kernels of test machines may lack what Swarm's load balancer needs
    gateway["ports"] = [{"target": 7000, "published": 7000, "mode": "host"}]
    return definition


@pytest.fixture(scope="module")
def stack(engine: Engine) -> Iterator[Client]:
    """Deploy the stack as its header comment describes, and yield an admin client."""
    init = ["cluster", "init", "--data", "/generated/authority", "--tokens", "/generated/tokens"]
    generated = engine.directory / "generated"
    generated.mkdir()
    engine.docker("run", "--rm", "--user=0:0", f"--volume={generated}:/generated", "accord", *init)

    engine.socket.chmod(0o666)  # as for members of its group
    engine.docker("swarm", "init", f"--advertise-addr={engine.host}")
    try:
        (node,) = engine.docker("node", "ls", "--quiet").split()
        engine.docker("node", "update", "--label-add=accord.judicator=true", node)

        file = engine.directory / "stack.yml"
        file.write_text(yaml.safe_dump(single_host_stack(generated, engine.socket)), "utf-8")
        engine.docker("stack", "deploy", f"--compose-file={file}", "accord")
        poll_until(
            lambda: succeeds_in_judicator(engine, "accord", "node", "status", "--local"),
            TIMEOUT_SECONDS,
            "a judicator works",
        )

        create = ["accord", "token", "create", "--user", "me", "--role", "admin"]
        token = engine.docker("exec", judicator_containers(engine)[0], *create)
        with Client(f"http://{engine.host}:7000", token, timeout=70) as client:
            poll_until(lambda: are_judicators_healthy(client), TIMEOUT_SECONDS, "the site responds")
            yield client
    finally:
        engine.docker("swarm", "leave", "--force")
        poll_until(
            lambda: not engine.docker("ps", "--all", "--quiet"),
            TIMEOUT_SECONDS,
            "its ports are free",
        )


def judicator_containers(engine: Engine) -> list[str]:
    label = f"--filter=label=com.docker.swarm.service.name={JUDICATOR}"
    return engine.docker("ps", "--quiet", label).split()


def succeeds_in_judicator(engine: Engine, *command: str) -> bool:
    """Whether a judicator's container is there, and the command succeeds in it."""
    return any(
        engine.succeeds("exec", container, *command)
        for container in judicator_containers(engine)[:1]
    )


def are_judicators_healthy(client: Client, count: int = 3) -> bool:
    """Return whether exactly ``count`` judicators are up and healthy."""
    try:
        statuses = client.judicators()
        return len(statuses) == count and not any(judicator.error for judicator in statuses)
    except AccordClientError:
        return False


def is_replicated(client: Client) -> bool:
    """Return whether all three MongoDB members are healthy and follow the primary closely."""
    try:
        members = [server for server in client.servers() if server.kind == "mongodb"]
    except AccordClientError:
        return False
    return [m.healthy and m.lag is not None and m.lag < 1 for m in members] == [True] * 3


def test_a_pool_of_the_stack_starts_an_executor_for_work_and_removes_it(engine, stack):
    # its sandbox counts processes by uid, and the judicators beside it have the same
    assert stack.run("import os; os.system('echo 42')", language="python").stdout == "42\n"
    assert "more-" in engine.docker("service", "ls")
    poll_until(
        lambda: "more-" not in engine.docker("service", "ls"), TIMEOUT_SECONDS, "it is removed"
    )
    poll_until(lambda: not stack.executors(), TIMEOUT_SECONDS, "it is not listed any more")


def test_judicators_survive_address_changes_and_one_recovers_alone(engine, stack):
    before = stack.submit("print(1)", language="python")

    restart_with_new_addresses(engine)
    poll_until(lambda: are_judicators_healthy(stack), TIMEOUT_SECONDS, "they have found each other")
    assert stack.wait(before.id, TIMEOUT_SECONDS).stdout == "1\n"
    poll_until(lambda: is_replicated(stack), TIMEOUT_SECONDS, "any survivor will have the result")

    engine.docker("service", "scale", "--detach", f"{JUDICATOR}=1")
    poll_until(
        lambda: len(judicator_containers(engine)) == 1,
        TIMEOUT_SECONDS,
        "the others are gone for good",
    )

    restart_with_new_addresses(engine)
    # Without a majority the node never becomes healthy. It has started once its etcd runs.
    poll_until(
        lambda: succeeds_in_judicator(engine, "sh", "-c", "grep -qsx etcd /proc/[0-9]*/comm"),
        TIMEOUT_SECONDS,
        "its etcd runs",
    )

    (survivor,) = judicator_containers(engine)
    engine.docker("exec", survivor, "accord", "admin", "recover", "--yes", seconds=TIMEOUT_SECONDS)
    poll_until(lambda: are_judicators_healthy(stack, 1), TIMEOUT_SECONDS, "the site reaches it")
    assert stack.wait(before.id, TIMEOUT_SECONDS).stdout == "1\n"


def restart_with_new_addresses(engine: Engine) -> None:
    """Start all judicators again, each with another address."""
    former = {*judicator_containers(engine)}
    engine.docker("service", "update", "--force", "--detach", JUDICATOR)
    poll_until(
        lambda: {*judicator_containers(engine)} - former, TIMEOUT_SECONDS, "there are others"
    )
    poll_until(
        lambda: not former & {*judicator_containers(engine)}, TIMEOUT_SECONDS, "all are others"
    )
