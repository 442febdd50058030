"""How many cores one server can keep busy: ``python -m benchmarks.scale_up [SCENARIO ...]``.

A Python process uses at most one core. So the cores of programs that can be kept busy are the programs'
CPU time divided by that of the busiest process that all slots share, which even a small machine can
measure. The programs' CPU time is what their results report, without the sandboxes' own work.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import psutil

from accord.client import Client
from accord.config import default_gateway_processes
from benchmarks.jobs import make_cases, make_sources
from benchmarks.server import start_server

CASE_COUNT = 20
TASKS = 300
CLIENTS = 16
LARGE_MACHINE_CORES = 64
SERVICES = ("executor", "judicator", "gateway")


class Server:
    """A running server and its processes."""

    def __init__(self, url: str, data: Path) -> None:
        self.url = url
        self._data = data

    def process(self, service: str) -> psutil.Process:
        return psutil.Process(json.loads((self._data / f"run/{service}.pid").read_bytes())["pid"])

    def shared_cpu_seconds(self) -> dict[str, float]:
        """Return each service's CPU time so far: all processes of the gateway, and one of the others."""
        gateway = self.process("gateway")
        processes = {
            "executor": [self.process("executor")],
            "judicator": [self.process("judicator")],
            "gateway": [gateway, *gateway.children(recursive=True)],
        }
        return {name: sum(map(cpu_seconds, family)) for name, family in processes.items()}


def cpu_seconds(process: psutil.Process) -> float:
    """Return the CPU time of a process from its clock, because /proc rounds to 10 ms."""
    return time.clock_gettime(~process.pid << 3 | 2)  # the ID that clock_getcpuclockid(3) returns


@contextmanager
def open_server(slots: int) -> Iterator[Server]:
    with (
        tempfile.TemporaryDirectory() as data,
        start_server("--executor-slots", str(slots), data=data) as url,
    ):
        yield Server(url, Path(data))


def make_inline_cases() -> list[dict[str, str]]:
    cases = make_cases()[:2]
    return [
        case | {"stdin": case["stdin"] + " " * number}
        for number, case in enumerate(cases * (CASE_COUNT // 2))
    ]


def judge_batch(client: Client, count: int) -> Callable[[], float]:
    """Judge a batch against a problem. Return a function that reads the programs' CPU seconds."""
    programs = [
        {"language": "python", "source": source} for source in make_sources("python", count)
    ]
    batch = client.wait_batch(client.submit_all_to("scale", programs).id, timeout=3600)
    assert batch.counts["success"] == count, batch
    return lambda: sum(result["cpu_time"] or 0.0 for result in client.batch_results(batch.id))


def judge_requests(client: Client, count: int) -> Callable[[], float]:
    """Like ``judge_batch``, with one request for each program and its test cases."""
    cases = make_inline_cases()

    def judge(source: str) -> float:
        task = client.run(source, language="python", cases=cases)
        assert task.verdict == "ok", task.raw
        return float(task.raw["cpu_time"])

    with ThreadPoolExecutor(CLIENTS) as pool:
        total = sum(pool.map(judge, make_sources("python", count)))
    return lambda: total


def measure_cores(
    judge: Callable[[Client, int], Callable[[], float]], slots: int, count: int
) -> float:
    """Print each shared process's CPU time per task. Return the cores that the busiest one can serve."""
    with open_server(slots) as server, Client(server.url) as client:
        client.put_problem("scale", {"groups": [{"cases": make_inline_cases()}]})
        judge(client, 20)  # start the workers and sandboxes
        before = server.shared_cpu_seconds()
        read_program_seconds = judge(client, count)
        after = server.shared_cpu_seconds()
        program_ms = 1000 * read_program_seconds() / count
    gateways = default_gateway_processes(LARGE_MACHINE_CORES)
    shared_ms = {name: 1000 * (after[name] - before[name]) / count for name in SERVICES}
    print(f"  CPU per task: programs {program_ms:.1f} ms")
    print(
        f"    gateway {shared_ms['gateway']:.2f} ms in all. A machine with {LARGE_MACHINE_CORES} "
        f"cores has {gateways} gateway processes, so each takes:"
    )
    shared_ms["gateway"] /= gateways
    for name, ms in sorted(shared_ms.items(), key=lambda item: item[0] != "gateway"):
        print(f"    {name} {ms:.2f} ms, enough for {program_ms / ms:.1f} cores")
    cores = program_ms / max(shared_ms.values())
    print(f"  cores of programs that can be kept busy: {cores:.1f}")
    return cores


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument("--slots", type=int, default=0, help="0: one per core")
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="batch, requests")
    options = parser.parse_args()
    scenarios: dict[str, Callable[[], object]] = {
        "batch": lambda: measure_cores(judge_batch, options.slots, options.tasks),
        "requests": lambda: measure_cores(judge_requests, options.slots, options.tasks),
    }
    for name in options.scenarios or scenarios:
        print(f"{name}:", flush=True)
        scenarios[name]()


if __name__ == "__main__":
    main()
