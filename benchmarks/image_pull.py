"""The CPU time of pulling an image of 2 GB, against Docker's: ``python -m benchmarks.image_pull [RUNS]``.

It needs root and cgroup v1. A cgroup counts all processes of the server or engine and its client, but not the
registry, so the machine need not be idle. Accord's time includes starting a workspace.
"""

from __future__ import annotations

import os
import statistics
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.release.docker_engine import open_engine
from tests.support.images import push_image, run_registry
from tests.support.repository_images import INSTANCES, build_images

from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from benchmarks.server import start_server

CGROUP = Path(f"/sys/fs/cgroup/cpuacct/image-pull-{os.getpid()}")


@contextmanager
def enter_cgroup() -> Iterator[None]:
    CGROUP.mkdir()
    (CGROUP / "cgroup.procs").write_text("0")
    try:
        yield
    finally:
        (CGROUP.parent / "cgroup.procs").write_text("0")
        for directory, _, _ in os.walk(CGROUP, topdown=False):
            Path(directory).rmdir()


def read_cpu_seconds() -> float:
    return int((CGROUP / "cpuacct.usage").read_text()) / 1e9


def measure_docker(reference: str) -> float:
    with open_engine() as engine:
        before = read_cpu_seconds()
        engine.docker("pull", reference, seconds=1800)
        return read_cpu_seconds() - before


def measure_accord(reference: str) -> float:
    registry = reference.partition("/")[0]
    with start_server("--workspaces-registries", registry) as url, Client(url) as client:
        client.run(execute="true")  # the executor has then finished its self-test
        api = WorkspaceClient(client)
        before = read_cpu_seconds()
        workspace = api.create(reference).id
        process = api.start(workspace, "test -d /testbed")
        assert api.wait(process, lambda *_: 0).exit_code == 0
        return read_cpu_seconds() - before


def main() -> None:
    build_images()
    ratios = []
    with tempfile.TemporaryDirectory() as directory, run_registry(Path(directory)) as registry:
        reference = push_image(INSTANCES[0].source, registry, INSTANCES[0].name)
        with enter_cgroup():
            for _ in range(int(sys.argv[1]) if sys.argv[1:] else 3):
                accord, docker = measure_accord(reference), measure_docker(reference)
                print(f"Accord {accord:.1f} s, Docker {docker:.1f} s", flush=True)
                ratios.append(accord / docker)
    print(f"median: {statistics.median(ratios):.2f} times Docker's CPU time")


if __name__ == "__main__":
    main()
