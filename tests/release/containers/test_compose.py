"""The image and ``compose.yaml`` on a real engine."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator

import pytest
import requests
import yaml

from accord import __version__
from accord.client import AccordClientError, Client
from accord.client.workspaces import WorkspaceClient
from tests.e2e.apps.workspaces.test_workspaces import Workspace
from tests.release.docker_engine import SCALERS, Engine
from tests.support.images import build_image, entry
from tests.support.readme import COMPOSE_REQUEST, find_block
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(2400)  # the first waits for the image
TIMEOUT_SECONDS = 240.0
CPLUSPLUS = "#include <iostream>\nint main() { std::cout << 6 * 7; }"
TEST_PORT = 7000
"""An additional port, through which tests reach the gateway from outside the engine's network."""


def compose(engine: Engine, *arguments: str) -> str:
    """Run ``docker compose`` in the repository's root, with the additions that tests need."""
    override = {
        # The same options as in Engine.build, so that the build needs only the cache.
        "authority": {"build": {"network": "host", "args": {"SCALERS": SCALERS}}},
        "gateway": {"ports": [f"{engine.host}:{TEST_PORT}:7000"]},
    }
    file = engine.directory / "compose.override.yaml"
    file.write_text(yaml.safe_dump({"services": override}))
    files = ["--file=compose.yaml", f"--file={file}"]
    return engine.docker("compose", *files, *arguments, seconds=2 * TIMEOUT_SECONDS)


def wait_for_welcome(engine: Engine) -> str:
    """Return what the service ``welcome`` has printed, once it has ended.

    ``logs --follow`` sometimes misses the exit, and then never returns.
    """
    poll_until(
        lambda: compose(engine, "ps", "--quiet", "--status=exited", "welcome"),
        2 * TIMEOUT_SECONDS,
        "the cluster is ready",
    )
    return compose(engine, "logs", "welcome")


def find_printed(pattern: str, output: str) -> str:
    (match,) = re.findall(pattern, output)
    return str(match)


def list_unused_anonymous_volumes(engine: Engine) -> list[str]:
    unused = engine.docker("volume", "ls", "--quiet", "--filter=dangling=true")
    return re.findall(r"^[0-9a-f]{64}$", unused, re.MULTILINE)


def run_on_host(engine: Engine, command: str) -> str:
    """Run a shell command on the engine's machine, and return its output."""
    argv = [*engine.enter_network, "sh", "-c", command]
    env = {"PATH": engine.env["PATH"]}
    return subprocess.run(argv, env=env, capture_output=True, text=True, check=True).stdout


@pytest.fixture(scope="module")
def welcome(engine: Engine) -> Iterator[str]:
    """Start the cluster as the README says, without its image, and restart a node meanwhile.

    Yield what it has printed.
    """
    engine.docker("image", "rm", f"accord:{__version__}")
    try:
        compose(engine, "up", "--detach")
        # This takes away the network of the service that waits for the cluster.
        compose(engine, "restart", "--no-deps", "--timeout=0", "judicator-1")
        yield wait_for_welcome(engine)
    finally:
        # pytest shows this if a test fails. The logs are deleted with the containers.
        sys.stdout.write(compose(engine, "logs", "--timestamps", "--tail=200"))
        compose(engine, "down", "--volumes", "--timeout", "20")


@pytest.fixture(scope="module")
def cluster(engine: Engine, welcome: str) -> Iterator[Client]:
    """A client, once both executors work."""
    token = find_printed(r"ACCORD_TOKEN=(\S+)", welcome)
    with Client(f"http://{engine.host}:{TEST_PORT}", token, timeout=70) as client:
        poll_until(lambda: len(online_executors(client)) == 2, TIMEOUT_SECONDS, "two executors")
        yield client


def online_executors(client: Client) -> list[str]:
    """Return the names of the online executors; empty while the site does not respond."""
    try:
        return [member.name for member in client.executors() if member.state == "online"]
    except AccordClientError:
        return []


@pytest.mark.parametrize("port", [5000, 5001])
def test_printed_command_is_that_of_the_readme_and_runs_a_program(engine, welcome, port):
    block = find_block(COMPOSE_REQUEST)
    token = find_printed(r"ACCORD_TOKEN=(\S+)", welcome)
    command = find_printed(r"curl -H .*", welcome)
    assert command == block.script.strip().replace("TOKEN", token)

    output = run_on_host(engine, command.replace(":5000/", f":{port}/"))
    assert output.splitlines() == [*block.output]


@pytest.mark.parametrize("port", [5000, 5001])
def test_ports_need_a_token_and_are_closed_to_other_machines(engine, welcome, port):
    assert " 401 " in run_on_host(
        engine, f"curl --include 'http://127.0.0.1:{port}/execute?code=1'"
    )
    with pytest.raises(requests.ConnectionError):
        requests.get(f"http://{engine.host}:{port}/api/v1/live", timeout=70)


def test_printed_variables_serve_the_command_line(engine, welcome):
    export = find_printed(r"export .*", welcome)
    command = f"{export}; echo 'print(6 * 7)' | {sys.executable} -m accord run - -l python"
    assert run_on_host(engine, command) == "42\n"


def test_second_start_on_other_ports_prints_a_command_that_works(engine, welcome, monkeypatch):
    try:
        with monkeypatch.context() as patch:
            patch.setitem(engine.env, "ACCORD_HTTP_PORT", "80")
            patch.setitem(engine.env, "ACCORD_DEBUG_PORT", "5051")
            compose(engine, "up", "--detach")
            output = wait_for_welcome(engine)
        command = find_printed(r"curl -H .*", output)
        assert run_on_host(engine, command) == "42\n"
        assert run_on_host(engine, command.replace("127.0.0.1:80/", "localhost/")) == "42\n"
    finally:
        compose(engine, "up", "--detach")
        wait_for_welcome(engine)


def test_image_serves_the_web_editor(engine, cluster):
    response = requests.get(f"http://{engine.host}:{TEST_PORT}/static/editor.js", timeout=70)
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
        if "seccomp=" in options:  # an executor
            assert re.search(r'"CapAdd":\[("(CAP_)?SET[UG]ID",?){2}\]', options)
        else:
            assert "no-new-privileges" in options
        assert "seccomp=unconfined" not in options
    assert not list_unused_anonymous_volumes(engine), "nobody would remove them"
    search = ["/usr", "-type", "f", "-perm", "/6000"]
    assert not engine.docker("run", "--rm", "--user=0", "--entrypoint=find", "accord", *search)


def test_workspaces_and_autograders_have_users(engine, welcome, cluster, tmp_path):
    script = """#!/bin/sh
chown 50000 submission/answer
echo '{"score":' $(stat -c %u submission/answer) '}' > results/results.json
"""
    image = build_image(tmp_path, [entry("autograder/run_autograder", script, mode=0o755)])
    command = [sys.executable, "-m", "accord", "env", "create", "box", "--image", image]
    token = find_printed(r"ACCORD_TOKEN=(\S+)", welcome)
    address = {"ACCORD_URL": f"http://{engine.host}:{TEST_PORT}", "ACCORD_TOKEN": token}
    subprocess.run(command, env=engine.env | address, check=True)
    cluster.put_autograder("homework", {"environment": "box", "points": 50_000})
    assert cluster.wait(cluster.submit_to("homework", {"answer": ""}).id, 120).score == 50_000
    api = WorkspaceClient(cluster)
    workspace = Workspace(api, api.create(memory=64 << 20).id)
    assert (
        workspace.run("sudo -u root sh -c 'touch /n; chown 65534 /n'; stat -c %u /n") == "65534\n"
    )
    api.delete(workspace.id)


def test_doctor_advice_improves_isolation_in_a_container(engine):
    doctor = ("accord", "doctor")
    (options,) = re.findall(
        r"^! sandbox .*\n +→ docker run (.*) …", engine.docker("run", "--rm", *doctor), re.MULTILINE
    )
    assert re.search(r"✓ sandbox +bwrap", engine.docker("run", "--rm", *options.split(), *doctor))


def test_work_continues_when_the_leader_container_is_killed(engine, cluster):
    slow = cluster.submit("import time; time.sleep(5); print('slow')", language="python")
    leader = next(member.name for member in cluster.judicators() if member.leader)
    compose(engine, "kill", leader)
    for number in range(5):
        assert cluster.run(f"print({number})", language="python").stdout == f"{number}\n"
    assert cluster.wait(slow.id, 60).stdout == "slow\n"
    # a name that is gone does not keep the others from being listed
    poll_until(lambda: len(cluster.judicators()) >= 2, TIMEOUT_SECONDS, "two judicators")
    compose(engine, "start", leader)
    poll_until(
        lambda: not any(member.error for member in cluster.judicators()),
        TIMEOUT_SECONDS,
        "it is back",
    )


def test_executors_that_are_scaled_down_end_their_programs_first(engine, cluster):
    compose(engine, "up", "--detach", "--no-build", "--no-recreate", "--scale", "executor=3")
    poll_until(lambda: len(online_executors(cluster)) == 3, TIMEOUT_SECONDS, "a third executor")
    program = "import time; time.sleep(6); print('done')"
    tasks = [cluster.submit(program, language="python") for _ in range(4)]
    poll_until(
        lambda: any(cluster.get(t.id).status == "running" for t in tasks),
        TIMEOUT_SECONDS,
        "they run",
    )
    compose(engine, "up", "--detach", "--no-build", "--no-recreate", "--scale", "executor=1")
    assert [cluster.wait(task.id, 120).stdout for task in tasks] == ["done\n"] * 4
    poll_until(
        lambda: len(cluster.executors()) == 1, TIMEOUT_SECONDS, "the others are not listed any more"
    )
    # Docker leaves the removed executors' volumes behind, and the guide says to remove them.
    for volume in list_unused_anonymous_volumes(engine):
        engine.docker("volume", "rm", volume)
