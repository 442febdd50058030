"""A data set with an image for each task: ``python -m benchmarks.images [IMAGE_COUNT]``.

Three executors, whose caches together hold a third of the bytes, pull from a registry with faults. With
small images, the server's CPU time is that of starting workspaces, so a second run has a few large ones.
It needs root, and Debian's docker-registry and busybox-static.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from accord.client import AccordClientError, Client
from accord.client.workspaces import WorkspaceClient
from accord.sandbox.uids import UIDS_PER_EXECUTOR
from benchmarks.registry import Blob, FaultyProxy, Storage, start_registry
from benchmarks.server import read_service_cpu_seconds, start_server

MIB, GIB = 1 << 20, 1 << 30
EXECUTOR_COUNT = 3
FIRST_UID = 450_000
CONCURRENT_IMAGES = 6
GROUP_SIZE = 8
"""The concurrent rollouts of every tenth image."""
SMALL_LAYER_BYTES = MIB // 2
LARGE_LAYER_BYTES = 512 * MIB
LARGE_IMAGE_COUNT = 3
SAMPLE_SECONDS = 2.0
PROJECTS = (
    "astropy/astropy",
    "django/django",
    "matplotlib/matplotlib",
    "mwaskom/seaborn",
    "pallets/flask",
    "psf/requests",
    "pydata/xarray",
    "pylint-dev/pylint",
    "pytest-dev/pytest",
    "scikit-learn/scikit-learn",
    "sphinx-doc/sphinx",
    "sympy/sympy",
)


class Image(NamedTuple):
    reference: str
    own_layer: Blob
    checksum: str
    """The SHA-256 of its own file."""
    rollout_count: int


def create_images(storage: Storage, count: int, own_bytes: int) -> list[Image]:
    """Return images with SWE-bench's names and layers: a base, a project's environment, and their own."""
    # Debian's static shell runs its other commands without links to them.
    base = storage.add_layer({"bin/sh": Path(shutil.which("busybox") or "busybox").read_bytes()})
    environments = {
        project: storage.add_layer({"opt/miniconda3/packages": os.urandom(SMALL_LAYER_BYTES)})
        for project in PROJECTS[:count]
    }
    images = []
    for number, project in zip(range(1, count + 1), itertools.cycle(PROJECTS)):
        name = f"swebench/sweb.eval.x86_64.{project.replace('/', '_1776_')}-{10_000 + number}"
        source = os.urandom(4096)
        own = storage.add_layer({"testbed/history": bytes(own_bytes), "testbed/source": source})
        storage.add_image(name, [base, environments[project], own])
        checksum = hashlib.sha256(source).hexdigest()
        images.append(Image(f"{name}:latest", own, checksum, 1 if number % 10 else GROUP_SIZE))
    random.Random(0).shuffle(images)
    return images


@contextmanager
def join_executor(data: Path, config: Path, index: int) -> Iterator[None]:
    """Run an executor whose data directory lies beside that of the server."""
    accord = [sys.executable, "-m", "accord"]
    token = subprocess.check_output(
        [*accord, "token", "create", "--node", "executor", "--data", str(data)], text=True
    )
    name = f"executor-{index}"
    argv = [*accord, "node", "join", token.strip(), "--node-name", name, "--config", str(config)]
    argv += ["--data", str(data.with_name(name))]
    argv += ["--executor-first-uid", str(FIRST_UID + index * UIDS_PER_EXECUTOR)]
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


@contextmanager
def start_executors(data: Path, registry_port: int, cache_bytes: int) -> Iterator[WorkspaceClient]:
    """Start a server, and yield its client once all executors have registered."""
    config = data.with_suffix(".toml")
    config.write_text(
        f"[executor]\nslots = 1\nenvironment_bytes = {cache_bytes}\n"
        f'[workspaces]\nregistries = ["docker.io=127.0.0.1:{registry_port}"]\n'
    )
    options = ["--no-executor", "--join", "--address", "127.0.0.1", "--config", str(config)]
    with start_server(*options, data=str(data)) as url, Client(url) as client, ExitStack() as stack:
        for index in range(EXECUTOR_COUNT):
            stack.enter_context(join_executor(data, config, index))
        while len(client.executors()) < EXECUTOR_COUNT:
            time.sleep(1)
        yield WorkspaceClient(client)


def run_rollout(api: WorkspaceClient, image: Image) -> str | None:
    """Check an image's own file in a new workspace. Return its executor, or None if it failed."""
    output = bytearray()
    try:
        workspace = api.create(image.reference, memory=32 * MIB)
        try:
            process = api.start(workspace.id, "sha256sum source")
            api.wait(process, lambda _, data: output.extend(data))
        finally:
            api.delete(workspace.id)
    except AccordClientError as error:
        print(f"{image.reference}: {error}", file=sys.stderr)
        return None
    if output != f"{image.checksum}  source\n".encode():
        print(f"{image.reference}: unexpected output {bytes(output)!r}", file=sys.stderr)
        return None
    return workspace.executor


def run_group(api: WorkspaceClient, image: Image) -> list[str | None]:
    with ThreadPoolExecutor(image.rollout_count) as pool:
        return list(pool.map(lambda _: run_rollout(api, image), range(image.rollout_count)))


def measure_cache_bytes(cache: Path) -> int:
    """Return the disk space of a cache's layers and unfinished downloads."""
    argv = ["du", "-scxB1", str(cache / "layers"), str(cache / "staging")]
    result = subprocess.run(argv, capture_output=True, check=False)  # files vanish meanwhile
    return int(result.stdout.split()[-2])


def run_images(
    api: WorkspaceClient, images: Sequence[Image], data: Path
) -> tuple[Counter[str | None], int]:
    """Return the number of workspaces by executor, and the largest sample of any cache's bytes."""
    peak_bytes = 0
    with ThreadPoolExecutor(CONCURRENT_IMAGES) as pool:
        pending = groups = {pool.submit(run_group, api, image) for image in images}
        while pending:
            pending = wait(pending, SAMPLE_SECONDS).not_done
            caches = data.parent.glob("executor-*/executor/workspaces/images")
            peak_bytes = max([peak_bytes, *map(measure_cache_bytes, caches)])
    return Counter(executor for group in groups for executor in group.result()), peak_bytes


def report_downloads(images: Sequence[Image], proxy: FaultyProxy) -> None:
    print(f"  injected faults: {dict(proxy.fault_counts)}")
    if layers := [image.own_layer for image in images if image.rollout_count == GROUP_SIZE]:
        counts = [proxy.sent_bytes[layer.digest] / layer.size for layer in layers]
        print(
            f"  downloads of the own layer, with {GROUP_SIZE} rollouts: "
            f"mean {statistics.mean(counts):.2f}, max {max(counts):.2f}"
        )


def measure(image_count: int, own_bytes: int, cache_bytes: int = 0) -> int:
    """Print the figures of one run, and return the number of failed workspaces."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)  # the services run under another uid
        storage, data = Storage(Path(directory, "registry")), Path(directory, "data")
        images = create_images(storage, image_count, own_bytes)
        cache_bytes = cache_bytes or storage.layer_bytes // 3 // EXECUTOR_COUNT
        print(f"{image_count:,} images with {storage.layer_bytes / MIB:,.0f} MiB", flush=True)
        with (
            start_registry(storage) as proxy,
            start_executors(data, proxy.server_port, cache_bytes) as api,
        ):
            started, cpu = time.monotonic(), read_server_cpu_seconds(data)
            counts, peak_bytes = run_images(api, images, data)
            seconds, cpu = time.monotonic() - started, read_server_cpu_seconds(data) - cpu
    total, failed = counts.total(), counts.pop(None, 0)
    print(f"  {failed:,} of {total:,} workspaces failed, in {seconds:.0f} s")
    print(f"  workspaces by executor: {sorted(counts.values())}")
    print(f"  fullest cache: {peak_bytes / MIB:,.1f} of {cache_bytes / MIB:,.1f} MiB")
    report_downloads(images, proxy)
    print(
        f"  CPU time of gateway and judicator: {cpu * GIB / storage.layer_bytes:.2f} s per GiB, "
        f"{1000 * cpu / total:.0f} ms per workspace",
        flush=True,
    )
    return failed


def read_server_cpu_seconds(data: Path) -> float:
    return sum(read_service_cpu_seconds(data, name) for name in ("gateway", "judicator"))


def main() -> None:
    failed = measure(int(sys.argv[1]) if sys.argv[1:] else 3000, SMALL_LAYER_BYTES)
    failed += measure(LARGE_IMAGE_COUNT, LARGE_LAYER_BYTES, cache_bytes=8 * LARGE_LAYER_BYTES)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
