"""The image and the Compose file of ``deploy/``, as they are, on a real engine."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
import requests

from accord.client import AccordClientError, Client
from tests.support.waiting import until
from tests.system.docker_engine import Engine

pytestmark = pytest.mark.timeout(2400)  # the first waits for the image
PATIENCE = 240.0
CPLUSPLUS = "#include <iostream>\nint main() { std::cout << 6 * 7; }"


@pytest.fixture(scope="module")
def token(engine: Engine) -> Iterator[str]:
    """All that the file starts runs; an administrator's token, which is asked for at once."""
    try:
        engine.compose("up", "--detach", "--no-build")
        create = ["accord", "token", "create", "--user", "me", "--role", "admin"]
        yield engine.compose("exec", "-T", "judicator-1", *create)
    finally:
        engine.compose("down", "--volumes", "--timeout", "20")


@pytest.fixture(scope="module")
def cluster(engine: Engine, token: str) -> Iterator[Client]:
    """A client, once both executors work."""
    with Client(f"http://{engine.host}:7000", token, timeout=70) as client:
        until(lambda: len(online(client)) == 2, PATIENCE, "two executors")
        yield client


def online(client: Client) -> list[str]:
    """The executors that work; none while the site does not answer."""
    try:
        return [one.name for one in client.executors() if one.state == "online"]
    except AccordClientError:
        return []


@pytest.mark.parametrize("port", [80, 5000, 5001, 7000])
def test_programs_run_behind_every_published_port(engine, cluster, token, port):
    answer = requests.get(
        f"http://{engine.host}:{port}/execute",
        {"code": "print(6 * 7)"},
        headers={"Authorization": f"Bearer {token}"},
        timeout=70,
    )
    assert (answer.status_code, answer.text.strip()) == (200, "42")


def test_the_image_compiles_and_its_boxes_are_made_by_namespaces(cluster):
    assert cluster.run(CPLUSPLUS, language="cpp").stdout == "42"
    assert {one.isolation for one in cluster.executors()} == {"bwrap+poll"}


def test_the_image_without_compilers_is_smaller_and_starts(engine):
    engine.build("--target=servers", "--tag=accord-servers")
    sizes = engine.docker("image", "inspect", "--format={{.Size}}", "accord-servers", "accord")
    small, whole = map(int, sizes.split())
    assert small < 0.7 * whole
    assert engine.docker("run", "--rm", "accord-servers", "version").startswith("accord ")


def test_no_container_may_do_more_than_it_needs(engine, cluster):
    for container in engine.docker("ps", "--quiet").split():
        options = engine.docker("inspect", "--format", "{{json .HostConfig}}", container)
        assert '"CapDrop":["ALL"]' in options
        assert "no-new-privileges" in options
        assert "seccomp=unconfined" not in options
    anonymous = re.compile(r"^[0-9a-f]{64}$", re.M)
    assert not anonymous.search(engine.docker("volume", "ls", "--quiet")), "nobody would remove it"


def test_a_container_gets_better_boxes_by_what_the_doctor_advises_there(engine):
    doctor = ("accord", "doctor")
    advised = re.findall(r"'(--[^']+)'", engine.docker("run", "--rm", *doctor))
    assert advised
    for options in advised:
        told = engine.docker("run", "--rm", *options.split(), *doctor)
        assert re.search(r"boxes +bwrap", told), options


def test_work_goes_on_when_the_leading_judicators_container_is_killed(engine, cluster):
    slow = cluster.submit("import time; time.sleep(5); print('slow')", language="python")
    leader = next(one.name for one in cluster.judicators() if one.leader)
    engine.compose("kill", leader)
    for number in range(5):
        assert cluster.run(f"print({number})", language="python").stdout == f"{number}\n"
    assert cluster.wait(slow.id, 60).stdout == "slow\n"
    # a name that is gone does not keep the others from being listed
    until(lambda: len(cluster.judicators()) >= 2, PATIENCE, "two judicators")
    engine.compose("start", leader)
    until(lambda: not any(one.trouble for one in cluster.judicators()), PATIENCE, "it is back")


def test_executors_that_are_scaled_down_end_their_programs_first(engine, cluster):
    engine.compose("up", "--detach", "--no-build", "--no-recreate", "--scale", "executor=3")
    until(lambda: len(online(cluster)) == 3, PATIENCE, "a third executor")
    program = "import time; time.sleep(6); print('done')"
    tasks = [cluster.submit(program, language="python") for _ in range(4)]
    until(lambda: any(cluster.get(t.id).status == "running" for t in tasks), PATIENCE, "they run")
    engine.compose("up", "--detach", "--no-build", "--no-recreate", "--scale", "executor=1")
    assert [cluster.wait(task.id, 120).stdout for task in tasks] == ["done\n"] * 4
    until(lambda: len(cluster.executors()) == 1, PATIENCE, "the others are not listed any more")
