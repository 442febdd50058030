"""The stack of ``deploy/`` and the scaler for Docker Swarm, on a real engine: a Swarm of one machine."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from accord.client import AccordClientError, Client
from tests.support.waiting import until
from tests.system.docker_engine import DEPLOY, Engine

pytestmark = pytest.mark.timeout(2400)  # the first waits for the image
PATIENCE = 300.0
POOL = {"name": "more", "scaler": "swarm", "target": "accord_executor", "maximum": 1, "cooldown": 5}
JUDICATOR = "accord_judicator"


def on_one_machine(made: Path, socket: Path) -> dict[str, Any]:
    """The published file, changed where all judicators share a machine: names and volumes, and an update of
    all at once. ``made`` has what the file finds beside ``deploy/``.
    """
    found: dict[str, Any] = yaml.safe_load((DEPLOY / "docker-stack.yml").read_text("utf-8"))
    for secret in found["secrets"].values():
        secret["file"] = secret["file"].replace("..", str(made))
    judicator, gateway, executor = (
        found["services"][name] for name in ("judicator", "gateway", "executor")
    )
    judicator["hostname"] = "judicator-{{.Task.Slot}}"
    found["volumes"]["judicator"] = {"name": "judicator-{{.Task.Slot}}"}
    judicator["deploy"]["placement"]["max_replicas_per_node"] = 3
    judicator["deploy"]["update_config"] = {"parallelism": 0, "order": "stop-first"}
    judicator["environment"]["ACCORD_SCALING_POOLS"] = json.dumps([POOL])
    judicator["volumes"].append(f"{socket}:/var/run/docker.sock")
    executor["deploy"]["replicas"] = 0
    gateway["deploy"]["replicas"] = 1
    # kernels of test machines may lack what Swarm's load balancer needs
    gateway["ports"] = [{"target": 7000, "published": 7000, "mode": "host"}]
    return found


@pytest.fixture(scope="module")
def stack(engine: Engine) -> Iterator[Client]:
    """The stack, deployed as its first lines say; an administrator's client."""
    init = ["cluster", "init", "--data", "/made/authority", "--tokens", "/made/tokens"]
    made = engine.folder / "made"
    made.mkdir()
    engine.docker("run", "--rm", "--user=0:0", f"--volume={made}:/made", "accord", *init)
    engine.socket.chmod(0o666)  # as for members of its group
    engine.docker("swarm", "init", f"--advertise-addr={engine.host}")
    try:
        (node,) = engine.docker("node", "ls", "--quiet").split()
        engine.docker("node", "update", "--label-add=accord.judicator=true", node)
        file = engine.folder / "stack.yml"
        file.write_text(yaml.safe_dump(on_one_machine(made, engine.socket)), "utf-8")
        engine.docker("stack", "deploy", f"--compose-file={file}", "accord")
        until(lambda: succeeds(engine, "accord", "health"), PATIENCE, "a judicator works")
        create = ["accord", "token", "create", "--user", "me", "--role", "admin"]
        token = engine.docker("exec", judicators(engine)[0], *create)
        with Client(f"http://{engine.host}:7000", token, timeout=70) as client:
            until(lambda: answers(client), PATIENCE, "the site answers")
            yield client
    finally:
        engine.docker("swarm", "leave", "--force")
        until(lambda: not engine.docker("ps", "--all", "--quiet"), PATIENCE, "its ports are free")


def judicators(engine: Engine) -> list[str]:
    """Their containers."""
    label = f"--filter=label=com.docker.swarm.service.name={JUDICATOR}"
    return engine.docker("ps", "--quiet", label).split()


def succeeds(engine: Engine, *command: str) -> bool:
    """Whether a judicator's container is there, and the command succeeds in it."""
    return any(engine.succeeds("exec", one, *command) for one in judicators(engine)[:1])


def answers(client: Client, number: int = 3) -> bool:
    """Whether so many judicators are there and work."""
    try:
        found = client.judicators()
        return len(found) == number and not any(judicator.trouble for judicator in found)
    except AccordClientError:
        return False


def test_a_pool_of_the_stack_starts_an_executor_for_work_and_removes_it(engine, stack):
    # its box counts processes by uid, and the judicators beside it have the same
    assert stack.run("import os; os.system('echo 42')", language="python").stdout == "42\n"
    assert "more-" in engine.docker("service", "ls")
    until(lambda: "more-" not in engine.docker("service", "ls"), PATIENCE, "it is removed")
    until(lambda: not stack.executors(), PATIENCE, "it is not listed any more")


def test_judicators_go_on_with_other_addresses_all_at_once_and_one_alone_by_recover(engine, stack):
    before = stack.submit("print(1)", language="python")
    move(engine)
    until(lambda: answers(stack), PATIENCE, "they have found each other")
    assert stack.wait(before.id, PATIENCE).stdout == "1\n"
    engine.docker("service", "scale", "--detach", f"{JUDICATOR}=1")
    until(lambda: len(judicators(engine)) == 1, PATIENCE, "the others are gone for good")
    move(engine)
    # Without a majority the node never becomes healthy, so nothing else tells that its servers are up.
    until(lambda: succeeds(engine, "accord", "recover", "--yes"), PATIENCE, "it goes on alone")
    until(lambda: answers(stack, 1), PATIENCE, "the site reaches it")
    assert stack.get(before.id).stdout == "1\n"


def move(engine: Engine) -> None:
    """Start all judicators again, each with another address."""
    former = {*judicators(engine)}
    engine.docker("service", "update", "--force", "--detach", JUDICATOR)
    until(lambda: {*judicators(engine)} - former, PATIENCE, "there are others")
    until(lambda: not former & {*judicators(engine)}, PATIENCE, "all are others")
