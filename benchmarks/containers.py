"""What a container costs under ``accord docker`` and in Docker: ``python -m benchmarks.containers``.

It needs root and cgroup v1. A cgroup counts the CPU time of the ``docker`` command, the containers, and
either ``accord docker`` with the whole server, or dockerd, containerd, the shims and runc. Only the wall
times need an idle machine.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.release.docker_engine import open_engine
from tests.support.chaos.network import Network
from tests.support.images import build_image, push_image, run_registry

from benchmarks.image_pull import CGROUP, enter_cgroup, read_cpu_seconds
from benchmarks.server import start_server

ROUNDS = 3
REPETITIONS = 10


class Cost(NamedTuple):
    cpu_ms: float
    wall_ms: float


@contextmanager
def start_docker(image: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the engine's address, and options for ``docker run``."""
    with ExitStack() as after_engine, open_engine() as engine:
        engine.docker("pull", image)
        network = Network()
        after_engine.callback(network.remove)
        engine.isolate(network)
        # The tests' default runtime is a Python script, whose start must not count against Docker.
        yield engine.env["DOCKER_HOST"], ["--runtime=runc", f"--cgroup-parent=/{CGROUP.name}"]


@contextmanager
def start_accord(image: str) -> Iterator[tuple[str, list[str]]]:
    argv = [sys.executable, "-m", "accord", "docker", "--", "sh", "-c", "echo $DOCKER_HOST; cat"]
    with start_server("--workspaces-registries", image.partition("/")[0]) as url:
        env = {**os.environ, "ACCORD_URL": url}
        with subprocess.Popen(
            argv, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as process:
            assert process.stdout is not None
            yield process.stdout.readline().strip(), []


def measure(work: Callable[[], object]) -> Cost:
    work()
    cpu_before = read_cpu_seconds()
    started_at = time.monotonic()
    for _ in range(REPETITIONS):
        work()
    return Cost(
        cpu_ms=1000 * (read_cpu_seconds() - cpu_before) / REPETITIONS,
        wall_ms=1000 * (time.monotonic() - started_at) / REPETITIONS,
    )


def measure_engine(host: str, options: list[str], image: str) -> dict[str, Cost]:
    def docker(*arguments: str) -> str:
        return subprocess.check_output(["docker", f"--host={host}", *arguments], text=True).strip()

    def start() -> str:
        return docker("run", "--detach", *options, image, "sleep", "2h")

    def run_command(container: str) -> None:
        assert docker("exec", container, "echo", "1") == "1"

    def use_container() -> None:
        container = start()
        run_command(container)
        docker("rm", "--force", container)

    costs = {
        "run --detach, exec and rm": measure(use_container),
        "run --rm": measure(lambda: docker("run", "--rm", *options, image, "echo", "1")),
    }
    container = start()
    costs["exec"] = measure(lambda: run_command(container))
    docker("rm", "--force", container)
    costs["--version, which is the client alone"] = measure(lambda: docker("--version"))
    return costs


def main() -> None:
    rounds = defaultdict(list)
    with tempfile.TemporaryDirectory() as directory, run_registry(Path(directory)) as registry:
        image = push_image(build_image(Path(directory)), registry)
        with enter_cgroup():
            for _ in range(ROUNDS):
                for engine, start in (("Docker", start_docker), ("Accord", start_accord)):
                    with start(image) as (host, options):
                        for job, cost in measure_engine(host, options, image).items():
                            rounds[job, engine].append(cost)
    # Docker has created its containers' parent in every hierarchy.
    for parent in CGROUP.parents[1].glob(f"*/{CGROUP.name}"):
        parent.rmdir()
    for (job, engine), costs in sorted(rounds.items()):
        cpu_ms = statistics.median(cost.cpu_ms for cost in costs)
        wall_ms = statistics.median(cost.wall_ms for cost in costs)
        print(f"{job}: {engine} {cpu_ms:.0f} ms of CPU, {wall_ms:.0f} ms of wall time")


if __name__ == "__main__":
    main()
