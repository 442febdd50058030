"""What ``accord docker --forward`` costs: ``python -m benchmarks.forwarding [CONTAINERS [SECONDS]]``.

A container sends HTTP requests to this machine. The control is the same server inside the container. Those
figures need an idle machine. Then a cgroup counts the CPU time of CONTAINERS idle containers, with ``accord
docker`` and the whole server, for SECONDS. It needs root and cgroup v1.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.release.apps.docker.agent_image import IMAGE, build_agent_image
from tests.release.apps.docker.inside_agents import HOST
from tests.support.accord_docker import Daemon, open_daemon
from tests.support.images import push_image, run_registry

from benchmarks import http_probe
from benchmarks.image_pull import enter_cgroup, read_cpu_seconds
from benchmarks.server import describe_ratio, start_server

ROUNDS = 3
SETTLE_SECONDS = 15
"""A new container stores its first checkpoint in this time."""


@contextmanager
def serve_http() -> Iterator[int]:
    """Yield the port of the probe's server."""
    with http_probe.create_server() as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def docker(daemon: Daemon, *arguments: str, stdin: str = "") -> str:
    return subprocess.check_output(["docker", *arguments], env=daemon.env, input=stdin, text=True)


def measure_requests(url: str, port: int) -> None:
    source = Path(http_probe.__file__).read_text()
    with open_daemon(url, "--memory", "512M", "--forward", str(port)) as daemon:
        docker(daemon, "run", "--detach", "--name=box", IMAGE, "sleep", "2h")

        def probe(*address: str) -> dict[str, float]:
            argv = ["exec", "-i", "box", "python3", "-", *address]
            figures: dict[str, float] = json.loads(docker(daemon, *argv, stdin=source))
            return figures

        rounds = [(probe(HOST, str(port)), probe()) for _ in range(ROUNDS)]

    for name, key in (("kept-alive", "kept_alive_ms"), ("new", "new_connection_ms")):
        added = [forwarded[key] - control[key] for forwarded, control in rounds]
        print(
            f"A small request on a {name} connection: {statistics.median(added):.1f} ms added "
            f"({min(added):.1f} to {max(added):.1f})"
        )
    rates = [[figures["mib_per_second"] for figures in pair] for pair in rounds]
    print(f"A large response: {describe_ratio(rates, 'MiB/s')}", flush=True)


def measure_idle(
    url: str, count: int, seconds: float, *options: str, has_silent_command: bool = False
) -> float:
    """Return the milliseconds of CPU time for each container and minute."""
    with open_daemon(url, "--memory", "64M", *options) as daemon:
        for _ in range(count):
            container = docker(daemon, "run", "--detach", IMAGE, "sleep", "2h").strip()
            if has_silent_command:
                docker(daemon, "exec", "--detach", container, "sleep", "2h")
        time.sleep(SETTLE_SECONDS)

        before = read_cpu_seconds()
        time.sleep(seconds)
        cpu_seconds = read_cpu_seconds() - before
        assert daemon.list_events() == []
    return 1000 * cpu_seconds / count / (seconds / 60)


def compare_idle(url: str, port: int, count: int, seconds: float) -> None:
    print(f"CPU time for each of {count} idle containers and each minute, with the idle server's:")
    print(f"  with neither: {measure_idle(url, count, seconds):.2f} ms", flush=True)

    rounds = [
        (
            measure_idle(url, count, seconds, "--forward", str(port)),
            measure_idle(url, count, seconds, has_silent_command=True),
        )
        for _ in range(ROUNDS)
    ]
    print(f"  with a forward, against one more silent command: {describe_ratio(rounds, 'ms')}")


def main(count: str = "50", seconds: str = "60") -> None:
    with tempfile.TemporaryDirectory() as directory, run_registry(Path(directory)) as registry:
        push_image(build_agent_image(), registry, IMAGE)
        with (
            serve_http() as port,
            enter_cgroup(),
            start_server("--workspaces-registries", f"docker.io={registry}") as url,
        ):
            measure_requests(url, port)
            compare_idle(url, port, int(count), float(seconds))


if __name__ == "__main__":
    main(*sys.argv[1:])
