"""What a task costs when many slots are busy: ``python -m benchmarks.capacity [OPTIONS] LOAD``.

It starts a server, or a local cluster without TLS, and keeps it under load. It prints the tasks per second,
the share of busy slots, the time from request to response, and each service's CPU time per task. A stall
uses no CPU time, so look at the first three as well.

The executors are those of ``benchmarks.fleet``. With ``--real``, the server's own executor runs ``sleep``.

    batch      one batch that does not end during the measurement
    single     clients that each submit a task, and wait for its result
    run_code   the same through /run_code
    idle       no tasks; the CPU time is per second
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import selectors
import socket
import statistics
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import httpx
import psutil

from accord import config
from accord.cli.admin.launcher import find_free_ports
from accord.cli.admin.local_cluster import LocalCluster
from accord.client import Client
from accord.entrypoints import settings as app_settings
from benchmarks.fleet import Fleet
from benchmarks.scale_up import cpu_seconds
from benchmarks.server import start_server

SERVICES = ("judicator", "mongodb", "etcd", "gateway", "proxy", "executor")
BATCH_TASKS = 1_000_000
SAMPLE_SECONDS = 0.25
REGISTRATIONS_PER_SECOND = 50


class Target(NamedTuple):
    """A running server or cluster."""

    url: str
    data_directories: list[Path]
    executor_settings: Callable[[str], config.Settings]
    """Returns the settings with which an executor of that name joins."""


class PlaintextCluster(LocalCluster):
    def create_authority(self) -> None:
        """Create none, because each executor of the fleet would need a certificate."""


@contextmanager
def start_cluster(directory: Path, judicator_count: int) -> Iterator[Target]:
    cluster = PlaintextCluster(directory / "cluster")
    with cluster.lock():
        counts = {"judicator": judicator_count, "gateway": 1, "executor": 0}
        cluster.create_nodes(counts, find_free_ports(1)[0], directory / "settings.toml")
        cluster.start(cluster.nodes())
    addresses = [f"127.0.0.1:{n.settings.judicator.port}" for n in cluster.nodes("judicator")]

    def executor_settings(name: str) -> config.Settings:
        node = {"role": "executor", "name": name, "tls": False, "judicators": addresses}
        (directory / name).mkdir()
        return config.load(None, {}, {"data": str(directory / name), "node": node})

    try:
        yield Target(
            cluster.url, [Path(node.settings.data) for node in cluster.nodes()], executor_settings
        )
    finally:
        cluster.stop(cluster.nodes())


@contextmanager
def start_single_server(directory: Path, real_slots: int) -> Iterator[Target]:
    data = directory / "server"
    options = ("--config", str(directory / "settings.toml"), "--slots", str(real_slots or 1))
    with start_server(*options, data=str(data)) as url:
        with Client(url) as client:
            for executor in () if real_slots else client.executors():
                client.control_executor(executor.name, "drain")
        yield Target(url, [data], lambda _: config.load(None, {}, {"data": str(data)}))


def read_cpu_seconds(target: Target) -> Counter[str]:
    """Return the CPU time of each service, summed over all nodes. An executor's excludes its slots."""
    seconds: Counter[str] = Counter()
    for service in SERVICES:
        for path in (directory / "run" / f"{service}.pid" for directory in target.data_directories):
            if path.exists():
                process = psutil.Process(json.loads(path.read_bytes())["pid"])
                children = [] if service == "executor" else process.children()
                seconds[service] += sum(map(cpu_seconds, (process, *children)))  # type: ignore[assignment]  # it sums floats too
    return seconds


class Clients:
    """Each client sends a request on a new connection as soon as its last one is answered."""

    def __init__(self, url: str, path: str, body: object, count: int) -> None:
        self.latencies: list[float] = []
        self.errors: list[bytes] = []
        data = json.dumps(body)
        address = urlsplit(url)
        self._address = address.hostname, address.port
        self._request = (
            f"POST {path} HTTP/1.1\r\nHost: {address.netloc}\r\nConnection: close\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(data)}\r\n\r\n{data}"
        ).encode()
        self._selector = selectors.DefaultSelector()
        self._count = count
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()
        for key in self._selector.get_map().values():
            key.data[0].close()

    def _run(self) -> None:
        while not self._stop.is_set():
            while len(self._selector.get_map()) < self._count:
                link = socket.create_connection(self._address)
                link.sendall(self._request)
                state = link, time.monotonic(), bytearray()
                self._selector.register(link, selectors.EVENT_READ, state)
            for key, _ in self._selector.select(SAMPLE_SECONDS):
                self._receive(*key.data)

    def _receive(self, link: socket.socket, sent_at: float, response: bytearray) -> None:
        if chunk := link.recv(1 << 16):
            response += chunk
            return
        self._selector.unregister(link)
        link.close()
        if response.startswith(b"HTTP/1.1 2") and b"success" in response.lower():
            self.latencies.append(time.monotonic() - sent_at)
        else:
            self.errors.append(bytes(response))


def start_load(url: str, options: argparse.Namespace) -> Clients | None:
    task = {"execute": {"command": ["/bin/sleep", str(options.seconds)]}}
    count = options.clients or options.executors * options.slots
    if options.load == "single":
        return Clients(url, "/api/v1/tasks?wait=60&short=true", task, count)
    if options.load == "run_code":
        code = f"import time; time.sleep({options.seconds})"
        return Clients(url, "/run_code", {"code": code, "language": "python"}, count)
    if options.load == "batch":
        batch = {"template": task, "parameters": {"n": {"range": [0, BATCH_TASKS]}}}
        httpx.post(f"{url}/api/v1/batches", json=batch, timeout=60).raise_for_status()
    return None


def count_successes(url: str) -> int:
    (batch,) = httpx.get(f"{url}/api/v1/batches").json()["items"]
    return int(batch["counts"].get("success", 0))


def measure(target: Target, options: argparse.Namespace) -> None:
    fleet = Fleet(options.seconds)
    for number in range(0 if options.real else options.executors):
        name = f"fleet-{number}"
        fleet.add_executor(target.executor_settings(name), name, options.slots)
        time.sleep(1 / REGISTRATIONS_PER_SECOND)
    time.sleep(2)
    clients = start_load(target.url, options)
    time.sleep(options.warm_up + 1.5 * options.seconds)

    def count_done() -> int:
        if not options.real:
            return fleet.stored_count
        return len(clients.latencies) if clients else count_successes(target.url)

    for _ in range(options.rounds):
        answered_before = len(clients.latencies) if clients else 0
        done_before, cpu_before, started_at = (
            count_done(),
            read_cpu_seconds(target),
            time.monotonic(),
        )
        running = []
        while time.monotonic() < started_at + options.window:
            time.sleep(SAMPLE_SECONDS)
            running.append(fleet.count_running())
        elapsed, done = time.monotonic() - started_at, count_done() - done_before
        cpu = read_cpu_seconds(target) - cpu_before
        busy = done * options.seconds / elapsed if options.real else statistics.mean(running)
        parts = [
            f"{done / elapsed:.0f} tasks/s",
            f"{busy / (options.executors * options.slots):.0%} of slots busy",
        ]
        if clients and (latencies := clients.latencies[answered_before:]):
            parts.append(f"median response {1000 * statistics.median(latencies):.0f} ms")
        costs = ", ".join(f"{name} {1000 * cpu[name] / (done or elapsed):.2f}" for name in cpu)
        print(f"{', '.join(parts)}; CPU ms per {'task' if done else 'second'}: {costs}", flush=True)
    if clients:
        clients.stop()
        if clients.errors:
            print(f"{len(clients.errors)} requests failed, the first with: {clients.errors[0]!r}")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("load", choices=("batch", "single", "run_code", "idle"))
    parser.add_argument("--judicators", type=int, default=0, help="start a cluster with this many")
    parser.add_argument("--executors", type=int, default=1)
    parser.add_argument("--slots", type=int, default=64, help="of each executor")
    parser.add_argument("--seconds", type=float, default=0.0, help="the mean length of a task")
    parser.add_argument("--clients", type=int, help="by default, one for each slot")
    parser.add_argument("--real", action="store_true", help="run the tasks in sandboxes")
    parser.add_argument("--warm-up", type=float, default=3.0, help="in seconds")
    parser.add_argument("--window", type=float, default=8.0, help="the seconds of each round")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if options.real and (options.judicators or options.executors > 1 or options.load == "idle"):
        parser.error("--real needs a single server, one executor and a load.")
    return options


def main() -> None:
    options = parse_options()
    app_settings.register()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        directory = Path(name)
        os.environ["XDG_STATE_HOME"] = name
        (directory / "settings.toml").write_text('[gateway]\ncompat_apis = ["sandboxfusion"]\n')
        with (
            start_cluster(directory, options.judicators)
            if options.judicators
            else start_single_server(directory, options.slots if options.real else 0)
        ) as target:
            measure(target, options)
            logging.disable()  # the fleet goes on reporting to a server that stops


if __name__ == "__main__":
    main()
