"""What a training step of agents costs: ``python -m benchmarks.rollouts [OPTIONS] CLIENT``. Run it as root.

It starts a local cluster that requires tokens. Each rollout starts, runs ten short commands with pauses
between them and one silent command of a minute, and ends. For each phase, it prints the errors and each
service's CPU time. Meanwhile another user runs an ordinary task every few seconds. The same task on the idle
cluster is the control, and the idle cluster's CPU time and memory are subtracted.

With ``--pretend``, the executors are those of ``benchmarks.workspace_fleet``, and the cluster has no TLS.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import psutil
from tests.support.fake_registry import run_fake_registry
from tests.support.images import busybox_layer, make_tar

from accord import config
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.cli.admin.launcher import find_free_ports
from accord.cli.admin.local_cluster import LocalCluster
from accord.client import Client
from accord.entrypoints import settings as app_settings
from benchmarks.capacity import SERVICES, PlaintextCluster
from benchmarks.fleet import Fleet
from benchmarks.rollout_clients import SHORT_COMMANDS, SILENT_SECONDS
from benchmarks.scale_up import cpu_seconds
from benchmarks.workspace_fleet import PretendHost

ACCORD = (sys.executable, "-m", "accord")
IDLE_SECONDS = 8.0
TASK_PAUSE_SECONDS = 5.0
CONTROL_TASKS = 3
QUIET_WINDOW_SECONDS = 30.0
"""The silent commands are measured for one long read, which ends just before the first command does."""
SETTINGS = """
[gateway]
tokens = true
debug = false
compat_apis = ["e2b"]
[judicator]
user_storage = "500G"
[executor]
slots = 1
[workspaces]
registries = ["docker.io={registry}"]
memory_share = {memory_share}
user_share = 1.0
memory_overcommit = 100
checkpoint_seconds = {checkpoint_seconds}
"""

Amounts = Mapping[str, float]
"""A number for each service. Each judicator also has one of its own, under the name of its node."""


class Meter:
    """Measures what a cluster's services use beyond their idle use. Sandboxes do not count."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._processes: defaultdict[str, list[psutil.Process]] = defaultdict(list)
        for node in cluster.nodes():
            for service in SERVICES:
                if identity := node.layout.pid_file(service).read_if_alive():
                    process = psutil.Process(identity.pid)
                    children = [] if service == "executor" else process.children()
                    self._processes[service] += [process, *children]
                    if service == "judicator":
                        self._processes[node.name] = [process]

        before = self.read_cpu()
        time.sleep(IDLE_SECONDS)
        after = self.read_cpu()
        self._idle_load = {name: (after[name] - before[name]) / IDLE_SECONDS for name in after}
        self._idle_memory = self._read_memory()

    def read_cpu(self) -> Amounts:
        return {name: sum(map(cpu_seconds, group)) for name, group in self._processes.items()}

    def count_cpu_since(self, before: Amounts, seconds: float) -> Amounts:
        now = self.read_cpu()
        return {name: now[name] - before[name] - seconds * self._idle_load[name] for name in now}

    def _read_memory(self) -> Amounts:
        return {
            name: sum(process.memory_info().rss for process in group)
            for name, group in self._processes.items()
        }

    def count_added_memory(self) -> Amounts:
        return {name: size - self._idle_memory[name] for name, size in self._read_memory().items()}


class Bystander:
    """Another user, who runs ordinary tasks one at a time."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._latencies: list[float] = []
        self._stop = threading.Event()
        self._control = statistics.median(self._time_task() for _ in range(CONTROL_TASKS))
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._has_finished = False
        self._thread.start()

    def _time_task(self) -> float:
        started_at = time.monotonic()
        assert self._client.run(execute="echo 1").ok
        return time.monotonic() - started_at

    def _run(self) -> None:
        while not self._stop.wait(TASK_PAUSE_SECONDS):
            self._latencies.append(self._time_task())
        self._has_finished = True

    def finish(self) -> None:
        self._stop.set()
        self._thread.join()
        assert self._has_finished, "A task of the other user has failed."
        print(
            f"another user's task: {self._control:.2f} s alone, and beside the step a median of "
            f"{statistics.median(self._latencies):.2f} s and at most {max(self._latencies):.2f} s"
        )


@contextmanager
def start_cluster(directory: Path, options: argparse.Namespace) -> Iterator[LocalCluster]:
    cluster = (PlaintextCluster if options.pretend else LocalCluster)(directory / "cluster")
    counts = {
        "judicator": options.judicators,
        "gateway": 1,
        "executor": 1 if options.pretend else options.executors,
    }
    with cluster.lock():
        cluster.create_nodes(counts, find_free_ports(1)[0], directory / "settings.toml")
        cluster.start(cluster.nodes())
    try:
        yield cluster
    finally:
        logging.disable()  # the fleet goes on reporting to a cluster that stops
        cluster.stop(cluster.nodes())


def start_fleet(cluster: LocalCluster, count: int) -> None:
    fleet = Fleet(0.0)
    addresses = [f"127.0.0.1:{n.settings.judicator.port}" for n in cluster.nodes("judicator")]
    for name in (f"fleet-{number}" for number in range(count)):
        node = {"role": "executor", "name": name, "tls": False, "judicators": addresses}
        data = cluster.directory.with_name(name)
        PretendHost(fleet, config.load(None, {}, {"data": str(data), "node": node}), name)


def create_token(cluster: LocalCluster, user: str) -> str:
    data = cluster.nodes("judicator")[0].settings.data
    argv = [*ACCORD, "token", "create", "--user", user, "--role", "submitter", "--data", data]
    return subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def start_trainer(url: str, token: str, options: argparse.Namespace) -> subprocess.Popen[str]:
    env = {
        **os.environ,
        "ACCORD_URL": url,
        "ACCORD_TOKEN": token,
        "E2B_API_URL": url,
        "E2B_SANDBOX_URL": url,
        "E2B_API_KEY": token,
        "E2B_VALIDATE_API_KEY": "false",
        "E2B_MAX_CONNECTIONS": str(2 * options.rollouts),
    }
    argv = [sys.executable, "-m", "benchmarks.rollout_clients", options.client]
    argv += [str(options.rollouts), str(options.pause), "a/b:rollout"]
    if options.client == "docker":
        argv = [*ACCORD, "docker", "--memory", "256m", "--", *argv]
    return subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=env)


def format_amounts(amounts: Amounts, factor: float) -> str:
    return ", ".join(f"{name} {factor * amount:.3g}" for name, amount in sorted(amounts.items()))


def measure_silence(meter: Meter, count: int) -> None:
    time.sleep(SILENT_SECONDS - QUIET_WINDOW_SECONDS - 1)
    before = meter.read_cpu()
    time.sleep(QUIET_WINDOW_SECONDS)
    cpu = meter.count_cpu_since(before, QUIET_WINDOW_SECONDS)
    print("CPU ms per second of silence:", format_amounts(cpu, 1000 / count / QUIET_WINDOW_SECONDS))
    print("KiB per rollout:", format_amounts(meter.count_added_memory(), 1 / 1024 / count))


def measure_step(trainer: subprocess.Popen[str], meter: Meter, count: int) -> int:
    """Print the figures of each phase, and return the number of errors."""
    assert trainer.stdout is not None
    trainer.stdout.readline()  # it has loaded its client
    first_cpu, first_at = meter.read_cpu(), time.monotonic()

    errors: Counter[str] = Counter()
    phases = {"start": 1, "short command": SHORT_COMMANDS, "silent command": 1, "end": 1}
    for phase, repetitions in phases.items():
        before, started_at = meter.read_cpu(), time.monotonic()
        if phase == "silent command":
            measure_silence(meter, count)
        errors.update(json.loads(trainer.stdout.readline()))

        seconds = time.monotonic() - started_at
        costs = format_amounts(meter.count_cpu_since(before, seconds), 1000 / count / repetitions)
        print(f"{phase}: {seconds:.0f} s, {errors.total()} errors so far. CPU ms each: {costs}")

    cpu = meter.count_cpu_since(first_cpu, time.monotonic() - first_at)
    print("CPU ms per rollout:", format_amounts(cpu, 1000 / count))
    for text, number in errors.most_common(5):
        print(f"{number} times: {text}")
    return errors.total()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("client", choices=("e2b", "docker"))
    parser.add_argument("--rollouts", type=int, default=1024)
    parser.add_argument("--judicators", type=int, default=1)
    parser.add_argument("--executors", type=int, default=3)
    parser.add_argument("--pause", type=float, default=10.0, help="the mean, in seconds")
    parser.add_argument(
        "--checkpoint-seconds",
        type=float,
        default=WorkspaceSettings().checkpoint_seconds,
        help="60 is a control without early checkpoints",
    )
    parser.add_argument("--pretend", action="store_true", help="run no containers")
    options = parser.parse_args()
    if options.pretend and options.client == "docker":
        parser.error("--pretend needs the client e2b.")
    return options


def main() -> None:
    options = parse_options()
    app_settings.register()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # the nodes would outlive this process
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name,
        run_fake_registry() as registry,
    ):
        directory = Path(name)
        directory.chmod(0o755)
        os.environ["XDG_STATE_HOME"] = name
        registry.publish("rollout", make_tar(busybox_layer()))
        settings = SETTINGS.format(
            registry=registry.address,
            memory_share=0 if options.pretend else 0.8,
            checkpoint_seconds=options.checkpoint_seconds,
        )
        (directory / "settings.toml").write_text(settings)

        with start_cluster(directory, options) as cluster:
            if options.pretend:
                start_fleet(cluster, options.executors)
            token = create_token(cluster, "trainer")
            with Client(cluster.url, token=create_token(cluster, "bystander")) as client:
                bystander = Bystander(client)
                meter = Meter(cluster)
                with start_trainer(cluster.url, token, options) as trainer:
                    error_count = measure_step(trainer, meter, options.rollouts)
                bystander.finish()
    if error_count or trainer.returncode:
        sys.exit(
            f"There were {error_count} errors, and the trainer exited with {trainer.returncode}."
        )


if __name__ == "__main__":
    main()
