"""The image and the Compose file of ``deploy/``, as they are, on a real engine."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
import requests

from accord.client import AccordClientError, Client
from tests.release.docker_engine import Engine
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(2400)  # the first waits for the image
TIMEOUT_SECONDS = 240.0
CPLUSPLUS = "#include <iostream>\nint main() { std::cout << 6 * 7; }"


@pytest.fixture(scope="module")
def token(engine: Engine) -> Iterator[str]:
    """Start all services of the Compose file and yield an admin token, requested right away."""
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
        poll_until(lambda: len(online_executors(client)) == 2, TIMEOUT_SECONDS, "two executors")
        yield client


def online_executors(client: Client) -> list[str]:
    """Return the names of the online executors; empty while the site does not respond."""
    try:
        return [member.name for member in client.executors() if member.state == "online"]
    except AccordClientError:
        return []


@pytest.mark.parametrize("port", [80, 5000, 5001, 7000])
def test_programs_run_behind_every_published_port(engine, cluster, token, port):
    response = requests.get(
        f"http://{engine.host}:{port}/execute",
        {"code": "print(6 * 7)"},
        headers={"Authorization": f"Bearer {token}"},
        timeout=70,
    )
    assert (response.status_code, response.text.strip()) == (200, "42")


def test_image_serves_the_web_editor(engine, cluster):
    response = requests.get(f"http://{engine.host}:7000/static/editor.js", timeout=70)
    assert response.status_code == 200
    assert "javascript" in response.headers["Content-Type"]
    assert b"CodeMirror" in response.content


def test_image_compiles_and_sandboxes_use_namespaces(cluster):
    assert cluster.run(CPLUSPLUS, language="cpp").stdout == "42"
    assert {member.isolation for member in cluster.executors()} == {"bwrap+poll"}


def test_image_has_the_converters_for_statements(engine):
    for program in ("pandoc", "pdftocairo"):
        engine.docker("run", "--rm", "--network=none", f"--entrypoint={program}", "accord", "-v")


def test_the_image_without_compilers_is_smaller_and_starts(engine):
    engine.build("--target=servers", "--tag=accord-servers")
    sizes = engine.docker("image", "inspect", "--format={{.Size}}", "accord-servers", "accord")
    small, full = map(int, sizes.split())
    assert full - small > 150e6  # the compilers
    assert engine.docker("run", "--rm", "accord-servers", "--version").startswith("accord ")


def test_containers_run_with_least_privilege(engine, cluster):
    for container in engine.docker("ps", "--quiet").split():
        options = engine.docker("inspect", "--format", "{{json .HostConfig}}", container)
        assert '"CapDrop":["ALL"]' in options
        assert "no-new-privileges" in options
        assert "seccomp=unconfined" not in options
    anonymous = re.compile(r"^[0-9a-f]{64}$", re.M)
    assert not anonymous.search(engine.docker("volume", "ls", "--quiet")), "nobody would remove it"


def test_doctor_advice_improves_isolation_in_a_container(engine):
    doctor = ("accord", "doctor")
    advised = re.findall(r"'(--[^']+)'", engine.docker("run", "--rm", *doctor))
    assert advised
    for options in advised:
        output = engine.docker("run", "--rm", *options.split(), *doctor)
        assert re.search(r"backend +bwrap", output), options


def test_work_continues_when_the_leader_container_is_killed(engine, cluster):
    slow = cluster.submit("import time; time.sleep(5); print('slow')", language="python")
    leader = next(member.name for member in cluster.judicators() if member.leader)
    engine.compose("kill", leader)
    for number in range(5):
        assert cluster.run(f"print({number})", language="python").stdout == f"{number}\n"
    assert cluster.wait(slow.id, 60).stdout == "slow\n"
    # a name that is gone does not keep the others from being listed
    poll_until(lambda: len(cluster.judicators()) >= 2, TIMEOUT_SECONDS, "two judicators")
    engine.compose("start", leader)
    poll_until(
        lambda: not any(member.error for member in cluster.judicators()),
        TIMEOUT_SECONDS,
        "it is back",
    )


def test_executors_that_are_scaled_down_end_their_programs_first(engine, cluster):
    engine.compose("up", "--detach", "--no-build", "--no-recreate", "--scale", "executor=3")
    poll_until(lambda: len(online_executors(cluster)) == 3, TIMEOUT_SECONDS, "a third executor")
    program = "import time; time.sleep(6); print('done')"
    tasks = [cluster.submit(program, language="python") for _ in range(4)]
    poll_until(
        lambda: any(cluster.get(t.id).status == "running" for t in tasks),
        TIMEOUT_SECONDS,
        "they run",
    )
    engine.compose("up", "--detach", "--no-build", "--no-recreate", "--scale", "executor=1")
    assert [cluster.wait(task.id, 120).stdout for task in tasks] == ["done\n"] * 4
    poll_until(
        lambda: len(cluster.executors()) == 1, TIMEOUT_SECONDS, "the others are not listed any more"
    )
