"""How long a fault of the leader stops a cluster: ``python -m benchmarks.failover [--pending N]``.

A local cluster works on a backlog. For each fault, it prints the time
until a task that was submitted after the fault has finished, and how many tasks were run again.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import signal
import statistics
import tempfile
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import httpx
import psutil

from accord.client import Client
from accord.entrypoints import settings as app_settings
from benchmarks.capacity import Target, start_cluster
from benchmarks.fleet import Fleet

EXECUTORS = 4
SLOTS = 8
RUN_SECONDS = 0.5
TASK = {"execute": {"command": ["/bin/true"]}}
FAULTS = {
    "the leader is killed": (signal.SIGKILL, False),
    "the leader hangs": (signal.SIGSTOP, False),
    "the leader is killed while etcd hangs": (signal.SIGKILL, True),
}
RECOVERY_SECONDS = 8.0


def find_processes(directories: Iterable[Path], service: str) -> list[psutil.Process]:
    paths = (directory / "run" / f"{service}.pid" for directory in directories)
    parents = [psutil.Process(json.loads(p.read_bytes())["pid"]) for p in paths if p.exists()]
    return [process for parent in parents for process in (parent, *parent.children())]


def find_leader(target: Target) -> list[psutil.Process]:
    judicators = httpx.get(f"{target.url}/api/v1/judicators", timeout=60).json()["items"]
    (name,) = (judicator["name"] for judicator in judicators if judicator["leader"])
    return find_processes((d for d in target.data_directories if d.name == name), "judicator")


def finish_new_task(url: str) -> None:
    """Submit tasks until one succeeds."""
    while True:
        response = httpx.post(f"{url}/api/v1/tasks?wait=60", json=TASK, timeout=90)
        if response.is_success and response.json()["status"] == "success":
            return


def time_fault(target: Target, leader_signal: signal.Signals, *, stops_etcd: bool) -> float:
    leader = find_leader(target)
    etcds = find_processes(target.data_directories, "etcd") if stops_etcd else []
    for process in etcds:
        process.suspend()
    for process in leader:
        process.send_signal(leader_signal)
    started_at = time.monotonic()
    try:
        finish_new_task(target.url)
        return time.monotonic() - started_at
    finally:
        for process in (*leader, *etcds):
            with suppress(psutil.NoSuchProcess):
                process.resume()
        time.sleep(RECOVERY_SECONDS)


def measure(target: Target, pending: int, rounds: int) -> None:
    line = json.dumps(TASK | {"priority": -1}).encode() + b"\n"
    with Client(target.url, timeout=3600) as client:
        batch = client.stream_batch(line for _ in range(pending))
    print(f"{batch.counts['pending']:,} tasks are pending", flush=True)
    fleet = Fleet(RUN_SECONDS)
    for number in range(EXECUTORS):
        fleet.add_executor(target.executor_settings(f"fleet-{number}"), f"fleet-{number}", SLOTS)
    time.sleep(RECOVERY_SECONDS / 2)
    finish_new_task(target.url)
    for name, (leader_signal, stops_etcd) in FAULTS.items():
        reruns_before = fleet.rerun_count
        times = [time_fault(target, leader_signal, stops_etcd=stops_etcd) for _ in range(rounds)]
        print(
            f"{name}: {statistics.median(times):.1f} s ({min(times):.1f} to {max(times):.1f}), "
            f"{fleet.rerun_count - reruns_before} reruns",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pending", type=int, default=50_000, help="the size of the backlog")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    app_settings.register()
    logging.disable()  # the fleet's reports are expected to fail
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        os.environ["XDG_STATE_HOME"] = directory
        Path(directory, "settings.toml").touch()
        with start_cluster(Path(directory), 3) as target:
            measure(target, options.pending, options.rounds)


if __name__ == "__main__":
    main()
