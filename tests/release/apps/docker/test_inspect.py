"""Inspect and Compose, unmodified, get under ``accord docker`` what they get on Docker."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.release.docker_engine import Engine, install_newer_dockerd, open_engine
from tests.support.accord_docker import Daemon, open_daemon, run_script
from tests.support.chaos.network import Network
from tests.support.conda_programs import install_for_tests
from tests.support.images import build_image, entry, push_image, run_registry
from tests.support.running_server import RunningServer, clean_env

pytestmark = [pytest.mark.timeout(900), pytest.mark.requires("mounts", "docker", "uid range")]

INSPECT_VERSION = "0.3.299"
COMPOSE_VERSION = "5.5.1"
COMPOSE_PLUGIN = """\
#!/bin/sh
case "$*" in
*version*--format*) {program} "$@" | sed s/dev/v{version}/ ;;
*) exec {program} "$@" ;;
esac
"""
"""conda-forge's build calls its own version "dev", which Inspect rejects on any engine."""
IMAGE = "python:3.12-bookworm"
"""The name in Inspect's generated file. The tests' image of this name has only busybox."""
FILES = [
    entry("etc/passwd", "root:x:0:0::/root:/bin/sh\n"),
    entry("tmp/", mode=0o1777),
    entry("usr/bin/bash", '#!/bin/sh\nshift\nexec sh "$@"\n', mode=0o755),  # without --login
]
OWN_FILE = f"""\
services:
  default:
    image: {IMAGE}
    command: tail -f /dev/null
    init: true
    working_dir: /work
    environment: {{GREETING: hello, SERVICE: default}}
    mem_limit: 256m
    stop_grace_period: 1s
"""
INTERNAL_NETWORK = "networks: {default: {internal: true}}\n"


@pytest.fixture(scope="module")
def programs() -> Path:
    """The directory with a Python that has Inspect."""
    path = install_for_tests("inspect-ai", "python 3.14.*", "uv")
    install = ["pip", "install", "--quiet", f"--python={path}/python3"]
    subprocess.run([path / "uv", *install, f"inspect-ai=={INSPECT_VERSION}"], check=True)
    return path


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("registry")
    with run_registry(directory) as address:
        push_image(build_image(directory, FILES), address, f"library/{IMAGE}")
        yield address


@pytest.fixture(scope="module")
def engine(registry: str) -> Iterator[Engine]:
    with ExitStack() as after_engine, open_engine(install_newer_dockerd()) as running:
        running.docker("pull", f"{registry}/library/{IMAGE}")
        running.docker("tag", f"{registry}/library/{IMAGE}", IMAGE)
        network = Network()
        after_engine.callback(network.remove)
        running.isolate(network)
        yield running


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, registry: str) -> Iterator[RunningServer]:
    running = RunningServer(
        tmp_path_factory.mktemp("server") / "data",
        ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry}",
    )
    running.start()
    yield running
    running.stop()


@pytest.fixture
def daemon(server: RunningServer) -> Iterator[Daemon]:
    with open_daemon(server.url, "--memory", "256M") as opened:
        yield opened


def prepare_project(directory: Path, host: str, compose_file: str | None) -> Mapping[str, str]:
    """Create a project that is also its user's home, and return the environment for its commands."""
    programs = install_for_tests(
        f"docker-compose-{COMPOSE_VERSION}", f"docker-compose =={COMPOSE_VERSION}"
    )
    plugin = directory / ".docker/cli-plugins/docker-compose"
    plugin.parent.mkdir(parents=True)
    plugin.write_text(
        COMPOSE_PLUGIN.format(program=programs / plugin.name, version=COMPOSE_VERSION)
    )
    plugin.chmod(0o755)

    if compose_file:
        (directory / "compose.yaml").write_text(compose_file)
    return clean_env(HOME=str(directory), DOCKER_HOST=host, COMPOSE_PROJECT_NAME="project")


@pytest.mark.parametrize(
    ("compose_file", "route_count"),
    [(None, "0"), (OWN_FILE, "1"), (OWN_FILE + INTERNAL_NETWORK, "0")],
    ids=["generated file", "default network", "internal network"],
)
def test_inspects_agent_sees_dockers_output_and_gets_its_scores(
    programs: Path,
    engine: Engine,
    daemon: Daemon,
    tmp_path: Path,
    compose_file: str | None,
    route_count: str,
) -> None:
    def evaluate(name: str, host: str) -> Any:
        directory = tmp_path / name
        env = prepare_project(directory, host, compose_file)
        argv = [programs / "python3", Path(__file__).with_name("inspect_task.py")]
        subprocess.run(argv, cwd=directory, env=env, stdin=subprocess.DEVNULL, check=True)

        assert run_script("docker ps -aq; docker network ls -q -f type=custom", env) == ""
        return json.loads((directory / "results.json").read_text())

    results = evaluate("accord", daemon.host)

    assert results == evaluate("docker", engine.env["DOCKER_HOST"])
    assert [sample["score"] for sample in results["right"]] == ["C", "C"]
    assert [sample["score"] for sample in results["wrong"]] == ["I", "I"]
    assert results["right"][0]["outputs"][1:3] == [f"{route_count}\n", "reached\n"]
    assert daemon.read_records() == []
    assert daemon.finish() == (0, "")


@pytest.mark.parametrize(
    "addition",
    ["    network_mode: none\n", "", INTERNAL_NETWORK],
    ids=["no network", "default network", "internal network"],
)
def test_current_compose_prints_what_it_does_on_docker(
    engine: Engine, daemon: Daemon, tmp_path: Path, addition: str
) -> None:
    """The commands include those that Inspect runs."""
    commands = [
        "build 2> /dev/null",  # its warning has the time
        "config --images",
        "pull --ignore-buildable --policy missing default",
        "up --detach --wait --wait-timeout 601",
        'ps --format json --status running | grep -o \'"Service":"default"\'',
        "ps --format json --status exited",
        "exec -T --workdir / --env A=b default sh -c 'cat; echo $A; ip route | grep default | wc -l' <<< in",
        "cp compose.yaml default:/copy",
        "up --detach --wait",  # it keeps the container
        "cp default:/copy returned.yaml",
        "exec default sh -c 'wc -l /copy; exit 3'",
        "ps --format '{{.Name}} {{.Service}} {{.State}} {{.Networks}}'",
        "ls --quiet",
        "volumes --quiet",
        "logs",
        "stop",
        "ps --all --format {{.State}}",
        "start",
        "exec default wc -l /copy",
        "down --volumes",
        "run --rm default echo once",
        "down 2> /dev/null",  # without a network, it warns that nothing is left
        "ls --all --format json",
    ]

    def run(name: str, host: str) -> list[str]:
        env = prepare_project(tmp_path / name, host, OWN_FILE + addition)
        script = "docker compose --progress quiet {}; echo $?"
        return [run_script(script.format(each), env, tmp_path / name) for each in commands]

    outputs = run("accord", daemon.host)

    assert outputs == run("docker", engine.env["DOCKER_HOST"])
    assert [each[-1] for each in outputs if each[-1] != "0"] == ["3"]
    assert daemon.finish() == (0, "")


@pytest.mark.parametrize(
    ("addition", "feature"),
    [
        (f"  other: {{image: '{IMAGE}', command: sleep 600}}", "a second container"),
        ("    volumes: ['.:/project']", "mounts"),
        ("    volumes: ['data:/data']\nvolumes: {data: {}}", "volumes"),
        ("    build: .", "builds"),
        ("    healthcheck: {test: 'true'}", "health checks"),
    ],
    ids=["second service", "bind mount", "volume", "build", "health check"],
)
def test_what_a_service_cannot_have_is_refused_and_recorded(
    daemon: Daemon, tmp_path: Path, addition: str, feature: str
) -> None:
    env = prepare_project(tmp_path, daemon.host, f"{OWN_FILE}{addition}\n")
    (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\n")

    output = run_script("docker compose up --detach --wait --build", env, tmp_path)

    assert feature in output
    assert feature in daemon.read_records()[0]["cause"]
    assert daemon.finish()[0] == 69
